//! Events of users, tokens and certificates: who has which access, and since when. They never contain a secret.

use std::collections::BTreeMap;

use super::fields::{differences, listed, on, word};
use super::{Said, said};
use crate::notifier::{Notifier, NotifierSpec};
use crate::provider::{Provider, ProviderSpec};
use crate::role::Role;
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
        TokenKind::Visit { identity, role } => {
            format!("a session of {identity} with the role {}", role.as_str())
        }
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
        (old.role != new.role, format!("has the role {role} now, instead of {}", old.role.as_str())),
        (old.password_hash != new.password_hash, "has a new password".to_owned()),
        (old.disabled != new.disabled, if new.disabled { "disabled" } else { "enabled" }.to_owned()),
    ];
    changes.into_iter().filter(|(changed, _)| *changed).map(|(_, text)| said("access", text)).collect()
}

pub(super) fn notifier_events(old: Option<&Notifier>, Notifier { spec, .. }: &Notifier) -> Vec<Said> {
    let Some(old) = old else {
        let text = format!("created: {} to {} {}", word(&spec.kind), spec.server, spec.to.join(", "));
        return vec![said("access", text.trim_end())];
    };
    let fields = |spec: &NotifierSpec| {
        let NotifierSpec { kind, severity, server, to, from, user, no_tls, ca_pem, proxy } = spec;
        [
            ("kind", word(kind)),
            ("severity", word(severity)),
            ("server", server.clone()),
            ("recipients", listed(to)),
            ("sender", format!("{from:?}")),
            ("user", format!("{user:?}")),
            ("TLS", on(!no_tls).to_owned()),
            ("bytes of the CA", ca_pem.len().to_string()),
            ("proxy", format!("{proxy:?}")),
        ]
    };
    differences(fields(&old.spec), fields(spec)).into_iter().map(|text| said("access", text)).collect()
}

pub(super) fn provider_events(old: Option<&Provider>, new: &Provider) -> Vec<Said> {
    let fields = |spec: &ProviderSpec| {
        let ProviderSpec {
            issuer,
            client_id,
            roles: _,
            user_roles: _,
            scopes,
            name_claim,
            groups_claim,
            no_userinfo,
            audiences,
            ca_pem,
            proxy,
        } = spec;
        [
            ("issuer", format!("{issuer:?}")),
            ("client", format!("{client_id:?}")),
            ("scopes", listed(scopes)),
            ("name claim", format!("{name_claim:?}")),
            ("groups claim", format!("{groups_claim:?}")),
            ("userinfo", on(!no_userinfo).to_owned()),
            ("audiences", listed(audiences)),
            ("bytes of the CA", ca_pem.len().to_string()),
            ("proxy", format!("{proxy:?}")),
        ]
    };
    let (old, new) = (&old.map(|old| old.spec.clone()).unwrap_or_default(), &new.spec);
    let roles = role_changes("group", &old.roles, &new.roles).chain(role_changes(
        "user",
        &old.user_roles,
        &new.user_roles,
    ));
    roles.chain(differences(fields(old), fields(new))).map(|text| said("access", text)).collect()
}

fn role_changes<'a>(
    kind: &str,
    old: &'a BTreeMap<String, Role>,
    new: &'a BTreeMap<String, Role>,
) -> impl Iterator<Item = String> {
    let shown = |role: Option<&Role>| role.map_or("none", |role| role.as_str());
    let holders = new.keys().chain(old.keys().filter(|holder| !new.contains_key(*holder)));
    holders.filter(|holder| old.get(*holder) != new.get(*holder)).map(move |holder| {
        format!("role of the {kind} {holder:?} {} to {}", shown(old.get(holder)), shown(new.get(holder)))
    })
}
