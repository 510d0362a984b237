//! VMs in the hosts' LAN: each host gets a layout that moves its address there to a bridge.

use std::net::SocketAddr;

use ipnet::IpNet;
use pvc_model::network::HostNetwork;
use pvc_proto::v1::{Layout, Node, NodeStatus};
use serde_json::json;

use super::host::{Address, Host, Survey};
use super::remote_cli::Pvc;
use super::ssh::Input;
use crate::failure::Failure;

pub const BRIDGE: &str = "bridge";

#[derive(Debug, PartialEq, Eq)]
pub struct Lan {
    /// As NICs name it: "upstream", or "cluster" if the hosts have no other network between them.
    pub network: String,
    pub subnet: IpNet,
}

/// Whether all these nodes say that they have this network's bridge. Earlier releases report no missing ones.
pub fn report_bridge(nodes: &[Node], network: HostNetwork) -> bool {
    let has_it =
        |missing: &[String]| !missing.is_empty() && !missing.iter().any(|name| name == network.as_str());
    nodes.iter().all(|node| node.status.as_ref().is_some_and(|status| has_it(&status.missing_bridges)))
}

impl Lan {
    /// The LAN in which all these nodes have a bridge. They have no layouts if their hosts had it before they joined.
    pub fn of_nodes(nodes: &[Node], host: &Survey) -> Option<Lan> {
        let layouts: Vec<&Layout> =
            nodes.iter().filter_map(|node| node.spec.as_ref()?.layout.as_ref()).collect();
        if layouts.is_empty() {
            let lan = Lan::of_cluster_network(nodes.first()?.status.as_ref()?, host)?;
            return report_bridge(nodes, HostNetwork::Cluster).then_some(lan);
        }
        let lan = layouts.into_iter().find_map(Lan::of_layout)?;
        let mut states = nodes.iter().filter_map(|node| node.status.as_ref());
        states.all(|status| !status.missing_bridges.contains(&lan.network)).then_some(lan)
    }

    /// Only this one is certain. A bridge of `upstream` may be in any of the host's other subnets.
    fn of_cluster_network(node: &NodeStatus, host: &Survey) -> Option<Lan> {
        let member: SocketAddr = node.address.parse().ok()?;
        let subnet =
            host.addresses.iter().map(Address::subnet).find(|subnet| subnet.contains(&member.ip()))?;
        Some(Lan { network: HostNetwork::Cluster.as_str().to_owned(), subnet })
    }

    /// None: the installer makes no such layout.
    pub fn of_layout(layout: &Layout) -> Option<Lan> {
        let ([link], [network]) = (&layout.links[..], &layout.networks[..]) else { return None };
        let is_plain = link.ports.is_empty() && network.vlan == 0 && network.bridge;
        is_plain.then_some(Lan { network: network.name.clone(), subnet: network.subnet.parse().ok()? })
    }

    /// Why the host can't get the bridge.
    pub fn obstacle(&self, survey: &Survey) -> Option<String> {
        let Some(own) = survey.address_in(self.subnet) else {
            return Some(format!("it has no address in {}", self.subnet));
        };
        let device = &own.device;
        let is_lost = |other: &&Address| {
            other.device == *device && other.address != own.address && !survey.is_dynamic(other)
        };
        match survey.device_kinds.get(device) {
            Some(kind) if kind == BRIDGE => None,
            Some(kind) => Some(format!("{device} is a {kind}, and no plain NIC")),
            None if survey.has_network_manager => Some("NetworkManager runs there".to_owned()),
            // A node may have the floating address.
            None if survey.member.is_some() => None,
            None => survey
                .addresses
                .iter()
                .find(is_lost)
                .map(|other| format!("{device} would lose {}", other.address)),
        }
    }

    /// Does nothing on a host that has a bridge there. Without `mtu`, the NIC keeps its own.
    pub async fn bridge(&self, pvc: &Pvc<'_>, host: &Host, mtu: Option<u32>) -> Result<(), Failure> {
        let Some(own) = host.survey.address_in(self.subnet) else { return Ok(()) };
        pvc.await_layouts().await?;
        if host.survey.device_kinds.get(&own.device).is_some_and(|kind| kind == BRIDGE) {
            return Ok(());
        }
        let layout = json!({
            "links": [{"name": own.device, "mtu": mtu.unwrap_or(own.mtu)}],
            "networks": [{"name": self.network, "link": own.device, "subnet": self.subnet.to_string(), "bridge": true}],
        });
        let apply = ["--quiet", "node", "network", "apply", "-", "--node", host.name()];
        pvc.with_input(&apply, Input::Text(layout.to_string())).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_gets_the_bridge_that_the_others_had_before_they_joined() {
        let own = json!({"address": "10.0.0.4", "prefix": 24, "device": "eno1", "default_route": true});
        let host: Survey = serde_json::from_value(json!({"hostname": "hv4", "addresses": [own]})).unwrap();
        let lan = |cluster_address: &str, missing: &[&str]| {
            let status = NodeStatus {
                address: format!("{cluster_address}:7741"),
                missing_bridges: missing.iter().map(|network| (*network).to_owned()).collect(),
                ..NodeStatus::default()
            };
            let lan = Lan::of_nodes(&[Node { status: Some(status), ..Node::default() }], &host)?;
            Some(format!("{} {}", lan.network, lan.subnet))
        };
        assert_eq!(lan("10.0.0.1", &["upstream"]).as_deref(), Some("cluster 10.0.0.0/24"));
        assert_eq!(lan("10.9.0.1", &["cluster"]), None, "its subnet is not known");
        assert_eq!(lan("10.0.0.1", &["cluster", "upstream"]), None);
        assert_eq!(lan("10.0.0.1", &[]), None, "an earlier release");
    }
}
