//! The steps of a roll of the cluster's CA, and what was sealed with its key.

use super::cluster::{put_cluster, the_cluster};
use super::draft::Draft;
use crate::authority::{Roll, RollOrder, RollStep};
use crate::bmc::Sealed;
use crate::change::{Changes, Object};
use crate::context::Context;
use crate::name::Name;
use crate::node::Node;
use crate::rejection::Rejection;
use crate::world::World;

pub(super) fn roll(world: &World, order: &RollOrder, context: &mut Context) -> Result<Changes, Rejection> {
    match order {
        RollOrder::Begin { root_pem, chain_pem } => begin(world, root_pem, chain_pem, context),
        RollOrder::After(step) => continue_roll(world, *step, context),
    }
}

fn begin(
    world: &World,
    root_pem: &str,
    chain_pem: &str,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let under_way = world.roll();
    if under_way.is_some_and(|roll| roll.step != RollStep::Trust) {
        let detail = "the new root already signs";
        return Err(
            Rejection::precondition("ca-roll-under-way", "cluster/ca", detail).help("pvc cluster ca rotate")
        );
    }
    let mut draft = Draft::new(world, "begin to roll the CA to a new root", context);
    let roll = Roll {
        step: RollStep::Trust,
        root_pem: root_pem.to_owned(),
        chain_pem: chain_pem.to_owned(),
        begun: under_way.map_or(draft.context.now, |roll| roll.begun),
        begun_by: under_way.map_or_else(|| draft.context.actor.clone(), |roll| roll.begun_by.clone()),
        signs_since: None,
    };
    let mut cluster = the_cluster(&mut draft);
    cluster.status.authority = Some(roll);
    put_cluster(&mut draft, cluster);
    Ok(draft.finish())
}

/// Asked again, it changes nothing.
fn continue_roll(world: &World, after: RollStep, context: &mut Context) -> Result<Changes, Rejection> {
    let (next, summary) = match after {
        RollStep::Trust => (RollStep::Sign, "let the CA's new root sign"),
        RollStep::Sign => (RollStep::End, "remove the CA's old root"),
        RollStep::End | RollStep::Over => (RollStep::Over, "end the rotation of the CA"),
    };
    let mut draft = Draft::new(world, summary, context);
    let now = draft.context.now;
    if let Some(roll) = world.roll().filter(|roll| roll.step == after) {
        let signs_since = roll.signs_since.or(Some(now));
        let mut cluster = the_cluster(&mut draft);
        cluster.status.authority = Some(Roll { step: next, signs_since, ..roll.clone() });
        put_cluster(&mut draft, cluster);
    }
    Ok(draft.finish())
}

/// The same password of a BMC, sealed anew. What was set meanwhile stays.
pub(super) fn seal_anew(
    world: &World,
    name: &Name,
    old: &Sealed,
    new: &Sealed,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let node = world.node(name)?;
    let mut draft =
        Draft::new(world, format!("encrypt the password of the BMC of node/{name} again"), context);
    let mut node = Node::clone(node);
    if let Some(bmc) = node.spec.bmc.as_mut().filter(|bmc| bmc.password == *old) {
        bmc.password = new.clone();
        node.meta.updated = draft.context.now;
        draft.put(Object::Node(node));
    }
    Ok(draft.finish())
}
