//! Copies the backups of another repository. Each is listed only when all its data is durable, so a copy may be repeated.

use std::collections::HashSet;

use pvc_model::backup::short;
use pvc_model::written::{counted, show_bytes};
use pvc_proto::internal::v1::JobResult;
use rustic_core::Id;
use rustic_core::repofile::{BlobType, SnapshotFile};

use crate::blobs::Blobs;
use crate::index::Index;
use crate::lock::Lock;
use crate::repository::Repository;
use crate::store::SNAPSHOTS;
use crate::tree::Tree;
use crate::verify::Walk;
use crate::{Channel, Error, Result, catalog, window};

const READS_AT_ONCE: usize = 8;
const NAMED_MAX: usize = 10;

pub fn copy(source: &Repository, target: &Repository, channel: &mut Channel<'_>) -> Result<JobResult> {
    let (_reading, lock) = (Lock::for_reading(source, channel)?, Lock::take(target, false, channel)?);
    // A copy has another ID, because that is the hash of the encrypted file.
    let identity = |snapshot: &SnapshotFile| (*snapshot.tree, snapshot.time.timestamp());
    let present: HashSet<_> = catalog::all(target)?.iter().map(|(_, snapshot)| identity(snapshot)).collect();
    let mut backups = catalog::all(source)?;
    backups.sort_by_key(|(_, snapshot)| std::cmp::Reverse(snapshot.time.timestamp()));
    let mut copier = Copier {
        source: source.clone(),
        index: Index::load(source)?.into(),
        blobs: Blobs::new(target, Index::load(target)?),
        copied: HashSet::new(),
    };
    let known = copier.blobs.known();
    let (mut in_target, mut count, mut damaged) = (Walk::new(target, known.index()), 0, Vec::new());
    for (number, (backup, snapshot)) in backups.iter().enumerate() {
        let is_listed = present.contains(&identity(snapshot));
        if is_listed && in_target.is_whole(*snapshot.tree)? {
            continue;
        }
        let text = format!("{}, backup {} of {}", backup.subject, number + 1, backups.len());
        channel.progress((number * 100 / backups.len()) as u64, text)?;
        match copier.tree(*snapshot.tree) {
            Err(Error::Damaged(_)) => {
                damaged.push(format!("{}@{}", backup.subject, short(&backup.id)));
                continue;
            }
            copied => copied?,
        }
        copier.blobs.packer.flush()?;
        lock.confirm()?;
        if !is_listed {
            target.save(SNAPSHOTS, &SnapshotFile { id: Id::default().into(), ..snapshot.clone() })?;
        }
        count += 1;
    }
    let summary = format!(
        "{} copied, {} stored",
        counted(count, "backup"),
        show_bytes(copier.blobs.packer.stored_bytes)
    );
    if damaged.is_empty() {
        return Ok(JobResult { summary, ..JobResult::default() });
    }
    let named = damaged[..damaged.len().min(NAMED_MAX)].join(", ");
    Err(Error::NotCopied(format!(
        "{} not copied: {named}; {summary}",
        counted(damaged.len(), "damaged backup")
    )))
}

struct Copier {
    source: Repository,
    index: std::sync::Arc<Index>,
    blobs: Blobs,
    /// Trees with all that they refer to.
    copied: HashSet<Id>,
}

impl Copier {
    fn tree(&mut self, id: Id) -> Result<()> {
        if self.copied.contains(&id) {
            return Ok(());
        }
        for node in Tree::read(&self.source, &self.index, id)?.nodes {
            let (source, index, known) = (self.source.clone(), self.index.clone(), self.blobs.known());
            let mut seen = HashSet::new();
            let mut chunks = node.content.unwrap_or_default();
            chunks.retain(|chunk| seen.insert(*chunk) && !known.has(BlobType::Data, *chunk));
            let read = move |chunk| {
                index.read(&source, BlobType::Data, chunk).map(|plain| known.seal(BlobType::Data, &plain))
            };
            // A sealed chunk counts as stored, so those after a damaged one must be packed too.
            let mut failure = Ok(());
            for sealed in window::map(chunks, READS_AT_ONCE, read) {
                match sealed {
                    Err(damage @ Error::Damaged(_)) => failure = Err(damage),
                    sealed => drop(self.blobs.pack(sealed?)?),
                }
            }
            failure?;
            node.subtree.map_or(Ok(()), |subtree| self.tree(subtree))?;
        }
        self.blobs.add(BlobType::Tree, &self.index.read(&self.source, BlobType::Tree, id)?)?;
        self.copied.insert(id);
        Ok(())
    }
}
