//! Deletes the data that no backup needs, under the exclusive lock.
//!
//! What must never happen here: a pack is deleted before its blobs that stay were read and verified where they stay.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use pvc_model::backup::short;
use pvc_model::written::show_bytes;
use pvc_proto::internal::v1::job_input::Input;
use pvc_proto::internal::v1::job_output::Output;
use pvc_proto::internal::v1::{JobMark, JobResult};
use rustic_core::Id;

use crate::index::{Blob, Index, Location, PackRow};
use crate::lock::Lock;
use crate::packer::{Packer, Sealed};
use crate::repository::{REQUESTS_AT_ONCE, Repository};
use crate::store::{INDEXES, PACKS, RECEIPTS, REMOVED, SNAPSHOTS, path};
use crate::walk::{Roots, Walk};
use crate::{Channel, Error, Result, catalog, repair, verify, window};

/// Packs are rewritten until the unused data is at most this share of the used data.
const UNUSED_PERCENT_MAX: u64 = 10;

/// If it meets damage, its result lists that as a verification does.
pub fn prune(repository: &Repository, channel: &mut Channel<'_>) -> Result<JobResult> {
    if !repository.damaged_files.is_empty() {
        return Err(Error::NeedsRepair);
    }
    let lock = Lock::take(repository, true, channel)?;
    refuse_removed_in_use(repository, channel)?;
    repository.remove_all(REMOVED, repository.store.ids(REMOVED)?)?;
    for folder in [PACKS, INDEXES, SNAPSHOTS, RECEIPTS, REMOVED] {
        repository.store.remove_unfinished(folder)?;
    }
    let size = || Ok::<u64, Error>(repository.store.sizes(PACKS)?.iter().map(|pack| pack.size).sum());
    let before = size()?;
    let unused_bytes = loop {
        channel.progress(0, "finding unused data".to_owned())?;
        match round(repository, &lock, channel)? {
            Round::Done { unused_bytes } => break unused_bytes,
            Round::Again => {}
            Round::Stopped { suspects, otherwise } => {
                let found = verify::examine(repository, &|pack| suspects.contains(&pack), channel)?;
                let summary = "nothing is pruned before a repair".to_owned();
                return if found.has_damage() { Ok(found.into_result(summary)) } else { Err(otherwise) };
            }
        }
    };
    let after = size()?;
    let summary = format!("{} freed, {} left", show_bytes(before.saturating_sub(after)), show_bytes(after));
    Ok(JobResult { summary, stored_bytes: after, unused_bytes, ..JobResult::default() })
}

/// It needs the exclusive lock: until then, a retention may remove a backup whose restore has just begun.
fn refuse_removed_in_use(repository: &Repository, channel: &mut Channel<'_>) -> Result<()> {
    channel.send(Output::Written(JobMark {}))?;
    let Input::Approval(approval) = channel.receive()? else { return Err(Error::Protocol("no approval")) };
    for backup in &approval.in_use {
        if repository.store.size(&path(SNAPSHOTS, catalog::parse_id(backup)?))?.is_none() {
            return Err(Error::InUse(short(backup).to_owned()));
        }
    }
    Ok(())
}

enum Round {
    Done {
        unused_bytes: u64,
    },
    /// It has only indexed packs, or made room for more to be rewritten.
    Again,
    Stopped {
        /// The packs that may be damaged.
        suspects: HashSet<Id>,
        /// The failure if no damage is found.
        otherwise: Error,
    },
}

#[derive(Debug, PartialEq)]
struct Plan {
    doomed: HashSet<Id>,
    /// How much must be written again.
    moved_bytes: u64,
    /// What stays unused.
    unused_bytes: u64,
    lacks_room: bool,
}

/// The emptiest packs go first. `room`: how much may be written.
fn plan(packs: HashMap<Id, PackRow>, used_bytes: &HashMap<Id, u64>, room: u64) -> Plan {
    // A pack that two index files list may be counted twice.
    let used = |pack: &PackRow| used_bytes.get(&pack.id).map_or(0, |used| pack.end.min(*used));
    let mut packs: Vec<PackRow> = packs.into_values().collect();
    packs.sort_by_cached_key(|pack| (used(pack) * 1000).div_ceil(pack.end.max(1)));
    let allowed = packs.iter().map(used).sum::<u64>() * UNUSED_PERCENT_MAX / 100;
    let unused_bytes = packs.iter().map(|pack| pack.end - used(pack)).sum();
    let mut plan = Plan { doomed: HashSet::new(), moved_bytes: 0, unused_bytes, lacks_room: false };
    for pack in &packs {
        if used(pack) > 0 && plan.unused_bytes <= allowed {
            break;
        }
        if plan.moved_bytes + used(pack) > room {
            plan.lacks_room = true;
            break;
        }
        plan.doomed.insert(pack.id);
        plan.moved_bytes += used(pack);
        plan.unused_bytes -= pack.end - used(pack);
    }
    plan
}

fn round(repository: &Repository, lock: &Lock, channel: &mut Channel<'_>) -> Result<Round> {
    let roots = Roots::read(repository)?;
    let index = Arc::new(Index::load_checked(repository)?);
    let stopped = |otherwise| Ok(Round::Stopped { suspects: HashSet::new(), otherwise });
    if !roots.damaged.is_empty() || !index.damaged.is_empty() {
        return stopped(Error::NeedsRepair);
    }
    if roots.lacks_backups(repository)? {
        return Err(Error::MissingBackups);
    }
    let packs = index.packs()?;
    // Most are what interrupted jobs have left. But one whose index is lost may have the only intact copy of a chunk.
    if index.stored_packs()?.keys().any(|pack| !packs.contains_key(pack)) {
        let suspects = repair::index_packs(&index)?;
        return Ok(if suspects.is_empty() {
            Round::Again
        } else {
            Round::Stopped { suspects, otherwise: Error::NeedsRepair }
        });
    }
    let mut walk = Walk::new(&index);
    if let Some(root) = walk.broken(&roots)?.first() {
        return stopped(if root.backup.is_some() {
            Error::NeedsRepair
        } else {
            Error::ForeignDamage(root.id.to_string())
        });
    }
    let room = repository.store.space()?.map_or(u64::MAX, |space| space.free / 2);
    let plan = plan(packs, &std::mem::take(&mut walk.used_bytes), room);

    let suspects = move_out(&index, &walk, &plan, channel)?;
    let suspects = if suspects.is_empty() { read_back(&index, &walk, &plan, channel)? } else { suspects };
    if !suspects.is_empty() {
        return Ok(Round::Stopped {
            suspects,
            otherwise: Error::ReadBack(repository.store.location.clone()),
        });
    }
    drop(walk);
    lock.refuse_new_conflict()?;
    lock.confirm()?;
    index.delete_packs(&plan.doomed)?;
    Ok(if plan.lacks_room && !plan.doomed.is_empty() {
        Round::Again
    } else {
        Round::Done { unused_bytes: plan.unused_bytes }
    })
}

/// A blob of a doomed pack that a backup needs.
struct Needed {
    blob: Blob,
    pack: Id,
    /// It must be written again. Of several copies of a blob, that is true of at most one.
    is_moved: bool,
}

fn needed<'a>(index: &'a Index, walk: &'a Walk<'_>, plan: &'a Plan) -> impl Iterator<Item = Result<Needed>> {
    let judge = |pack: Id, blob: Blob| {
        let mut chosen: Vec<Location> = Vec::new();
        index.search::<()>(blob.kind, blob.id, |copy| {
            chosen.extend(walk.has_chosen(&copy).then_some(copy));
            Ok(None)
        })?;
        // A walk may choose a blob more than once.
        let best = chosen.iter().min_by_key(|copy| (plan.doomed.contains(&copy.pack.id), copy.number));
        Ok(best.map(|best| Needed { blob, pack, is_moved: best.pack.id == pack && best.blob == blob }))
    };
    index.contents(plan.doomed.clone()).flat_map(move |pack| match pack {
        Ok(pack) => pack.blobs.iter().filter_map(|blob| judge(pack.id, *blob).transpose()).collect(),
        Err(error) => vec![Err(error)],
    })
}

/// What reading a needed blob has given.
enum Read {
    Intact(Needed, Vec<u8>),
    /// The packs that have it.
    Damaged(Vec<Id>),
}

fn read(index: &Index, needed: Needed) -> Result<Read> {
    let Blob { kind, id, .. } = needed.blob;
    match index.read(kind, id) {
        Err(Error::Damaged(_)) => {
            Ok(Read::Damaged([vec![needed.pack], index.packs_with(&needed.blob)?].concat()))
        }
        plain => Ok(Read::Intact(needed, plain?)),
    }
}

/// Reads the blobs, and passes the intact ones on. Returns the packs of the others.
fn read_all(
    index: &Arc<Index>,
    blobs: impl Iterator<Item = Result<Needed>>,
    mut intact: impl FnMut(Blob, &[u8]) -> Result<()>,
) -> Result<HashSet<Id>> {
    let index = index.clone();
    let mut suspects = HashSet::new();
    for outcome in window::map(blobs, REQUESTS_AT_ONCE, move |needed: Result<Needed>| read(&index, needed?)) {
        match outcome? {
            Read::Intact(needed, plain) => intact(needed.blob, &plain)?,
            Read::Damaged(packs) => suspects.extend(packs),
        }
    }
    Ok(suspects)
}

/// Reports each whole percent of the moved bytes.
struct Progress<'a, 'c> {
    channel: &'a mut Channel<'c>,
    verb: &'static str,
    done: u64,
    total: u64,
}

impl Progress<'_, '_> {
    fn add(&mut self, blob: Blob) -> Result<()> {
        let percent = |done: u64| done.min(self.total) * 100 / self.total.max(1);
        let before = percent(self.done);
        let now = percent(self.done + u64::from(blob.length));
        self.done += u64::from(blob.length);
        if now == before {
            return Ok(());
        }
        self.channel.progress(now, format!("{} {}", self.verb, show_bytes(self.total)))
    }
}

/// Writes the blobs that would be lost into new packs. Returns the packs that may be damaged.
fn move_out(
    index: &Arc<Index>,
    walk: &Walk<'_>,
    plan: &Plan,
    channel: &mut Channel<'_>,
) -> Result<HashSet<Id>> {
    let repository = &index.repository;
    let mut packer = Packer::for_maintenance(repository);
    let mut progress = Progress { channel, verb: "rewriting", done: 0, total: plan.moved_bytes };
    let blobs = needed(index, walk, plan)
        .filter(|needed| matches!(needed, Ok(Needed { is_moved: true, .. }) | Err(_)));
    let suspects = read_all(index, blobs, |blob, plain| {
        packer.add(Sealed::new(repository, blob.kind, blob.id, plain))?;
        progress.add(blob)
    })?;
    packer.flush()?;
    Ok(suspects)
}

/// Reads the needed blobs of the doomed packs where they will be. Returns the packs that may be damaged.
fn read_back(index: &Index, walk: &Walk<'_>, plan: &Plan, channel: &mut Channel<'_>) -> Result<HashSet<Id>> {
    let mut after = Index::load(&index.repository)?;
    after.excluded.clone_from(&plan.doomed);
    let mut progress = Progress { channel, verb: "verifying", done: 0, total: plan.moved_bytes };
    read_all(&Arc::new(after), needed(index, walk, plan), |blob, _| progress.add(blob))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PACK_BYTES: u64 = 32 << 20;

    /// Each pack has this many percent of used data.
    fn planned(percents: impl IntoIterator<Item = u64>, room: u64) -> Plan {
        let used: HashMap<Id, u64> =
            percents.into_iter().map(|percent| (Id::random(), PACK_BYTES * percent / 100)).collect();
        let packs = used.keys().map(|&id| (id, PackRow { id, source: 0, end: PACK_BYTES })).collect();
        plan(packs, &used, room)
    }

    #[test]
    fn the_unused_share_is_met_at_any_size_with_the_emptiest_packs() {
        let half_a_tebibyte = 16_384;
        let plan = planned([50, 100].into_iter().cycle().take(half_a_tebibyte), u64::MAX);
        let used = half_a_tebibyte as u64 * PACK_BYTES * 3 / 4;
        assert!((used / 10 - PACK_BYTES..=used / 10).contains(&plan.unused_bytes));
        assert_eq!(plan.moved_bytes, plan.doomed.len() as u64 * PACK_BYTES / 2);
    }

    #[test]
    fn a_little_unused_data_is_left_and_an_unused_pack_needs_no_room() {
        let plan = planned([0, 95, 100], 0);
        assert_eq!((plan.doomed.len(), plan.moved_bytes, plan.lacks_room), (1, 0, false));
        let plan = planned([0, 25, 25], PACK_BYTES / 4);
        assert_eq!((plan.doomed.len(), plan.lacks_room), (2, true));
    }
}
