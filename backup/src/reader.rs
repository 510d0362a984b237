//! Reads the files and the disks of a backup. Every chunk is checked against its hash. It takes no lock, so it waits for no maintenance.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use pvc_proto::internal::v1::job_output::Output;
use pvc_proto::internal::v1::{DiskPiece, FetchJob, FilePiece, JobResult};
use rustic_core::Id;
use rustic_core::repofile::BlobType;

use crate::cipher::id_of;
use crate::index::LiveIndex;
use crate::repository::{REQUESTS_AT_ONCE, Repository};
use crate::tree::{CHUNK_BYTES, Node, PART_BYTES, Parts, Tree, unfit};
use crate::{Channel, Result, catalog, window};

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
    let tree = catalog::one(repository, &job.backup)?.snapshot.tree;
    let index = Arc::new(LiveIndex::load(repository)?);
    let parts = index.with(|index| {
        Parts::read(index, Tree::read(index, tree)?.disk(job.disk as usize)?, job.size_bytes)
    })?;
    let (zeroes, mut empty_part) = (id_of(&vec![0; CHUNK_BYTES as usize]), None);
    for (number, &tree) in (0..).zip(&parts.trees).skip((job.offset / PART_BYTES) as usize) {
        let Range { start, end } = parts.range(number);
        if empty_part == Some((tree, end - start)) {
            continue;
        }
        let mut chunks: Vec<(u64, Id)> = (start..end)
            .step_by(CHUNK_BYTES as usize)
            .zip(index.with(|index| parts.chunks(index, number))?)
            .collect();
        chunks.retain(|(_, id)| *id != zeroes);
        empty_part = chunks.is_empty().then_some((tree, end - start)).or(empty_part);
        chunks.retain(|(offset, _)| offset + CHUNK_BYTES > job.offset);
        let index = index.clone();
        let read = move |(offset, id)| {
            index.with(|index| index.read(BlobType::Data, id)).map(|data| (offset, Bytes::from(data)))
        };
        for chunk in window::map(chunks, REQUESTS_AT_ONCE, read) {
            let (offset, data) = chunk?;
            if data.len() as u64 != CHUNK_BYTES.min(end - offset) {
                return Err(unfit());
            }
            channel.send(Output::Piece(DiskPiece { disk: job.disk, offset, data }))?;
        }
    }
    Ok(JobResult::default())
}
