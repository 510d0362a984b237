//! Serves the disks of a backup read-only over NBD, as the exports "disk0", "disk1" and so on.
//!
//! It has what QEMU needs: NBD_OPT_GO, structured replies, and the context `base:allocation`.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::sync_channel;

use bytes::{Buf as _, BufMut as _};
use parking_lot::Mutex;

use crate::Error;
use crate::served::ServedBackup;
use crate::tree::disk_folder;

const OPTION_BYTES_MAX: u32 = 16 << 10;
const READ_BYTES_MAX: u32 = 32 << 20;
/// QEMU's copy has 16 requests under way, and the guest's must not wait behind them.
const THREADS: usize = 20;
const ALLOCATION: &[u8] = b"base:allocation";

const OPTION_REPLY_MAGIC: u64 = 0x3_e889_0455_65a9;
const REQUEST_MAGIC: u32 = 0x2560_9513;
const REPLY_MAGIC: u32 = 0x668e_33ef;
const FIXED_NEWSTYLE_NO_ZEROES: u16 = 3;
const HAS_FLAGS_READ_ONLY: u16 = 3;
const HOLE_ZERO: u32 = 3;
const CONTEXT: u32 = 1;

mod option {
    pub const GO: u32 = 7;
    pub const STRUCTURED_REPLY: u32 = 8;
    pub const SET_META_CONTEXT: u32 = 10;
    pub const ACK: u32 = 1;
    pub const INFO: u32 = 3;
    pub const META_CONTEXT: u32 = 4;
    pub const UNSUPPORTED: u32 = 1 << 31 | 1;
    pub const UNKNOWN_EXPORT: u32 = 1 << 31 | 6;
}

mod command {
    pub const READ: u16 = 0;
    pub const WRITE: u16 = 1;
    pub const DISCONNECT: u16 = 2;
    pub const BLOCK_STATUS: u16 = 7;
}

mod reply {
    pub const DONE: u16 = 1;
    pub const DATA: u16 = 1;
    pub const BLOCK_STATUS: u16 = 5;
    pub const ERROR: u16 = 1 << 15 | 1;
    pub const EIO: u32 = 5;
    pub const EINVAL: u32 = 22;
}

struct Request {
    command: u16,
    cookie: u64,
    offset: u64,
    length: u32,
}

fn invalid() -> io::Error {
    ErrorKind::InvalidData.into()
}

fn receive<const N: usize>(mut socket: &UnixStream) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    socket.read_exact(&mut bytes).map(|()| bytes)
}

/// Takes a text that follows its length.
fn text<'a>(data: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = data.try_get_u32().ok()?;
    data.split_off(..length as usize)
}

/// Returns the disk that the client has chosen.
fn handshake(mut socket: &UnixStream, sizes: &[u64]) -> io::Result<usize> {
    socket.write_all(&[&b"NBDMAGICIHAVEOPT"[..], &FIXED_NEWSTYLE_NO_ZEROES.to_be_bytes()].concat())?;
    receive::<4>(socket)?;
    let mut is_structured = false;
    loop {
        let header = receive::<16>(socket)?;
        let mut header = header.strip_prefix(b"IHAVEOPT").ok_or_else(invalid)?;
        let (asked, length) = (header.get_u32(), header.get_u32());
        let mut data =
            vec![0; Some(length).filter(|it| *it <= OPTION_BYTES_MAX).ok_or_else(invalid)? as usize];
        socket.read_exact(&mut data)?;
        let mut answer = |kind: u32, content: &[u8]| {
            let mut message = OPTION_REPLY_MAGIC.to_be_bytes().to_vec();
            [asked, kind, content.len() as u32].into_iter().for_each(|number| message.put_u32(number));
            socket.write_all(&[&message, content].concat())
        };
        let mut data = &data[..];
        let name = text(&mut data);
        match (asked, (0..sizes.len()).find(|disk| name == Some(disk_folder(*disk).as_bytes()))) {
            (option::STRUCTURED_REPLY, _) => {
                is_structured = true;
                answer(option::ACK, &[])?;
            }
            (option::SET_META_CONTEXT | option::GO, None) => answer(option::UNKNOWN_EXPORT, &[])?,
            (option::SET_META_CONTEXT, Some(_)) => {
                data.try_get_u32().map_err(|_| invalid())?;
                if std::iter::from_fn(|| text(&mut data)).any(|query| query == ALLOCATION) {
                    answer(option::META_CONTEXT, &[&CONTEXT.to_be_bytes(), ALLOCATION].concat())?;
                }
                answer(option::ACK, &[])?;
            }
            (option::GO, Some(disk)) if is_structured => {
                let export = [&[0, 0][..], &sizes[disk].to_be_bytes(), &HAS_FLAGS_READ_ONLY.to_be_bytes()];
                answer(option::INFO, &export.concat())?;
                return answer(option::ACK, &[]).map(|()| disk);
            }
            _ => answer(option::UNSUPPORTED, &[])?,
        }
    }
}

/// The reply's type, and its content in two parts.
fn answer(
    backup: &ServedBackup,
    disk: usize,
    request: &Request,
    failed: &impl Fn(Error),
) -> (u16, Vec<u8>, Vec<u8>) {
    let refusal = |number: u32| (reply::ERROR, [&number.to_be_bytes()[..], &[0, 0]].concat(), Vec::new());
    let range = request.offset..request.offset.saturating_add(request.length.into());
    let answered = match request.command {
        _ if range.is_empty() || range.end > backup.sizes()[disk] => return refusal(reply::EINVAL),
        command::READ if request.length <= READ_BYTES_MAX => {
            backup.read(disk, range).map(|data| (reply::DATA, request.offset.to_be_bytes().to_vec(), data))
        }
        command::BLOCK_STATUS => backup.extent(disk, range).map(|(length, is_hole)| {
            let numbers = [CONTEXT, length as u32, if is_hole { HOLE_ZERO } else { 0 }];
            (reply::BLOCK_STATUS, numbers.map(u32::to_be_bytes).concat(), Vec::new())
        }),
        _ => return refusal(reply::EINVAL),
    };
    answered.unwrap_or_else(|error| {
        failed(error);
        refusal(reply::EIO)
    })
}

/// Serves one client until it leaves. `failed` gets the errors of the repository.
pub fn serve(backup: &ServedBackup, socket: &UnixStream, failed: impl Fn(Error) + Sync) -> io::Result<()> {
    let disk = handshake(socket, &backup.sizes())?;
    let (requests, queue) = sync_channel::<Request>(THREADS);
    let (queue, replies) = (Mutex::new(queue), Mutex::new(socket));
    let next = || queue.lock().recv().ok();
    let work = || {
        while let Some(request) = next() {
            let (kind, first, second) = answer(backup, disk, &request, &failed);
            let mut header = REPLY_MAGIC.to_be_bytes().to_vec();
            header.put_u16(reply::DONE);
            header.put_u16(kind);
            header.put_u64(request.cookie);
            header.put_u32((first.len() + second.len()) as u32);
            header.extend(first);
            // The reader notices a client that has left.
            let mut socket = replies.lock();
            drop(socket.write_all(&header).and_then(|()| socket.write_all(&second)));
        }
    };
    std::thread::scope(|scope| {
        let requests = requests;
        for _ in 0..THREADS {
            scope.spawn(work);
        }
        loop {
            let header = receive::<28>(socket)?;
            let mut header = header.strip_prefix(&REQUEST_MAGIC.to_be_bytes()).ok_or_else(invalid)?;
            let (_flags, command) = (header.get_u16(), header.get_u16());
            if matches!(command, command::WRITE | command::DISCONNECT) {
                return Ok(());
            }
            let request = Request {
                command,
                cookie: header.get_u64(),
                offset: header.get_u64(),
                length: header.get_u32(),
            };
            requests.send(request).map_err(|_| invalid())?;
        }
    })
}
