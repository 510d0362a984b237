//! Cuts the ascending pieces of a disk into chunks, and these into parts. A chunk without pieces is the parent's or zeroes.

use std::collections::HashMap;

use bytes::Bytes;
use rustic_core::Id;
use rustic_core::repofile::BlobType;

use crate::blobs::{Blobs, Prepared};
use crate::parent::Parent;
use crate::tree::{CHUNK_BYTES, Node, PART_BYTES, PART_FILE, Tree};
use crate::window::Window;
use crate::{Error, Result};

const CHUNKS_AT_ONCE: usize = 4;

pub struct DiskWriter<'b> {
    blobs: &'b mut Blobs,
    size: u64,
    parent: Option<&'b Parent>,
    /// One bit for each chunk.
    unchanged: Vec<u8>,
    missed_changes: bool,
    /// Where the chunk in `filling` begins.
    position: u64,
    filling: Vec<u8>,
    /// Each with its offset.
    sealing: Window<(u64, Result<Prepared>)>,
    /// The part that gets the next sealed chunk: its chunks with data, by offset.
    chunks: HashMap<u64, Id>,
    parts: Vec<Node>,
    /// The tree of a whole part without data.
    empty_part: Option<Id>,
}

impl<'b> DiskWriter<'b> {
    pub fn new(blobs: &'b mut Blobs, size: u64, parent: Option<&'b Parent>, unchanged: Vec<u8>) -> Self {
        DiskWriter {
            blobs,
            size,
            parent,
            unchanged,
            missed_changes: false,
            position: 0,
            filling: Vec::new(),
            sealing: Window::new(CHUNKS_AT_ONCE),
            chunks: HashMap::new(),
            parts: Vec::new(),
            empty_part: None,
        }
    }

    pub fn write(&mut self, mut offset: u64, mut data: Bytes) -> Result<()> {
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
        let (known, offset) = (self.blobs.known(), self.position);
        self.position += chunk.len() as u64;
        let oldest = self.sealing.push(move || (offset, known.seal(BlobType::Data, &chunk)));
        oldest.map_or(Ok(()), |sealed| self.place(sealed))
    }

    fn place(&mut self, (offset, sealed): (u64, Result<Prepared>)) -> Result<()> {
        self.end_parts(offset / PART_BYTES)?;
        self.chunks.insert(offset, self.blobs.pack(sealed?)?);
        Ok(())
    }

    fn is_unchanged(&self, offset: u64) -> bool {
        let bit = offset / CHUNK_BYTES;
        self.unchanged.get((bit / 8) as usize).is_some_and(|byte| byte >> (bit % 8) & 1 == 1)
    }

    /// Stores the trees of all parts before this one.
    fn end_parts(&mut self, until: u64) -> Result<()> {
        for number in self.parts.len() as u64..until {
            let tree = self.end_part(number)?;
            self.parts.push(Node::folder(&format!("{number:06}"), tree));
        }
        Ok(())
    }

    fn end_part(&mut self, number: u64) -> Result<Id> {
        let (start, end) = (number * PART_BYTES, self.size.min((number + 1) * PART_BYTES));
        let offsets = (start..end).step_by(CHUNK_BYTES as usize);
        let last_unchanged =
            (!self.unchanged.is_empty()).then(|| offsets.clone().filter(|at| self.is_unchanged(*at)).last());
        let mut old = Vec::new();
        if let Some(last) = last_unchanged.flatten() {
            let has_it = |it: &&Parent| {
                it.parts.size == self.size || last + CHUNK_BYTES <= it.parts.size.min(self.size)
            };
            let parent =
                self.parent.filter(has_it).ok_or(Error::Protocol("an unchanged chunk without a parent"))?;
            let is_same =
                !parent.is_audit && self.chunks.is_empty() && parent.parts.range(number) == (start..end);
            if is_same && offsets.clone().all(|offset| self.is_unchanged(offset)) {
                return Ok(parent.parts.trees[number as usize]);
            }
            old = parent.parts.chunks(self.blobs.index(), number)?;
        }
        let is_empty = old.is_empty() && self.chunks.is_empty() && end - start == PART_BYTES;
        if let Some(tree) = self.empty_part.filter(|_| is_empty) {
            return Ok(tree);
        }
        let (is_audit, mut content) = (self.parent.is_some_and(|it| it.is_audit), Vec::new());
        for (position, offset) in offsets.enumerate() {
            let claimed = old.get(position).copied().filter(|_| self.is_unchanged(offset));
            let id = match self.chunks.remove(&offset).or(claimed.filter(|_| !is_audit)) {
                Some(id) => id,
                None => self.blobs.zeroes(CHUNK_BYTES.min(end - offset))?,
            };
            self.missed_changes |= claimed.is_some_and(|claimed| claimed != id);
            content.push(id);
        }
        let tree = self
            .blobs
            .add(BlobType::Tree, &Tree::encode(vec![Node::file(PART_FILE, end - start, content)]))?;
        self.empty_part = self.empty_part.or(is_empty.then_some(tree));
        Ok(tree)
    }

    /// Returns the disk's tree, and whether an unchanged chunk was read and differs from the parent's.
    pub fn finish(mut self) -> Result<(Id, bool)> {
        self.end_chunk()?;
        while let Some(sealed) = self.sealing.pop() {
            self.place(sealed)?;
        }
        self.end_parts(self.size.div_ceil(PART_BYTES))?;
        Ok((self.blobs.add(BlobType::Tree, &Tree::encode(self.parts))?, self.missed_changes))
    }
}
