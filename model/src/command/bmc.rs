//! Setting a node's BMC, and deciding when a user may switch a node's power off.

use super::draft::{Draft, check_revision};
use crate::Revision;
use crate::bmc::{self, Bmc, REDFISH_BYTES_MAX, USER_BYTES_MAX, Wiring};
use crate::change::{Changes, Collection, Object};
use crate::context::Context;
use crate::feature;
use crate::fence;
use crate::name::Name;
use crate::node::Node;
use crate::rejection::Rejection;
use crate::world::World;

pub(super) fn set(
    world: &World,
    name: &Name,
    bmc: &Bmc,
    expected: Revision,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let old = world.node(name)?;
    check_revision(&format!("node/{name}"), expected, old.meta.revision)?;
    let bmc = checked(world, old, bmc)?;
    let mut node = Node::clone(old);
    node.spec.bmc = Some(bmc);
    let mut draft = Draft::new(world, format!("set the BMC of node/{name}"), context);
    if let Some(fault) = fence::contradiction(world, name) {
        draft.delete(Collection::Faults, fault);
    }
    node.meta.updated = draft.context.now;
    draft.put(Object::Node(node));
    Ok(draft.finish_replying(Collection::Nodes, name))
}

pub(super) fn clear(
    world: &World,
    name: &Name,
    expected: Revision,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let old = world.node(name)?;
    check_revision(&format!("node/{name}"), expected, old.meta.revision)?;
    let mut draft = Draft::new(world, format!("clear the BMC of node/{name}"), context);
    if old.spec.bmc.is_some() {
        let mut node = Node::clone(old);
        node.spec.bmc = None;
        node.meta.updated = draft.context.now;
        draft.put(Object::Node(node));
    }
    Ok(draft.finish_replying(Collection::Nodes, name))
}

/// Returns the BMC in the form in which it is stored, if it may belong to this node.
fn checked(world: &World, node: &Node, bmc: &Bmc) -> Result<Bmc, Rejection> {
    let name = &node.meta.name;
    let subject = || format!("node/{name}");
    let (address, user_max) = if bmc.is_redfish() {
        feature::refuse_below(world, feature::REDFISH, &subject(), "Redfish")?;
        (bmc::url(&bmc.address), REDFISH_BYTES_MAX)
    } else if bmc::is_url(&bmc.address) {
        (Err("is for Redfish, but the adapter is for IPMI"), USER_BYTES_MAX)
    } else {
        (bmc::address(&bmc.address), USER_BYTES_MAX)
    };
    let address = address.map_err(|wrong| {
        Rejection::invalid("bmc-address", subject(), format!("the address {:?} {wrong}", bmc.address))
    })?;
    // In HTTP, a colon ends the name.
    let plain = |byte: u8| byte.is_ascii_graphic() && !(bmc.is_redfish() && byte == b':');
    if bmc.user.is_empty() || bmc.user.len() > user_max || !bmc.user.bytes().all(plain) {
        let detail = format!("the BMC's user must have 1 to {user_max} printable characters, without spaces");
        return Err(Rejection::invalid("bmc-user", subject(), detail));
    }
    let mut others = world.nodes.values().filter(|other| other.meta.name != *name);
    // The blades of one chassis have one Redfish address, and differ in their identities.
    let is_other_blade =
        |theirs: &Bmc| bmc.is_redfish() && bmc::wiring(&bmc.identity, &theirs.identity) == Wiring::Wrong;
    let is_same = |theirs: &Bmc| theirs.address == address && !is_other_blade(theirs);
    let same_address = others.find(|other| other.spec.bmc.as_ref().is_some_and(is_same));
    if let Some(other) = same_address {
        let detail = format!("{address} is already the BMC of node {}", other.meta.name);
        return Err(Rejection::precondition("bmc-address-unique", subject(), detail)
            .help(format!("clear it there first: pvc node bmc clear {}", other.meta.name)));
    }
    check_wiring(world, node, bmc)?;
    Ok(Bmc { address, ..bmc.clone() })
}

/// Checks whether the identities of BMC and node allow that they belong together.
fn check_wiring(world: &World, node: &Node, bmc: &Bmc) -> Result<(), Rejection> {
    let subject = format!("node/{}", node.meta.name);
    let (identity, own) = (&bmc.identity, &node.status.facts.system_uuid);
    if let Some(other) = owner_of(world, node, identity) {
        // An administrator can't override this: the BMC would switch off another node of the cluster.
        let detail =
            format!("the BMC belongs to node {}: it reports the system GUID {identity}", other.meta.name);
        return Err(Rejection::precondition("bmc-of-another-node", subject, detail)
            .help("check the cables and addresses of both BMCs"));
    }
    if bmc.wiring(identity, own) == Wiring::Wrong {
        let detail =
            format!("the BMC reports the system GUID {identity}, but the node the system UUID {own}");
        return Err(Rejection::precondition("bmc-of-this-node", subject, detail).help(
            "check its cable and address; if it does belong to this node, confirm it with --trust-wiring",
        ));
    }
    Ok(())
}

/// The other node that this BMC belongs to, judged by the identity that the BMC reports.
fn owner_of<'a>(world: &'a World, node: &Node, identity: &str) -> Option<&'a Node> {
    let is = |node: &Node| bmc::wiring(identity, &node.status.facts.system_uuid) == Wiring::Verified;
    if identity.is_empty() || is(node) || bmc::is_placeholder(identity) {
        return None;
    }
    world.nodes.values().map(AsRef::as_ref).find(|other| is(other))
}

/// Whether a BMC that now reports the identity `found` is the node's. It must be the one that was set, and
/// not another node's.
pub fn bmc_wiring(world: &World, node: &Node, bmc: &Bmc, found: &str) -> Wiring {
    let replaced = !bmc.identity.is_empty() && bmc.identity != found;
    let own = &node.status.facts.system_uuid;
    let is_shared = || {
        world.nodes.values().filter(|any| any.status.facts.system_uuid.eq_ignore_ascii_case(own)).count() > 1
    };
    match bmc.wiring(found, own) {
        _ if replaced || owner_of(world, node, found).is_some() => Wiring::Wrong,
        Wiring::Verified if is_shared() => Wiring::NotVerified,
        wiring => wiring,
    }
}

/// What a user wants a node's BMC to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PowerOrder {
    On,
    Off,
    /// Off, and on again.
    Cycle,
}

/// Records a user's order before it is carried out, so that the audit log shows who may have cut off VMs.
pub(super) fn order(
    world: &World,
    name: &Name,
    order: PowerOrder,
    force: bool,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let node = world.node(name)?;
    if order != PowerOrder::On {
        refuse_power_off(world, name, force)?;
    }
    let what = match order {
        PowerOrder::On => "power node/NAME on",
        PowerOrder::Off => "power node/NAME off",
        PowerOrder::Cycle => "power node/NAME off and on again",
    };
    let mut draft = Draft::new(world, what.replace("NAME", name.as_str()) + " by its BMC", context);
    let mut node = Node::clone(node);
    node.meta.updated = draft.context.now;
    draft.put(Object::Node(node));
    Ok(draft.finish_replying(Collection::Nodes, name))
}

/// Refuses to switch a node's power off while VMs are placed on it or are moving to it. `force`: the user
/// accepts that they are cut off.
fn refuse_power_off(world: &World, name: &Name, force: bool) -> Result<(), Rejection> {
    world.node(name)?;
    let vms = world
        .vms_concerning(name)
        .filter(|vm| vm.placed_on(name) || vm.migration.as_ref().is_some_and(|m| m.to == *name))
        .map(|vm| vm.meta.name.as_str());
    let held: Vec<&str> = vms.collect();
    if held.is_empty() || force {
        return Ok(());
    }
    let shown = held.iter().take(5).copied().collect::<Vec<_>>().join(", ");
    let more = if held.len() > 5 { format!(" and {} more", held.len() - 5) } else { String::new() };
    let detail = format!("VMs are placed on it, and would lose their power with it: {shown}{more}");
    Err(Rejection::precondition("node-must-be-empty", format!("node/{name}"), detail)
        .help("move them away: pvc vm move VM -t NODE; or use --force"))
}
