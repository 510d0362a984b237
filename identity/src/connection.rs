//! A verified TLS connection and the identity of the peer.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use rustls::AlertDescription;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep};
use tokio_rustls::TlsStream;

use crate::crowd::Place;
use crate::peer::PeerIdentity;
use crate::read_ahead::ReadAhead;
use crate::store::{Alpn, TlsStore};

/// The most that is encrypted for one system call. With the default of 64 KiB, a volume's transfer wakes its receiver too often.
const SEND_BYTES_MAX: usize = 512 << 10;

/// A TLS connection whose handshake is complete.
#[derive(Debug)]
pub struct TlsConnection {
    stream: TlsStream<ReadAhead<TcpStream>>,
    peer: Option<PeerIdentity>,
    remote_addr: SocketAddr,
    local_addr: SocketAddr,
    caller: Option<Listening>,
}

/// The additional state of a connection that a server has accepted.
#[derive(Debug)]
struct Listening {
    _place: Place,
    silence_max: Duration,
    heard: Instant,
    deadline: Pin<Box<Sleep>>,
    store: Arc<TlsStore>,
    /// By what the caller was let in: [`TlsStore::trust`].
    trust: u64,
}

impl Listening {
    /// Ready when nothing was received for too long.
    fn poll_silence(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while self.deadline.as_mut().poll(cx).is_ready() {
            let until = self.heard + self.silence_max;
            if until <= Instant::now() {
                return Poll::Ready(());
            }
            // The timer is reset only here and not with each read, because reads are frequent.
            self.deadline.as_mut().reset(until);
        }
        Poll::Pending
    }
}

impl TlsConnection {
    pub(crate) fn new(mut stream: TlsStream<ReadAhead<TcpStream>>) -> io::Result<Self> {
        match &mut stream {
            TlsStream::Client(stream) => stream.get_mut().1.set_buffer_limit(Some(SEND_BYTES_MAX)),
            TlsStream::Server(stream) => stream.get_mut().1.set_buffer_limit(Some(SEND_BYTES_MAX)),
        }
        let (ReadAhead { socket: tcp, .. }, session) = stream.get_ref();
        let (remote_addr, local_addr) = (tcp.peer_addr()?, tcp.local_addr()?);
        // The verifier has already checked the name, so a certificate without one can't get here.
        let peer = match session.peer_certificates().and_then(|chain| chain.first()) {
            Some(leaf) => Some(PeerIdentity::of_certificate(leaf).map_err(io::Error::other)?),
            None => None,
        };
        Ok(Self { stream, peer, remote_addr, local_addr, caller: None })
    }

    /// Counts the connection for the caller's address while it is open, and closes it when nothing is
    /// received for too long. Also closes it when the root that signed the caller's certificate is no longer
    /// trusted. `store` and `trust` are those of the handshake.
    pub(crate) fn of_a_caller(
        mut self,
        place: Place,
        silence_max: Duration,
        (store, trust): (Arc<TlsStore>, u64),
    ) -> Self {
        let heard = Instant::now();
        let deadline = Box::pin(tokio::time::sleep_until(heard + silence_max));
        self.caller = Some(Listening { _place: place, silence_max, heard, deadline, store, trust });
        self
    }

    fn is_trusted_still(&mut self) -> bool {
        let (Some(caller), Some(peer)) = (&mut self.caller, &self.peer) else { return true };
        let now = caller.store.trust();
        if now != caller.trust {
            let leaf = self.stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
            if !leaf.is_some_and(|leaf| caller.store.trusts(peer, leaf)) {
                return false;
            }
            caller.trust = now;
        }
        true
    }

    /// The peer's identity. `None` only for a caller without a certificate, where that is allowed.
    pub fn peer_identity(&self) -> Option<&PeerIdentity> {
        self.peer.as_ref()
    }

    pub fn remote_addr(&self) -> SocketAddr {
        self.remote_addr
    }

    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// The negotiated protocol, such as `h2`.
    pub fn alpn(&self) -> Option<&[u8]> {
        self.stream.get_ref().1.alpn_protocol()
    }

    /// Whether both sides have agreed on the preferred protocol of `alpn`.
    pub fn speaks(&self, alpn: Alpn) -> bool {
        self.alpn() == alpn.protocols().first().map(Vec::as_slice)
    }

    /// Moves the connection from the runtime that has accepted it to the calling one.
    pub fn move_here(&mut self) -> io::Result<()> {
        let tcp = &mut self.stream.get_mut().0.socket;
        *tcp = TcpStream::from_std(tcp.as_fd().try_clone_to_owned()?.into())?;
        if let Some(caller) = &mut self.caller {
            caller.deadline = Box::pin(tokio::time::sleep_until(caller.deadline.deadline()));
        }
        Ok(())
    }
}

impl AsFd for TlsConnection {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.get_ref().0.socket.as_fd()
    }
}

/// In TLS 1.3 a caller whose certificate is refused learns it when it first reads.
fn not_taken(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(rustls::Error::AlertReceived(AlertDescription::UnknownCA | AlertDescription::DecryptError)) => {
            let text = format!(
                "the other side does not accept our certificate ({error}): it belongs to another cluster, or \
                 the cluster's CA was replaced. An administrator can create a new one: pvc certificate \
                 create NAME --out FOLDER"
            );
            io::Error::new(io::ErrorKind::PermissionDenied, text)
        }
        _ => error,
    }
}

impl AsyncRead for TlsConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.is_trusted_still() {
            let error = "the root that has signed the caller's certificate is no longer trusted";
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::PermissionDenied, error)));
        }
        let read = Pin::new(&mut self.stream).poll_read(cx, buf);
        let Some(caller) = &mut self.caller else { return read.map_err(not_taken) };
        if read.is_ready() {
            caller.heard = Instant::now();
        } else if caller.poll_silence(cx).is_ready() {
            let error = io::Error::new(io::ErrorKind::TimedOut, "the caller has said nothing for too long");
            return Poll::Ready(Err(error));
        }
        read
    }
}

impl AsyncWrite for TlsConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<Result<usize, io::Error>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<Result<usize, io::Error>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), io::Error>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), io::Error>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
