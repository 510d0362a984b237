//! Identifies the caller of every call and checks its permissions, before anything else processes the call.
//!
//! The certificate identifies the caller, and the cluster's objects determine its role. A node must exist as
//! an object, so the certificate of a removed node is worthless. A service shows an API token and gets the
//! token's role. So does a program without a certificate. A user's certificate gives the role of an admin.
//! The role that a method needs is in its descriptor.

use pvc_identity::{ApiToken, Identity, PeerIdentity};
use pvc_model::node::NodeRole;
use pvc_model::provider::IDENTITY_PREFIX;
use pvc_model::token::{Token, TokenKind};
use pvc_model::{Name, Node, Role, Timestamp, World};
use pvc_proto::Method;
use tonic::Status;
use tonic_types::StatusExt;

use super::caller::Identified as Caller;
use super::certificate::{self, refuse_revoked};
use crate::raft_transport::EXPELLED;
use crate::status;

/// Header in which a forwarding coordinator names the original caller. Accepted only from coordinators.
pub const ON_BEHALF_OF: &str = "pvc-on-behalf-of";
/// Header with the name of the forwarding node. A call that has it is not forwarded again.
pub const FORWARDED_BY: &str = "pvc-forwarded-by";

const RAFT_SERVICE: &str = "pvc.internal.v1.RaftService";
const HOST_SERVICE: &str = "pvc.internal.v1.HostService";
const PEER_SERVICE: &str = "pvc.internal.v1.PeerService";
/// What every holder of a certificate may call, for that certificate's sake.
const OF_HOLDERS: [&str; 2] =
    ["/pvc.internal.v1.JoinService/Renew", "/pvc.internal.v1.JoinService/LookAtAuthority"];

/// The credentials of a call.
#[derive(Clone, Debug, Default)]
pub struct Credentials<'a> {
    pub peer: Option<&'a PeerIdentity>,
    /// The `authorization` header.
    pub authorization: Option<&'a str>,
    /// The `pvc-on-behalf-of` header.
    pub on_behalf_of: Option<&'a str>,
}

/// What the decision depends on besides the call.
#[derive(Clone, Copy)]
pub struct AuthContext<'a> {
    pub world: &'a World,
    pub cluster_id: &'a str,
    pub now: Timestamp,
}

/// Returns the caller of `path`, if it may call it.
pub fn admit(context: AuthContext<'_>, path: &str, credentials: &Credentials<'_>) -> Result<Caller, Status> {
    let method = pvc_proto::method(path);
    let Some(needed) = method.map(|m| m.role).or_else(|| open_paths(path)) else {
        return Err(status::of(
            tonic::Code::Unimplemented,
            "method-known",
            path,
            "there is no such method",
            "client and cluster may be of different versions",
            None,
        ));
    };
    let caller = match credentials.peer {
        Some(peer) => identify(context, method, path, peer, credentials)?,
        None if method.is_some_and(|m| m.anonymous) && credentials.on_behalf_of.is_none() => {
            return Ok(Caller::anonymous());
        }
        None => bearer(context, path, credentials)?,
    };
    if OF_HOLDERS.contains(&path) || method.is_some_and(|m| m.anonymous) {
        return Ok(caller);
    }
    match caller.role {
        Some(role) if role.may(needed) => Ok(caller),
        Some(role) => {
            let short = path.rsplit('/').next().unwrap_or(path);
            let detail = format!("{short} needs the role {}; it has {}", needed.as_str(), role.as_str());
            let help = match needed {
                Role::Node => "only a node's own daemon may call it",
                _ if caller.identity.starts_with("user/") => "ask an admin: pvc user modify NAME --role ROLE",
                _ if caller.identity.starts_with(IDENTITY_PREFIX) => {
                    "ask an admin to give your group that role"
                }
                Role::Viewer | Role::Operator | Role::Admin => {
                    "ask an admin: pvc token create NAME --role ROLE"
                }
            };
            Err(status::denied("role-needed", &caller.identity, &detail, help))
        }
        None => Err(status::unauthenticated(
            "token-needed",
            &caller.identity,
            "a service needs an API token",
            "send `authorization: Bearer pvct1…`; create one with: pvc token create NAME --role ROLE",
        )),
    }
}

/// Whether a refusal by [`admit`] depends on the cluster's objects. A newer state might then admit the
/// caller.
pub fn depends_on_world(refusal: &Status) -> bool {
    let rule = refusal.get_details_error_info().map(|info| info.reason).unwrap_or_default();
    matches!(
        rule.as_str(),
        "node-enrolled" | "coordinator-needed" | "on-behalf-of" | "token-valid" | EXPELLED
    )
}

/// A caller without a certificate: a program that verifies the cluster by its CA and shows an API token.
fn bearer(context: AuthContext<'_>, path: &str, credentials: &Credentials<'_>) -> Result<Caller, Status> {
    match (credentials.authorization, credentials.on_behalf_of) {
        // Only the holder of a certificate can renew it.
        (Some(header), None) if !OF_HOLDERS.contains(&path) => token(context, header),
        (_, Some(_)) => Err(not_for_others("anonymous")),
        (Some(_) | None, None) => Err(status::unauthenticated(
            "certificate-needed",
            path,
            "the caller showed neither a certificate nor an API token",
            "use a connection made by `pvc-bootstrap`, or one with a client certificate or a token",
        )),
    }
}

/// Paths outside of PVC's own API: health, reflection and metrics need the role of a viewer.
fn open_paths(path: &str) -> Option<Role> {
    let known = path.starts_with("/grpc.health.v1.Health/")
        || path.starts_with("/grpc.reflection.v1.ServerReflection/")
        || path.starts_with("/grpc.reflection.v1alpha.ServerReflection/")
        || path == "/metrics";
    known.then_some(Role::Viewer)
}

fn identify(
    context: AuthContext<'_>,
    method: Option<&Method>,
    path: &str,
    peer: &PeerIdentity,
    credentials: &Credentials<'_>,
) -> Result<Caller, Status> {
    let shown = peer.identity.to_string();
    if peer.cluster_id != context.cluster_id {
        let detail = format!(
            "its certificate is for cluster {}, but this is cluster {}",
            peer.cluster_id, context.cluster_id
        );
        return Err(status::denied("same-cluster", &shown, &detail, "use this cluster's certificate"));
    }
    if u64::try_from(peer.not_after.as_millisecond()).unwrap_or(0) <= context.now.0
        && !has_key_of_node(context.world, peer)
    {
        let help = "pvcd renews a node's certificate automatically; for a person, create another one: pvc certificate create NAME --out FOLDER";
        return Err(status::unauthenticated(
            "certificate-valid",
            &shown,
            "its certificate has expired",
            help,
        ));
    }
    if !peer.identity.is_node() {
        refuse_revoked(context.world, &shown, &peer.serial, certificate::time(peer.issued()))?;
    }
    let service = method.map(|m| m.service);
    let mut caller = match &peer.identity {
        Identity::Node(name) => {
            return node(context, service, name, &peer.key_hash, credentials.on_behalf_of);
        }
        Identity::Admin(_) => Caller::new(shown, Some(Role::Admin)),
        Identity::Service(_) => match credentials.authorization {
            Some(_) if OF_HOLDERS.contains(&path) => Caller::new(shown, None),
            Some(header) => token(context, header)?,
            None => Caller::new(shown, None),
        },
    };
    caller.set_certificate(certificate::shown(peer), certificate::time(peer.not_after));
    match credentials.on_behalf_of {
        None => Ok(caller),
        Some(_) => Err(not_for_others(&caller.identity)),
    }
}

/// Such a caller keeps its open connections after its certificate's end. `Readmit` would give it a new one anyway, and it may be
/// this clock that is wrong: a leader would then refuse all heartbeats.
fn has_key_of_node(world: &World, peer: &PeerIdentity) -> bool {
    let Identity::Node(name) = &peer.identity else { return false };
    name.parse::<Name>().is_ok_and(|name| world.is_key_of(&name, &peer.key_hash))
}

fn not_for_others(identity: &str) -> Status {
    let detail = "only coordinators may call on behalf of others";
    status::denied("on-behalf-of", identity, detail, "")
}

fn node(
    context: AuthContext<'_>,
    service: Option<&str>,
    name: &str,
    key_hash: &str,
    on_behalf_of: Option<&str>,
) -> Result<Caller, Status> {
    let mut caller = Caller::new(format!("node/{name}"), Some(Role::Node));
    let object = find_node(context.world, name);
    if service == Some(RAFT_SERVICE) && object.is_none() && on_behalf_of.is_none() {
        // A replica that lags, or has no data yet, learns of new members only through these calls.
        // `services::raft` refuses members that are known to have been removed.
        return Ok(caller);
    }
    let Some(object) = object else {
        let help =
            "a node that was removed comes back with a token from `pvc token join`: pvc-bootstrap rejoin";
        return Err(status::denied("node-enrolled", &caller.identity, "the cluster has no such node", help));
    };
    caller.is_former_host = context.world.is_former_key(&object.meta.name, key_hash);
    // Only a refusal by `services::raft` makes a former coordinator stop.
    if caller.is_former_host && (service != Some(RAFT_SERVICE) || on_behalf_of.is_some()) {
        let detail = "another host has taken this node's place";
        let help = "power this host off, and reinstall it before it joins again";
        return Err(status::denied("node-enrolled", &caller.identity, detail, help));
    }
    let votes = object.spec.role == NodeRole::Coordinator;
    if on_behalf_of.is_some() && !votes {
        return Err(not_for_others(&caller.identity));
    }
    if matches!(service, Some(RAFT_SERVICE | HOST_SERVICE | PEER_SERVICE)) && !votes {
        let detail = "only coordinators may call it, and this node is not one";
        // A node that makes Raft calls was a coordinator before. This refusal tells it that it no longer is one.
        let rule = if service == Some(RAFT_SERVICE) { EXPELLED } else { "coordinator-needed" };
        return Err(status::denied(rule, &caller.identity, detail, ""));
    }
    match on_behalf_of {
        None => Ok(caller),
        Some(other) => on_behalf(context, other),
    }
}

fn find_node<'a>(world: &'a World, name: &str) -> Option<&'a Node> {
    world.nodes.get(&name.parse::<Name>().ok()?).map(|node| &**node)
}

/// The caller that a coordinator has identified. Its role is determined again here.
fn on_behalf(context: AuthContext<'_>, identity: &str) -> Result<Caller, Status> {
    let role = match identity.split_once('/') {
        Some(("admin", _)) => Some(Role::Admin),
        Some(("node", name)) if find_node(context.world, name).is_some() => Some(Role::Node),
        Some(("token", name)) => return token_of(context, name, identity),
        Some(("service", _)) => None,
        None if identity == "anonymous" => None,
        Some(_) | None => {
            return Err(status::denied("on-behalf-of", identity, "the cluster does not know it", ""));
        }
    };
    Ok(Caller::new(identity, role))
}

fn token_of(context: AuthContext<'_>, name: &str, identity: &str) -> Result<Caller, Status> {
    let found = name.parse::<Name>().ok().and_then(|name| context.world.tokens.get(&name));
    let caller = found.filter(|token| context.now < token.expires).and_then(|token| bearer_of(token));
    caller.ok_or_else(|| refuse_token(identity, "it has been revoked or has expired"))
}

/// None: nobody can call with this kind of token.
fn bearer_of(token: &Token) -> Option<Caller> {
    let mut caller = match &token.kind {
        TokenKind::Api { role } => Caller::new(format!("token/{}", token.meta.name), Some(*role)),
        TokenKind::Session { user, role } => Caller::new(format!("user/{user}"), Some(*role)),
        TokenKind::Visit { identity, role } => Caller::new(identity, Some(*role)),
        TokenKind::Join { .. } | TokenKind::Certificate(_) => return None,
    };
    caller.pass.token = Some(token.meta.uid);
    caller.pass.origin.actor_id = token.provider_user().unwrap_or_default().to_owned();
    Some(caller)
}

/// The `sub` of the user whose session an `authorization` header shows, even if the call is refused.
pub fn provider_user(world: &World, header: &str) -> Option<String> {
    let shown: ApiToken = header.strip_prefix("Bearer ")?.parse().ok()?;
    let session = world.tokens.values().find(|token| shown.matches_hash(&token.secret_hash))?;
    session.provider_user().map(str::to_owned)
}

fn refuse_token(subject: &str, detail: &str) -> Status {
    status::unauthenticated(
        "token-valid",
        subject,
        detail,
        "sign in with `pvc login`, or create a token: pvc token create NAME --role ROLE",
    )
}

fn token(context: AuthContext<'_>, header: &str) -> Result<Caller, Status> {
    let Some(text) = header.strip_prefix("Bearer ") else {
        return Err(refuse_token("authorization", "it must be `Bearer pvct1…`"));
    };
    let shown: ApiToken =
        text.parse().map_err(|_| refuse_token("authorization", "this is not an API token"))?;
    let known = context.world.tokens.values().find(|t| shown.matches_hash(&t.secret_hash));
    let Some(known) = known else {
        return Err(refuse_token("authorization", "this API token is not known, or was revoked"));
    };
    let identity = format!("token/{}", known.meta.name);
    if context.now >= known.expires {
        return Err(refuse_token(&identity, "this API token has expired"));
    }
    bearer_of(known).ok_or_else(|| refuse_token(&identity, "this is a join token"))
}
