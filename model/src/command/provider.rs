//! The OpenID provider, and the sessions of its users. What must never happen here: a session outlives the settings that gave
//! it its role.

use super::draft::Draft;
use super::token;
use crate::bmc::Sealed;
use crate::change::{Changes, Collection, Object};
use crate::context::Context;
use crate::name::Name;
use crate::provider::{IDENTITY_PREFIX, Provider, ProviderSpec, SESSION_PREFIX, name};
use crate::rejection::Rejection;
use crate::role::Role;
use crate::token::{Token, TokenKind};
use crate::user::SESSIONS_MAX;
use crate::world::World;
use crate::{Revision, feature};

/// The cluster does not learn when the provider disables a user, so sessions are short.
const SESSION_DEFAULT_SECONDS: u64 = 12 * 3600;
const SESSION_MAX_SECONDS: u64 = 24 * 3600;
/// One decision must be able to end them all.
const ALL_SESSIONS_MAX: usize = 1000;
const SUBJECT: &str = "provider/oidc";

#[derive(Clone, Debug)]
pub enum ProviderCommand {
    Set {
        spec: ProviderSpec,
        secret: Sealed,
    },
    Delete,
    SealAnew {
        old: Sealed,
        new: Sealed,
    },
    /// The caller has verified who this is, with the settings of the revision `checked`. `id`: the provider's `sub`.
    BeginSession {
        checked: Revision,
        id: String,
        name: String,
        role: Role,
        token: Name,
        secret_hash: String,
        lifetime_seconds: u64,
    },
}

pub(super) fn decide(
    world: &World,
    command: &ProviderCommand,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    feature::refuse_below(world, feature::ACCESS, SUBJECT, "OpenID Connect")?;
    let (old, mut draft) = (world.get::<Provider>(&name()), Draft::new(world, "", context));
    match command.clone() {
        ProviderCommand::Set { spec, secret } => {
            if !spec.user_roles.is_empty() {
                feature::refuse_below(world, feature::USER_ROLES, SUBJECT, "a role for a single user")?;
            }
            draft.changes.summary = format!("set {SUBJECT}");
            if old.as_ref().is_ok_and(|old| old.spec != spec) {
                end_sessions(&mut draft, 0, |_| true);
            }
            let mut meta = old.map_or_else(|_| draft.new_meta(name()), |old| old.meta.clone());
            meta.updated = draft.context.now;
            draft.put(Object::Provider(Provider { meta, spec, secret }));
            return Ok(draft.finish_replying(Collection::Providers, &name()));
        }
        ProviderCommand::Delete => {
            draft.changes.summary = format!("remove {SUBJECT}");
            draft.delete(Collection::Providers, &old?.meta.name);
            end_sessions(&mut draft, 0, |_| true);
        }
        ProviderCommand::SealAnew { old: sealed, new } => {
            if let Some(old) = old.ok().filter(|old| old.secret == sealed) {
                draft.put(Object::Provider(Provider { secret: new, ..Provider::clone(old) }));
            }
        }
        ProviderCommand::BeginSession { checked, id, name, role, token, secret_hash, lifetime_seconds } => {
            if old?.meta.revision != checked || world.tokens.contains_key(&token) {
                let detail = "its settings have changed during the sign-in";
                return Err(
                    Rejection::precondition("provider-unchanged", SUBJECT, detail).help("sign in again")
                );
            }
            let seconds =
                token::lifetime(SUBJECT, lifetime_seconds, SESSION_DEFAULT_SECONDS, SESSION_MAX_SECONDS)?;
            let (identity, description) =
                (format!("{IDENTITY_PREFIX}{name}"), format!("{SESSION_PREFIX}{id}"));
            draft.changes.summary = format!("sign in as the provider's user {id}");
            // The user's groups have changed.
            end_sessions(&mut draft, 0, |it| it.description == description && it.kind.role() != Some(role));
            end_sessions(&mut draft, SESSIONS_MAX - 1, |it| it.description == description);
            end_sessions(&mut draft, ALL_SESSIONS_MAX - 1, |_| true);
            let (meta, expires) = (draft.new_meta(token.clone()), draft.context.now.plus_seconds(seconds));
            let kind = TokenKind::Visit { identity: identity.clone(), role };
            draft.put(Object::Token(Token {
                meta,
                kind,
                expires,
                description,
                created_by: identity,
                secret_hash,
            }));
            return Ok(draft.finish_replying(Collection::Tokens, &token));
        }
    }
    Ok(draft.finish())
}

/// Ends these sessions of the provider's users, except the newest `keep`.
fn end_sessions(draft: &mut Draft<'_>, keep: usize, is_meant: impl Fn(&Token) -> bool) {
    let is_ours = |token: &Token| matches!(&token.kind, TokenKind::Visit { identity, .. } if identity.starts_with(IDENTITY_PREFIX));
    let sessions = draft.world.tokens.values().filter(|token| is_ours(token) && is_meant(token));
    let mut sessions: Vec<_> = sessions.map(|token| (token.meta.created, token.meta.name.clone())).collect();
    sessions.sort();
    sessions.iter().rev().skip(keep).for_each(|(_, session)| draft.delete(Collection::Tokens, session));
}
