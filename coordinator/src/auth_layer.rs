//! The coordinator's authentication layer. Every call passes through it before it reaches a service. It
//! identifies the caller and checks its permissions ([`authz`]). Calls that only the leader can answer are
//! forwarded to the leader, once.
//!
//! What must never happen here:
//! - a call reaches a service without an identified caller
//! - a call is forwarded a second time
//! - a caller's secret is forwarded
//! - a replica that may lag behind refuses a caller permanently, although the caller was admitted
//! - a coordinator that was removed answers a client

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
use axum::{Router, http};
use pvc_identity::PeerIdentity;
use pvc_model::{Command, Name, Timestamp, World};
use pvc_proto::{CALLER_ADDRESS, Method, ServedBy};
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::{Code, Status};
use tonic_types::StatusExt;
use tower::ServiceExt;

use crate::audit::calls::{self, Tap};
use crate::bodies::{in_time, while_valid};
use crate::core::controllers::ACTOR;
use crate::peers::{Line, Peers};
use crate::raft_transport::EXPELLED;
use crate::replay::Replays;
use crate::services::authz::{AuthContext, Credentials, FORWARDED_BY, ON_BEHALF_OF, admit, depends_on_world};
use crate::services::certificate::{CALLER_CERTIFICATE, note_of, note_of_header, refuse_revoked, to_header};
use crate::services::{Caller, Shared};
use crate::status::{self, LEADER_HINT};
use crate::strict;

/// A coordinator that has just started may have been removed while it was off. If other coordinators are up,
/// it learns of that, or finds its leader, within this time.
const UNSURE: Duration = Duration::from_secs(1);
const LOOK_AGAIN: Duration = Duration::from_millis(10);

const SIGN_IN: &str = "/pvc.v1.UserService/SignIn";
pub(crate) const HEARTBEAT: &str = "/pvc.internal.v1.AgentService/Heartbeat";

/// The authentication layer for one coordinator's routes.
#[derive(Clone)]
pub struct AuthLayer(Arc<Inner>);

struct Inner {
    shared: Shared,
    peers: Peers,
    opened: Instant,
    replays: Replays,
    /// Set when this node is no longer a coordinator: the reason.
    expelled: Option<watch::Receiver<Option<String>>>,
}

impl AuthLayer {
    /// `peers` has the connections over which calls are forwarded to the leader.
    pub fn new(shared: Shared, peers: Peers) -> Self {
        AuthLayer(Arc::new(Inner {
            shared,
            peers,
            opened: Instant::now(),
            replays: Replays::default(),
            expelled: None,
        }))
    }

    /// From the moment when `expelled` has a reason, clients are sent to other coordinators.
    pub fn until(self, expelled: watch::Receiver<Option<String>>) -> Self {
        let Inner { shared, peers, opened, .. } = &*self.0;
        let (shared, peers, opened) = (shared.clone(), peers.clone(), *opened);
        AuthLayer(Arc::new(Inner {
            shared,
            peers,
            opened,
            replays: Replays::default(),
            expelled: Some(expelled),
        }))
    }

    /// Fails if this coordinator was removed. One that has just started first waits a moment to find out.
    async fn check_own_place(&self) -> Result<(), Status> {
        let Some(expelled) = &self.0.expelled else { return Ok(()) };
        let is_expelled = || expelled.borrow().is_some();
        let store = self.0.shared.core.store();
        while !is_expelled() && !store.in_contact() && self.0.opened.elapsed() < UNSURE {
            tokio::time::sleep(LOOK_AGAIN).await;
        }
        if is_expelled() { Err(self.no_coordinator()) } else { Ok(()) }
    }

    /// A refusal that makes clients try the next coordinator.
    fn no_coordinator(&self) -> Status {
        let node = &self.0.shared.node;
        status::unreachable(
            &format!("node/{node}"),
            &format!("node {node} is no longer a coordinator; call another one"),
        )
    }

    /// Protects all routes in `router` with this layer.
    pub fn guard(self, router: Router) -> Router {
        router.layer(from_fn_with_state(self, pass))
    }

    fn admit(&self, world: &World, path: &str, credentials: &Credentials<'_>) -> Result<Caller, Status> {
        let shared = &self.0.shared;
        let now = Timestamp(shared.core.environment().wall_now_ms());
        admit(AuthContext { world, cluster_id: &shared.cluster_id, now }, path, credentials)
    }

    /// Checks a caller that this replica does not know, on the newest state. A replica that lags or has lost
    /// its data does not know all members. It must not refuse such a caller permanently, but only send it to
    /// the next coordinator.
    async fn admit_by_newest(&self, shown: Shown) -> Result<Caller, Status> {
        self.0.shared.quorum.require(&self.0.shared)?;
        match self.0.shared.core.linearizable_world().await {
            Ok(world) => self.admit(&world, &shown.path, &shown.credentials()),
            Err(error) => {
                let detail = format!("this coordinator can't identify callers: {error}");
                Err(status::unreachable("cluster", &detail))
            }
        }
    }

    /// On the leader: records the certificate with which a user or a program calls, if it is not recorded
    /// yet. Coordinators can also sign certificates without asking the cluster, and only recorded
    /// certificates can be listed.
    fn note(&self, request: &Request) {
        let core = &self.0.shared.core;
        if core.leading().is_none() {
            return;
        }
        let note = forwarded_certificate(request).or_else(|| peer(request).and_then(note_of));
        let Some(Command::NoteCertificate { certificate, expires }) = note else { return };
        if core.world().certificates().any(|(_, known)| known.serial == certificate.serial) {
            return;
        }
        let core = core.clone();
        tokio::spawn(async move {
            let note = Command::NoteCertificate { certificate, expires };
            if let Err(error) = core.submit(note, ACTOR, None).await {
                tracing::debug!(%error, "could not record a caller's certificate; trying again at its next call");
            }
        });
    }

    /// Forwards a call to the leader in the caller's name. If the leader dies, the call may never be
    /// answered. Therefore the caller is told to repeat the call as soon as the leader changes or is lost.
    async fn forward(&self, caller: &Caller, request: Request) -> Result<Response, Status> {
        let shared = &self.0.shared;
        let mut raft = shared.core.store().status();
        let leading = |status: &raft_store::Status| status.leader.as_ref().map(|leader| leader.id);
        let then = leading(&raft.borrow());
        let leader = shared.leader().filter(|(name, _)| *name != shared.node);
        let (name, address) = leader.ok_or_else(|| status::not_leader(None))?;
        let line = if caller.node().is_some() { Line::Nodes } else { Line::Users };
        let channel = self.0.peers.channel(Some(&name), &address, line);
        let channel =
            channel.map_err(|error| status::unreachable(&format!("node/{name}"), &error.to_string()))?;
        let certificate = peer(&request).and_then(to_header);
        let (mut parts, body) = request.into_parts();
        parts.extensions.clear();
        parts.headers.remove(CALLER_CERTIFICATE);
        if let Some(certificate) = certificate {
            parts.headers.insert(CALLER_CERTIFICATE, certificate);
        }
        parts.headers.remove(header::AUTHORIZATION);
        parts.headers.remove(CALLER_ADDRESS);
        let as_header = |text: &str| {
            HeaderValue::from_bytes(text.as_bytes())
                .map_err(|_| status::internal("an identity that is no header"))
        };
        // A user is named by the session, so that the leader can check that it has not ended.
        let token = caller.token(&shared.core.world()).map(|token| format!("token/{}", token.meta.name));
        parts.headers.insert(ON_BEHALF_OF, as_header(token.as_ref().unwrap_or(&caller.identity))?);
        if let Some(address) = caller.pass.origin.address {
            parts.headers.insert(CALLER_ADDRESS, as_header(&address.to_string())?);
        }
        parts.headers.insert(FORWARDED_BY, as_header(shared.node.as_str())?);
        let request = http::Request::from_parts(parts, tonic::body::Body::new(body));
        tokio::select! {
            response = channel.oneshot(request) => match response {
                Ok(response) if refuses(response.headers(), &shared.node) => Err(self.no_coordinator()),
                Ok(response) => Ok(response.map(Body::new)),
                Err(error) => {
                    let error = pvc_client::with_sources(&error);
                    let detail = format!("the leader, node {name} at {address}, does not answer: {error}");
                    Err(status::unreachable("cluster", &detail))
                }
            },
            _ = raft.wait_for(|now| leading(now) != then) => {
                Err(status::unreachable("cluster", &format!("node {name} is no longer the leader")))
            }
        }
    }
}

/// Whether the leader refuses this node, and not the caller, because this node is no longer a coordinator.
fn refuses(headers: &http::HeaderMap, me: &Name) -> bool {
    let info = Status::from_header_map(headers).and_then(|status| status.get_details_error_info());
    info.is_some_and(|info| {
        let about_me =
            info.metadata.get("subject").and_then(|s| s.strip_prefix("node/")) == Some(me.as_str());
        about_me && matches!(info.reason.as_str(), "node-enrolled" | "on-behalf-of")
    })
}

/// A copy of the caller's credentials, kept while the request waits.
struct Shown {
    path: String,
    peer: Option<PeerIdentity>,
    authorization: Option<String>,
    on_behalf_of: Option<String>,
}

impl Shown {
    fn of(request: &Request) -> Self {
        let shown = credentials(request);
        Shown {
            path: request.uri().path().to_owned(),
            peer: shown.peer.cloned(),
            authorization: shown.authorization.map(str::to_owned),
            on_behalf_of: shown.on_behalf_of.map(str::to_owned),
        }
    }

    fn credentials(&self) -> Credentials<'_> {
        Credentials {
            peer: self.peer.as_ref(),
            authorization: self.authorization.as_deref(),
            on_behalf_of: self.on_behalf_of.as_deref(),
        }
    }
}

/// The certificate of a caller that another coordinator has identified. Call this only for admitted requests:
/// only then is the header from a coordinator.
fn forwarded_certificate(request: &Request) -> Option<Command> {
    let text = |name| request.headers().get(name).and_then(|value| value.to_str().ok());
    text(ON_BEHALF_OF).and(text(CALLER_CERTIFICATE)).and_then(note_of_header)
}

fn peer(request: &Request) -> Option<&PeerIdentity> {
    request.extensions().get::<pvc_client::Caller>().and_then(|caller| caller.peer.as_ref())
}

/// The caller's credentials in a request.
pub fn credentials(request: &Request) -> Credentials<'_> {
    let text = |name: &str| request.headers().get(name).and_then(|value| value.to_str().ok());
    Credentials {
        peer: peer(request),
        authorization: text(header::AUTHORIZATION.as_str()),
        on_behalf_of: text(ON_BEHALF_OF),
    }
}

/// How to refuse this request. gRPC refuses with HTTP status 200, which other clients, such as Prometheus, take for success.
pub fn refusal_for(request: &Request) -> fn(Status) -> Response {
    let content_type = request.headers().get(header::CONTENT_TYPE);
    if content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc")) {
        return Status::into_http;
    }
    |status| {
        let text = format!("{}\n", status.message());
        match status.code() {
            Code::Unauthenticated => {
                (StatusCode::UNAUTHORIZED, [(header::WWW_AUTHENTICATE, "Bearer")], text).into_response()
            }
            Code::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, text).into_response(),
            _ => (StatusCode::FORBIDDEN, text).into_response(),
        }
    }
}

async fn pass(State(auth): State<AuthLayer>, request: Request, next: Next) -> Response {
    let method = pvc_proto::method(request.uri().path());
    let refusal = refusal_for(&request);
    if method.is_some_and(|method| method.public)
        && let Err(status) = auth.check_own_place().await
    {
        return refusal(status);
    }
    let world = auth.0.shared.quorum.with_readers(auth.0.shared.core.world());
    let admitted = match auth.admit(&world, request.uri().path(), &credentials(&request)) {
        // The node may be a coordinator again, and lead. This replica learns that only from its calls, so `services::raft` decides.
        Err(refusal) if refusal.get_details_error_info().is_some_and(|info| info.reason == EXPELLED) => {
            let role = Some(pvc_model::Role::Node);
            peer(&request).map(|peer| Caller::new(peer.identity.to_string(), role)).ok_or(refusal)
        }
        Err(refusal) if depends_on_world(&refusal) => {
            let shown = Shown::of(&request);
            auth.admit_by_newest(shown).await
        }
        at_once => at_once,
    };
    let result = match admitted {
        Ok(caller) => enter(&auth, method, caller, request, next).await,
        Err(status) => {
            calls::turned_away(&auth.0.shared, method, request, &status).await;
            Err(status)
        }
    };
    let mut response = result.unwrap_or_else(refusal);
    // The client of a stream leaves a dead leader sooner than a silent follower.
    if method.is_some_and(|method| {
        method.served_by == ServedBy::Leader || method.public && method.server_streaming
    }) && let Some((_, address)) = auth.0.shared.leader()
        && let Ok(hint) = HeaderValue::try_from(address)
    {
        response.headers_mut().insert(LEADER_HINT, hint);
    }
    response
}

async fn enter(
    auth: &AuthLayer,
    method: Option<&'static Method>,
    mut caller: Caller,
    mut request: Request,
    next: Next,
) -> Result<Response, Status> {
    let shared = &auth.0.shared;
    if let Some(Command::NoteCertificate { certificate, expires }) = forwarded_certificate(&request) {
        // The other coordinator may not know yet that the certificate was revoked.
        let world = shared.core.world();
        refuse_revoked(&world, &certificate.identity, &certificate.serial, certificate.issued)?;
        caller.set_certificate(certificate, expires);
    }
    if caller.node().is_none() {
        caller.pass.origin = calls::origin(&request, method, caller.pass.origin.actor_id);
    }
    if caller.node().is_none() && method.is_some_and(|method| !method.client_streaming) {
        request = request.map(in_time);
    }
    auth.note(&request);
    let is_reader = request.uri().path() == SIGN_IN && shared.quorum.admits_readers(shared);
    let needs_leader = method.is_some_and(|method| method.served_by == ServedBy::Leader) && !is_reader;
    // A leader may keep its role without a quorum.
    if needs_leader && caller.node().is_none() {
        shared.quorum.require(shared)?;
    }
    if needs_leader && shared.core.leading().is_none() {
        if request.uri().path() == HEARTBEAT
            && let Some(node) = caller.node().and_then(|node| node.parse().ok())
        {
            // The call may not reach the leader. This coordinator can then report that the node is alive.
            shared.core.heartbeats().note_passing(&node);
        }
        if request.headers().contains_key(FORWARDED_BY) {
            return Err(status::not_leader(shared.leader().filter(not_me(&shared.node)).as_ref()));
        }
        return auth.forward(&caller, request).await;
    }
    request.extensions_mut().insert(caller.clone());
    let tap = method.filter(|_| caller.node().is_none()).and_then(|method| Tap::of(method, &mut request));
    let mut response =
        auth.0.replays.serve(method, &caller.identity, request, |request| next.run(request)).await?;
    if let Some(tap) = tap {
        tap.finish(
            shared,
            &caller.pass.origin,
            &caller.identity,
            Status::from_header_map(response.headers()),
        );
    }
    if let Some(method) = method {
        response = strict::guard(response, method, caller.role, &shared.core);
    }
    // The streams of health checks and reflection contain nothing confidential.
    if caller.pass.is_empty() || !method.is_some_and(|method| method.server_streaming) {
        return Ok(response);
    }
    let expires = caller.expires(&shared.core.world());
    let left = expires.map(|expires| Duration::from_millis(expires.millis_since(shared.wall_now())));
    Ok(while_valid(response, caller.pass, left, shared.core.clone()))
}

fn not_me(me: &Name) -> impl Fn(&(Name, String)) -> bool + '_ {
    move |(name, _)| name != me
}
