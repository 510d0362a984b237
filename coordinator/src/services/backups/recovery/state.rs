//! Finds the saved state that a cluster's restore means.
//!
//! What must never happen here: one of several clusters is chosen without the user's word.

use std::collections::BTreeSet;
use std::sync::Arc;

use pvc_model::backup::{Repository, short};
use pvc_model::written::{clip, counted};
use pvc_model::{Rejection, Timestamp, World};
use pvc_proto::v1::Backup;
use tonic::Status;

use crate::services::backups::catalog::{self, described, is_state, not_found, shown_time, time_of};
use crate::services::backups::choice::{self, Here};
use crate::services::backups::history::History;
use crate::services::backups::job::is_damage;
use crate::services::shared::refuse;

/// The state of each is read, for its name.
const CLUSTERS_MAX: usize = 32;

#[derive(Clone, Copy, Default)]
pub(super) struct Wanted<'a> {
    /// A name, or the beginning of an ID.
    pub cluster: &'a str,
    /// A time, or the ID of a state.
    pub at: &'a str,
    /// The ID of the state that was chosen before.
    pub state: &'a str,
}

pub(super) struct Saved {
    pub backup: Backup,
    pub world: Arc<World>,
    pub until: Option<Timestamp>,
    /// The backups that the cluster knew to be damaged at its end.
    pub damaged: BTreeSet<String>,
    pub notes: Vec<String>,
}

impl Saved {
    /// "cluster 4f2a91c7 (berlin)".
    pub fn cluster(&self) -> String {
        called(&self.backup.cluster_id, Some(&self.world))
    }
}

fn called(id: &str, world: Option<&World>) -> String {
    match world.map(|world| world.settings().name).filter(|name| !name.is_empty()) {
        Some(name) => format!("cluster {} ({name})", short(id)),
        None => format!("cluster {}", short(id)),
    }
}

/// The ID of the cluster that `wanted` means. `states`: newest first.
async fn cluster(
    here: Here<'_>,
    history: History<'_>,
    states: &[&Backup],
    wanted: &str,
) -> Result<String, Status> {
    let mut seen = BTreeSet::new();
    let last: Vec<&Backup> = states.iter().copied().filter(|state| seen.insert(&state.cluster_id)).collect();
    let is_meant = |state: &&Backup| match wanted {
        "" => state.cluster_id != here.cluster_id,
        _ => catalog::begins_id(&state.cluster_id, wanted),
    };
    let mut meant: Vec<&Backup> = last.iter().copied().filter(is_meant).collect();
    if let [only] = meant[..] {
        return Ok(only.cluster_id.clone());
    }
    let mut rows = Vec::new();
    for state in last.iter().copied().take(CLUSTERS_MAX) {
        let world = history.readable(Some(state)).await?;
        if !wanted.is_empty() && world.as_ref().is_some_and(|world| world.settings().name == wanted) {
            meant.push(state);
        }
        let vms = world.as_ref().map_or("unreadable".to_owned(), |world| counted(world.vms.len(), "VM"));
        let own = if state.cluster_id == here.cluster_id { ", this cluster" } else { "" };
        rows.push(format!(
            "{}: {vms} at {}{own}",
            called(&state.cluster_id, world.as_deref()),
            shown_time(time_of(state))
        ));
    }
    let rows = rows.join("; ");
    let detail = match meant[..] {
        [only] => return Ok(only.cluster_id.clone()),
        [] if rows.is_empty() => {
            return Err(not_found("cluster".to_owned(), "the repository has no state of a cluster"));
        }
        [] if wanted.is_empty() => format!("the repository has no state of another cluster, only of {rows}"),
        [] => format!("the repository has no state of cluster {}, only of {rows}", clip(wanted, 64)),
        _ => format!("the repository has the states of several clusters: {rows}"),
    };
    Err(refuse(
        Rejection::precondition("cluster-named", "cluster", detail).help("choose one with --cluster ID"),
    ))
}

pub(super) async fn choose(
    here: Here<'_>,
    history: History<'_>,
    repository: &Repository,
    wanted: Wanted<'_>,
) -> Result<Saved, Status> {
    let all_states: Vec<Backup> = history.all.iter().filter(|backup| is_state(backup)).cloned().collect();
    let at_state = choice::is_id(wanted.at).then(|| catalog::by_id(&all_states, wanted.at)).transpose()?;
    let until = match at_state {
        Some(state) => Some(time_of(state)),
        None => choice::limit("cluster", "at", wanted.at)?,
    };
    let named = (!wanted.state.is_empty())
        .then(|| catalog::by_id(&all_states, wanted.state))
        .transpose()?
        .or(at_state);
    let mut states: Vec<&Backup> = all_states.iter().collect();
    let cluster = match named {
        Some(state) if wanted.cluster.trim().is_empty() => state.cluster_id.clone(),
        _ => cluster(here, history, &states, wanted.cluster.trim()).await?,
    };
    states.retain(|state| state.cluster_id == cluster);
    let last = history.readable(states.iter().copied().find(|state| !state.damaged)).await?;
    let first = states.last().map(|first| shown_time(time_of(first))).unwrap_or_default();
    states.retain(|state| until.is_none_or(|until| time_of(state) <= until));
    if let Some(named) = named {
        states.retain(|state| state.id == named.id);
        if states.is_empty() {
            let detail = format!("state {} is of another cluster or time", described(named));
            return Err(refuse(Rejection::invalid("restore-options", "cluster", detail)));
        }
    }
    if states.is_empty() {
        return Err(not_found(
            "cluster".to_owned(),
            &format!("it has no state from before that time; its first is of {first}"),
        ));
    }
    let mut unreadable = BTreeSet::new();
    loop {
        let is_damaged = |state: &Backup| state.damaged || unreadable.contains(&state.id);
        let rest: Vec<&Backup> =
            states.iter().copied().filter(|state| !unreadable.contains(&state.id)).collect();
        let choice = choice::best(&states, is_damaged, here.now)
            .filter(|choice| !unreadable.contains(&choice.backup.id));
        let Some(choice) = choice.or_else(|| choice::best(&rest, is_damaged, here.now)) else {
            let help = "`pvc backup restore` restores single VMs without it";
            return Err(refuse(
                Rejection::precondition("backup-readable", "cluster", "its saved state is damaged")
                    .help(help),
            ));
        };
        match history.archive.state(&choice.backup.id).await {
            Err(status) if is_damage(&status) => unreadable.insert(choice.backup.id),
            world => {
                let world = world?;
                let known = last.iter().chain([&world]).flat_map(|world| world.repositories.values());
                let known: Vec<_> = known.filter(|known| known.status.id == repository.status.id).collect();
                let is_known =
                    |backup: &&Backup| known.iter().any(|known| known.status.damage.has(&backup.id));
                let damaged = history.all.iter().filter(is_known).map(|backup| backup.id.clone()).collect();
                let notes = choice.notes.into_iter().chain(choice::unknown(history.all)).collect();
                return Ok(Saved { backup: choice.backup, world, until, damaged, notes });
            }
        };
    }
}
