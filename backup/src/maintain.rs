//! The jobs that delete data, under the exclusive lock: prune and repair.
//!
//! What must never happen here: a pack is deleted before its blobs that stay were read and verified where they stay.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;

use pvc_model::written::show_bytes;
use pvc_proto::internal::v1::JobResult;
use rustic_core::{Id, PruneOptions, RepairIndexOptions};

use crate::backend::Journal;
use crate::index::{Blob, Index};
use crate::lock::Lock;
use crate::packer::{Packer, Sealed};
use crate::repository::Repository;
use crate::store::{INDEXES, PACKS, SNAPSHOTS, path};
use crate::{Channel, Error, Result, verify, window};

/// Backups wait meanwhile, so a prune rewrites no more than this.
const REPACK_MAX: &str = "4GiB";
const REQUESTS_AT_ONCE: usize = 8;

/// If it meets damage, its result lists that as a verification does.
pub fn prune(repository: &Repository, channel: &mut Channel<'_>) -> Result<JobResult> {
    if !repository.damaged_files.is_empty() {
        return Err(Error::NeedsRepair);
    }
    let _lock = Lock::take(repository, true, channel)?;
    channel.progress(0, "finding unused data".to_owned())?;
    for folder in
        repository.store.directory().iter().flat_map(|top| [PACKS, INDEXES, SNAPSHOTS].map(|it| top.join(it)))
    {
        remove_unfinished(&folder);
    }
    let size = || Ok::<u64, Error>(repository.store.list(PACKS)?.iter().map(|(_, size)| size).sum());
    let before = size()?;
    // Packs that are not needed at all go first, because that needs no room.
    for repack in ["0", REPACK_MAX] {
        if let Pass::Undone { suspects } = prune_once(repository, repack)? {
            let found = verify::examine(repository, &|pack| suspects.contains(&pack), channel)?;
            if !found.has_damage() {
                return Err(Error::ReadBack(repository.store.location.clone()));
            }
            return Ok(found.into_result("nothing is pruned before a repair".to_owned()));
        }
    }
    let after = size()?;
    let summary = format!("{} freed, {} left", show_bytes(before.saturating_sub(after)), show_bytes(after));
    Ok(JobResult { summary, stored_bytes: after, ..JobResult::default() })
}

enum Pass {
    Done,
    /// `suspects`: the packs that may be damaged.
    Undone {
        suspects: HashSet<Id>,
    },
}

/// rustic_core copies blobs unchecked, and keeps any one of several copies. So its deletions wait until the result is verified.
fn prune_once(repository: &Repository, repack_max: &str) -> Result<Pass> {
    let options = PruneOptions::default()
        .instant_delete(true)
        .fast_repack(true)
        .max_repack(repack_max.parse::<rustic_core::LimitOption>()?);
    let plan = repository.rustic.prune_plan(&options).map_err(|error| {
        Error::Rustic(format!(
            "nothing is pruned while a backup is damaged or unreadable: {}",
            Error::from(error)
        ))
    })?;
    let before = Index::load(repository)?;
    if before.damaged_files.iter().any(|file| file.starts_with(INDEXES)) {
        return Err(Error::NeedsRepair);
    }
    // What interrupted jobs have left may fill the room that the new index needs.
    let expendable = unindexed_packs(&before);
    *repository.backend.journal.lock() = Some(Journal { expendable, ..Journal::default() });
    let pruned = repository.rustic.prune(&options, plan);
    let journal = repository.backend.journal.lock().take().unwrap_or_default();
    pruned?;
    if journal.to_delete.is_empty() {
        return Ok(Pass::Done);
    }

    let mut moved = before.blobs_by_pack(|pack| journal.to_delete.contains(&path(PACKS, pack)));
    drop(before);
    let after = Index::load_without(repository, &journal.to_delete)?;
    for blobs in moved.values_mut() {
        blobs.retain(|blob| after.packs_with(blob).next().is_some());
    }
    let is_complete = after.damaged_files.is_empty();
    let suspects = read_back(repository, after, &moved)?;
    if is_complete && suspects.is_empty() {
        delete(repository, &journal.to_delete)?;
        return Ok(Pass::Done);
    }
    delete(repository, &journal.written)?;
    Ok(Pass::Undone { suspects })
}

fn unindexed_packs(index: &Index) -> BTreeSet<String> {
    let indexed = index.indexed_packs();
    index.stored.keys().filter(|pack| !indexed.contains(pack)).map(|pack| path(PACKS, *pack)).collect()
}

/// Reads the blobs that leave these packs where `index` has them. Returns the old and the new packs of those that are damaged there.
fn read_back(repository: &Repository, index: Index, moved: &HashMap<Id, Vec<Blob>>) -> Result<HashSet<Id>> {
    let index = Arc::new(index);
    let repository = repository.clone();
    let check = move |(old_pack, blob): (Id, Blob)| match index.read(&repository, blob.kind, blob.id) {
        Ok(_) => Ok(Vec::new()),
        Err(Error::Damaged(_)) => Ok(index.packs_with(&blob).chain([old_pack]).collect()),
        Err(error) => Err(error),
    };
    let blobs = moved.iter().flat_map(|(pack, blobs)| blobs.iter().map(|blob| (*pack, *blob)));
    let mut suspects = HashSet::new();
    for packs in window::map(blobs, REQUESTS_AT_ONCE, check) {
        suspects.extend(packs?);
    }
    Ok(suspects)
}

/// Index files go first, so that an interruption leaves none that lists a deleted pack.
fn delete(repository: &Repository, files: &BTreeSet<String>) -> Result<()> {
    for folder in [INDEXES, PACKS, SNAPSHOTS] {
        let store = repository.store.clone();
        let in_folder = files.iter().filter(|file| file.starts_with(folder)).cloned();
        window::map(in_folder, REQUESTS_AT_ONCE, move |file: String| store.remove(&file))
            .collect::<Result<()>>()?;
    }
    Ok(())
}

/// A writer that is killed leaves its file as "NAME#1". Errors are ignored: the next prune tries again.
fn remove_unfinished(folder: &Path) {
    for entry in folder.read_dir().into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_unfinished(&entry.path());
        } else if name.split_once('#').is_some_and(|(id, _)| id.parse::<rustic_core::Id>().is_ok()) {
            drop(std::fs::remove_file(entry.path()));
        }
    }
}

/// Moves the intact blobs of these files into new packs, deletes the files, and rebuilds the index from the packs.
pub fn repair(repository: &Repository, damaged_files: &BTreeSet<String>) -> Result<()> {
    // The blobs of a pack whose index is lost are known only after the first rebuild.
    let unindexed = damaged_files & &unindexed_packs(&Index::load(repository)?);
    salvage(repository, &(damaged_files - &unindexed))?;
    if unindexed.is_empty() { Ok(()) } else { salvage(repository, &unindexed) }
}

fn salvage(repository: &Repository, damaged_files: &BTreeSet<String>) -> Result<()> {
    let mut listed =
        Index::load(repository)?.blobs_by_pack(|pack| damaged_files.contains(&path(PACKS, pack)));
    let mut packer = Packer::for_repair(repository);
    let mut moved: HashMap<Id, Vec<Blob>> = HashMap::new();
    let mut confirmed = BTreeSet::new();
    for file in damaged_files {
        let id: Id = file
            .rsplit('/')
            .next()
            .and_then(|name| name.parse().ok())
            .ok_or(Error::Protocol("a file without an ID"))?;
        let blobs = listed.remove(&id).unwrap_or_default();
        let Some(content) = repository.store.read(file)? else { continue };
        // The first read may have been the faulty one.
        if verify::is_intact(&repository.cipher, id, &content, &blobs) {
            continue;
        }
        for blob in blobs {
            if let Some(plain) = blob.open(&repository.cipher, &content) {
                packer.add(Sealed::new(repository, blob.kind, blob.id, &plain))?;
                moved.entry(id).or_default().push(blob);
            }
        }
        confirmed.insert(file.clone());
    }
    packer.flush()?;
    if !read_back(repository, Index::load_without(repository, &confirmed)?, &moved)?.is_empty() {
        return Err(Error::ReadBack(repository.store.location.clone()));
    }
    delete(repository, &confirmed)?;
    Ok(repository.rustic.repair_index(&RepairIndexOptions::default(), false)?)
}
