//! Adding, changing and removing NICs of VMs, and the rules for them.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::command::draft::Draft;
use crate::mac::Mac;
use crate::network::check::{guest_problem, is_host};
use crate::network::{Attachment, ROUTER_LINK_LOCAL, Vni};
use crate::nic::{NICS_MAX, Nic, NicChange};
use crate::rejection::Rejection;
use crate::vm::{Vm, VmSpec};
use crate::world::World;
use crate::written::listed;

/// The next `Vm::seed_nics`. cloud-init renames the NICs at each boot, but configures them only at the first one. So a NIC with another
/// number would stay down.
pub(in crate::command) fn seed_order(old: &Vm, new: &VmSpec) -> Vec<Mac> {
    let macs = |spec: &VmSpec| -> Vec<Mac> { spec.nics.iter().filter_map(|nic| nic.mac).collect() };
    let present = macs(new);
    let mut order = if old.seed_nics.is_empty() { macs(&old.spec) } else { old.seed_nics.clone() };
    for mac in &present {
        if order.contains(mac) {
            continue;
        }
        match order.iter_mut().find(|former| !present.contains(former)) {
            Some(free) => *free = *mac,
            None => order.push(*mac),
        }
    }
    if order.starts_with(&present) { Vec::new() } else { order }
}

/// Gives each NIC without a MAC that of the present NIC which it stands for: the one with its name, else one with the same settings,
/// else one in the same network, else any. The one at the same position comes first. NICs with different names are never the same.
pub(in crate::command) fn carry_over_macs(vm: &Vm, new: &mut [Nic]) -> Result<(), Rejection> {
    pair(vm, new, |old, new| old.name.is_some() && old.name == new.name);
    pair(vm, new, |old, new| {
        may_be_same(old, new)
            && *old
                == Nic {
                    name: old.name.clone(),
                    mac: old.mac,
                    pci_address: new.pci_address.or(old.pci_address),
                    ..new.clone()
                }
    });
    let in_same_network: fn(&Nic, &Nic) -> bool =
        |old, new| may_be_same(old, new) && old.attachment == new.attachment;
    for fits in [in_same_network, may_be_same] {
        let unpaired = || new.iter().enumerate().filter(|(_, nic)| nic.mac.is_none());
        for (index, nic) in unpaired() {
            let candidates: Vec<Mac> =
                unclaimed(vm, new).filter(|(_, old)| fits(old, nic)).filter_map(|(_, old)| old.mac).collect();
            if candidates.len() > unpaired().filter(|(_, other)| fits(other, nic)).count() {
                let detail = format!("spec.nics[{index}] could be any of its NICs {}", listed(candidates));
                return Err(
                    Rejection::invalid("nic-identified", vm.subject(), detail).help("give the NIC's `mac`")
                );
            }
        }
        pair(vm, new, fits);
    }
    for nic in new.iter_mut().filter(|nic| nic.name.is_none()) {
        nic.name = vm.spec.nics.iter().find(|old| old.mac == nic.mac).and_then(|old| old.name.clone());
    }
    Ok(())
}

fn may_be_same(old: &Nic, new: &Nic) -> bool {
    old.name.is_none() || new.name.is_none() || old.name == new.name
}

/// The present NICs whose MACs no new one has, with their positions.
fn unclaimed<'v>(vm: &'v Vm, new: &'v [Nic]) -> impl Iterator<Item = (usize, &'v Nic)> {
    vm.spec.nics.iter().enumerate().filter(|(_, old)| new.iter().all(|nic| nic.mac != old.mac))
}

fn pair(vm: &Vm, new: &mut [Nic], fits: impl Fn(&Nic, &Nic) -> bool) {
    for needs_same_position in [true, false] {
        for index in 0..new.len() {
            let is_meant = |(position, old): &(usize, &Nic)| {
                (*position == index || !needs_same_position) && fits(old, &new[index])
            };
            let found = unclaimed(vm, new).find(is_meant).and_then(|(_, old)| old.mac);
            new[index].mac = new[index].mac.or(found);
        }
    }
}

/// Applies the changes of single NICs to the spec.
pub(in crate::command) fn patch(
    vm: &Vm,
    spec: &mut VmSpec,
    add: &[Nic],
    change: &[NicChange],
    remove: &BTreeSet<Mac>,
) -> Result<(), Rejection> {
    let at = |spec: &VmSpec, mac: Mac| {
        let found = spec.nics.iter().position(|nic| nic.mac == Some(mac));
        found.ok_or_else(|| {
            let detail = format!("it has no NIC with the address {mac}");
            Rejection::precondition("nic-must-exist", vm.subject(), detail)
                .help(format!("see `pvc vm network get {}`", vm.meta.name))
        })
    };
    for mac in remove {
        let index = at(spec, *mac)?;
        spec.nics.remove(index);
    }
    for change in change {
        let index = at(spec, change.mac)?;
        change.apply(&mut spec.nics[index]);
    }
    for nic in add {
        match spec.nics.iter().find(|there| nic.mac.is_some() && there.mac == nic.mac) {
            None => spec.nics.push(nic.clone()),
            // The request was repeated.
            Some(there)
                if *there == (Nic { pci_address: nic.pci_address.or(there.pci_address), ..nic.clone() }) => {}
            Some(there) => {
                let mac = there.mac.map(|mac| mac.to_string()).unwrap_or_default();
                let detail = format!("it already has another NIC with the address {mac}");
                return Err(Rejection::precondition("nic-once", vm.subject(), detail)
                    .help(format!("pvc vm network modify {} {mac}", vm.meta.name)));
            }
        }
    }
    Ok(())
}

/// Whether the change needs a restart. A running guest can get, lose and change NICs, but it can't change the
/// model of a NIC.
pub(in crate::command) fn models_differ(old: &VmSpec, new: &VmSpec) -> bool {
    let before = |nic: &Nic| old.nics.iter().find(|old| old.mac.is_some() && old.mac == nic.mac);
    new.nics
        .iter()
        .any(|nic| before(nic).is_some_and(|old| (old.model, old.queues) != (nic.model, nic.queues)))
}

/// Checks the NICs of a VM as it will be after the change.
pub(in crate::command) fn check(world: &World, vm: &Vm) -> Result<(), Rejection> {
    let nics = &vm.spec.nics;
    if nics.len() > NICS_MAX {
        let detail = format!("a VM has at most {NICS_MAX} NICs");
        return Err(Rejection::invalid("nics-at-most", vm.subject(), detail));
    }
    let mut names = BTreeSet::new();
    if let Some(name) = nics.iter().filter_map(|nic| nic.name.as_ref()).find(|name| !names.insert(*name)) {
        return Err(Rejection::invalid("nic-once", vm.subject(), format!("two NICs have the name {name}")));
    }
    let mut macs = BTreeSet::new();
    for mac in nics.iter().filter_map(|nic| nic.mac) {
        if !macs.insert(mac) {
            let detail = format!("the address {mac} is given twice");
            return Err(Rejection::invalid("mac-once", vm.subject(), detail));
        }
    }
    for mac in macs {
        let owner = world.mac_user(mac).and_then(|owner| world.vms.get(owner));
        if let Some(owner) = owner.filter(|owner| owner.uid() != vm.uid()) {
            let detail = format!("the address {mac} belongs to {}", owner.subject());
            return Err(Rejection::precondition("mac-unique", vm.subject(), detail)
                .help("omit it, then the cluster chooses one"));
        }
    }
    // Settings that have not changed are not checked again.
    let had = world.vm_by_uid(vm.uid()).map_or(&[][..], |old| &old.spec.nics);
    for nic in nics {
        let same = had.iter().find(|old| old.mac == nic.mac);
        if nic.mac.is_some_and(Mac::is_zero) && same.is_none() {
            let detail = "00:00:00:00:00:00 is not the address of a NIC";
            return Err(Rejection::invalid("mac-address", vm.subject(), detail)
                .help("omit it, then the cluster chooses one"));
        }
        let same = same.filter(|old| old.attachment == nic.attachment);
        let known = same.map_or(&[][..], |old| &old.addresses);
        for address in nic.addresses.iter().filter(|address| !known.contains(address)) {
            check_address(world, vm, &nic.attachment, *address)?;
        }
    }
    let new = nics.iter().map(|nic| &nic.attachment);
    for attachment in new.filter(|attachment| !had.iter().any(|nic| nic.attachment == **attachment)) {
        check_attachment(world, vm, attachment)?;
    }
    Ok(())
}

/// Why a guest in the network can't have this additional address. It continues "the address".
pub fn nic_address_problem(world: &World, attachment: &Attachment, address: IpAddr) -> Option<String> {
    let network = attachment.network().and_then(|vni| world.networks.get(&vni.name()));
    match network.and_then(|network| Some((network, network.managed()?))) {
        _ if !is_host(address) => Some("is not the address of a host".to_owned()),
        None => None,
        Some(_) if address == IpAddr::V6(ROUTER_LINK_LOCAL) => Some("is the gateway's".to_owned()),
        // A virtual router has such an address.
        Some(_) if matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local()) => None,
        Some((network, managed)) => {
            let subnet = if address.is_ipv4() { &managed.ipv4 } else { &managed.ipv6 };
            let problem = match subnet {
                Some(subnet) => guest_problem(subnet, address),
                None => Some(format!("is not in it: it has no IPv{}", if address.is_ipv4() { 4 } else { 6 })),
            };
            problem.map(|problem| format!("in {} {problem}", network.called()))
        }
    }
}

fn check_address(world: &World, vm: &Vm, attachment: &Attachment, address: IpAddr) -> Result<(), Rejection> {
    match nic_address_problem(world, attachment, address) {
        Some(problem) => {
            let detail = format!("the extra address {address} of its NIC {problem}");
            Err(Rejection::invalid("nic-address", vm.subject(), detail)
                .help("give an address of the subnet that is free; `pvc network list` shows the subnets"))
        }
        None => Ok(()),
    }
}

fn check_attachment(world: &World, vm: &Vm, attachment: &Attachment) -> Result<(), Rejection> {
    match attachment {
        Attachment::Network(vni) if !world.networks.contains_key(&vni.name()) => {
            let detail = format!("network {vni} does not exist");
            Err(Rejection::precondition("network-must-exist", vm.subject(), detail)
                .help("see `pvc network list`, or create it: pvc network add --help"))
        }
        Attachment::Network(_) | Attachment::Host(_) => Ok(()),
        // The bridge would bypass the network's firewall rules.
        Attachment::Bridge(bridge) => match Vni::of_bridge(bridge) {
            Some(vni) => {
                let detail = format!("{bridge} is reserved for network {vni}");
                Err(Rejection::invalid("bridge-not-ours", vm.subject(), detail)
                    .help(format!("attach it to network {vni} instead of the bridge")))
            }
            None => Ok(()),
        },
    }
}

/// Gives each NIC without a MAC an unused one.
pub(in crate::command) fn complete_macs(draft: &mut Draft<'_>, vm: &mut Vm) {
    let mut own: BTreeSet<Mac> = vm.spec.nics.iter().filter_map(|nic| nic.mac).collect();
    for nic in vm.spec.nics.iter_mut().filter(|nic| nic.mac.is_none()) {
        let mac = loop {
            let mac = Mac::from_random(draft.context.draw());
            if draft.world.mac_user(mac).is_none() && own.insert(mac) {
                break mac;
            }
        };
        nic.mac = Some(mac);
    }
}
