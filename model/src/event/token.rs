//! Events of users, tokens and certificates: who has which access, and since when. They never contain a secret.

use super::{Said, said};
use crate::token::{Token, TokenKind};
use crate::user::User;

pub(super) fn events(old: Option<&Token>, new: &Token) -> Vec<Said> {
    let Some(old) = old else { return vec![said("access", format!("created: {}", shown(&new.kind)))] };
    let text = match (&old.kind, &new.kind) {
        (TokenKind::Join { spent: None, .. }, TokenKind::Join { spent: Some(spent), .. }) => {
            format!("used by {}", spent.node)
        }
        (TokenKind::Certificate(was), TokenKind::Certificate(is)) if was.revoked.is_none() => {
            match &is.revoked {
                Some(revoked) => format!("revoked by {}", revoked.by),
                None => return Vec::new(),
            }
        }
        (_, _) => return Vec::new(),
    };
    vec![said("access", text)]
}

fn shown(kind: &TokenKind) -> String {
    match kind {
        TokenKind::Api { role } => format!("an API token with the role {}", role.as_str()),
        TokenKind::Session { user, .. } => format!("a session of {user}"),
        TokenKind::Join { node: Some(node), .. } => format!("a token with which {node} can join"),
        TokenKind::Join { node: None, .. } => "a token with which any new host can join".to_owned(),
        TokenKind::Certificate(certificate) if certificate.revoked.is_some() => {
            format!("all certificates of {} are revoked", certificate.identity)
        }
        TokenKind::Certificate(certificate) => format!("a certificate of {}", certificate.identity),
    }
}

pub(super) fn user_events(old: Option<&User>, new: &User) -> Vec<Said> {
    let role = new.role.as_str();
    let Some(old) = old else { return vec![said("access", format!("created with the role {role}"))] };
    let changes = [
        (old.role != new.role, format!("has the role {role} now")),
        (old.password_hash != new.password_hash, "has a new password".to_owned()),
        (old.disabled != new.disabled, if new.disabled { "disabled" } else { "enabled" }.to_owned()),
    ];
    changes.into_iter().filter(|(changed, _)| *changed).map(|(_, text)| said("access", text)).collect()
}
