//! Setting a node's BMC, and judging whether it is the node's.

use super::draft::{Draft, check_revision};
use crate::Revision;
use crate::bmc::{self, Bmc, REDFISH_BYTES_MAX, TIMEOUT_SECONDS_MAX, USER_BYTES_MAX, Wiring};
use crate::change::{Changes, Collection, Object};
use crate::cluster_test::Step;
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
    forget_proofs(world, &mut node);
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
        forget_proofs(world, &mut node);
        node.meta.updated = draft.context.now;
        draft.put(Object::Node(node));
    }
    Ok(draft.finish_replying(Collection::Nodes, name))
}

/// Another host takes the node's place. The BMC may be that of the old server, and would then prove that the new one is off.
/// It stays if [`follow_server`] can tell the two apart.
pub(super) fn doubt(world: &World, node: &mut Node) {
    node.status.fence_proven = None;
    if !has_own_uuid(world, node) {
        node.spec.bmc = None;
    }
    if let Some(bmc) = &mut node.spec.bmc {
        bmc.trusted = false;
    }
}

/// If the node reports another system UUID than before, it is another server. Its BMC stays only if the GUID shows whose it is.
pub(super) fn follow_server(world: &World, old: &Node, node: &mut Node) {
    let Some(bmc) = &node.spec.bmc else { return };
    let is_same =
        bmc::wiring(&old.status.facts.system_uuid, &node.status.facts.system_uuid) == Wiring::Verified;
    if is_same || !has_own_uuid(world, old) {
        return;
    }
    if bmc_wiring(world, node, bmc, &bmc.identity) == Wiring::NotVerified {
        node.spec.bmc = None;
    }
    forget_proofs(world, node);
}

/// Whether the node's system UUID is unique, and no placeholder.
fn has_own_uuid(world: &World, node: &Node) -> bool {
    let uuid = &node.status.facts.system_uuid;
    // A missing UUID does not even match the node itself.
    let matching = world
        .nodes
        .values()
        .filter(|any| bmc::wiring(uuid, &any.status.facts.system_uuid) == Wiring::Verified);
    matching.count() == 1 && !bmc::is_placeholder(uuid)
}

/// They were about another BMC. A running test keeps its results, or it would fence the node again.
fn forget_proofs(world: &World, node: &mut Node) {
    node.status.fence_proven = None;
    let running = world.cluster_test().map(|test| &test.task);
    node.status
        .test_results
        .retain(|step, result| !matches!(step, Step::Bmcs | Step::Fence) || Some(&result.task) == running);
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
    let longest = bmc.answer_timeout_seconds.max(bmc.power_timeout_seconds);
    if longest > TIMEOUT_SECONDS_MAX {
        let detail = format!("a BMC's timeout must be 1 to {TIMEOUT_SECONDS_MAX} s, not {longest} s");
        return Err(Rejection::invalid("out-of-range", subject(), detail));
    }
    if longest > 0 || !bmc.system.is_empty() {
        feature::refuse_below(world, feature::POWER_TASKS, &subject(), "a BMC's timeout or system")?;
    }
    let mut others = world.nodes.values().filter(|other| other.meta.name != *name);
    // The blades of one chassis have one Redfish address, and differ in their identities, or else in their systems.
    let is_other_blade = |theirs: &Bmc| match bmc::wiring(&bmc.identity, &theirs.identity) {
        Wiring::Wrong => bmc.is_redfish(),
        Wiring::NotVerified => {
            !bmc.system.is_empty() && !theirs.system.is_empty() && bmc.system != theirs.system
        }
        Wiring::Verified => false,
    };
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
    world.nodes.values().map(AsRef::as_ref).find(|other| other.meta.name != node.meta.name && is(other))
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
