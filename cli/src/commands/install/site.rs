//! The choices of `pvc cluster create` that a further host follows, as the cluster has stored them.

use pvc_model::ceph_upgrade::release_of;
use pvc_proto::v1::{ClusterStatus, ListNodesRequest, Node, NodeRole, NodeSpec};

use super::host::Host;
use super::lan::Lan;
use super::packages::{self, Source};
use super::progress;
use super::ssh::Input;
use crate::commands::api;
use crate::context::Context;
use crate::failure::Failure;
use crate::show::words::name;

/// With fewer, a host that joins becomes one.
const COORDINATORS: usize = 3;

pub struct Site {
    /// None also if the cluster has a layout for all nodes.
    pub lan: Option<Lan>,
    /// The release of Ceph on the oldest coordinator.
    pub oldest_monitor: Option<u32>,
    /// The settings of the node that has the host's name.
    pub own: Option<NodeSpec>,
    web_on_coordinators: bool,
    has_api_vms: bool,
    /// The role that the host gets if none is named.
    is_coordinator: bool,
}

impl Site {
    /// `host`: the name of the new one.
    pub async fn read(cx: &mut Context<'_>, status: &ClusterStatus, host: &str) -> Result<Site, Failure> {
        let nodes = cx.call(ListNodesRequest::default()).await?.nodes;
        let settings = status.settings.clone().unwrap_or_default();
        let is_coordinator =
            |node: &Node| node.spec.as_ref().is_some_and(|spec| spec.role() == NodeRole::Coordinator);
        let coordinators: Vec<&Node> = nodes.iter().filter(|node| is_coordinator(node)).collect();
        let releases =
            coordinators.iter().filter_map(|node| release_of(&node.status.as_ref()?.ceph.as_ref()?.version));
        let oldest_monitor = releases.min();
        let has_too_few = coordinators.len() < COORDINATORS;
        let (own, others): (Vec<Node>, Vec<Node>) =
            nodes.into_iter().partition(|node| name(node.meta.as_ref()) == host);
        Ok(Site {
            lan: Lan::of_nodes(&others).filter(|_| settings.layout.is_none()),
            oldest_monitor,
            own: own.first().and_then(|node| node.spec.clone()),
            web_on_coordinators: settings.web_on_coordinators,
            has_api_vms: api::is_deployed(cx).await?,
            is_coordinator: own.first().map_or(has_too_few, is_coordinator),
        })
    }

    pub fn makes_coordinator(&self, role: Option<&str>) -> bool {
        role.map_or(self.is_coordinator, |role| role == "coordinator")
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
