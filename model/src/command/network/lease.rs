//! DHCP leases. The primary reports them, users can remove them, and they are deleted when they are no longer
//! useful.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::spoof_check::{dependent, dependent_after_expiry, is_in_snapshot};
use crate::change::{Changes, Collection, Object};
use crate::command::draft::{Draft, refuse_stale};
use crate::context::Context;
use crate::mac::Mac;
use crate::name::Name;
use crate::network::lease::{AddressLease, LeaseReport};
use crate::network::{DhcpRange, Network, Reservation, Vni, addresses, names};
use crate::rejection::{Rejection, RejectionKind};
use crate::time::Timestamp;
use crate::world::World;

/// The largest number of new and ended leases in one report.
pub const REPORTED_MAX: usize = 1000;
/// The largest number of leases of one network. They are deleted together with the network in one
/// transaction.
pub const LEASES_OF_NETWORK_MAX: usize = 4000;
/// How many seconds an expired lease is kept. A primary that was unreachable reports renewals late.
pub const KEPT_AFTER_SECONDS: u64 = 6 * 3600;
/// The largest number of leases that are deleted at once.
const FORGOTTEN_AT_ONCE: usize = 1000;
/// A lease that ends so many seconds early has expired: the primary's clock may be ahead of the leader's.
const CLOCK_SKEW_SECONDS: u64 = 30;

/// `epoch`: the primary's epoch in which the node leased the addresses. If the epoch has changed, the report
/// is refused.
pub(super) fn report_leases(
    world: &World,
    node: &Name,
    (session, epoch): (u64, u64),
    put: &[LeaseReport],
    gone: &[Name],
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let subject = format!("node/{node}");
    refuse_stale(world.node(node)?, session)?;
    let primary = world.primary();
    if primary.is_none_or(|primary| primary.node != *node || primary.epoch != epoch) {
        let now = match primary {
            Some(primary) => format!("node {} is the primary, at epoch {}", primary.node, primary.epoch),
            None => "there is no primary".to_owned(),
        };
        let detail = format!("it no longer assigns addresses at epoch {epoch}: {now}");
        return Err(Rejection::precondition("primary-epoch", subject, detail));
    }
    if put.len() + gone.len() > REPORTED_MAX {
        let detail = format!("at most {REPORTED_MAX} leases in a report, not {}", put.len() + gone.len());
        return Err(Rejection::new(RejectionKind::Exhausted, "leases-at-most", subject, detail));
    }
    // Nobody requested this, and it would crowd out users' actions in the audit log.
    let mut draft = Draft::new(world, "", context);
    for name in gone {
        end(&mut draft, name);
    }
    let mut counts = BTreeMap::new();
    for report in put {
        take(&mut draft, report, &mut counts);
    }
    Ok(draft.finish())
}

/// The DHCP server has forgotten the lease. If the cluster keeps it, the primary gives it back to the server.
fn end(draft: &mut Draft<'_>, name: &Name) {
    let Some(lease) = draft.world.leases.get(name).cloned() else { return };
    let now = draft.context.now;
    if lease.expires > now.plus_seconds(CLOCK_SKEW_SECONDS) {
        if !is_protected(&draft.world, &lease) && !outlasts_release(&draft.world, &lease) {
            draft.delete(Collection::Leases, name);
        }
        return;
    }
    match renewed_in(&draft.world, &lease).map(|range| range.lease_seconds) {
        Some(seconds) => {
            let mut renewed = AddressLease::clone(&lease);
            renewed.expires = now.plus_seconds(u64::from(seconds));
            renewed.meta.updated = now;
            draft.put(Object::Lease(renewed));
        }
        None => draft.delete(Collection::Leases, name),
    }
}

/// The lease's range, if a port forward or an external IP leads to its address. Without the lease, DHCP would give that to nobody.
fn forwarded_in<'w>(world: &'w World, lease: &AddressLease) -> Option<&'w DhcpRange> {
    let managed = world.networks.get(&lease.network.name())?.managed()?;
    let range = managed.ipv4.as_ref()?.dhcp.as_ref()?;
    let is_forwarded = managed.translation.targets().any(|target| target == lease.address)
        && (range.first..=range.last).contains(&lease.address)
        && !managed.reservations.iter().flat_map(Reservation::addresses).any(|one| one == lease.address);
    is_forwarded.then_some(range)
}

/// The lease's range, if the cluster renews the lease when it expires.
fn renewed_in<'w>(world: &'w World, lease: &AddressLease) -> Option<&'w DhcpRange> {
    dependent_after_expiry(world, lease).map(|found| found.range).or_else(|| forwarded_in(world, lease))
}

fn outlasts_release(world: &World, lease: &AddressLease) -> bool {
    is_in_snapshot(world, lease) || forwarded_in(world, lease).is_some()
}

/// Whether the DHCP server may neither end the lease early nor move it to another NIC. Any guest can release or renew an IPv6 address
/// with the DUID of another. The spoof check can't prevent that as it does for IPv4, because a DUID has no fixed place in a message.
fn is_protected(world: &World, lease: &AddressLease) -> bool {
    lease.address.is_ipv6() && dependent(world, lease).is_some()
}

/// `counts`: the number of leases in each network that has got a new one.
fn take(draft: &mut Draft<'_>, report: &LeaseReport, counts: &mut BTreeMap<Vni, usize>) {
    let name = AddressLease::name(report.network, report.address);
    // The network may have been removed or changed since. Then it no longer has this address.
    let Some(network) = draft.world.networks.get(&report.network.name()).cloned() else { return };
    if !has_room_for(&network, report.address) {
        return;
    }
    let old = draft.world.leases.get(&name).cloned();
    if old.as_deref().is_some_and(|old| old.mac != report.mac && is_protected(&draft.world, old)) {
        return;
    }
    let hostname = hostname(&draft.world, &network, old.as_deref(), report);
    let known = old.as_ref().filter(|old| is_same(old, report) && old.hostname == hostname);
    if known.is_some_and(|old| hardly_longer(old.expires, report.expires, draft.context.now)) {
        return;
    }
    if old.is_none() {
        let count =
            counts.entry(report.network).or_insert_with(|| draft.world.leases_of(report.network).count());
        if *count >= LEASES_OF_NETWORK_MAX {
            return;
        }
        *count += 1;
    }
    end_replaced(draft, report);
    let mut meta = match &old {
        Some(old) => old.meta.clone(),
        None => draft.new_meta(name),
    };
    meta.updated = draft.context.now;
    draft.put(Object::Lease(AddressLease { hostname, ..AddressLease::of(meta, report) }));
}

/// dnsmasq knows one IPv4 lease of a NIC. If it got back one that the cluster has kept, it would refuse to renew the present one.
fn end_replaced(draft: &mut Draft<'_>, report: &LeaseReport) {
    if report.address.is_ipv6() {
        return;
    }
    let replaced = draft.world.leases_of_client(report.network, report.mac).filter(|other| {
        other.address.is_ipv4() && other.address != report.address && outlasts_release(&draft.world, other)
    });
    let names = replaced.map(|other| other.meta.name.clone()).collect();
    forget(draft, names);
}

fn has_room_for(network: &Network, address: IpAddr) -> bool {
    network.managed().is_some_and(|managed| managed.subnets().any(|one| one.subnet.contains(&address)))
}

/// dnsmasq gives a name to the client that has sent it last, and reports the former one without a name. Here a NIC keeps its name.
fn hostname(
    world: &World,
    network: &Network,
    old: Option<&AddressLease>,
    report: &LeaseReport,
) -> Option<Name> {
    let holder = |hostname: &Name| addresses::name_holder(world, network.vni, hostname);
    let is_own = |hostname: &Name| report.mac.is_some() && holder(hostname) == report.mac;
    let kept = old.and_then(|old| old.hostname.clone()).filter(is_own);
    let is_free = |hostname: &Name| report.mac.is_none() || holder(hostname).is_none() || is_own(hostname);
    report
        .hostname
        .clone()
        .or(kept)
        .filter(|hostname| is_free(hostname) && !is_anothers(network, hostname, report.mac))
}

/// A guest can't use a hostname that belongs to the cluster or is reserved for another NIC.
fn is_anothers(network: &Network, hostname: &Name, mac: Option<Mac>) -> bool {
    if names::whose(hostname.as_str()).is_some() {
        return true;
    }
    let reserved = network.managed().into_iter().flat_map(|managed| &managed.reservations);
    reserved.into_iter().any(|one| one.hostname == *hostname && Some(one.mac) != mac)
}

fn is_same(old: &AddressLease, report: &LeaseReport) -> bool {
    old.mac == report.mac && old.client_id == report.client_id && old.iaid == report.iaid
}

/// A renewal is stored only if it extends the lease by at least a tenth of the remaining time. Clients renew
/// at half of the lease time, and a client that renews constantly must not make the cluster write constantly.
fn hardly_longer(stored: Timestamp, reported: Timestamp, now: Timestamp) -> bool {
    let left = reported.millis_since(now);
    reported == stored || (reported > stored && reported.millis_since(stored) < left / 10)
}

/// A user removes a lease. Its address can then be leased to another NIC.
pub(super) fn delete_lease(world: &World, name: &Name, context: &mut Context) -> Result<Changes, Rejection> {
    let Some(lease) = world.leases.get(name) else {
        let help = "pvc network lease list";
        return Err(Rejection::not_found(format!("lease/{name}")).help(help));
    };
    if let Some(found) = dependent(world, lease) {
        let detail = format!(
            "{} is running and has {}: the spoof check would cut it off",
            found.vm.subject(),
            lease.address
        );
        return Err(Rejection::precondition("lease-unused", format!("network/{}", lease.network), detail)
            .help(format!("shut it down first: pvc vm shutdown {}", found.vm.meta.name)));
    }
    let mut draft =
        Draft::new(world, format!("release {} of network/{}", lease.address, lease.network), context);
    draft.delete(Collection::Leases, name);
    Ok(draft.finish())
}

/// Deletes unused leases that expired long ago, and leases whose network was removed or has other subnets now.
pub(in crate::command) fn prune_leases(draft: &mut Draft<'_>) {
    if draft.is_full() {
        return;
    }
    let now = draft.context.now;
    let over = |lease: &AddressLease| {
        now.millis_since(lease.expires) > KEPT_AFTER_SECONDS * 1000
            && renewed_in(&draft.world, lease).is_none()
    };
    let networks: BTreeMap<Vni, _> = draft.world.networks.values().map(|it| (it.vni, it)).collect();
    let stray = |lease: &AddressLease| {
        networks.get(&lease.network).is_none_or(|network| !has_room_for(network, lease.address))
    };
    let useless = draft.world.leases.values().filter(|lease| over(lease) || stray(lease));
    forget(draft, useless.take(FORGOTTEN_AT_ONCE).map(|lease| lease.meta.name.clone()).collect());
}

/// Adds the deletion of the leases whose NICs these changes remove.
pub(in crate::command) fn end_with_nics(world: &World, changes: Changes, context: &mut Context) -> Changes {
    let changed = changes.puts().iter().filter_map(|object| match object {
        Object::Vm(vm) => world.vms.get(&vm.meta.name).filter(|old| old.spec.nics != vm.spec.nics),
        _ => None,
    });
    let deleted = changes.deletes().iter().filter(|key| key.collection == Collection::Vms);
    let nics = changed.chain(deleted.filter_map(|key| world.vms.get(&key.name))).flat_map(|vm| &vm.spec.nics);
    let nics: Vec<(Vni, Mac)> = nics.filter_map(|nic| nic.attachment.network().zip(nic.mac)).collect();
    if nics.is_empty() {
        return changes;
    }
    let mut draft = Draft::after(world, changes, context);
    let gone =
        nics.into_iter().filter(|(vni, mac)| addresses::vm_with_nic(&draft.world, *vni, *mac).is_none());
    let leases = gone.flat_map(|(vni, mac)| draft.world.leases_of_client(vni, Some(mac)));
    let names = leases.take(FORGOTTEN_AT_ONCE).map(|lease| lease.meta.name.clone()).collect();
    forget(&mut draft, names);
    draft.finish()
}

/// Deletes all leases of a network that is being removed.
pub(super) fn forget_all(draft: &mut Draft<'_>, vni: Vni) {
    let of_it = draft.world.leases_of(vni).take(LEASES_OF_NETWORK_MAX);
    forget(draft, of_it.map(|lease| lease.meta.name.clone()).collect());
}

/// Deletes the leases that are outside the network's new subnets, and the expired ones of reserved addresses.
pub(super) fn forget_stray(draft: &mut Draft<'_>, network: &Network) {
    let reservations = network.managed().into_iter().flat_map(|managed| &managed.reservations);
    let reserved: BTreeSet<IpAddr> = reservations.flat_map(Reservation::addresses).collect();
    let is_stray = |lease: &AddressLease| {
        !has_room_for(network, lease.address)
            || lease.expires <= draft.context.now && reserved.contains(&lease.address)
    };
    let stray = draft.world.leases_of(network.vni).filter(|lease| is_stray(lease));
    forget(draft, stray.take(LEASES_OF_NETWORK_MAX).map(|lease| lease.meta.name.clone()).collect());
}

fn forget(draft: &mut Draft<'_>, names: Vec<Name>) {
    names.iter().for_each(|name| draft.delete(Collection::Leases, name));
}
