//! Saves what is intact of damaged files, deletes them, and rebuilds the index. It runs under the exclusive lock.
//!
//! What must never happen here: a file that can't be read now is deleted while a backup may need it. It may be readable tomorrow.

use std::collections::HashSet;

use rustic_core::Id;

use crate::cipher::id_of;
use crate::index::{Blob, Index, Pack, Writer};
use crate::lock::Lock;
use crate::packer::{Packer, Sealed, read_header};
use crate::repository::{REQUESTS_AT_ONCE, Repository};
use crate::store::{INDEXES, Listed, PACKS, SNAPSHOTS, path};
use crate::verify::{self, DamagedFiles};
use crate::walk::{Roots, Walk};
use crate::{Error, Result, window};

/// Damaged files, by a second reading. The first one may have been the faulty one.
#[derive(Default)]
struct Confirmed {
    /// All that is left of them is saved.
    exhausted: HashSet<Id>,
    /// They may have more.
    unreadable: HashSet<Id>,
}

impl Confirmed {
    fn of_files(repository: &Repository, folder: &str, ids: &HashSet<Id>) -> Result<Self> {
        let mut confirmed = Confirmed::default();
        for &id in ids {
            match repository.store.read(&path(folder, id)) {
                Ok(Some(content)) if id_of(&content) == id => {}
                Ok(_) => drop(confirmed.exhausted.insert(id)),
                Err(Error::Unreadable { .. }) => drop(confirmed.unreadable.insert(id)),
                Err(error) => return Err(error),
            }
        }
        Ok(confirmed)
    }

    fn deletable(self, is_all_whole: bool) -> HashSet<Id> {
        if is_all_whole { &self.exhausted | &self.unreadable } else { self.exhausted }
    }
}

/// Returns how many files it has deleted.
pub fn repair(repository: &Repository, damaged: &DamagedFiles, lock: &Lock) -> Result<usize> {
    index_packs(repository)?;
    let mut index = Index::load_checked(repository)?;
    let Salvage { packs, moved } = salvage(&mut index, &damaged.packs)?;
    let indexes = Confirmed::of_files(repository, INDEXES, &damaged.indexes)?;
    let snapshots = Confirmed::of_files(repository, SNAPSHOTS, &damaged.snapshots)?;

    let mut index = Index::load_checked(repository)?;
    index.excluded = &packs.exhausted | &packs.unreadable;
    for blob in moved {
        index.read(blob.kind, blob.id).map_err(|error| match error {
            Error::Damaged(_) => Error::ReadBack(repository.store.location.clone()),
            error => error,
        })?;
    }
    let has_unreadable = !packs.unreadable.is_empty() || !indexes.unreadable.is_empty();
    let is_all_whole = has_unreadable
        && snapshots.unreadable.is_empty()
        && Walk::new(&index).broken(&Roots::read(repository)?)?.is_empty();

    lock.confirm()?;
    let packs = packs.deletable(is_all_whole);
    let indexes = indexes.deletable(is_all_whole);
    let count = packs.len() + indexes.len() + snapshots.exhausted.len();
    repository.remove_all(INDEXES, indexes)?;
    index.delete_packs(&packs)?;
    // Their receipts stay, so these backups count as missing.
    repository.remove_all(SNAPSHOTS, snapshots.exhausted)?;
    Ok(count)
}

/// Indexes the packs that no intact index file lists, from their headers.
fn index_packs(repository: &Repository) -> Result<()> {
    let index = Index::load_checked(repository)?;
    let indexed = index.packs()?;
    let stored = index.stored_packs()?.into_iter().map(|(id, size)| Listed { id, size });
    let reader = repository.clone();
    let unindexed = stored.filter(|pack| !indexed.contains_key(&pack.id));
    let mut writer = Writer::new(repository);
    for pack in window::map(unindexed, REQUESTS_AT_ONCE, move |pack| read_header(&reader, &pack)) {
        pack?.map_or(Ok(()), |pack| writer.add(pack))?;
    }
    writer.flush()
}

struct Salvage {
    packs: Confirmed,
    moved: Vec<Blob>,
}

/// Writes those blobs of these packs into new ones that are intact there, and nowhere else.
fn salvage(index: &mut Index, damaged: &HashSet<Id>) -> Result<Salvage> {
    index.excluded.clone_from(damaged);
    let repository = &index.repository;
    let mut packer = Packer::for_maintenance(repository);
    let mut salvage = Salvage { packs: Confirmed::default(), moved: Vec::new() };
    let mut unindexed = damaged.clone();
    for pack in index.contents(damaged.clone()) {
        let pack: Pack = pack?;
        unindexed.remove(&pack.id);
        if verify::is_intact(repository, &pack)? {
            continue;
        }
        let size = repository.store.size(&path(PACKS, pack.id)).unwrap_or(Some(u64::MAX)).unwrap_or(0);
        let mut is_unreadable = false;
        for blob in pack.blobs.iter().filter(|blob| u64::from(blob.offset) < size) {
            match index.read(blob.kind, blob.id) {
                Ok(_) => continue,
                Err(Error::Damaged(_)) => {}
                Err(error) => return Err(error),
            }
            match blob.read(repository, pack.id) {
                Ok(Some(plain)) => {
                    packer.add(Sealed::new(repository, blob.kind, blob.id, &plain))?;
                    salvage.moved.push(*blob);
                }
                Ok(None) => {}
                Err(Error::Unreadable { .. }) => is_unreadable = true,
                Err(error) => return Err(error),
            }
        }
        if is_unreadable { &mut salvage.packs.unreadable } else { &mut salvage.packs.exhausted }
            .insert(pack.id);
    }
    // Without a header and an index, nobody knows what they have.
    salvage.packs.unreadable.extend(unindexed);
    packer.flush()?;
    Ok(salvage)
}
