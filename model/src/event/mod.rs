//! Events: sentences for users about what has happened to an object. They are derived from the world before
//! and after a decision, so that the code that decides does not have to create them. No decision depends on
//! them.

mod backup;
mod cluster;
mod enrollment;
pub(crate) mod fields;
mod network;
mod node;
mod profile;
mod rule;
mod settings;
mod task;
#[cfg(test)]
mod tests;
mod token;
mod vm;
mod volume;

use crate::change::{Changes, Collection, Object, ObjectKey};
use crate::name::{Name, Uid};
use crate::time::Timestamp;
use crate::world::{Stored, World};

/// How many events are kept for each object. The oldest are removed first.
pub const KEPT: usize = 50;

/// How many events are kept for all removed objects together.
pub const KEPT_OF_REMOVED: usize = 1000;

/// Events of removed objects are stored under this uid. No object has it, because it contains no random bits.
pub fn removed() -> Uid {
    Uid::from_random(0)
}

/// One event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub at: Timestamp,
    /// The object with the name that it had then: "vm/web1". Empty in events of older versions.
    pub subject: String,
    /// The kind of event, such as "power", "placement", "state", "fence" or "settings".
    pub topic: String,
    /// A sentence without a full stop.
    pub text: String,
    /// Who caused it: a user such as "admin/root", a node that reported it such as "node/hv1", or "pvc" for
    /// the cluster itself.
    pub actor: String,
}

/// The events of one object in one decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectEvents {
    pub uid: Uid,
    /// The object with its present name: "vm/web1".
    pub subject: String,
    /// The object was removed.
    pub gone: bool,
    pub said: Vec<Said>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Said {
    pub topic: &'static str,
    pub text: String,
}

fn said(topic: &'static str, text: impl Into<String>) -> Said {
    Said { topic, text: text.into() }
}

/// Derives the events from `changes`, which turned the world `before` into `after`.
pub fn happened(before: &World, after: &World, changes: &Changes) -> Vec<ObjectEvents> {
    let put = changes.puts().iter().filter_map(|object| match object {
        Object::Vm(new) => {
            let old = before.vm_by_uid(new.uid()).map(|vm| &**vm);
            Some(object_events(new.uid(), new.subject(), vm::events(after, old, new)))
        }
        Object::Cluster(new) => {
            let events = cluster::events(before.cluster.as_deref(), new);
            Some(object_events(new.meta.uid, "cluster".to_owned(), events))
        }
        Object::Node(new) => Some(told(before, new, node::events)),
        Object::Volume(new) => {
            Some(object_events(new.meta.uid, new.subject(), volume::events(before, after, new)))
        }
        Object::Network(new) => Some(told(before, new, network::events)),
        Object::Rule(new) => Some(told(before, new, rule::events)),
        Object::Profile(new) => Some(told(before, new, profile::events)),
        Object::Pool(new) => Some(told(before, new, volume::pool_events)),
        Object::NewHost(new) => Some(told(before, new, enrollment::events)),
        Object::User(new) => Some(told(before, new, token::user_events)),
        Object::Token(new) => Some(told(before, new, token::events)),
        Object::Repository(new) => Some(told(before, new, backup::repository_events)),
        Object::BackupPlan(new) => Some(told(before, new, backup::plan_events)),
        Object::Notifier(new) => Some(told(before, new, token::notifier_events)),
        Object::Provider(new) => Some(told(before, new, token::provider_events)),
        Object::Task(new) => task::events(before, after, new),
        // These have no events of their own.
        Object::BackupRecord(_)
        | Object::Incident(_)
        | Object::VmSnapshot(_)
        | Object::Fault(_)
        | Object::Lease(_) => None,
    });
    let gone = changes.deletes().iter().filter_map(|key| gone(before, after, key));
    let ended = changes.puts().iter().flat_map(|object| match object {
        Object::Node(new) => vm::ended_with_host(before, new),
        _ => Vec::new(),
    });
    ended.chain(put).chain(gone).filter(|told| told.gone || !told.said.is_empty()).collect()
}

fn told<T: Stored>(before: &World, new: &T, events: fn(Option<&T>, &T) -> Vec<Said>) -> ObjectEvents {
    let meta = new.meta();
    let old = T::find(before, &meta.name).filter(|old| old.meta().uid == meta.uid);
    let subject = format!("{}/{}", T::COLLECTION.noun(), meta.name);
    object_events(meta.uid, subject, events(old.map(|old| &**old), new))
}

fn object_events(uid: Uid, subject: String, said: Vec<Said>) -> ObjectEvents {
    ObjectEvents { uid, subject, gone: false, said }
}

/// The event for a deleted object. An object that was only renamed still exists.
fn gone(before: &World, after: &World, key: &ObjectKey) -> Option<ObjectEvents> {
    // Tasks and faults are short-lived, leases are many, and the cluster never goes.
    if matches!(
        key.collection,
        Collection::Tasks
            | Collection::BackupRecords
            | Collection::Incidents
            | Collection::VmSnapshots
            | Collection::Faults
            | Collection::Cluster
            | Collection::Leases
    ) {
        return None;
    }
    let uid = before.meta(key)?.uid;
    let lives = after.vm_by_uid(uid).is_some() || after.volumes_with_uid(uid).next().is_some();
    let subject = format!("{}/{}", key.collection.noun(), key.name);
    (!lives).then(|| ObjectEvents { uid, subject, gone: true, said: vec![said("settings", "removed")] })
}

fn list<'a>(names: impl IntoIterator<Item = &'a Name>) -> String {
    names.into_iter().map(Name::as_str).collect::<Vec<_>>().join(", ")
}

/// Returns ": REASON", or nothing if there is no reason.
fn because(reason: &str) -> String {
    if reason.is_empty() { String::new() } else { format!(": {reason}") }
}
