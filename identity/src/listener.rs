//! Accepts TCP connections, performs their TLS handshakes in parallel, and returns only verified connections.
//! A slow or silent caller does not delay others. Excess connections wait in the kernel's backlog, and not in
//! this process's memory.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_stream::Stream;

use crate::connection::TlsConnection;
use crate::crowd::Crowd;
use crate::read_ahead::ReadAhead;
use crate::store::{Alpn, ClientAuth, TlsStore};
use crate::verify::VerifyError;

/// The pause after the kernel has refused an accept, for example because there are no more file descriptors.
/// It prevents a busy loop.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug, Clone)]
pub struct ListenerOptions {
    pub client_auth: ClientAuth,
    pub alpn: Alpn,
    /// The time limit for a handshake.
    pub handshake_timeout: Duration,
    /// How many handshakes may be in progress at the same time. Also how many verified connections may wait
    /// to be accepted.
    pub pending_max: usize,
    /// How many connections one address may have open. Further ones are closed at once.
    pub per_address_max: usize,
    /// A connection is closed if nothing is received for longer than this. Callers that only receive data
    /// still answer pings.
    pub silence_max: Duration,
}

impl ListenerOptions {
    /// For gRPC between members of the cluster. With these limits, a single address can't use up the
    /// handshakes or the file descriptors.
    pub fn new(client_auth: ClientAuth, alpn: Alpn) -> Self {
        Self {
            client_auth,
            alpn,
            handshake_timeout: Duration::from_secs(5),
            pending_max: 1024,
            per_address_max: 512,
            silence_max: Duration::from_secs(60),
        }
    }
}

/// A listening socket that returns verified connections, through [`TlsListener::accept`] or as the `Stream`
/// that tonic's `serve_with_incoming` needs. Dropping it closes the socket and cancels handshakes in
/// progress. Connections that were already returned stay open.
#[derive(Debug)]
pub struct TlsListener {
    local_addr: SocketAddr,
    ready: mpsc::Receiver<TlsConnection>,
    _accepting: JoinSet<()>,
}

impl TlsListener {
    /// Listens on `addr`. Must be called within a tokio runtime.
    pub async fn bind(addr: SocketAddr, store: Arc<TlsStore>, options: ListenerOptions) -> io::Result<Self> {
        Self::new(TcpListener::bind(addr).await?, store, options)
    }

    /// Uses a socket that is already listening.
    pub fn new(listener: TcpListener, store: Arc<TlsStore>, options: ListenerOptions) -> io::Result<Self> {
        let local_addr = listener.local_addr()?;
        let (sender, ready) = mpsc::channel(options.pending_max.max(1));
        let mut accepting = JoinSet::new();
        accepting.spawn(accept_loop(listener, store, options, sender));
        Ok(Self { local_addr, ready, _accepting: accepting })
    }

    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// The next verified connection. Cancel-safe.
    pub async fn accept(&mut self) -> io::Result<TlsConnection> {
        self.ready.recv().await.ok_or_else(closed)
    }
}

impl Stream for TlsListener {
    type Item = io::Result<TlsConnection>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.ready.poll_recv(cx).map(|connection| connection.map(Ok))
    }
}

fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::NotConnected, "the listener has ended")
}

async fn accept_loop(
    listener: TcpListener,
    store: Arc<TlsStore>,
    options: ListenerOptions,
    sender: mpsc::Sender<TlsConnection>,
) {
    let places = Arc::new(Semaphore::new(options.pending_max.max(1)));
    let crowd = Crowd::new(options.per_address_max);
    let mut handshakes = JoinSet::new();
    loop {
        let Ok(place) = Arc::clone(&places).acquire_owned().await else {
            return;
        };
        while handshakes.try_join_next().is_some() {}
        let (tcp, remote) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "could not accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let Some(counted) = crowd.enter(remote.ip()) else {
            tracing::debug!(%remote, "closed a connection: its address has too many");
            continue;
        };
        // The configuration is read for each connection, so that a reload applies to the next caller.
        let trust = store.trust();
        let config = store.server_config(options.client_auth, options.alpn);
        let store = Arc::clone(&store);
        let (sender, timeout, silence_max) = (sender.clone(), options.handshake_timeout, options.silence_max);
        handshakes.spawn(async move {
            let _place = place;
            match tokio::time::timeout(timeout, handshake(TlsAcceptor::from(config), tcp)).await {
                // The receiver is gone only when the listener is being dropped.
                Ok(Ok(connection)) => {
                    drop(sender.send(connection.of_a_caller(counted, silence_max, (store, trust))).await);
                }
                Ok(Err(error)) => match VerifyError::find_in(&error, None) {
                    Some(reason) => tracing::warn!(%remote, %reason, "refused a caller"),
                    None => tracing::debug!(%remote, %error, "a TLS handshake failed"),
                },
                Err(_) => tracing::debug!(%remote, ?timeout, "a TLS handshake took too long"),
            }
        });
    }
}

async fn handshake(acceptor: TlsAcceptor, tcp: TcpStream) -> io::Result<TlsConnection> {
    tcp.set_nodelay(true)?;
    TlsConnection::new(acceptor.accept(ReadAhead::new(tcp)).await?.into())
}
