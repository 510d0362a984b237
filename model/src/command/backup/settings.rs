//! Adds the settings of a lost cluster to this one. They are checked like a user's, because this cluster has its own.

use super::plan;
use crate::backup::PlanSpec;
use crate::change::{Changes, Object};
use crate::command::draft::Draft;
use crate::command::network::{self, NetworkCommand};
use crate::command::rule;
use crate::command::vm::profile;
use crate::context::Context;
use crate::network::Network;
use crate::rejection::Rejection;
use crate::user::User;
use crate::world::World;

/// An object whose name exists is skipped.
pub(super) fn restore(world: &World, object: &Object, context: &mut Context) -> Result<Changes, Rejection> {
    let key = object.key();
    let mut draft = Draft::new(world, format!("restore {key}"), context);
    match object {
        _ if world.meta(&key).is_some() => {}
        Object::Network(old) => {
            let create = NetworkCommand::CreateNetwork { vni: old.vni, spec: Box::new(old.spec.clone()) };
            let created = network::decide(world, &create, draft.context)?;
            draft.include(&created);
            // By its uid, later restores of VMs know it from another network with its number.
            let mut network = Network::clone(&draft.world.networks[&key.name]);
            network.meta.uid = old.meta.uid;
            draft.put(Object::Network(network));
        }
        Object::Profile(old) => return profile::create(world, &key.name, &old.spec, context),
        Object::Rule(old) => return rule::create(world, &key.name, &old.spec, context),
        // A rehearsal must not write into the repository.
        Object::BackupPlan(old) => {
            return plan::create(
                world,
                &key.name,
                &PlanSpec { paused: true, ..old.spec.clone() },
                Some(old),
                context,
            );
        }
        // The user may have been removed since the backup.
        Object::User(old) => draft.put(Object::User(User { disabled: true, ..old.clone() })),
        // The guests still use their addresses.
        Object::Lease(old) if world.networks.contains_key(&old.network.name()) => {
            draft.put(Object::Lease(old.renewed(draft.context.now)));
        }
        _ => {}
    }
    Ok(draft.finish())
}
