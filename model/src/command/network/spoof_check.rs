//! In a subnet with DHCP, the spoof check lets a NIC use only the addresses that the cluster knows. A guest notices no change
//! of them.
//!
//! What must never happen: a change of a network or a lease that takes an address from a VM that may be running.

use crate::network::{Network, addresses};
use crate::nic::Nic;
use crate::rejection::Rejection;
use crate::world::World;
use crate::written::listed;

/// Without DHCP, guests choose their addresses. Refuses DHCP for a subnet while one of them has none that would stay allowed.
pub(super) fn refuse_unknown_addresses(world: &World, network: &Network) -> Result<(), Rejection> {
    let vni = network.vni;
    let Some(old) = world.networks.get(&vni.name()).and_then(|old| old.managed()) else { return Ok(()) };
    let Some(new) = network.managed() else { return Ok(()) };
    for (before, after) in [(&old.ipv4, &new.ipv4), (&old.ipv6, &new.ipv6)] {
        let (Some(before), Some(after)) = (before, after) else { continue };
        if before.dhcp.is_some() || after.dhcp.is_none() {
            continue;
        }
        let is_cut_off = |nic: &Nic| {
            nic.spoof_check
                && nic.attachment.network() == Some(vni)
                && !addresses::of_nic(world, nic).iter().any(|known| before.subnet.contains(&known.address))
        };
        let users = world.network_users(vni);
        let cut_off: Vec<_> = users
            .iter()
            .filter_map(|name| world.vms.get(name))
            .filter(|vm| !vm.is_proven_off() && vm.spec.nics.iter().any(is_cut_off))
            .collect();
        if let Some(first) = cut_off.first() {
            let detail = format!(
                "with DHCP, the spoof check would cut off the running VMs whose addresses in {} are not known: {}",
                before.subnet,
                listed(cut_off.iter().map(|vm| vm.subject()))
            );
            let help = format!(
                "shut them down, turn their spoof check off, or add their addresses: pvc vm network modify {} {vni} --address ADDRESS",
                first.meta.name
            );
            return Err(Rejection::precondition("addresses-known", network.subject(), detail).help(help));
        }
    }
    Ok(())
}
