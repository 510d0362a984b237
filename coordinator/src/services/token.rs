//! `TokenService`: tokens, and certificates through [`certificate`]. A secret is generated here and returned
//! in a single answer. Only its hash is stored. What must never happen here: an answer contains a secret
//! whose hash the cluster has not stored.

use std::time::Duration;

use pvc_identity::{ApiToken, JoinToken};
use pvc_model::change::Collection;
use pvc_model::token::TokenKind;
use pvc_model::{Command, Name, Rejection, RejectionKind, World};
use pvc_proto::convert::{FieldPath, role, token_view};
use pvc_proto::v1;
use pvc_proto::v1::token_service_server::TokenService;
use tonic::{Request, Response, Status};

use super::caller::Caller;
use super::certificate;
use super::objects::Reply;
use super::shared::{Shared, name, optional_name, refuse, reply_name};
use super::voters::{self, Part};
use crate::core::Committed;
use crate::core::ceph::{Ceph, release_monitor};

/// A new leader notices a dead host within this time.
const MISSED_WITHIN: Duration = Duration::from_secs(6);

pub struct Tokens(pub Shared);

#[tonic::async_trait]
impl TokenService for Tokens {
    async fn list_tokens(&self, request: Request<v1::ListTokensRequest>) -> Reply<v1::ListTokensResponse> {
        let request = request.into_inner();
        let kind = v1::TokenKind::try_from(request.kind).map_err(|error| {
            refuse(Rejection::invalid("unknown-value", "request", format!("kind: {error}")))
        })?;
        let world = self.0.world(request.consistency).await?;
        let wanted = |of: &TokenKind| match kind {
            v1::TokenKind::Unspecified => !matches!(of, TokenKind::Certificate(_)),
            v1::TokenKind::Api => of.role().is_some(),
            v1::TokenKind::Join => matches!(of, TokenKind::Join { .. }),
        };
        let tokens = world.tokens.values().filter(|token| wanted(&token.kind));
        let tokens = tokens.map(|token| token_view(token)).collect();
        Ok(Response::new(v1::ListTokensResponse { tokens, revision: world.revision }))
    }

    async fn create_api_token(
        &self,
        request: Request<v1::CreateApiTokenRequest>,
    ) -> Reply<v1::CreateTokenResponse> {
        let fresh = ApiToken::generate();
        let command = |asked: v1::CreateApiTokenRequest| {
            let name = name("token", "name", &asked.name)?;
            let subject = format!("token/{name}");
            let role = role(&FieldPath::new(&subject).field("role"), asked.role).map_err(refuse)?;
            let (lifetime_seconds, description, secret_hash) =
                (asked.lifetime_seconds, asked.description, fresh.secret_hash());
            Ok(match asked.session {
                true => Command::CreateLinkToken { name, role, lifetime_seconds, description, secret_hash },
                false => Command::CreateApiToken { name, role, lifetime_seconds, description, secret_hash },
            })
        };
        let committed = self.0.carry_out(request, command).await?;
        answer(&committed, fresh.expose(), |stored| fresh.matches_hash(stored))
    }

    async fn create_join_token(
        &self,
        request: Request<v1::CreateJoinTokenRequest>,
    ) -> Reply<v1::CreateTokenResponse> {
        let fresh = JoinToken::generate(self.0.ca()?.pin());
        let node = optional_name("node", "node", &request.get_ref().node)?;
        if request.get_ref().replace {
            let node = name("node", "node", &request.get_ref().node)?;
            let lifetime_seconds = request.get_ref().lifetime_seconds;
            let name = name("token", "id", &fresh.id)?;
            let trial =
                Command::CreateJoinToken { name, lifetime_seconds, node: None, secret_hash: String::new() };
            self.0.core.check(&self.0.core.world(), &trial, "").map_err(refuse)?;
            give_up_host(&self.0, &Caller::of(&request)?, &node).await?;
        } else if let Some(node) = node.as_ref().filter(|node| self.0.core.world().nodes.contains_key(*node))
        {
            let detail = "a node of that name exists";
            let taken =
                Rejection::new(RejectionKind::AlreadyExists, "name-taken", format!("node/{node}"), detail);
            return Err(refuse(taken.help("choose another name; for a reinstalled host, add --replace")));
        }
        let command = |asked: v1::CreateJoinTokenRequest| {
            Ok(Command::CreateJoinToken {
                // The joining host shows the whole token. The id in it identifies the token.
                name: name("token", "id", &fresh.id)?,
                lifetime_seconds: asked.lifetime_seconds,
                node,
                secret_hash: fresh.secret_hash(),
            })
        };
        let committed = self.0.carry_out(request, command).await?;
        answer(&committed, fresh.expose(), |stored| fresh.matches_hash(stored))
    }

    async fn revoke_token(&self, request: Request<v1::RevokeTokenRequest>) -> Reply<v1::RevokeTokenResponse> {
        let command = |asked: v1::RevokeTokenRequest| {
            Ok(Command::RevokeToken { name: name("token", "name", &asked.name)? })
        };
        self.0.remove(request, command).await
    }

    async fn list_certificates(
        &self,
        request: Request<v1::ListCertificatesRequest>,
    ) -> Reply<v1::ListCertificatesResponse> {
        let request = request.into_inner();
        let world = self.0.world(request.consistency).await?;
        let (made_tokens, made_certificates) = certificate::made_by(&self.0, &world, &request.identity);
        Ok(Response::new(v1::ListCertificatesResponse {
            certificates: certificate::list(&world, &request.identity),
            revision: world.revision,
            made_tokens,
            made_certificates,
        }))
    }

    async fn create_certificate(
        &self,
        request: Request<v1::CreateCertificateRequest>,
    ) -> Reply<v1::CreateCertificateResponse> {
        let caller = Caller::of(&request)?;
        certificate::create(&self.0, &caller, request.get_ref()).await.map(Response::new)
    }

    async fn revoke_certificate(
        &self,
        request: Request<v1::RevokeCertificateRequest>,
    ) -> Reply<v1::RevokeCertificateResponse> {
        let caller = Caller::of(&request)?;
        certificate::revoke(&self.0, &caller, request.into_inner()).await.map(Response::new)
    }
}

/// The user confirms that the node's host is gone. Each step is skipped if it is done, so the request can be repeated.
async fn give_up_host(shared: &Shared, caller: &Caller, name: &Name) -> Result<(), Status> {
    let is_missed = |world: &World| world.nodes.get(name).is_none_or(|node| !node.is_reachable());
    drop(tokio::time::timeout(MISSED_WITHIN, shared.core.worlds().wait_for(is_missed)).await);
    let world = shared.core.world();
    let node = world.node(name).map_err(refuse)?;
    if node.is_reachable() {
        let refused =
            Rejection::precondition("node-silent", format!("node/{name}"), "its host is still reachable");
        return Err(refuse(refused.help("power it off first")));
    }
    if !node.is_fenced() {
        super::node::refuse_heard(shared, name)?;
        let fence = Command::FenceNode { name: name.clone(), confirmed_off: true, force: false };
        let fenced = shared.submit(caller, fence, "").await;
        // The cluster's own fence may have been faster.
        if !shared.core.world().node(name).map_err(refuse)?.is_fenced() {
            fenced?;
        }
    }
    if shared.core.world().awaits(name) {
        shared.submit(caller, Command::ConfirmNodeOff { node: name.clone() }, "").await?;
    }
    voters::assign(shared, caller, name, Part::Hypervisor, "").await?;
    // The new host's monitor may have another address. It could not start while Ceph lists its name with the old one.
    release_monitor(shared.core.ceph(), &shared.core.world(), name).await.map_err(refuse)?;
    // A single remaining host can't report dead OSDs, so Ceph would wait for them for 15 minutes.
    let (core, name) = (shared.core.clone(), name.clone());
    tokio::spawn(async move {
        if world.ceph().is_some_and(|ceph| ceph.is_own())
            && let Some(ceph) = Ceph::of(core.ceph(), &world)
            && let Err(error) = ceph.mark_osds_down(&name).await
        {
            tracing::warn!(%name, %error, "the OSDs of a lost host may still count as up");
        }
    });
    Ok(())
}

/// Returns the token with its secret, if this secret is the stored one. A repeated request finds the token of
/// the first request, whose secret can't be recovered.
pub(super) fn answer(
    committed: &Committed,
    secret: String,
    is_stored: impl Fn(&str) -> bool,
) -> Reply<v1::CreateTokenResponse> {
    let name = reply_name(committed, Collection::Tokens)?;
    match committed.world.tokens.get(name) {
        Some(token) if is_stored(&token.secret_hash) => Ok(Response::new(v1::CreateTokenResponse {
            token: Some(token_view(token)),
            secret,
            no_quorum: String::new(),
        })),
        Some(_) | None => {
            let detail =
                "an earlier call with this request ID has created it, and only that call showed its secret";
            let rejection = Rejection::precondition("secret-shown-once", format!("token/{name}"), detail);
            Err(refuse(
                rejection
                    .help(format!("if the secret is lost: pvc token revoke {name}, then create another")),
            ))
        }
    }
}
