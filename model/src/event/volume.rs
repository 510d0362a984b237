//! Events of volumes.

use super::{Said, because, said};
use crate::task::TaskState;
use crate::volume::{RollBackPhase, Volume, VolumePhase};
use crate::world::World;
use crate::written::show_bytes;

pub(super) fn events(before: &World, after: &World, new: &Volume) -> Vec<Said> {
    let namesake = before.volumes.get(&new.meta.name);
    let old = before.volumes_with_uid(new.meta.uid).next();
    match (namesake, old) {
        (Some(namesake), _) if namesake.meta.uid == new.meta.uid => changes(after, Some(namesake), new),
        // The uid belongs to the data, so a volume and its copy exchange theirs.
        (Some(_), Some(_)) if new.status.phase == VolumePhase::Deleting => {
            vec![said("settings", "it is being removed")]
        }
        (Some(namesake), Some(_)) if place(namesake) != place(new) => {
            vec![said("settings", format!("moved from {} to {}", place(namesake), place(new)))]
        }
        (_, Some(old)) => {
            let mut events = vec![said("settings", format!("renamed from {}", old.meta.name))];
            events.extend(changes(after, Some(old), new));
            events
        }
        (_, None) => changes(after, None, new),
    }
}

fn place(volume: &Volume) -> String {
    let node = volume.spec.node.as_ref().map(|node| format!(" on {node}")).unwrap_or_default();
    format!("pool {}{node}", volume.spec.pool)
}

fn changes(after: &World, old: Option<&Volume>, new: &Volume) -> Vec<Said> {
    if let Some(adopted) =
        new.status.adopted.as_ref().filter(|_| old.is_none_or(|old| old.spec.size_bytes == 0))
    {
        let text = format!("adopted from {}/{}", new.spec.pool, adopted.image);
        return old.is_none().then(|| said("settings", text)).into_iter().collect();
    }
    let Some(old) = old else {
        let (pool, size) = (&new.spec.pool, show_bytes(new.spec.size_bytes));
        let source = new.spec.clone_of.as_ref().map(|source| match &source.snapshot {
            Some(snapshot) => format!(", a clone of {}'s snapshot {snapshot}", source.volume),
            None => format!(", a clone of {}", source.volume),
        });
        let file = new.spec.import.as_ref().map(|import| match import.url.as_str() {
            "" => ", filled with an uploaded file".to_owned(),
            url => format!(", filled from {}", server_of(url)),
        });
        let text = format!(
            "created in pool {pool} with {size}{}{}",
            source.unwrap_or_default(),
            file.unwrap_or_default()
        );
        return vec![said("settings", text)];
    };
    let mut events = Vec::new();
    if old.spec.size_bytes > new.spec.size_bytes {
        events.push(said(
            "settings",
            format!("it could not grow, and keeps {}", show_bytes(new.spec.size_bytes)),
        ));
    } else if old.spec.size_bytes < new.spec.size_bytes {
        let text =
            format!("grown from {} to {}", show_bytes(old.spec.size_bytes), show_bytes(new.spec.size_bytes));
        events.push(said("settings", text));
    }
    if old.spec.protected != new.spec.protected {
        events.push(said("settings", if new.spec.protected { "protected" } else { "no longer protected" }));
    }
    events.extend(snapshots(after, old, new));
    if old.status.phase != new.status.phase {
        match new.status.phase {
            VolumePhase::Failed => {
                events.push(said("state", format!("it could not be created{}", because(&new.status.reason))));
            }
            VolumePhase::Deleting if new.status.adopted.as_ref().is_some_and(|it| it.keeps_image) => {
                events.push(said("settings", "its image is being given back"));
            }
            VolumePhase::Deleting => events.push(said("settings", "it is being removed")),
            VolumePhase::Creating | VolumePhase::Ready => {}
        }
    }
    events
}

fn snapshots(after: &World, old: &Volume, new: &Volume) -> Vec<Said> {
    let mut texts = Vec::new();
    for one in &new.status.snapshots {
        match old.status.snapshots.iter().find(|was| was.stored_name() == one.stored_name()) {
            None => texts.push(format!("snapshot {} was requested", one.name)),
            Some(was) if was.name != one.name => {
                texts.push(format!("snapshot {} was renamed to {}", was.name, one.name));
            }
            Some(_) => {}
        }
    }
    for was in &old.status.snapshots {
        if new.status.snapshots.iter().all(|one| one.stored_name() != was.stored_name()) {
            texts.push(format!("snapshot {} was deleted", was.name));
        }
    }
    if let (Some(ended), None) = (&old.status.roll_back, &new.status.roll_back) {
        let snapshot = &ended.snapshot;
        // A request that has written nothing is dropped too.
        let task = old.status.task.as_ref().and_then(|task| after.tasks.get(task));
        if let Some(task) = task.filter(|task| task.state == TaskState::Failed) {
            texts.push(format!("the rollback to snapshot {snapshot} failed{}", because(&task.message)));
        } else if ended.phase == RollBackPhase::Asked {
            texts.push(format!("it has the content of snapshot {snapshot} again"));
        }
    }
    texts.into_iter().map(|text| said("snapshots", text)).collect()
}

/// The rest of a URL may be a secret.
fn server_of(url: &str) -> &str {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    rest.split(['/', '?', '#']).next().and_then(|authority| authority.rsplit('@').next()).unwrap_or_default()
}

pub(super) fn pool_events(old: Option<&crate::Pool>, new: &crate::Pool) -> Vec<Said> {
    let nodes = if new.spec.nodes.is_empty() { "all nodes".to_owned() } else { super::list(&new.spec.nodes) };
    let verb = if old.is_none() { "created" } else { "changed" };
    vec![said("settings", format!("{verb}: {} on {nodes}", new.spec.path))]
}
