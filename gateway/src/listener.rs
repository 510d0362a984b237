//! Accepts connections: with TLS 1.3 and the cluster's certificate or one of the operator's, or with plain HTTP on
//! loopback addresses only. Drops callers that stall during the handshake or while they read an answer.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use pvc_identity::{Alpn, ClientAuth, TlsStore};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep};
use tokio_rustls::TlsAcceptor;

use crate::tls_files::TlsFiles;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// A caller that reads nothing of its answer for this long is disconnected.
const WRITE_STALL_MAX: Duration = Duration::from_secs(60);

/// How connections are encrypted.
#[derive(Clone)]
pub enum Encryption {
    /// With the gateway's certificate of the cluster. A renewed certificate is used at once.
    Cluster(Arc<TlsStore>),
    /// With a certificate of the operator.
    Files(Arc<TlsFiles>),
    /// Not at all. The configuration ensures that this is used on loopback addresses only.
    Plain,
}

impl Encryption {
    /// Does the TLS handshake, if TLS is used.
    pub async fn meet(&self, tcp: TcpStream) -> io::Result<Connection> {
        tcp.set_nodelay(true)?;
        let config = match self {
            Self::Cluster(store) => store.server_config(ClientAuth::Optional, Alpn::H2OrHttp11),
            Self::Files(files) => files.config(),
            Self::Plain => return Ok(Connection { io: Guarded::new(Box::new(tcp)), http2: false }),
        };
        let handshake = TlsAcceptor::from(config).accept(tcp);
        let tls = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake)
            .await
            .map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "the handshake took too long"))??;
        let http2 = tls.get_ref().1.alpn_protocol() == Some(b"h2");
        Ok(Connection { io: Guarded::new(Box::new(tls)), http2 })
    }
}

/// An accepted connection.
pub struct Connection {
    pub io: Guarded,
    /// True: HTTP/2 was negotiated. False: HTTP/1.1.
    pub http2: bool,
}

/// Whether the address is a loopback address, so that nothing is sent over a network.
pub fn is_loopback(address: SocketAddr) -> bool {
    address.ip().is_loopback()
}

trait Io: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// The beginning of every HTTP/2 connection. Until the caller has shown whether it uses HTTP/2, the HTTP library has no
/// time limit of its own.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// A connection whose caller must begin to send in time, and must continue to read.
pub struct Guarded {
    io: Box<dyn Io>,
    stalled: Option<Pin<Box<Sleep>>>,
    opening: Option<Opening>,
}

/// The state until the caller has begun a request.
struct Opening {
    /// How many bytes of the preface were read. Nothing else was read.
    seen: usize,
    deadline: Pin<Box<Sleep>>,
}

impl Guarded {
    fn new(io: Box<dyn Io>) -> Self {
        Self { io, stalled: None, opening: None }
    }

    /// Closes the connection unless the caller begins to send within this time.
    pub fn must_begin_within(&mut self, time: Duration) {
        self.opening = Some(Opening { seen: 0, deadline: Box::pin(tokio::time::sleep(time)) });
    }

    fn watch<T>(&mut self, cx: &mut Context<'_>, poll: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if poll.is_ready() {
            self.stalled = None;
            return poll;
        }
        let deadline = || Box::pin(tokio::time::sleep_until(Instant::now() + WRITE_STALL_MAX));
        let stalled = self.stalled.get_or_insert_with(deadline);
        match stalled.as_mut().poll(cx) {
            Poll::Ready(()) => {
                Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the caller does not read")))
            }
            Poll::Pending => Poll::Pending,
        }
    }
}

impl AsyncRead for Guarded {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = Pin::new(&mut self.io).poll_read(cx, buf);
        let Some(opening) = &mut self.opening else { return read };
        if read.is_pending() {
            return match opening.deadline.as_mut().poll(cx) {
                Poll::Ready(()) => {
                    Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the caller says nothing")))
                }
                Poll::Pending => Poll::Pending,
            };
        }
        let new = &buf.filled()[before..];
        opening.seen += new.len();
        if opening.seen >= PREFACE.len() || !PREFACE[..opening.seen].ends_with(new) {
            self.opening = None;
        }
        read
    }
}

impl AsyncWrite for Guarded {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.io).poll_write(cx, buf);
        self.watch(cx, poll)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let poll = Pin::new(&mut self.io).poll_flush(cx);
        self.watch(cx, poll)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let poll = Pin::new(&mut self.io).poll_shutdown(cx);
        self.watch(cx, poll)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_caller_that_does_not_read_is_cut() {
        let (ours, _theirs) = tokio::io::duplex(16);
        let mut guarded = Guarded::new(Box::new(ours));
        let started = Instant::now();
        let error = guarded.write_all(&[0; 64]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert_eq!(started.elapsed().as_secs(), WRITE_STALL_MAX.as_secs());
    }
}
