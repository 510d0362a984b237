//! Creating, changing and removing profiles.

use crate::change::{Changes, Collection, Object, ObjectKey};
use crate::command::draft::{Draft, check_revision};
use crate::context::Context;
use crate::name::Name;
use crate::profile::{NAME_VARIABLE, PROFILES_MAX, Profile, ProfileSpec, VARIABLES_MAX};
use crate::rejection::{Rejection, RejectionKind};
use crate::world::World;
use crate::{Revision, feature};

pub(in crate::command) fn create(
    world: &World,
    name: &Name,
    spec: &ProfileSpec,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let subject = format!("profile/{name}");
    feature::refuse_below(world, feature::IMAGES, &subject, "a profile")?;
    if world.profiles.contains_key(name) {
        let detail = "a profile of that name exists";
        return Err(Rejection::new(RejectionKind::AlreadyExists, "name-taken", subject, detail)
            .help("choose another name, or see `pvc profile list`"));
    }
    if world.profiles.len() >= PROFILES_MAX {
        let detail = format!("a cluster has at most {PROFILES_MAX} profiles");
        return Err(Rejection::new(RejectionKind::Exhausted, "profiles-at-most", subject, detail));
    }
    check(&subject, spec)?;
    let mut draft = Draft::new(world, format!("create {subject}"), context);
    let meta = draft.new_meta(name.clone());
    draft.put(Object::Profile(Profile { meta, spec: spec.clone() }));
    Ok(draft.finish_replying(Collection::Profiles, name))
}

pub(in crate::command) fn update(
    world: &World,
    name: &Name,
    spec: &ProfileSpec,
    expected: Revision,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let old = world.get::<Profile>(name)?;
    let subject = format!("profile/{name}");
    check_revision(&subject, expected, old.meta.revision)?;
    check(&subject, spec)?;
    let mut draft = Draft::new(world, format!("modify {subject}"), context);
    if old.spec != *spec {
        let mut profile = Profile { spec: spec.clone(), ..Profile::clone(old) };
        profile.meta.updated = draft.context.now;
        draft.put(Object::Profile(profile));
    }
    Ok(draft.finish_replying(Collection::Profiles, name))
}

pub(in crate::command) fn delete(
    world: &World,
    name: &Name,
    expected: Revision,
) -> Result<Changes, Rejection> {
    let profile = world.get::<Profile>(name)?;
    let subject = format!("profile/{name}");
    check_revision(&subject, expected, profile.meta.revision)?;
    let mut changes = Changes::new(format!("remove {subject}"));
    changes.delete(ObjectKey { collection: Collection::Profiles, name: name.clone() });
    Ok(changes)
}

fn check(subject: &str, spec: &ProfileSpec) -> Result<(), Rejection> {
    if spec.variables.len() + spec.required.len() > VARIABLES_MAX {
        let detail = format!("a profile has at most {VARIABLES_MAX} variables");
        return Err(Rejection::invalid("variables-at-most", subject, detail));
    }
    let names = || spec.variables.keys().chain(&spec.required);
    if names().any(|variable| variable == NAME_VARIABLE) {
        let detail = format!("the variable {NAME_VARIABLE} always has the VM's name");
        return Err(Rejection::invalid("variable-free", subject, detail));
    }
    if let Some(twice) = spec.required.iter().find(|variable| spec.variables.contains_key(*variable)) {
        let detail = format!("the variable {twice} has a default value, and so is not required");
        return Err(Rejection::invalid("variable-once", subject, detail));
    }
    Ok(())
}
