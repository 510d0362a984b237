//! Computes which part of the client networks this host must have, from the node's view and whether its lease covers
//! the view. Pure.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use pvc_model::network::Network;
use pvc_model::network::host::{GatewayRole, HostPlan, Port};
use pvc_model::node::NodeRole;
use pvc_model::primary::{Primary, PrimaryPhase};
use pvc_model::{Name, Vm};

use crate::agent::view::NodeView;

/// `cluster`: the cluster's ID as a number. `covered`: the node's lease covers the view.
pub fn host_plan(me: &Name, cluster: u128, view: &NodeView, covered: bool) -> HostPlan {
    let coordinator = view.node.as_ref().is_some_and(|node| node.spec.role == NodeRole::Coordinator);
    let primary = view.primary.as_ref();
    HostPlan {
        gateway_role: if coordinator { gateway_role(me, primary, covered) } else { GatewayRole::Hypervisor },
        revision: view.revision,
        cluster,
        epoch: primary.map_or(0, |primary| primary.epoch),
        floating: view.floating.as_ref().map(|floating| floating.address.address),
        holds_outside: covered && primary.and_then(Primary::carrier) == Some(me),
        fabric: view.fabric.clone(),
        coordinators: ips(&view.coordinators),
        api: view.coordinators.iter().filter_map(|(_, address)| address.parse().ok()).collect(),
        hypervisors: ips(&view.hypervisors),
        host_addresses: view.host_addresses.clone(),
        networks: by_number(view),
        leases: view.leases.values().cloned().collect(),
        fixed_addresses: view.fixed_addresses.to_vec(),
        ports: ports(me, view),
    }
}

/// A coordinator's role for the services that only one host may provide. Each epoch has at most one primary. During a
/// hand-over the old primary may not have heard of the new epoch yet, so both may act for a moment; this is intended
/// (docs/networks.md).
fn gateway_role(me: &Name, primary: Option<&Primary>, covered: bool) -> GatewayRole {
    match primary {
        Some(primary) if primary.node == *me && covered => GatewayRole::Primary,
        Some(primary) if primary.node == *me => GatewayRole::CutOff,
        Some(Primary { phase: PrimaryPhase::HandingOver { to }, .. }) if to == me => GatewayRole::Ready,
        _ => GatewayRole::Standby,
    }
}

fn by_number(view: &NodeView) -> Vec<Arc<Network>> {
    let mut networks: Vec<_> = view.networks.values().cloned().collect();
    networks.sort_by_key(|network| network.vni);
    networks
}

fn ips(hosts: &[(Name, String)]) -> Vec<(Name, IpAddr)> {
    let ip = |address: &str| Some(address.parse::<SocketAddr>().ok()?.ip());
    hosts.iter().filter_map(|(name, address)| Some((name.clone(), ip(address)?))).collect()
}

/// The NICs of guests that run here, may be started here, or are migrating to this host.
fn ports(me: &Name, view: &NodeView) -> Vec<Port> {
    let mut seen = BTreeSet::new();
    let here = view.vms.values().filter(|vm| concerns(vm, me));
    let nics = here.flat_map(|vm| vm.spec.nics.iter().map(move |nic| (vm, nic)));
    nics.filter_map(|(vm, nic)| {
        let mac = nic.mac.filter(|mac| seen.insert(*mac))?;
        Some(Port {
            vm: vm.meta.name.clone(),
            mac,
            attachment: nic.attachment.clone(),
            spoof_check: nic.spoof_check,
            addresses: nic.addresses.clone(),
            moving: vm.migration.is_some(),
        })
    })
    .collect()
}

fn concerns(vm: &Vm, me: &Name) -> bool {
    vm.placed_on(me)
        || vm.migration.as_ref().is_some_and(|migration| migration.from == *me || migration.to == *me)
        || vm.observed.as_ref().is_some_and(|observed| observed.node == *me)
}
