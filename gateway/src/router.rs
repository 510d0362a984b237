//! Maps paths to handlers. All routes that are written by hand are here. The transcoder handles every other path.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post, put};
use http::header::{
    ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_TYPE, HeaderName, HeaderValue, USER_AGENT, X_CONTENT_TYPE_OPTIONS,
};
use http::{Method, Uri};
use pvc_client::Coordinators;
use pvc_identity::Crowd;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tower_http::compression::predicate::{NotForContentType, SizeAbove};
use tower_http::compression::{CompressionLayer, CompressionLevel, Predicate as _};

use crate::console;
use crate::failure::Failure;
use crate::lists::ListQueue;
use crate::metrics::Metrics;
use crate::rest;
use crate::server::Peer;
use crate::upstream::{CALLER, Upstream};
use crate::{config, download, pages, ready, session, socket, token, upload};

/// The limits of one gateway. Requests beyond them are refused with 413 or 503, never queued.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    pub body_bytes: usize,
    /// Running requests, not counting streams and consoles.
    pub requests: usize,
    /// Running requests of one address.
    pub requests_per_address: usize,
    /// Streams and consoles.
    pub streams: usize,
    /// How long a request's body may take to arrive.
    pub body_timeout: Duration,
    /// How long coordinators may take to answer.
    pub answer_timeout: Duration,
    /// An event stream gets a comment line after this time without an event.
    pub keep_alive: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            body_bytes: 1 << 20,
            requests: 512,
            requests_per_address: 128,
            streams: 1024,
            body_timeout: Duration::from_secs(20),
            answer_timeout: Duration::from_secs(30),
            keep_alive: Duration::from_secs(15),
        }
    }
}

/// What every request needs. Clones share it.
#[derive(Clone)]
pub struct Gateway {
    pub(crate) upstream: Upstream,
    pub(crate) limits: Limits,
    pub(crate) requests: Arc<Semaphore>,
    pub(crate) askers: Arc<Crowd>,
    pub(crate) lists: Arc<ListQueue>,
    pub(crate) streams: Arc<Semaphore>,
    pub(crate) uploads: Arc<Semaphore>,
    /// Ends streams and consoles when the gateway stops, because they have no end of their own.
    pub(crate) shutdown: CancellationToken,
    pub(crate) metrics: Metrics,
    webui: Arc<Path>,
}

impl Gateway {
    pub fn new(
        coordinators: Coordinators,
        limits: Limits,
        metrics: Metrics,
        shutdown: CancellationToken,
    ) -> Self {
        let upstream = Upstream::new(coordinators, metrics.clone());
        Self {
            upstream,
            limits,
            requests: Arc::new(Semaphore::new(limits.requests)),
            askers: Crowd::new(limits.requests_per_address),
            lists: Arc::default(),
            streams: Arc::new(Semaphore::new(limits.streams)),
            uploads: Arc::new(Semaphore::new(upload::UPLOADS_MAX)),
            shutdown,
            metrics,
            webui: Path::new(config::WEBUI).into(),
        }
    }

    /// Serves the web interface from another folder.
    pub fn with_webui(self, folder: PathBuf) -> Self {
        Self { webui: folder.into(), ..self }
    }
}

/// The routes written by hand: the path, and the API method that it serves, if any. A method
/// without an HTTP rule must be here.
pub const HAND_WRITTEN: &[(&str, Option<&str>)] = &[
    ("/healthz", None),
    (ready::PATH, None),
    ("/api/v1/openapi.json", None),
    (session::PATH, Some("pvc.v1.UserService.SignIn")),
    (session::PATH, Some("pvc.v1.UserService.SignOut")),
    (session::PATH, Some("pvc.v1.ProviderService.GetSignInOptions")),
    (session::PATH, Some("pvc.v1.ProviderService.FinishOidcSignIn")),
    (session::OIDC_PATH, Some("pvc.v1.ProviderService.BeginOidcSignIn")),
    (console::PATH, Some("pvc.v1.VmService.Console")),
    (console::SCREEN_PATH, Some("pvc.v1.VmService.Screen")),
    (upload::PATH, Some("pvc.v1.VolumeService.StreamVolumeUpload")),
];

/// The whole HTTP service.
pub fn build(gateway: Gateway) -> Router {
    let worthwhile = SizeAbove::new(1024).and(NotForContentType::const_new("font/"));
    Router::new()
        .route("/healthz", get(|| async { "ok\n" }))
        .route(ready::PATH, get(ready::answer))
        .route("/api/v1/openapi.json", get(openapi))
        .route(console::PATH, get(console::console))
        .route(console::SCREEN_PATH, get(console::screen))
        .route(session::PATH, post(session::begin).delete(session::end).get(session::options))
        .route(session::OIDC_PATH, post(session::begin_oidc))
        .route(upload::PATH, put(upload::upload).get(download::download).fallback(method_or_page))
        .route(download::EXPORT_PATH, get(download::export_file).fallback(method_or_page))
        .route(crate::backup_file::PATH, get(crate::backup_file::download).fallback(method_or_page))
        .fallback(method_or_page)
        .method_not_allowed_fallback(no_such_method)
        .layer(CompressionLayer::new().quality(CompressionLevel::Precise(3)).compress_when(worthwhile))
        .layer(middleware::map_request(always_accept_identity))
        .layer(middleware::from_fn_with_state(gateway.metrics.clone(), note_access))
        .with_state(gateway)
}

/// The compression layer would carry out a request that refuses all our encodings, and then answer 406.
async fn always_accept_identity(mut request: Request) -> Request {
    let may_refuse = |value: &HeaderValue| {
        let codings = value.to_str().unwrap_or_default().to_ascii_lowercase();
        (codings.contains("identity") || codings.contains('*')) && codings.contains("q=0")
    };
    if request.headers().get_all(ACCEPT_ENCODING).iter().any(may_refuse) {
        request.headers_mut().remove(ACCEPT_ENCODING);
    }
    request
}

async fn method_or_page(gateway: State<Gateway>, request: Request) -> Response {
    // Prometheus must get an error at the wrong port, not a page.
    let path = request.uri().path();
    if path.starts_with("/api/") && socket::is_wanted(&request) {
        return socket::stream(&gateway, request).await;
    }
    if path.starts_with("/api/")
        || path == "/metrics"
        || !matches!(*request.method(), Method::GET | Method::HEAD)
    {
        return rest::handle(gateway, request).await;
    }
    pages::serve(&gateway.webui, request).await
}

async fn openapi() -> Response {
    ([(CONTENT_TYPE, "application/json")], pvc_proto::rest::OPENAPI).into_response()
}

async fn no_such_method(method: Method, uri: Uri, State(_): State<Gateway>) -> Failure {
    Failure::no_route(&method, uri.path())
}

/// Writes one log line per request, when its answer begins, and updates the metrics. The log contains only the public
/// part of a token, and no query.
async fn note_access(State(metrics): State<Metrics>, request: Request, next: Next) -> Response {
    let started = Instant::now();
    let method = request.method().clone();
    let path = request.uri().path().to_owned();
    let peer = request.extensions().get::<Peer>().map(|peer| peer.0.to_string()).unwrap_or_default();
    let token = token::of_websocket(request.headers()).unwrap_or_default();
    let agent = request
        .headers()
        .get(USER_AGENT)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default()
        .to_owned();

    let mut response = CALLER.scope(caller(&request), next.run(request)).await;
    let (status, took) = (response.status(), started.elapsed());
    metrics.answered(&method, status, took);
    let headers = response.headers_mut();
    headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    let request_id = headers.get(IDEMPOTENCY_KEY).and_then(|value| value.to_str().ok()).unwrap_or_default();
    tracing::info!(
        target: "access",
        peer, token = token::public_part(&token), %method, path,
        status = status.as_u16(),
        ms = took.as_millis() as u64,
        request_id, agent,
    );
    response
}

/// Only a reverse proxy on this host may name another address. It appends the one that it has seen.
fn caller(request: &Request) -> Option<std::net::IpAddr> {
    let peer = request.extensions().get::<Peer>()?.0.ip().to_canonical();
    let header =
        request.headers().get_all("x-forwarded-for").iter().next_back().filter(|_| peer.is_loopback());
    header.and_then(|header| header.to_str().ok()?.rsplit(',').next()?.trim().parse().ok()).or(Some(peer))
}

/// The request ID of a change. It comes from the caller or is created here, and is returned in the answer.
pub const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
