//! A client of the Network Block Device protocol, mostly for a `qemu-nbd` of its own. So librbd and QEMU's parsers of image
//! formats run in another process, which can hang or crash without this daemon.

use std::collections::BTreeSet;
use std::fs::Permissions;
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use bytes::BufMut as _;
use pvc_process::Cmd;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::WHOLE_VOLUME;

const START_TIMEOUT: Duration = Duration::from_secs(120);
/// The server exits when its client leaves. If it is killed instead, Ceph counts its image as open for 30 s.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
const WRITES_IN_FLIGHT: u32 = 8;

const FIXED_NEWSTYLE_NO_ZEROES: u32 = 3;
const OPTION_EXPORT_NAME: u32 = 1;
const REQUEST_MAGIC: u32 = 0x2560_9513;
const REPLY_MAGIC: u32 = 0x6744_6698;
const READ: u16 = 0;
const WRITE: u16 = 1;
const FLUSH: u16 = 3;

pub(super) struct Nbd {
    socket: UnixStream,
    /// Writes and flushes without a reply.
    in_flight: u32,
    sent: u64,
    /// No read request crosses a multiple of this.
    pub read_boundary: Option<u64>,
    /// Its own server, which ends with its error message.
    server: Option<(JoinHandle<String>, DropGuard)>,
}

impl Nbd {
    /// Also returns the size of the image.
    pub async fn start(server: impl FnOnce(&Path) -> Cmd) -> io::Result<(Self, u64)> {
        let private = Permissions::from_mode(0o700);
        let directory = tempfile::Builder::new().prefix("pvc-nbd-").permissions(private).tempdir()?;
        let path = directory.path().join("socket");
        let unused = CancellationToken::new();
        let in_use = unused.clone().drop_guard();
        let mut server = tokio::spawn(serve(server(directory.path()).arg("--socket").arg(&path), unused));
        let connect = async {
            loop {
                // A server that can't open its image closes the socket, and then says why.
                match Nbd::connect(&path, "").await {
                    Ok(connected) => return connected,
                    Err(_) => sleep(Duration::from_millis(20)).await,
                }
            }
        };
        let (nbd, size) = tokio::select! {
            connected = timeout(START_TIMEOUT, connect) => connected?,
            message = &mut server => return Err(io::Error::other(message?)),
        };
        Ok((Nbd { server: Some((server, in_use)), ..nbd }, size))
    }

    pub async fn connect(path: &Path, export: &str) -> io::Result<(Self, u64)> {
        let mut socket = greet(path).await?;
        let size = choose(&mut socket, export).await?;
        Ok((Nbd { socket, in_flight: 0, sent: 0, read_boundary: None, server: None }, size))
    }

    pub async fn read(&mut self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        self.drain_to(0).await?;
        let (step, end) = (self.read_boundary.unwrap_or(u64::MAX), offset + length as u64);
        let end_of = |start: u64| end.min((start / step + 1).saturating_mul(step));
        let mut starts: BTreeSet<u64> =
            std::iter::successors(Some(offset), |start| Some(end_of(*start)).filter(|next| *next < end))
                .collect();
        let requests =
            starts.iter().map(|start| request(READ, *start, *start, (end_of(*start) - start) as usize));
        self.socket.write_all(&requests.collect::<io::Result<Vec<_>>>()?.concat()).await?;
        let mut data = vec![0; length];
        // Replies come in any order.
        while !starts.is_empty() {
            let cookie = self.reply().await?;
            let start = starts.take(&cookie).ok_or(ErrorKind::InvalidData)?;
            self.socket
                .read_exact(&mut data[(start - offset) as usize..(end_of(start) - offset) as usize])
                .await?;
        }
        Ok(data)
    }

    pub async fn write(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.drain_to(WRITES_IN_FLIGHT - 1).await?;
        self.send(WRITE, offset, data.len()).await?;
        self.socket.write_all(data).await
    }

    pub async fn flush(&mut self) -> io::Result<()> {
        self.drain_to(0).await?;
        self.send(FLUSH, 0, 0).await?;
        self.drain_to(0).await
    }

    pub async fn close(self) {
        drop(self.socket);
        if let Some((server, in_use)) = self.server {
            drop(in_use);
            drop(server.await);
        }
    }

    async fn send(&mut self, command: u16, offset: u64, length: usize) -> io::Result<()> {
        self.sent += 1;
        self.in_flight += 1;
        self.socket.write_all(&request(command, self.sent, offset, length)?).await
    }

    async fn drain_to(&mut self, in_flight: u32) -> io::Result<()> {
        while self.in_flight > in_flight {
            self.reply().await?;
            self.in_flight -= 1;
        }
        Ok(())
    }

    /// Returns the cookie of its request.
    async fn reply(&mut self) -> io::Result<u64> {
        // Magic, error number, and the cookie.
        let reply = self.socket.read_u128().await?;
        match ((reply >> 96) as u32, (reply >> 64) as i32) {
            (REPLY_MAGIC, 0) => Ok(reply as u64),
            (REPLY_MAGIC, error) => Err(io::Error::from_raw_os_error(error)),
            _ => Err(ErrorKind::InvalidData.into()),
        }
    }
}

async fn serve(cmd: Cmd, unused: CancellationToken) -> String {
    let overdue = async {
        unused.cancelled().await;
        sleep(EXIT_TIMEOUT).await;
    };
    tokio::select! {
        ended = cmd.run(WHOLE_VOLUME) => match ended {
            Ok(_) => "the NBD server has exited".to_owned(),
            Err(error) => error.tail().lines().last().map_or_else(|| error.to_string(), str::to_owned),
        },
        () = overdue => String::new(),
    }
}

pub(super) fn request(command: u16, cookie: u64, offset: u64, length: usize) -> io::Result<Vec<u8>> {
    let mut request = Vec::with_capacity(28);
    request.put_u32(REQUEST_MAGIC);
    request.put_u16(0);
    request.put_u16(command);
    request.put_u64(cookie);
    request.put_u64(offset);
    request.put_u32(u32::try_from(length).map_err(io::Error::other)?);
    Ok(request)
}

pub(super) async fn greet(path: &Path) -> io::Result<UnixStream> {
    let mut socket = UnixStream::connect(path).await?;
    let mut greeting = [0; 18];
    socket.read_exact(&mut greeting).await?;
    if !greeting.starts_with(b"NBDMAGICIHAVEOPT") {
        return Err(ErrorKind::InvalidData.into());
    }
    socket.write_u32(FIXED_NEWSTYLE_NO_ZEROES).await.map(|()| socket)
}

pub(super) async fn send_option(socket: &mut UnixStream, option: u32, data: &[u8]) -> io::Result<()> {
    socket
        .write_all(
            &[&b"IHAVEOPT"[..], &option.to_be_bytes(), &(data.len() as u32).to_be_bytes(), data].concat(),
        )
        .await
}

/// Ends the handshake, and returns the export's size.
pub(super) async fn choose(socket: &mut UnixStream, export: &str) -> io::Result<u64> {
    send_option(socket, OPTION_EXPORT_NAME, export.as_bytes()).await?;
    let (size, _flags) = (socket.read_u64().await?, socket.read_u16().await?);
    Ok(size)
}
