//! Format 2 of the state database: a stream of changes, cut into numbered blocks. A checkpoint appends what has
//! changed since the last one, and then writes the tail. Blocks beyond the tail do not count, so an interrupted
//! checkpoint leaves the last one whole.

use std::fs::File;
use std::io;

use bytes::{Buf, BufMut, BytesMut};
use imbl::ordmap::DiffItem;
use prost::Message;

use crate::codec::{Change, ChangeProto, Record, TailProto, decode};
use crate::state::{State, object_form, request_form};

use super::state::{free_replaced_pages, invalid};

const BLOCK: u8 = b'd';
const TAIL: &[u8] = b"t";
/// sled keeps a page of more than 128 KiB in a file of its own, and never syncs that. A page has at most 20 records,
/// and inside a batch their old versions too.
const BLOCK_BYTES: usize = 2_900;
/// sled keeps a whole batch in memory, with copies of its pages.
const BATCH_BYTES: usize = 1 << 20;
/// Less than this is not worth the syncs of a new generation.
const OBSOLETE_BYTES_MIN: u64 = 1 << 20;

fn block_key(number: u64) -> Vec<u8> {
    [&[BLOCK][..], &number.to_be_bytes()].concat()
}

/// None: the database has format 1.
pub(super) fn tail(db: &sled::Db) -> io::Result<Option<TailProto>> {
    let Some(bytes) = db.get(TAIL)? else { return Ok(None) };
    Ok(Some(decode("tail", &bytes[..])?))
}

/// True when over half of the stream is obsolete, so a compaction writes fewer bytes than it frees.
pub(super) fn needs_compaction(tail: &TailProto) -> bool {
    tail.obsolete_bytes > OBSOLETE_BYTES_MIN.max(tail.bytes / 2)
}

/// Appends the changes from `old` to `new` behind `tail`, makes them durable, and returns the new tail.
pub(super) fn append(
    db: &sled::Db,
    file: &File,
    tail: TailProto,
    old: &State,
    new: &State,
) -> io::Result<TailProto> {
    let mut stream = Stream { db, file, tail, pending: Vec::new() };
    for item in old.entries.diff(&new.entries) {
        if let DiffItem::Update { old: (key, entry), .. } | DiffItem::Remove(key, entry) = item {
            stream.tail.obsolete_bytes += object_form(key, entry).encoded_len() as u64;
        }
        stream.push(match item {
            DiffItem::Add(key, entry) | DiffItem::Update { new: (key, entry), .. } => {
                Change::Object(object_form(key, entry))
            }
            DiffItem::Remove(key, _) => Change::RemovedObject(key.into()),
        })?;
    }
    for item in old.requests.diff(&new.requests) {
        if let DiffItem::Update { old: (id, recorded), .. } | DiffItem::Remove(id, recorded) = item {
            stream.tail.obsolete_bytes += request_form(id, recorded).encoded_len() as u64;
            stream.push(Change::RemovedRequest(id.to_string()))?;
        }
        if let DiffItem::Add(id, recorded) | DiffItem::Update { new: (id, recorded), .. } = item {
            stream.push(Change::Request(request_form(id, recorded)))?;
        }
    }
    stream.push(Change::Head(new.head()))?;
    stream.finish()
}

struct Stream<'a> {
    db: &'a sled::Db,
    file: &'a File,
    tail: TailProto,
    /// Changes that are in no block yet, each behind its length.
    pending: Vec<u8>,
}

impl Stream<'_> {
    fn push(&mut self, change: Change) -> io::Result<()> {
        let is_record = matches!(change, Change::Object(_) | Change::Request(_));
        let change = ChangeProto { change: Some(change) };
        let length = u32::try_from(change.encoded_len()).map_err(io::Error::other)?;
        if !is_record {
            self.tail.obsolete_bytes += u64::from(length);
        }
        self.pending.put_u32(length);
        change.encode(&mut self.pending)?;
        if self.pending.len() >= BATCH_BYTES {
            let batch = self.take_blocks();
            self.write(batch)?;
        }
        Ok(())
    }

    fn finish(mut self) -> io::Result<TailProto> {
        let mut batch = self.take_blocks();
        batch.insert(TAIL, self.tail.encode_to_vec());
        self.write(batch)?;
        Ok(self.tail)
    }

    fn take_blocks(&mut self) -> sled::Batch {
        let mut batch = sled::Batch::default();
        for block in self.pending.chunks(BLOCK_BYTES) {
            batch.insert(block_key(self.tail.blocks), block);
            self.tail.blocks += 1;
        }
        self.tail.bytes += self.pending.len() as u64;
        self.tail.crc = crc32c::crc32c_append(self.tail.crc, &self.pending);
        self.pending.clear();
        batch
    }

    /// Each batch is synced, because sled reuses the space of replaced pages as soon as it has flushed.
    fn write(&self, batch: sled::Batch) -> io::Result<()> {
        self.db.apply_batch(batch)?;
        self.db.flush()?;
        self.file.sync_data()?;
        free_replaced_pages();
        Ok(())
    }
}

pub(super) fn load(db: &sled::Db, tail: &TailProto) -> io::Result<State> {
    let mut state = State::default();
    let mut unread = BytesMut::new();
    let mut bytes = 0;
    let mut crc = 0;
    for item in db.range(block_key(0)..block_key(tail.blocks)) {
        let (_, block) = item?;
        bytes += block.len() as u64;
        crc = crc32c::crc32c_append(crc, &block);
        unread.extend_from_slice(&block);
        while let Some(change) = take_change(&mut unread)? {
            apply(&mut state, change)?;
        }
    }
    if bytes != tail.bytes || crc != tail.crc {
        return Err(invalid("blocks of it are missing or damaged"));
    }
    Ok(state)
}

/// None: the rest of the next change is in later blocks.
fn take_change(unread: &mut BytesMut) -> io::Result<Option<Change>> {
    let Some((length, rest)) = unread.split_first_chunk() else { return Ok(None) };
    let length = u32::from_be_bytes(*length) as usize;
    if rest.len() < length {
        return Ok(None);
    }
    unread.advance(size_of::<u32>());
    let form: ChangeProto = decode("change", unread.split_to(length).freeze())?;
    form.change.map(Some).ok_or_else(|| invalid("it has a change of an unknown kind"))
}

fn apply(state: &mut State, change: Change) -> io::Result<()> {
    match change {
        Change::Object(object) => state.insert(Record::Object(object))?,
        Change::Request(request) => state.insert(Record::Request(request))?,
        Change::RemovedObject(key) => drop(state.entries.remove(&crate::key::Key::from(key))),
        Change::RemovedRequest(id) => state.remove_request(&id),
        Change::Head(head) => {
            let State { entries, requests, ages, .. } = std::mem::take(state);
            *state = State { entries, requests, ages, ..State::from_head(head)? };
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
