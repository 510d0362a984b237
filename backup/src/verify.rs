//! Finds damaged files, and the backups that need what is lost.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use pvc_model::backup::DAMAGE_MAX;
use pvc_model::written::{counted, show_bytes};
use pvc_proto::internal::v1::{JobResult, VerifyJob};
use pvc_proto::v1::DamagedBackup;
use rustic_core::Id;
use rustic_core::repofile::{BlobType, SnapshotFile};

use crate::cipher::{Cipher, id_of};
use crate::index::{Blob, Index};
use crate::lock::Lock;
use crate::repository::Repository;
use crate::store::{PACKS, SNAPSHOTS, path};
use crate::tree::Tree;
use crate::{Channel, Error, Result, catalog, maintain, window};

const READS_AT_ONCE: usize = 2;

pub struct Findings {
    files: BTreeSet<String>,
    backups: Vec<DamagedBackup>,
    stored_bytes: u64,
    read_bytes: u64,
    indexed_packs: HashSet<Id>,
}

impl Findings {
    pub fn has_damage(&self) -> bool {
        !self.files.is_empty() || !self.backups.is_empty()
    }

    pub fn into_result(mut self, mut summary: String) -> JobResult {
        if self.has_damage() {
            let files = counted(self.files.len(), "file");
            let backups = counted(self.backups.len(), "backup");
            summary = format!("damaged: {files} and {backups}; {summary}");
        }
        self.backups.truncate(DAMAGE_MAX);
        JobResult {
            summary,
            stored_bytes: self.stored_bytes,
            damaged_files: self.files.into_iter().take(DAMAGE_MAX).collect(),
            damaged_backups: self.backups,
            ..JobResult::default()
        }
    }
}

/// A file's name is the hash of its content. That alone proves too little: a blob may have been damaged before it was packed.
pub fn is_intact(cipher: &Cipher, name: Id, content: &[u8], blobs: &[Blob]) -> bool {
    id_of(content) == name && blobs.iter().all(|blob| blob.open(cipher, content).is_some())
}

pub fn verify(repository: &Repository, job: &VerifyJob, channel: &mut Channel<'_>) -> Result<JobResult> {
    let is_read = |pack: Id| {
        pack.as_u32() % job.parts.max(1) == job.part || repository.damaged_files.contains(&path(PACKS, pack))
    };
    let lock = Lock::for_reading(repository, channel)?;
    let mut found = examine(repository, &is_read, channel)?;
    drop(lock);
    let mut summary = format!("{} of {} read", show_bytes(found.read_bytes), show_bytes(found.stored_bytes));
    if job.repair && found.has_damage() {
        let _lock = Lock::take(repository, true, channel)?;
        maintain::repair(repository, &found.files)?;
        summary += &format!("; {} removed", counted(found.files.len(), "damaged file"));
        // The blobs of a pack can be checked only when an index lists them.
        let indexed_before = found.indexed_packs;
        found = examine(repository, &|pack| !indexed_before.contains(&pack), channel)?;
    }
    Ok(found.into_result(summary))
}

pub fn examine(
    repository: &Repository,
    is_read: &dyn Fn(Id) -> bool,
    channel: &mut Channel<'_>,
) -> Result<Findings> {
    // Running backups write their index before their snapshot, so it is listed after it.
    let snapshots = repository.load_all::<SnapshotFile>(SNAPSHOTS)?;
    let mut index = Index::load(repository)?;
    let mut files: BTreeSet<String> = index.damaged_files.iter().cloned().collect();
    let packs: Vec<(Id, u64)> =
        index.stored.iter().map(|(id, size)| (*id, *size)).filter(|(id, _)| is_read(*id)).collect();
    let read_bytes: u64 = packs.iter().map(|(_, size)| size).sum();
    let blobs = Arc::new(index.blobs_by_pack(is_read));
    let Repository { store, cipher, .. } = repository.clone();
    let check = move |id: Id| -> Result<bool> {
        let blobs = blobs.get(&id).map(Vec::as_slice).unwrap_or_default();
        Ok(store.read(&path(PACKS, id))?.is_some_and(|content| is_intact(&cipher, id, &content, blobs)))
    };
    let checks = window::map(packs.iter().map(|(id, _)| *id), READS_AT_ONCE, check);
    let mut done = 0;
    for (&(id, size), is_sound) in packs.iter().zip(checks) {
        files.extend((!is_sound?).then(|| path(PACKS, id)));
        done += size;
        channel.progress(
            done * 100 / read_bytes.max(1),
            format!("{} of {}", show_bytes(done), show_bytes(read_bytes)),
        )?;
    }
    index.distrust(&files);
    let (mut walk, mut backups) = (Walk::new(repository, &index), Vec::new());
    for file in snapshots {
        match file? {
            (id, None) => drop(files.insert(path(SNAPSHOTS, id))),
            (id, Some(snapshot)) => {
                if let Some(backup) = catalog::described(id, &snapshot)
                    && !walk.is_whole(*snapshot.tree)?
                {
                    backups.push(DamagedBackup { id: backup.id, subject: backup.subject });
                }
            }
        }
    }
    backups.sort_by(|a, b| (&a.subject, &a.id).cmp(&(&b.subject, &b.id)));
    Ok(Findings {
        files,
        backups,
        stored_bytes: index.stored.values().sum(),
        read_bytes,
        indexed_packs: index.indexed_packs(),
    })
}

/// Backups share most of their trees, so each is read once.
pub struct Walk<'a> {
    repository: &'a Repository,
    index: &'a Index,
    is_whole: HashMap<Id, bool>,
}

impl<'a> Walk<'a> {
    pub fn new(repository: &'a Repository, index: &'a Index) -> Self {
        Walk { repository, index, is_whole: HashMap::new() }
    }

    pub fn is_whole(&mut self, tree: Id) -> Result<bool> {
        if let Some(known) = self.is_whole.get(&tree) {
            return Ok(*known);
        }
        let (mut is_whole, nodes) = match Tree::read(self.repository, self.index, tree) {
            Err(Error::Damaged(_)) => (false, Vec::new()),
            read => (true, read?.nodes),
        };
        for node in nodes {
            is_whole = is_whole
                && node.content.iter().flatten().all(|chunk| self.index.has(BlobType::Data, *chunk))
                && node.subtree.map_or(Ok(true), |subtree| self.is_whole(subtree))?;
        }
        self.is_whole.insert(tree, is_whole);
        Ok(is_whole)
    }
}
