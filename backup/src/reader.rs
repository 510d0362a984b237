//! Reads the files and the disks of a backup. Every chunk is checked against its hash.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use pvc_proto::internal::v1::job_output::Output;
use pvc_proto::internal::v1::{DiskPiece, FetchJob, FilePiece, JobResult};
use rustic_core::Id;
use rustic_core::repofile::BlobType;

use crate::cipher::id_of;
use crate::index::Index;
use crate::lock::Lock;
use crate::repository::Repository;
use crate::tree::{CHUNK_BYTES, Node, PART_BYTES, Parts, Tree, unfit};
use crate::{Channel, Result, catalog, window};

const READS_AT_ONCE: usize = 8;

fn root(repository: &Repository, backup: &str) -> Result<(Index, Tree)> {
    let (_, tree) = catalog::one(repository, backup)?;
    let index = Index::load(repository)?;
    let root = Tree::read(repository, &index, tree)?;
    Ok((index, root))
}

pub fn files(repository: &Repository, backup: &str, channel: &mut Channel<'_>) -> Result<JobResult> {
    let _lock = Lock::for_reading(repository, channel)?;
    let (index, root) = root(repository, backup)?;
    for Node { name, content, .. } in root.nodes {
        for id in content.unwrap_or_default() {
            let data = index.read(repository, BlobType::Data, id)?;
            channel.send(Output::File(FilePiece { name: name.clone(), data }))?;
        }
    }
    Ok(JobResult::default())
}

/// Outputs the chunks that have data, from the one with the job's offset on.
pub fn disk(repository: &Repository, job: &FetchJob, channel: &mut Channel<'_>) -> Result<JobResult> {
    let _lock = Lock::for_reading(repository, channel)?;
    let (index, root) = root(repository, &job.backup)?;
    let (parts, index) =
        (Parts::read(repository, &index, root.disk(job.disk as usize)?, job.size_bytes)?, Arc::new(index));
    let (zeroes, mut empty_part) = (id_of(&vec![0; CHUNK_BYTES as usize]), None);
    for (number, &tree) in (0..).zip(&parts.trees).skip((job.offset / PART_BYTES) as usize) {
        let Range { start, end } = parts.range(number);
        if empty_part == Some((tree, end - start)) {
            continue;
        }
        let mut chunks: Vec<(u64, Id)> = (start..end)
            .step_by(CHUNK_BYTES as usize)
            .zip(parts.chunks(repository, &index, number)?)
            .collect();
        chunks.retain(|(_, id)| *id != zeroes);
        empty_part = chunks.is_empty().then_some((tree, end - start)).or(empty_part);
        chunks.retain(|(offset, _)| offset + CHUNK_BYTES > job.offset);
        let (repository, index) = (repository.clone(), index.clone());
        let read = move |(offset, id)| {
            index.read(&repository, BlobType::Data, id).map(|data| (offset, Bytes::from(data)))
        };
        for chunk in window::map(chunks, READS_AT_ONCE, read) {
            let (offset, data) = chunk?;
            if data.len() as u64 != CHUNK_BYTES.min(end - offset) {
                return Err(unfit());
            }
            channel.send(Output::Piece(DiskPiece { disk: job.disk, offset, data }))?;
        }
    }
    Ok(JobResult::default())
}
