//! Changing a client network: what all such commands have in common.

use super::lease;
use super::spoof_check::refuse_unknown_addresses;
use crate::Revision;
use crate::change::{Changes, Collection, Object};
use crate::command::draft::{Draft, check_revision};
use crate::context::Context;
use crate::name::Name;
use crate::network::check::check_network;
use crate::network::conflict::refuse_conflicts;
use crate::network::{Managed, Network, NetworkKind};
use crate::rejection::Rejection;
use crate::world::World;

/// Applies the change if the result is a valid network. Does nothing if nothing would change.
pub(super) fn change(
    world: &World,
    name: &Name,
    expected: Revision,
    verb: &str,
    context: &mut Context,
    what: impl FnOnce(&mut Network) -> Result<(), Rejection>,
) -> Result<Changes, Rejection> {
    let old = world.network(name)?;
    check_revision(&old.subject(), expected, old.meta.revision)?;
    let mut network = Network::clone(old);
    what(&mut network)?;
    let draft = Draft::new(world, format!("{verb} {}", network.subject()), context);
    if network == **old {
        return Ok(draft.finish_replying(Collection::Networks, &network.meta.name));
    }
    network.meta.updated = draft.context.now;
    put(draft, network)
}

pub(super) fn put(mut draft: Draft<'_>, network: Network) -> Result<Changes, Rejection> {
    check_network(&network)?;
    refuse_conflicts(&draft.world, &network)?;
    refuse_unknown_addresses(&draft.world, &network)?;
    let name = network.meta.name.clone();
    draft.put(Object::Network(network.clone()));
    lease::forget_stray(&mut draft, &network);
    Ok(draft.finish_replying(Collection::Networks, &name))
}

/// The part of the spec that only managed networks have. `what` names the missing part in the refusal of a
/// bridged network.
pub(super) fn managed<'a>(network: &'a mut Network, what: &str) -> Result<&'a mut Managed, Rejection> {
    let subject = network.subject();
    match &mut network.spec.kind {
        NetworkKind::Managed(managed) => Ok(managed),
        NetworkKind::Bridged { .. } => {
            let detail = format!("it is a bridged network: the cluster manages no {what} for it");
            Err(Rejection::precondition("network-managed", subject, detail)
                .help("pvc network list shows which networks are managed"))
        }
    }
}
