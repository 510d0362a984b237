//! The jobs that delete data, under the exclusive lock: prune and repair. Both write what stays before they delete.

use std::collections::BTreeSet;
use std::path::Path;

use pvc_model::written::show_bytes;
use pvc_proto::internal::v1::JobResult;
use rustic_core::{PruneOptions, RepairIndexOptions};

use crate::cipher::id_of;
use crate::index::Index;
use crate::lock::Lock;
use crate::packer::{Packer, Sealed};
use crate::repository::Repository;
use crate::store::{INDEXES, PACKS, SNAPSHOTS};
use crate::{Channel, Error, Result};

/// Backups wait meanwhile, so a prune rewrites no more than this.
const REPACK_MAX: &str = "4GiB";

pub fn prune(repository: &Repository, channel: &mut Channel<'_>) -> Result<JobResult> {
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
        let options = PruneOptions::default()
            .instant_delete(true)
            .fast_repack(true)
            .max_repack(repack.parse::<rustic_core::LimitOption>()?);
        let plan = repository.rustic.prune_plan(&options).map_err(|error| {
            Error::Rustic(format!(
                "nothing is pruned while a backup is damaged or unreadable: {}",
                Error::from(error)
            ))
        })?;
        repository.rustic.prune(&options, plan)?;
    }
    let after = size()?;
    let summary = format!("{} freed, {} left", show_bytes(before.saturating_sub(after)), show_bytes(after));
    Ok(JobResult { summary, stored_bytes: after, ..JobResult::default() })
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
    let (index, mut packer, mut confirmed) = (Index::load(repository)?, Packer::new(repository), Vec::new());
    for file in damaged_files {
        let id = file
            .rsplit('/')
            .next()
            .and_then(|name| name.parse().ok())
            .ok_or(Error::Protocol("a file without an ID"))?;
        // The first read may have been the faulty one.
        let Some(content) = repository.store.read(file)?.filter(|content| id_of(content) != id) else {
            continue;
        };
        for blob in index.blobs_of(id) {
            let sealed = content.get(blob.offset as usize..blob.offset as usize + blob.length as usize);
            if let Some(plain) = sealed
                .and_then(|sealed| repository.cipher.open_blob(blob.id, sealed, blob.uncompressed_length))
            {
                packer.add(Sealed::new(repository, blob.kind, blob.id, &plain))?;
            }
        }
        confirmed.push(file);
    }
    packer.flush()?;
    confirmed.into_iter().try_for_each(|file| repository.store.remove(file))?;
    Ok(repository.rustic.repair_index(&RepairIndexOptions::default(), false)?)
}
