//! Tokens and users. Their stored form contains hashes, the form that the API shows never does.

use pvc_model::certificate::{Certificate, Revoked};
use pvc_model::token::{Spent, TokenKind};
use pvc_model::user::User;
use pvc_model::{Rejection, Token};

use super::meta::{meta, subject};
use super::refuse::{FieldPath, wire_name, wire_time};
use super::role::role;
use crate::v1;

impl From<&Token> for v1::Token {
    fn from(token: &Token) -> Self {
        let mut wire = v1::Token {
            meta: Some((&token.meta).into()),
            expire_time: Some(wire_time(token.expires)),
            created_by: token.created_by.clone(),
            description: token.description.clone(),
            secret_hash: token.secret_hash.clone(),
            ..v1::Token::default()
        };
        match &token.kind {
            TokenKind::Api { role } => {
                wire.set_kind(v1::TokenKind::Api);
                wire.set_role((*role).into());
            }
            TokenKind::Session { user, role } => {
                wire.set_kind(v1::TokenKind::Api);
                wire.set_role((*role).into());
                wire.user = user.to_string();
            }
            TokenKind::Visit { identity, role } => {
                wire.set_kind(v1::TokenKind::Api);
                wire.set_role((*role).into());
                wire.identity.clone_from(identity);
            }
            TokenKind::Join { node, key_hash, spent } => {
                wire.set_kind(v1::TokenKind::Join);
                wire.node = wire_name(node.as_ref());
                wire.key_hash = key_hash.clone().unwrap_or_default();
                wire.used_by = wire_name(spent.as_ref().map(|s| &s.node));
                wire.used_key_hash = spent.as_ref().map(|s| s.key_hash.clone()).unwrap_or_default();
            }
            TokenKind::Certificate(certificate) => {
                // Versions that do not know such records see an API token that nobody can use.
                wire.set_kind(v1::TokenKind::Api);
                wire.set_role(v1::Role::Viewer);
                wire.certificate = Some(certificate_view(certificate, token));
            }
        }
        wire
    }
}

impl TryFrom<&v1::Token> for Token {
    type Error = Rejection;

    fn try_from(wire: &v1::Token) -> Result<Self, Rejection> {
        let subject = subject("token", wire.meta.as_ref());
        let at = FieldPath::new(&subject);
        let kind = match v1::TokenKind::try_from(wire.kind) {
            _ if wire.certificate.is_some() => {
                let at = at.field("certificate");
                TokenKind::Certificate(certificate(&at, at.present(wire.certificate.as_ref())?)?)
            }
            Ok(v1::TokenKind::Api) if !wire.identity.is_empty() => TokenKind::Visit {
                identity: wire.identity.clone(),
                role: role(&at.field("role"), wire.role)?,
            },
            Ok(v1::TokenKind::Api) => {
                let role = role(&at.field("role"), wire.role)?;
                let user = at.field("user").optional_name(&wire.user)?;
                user.map_or(TokenKind::Api { role }, |user| TokenKind::Session { user, role })
            }
            Ok(v1::TokenKind::Join) => {
                let used_by = at.field("used_by").optional_name(&wire.used_by)?;
                TokenKind::Join {
                    node: at.field("node").optional_name(&wire.node)?,
                    key_hash: (!wire.key_hash.is_empty()).then(|| wire.key_hash.clone()),
                    spent: used_by.map(|node| Spent { node, key_hash: wire.used_key_hash.clone() }),
                }
            }
            Ok(v1::TokenKind::Unspecified) => {
                return Err(at.field("kind").refuse("must-be-set", "must be set"));
            }
            Err(error) => return Err(at.field("kind").refuse("unknown-value", error)),
        };
        Ok(Token {
            meta: meta(&at, wire.meta.as_ref())?,
            kind,
            expires: at.field("expire_time").time(wire.expire_time.as_ref())?,
            created_by: wire.created_by.clone(),
            description: wire.description.clone(),
            secret_hash: wire.secret_hash.clone(),
        })
    }
}

/// A token as the API shows it, without its hashes.
pub fn token_view(token: &Token) -> v1::Token {
    let mut view = v1::Token::from(token);
    for hash in [&mut view.secret_hash, &mut view.used_key_hash, &mut view.key_hash] {
        hash.clear();
    }
    view
}

fn certificate(at: &FieldPath<'_>, wire: &v1::Certificate) -> Result<Certificate, Rejection> {
    let revoked = match &wire.revoke_time {
        None => None,
        Some(time) => {
            Some(Revoked { at: at.field("revoke_time").time(Some(time))?, by: wire.revoked_by.clone() })
        }
    };
    Ok(Certificate {
        identity: wire.identity.clone(),
        serial: wire.serial.clone(),
        issued: at.field("create_time").time(wire.create_time.as_ref())?,
        revoked,
    })
}

/// A certificate as the API shows it. `token` is its record in the store.
pub fn certificate_view(certificate: &Certificate, token: &Token) -> v1::Certificate {
    v1::Certificate {
        identity: certificate.identity.clone(),
        serial: certificate.serial.clone(),
        create_time: Some(wire_time(certificate.issued)),
        expire_time: Some(wire_time(token.expires)),
        revoke_time: certificate.revoked.as_ref().map(|revoked| wire_time(revoked.at)),
        revoked_by: certificate.revoked.as_ref().map(|revoked| revoked.by.clone()).unwrap_or_default(),
        // It is the same as in the token.
        created_by: String::new(),
    }
}

impl From<&User> for v1::User {
    fn from(user: &User) -> Self {
        v1::User {
            meta: Some((&user.meta).into()),
            role: v1::Role::from(user.role).into(),
            description: user.description.clone(),
            disabled: user.disabled,
            password_hash: user.password_hash.clone(),
        }
    }
}

impl TryFrom<&v1::User> for User {
    type Error = Rejection;

    fn try_from(wire: &v1::User) -> Result<Self, Rejection> {
        let subject = subject("user", wire.meta.as_ref());
        let at = FieldPath::new(&subject);
        Ok(User {
            meta: meta(&at, wire.meta.as_ref())?,
            role: role(&at.field("role"), wire.role)?,
            description: wire.description.clone(),
            disabled: wire.disabled,
            password_hash: wire.password_hash.clone(),
        })
    }
}
