//! Asks an NBD server for the extents of an export: those with data, or those in one of QEMU's bitmaps.

use std::io::{self, ErrorKind};
use std::path::Path;

use bytes::{Buf as _, BufMut as _};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

use super::{Allocation, nbd};

const OPTION_STRUCTURED_REPLY: u32 = 8;
const OPTION_SET_META_CONTEXT: u32 = 10;
const ACK: u32 = 1;
const META_CONTEXT: u32 = 4;
const BLOCK_STATUS: u16 = 7;
const REPLY_MAGIC: u32 = 0x668e_33ef;
const REPLY_DONE: u16 = 1;
const REPLY_BLOCK_STATUS: u16 = 5;
const REPLY_BYTES_MAX: u32 = 16 << 20;
/// The guest's writes to this much of its disk wait for the answer.
const STEP_BYTES: u64 = 1 << 30;

#[derive(Clone, Copy)]
pub enum Extents<'a> {
    Data,
    /// With the bitmap's context.
    Dirty(&'a str),
}

async fn content(socket: &mut UnixStream) -> io::Result<Vec<u8>> {
    let length =
        Some(socket.read_u32().await?).filter(|it| *it <= REPLY_BYTES_MAX).ok_or(ErrorKind::InvalidData)?;
    let mut content = vec![0; length as usize];
    socket.read_exact(&mut content).await.map(|_| content)
}

/// Returns the number of contexts that the server has granted.
async fn negotiate(socket: &mut UnixStream, option: u32, data: &[u8]) -> io::Result<usize> {
    nbd::send_option(socket, option, data).await?;
    for granted in 0..2 {
        // Magic, the option, and the reply's type.
        let (kind, _) = (socket.read_u128().await? as u32, content(socket).await?);
        match kind {
            ACK => return Ok(granted),
            META_CONTEXT => {}
            _ => break,
        }
    }
    Err(ErrorKind::Unsupported.into())
}

pub async fn list(path: &Path, export: &str, wanted: Extents<'_>) -> io::Result<Allocation> {
    let (context, is_wanted): (&str, fn(u32) -> bool) = match wanted {
        Extents::Data => ("base:allocation", |flags| flags & 2 == 0),
        Extents::Dirty(context) => (context, |flags| flags & 1 == 1),
    };
    let mut socket = nbd::greet(path).await?;
    negotiate(&mut socket, OPTION_STRUCTURED_REPLY, &[]).await?;
    let mut query = Vec::new();
    query.put_u32(export.len() as u32);
    query.put_slice(export.as_bytes());
    query.put_u32(1);
    query.put_u32(context.len() as u32);
    query.put_slice(context.as_bytes());
    if negotiate(&mut socket, OPTION_SET_META_CONTEXT, &query).await? == 0 {
        return Err(io::Error::other(format!("the server does not have {context}")));
    }
    let size = nbd::choose(&mut socket, export).await?;
    let (mut found, mut offset) = (Allocation::empty(size), 0);
    while offset < size {
        socket
            .write_all(&nbd::request(BLOCK_STATUS, 0, offset, (size - offset).min(STEP_BYTES) as usize)?)
            .await?;
        let header = (socket.read_u32().await?, socket.read_u16().await?, socket.read_u16().await?);
        let (_cookie, extents, before) = (socket.read_u64().await?, content(&mut socket).await?, offset);
        if header != (REPLY_MAGIC, REPLY_DONE, REPLY_BLOCK_STATUS) {
            return Err(io::Error::other("the server does not list the extents"));
        }
        let mut extents = extents.get(4..).unwrap_or_default();
        while extents.len() >= 8 {
            let length = u64::from(extents.get_u32());
            let flags = extents.get_u32();
            if is_wanted(flags) {
                found.mark(offset, length);
            }
            offset += length;
        }
        if offset == before {
            return Err(ErrorKind::InvalidData.into());
        }
    }
    Ok(found)
}
