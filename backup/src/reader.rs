//! Reads the files and the disks of a backup. Every chunk is checked against its hash. It takes no lock, so it waits for no maintenance.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use pvc_model::written::{counted, show_bytes};
use pvc_proto::internal::v1::job_output::Output;
use pvc_proto::internal::v1::{DiskPiece, FetchJob, FilePiece, JobResult};
use rustic_core::Id;
use rustic_core::repofile::BlobType;

use crate::cipher::id_of;
use crate::error::Damage;
use crate::index::LiveIndex;
use crate::repository::{REQUESTS_AT_ONCE, Repository};
use crate::tree::{CHUNK_BYTES, Node, PART_BYTES, Parts, Tree, unfit};
use crate::{Channel, Error, Result, catalog, window};

const RANGES_NAMED_MAX: usize = 20;

pub fn files(repository: &Repository, backup: &str, channel: &mut Channel<'_>) -> Result<JobResult> {
    let tree = catalog::one(repository, backup)?.snapshot.tree;
    let index = LiveIndex::load(repository)?;
    let root = index.with(|index| Tree::read(index, tree))?;
    for Node { name, content, .. } in root.nodes {
        for id in content.unwrap_or_default() {
            let data = index.with(|index| index.read(BlobType::Data, id))?;
            channel.send(Output::File(FilePiece { name: name.clone(), data }))?;
        }
    }
    Ok(JobResult::default())
}

/// Outputs the chunks that have data, from the one with the job's offset on.
pub fn disk(repository: &Repository, job: &FetchJob, channel: &mut Channel<'_>) -> Result<JobResult> {
    let disk = Disk::open(repository, job)?;
    if !repository.damaged_files.is_empty() && job.lost_bytes_max == 0 {
        disk.refuse_known_damage()?;
    }
    let mut lost_bytes = 0;
    disk.read(job.offset, |range, data| match data {
        Ok(data) => channel.send(Output::Piece(DiskPiece { disk: job.disk, offset: range.start, data })),
        Err(damage) => {
            lost_bytes += range.end - range.start;
            if lost_bytes > job.lost_bytes_max { Err(Error::Damaged(damage)) } else { Ok(()) }
        }
    })?;
    Ok(JobResult::default())
}

/// Its summary has the ranges that are lost.
pub fn scan(repository: &Repository, job: &FetchJob, channel: &mut Channel<'_>) -> Result<JobResult> {
    let mut lost: Vec<Range<u64>> = Vec::new();
    Disk::open(repository, job)?.read(0, |range, data| {
        if range.start.is_multiple_of(PART_BYTES) {
            channel.progress(range.start * 100 / job.size_bytes, "looks for what is lost".to_owned())?;
        }
        match lost.last_mut() {
            _ if data.is_ok() => {}
            Some(last) if last.end == range.start => last.end = range.end,
            _ => lost.push(range),
        }
        Ok(())
    })?;
    let shown =
        |range: &Range<u64>| format!("{} at {} MiB", show_bytes(range.end - range.start), range.start >> 20);
    let mut summary = Vec::from_iter(lost.iter().take(RANGES_NAMED_MAX).map(shown)).join(", ");
    if lost.len() > RANGES_NAMED_MAX {
        summary += &format!(" and {}", counted(lost.len() - RANGES_NAMED_MAX, "later range"));
    }
    Ok(JobResult {
        summary,
        lost_bytes: lost.iter().map(|range| range.end - range.start).sum(),
        ..JobResult::default()
    })
}

struct Disk {
    index: Arc<LiveIndex>,
    parts: Parts,
    zeroes: Id,
}

struct Chunk {
    range: Range<u64>,
    id: Id,
}

impl Disk {
    fn open(repository: &Repository, job: &FetchJob) -> Result<Self> {
        let tree = catalog::one(repository, &job.backup)?.snapshot.tree;
        let index = Arc::new(LiveIndex::load(repository)?);
        let parts = index.with(|index| {
            Parts::read(index, Tree::read(index, tree)?.disk(job.disk as usize)?, job.size_bytes)
        })?;
        Ok(Disk { index, parts, zeroes: id_of(&vec![0; CHUNK_BYTES as usize]) })
    }

    /// Each part's range and its chunks with data, from the part with this offset on.
    fn parts(&self, offset: u64) -> impl Iterator<Item = (Range<u64>, Result<Vec<Chunk>>)> {
        let mut empty_part = None;
        (0..).zip(&self.parts.trees).skip((offset / PART_BYTES) as usize).filter_map(move |(number, tree)| {
            let range = self.parts.range(number);
            let content = Some((*tree, range.end - range.start));
            if empty_part == content {
                return None;
            }
            let chunk = |(start, id)| Chunk { range: start..range.end.min(start + CHUNK_BYTES), id };
            let chunks = self.index.with(|index| self.parts.chunks(index, number)).map(|ids| {
                let all = range.clone().step_by(CHUNK_BYTES as usize).zip(ids).map(chunk);
                Vec::from_iter(all.filter(|chunk| chunk.id != self.zeroes))
            });
            if chunks.as_ref().is_ok_and(Vec::is_empty) {
                empty_part = content;
            }
            Some((range, chunks))
        })
    }

    /// Old chunks are in all backups of a VM. A restore that falls back must not copy each of them up to the same lost chunk.
    fn refuse_known_damage(&self) -> Result<()> {
        for (_, chunks) in self.parts(0) {
            for Chunk { id, .. } in chunks? {
                self.index.with(|index| match index.find(BlobType::Data, id)? {
                    Some(_) => Ok(()),
                    None => index.read(BlobType::Data, id).map(drop),
                })?;
            }
        }
        Ok(())
    }

    /// Offers each range that is not zeroes, with its data or the reason why that is lost.
    fn read(
        &self,
        offset: u64,
        mut take: impl FnMut(Range<u64>, std::result::Result<Bytes, Damage>) -> Result<()>,
    ) -> Result<()> {
        for (part, chunks) in self.parts(offset) {
            let chunks = match chunks {
                Err(Error::Damaged(damage)) => {
                    take(part, Err(damage))?;
                    continue;
                }
                chunks => chunks?.into_iter().filter(|chunk| chunk.range.end > offset),
            };
            let index = self.index.clone();
            let read = move |Chunk { range, id }| (range, index.with(|index| index.read(BlobType::Data, id)));
            for (range, data) in window::map(chunks, REQUESTS_AT_ONCE, read) {
                match data {
                    Ok(data) if data.len() as u64 != range.end - range.start => return Err(unfit()),
                    Err(Error::Damaged(damage)) => take(range, Err(damage))?,
                    data => take(range, Ok(data?.into()))?,
                }
            }
        }
        Ok(())
    }
}
