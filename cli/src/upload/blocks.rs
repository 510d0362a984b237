//! Sends the blocks of a file that differ from the cluster's copy. The file is read once, and may change meanwhile: only its
//! checksum completes the copy, and the node verifies that.

use futures::{StreamExt as _, TryStreamExt as _, future};
use indicatif::ProgressBar;
use pvc_client::blocks::{self, BLANK, BLOCK_BYTES, BlockHash, HASH_BYTES};
use pvc_client::content::{AWAITS_TURN_RULE, Checksum, PIECE_BYTES};
use pvc_proto::v1::{BlockHashes, BlockRequest, FileExtent, UploadVolumeRequest, UploadVolumeResponse};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::ReceiverStream;

use super::{PIECES_UNDER_WAY, RETRY_AFTER, RETRY_FOR, Source, bar};
use crate::call::Session;
use crate::context::Context;
use crate::failure::{Exit, Failure};

/// The volume that takes a file's blocks.
pub struct BlockUpload<'a> {
    session: Session,
    volume: &'a str,
    uid: &'a str,
    source: &'a Source,
}

/// What one pass over the file has found.
#[derive(Clone, Copy, Default)]
pub struct Pass {
    pub checksum: Checksum,
    pub sent_bytes: u64,
    /// An earlier run has completed the copy, so nothing was sent.
    pub was_complete: bool,
}

/// The copy's hashes, from the end of the last ones. It is blank up to their offset.
struct Stretch(BlockHashes);

impl Stretch {
    fn end(&self) -> u64 {
        self.0.offset.saturating_add((self.0.hashes.len() / HASH_BYTES * BLOCK_BYTES) as u64)
    }

    fn hash_at(&self, offset: u64) -> BlockHash {
        let Some(within) = offset.checked_sub(self.0.offset) else { return BLANK };
        let (hashes, _) = self.0.hashes.as_chunks::<HASH_BYTES>();
        hashes[within as usize / BLOCK_BYTES]
    }

    /// Where the copy has its next data, or the end.
    fn next_data(&self, offset: u64) -> u64 {
        let mut blocks = (offset.max(self.0.offset)..self.end()).step_by(BLOCK_BYTES);
        blocks.find(|block| self.hash_at(*block) != BLANK).unwrap_or(self.end())
    }
}

/// The blocks for one request.
#[derive(Default)]
struct Batch {
    runs: Vec<Run>,
    /// With the zeroes.
    bytes: u64,
}

/// Blocks with data, and then blank ones.
struct Run {
    offset: u64,
    data: Vec<u8>,
    zero_bytes: u64,
}

impl Batch {
    fn add(&mut self, offset: u64, block: &[u8], is_blank: bool) {
        let continues = |run: &Run| {
            run.offset + run.data.len() as u64 + run.zero_bytes == offset && (is_blank || run.zero_bytes == 0)
        };
        if !self.runs.last().is_some_and(continues) {
            self.runs.push(Run { offset, data: Vec::new(), zero_bytes: 0 });
        }
        let run = self.runs.last_mut().expect("it has one");
        if is_blank {
            run.zero_bytes += block.len() as u64;
        } else {
            run.data.extend_from_slice(block);
        }
        self.bytes += block.len() as u64;
    }

    fn take(&mut self) -> BlockRequest {
        let extent = |Run { offset, data, zero_bytes }| FileExtent { offset, data: data.into(), zero_bytes };
        BlockRequest { extents: std::mem::take(self).runs.into_iter().map(extent).collect(), hash_from: None }
    }
}

impl<'a> BlockUpload<'a> {
    pub fn new(session: Session, volume: &'a str, uid: &'a str, source: &'a Source) -> Self {
        BlockUpload { session, volume, uid, source }
    }

    /// Brings the copy up to date.
    pub async fn pass(&self, cx: &Context<'_>) -> Result<Pass, Failure> {
        let bar = bar(cx, "compare", self.source.length);
        let passed = self.compare_and_send(&bar).await;
        bar.finish_and_clear();
        passed
    }

    /// Returns when the blocks are durable.
    pub async fn flush(&self) -> Result<(), Failure> {
        self.call(UploadVolumeRequest { last: true, ..self.request(BlockRequest::default()) }).await.map(drop)
    }

    /// Says that the file is complete. False: the node has found that its copy differs, and takes blocks again.
    pub async fn complete(&self, file: Checksum) -> Result<bool, Failure> {
        let empty = self.request(BlockRequest::default());
        let request = UploadVolumeRequest { offset: file.bytes, last: true, crc32: file.crc32(), ..empty };
        Ok(self.call(request).await?.received_bytes == file.bytes)
    }

    fn request(&self, blocks: BlockRequest) -> UploadVolumeRequest {
        UploadVolumeRequest {
            name: self.volume.to_owned(),
            uid: self.uid.to_owned(),
            file_bytes: self.source.length,
            blocks: Some(blocks),
            ..UploadVolumeRequest::default()
        }
    }

    async fn call(&self, request: UploadVolumeRequest) -> Result<UploadVolumeResponse, Failure> {
        let mut answered = Instant::now();
        loop {
            match self.session.call(request.clone()).await {
                Err(failure) if failure.rule == AWAITS_TURN_RULE => answered = Instant::now(),
                Err(failure) if failure.exit == Exit::Unreachable && answered.elapsed() < RETRY_FOR => {}
                answer => return answer,
            }
            sleep(RETRY_AFTER).await;
        }
    }

    /// None: the copy is complete.
    async fn stretch(&self, offset: u64) -> Result<Option<Stretch>, Failure> {
        let request = self.request(BlockRequest { hash_from: Some(offset), ..BlockRequest::default() });
        let Some(stretch) = self.call(request).await?.hashes.map(Stretch) else { return Ok(None) };
        let is_aligned = stretch.0.offset == blocks::block_start(stretch.0.offset)
            || stretch.0.offset >= self.source.length;
        if stretch.0.offset < offset || stretch.end() <= offset || !is_aligned {
            let detail = format!("its node has answered with other hashes than those from byte {offset} on");
            return Err(Failure::new(Exit::Other, format!("volume/{}", self.volume), detail));
        }
        Ok(Some(stretch))
    }

    /// The node hashes and writes while this computer reads.
    async fn compare_and_send(&self, bar: &ProgressBar) -> Result<Pass, Failure> {
        self.source.forget_cached();
        let Some(first) = self.stretch(0).await? else {
            let checksum = self.source.checksum(Checksum::default(), self.source.length).await?;
            return Ok(Pass { checksum, sent_bytes: 0, was_complete: true });
        };
        let (stretches, fetched) = mpsc::channel(2);
        let (batches, unsent) = mpsc::channel(1);
        let send =
            ReceiverStream::new(unsent).map(Ok).try_for_each_concurrent(PIECES_UNDER_WAY, |blocks| async {
                self.call(self.request(blocks)).await.map(drop)
            });
        let all = future::try_join3(self.fetch(first, stretches), self.compare(fetched, batches, bar), send);
        let ((), pass, ()) = all.await?;
        Ok(pass)
    }

    async fn fetch(&self, mut stretch: Stretch, stretches: mpsc::Sender<Stretch>) -> Result<(), Failure> {
        loop {
            let end = stretch.end();
            if stretches.send(stretch).await.is_err() || end >= self.source.length {
                return Ok(());
            }
            stretch = self.stretch(end).await?.ok_or_else(|| {
                Failure::new(
                    Exit::Conflict,
                    format!("volume/{}", self.volume),
                    "another import has completed it",
                )
            })?;
        }
    }

    async fn compare(
        &self,
        mut stretches: mpsc::Receiver<Stretch>,
        batches: mpsc::Sender<BlockRequest>,
        bar: &ProgressBar,
    ) -> Result<Pass, Failure> {
        let mut pass = Pass::default();
        let mut batch = Batch::default();
        // If the receiver has failed, that ends the pass.
        let send = async |batch: &mut Batch| drop(batches.send(batch.take()).await);
        while let Some(stretch) = stretches.recv().await {
            let end = stretch.end().min(self.source.length);
            while pass.checksum.bytes < end {
                let offset =
                    self.next_to_read(pass.checksum.bytes, stretch.next_data(pass.checksum.bytes))?;
                let data = self.source.read(offset, PIECE_BYTES.min(end - offset) as usize)?;
                pass.checksum.add(offset, &data);
                for (offset, block) in (offset..).step_by(BLOCK_BYTES).zip(data.chunks(BLOCK_BYTES)) {
                    let hash = blocks::hash(block);
                    if hash == stretch.hash_at(offset) {
                        continue;
                    }
                    if batch.bytes + block.len() as u64 > PIECE_BYTES {
                        send(&mut batch).await;
                    }
                    batch.add(offset, block, hash == BLANK);
                    pass.sent_bytes += if hash == BLANK { 0 } else { block.len() as u64 };
                }
                bar.set_position(pass.checksum.bytes);
                tokio::task::yield_now().await;
            }
        }
        if batch.bytes > 0 {
            send(&mut batch).await;
        }
        Ok(pass)
    }

    /// Passes over what is a hole on both sides. The copy is blank before `blank_end`.
    fn next_to_read(&self, offset: u64, blank_end: u64) -> Result<u64, Failure> {
        if offset >= blank_end {
            return Ok(offset);
        }
        let data = self.source.next_data(offset)?.map_or(self.source.length, blocks::block_start);
        Ok(data.min(blank_end).min(self.source.length))
    }
}
