//! Finds damaged files, and the backups that need what is lost. A file's name is the hash of its content.

use std::collections::{BTreeSet, HashMap};

use pvc_model::backup::DAMAGE_MAX;
use pvc_model::written::{counted, show_bytes};
use pvc_proto::internal::v1::{JobResult, VerifyJob};
use pvc_proto::v1::DamagedBackup;
use rustic_core::Id;
use rustic_core::repofile::{BlobType, SnapshotFile};

use crate::cipher::id_of;
use crate::index::Index;
use crate::lock::Lock;
use crate::repository::Repository;
use crate::store::{PACKS, SNAPSHOTS, path};
use crate::tree::Tree;
use crate::{Channel, Error, Result, catalog, maintain, window};

const READS_AT_ONCE: usize = 2;

struct Findings {
    files: BTreeSet<String>,
    backups: Vec<DamagedBackup>,
    stored_bytes: u64,
    read_bytes: u64,
}

pub fn verify(repository: &Repository, job: &VerifyJob, channel: &mut Channel<'_>) -> Result<JobResult> {
    let is_read = |pack: Id| {
        pack.as_u32() % job.parts.max(1) == job.part || repository.damaged_files.contains(&path(PACKS, pack))
    };
    let lock = Lock::for_reading(repository, channel)?;
    let mut found = examine(repository, &is_read, channel)?;
    drop(lock);
    let mut summary = format!("{} of {} read", show_bytes(found.read_bytes), show_bytes(found.stored_bytes));
    if job.repair && !(found.files.is_empty() && found.backups.is_empty()) {
        let _lock = Lock::take(repository, true, channel)?;
        maintain::repair(repository, &found.files)?;
        summary += &format!("; {} removed", counted(found.files.len(), "damaged file"));
        found = examine(repository, &|_| false, channel)?;
    }
    if !found.files.is_empty() || !found.backups.is_empty() {
        let (files, backups) = (counted(found.files.len(), "file"), counted(found.backups.len(), "backup"));
        summary = format!("damaged: {files} and {backups}; {summary}");
    }
    found.backups.truncate(DAMAGE_MAX);
    Ok(JobResult {
        summary,
        stored_bytes: found.stored_bytes,
        damaged_files: found.files.into_iter().take(DAMAGE_MAX).collect(),
        damaged_backups: found.backups,
        ..JobResult::default()
    })
}

fn examine(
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
    let (store, read_bytes, mut done) =
        (repository.store.clone(), packs.iter().map(|(_, size)| size).sum::<u64>(), 0);
    let check = move |(id, size)| {
        store
            .read(&path(PACKS, id))
            .map(|content| (id, size, content.is_some_and(|content| id_of(&content) == id)))
    };
    for checked in window::map(packs, READS_AT_ONCE, check) {
        let (id, size, is_sound) = checked?;
        files.extend((!is_sound).then(|| path(PACKS, id)));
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
    Ok(Findings { files, backups, stored_bytes: index.stored.values().sum(), read_bytes })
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
