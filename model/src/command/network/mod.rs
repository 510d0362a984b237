//! Creating, changing and removing client networks, their reservations and their firewall rules.

mod edit;
mod fabric;
mod lease;
mod parts;
mod spoof_check;
mod translation;

pub use lease::LEASES_OF_NETWORK_MAX;
pub(super) use lease::{end_with_nics, prune_leases};

use std::net::{IpAddr, Ipv4Addr};

use edit::{change, put};
use fabric::{Resolvers, add_peer, remove_peer, update_fabric};
use lease::{delete_lease, report_leases};
use parts::{
    add_acl_rule, add_reservation, remove_acl_rule, remove_reservation, replace_acl, update_acl_rule,
};
use translation::{add_forward, add_outside_address, remove_forward, remove_outside_address};

use super::draft::{Draft, check_revision};
use super::restore::refuse_while_restoring;
use crate::Revision;
use crate::change::{Changes, Collection};
use crate::context::Context;
use crate::feature;
use crate::name::Name;
use crate::network::acl::{Acl, AclRule};
use crate::network::fabric::Peer;
use crate::network::lease::LeaseReport;
use crate::network::translation::{Forward, OutsideAddress, Translation};
use crate::network::{Network, NetworkKind, NetworkSpec, Reservation, Vni};
use crate::rejection::{Rejection, RejectionKind};
use crate::world::World;

/// The largest number of client networks in a cluster.
pub const NETWORKS_MAX: usize = 4096;

/// Commands about client networks. `network` and `name` are a network's number or its description.
#[derive(Clone, Debug, PartialEq)]
pub enum NetworkCommand {
    CreateNetwork {
        vni: Vni,
        spec: Box<NetworkSpec>,
    },
    /// Replaces the whole spec. Parts of it that have their own commands are ignored.
    UpdateNetwork {
        name: Name,
        spec: Box<NetworkSpec>,
        expected_revision: Revision,
    },
    DeleteNetwork {
        name: Name,
        expected_revision: Revision,
    },
    AddReservation {
        network: Name,
        reservation: Reservation,
        expected_revision: Revision,
    },
    RemoveReservation {
        network: Name,
        hostname: Name,
        expected_revision: Revision,
    },
    AddAclRule {
        network: Name,
        rule: Box<AclRule>,
        expected_revision: Revision,
    },
    /// Replaces the whole rule.
    UpdateAclRule {
        network: Name,
        rule: Box<AclRule>,
        expected_revision: Revision,
    },
    RemoveAclRule {
        network: Name,
        rule: Name,
        expected_revision: Revision,
    },
    /// Replaces all rules in one step.
    ReplaceAcl {
        network: Name,
        acl: Acl,
        expected_revision: Revision,
    },
    AddForward {
        network: Name,
        forward: Forward,
        expected_revision: Revision,
    },
    RemoveForward {
        network: Name,
        forward: Name,
        expected_revision: Revision,
    },
    AddOutsideAddress {
        network: Name,
        mapping: OutsideAddress,
        expected_revision: Revision,
    },
    RemoveOutsideAddress {
        network: Name,
        address: Ipv4Addr,
        expected_revision: Revision,
    },
    /// Removes a lease. Its address can then be leased to another NIC.
    DeleteLease {
        name: Name,
    },
    /// Unset values stay unchanged. `host_resolvers`: see `Fabric`. `expected_revision` is that of the cluster's
    /// object.
    UpdateFabric {
        asn: Option<u32>,
        zone_secondaries: Option<Vec<IpAddr>>,
        forwarders: Option<Vec<IpAddr>>,
        host_resolvers: Option<bool>,
        expected_revision: Revision,
    },
    AddPeer {
        peer: Peer,
    },
    RemovePeer {
        name: Name,
    },
    /// The primary reports its DHCP leases. `put`: new and renewed leases. `gone`: ended ones.
    ReportLeases {
        node: Name,
        session: u64,
        /// The epoch in which the node became the primary.
        epoch: u64,
        put: Vec<LeaseReport>,
        /// Names of leases.
        gone: Vec<Name>,
    },
}

pub(super) fn decide(
    world: &World,
    command: &NetworkCommand,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    match command {
        NetworkCommand::CreateNetwork { vni, spec } => create(world, *vni, spec, context),
        NetworkCommand::UpdateNetwork { name, spec, expected_revision } => {
            update(world, name, spec, *expected_revision, context)
        }
        NetworkCommand::DeleteNetwork { name, expected_revision } => {
            delete(world, name, *expected_revision, context)
        }
        NetworkCommand::AddReservation { network, reservation, expected_revision } => {
            add_reservation(world, network, reservation, *expected_revision, context)
        }
        NetworkCommand::RemoveReservation { network, hostname, expected_revision } => {
            remove_reservation(world, network, hostname, *expected_revision, context)
        }
        NetworkCommand::AddAclRule { network, rule, expected_revision } => {
            add_acl_rule(world, network, rule, *expected_revision, context)
        }
        NetworkCommand::UpdateAclRule { network, rule, expected_revision } => {
            update_acl_rule(world, network, rule, *expected_revision, context)
        }
        NetworkCommand::RemoveAclRule { network, rule, expected_revision } => {
            remove_acl_rule(world, network, rule, *expected_revision, context)
        }
        NetworkCommand::ReplaceAcl { network, acl, expected_revision } => {
            replace_acl(world, network, acl, *expected_revision, context)
        }
        NetworkCommand::AddForward { network, forward, expected_revision } => {
            add_forward(world, network, forward, *expected_revision, context)
        }
        NetworkCommand::RemoveForward { network, forward, expected_revision } => {
            remove_forward(world, network, forward, *expected_revision, context)
        }
        NetworkCommand::AddOutsideAddress { network, mapping, expected_revision } => {
            add_outside_address(world, network, mapping, *expected_revision, context)
        }
        NetworkCommand::RemoveOutsideAddress { network, address, expected_revision } => {
            remove_outside_address(world, network, *address, *expected_revision, context)
        }
        NetworkCommand::DeleteLease { name } => delete_lease(world, name, context),
        NetworkCommand::UpdateFabric {
            asn,
            zone_secondaries,
            forwarders,
            host_resolvers,
            expected_revision,
        } => {
            let resolvers = Resolvers { forwarders: forwarders.as_deref(), hosts: *host_resolvers };
            update_fabric(world, *asn, zone_secondaries.as_deref(), resolvers, *expected_revision, context)
        }
        NetworkCommand::AddPeer { peer } => add_peer(world, peer, context),
        NetworkCommand::RemovePeer { name } => remove_peer(world, name, context),
        NetworkCommand::ReportLeases { node, session, epoch, put, gone } => {
            report_leases(world, node, (*session, *epoch), put, gone, context)
        }
    }
}

fn create(world: &World, vni: Vni, spec: &NetworkSpec, context: &mut Context) -> Result<Changes, Rejection> {
    let subject = format!("network/{vni}");
    refuse_while_restoring(world, &subject)?;
    if let Some(old) = world.networks.get(&vni.name()) {
        let detail = format!("the number is taken: {} has it", old.called());
        return Err(Rejection::new(RejectionKind::AlreadyExists, "vni-taken", subject, detail)
            .help("choose another number, or see `pvc network list`"));
    }
    if world.networks.len() >= NETWORKS_MAX {
        let detail = format!("a cluster has at most {NETWORKS_MAX} networks");
        return Err(Rejection::new(RejectionKind::Exhausted, "networks-at-most", subject, detail)
            .help("remove one that nobody uses: `pvc network list` shows who does"));
    }
    let mut draft = Draft::new(world, format!("create {subject} ({})", spec.description), context);
    let meta = draft.new_meta(vni.name());
    let network = Network { meta, vni, spec: spec.clone() };
    if network.is_management() {
        feature::refuse_below(world, feature::WEB, &subject, "a management network")?;
    }
    put(draft, network)
}

/// Replaces the whole spec except reservations, firewall rules, port forwards and outside addresses. These stay,
/// because they have their own commands.
fn update(
    world: &World,
    name: &Name,
    spec: &NetworkSpec,
    expected: Revision,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let old = world.network(name)?;
    let mut spec = spec.clone();
    match (&mut spec.kind, &old.spec.kind) {
        (NetworkKind::Managed(new), NetworkKind::Managed(was)) if new.management && !was.management => {
            let detail = "only a new network can be a management network";
            return Err(Rejection::precondition("management-fixed", old.subject(), detail));
        }
        (NetworkKind::Managed(new), NetworkKind::Managed(old)) => {
            new.reservations.clone_from(&old.reservations);
            new.acl.clone_from(&old.acl);
            new.management = old.management;
            new.translation = Translation { nat: new.translation.nat, ..old.translation.clone() };
        }
        (NetworkKind::Bridged { .. }, NetworkKind::Bridged { .. }) => {}
        _ => {
            let detail = "a managed network stays managed, and a bridged one bridged";
            return Err(Rejection::precondition("network-kind-stays", old.subject(), detail).help(format!(
                "create another network, and remove this one: pvc network remove {}",
                old.vni
            )));
        }
    }
    change(world, name, expected, "modify", context, |network| {
        network.spec = spec;
        Ok(())
    })
}

fn delete(
    world: &World,
    name: &Name,
    expected: Revision,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let network = world.network(name)?;
    let subject = network.subject();
    check_revision(&subject, expected, network.meta.revision)?;
    let users = world.network_users(network.vni);
    if let Some(first) = users.first() {
        let shown: Vec<String> = users.iter().take(5).map(|vm| format!("vm/{vm}")).collect();
        let more = users.len() - shown.len();
        let more = if more == 0 { String::new() } else { format!(" and {more} more") };
        let detail = format!(
            "{}{more} {} in it",
            shown.join(", "),
            if users.len() == 1 { "has a NIC" } else { "have NICs" }
        );
        return Err(Rejection::precondition("network-unused", subject, detail)
            .help(format!("to remove its NIC: pvc vm network remove {first} {}", network.vni)));
    }
    let mut draft = Draft::new(world, format!("remove {subject} ({})", network.spec.description), context);
    draft.delete(Collection::Networks, &network.meta.name);
    lease::forget_all(&mut draft, network.vni);
    Ok(draft.finish())
}
