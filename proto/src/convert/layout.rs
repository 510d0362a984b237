//! Layouts, and changes of the hosts' networks.

use std::collections::BTreeMap;
use std::net::IpAddr;

use pvc_model::layout::{
    BondMode, ChangeStep, ChangeWork, Layout, Link, NetworkChange, NodeTurn, Segment, TrialState, Witness,
};
use pvc_model::{Name, Rejection};

use super::host_networks::optional_subnet;
use super::network::ip;
use super::refuse::{FieldPath, WireEnum, wire_enum, wire_time};
use super::vm_spec::each;
use crate::internal::v1 as internal;
use crate::v1;

wire_enum!(v1::BondMode, BondMode, { ActiveBackup, Lacp });
wire_enum!(v1::NetworkChangeStep, ChangeStep, { Emptying, Yielding, Trying, Keeping, Switching, Settling, Returning });

fn wire_addresses(addresses: &BTreeMap<Name, IpAddr>) -> BTreeMap<String, String> {
    addresses.iter().map(|(node, address)| (node.to_string(), address.to_string())).collect()
}

pub fn node_addresses(
    at: &FieldPath<'_>,
    wire: &BTreeMap<String, String>,
) -> Result<BTreeMap<Name, IpAddr>, Rejection> {
    wire.iter().map(|(node, address)| Ok((at.name(node.trim())?, host_address(at, address)?))).collect()
}

/// People often write a host's address with its prefix length.
fn host_address(at: &FieldPath<'_>, text: &str) -> Result<IpAddr, Rejection> {
    ip(at, text.split('/').next().unwrap_or_default().trim())
}

impl From<&Layout> for v1::Layout {
    fn from(layout: &Layout) -> Self {
        let link = |link: &Link| v1::LayoutLink {
            name: link.name.clone(),
            ports: link.ports.clone(),
            mode: link.mode.map_or(0, |mode| v1::BondMode::from(mode).into()),
            mtu: link.mtu.unwrap_or(0),
        };
        let network = |network: &Segment| v1::LayoutNetwork {
            name: network.name.clone(),
            link: network.link.clone(),
            vlan: network.vlan.map_or(0, u32::from),
            subnet: network.subnet.to_string(),
            gateway: network.gateway.map(|gateway| gateway.to_string()).unwrap_or_default(),
            mtu: network.mtu.unwrap_or(0),
            bridge: network.bridge,
            addresses: wire_addresses(&network.addresses),
        };
        v1::Layout {
            links: layout.links.iter().map(link).collect(),
            networks: layout.networks.iter().map(network).collect(),
            bridged_link: layout.bridged_link.clone(),
        }
    }
}

pub fn layout(at: &FieldPath<'_>, wire: &v1::Layout) -> Result<Layout, Rejection> {
    let given = |number: u32| (number != 0).then_some(number);
    let link = |index, link: &v1::LayoutLink| {
        let mode =
            (link.mode != 0).then(|| BondMode::from_wire(link.mode, &at.item("links", index))).transpose()?;
        Ok(Link { name: link.name.clone(), ports: link.ports.clone(), mode, mtu: given(link.mtu) })
    };
    let network = |index, network: &v1::LayoutNetwork| {
        let at = at.item("networks", index);
        let (of_subnet, of_gateway) = (at.field("subnet"), at.field("gateway"));
        Ok(Segment {
            name: network.name.to_lowercase(),
            link: network.link.clone(),
            vlan: given(at.field("vlan").within(network.vlan, 0..=4094)?).map(|id| id as u16),
            subnet: of_subnet.present(optional_subnet(&of_subnet, &network.subnet)?)?,
            gateway: (!network.gateway.is_empty())
                .then(|| host_address(&of_gateway, &network.gateway))
                .transpose()?,
            mtu: given(network.mtu),
            bridge: network.bridge,
            addresses: node_addresses(&at.field("addresses"), &network.addresses)?,
        })
    };
    Ok(Layout {
        links: each(&wire.links, link)?,
        networks: each(&wire.networks, network)?,
        bridged_link: wire.bridged_link.clone(),
    })
}

pub(super) fn optional_layout<L: From<Layout>>(
    at: &FieldPath<'_>,
    wire: Option<&v1::Layout>,
) -> Result<Option<L>, Rejection> {
    wire.map(|wire| layout(&at.field("layout"), wire).map(L::from)).transpose()
}

impl From<&NetworkChange> for v1::HostNetworkChange {
    fn from(change: &NetworkChange) -> Self {
        let (layout, for_all, addresses) = match &change.work {
            ChangeWork::Layout { layout, for_all } => (Some(layout.into()), *for_all, BTreeMap::new()),
            ChangeWork::Addresses(addresses) => (None, false, wire_addresses(addresses)),
        };
        v1::HostNetworkChange {
            task: change.task.to_string(),
            layout,
            for_all,
            addresses,
            waiting: change.waiting.iter().map(Name::to_string).collect(),
            turn: change.turn.as_ref().map(|turn| v1::NetworkTurn {
                node: turn.node.to_string(),
                step: v1::NetworkChangeStep::from(turn.step).into(),
                emptied: turn.emptied,
                layout: turn.layout.as_ref().map(Into::into),
            }),
            since: Some(wire_time(change.since)),
            failure: change.failure.clone(),
        }
    }
}

pub(super) fn network_change(
    at: &FieldPath<'_>,
    wire: &v1::HostNetworkChange,
) -> Result<NetworkChange, Rejection> {
    let turn = |turn: &v1::NetworkTurn| {
        let at = at.field("turn");
        Ok::<_, Rejection>(NodeTurn {
            node: at.name(&turn.node)?,
            step: ChangeStep::from_wire(turn.step, &at)?,
            emptied: turn.emptied,
            layout: optional_layout(&at, turn.layout.as_ref())?,
        })
    };
    Ok(NetworkChange {
        task: at.field("task").name(&wire.task)?,
        work: match optional_layout(at, wire.layout.as_ref())? {
            Some(layout) => ChangeWork::Layout { layout, for_all: wire.for_all },
            None => ChangeWork::Addresses(node_addresses(&at.field("addresses"), &wire.addresses)?),
        },
        waiting: at.names("waiting", &wire.waiting)?,
        turn: wire.turn.as_ref().map(turn).transpose()?,
        since: at.field("since").time(wire.since.as_ref())?,
        failure: wire.failure.clone(),
    })
}

impl From<&Witness> for internal::LayoutWitness {
    fn from(Witness { node, address, mtu }: &Witness) -> Self {
        internal::LayoutWitness {
            node: node.to_string(),
            address: address.to_string(),
            mtu: mtu.unwrap_or(0),
        }
    }
}

pub fn trial_state(report: internal::HostLayoutReport) -> TrialState {
    match report.state() {
        internal::TrialState::Unspecified | internal::TrialState::Testing => {
            TrialState::Testing(report.detail)
        }
        internal::TrialState::Proven => TrialState::Proven,
        internal::TrialState::Kept => TrialState::Kept,
        internal::TrialState::Undone => TrialState::Undone(report.detail),
    }
}
