//! Format 1 of the state database: one sled record for each object and request. Releases up to 0.2.0 read only this.
//! It is never changed in place, because sled does not sync the files in which it keeps large records.

use std::io;

use prost::Message;

use crate::codec::{ObjectProto, Record, RequestProto, StateHeadProto, decode};
use crate::key::Key;
use crate::state::{State, object_form, request_form};

use super::state::{free_replaced_pages, invalid};

const HEAD: &[u8] = b"m";
const OBJECT: u8 = b'o';
const REQUEST: u8 = b'r';
/// sled keeps a whole batch in memory, with a copy of each record's page.
const BATCH_BYTES: usize = 1 << 20;
const PAGE_COPY_BYTES: usize = 1 << 10;

fn object_key(key: &Key) -> Vec<u8> {
    [&[OBJECT], key.collection.as_bytes(), &[0], key.name.as_bytes()].concat()
}

fn request_key(id: &str) -> Vec<u8> {
    [&[REQUEST], id.as_bytes()].concat()
}

/// The head of the state, preceded by the expected number of records.
fn head_value(state: &State) -> Vec<u8> {
    let mut bytes = ((state.entries.len() + state.requests.len()) as u64).to_be_bytes().to_vec();
    bytes.extend_from_slice(&state.head().encode_to_vec());
    bytes
}

/// Writes `state` into an empty database.
pub(super) fn write(db: &sled::Db, state: &State) -> io::Result<()> {
    let objects =
        state.entries.iter().map(|(key, entry)| (object_key(key), object_form(key, entry).encode_to_vec()));
    let requests =
        state.requests.iter().map(|(id, known)| (request_key(id), request_form(id, known).encode_to_vec()));
    let mut batch = sled::Batch::default();
    let mut bytes = 0;
    for (key, value) in objects.chain(requests) {
        bytes += key.len() + value.len() + PAGE_COPY_BYTES;
        batch.insert(key, value);
        if bytes >= BATCH_BYTES {
            db.apply_batch(std::mem::take(&mut batch))?;
            bytes = 0;
            free_replaced_pages();
        }
    }
    batch.insert(HEAD, head_value(state));
    db.apply_batch(batch)?;
    db.flush()?;
    Ok(())
}

pub(super) fn load(db: &sled::Db) -> io::Result<State> {
    let head = db.get(HEAD)?.ok_or_else(|| invalid("its header is missing"))?;
    let (count, head) = head.split_first_chunk().ok_or_else(|| invalid("its header is incomplete"))?;
    let mut state = State::from_head(decode::<StateHeadProto>("state head", head)?)?;
    let mut records = 0;
    for item in db.iter() {
        let (key, value) = item?;
        let record = match key.first() {
            Some(&OBJECT) => Record::Object(decode::<ObjectProto>("object", &value[..])?),
            Some(&REQUEST) => Record::Request(decode::<RequestProto>("request", &value[..])?),
            _ => continue,
        };
        state.insert(record)?;
        records += 1;
    }
    if records != u64::from_be_bytes(*count) {
        return Err(invalid("records are missing from it"));
    }
    Ok(state)
}
