//! Who has an address or a host name in a client network: by a NIC's own settings, by a reservation, or by a lease.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::lease::AddressLease;
use super::{Managed, Reservation, Vni};
use crate::mac::Mac;
use crate::name::Name;
use crate::nic::Nic;
use crate::vm::Vm;
use crate::world::World;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    Reserved,
    Leased,
    /// It is in the NIC's `addresses`.
    Fixed,
}

impl Source {
    pub fn as_str(self) -> &'static str {
        match self {
            Source::Reserved => "reserved",
            Source::Leased => "leased",
            Source::Fixed => "fixed",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NicAddress {
    pub address: IpAddr,
    pub source: Source,
}

/// A fixed address that lies in its network's DHCP range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FixedAddress {
    pub network: Vni,
    pub address: IpAddr,
    pub mac: Mac,
}

fn managed(world: &World, network: Vni) -> Option<&Managed> {
    world.networks.get(&network.name())?.managed()
}

fn reservations(world: &World, network: Vni) -> &[Reservation] {
    managed(world, network).map_or(&[], |managed| &managed.reservations)
}

/// Each address once, with the first source that it has.
pub fn of_nic(world: &World, nic: &Nic) -> Vec<NicAddress> {
    let from = |source| move |address| NicAddress { address, source };
    let mut all: Vec<NicAddress> = nic.addresses.iter().copied().map(from(Source::Fixed)).collect();
    if let Some((network, mac)) = nic.attachment.network().zip(nic.mac) {
        let leased = world.leases_of_client(network, Some(mac)).map(|lease| lease.address);
        all.extend(leased.map(from(Source::Leased)));
        let own = reservations(world, network).iter().filter(|reservation| reservation.mac == mac);
        all.extend(own.flat_map(Reservation::addresses).map(from(Source::Reserved)));
    }
    all.sort_unstable();
    all.dedup_by_key(|held| held.address);
    all
}

/// The VM that has this NIC in the network.
pub fn vm_with_nic(world: &World, network: Vni, mac: Mac) -> Option<&Vm> {
    let vm = world.vms.get(world.mac_user(mac)?)?;
    let is_meant = |nic: &Nic| nic.mac == Some(mac) && nic.attachment.network() == Some(network);
    vm.spec.nics.iter().any(is_meant).then_some(vm)
}

/// The MACs that have this address.
pub fn holders(world: &World, network: Vni, address: IpAddr) -> BTreeSet<Mac> {
    configured_holders(world, network, address).chain(lease_holder(world, network, address)).collect()
}

/// The MACs that have it as a fixed or a reserved address.
fn configured_holders(world: &World, network: Vni, address: IpAddr) -> impl Iterator<Item = Mac> {
    let fixed = world.vms_with_address(network, address).flat_map(|vm| fixed_of(vm));
    let fixed = fixed.filter(move |fixed| fixed.network == network && fixed.address == address);
    let reserved = reservations(world, network)
        .iter()
        .filter(move |reservation| reservation.addresses().any(|reserved| reserved == address));
    fixed.map(|fixed| fixed.mac).chain(reserved.map(|reservation| reservation.mac))
}

fn lease_holder(world: &World, network: Vni, address: IpAddr) -> Option<Mac> {
    world.leases.get(&AddressLease::name(network, address))?.mac
}

/// The VMs whose other NICs have this address of the NIC too.
pub fn shared_with<'w>(world: &'w World, nic: &Nic, held: NicAddress) -> BTreeSet<&'w Name> {
    let Some(network) = nic.attachment.network() else { return BTreeSet::new() };
    // An address has only one lease.
    let leased =
        if held.source == Source::Leased { None } else { lease_holder(world, network, held.address) };
    let others =
        configured_holders(world, network, held.address).chain(leased).filter(|mac| Some(*mac) != nic.mac);
    others.filter_map(|mac| Some(&vm_with_nic(world, network, mac)?.meta.name)).collect()
}

/// The NIC that has this host name by its lease. The leases of other clients hold no name.
pub fn name_holder(world: &World, network: Vni, hostname: &Name) -> Option<Mac> {
    let leases = world.leases_named(network, hostname);
    let held = leases.filter(|lease| lease.mac.is_some_and(|mac| vm_with_nic(world, network, mac).is_some()));
    held.min_by_key(|lease| (lease.meta.created, lease.address))?.mac
}

/// The addresses that DHCP must not lease to others, sorted.
pub fn fixed_in_ranges(world: &World) -> Vec<FixedAddress> {
    let is_in_range = |fixed: &FixedAddress| {
        let subnets = managed(world, fixed.network).into_iter().flat_map(Managed::subnets);
        subnets
            .filter_map(|subnet| subnet.dhcp.as_ref())
            .any(|range| (range.first..=range.last).contains(&fixed.address))
    };
    let mut found: Vec<_> = world.vms.values().flat_map(|vm| fixed_of(vm)).filter(is_in_range).collect();
    found.sort_unstable();
    found
}

/// The fixed addresses of a VM's NICs in client networks.
pub fn fixed_of(vm: &Vm) -> impl Iterator<Item = FixedAddress> {
    vm.spec.nics.iter().flat_map(|nic| {
        let place = nic.attachment.network().zip(nic.mac);
        nic.addresses.iter().filter_map(move |address| {
            place.map(|(network, mac)| FixedAddress { network, address: *address, mac })
        })
    })
}
