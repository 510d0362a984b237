//! The reservations and the firewall rules of a managed network.

use super::edit::{change, managed};
use crate::Revision;
use crate::change::Changes;
use crate::context::Context;
use crate::name::Name;
use crate::network::acl::{Acl, AclRule, GAP, LAST};
use crate::network::lease::AddressLease;
use crate::network::{Network, Reservation, Vni, addresses, names};
use crate::rejection::{Rejection, RejectionKind};
use crate::time::Timestamp;
use crate::vm::Vm;
use crate::world::World;
use crate::written::counted;

pub(super) fn add_reservation(
    world: &World,
    network: &Name,
    reservation: &Reservation,
    expected: Revision,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let verb = format!("reserve {reservation} in");
    let now = context.now;
    change(world, network, expected, &verb, context, |network| {
        let subject = network.subject();
        let vni = network.vni;
        let reservations = &mut managed(network, "reservations")?.reservations;
        // If the request is repeated, there is nothing to do.
        if !reservations.contains(reservation) {
            refuse_what_is_not_free(&subject, reservation)?;
            refuse_held(world, vni, reservation, now)?;
            reservations.push(reservation.clone());
            reservations.sort_by(|a, b| a.hostname.cmp(&b.hostname));
        }
        Ok(())
    })
}

/// Only new reservations are checked. An older network may contain such reservations, and must still be
/// changeable.
fn refuse_what_is_not_free(subject: &str, reservation: &Reservation) -> Result<(), Rejection> {
    let Reservation { hostname, mac, .. } = reservation;
    if let Some(whose) = names::whose(hostname.as_str()) {
        let detail = format!("the hostname {hostname} is {whose} in each network");
        return Err(Rejection::invalid("hostname-taken", subject, detail).help("choose another hostname"));
    }
    if mac.is_zero() {
        let detail = format!("{mac} is not the address of a NIC");
        return Err(Rejection::invalid("mac-address", subject, detail)
            .help("`pvc vm network get` shows the addresses of a VM's NICs"));
    }
    Ok(())
}

/// dnsmasq would give the NIC another address while the lease lasts, and a fixed address would be there twice.
fn refuse_held(
    world: &World,
    network: Vni,
    reservation: &Reservation,
    now: Timestamp,
) -> Result<(), Rejection> {
    let refuse = |detail: String, help: String| {
        Err(Rejection::new(
            RejectionKind::AlreadyExists,
            "address-taken",
            format!("network/{network}"),
            detail,
        )
        .help(help))
    };
    let vm_with = |mac| addresses::vm_with_nic(world, network, mac);
    for address in reservation.addresses() {
        let lease =
            world.leases.get(&AddressLease::name(network, address)).filter(|lease| lease.expires > now);
        if let Some(mac) = lease.and_then(|lease| lease.mac).filter(|mac| *mac != reservation.mac) {
            let holder = vm_with(mac).map_or_else(|| mac.to_string(), Vm::subject);
            let help = format!("if it does not use it: pvc network lease remove {network} {address}");
            return refuse(format!("{address} is leased to {holder}"), help);
        }
        // The members of a virtual router share an address, and one of them, or a MAC without a VM, may have the reservation.
        let Some(own) = vm_with(reservation.mac) else { continue };
        let users: Vec<_> = world.vms_with_address(network, address).collect();
        if let Some(user) = users.first().filter(|_| users.iter().all(|user| user.uid() != own.uid())) {
            let help = format!("pvc vm network get {}", user.meta.name);
            return refuse(format!("{address} is a fixed address of {}", user.subject()), help);
        }
    }
    Ok(())
}

pub(super) fn remove_reservation(
    world: &World,
    network: &Name,
    hostname: &Name,
    expected: Revision,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let verb = format!("remove the reservation {hostname} of");
    change(world, network, expected, &verb, context, |network| {
        let subject = network.subject();
        let reservations = &mut managed(network, "reservations")?.reservations;
        let before = reservations.len();
        reservations.retain(|one| one.hostname != *hostname);
        if reservations.len() == before {
            let detail = format!("it has no reservation {hostname}");
            return Err(missing(&subject, detail).help(format!("pvc network dhcp list {}", network.vni)));
        }
        Ok(())
    })
}

pub(super) fn add_acl_rule(
    world: &World,
    network: &Name,
    rule: &AclRule,
    expected: Revision,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let verb = format!("add rule {} to", rule.name);
    change(world, network, expected, &verb, context, |network| {
        let acl = acl(network)?;
        // If the request is repeated, there is nothing to do.
        if !acl.rules.iter().any(|there| there.name == rule.name && *there == in_place_of(there, rule)) {
            acl.rules.push(rule.clone());
            acl.settle(GAP);
        }
        Ok(())
    })
}

/// Replaces the whole rule. Without an order, it keeps its own.
pub(super) fn update_acl_rule(
    world: &World,
    network: &Name,
    rule: &AclRule,
    expected: Revision,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let verb = format!("modify rule {} of", rule.name);
    change(world, network, expected, &verb, context, |network| {
        let found = acl(network)?.rules.iter_mut().find(|one| one.name == rule.name);
        match found {
            Some(found) => *found = in_place_of(found, rule),
            None => return Err(no_rule(network, &rule.name)),
        }
        Ok(())
    })
}

pub(super) fn remove_acl_rule(
    world: &World,
    network: &Name,
    rule: &Name,
    expected: Revision,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let verb = format!("remove rule {rule} of");
    change(world, network, expected, &verb, context, |network| {
        let rules = &mut acl(network)?.rules;
        let before = rules.len();
        rules.retain(|one| one.name != *rule);
        if rules.len() == before {
            return Err(no_rule(network, rule));
        }
        Ok(())
    })
}

/// Replaces all rules in one step.
pub(super) fn replace_acl(
    world: &World,
    network: &Name,
    rules: &Acl,
    expected: Revision,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let verb = format!("give {} to", counted(rules.rules.len(), "rule"));
    change(world, network, expected, &verb, context, |network| {
        let acl = acl(network)?;
        acl.clone_from(rules);
        acl.settle(0);
        Ok(())
    })
}

/// `rule`, with the order of `old` if it has none.
fn in_place_of(old: &AclRule, rule: &AclRule) -> AclRule {
    let order = if rule.order == LAST { old.order } else { rule.order };
    AclRule { order, ..rule.clone() }
}

fn acl(network: &mut Network) -> Result<&mut Acl, Rejection> {
    managed(network, "rules").map(|managed| &mut managed.acl)
}

fn no_rule(network: &Network, rule: &Name) -> Rejection {
    let help = format!("pvc network acl list {}", network.vni);
    missing(&network.subject(), format!("it has no rule {rule}")).help(help)
}

fn missing(subject: &str, detail: String) -> Rejection {
    Rejection::new(RejectionKind::NotFound, "must-exist", subject, detail)
}
