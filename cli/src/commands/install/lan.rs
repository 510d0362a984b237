//! VMs in the hosts' LAN: each host gets a layout that moves its address there to a bridge.

use ipnet::IpNet;
use pvc_proto::v1::{Layout, Node};
use serde_json::json;

use super::host::{Address, Host, Survey};
use super::remote_cli::Pvc;
use super::ssh::Input;
use crate::failure::Failure;

const BRIDGE: &str = "bridge";

#[derive(Debug, PartialEq, Eq)]
pub struct Lan {
    /// As NICs name it: "upstream", or "cluster" if the hosts have no other network between them.
    pub network: String,
    pub subnet: IpNet,
}

impl Lan {
    /// The LAN that the installer has bridged on these nodes, unless one of them lacks its bridge.
    pub fn of_nodes(nodes: &[Node]) -> Option<Lan> {
        let lan = nodes.iter().find_map(|node| Lan::of_layout(node.spec.as_ref()?.layout.as_ref()?))?;
        let mut states = nodes.iter().filter_map(|node| node.status.as_ref());
        states.all(|status| !status.missing_bridges.contains(&lan.network)).then_some(lan)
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
