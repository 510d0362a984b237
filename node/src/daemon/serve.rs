//! The daemon's only port, with TLS and HTTP/2. It serves the routes that it is given, and stops within a bounded time.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use axum::Router;
use axum::routing::get;
use pvc_client::ServerConnection;
use pvc_identity::{Alpn, ClientAuth, ListenerOptions, TlsConnection, TlsListener, TlsStore};
use pvc_proto::internal::v1::host_service_server::HostServiceServer;
use sd_notify::NotifyState;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::transport::Server;

use super::host_auth::{self, KnownCoordinators};
use super::host_service::HostCalls;
use super::metrics::Gauges;
use super::threads::Threads;

/// How long to wait for a port that an earlier daemon still uses.
const BIND_PATIENCE: Duration = Duration::from_secs(10);
/// How long running calls may take to finish when the daemon stops.
const DRAIN: Duration = Duration::from_secs(5);
/// A caller that does not answer for longer than this counts as gone.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// The default HTTP/2 window of 1 MiB is just too small for a piece of an upload, which would wait a round trip for more.
const WINDOW_BYTES: u32 = 2 << 20;
/// A connection is closed when this many calls were cancelled before the server saw them. Clients of a busy server cancel many.
const CANCELLED_CALLS_MAX: usize = 256;

/// The services of every node.
pub fn common(host: HostCalls) -> Routes {
    let (reporter, health) = tonic_health::server::health_reporter();
    // A daemon that answers is healthy. Whether the cluster has a leader is part of the cluster's status.
    drop(reporter);
    let routes = Routes::new(health).add_service(HostServiceServer::new(host));
    // Many tools, grpcio's own among them, know only the older protocol.
    match (reflection().build_v1(), reflection().build_v1alpha()) {
        (Ok(v1), Ok(v1alpha)) => routes.add_service(v1).add_service(v1alpha),
        (Err(error), _) | (_, Err(error)) => {
            tracing::error!(%error, "gRPC reflection is not served");
            routes
        }
    }
}

fn reflection() -> tonic_reflection::server::Builder<'static> {
    tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(pvc_proto::DESCRIPTORS)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        // The details of errors, such as google.rpc.ErrorInfo. No .proto file of PVC imports them.
        .register_encoded_file_descriptor_set(tonic_types::pb::FILE_DESCRIPTOR_SET)
}

/// Adds `/metrics`.
pub fn with_metrics(routes: Routes, gauges: Gauges) -> Router {
    routes.into_axum_router().route("/metrics", get(move || std::future::ready(gauges.text())))
}

/// All services of a hypervisor, behind its auth layer.
pub fn host_router(host: HostCalls, gauges: Gauges, known: KnownCoordinators, cluster_id: String) -> Router {
    host_auth::guard(with_metrics(common(host), gauges), known, &cluster_id)
}

/// A running server.
pub struct Serving {
    tasks: JoinSet<()>,
}

/// Listens and serves until `stop`.
pub async fn start(
    address: SocketAddr,
    tls: Arc<TlsStore>,
    router: Router,
    threads: Threads,
    stop: CancellationToken,
) -> anyhow::Result<Serving> {
    let options = ListenerOptions::new(ClientAuth::Optional, Alpn::Daemon);
    let since = tokio::time::Instant::now();
    let mut listener = loop {
        match threads.listener.spawn(TlsListener::bind(address, tls.clone(), options.clone())).await? {
            Ok(listener) => break listener,
            Err(error) if since.elapsed() > BIND_PATIENCE => {
                return Err(error).with_context(|| format!("could not listen on {address}"));
            }
            Err(error) => {
                tracing::warn!(%address, %error, "can't listen yet; trying again");
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
        }
    };
    tracing::info!(%address, "listening");
    let mut tasks = JoinSet::new();
    let servers = threads.servers().map(|runtime| {
        // The listener limits the number of connections.
        let (sender, connections) = mpsc::unbounded_channel();
        tasks.spawn_on(serve(connections, router.clone(), stop.clone()), runtime);
        sender
    });
    let distribute = async move {
        while let Some(Ok(connection)) = stop.run_until_cancelled(listener.accept()).await {
            drop(servers[Threads::server_of(&connection)].send(connection));
        }
    };
    tasks.spawn_on(distribute, &threads.listener);
    Ok(Serving { tasks })
}

async fn serve(connections: mpsc::UnboundedReceiver<TlsConnection>, router: Router, stop: CancellationToken) {
    let incoming = UnboundedReceiverStream::new(connections).filter_map(|mut connection| {
        let moved =
            connection.move_here().inspect_err(|error| tracing::warn!(%error, "closed a new connection"));
        moved.ok().map(|()| std::io::Result::Ok(ServerConnection(connection)))
    });
    let server = Server::builder()
        .accept_http1(true)
        .max_frame_size(pvc_client::FRAME_BYTES_MAX)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .http2_max_pending_accept_reset_streams(Some(CANCELLED_CALLS_MAX))
        .http2_keepalive_interval(Some(KEEP_ALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEP_ALIVE_TIMEOUT))
        .add_routes(router.into())
        .serve_with_incoming_shutdown(incoming, stop.cancelled_owned());
    if let Err(error) = server.await {
        tracing::error!(%error, "the server has ended");
    }
}

/// Also serves on the floating address while this host has it.
pub async fn floating(
    mut shown: watch::Receiver<Option<IpAddr>>,
    own: SocketAddr,
    tls: Arc<TlsStore>,
    router: Router,
    threads: Threads,
    stop: CancellationToken,
) {
    loop {
        let address = *shown.borrow_and_update();
        let until = stop.child_token();
        let serving = match address.filter(|address| *address != own.ip()) {
            None => None,
            Some(address) => {
                let address = SocketAddr::new(address, own.port());
                let started = start(address, tls.clone(), router.clone(), threads.clone(), until.clone());
                let attempt = async {
                    let started = started.await;
                    if let Err(error) = &started {
                        tracing::error!(%error, "could not serve on the floating address");
                        tokio::time::sleep(BIND_PATIENCE).await;
                    }
                    started
                };
                tokio::select! {
                    started = attempt => match started {
                        Ok(serving) => Some(serving),
                        Err(_) => continue,
                    },
                    // The address may have been removed while the port was waited for.
                    changed = shown.changed() => match changed {
                        Ok(()) => continue,
                        Err(_) => return,
                    },
                }
            }
        };
        let gone = shown.changed().await.is_err();
        until.cancel();
        // Callers that used the removed address can't be answered any more, so don't wait for their calls.
        drop(serving);
        if gone {
            return;
        }
    }
}

impl Serving {
    /// Waits a limited time for running calls.
    pub async fn finish(mut self) {
        let ended = async { while self.tasks.join_next().await.is_some() {} };
        if tokio::time::timeout(DRAIN, ended).await.is_err() {
            tracing::info!("some calls were still running, and were ended");
        }
    }
}

/// Tells systemd that the daemon is ready.
pub fn ready() {
    notify(&[NotifyState::Ready]);
}

/// Shows the daemon's status in systemd.
pub fn status(text: &str) {
    notify(&[NotifyState::Status(text)]);
}

/// Tells systemd that the daemon is stopping.
pub fn stopping() {
    notify(&[NotifyState::Stopping]);
}

/// Tells systemd that stopping takes this much longer.
pub fn not_yet(more: Duration) {
    let micros = u32::try_from(more.as_micros()).unwrap_or(u32::MAX);
    notify(&[NotifyState::ExtendTimeoutUsec(micros)]);
}

fn notify(state: &[NotifyState<'_>]) {
    // Without systemd this does nothing, and that is no error.
    if let Err(error) = sd_notify::notify(state) {
        tracing::debug!(%error, "could not notify systemd");
    }
}

#[cfg(test)]
mod tests {
    use tonic_reflection::pb::v1::ServerReflectionRequest;
    use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
    use tonic_reflection::pb::v1::server_reflection_request::MessageRequest::{
        FileByFilename, FileContainingSymbol,
    };

    #[tokio::test]
    async fn reflection_has_the_details_of_errors_with_their_imports() {
        let mut client = ServerReflectionClient::new(super::reflection().build_v1().unwrap());
        for query in [
            FileContainingSymbol("google.rpc.ErrorInfo".into()),
            FileByFilename("google/protobuf/duration.proto".into()),
        ] {
            let request = ServerReflectionRequest { host: String::new(), message_request: Some(query) };
            let mut replies =
                client.server_reflection_info(tokio_stream::once(request)).await.unwrap().into_inner();
            assert!(replies.message().await.unwrap().is_some());
        }
    }
}
