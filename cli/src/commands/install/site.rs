//! The choices of `pvc cluster create` that a further host follows, as the cluster has stored them.

use pvc_model::ceph_upgrade::release_of;
use pvc_model::network::HostNetwork;
use pvc_proto::v1::{ClusterStatus, Layout, ListNodesRequest, Node, NodeRole, NodeSpec};

use super::host::{Host, Survey};
use super::kept::Answers;
use super::lan::{Lan, report_bridge};
use super::packages::{self, Source};
use super::progress;
use super::ssh::Input;
use crate::commands::api;
use crate::context::Context;
use crate::failure::Failure;
use crate::show::words::name;

/// With fewer, a host that joins becomes one.
const COORDINATORS: usize = 3;
const COORDINATOR: &str = "coordinator";
const WAS_STANDBY: &str = "was-standby";

/// What a host becomes in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    Coordinator,
    Standby,
    Hypervisor,
}

impl Part {
    pub fn as_str(self) -> &'static str {
        match self {
            Part::Coordinator => COORDINATOR,
            Part::Standby => "standby",
            Part::Hypervisor => "hypervisor",
        }
    }
}

#[derive(Default)]
pub struct Site {
    /// None also if the cluster has a layout for all nodes.
    pub lan: Option<Lan>,
    /// The release of Ceph on the oldest coordinator.
    pub oldest_monitor: Option<u32>,
    /// The settings of the node that has the host's name.
    pub own: Option<NodeSpec>,
    /// That node's UID and session. They change when another host has taken its place.
    pub own_system: String,
    /// All other nodes.
    pub others: Vec<Node>,
    pub has_storage_network: bool,
    web_on_coordinators: bool,
    has_api_vms: bool,
    has_cluster_layout: bool,
    other_coordinators: usize,
}

fn system_of(node: &Node) -> Option<String> {
    Some(format!("{}-{}", node.meta.as_ref()?.uid, node.status.as_ref()?.session))
}

impl Site {
    pub async fn read(cx: &mut Context<'_>, status: &ClusterStatus, host: &Survey) -> Result<Site, Failure> {
        let nodes = cx.call(ListNodesRequest::default()).await?.nodes;
        let settings = status.settings.clone().unwrap_or_default();
        let is_coordinator =
            |node: &Node| node.spec.as_ref().is_some_and(|spec| spec.role() == NodeRole::Coordinator);
        let (own, others): (Vec<Node>, Vec<Node>) =
            nodes.into_iter().partition(|node| name(node.meta.as_ref()) == host.hostname);
        // Without the monitor of a replaced host, Ceph refuses all releases before that of the others.
        let staying = others.iter().chain(own.iter().filter(|_| host.member.is_some()));
        let release = |node: &Node| release_of(&node.status.as_ref()?.ceph.as_ref()?.version);
        let oldest_monitor = staying.filter(|node| is_coordinator(node)).filter_map(release).min();
        Ok(Site {
            lan: Lan::of_nodes(&others, host).filter(|_| settings.layout.is_none()),
            oldest_monitor,
            own: own.first().and_then(|node| node.spec.clone()),
            own_system: own.first().and_then(system_of).unwrap_or_default(),
            web_on_coordinators: settings.web_on_coordinators,
            has_cluster_layout: settings.layout.is_some(),
            has_api_vms: api::is_deployed(cx).await?,
            other_coordinators: others.iter().filter(|node| is_coordinator(node)).count(),
            has_storage_network: !settings.storage_network.is_empty(),
            others,
        })
    }

    /// Call this before the token is made: that makes a hypervisor of the dead node, and the run may end before the host has it.
    pub fn keep_role(&self, kept: &mut Answers) -> Result<(), Failure> {
        let coordinator = self.own.as_ref().filter(|spec| spec.role() == NodeRole::Coordinator);
        coordinator.map_or(Ok(()), |spec| kept.keep(WAS_STANDBY, &spec.standby.to_string()))
    }

    /// Takes the role that the dead node had before an interrupted run.
    pub fn recall_role(&mut self, kept: &Answers) {
        if let Some(spec) = self.own.as_mut().filter(|spec| spec.role() == NodeRole::Hypervisor)
            && let Some(standby) = kept.to(WAS_STANDBY)
        {
            spec.set_role(NodeRole::Coordinator);
            spec.standby = standby == "true";
        }
    }

    /// The role to ask for. None: the cluster chooses, and by then it has forgotten that a replaced node was a coordinator.
    pub fn role(&self, given: Option<&str>) -> Option<String> {
        let was_coordinator = self.own.as_ref().is_some_and(|spec| spec.role() == NodeRole::Coordinator);
        given.or(was_coordinator.then_some(COORDINATOR)).map(str::to_owned)
    }

    /// `is_member`: the host has joined already.
    pub fn part(&self, given: Option<&str>, is_member: bool) -> Part {
        let has_too_few = !is_member && self.other_coordinators < COORDINATORS;
        match self.role(given).map_or(has_too_few, |role| role == COORDINATOR) {
            true if self.own.as_ref().is_some_and(|spec| spec.standby) => Part::Standby,
            true => Part::Coordinator,
            false => Part::Hypervisor,
        }
    }

    fn own_layout(&self) -> Option<&Layout> {
        self.own.as_ref()?.layout.as_ref()
    }

    /// A node keeps its layout. Only a plain bridge that has failed is made again: this host's NIC may have another name.
    pub fn lan_to_bridge(&self, has_layout_failed: bool) -> Option<&Lan> {
        let is_needed =
            self.own_layout().is_none_or(|layout| has_layout_failed && Lan::of_layout(layout).is_some());
        self.lan.as_ref().filter(|_| is_needed)
    }

    /// Whether the others have had a bridge for `upstream` before they joined, so that the cluster can't make it.
    pub fn lacks_upstream_layout(&self) -> bool {
        let has_layout = |node: &Node| node.spec.as_ref().is_some_and(|spec| spec.layout.is_some());
        !self.has_cluster_layout
            && self.own_layout().is_none()
            && !self.others.iter().any(has_layout)
            && report_bridge(&self.others, HostNetwork::Upstream)
    }

    /// Of the node's layout. A new system has the default.
    pub fn own_mtu(&self) -> Option<u32> {
        Some(self.own_layout()?.links.first()?.mtu)
    }

    pub fn has_one_coordinator(&self) -> bool {
        self.other_coordinators == 1
    }

    /// It serves the web interface, or renews its VMs after an upgrade, as the others do.
    pub async fn equip_coordinator(
        &self,
        cx: &mut Context<'_>,
        host: &Host,
        source: &Source,
    ) -> Result<(), Failure> {
        if self.web_on_coordinators || self.has_api_vms {
            progress(cx, "installing the packages of the web interface");
            let builder = if self.has_api_vms { packages::IMAGES } else { &[] };
            source.install(&host.ssh, &[packages::WEB, builder].concat()).await?;
        }
        if self.web_on_coordinators {
            host.ssh.run(&["pvc-bootstrap", "web"], Input::None).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use pvc_proto::v1::{LayoutLink, LayoutNetwork};

    use super::*;

    fn site(role: NodeRole, standby: bool, other_coordinators: usize) -> Site {
        let own = NodeSpec { role: role.into(), standby, ..NodeSpec::default() };
        Site { own: Some(own), other_coordinators, ..Site::default() }
    }

    #[test]
    fn a_replaced_coordinator_keeps_its_part() {
        let fifth = site(NodeRole::Coordinator, false, 4);
        assert_eq!(fifth.role(None).as_deref(), Some("coordinator"));
        assert_eq!(fifth.part(None, false), Part::Coordinator);
        assert_eq!(fifth.part(Some("hypervisor"), false), Part::Hypervisor);
        assert_eq!(site(NodeRole::Coordinator, true, 3).part(None, false), Part::Standby);
    }

    #[test]
    fn a_replaced_node_keeps_its_layout() {
        let with_ports = |ports: Vec<String>| Layout {
            links: vec![LayoutLink { ports, mtu: 9000, ..LayoutLink::default() }],
            networks: vec![LayoutNetwork {
                subnet: "10.0.0.0/24".to_owned(),
                bridge: true,
                ..LayoutNetwork::default()
            }],
            ..Layout::default()
        };
        let with_layout = |layout: Option<Layout>| Site {
            lan: Lan::of_layout(&with_ports(Vec::new())),
            own: Some(NodeSpec { layout, ..NodeSpec::default() }),
            ..Site::default()
        };
        assert!(with_layout(None).lan_to_bridge(false).is_some());

        let plain = with_layout(Some(with_ports(Vec::new())));
        assert!(plain.lan_to_bridge(false).is_none());
        assert!(plain.lan_to_bridge(true).is_some(), "its NIC may have another name");
        assert_eq!(plain.own_mtu(), Some(9000));

        let bond = with_layout(Some(with_ports(vec!["eno1".to_owned(), "eno2".to_owned()])));
        assert!(bond.lan_to_bridge(false).is_none() && bond.lan_to_bridge(true).is_none());
    }

    #[test]
    fn a_second_run_knows_the_part_that_the_first_one_has_taken_away() {
        for (role, standby, part) in [
            (NodeRole::Coordinator, false, Part::Coordinator),
            (NodeRole::Coordinator, true, Part::Standby),
            (NodeRole::Hypervisor, false, Part::Hypervisor),
        ] {
            let folder = tempfile::tempdir().unwrap();
            let kept = || Answers::at(folder.path().join("replace.answers"));
            site(role, standby, 4).keep_role(&mut kept()).unwrap();
            let mut second = site(NodeRole::Hypervisor, false, 4);
            second.recall_role(&kept());
            assert_eq!(second.part(None, false), part);
            assert_eq!(second.role(None).is_some(), part != Part::Hypervisor);
            assert_eq!(second.part(Some("hypervisor"), false), Part::Hypervisor);
            kept().forget().unwrap();
            assert_eq!(kept().to(WAS_STANDBY), None);
        }
    }

    #[test]
    fn a_host_that_joins_fewer_than_three_coordinators_becomes_one() {
        let demoted = site(NodeRole::Hypervisor, false, 2);
        assert_eq!(demoted.role(None), None);
        assert_eq!(demoted.part(None, false), Part::Coordinator);
        assert_eq!(demoted.part(None, true), Part::Hypervisor, "it has joined already");
        assert_eq!(site(NodeRole::Hypervisor, false, 3).part(None, false), Part::Hypervisor);
    }
}
