//! The server side: verified connections in the form that tonic needs, with the identity of the caller.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use pvc_identity::{PeerIdentity, TlsConnection, TlsListener};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_stream::{Stream, StreamExt};
use tonic::transport::server::Connected;

/// The new limit of open files. It is enough for all callers that a host can serve. It is not higher because
/// child processes inherit it, and some of them reserve memory for each possible file.
const FILES: u64 = 65_536;

/// Raises this process's limit of open files, which is usually 1,024. Each connection needs one.
pub fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    let wanted = limit.maximum.unwrap_or(FILES).min(FILES);
    if limit.current.is_none_or(|current| current >= wanted) {
        return;
    }
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), ..limit }) {
        tracing::warn!(%error, wanted, "the limit of open files can't be raised");
    }
}

/// The caller of a request. Every request has it in its extensions.
#[derive(Clone, Debug)]
pub struct Caller {
    /// None: the caller showed no certificate, and the listener allows this.
    pub peer: Option<PeerIdentity>,
    pub remote_addr: SocketAddr,
}

/// A verified connection.
#[derive(Debug)]
pub struct ServerConnection(pub TlsConnection);

/// Incoming connections for tonic's `serve_with_incoming`.
pub fn incoming(listener: TlsListener) -> impl Stream<Item = io::Result<ServerConnection>> {
    listener.map(|connection| connection.map(ServerConnection))
}

impl Connected for ServerConnection {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        Caller { peer: self.0.peer_identity().cloned(), remote_addr: self.0.remote_addr() }
    }
}

impl AsyncRead for ServerConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for ServerConnection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_files_may_be_open_than_by_custom() {
        let before = getrlimit(Resource::Nofile);
        let low = Rlimit { current: Some(256), ..before };
        setrlimit(Resource::Nofile, low).expect("a lower limit is always taken");
        raise_file_limit();
        let raised = getrlimit(Resource::Nofile).current;
        assert_eq!(raised, Some(before.maximum.unwrap_or(FILES).min(FILES)));
    }
}
