//! Writes a backup: its packs, then their index, and after the coordinator's approval its snapshot file.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use pvc_model::backup::short;
use pvc_model::written::show_bytes;
use pvc_proto::internal::v1::job_input::Input;
use pvc_proto::internal::v1::job_output::Output;
use pvc_proto::internal::v1::{DiskPiece, JobMark, JobResult, StoreJob};
use pvc_proto::v1::Backup;
use rustic_core::Id;
use rustic_core::repofile::BlobType;

use crate::cipher::id_of;
use crate::index::Index;
use crate::lock::Lock;
use crate::packer::{Packer, Sealed};
use crate::repository::Repository;
use crate::tree::{CHUNK_BYTES, Node, PART_BYTES, PART_FILE, Tree, disk_folder};
use crate::window::Window;
use crate::{Channel, Error, Result, catalog};

const CHUNKS_AT_ONCE: usize = 4;

pub fn store(repository: &Repository, job: StoreJob, channel: &mut Channel<'_>) -> Result<JobResult> {
    let backup = job.backup.unwrap_or_default();
    let lock = Lock::take(repository, false, channel)?;
    let known =
        Known { repository: repository.clone(), index: Index::load(repository)?, added: Mutex::default() };
    let mut blobs = Blobs { known: Arc::new(known), packer: Packer::new(repository), zeroes: HashMap::new() };
    let mut files = BTreeMap::from([("RESTORE.txt".to_owned(), instructions(&backup).into_bytes())]);
    let (mut input, mut nodes, mut read_bytes) = (channel.receive()?, Vec::new(), 0);
    while let Input::File(piece) = input {
        files.entry(piece.name).or_default().extend(piece.data);
        input = channel.receive()?;
    }
    for (index, disk) in backup.disks.iter().enumerate() {
        let mut writer = DiskWriter::new(&mut blobs, disk.size_bytes);
        while let Input::Piece(DiskPiece { disk, offset, data }) = &input
            && *disk as usize == index
        {
            read_bytes += data.len() as u64;
            writer.write(*offset, data.clone())?;
            input = channel.receive()?;
        }
        nodes.push(Node::folder(&disk_folder(index), writer.finish()?));
    }
    let Input::End(_) = input else { return Err(Error::Protocol("data for no disk")) };
    for (name, content) in files {
        let chunks = content.chunks(CHUNK_BYTES as usize).map(|chunk| blobs.add(BlobType::Data, chunk));
        nodes.push(Node::file(&name, content.len() as u64, chunks.collect::<Result<_>>()?));
    }
    let tree = blobs.add(BlobType::Tree, &Tree::encode(nodes))?;
    blobs.packer.flush()?;

    channel.send(Output::Written(JobMark {}))?;
    let Input::Approval(approval) = channel.receive()? else { return Err(Error::Protocol("no approval")) };
    lock.confirm()?;
    let id = catalog::save(repository, &backup, tree)?;
    let (read, stored) = (show_bytes(read_bytes), show_bytes(blobs.packer.stored_bytes));
    let mut summary = format!("backup {}: {read} of data, {stored} stored", short(&id));
    match catalog::retain(repository, &Backup { id: id.clone(), ..backup }, &approval) {
        Ok(0) => {}
        Ok(expired) => summary += &format!(", {expired} expired"),
        Err(error) => summary += &format!("; old backups were not removed: {error}"),
    }
    Ok(JobResult { id, summary, ..JobResult::default() })
}

fn instructions(backup: &Backup) -> String {
    let mut text =
        format!("A backup of {} by PVC. restic alone restores its disks, as raw images:\n\n", backup.subject);
    for (index, disk) in backup.disks.iter().enumerate() {
        text += &format!("    restic dump SNAPSHOT /{} | tar xO > {}.raw\n", disk_folder(index), disk.volume);
    }
    text
}

/// The blobs that need not be stored again.
struct Known {
    repository: Repository,
    index: Index,
    added: Mutex<HashSet<(bool, Id)>>,
}

impl Known {
    fn seal(&self, kind: BlobType, plain: &[u8]) -> (Id, Option<Sealed>) {
        let id = id_of(plain);
        let is_new = !self.index.has(kind, id) && self.added.lock().insert((kind == BlobType::Tree, id));
        (id, is_new.then(|| Sealed::new(&self.repository, kind, id, plain)))
    }
}

struct Blobs {
    known: Arc<Known>,
    packer: Packer,
    /// The chunk of zeroes for each length.
    zeroes: HashMap<u64, Id>,
}

impl Blobs {
    fn pack(&mut self, (id, sealed): (Id, Option<Sealed>)) -> Result<Id> {
        sealed.map_or(Ok(()), |sealed| self.packer.add(sealed))?;
        Ok(id)
    }

    fn add(&mut self, kind: BlobType, plain: &[u8]) -> Result<Id> {
        self.pack(self.known.seal(kind, plain))
    }

    fn zeroes(&mut self, length: u64) -> Result<Id> {
        if let Some(id) = self.zeroes.get(&length) {
            return Ok(*id);
        }
        let id = self.add(BlobType::Data, &vec![0; length as usize])?;
        self.zeroes.insert(length, id);
        Ok(id)
    }
}

/// Cuts ascending pieces into chunks, and these into parts.
struct DiskWriter<'b> {
    blobs: &'b mut Blobs,
    size: u64,
    /// Where the chunk in `filling` begins.
    position: u64,
    filling: Vec<u8>,
    /// Each with its offset.
    sealing: Window<(u64, (Id, Option<Sealed>))>,
    /// The part that gets the next sealed chunk: its chunks with data, by offset.
    chunks: HashMap<u64, Id>,
    parts: Vec<Node>,
    /// The tree of a whole part without data.
    empty_part: Option<Id>,
}

impl<'b> DiskWriter<'b> {
    fn new(blobs: &'b mut Blobs, size: u64) -> Self {
        DiskWriter {
            blobs,
            size,
            position: 0,
            filling: Vec::new(),
            sealing: Window::new(CHUNKS_AT_ONCE),
            chunks: HashMap::new(),
            parts: Vec::new(),
            empty_part: None,
        }
    }

    fn write(&mut self, mut offset: u64, mut data: Bytes) -> Result<()> {
        if offset < self.position + self.filling.len() as u64
            || offset.saturating_add(data.len() as u64) > self.size
        {
            return Err(Error::Protocol("a piece is outside its disk, or out of order"));
        }
        while !data.is_empty() {
            let (start, within) = (offset - offset % CHUNK_BYTES, offset % CHUNK_BYTES);
            if start != self.position {
                self.end_chunk()?;
                self.position = start;
            }
            let piece = data.split_to(data.len().min((CHUNK_BYTES - within) as usize));
            offset += piece.len() as u64;
            if piece.len() as u64 == CHUNK_BYTES {
                self.seal(piece)?;
            } else {
                self.filling.resize(within as usize, 0);
                self.filling.extend_from_slice(&piece);
            }
        }
        Ok(())
    }

    fn end_chunk(&mut self) -> Result<()> {
        if self.filling.is_empty() {
            return Ok(());
        }
        let mut chunk = std::mem::take(&mut self.filling);
        chunk.resize(CHUNK_BYTES.min(self.size - self.position) as usize, 0);
        self.seal(chunk.into())
    }

    fn seal(&mut self, chunk: Bytes) -> Result<()> {
        let (known, offset) = (self.blobs.known.clone(), self.position);
        self.position += chunk.len() as u64;
        let oldest = self.sealing.push(move || (offset, known.seal(BlobType::Data, &chunk)));
        oldest.map_or(Ok(()), |sealed| self.place(sealed))
    }

    fn place(&mut self, (offset, sealed): (u64, (Id, Option<Sealed>))) -> Result<()> {
        self.end_parts(offset / PART_BYTES)?;
        self.chunks.insert(offset, self.blobs.pack(sealed)?);
        Ok(())
    }

    /// Stores the trees of all parts before this one.
    fn end_parts(&mut self, until: u64) -> Result<()> {
        for number in self.parts.len() as u64..until {
            let (start, end) = (number * PART_BYTES, self.size.min((number + 1) * PART_BYTES));
            let is_empty = self.chunks.is_empty() && end - start == PART_BYTES;
            let tree = match self.empty_part.filter(|_| is_empty) {
                Some(tree) => tree,
                None => {
                    let chunk = |offset| match self.chunks.remove(&offset) {
                        Some(id) => Ok(id),
                        None => self.blobs.zeroes(CHUNK_BYTES.min(end - offset)),
                    };
                    let content =
                        (start..end).step_by(CHUNK_BYTES as usize).map(chunk).collect::<Result<_>>()?;
                    self.blobs.add(
                        BlobType::Tree,
                        &Tree::encode(vec![Node::file(PART_FILE, end - start, content)]),
                    )?
                }
            };
            self.empty_part = self.empty_part.or(is_empty.then_some(tree));
            self.parts.push(Node::folder(&format!("{number:06}"), tree));
        }
        Ok(())
    }

    /// Returns the disk's tree.
    fn finish(mut self) -> Result<Id> {
        self.end_chunk()?;
        while let Some(sealed) = self.sealing.pop() {
            self.place(sealed)?;
        }
        self.end_parts(self.size.div_ceil(PART_BYTES))?;
        self.blobs.add(BlobType::Tree, &Tree::encode(self.parts))
    }
}
