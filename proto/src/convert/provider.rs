//! The OpenID provider.

use pvc_model::bmc::Sealed;
use pvc_model::provider::{Provider, ProviderSpec};
use pvc_model::{Rejection, Role};

use super::meta::{meta, subject};
use super::refuse::FieldPath;
use super::role::role;
use super::url::{self, Url, line};
use crate::v1;

const GROUPS_MAX: usize = 64;
const USERS_MAX: usize = 64;
const WORDS_MAX: usize = 16;
const DISCOVERY: &str = "/.well-known/openid-configuration";

/// Blanks and commas separate them too.
fn words(at: &FieldPath<'_>, lists: &[String]) -> Result<Vec<String>, Rejection> {
    let words = lists.iter().flat_map(|list| list.split([' ', ','])).filter(|word| !word.is_empty());
    at.at_most(words.clone().count(), WORDS_MAX, "values")?;
    words.map(|word| line(at, word)).collect()
}

pub fn provider_spec(at: &FieldPath<'_>, wire: Option<&v1::ProviderSpec>) -> Result<ProviderSpec, Rejection> {
    let wire = at.present(wire)?;
    let required = |field, text: &str| {
        at.field(field).present(Some(line(&at.field(field), text)?).filter(|it| !it.is_empty()))
    };
    let grant = |field, holder: &str, granted| match role(&at.field(field), granted)? {
        Role::Node => Err(at.field(field).refuse("user-role", "a user is a viewer, an operator or an admin")),
        role => Ok((required(field, holder)?, role)),
    };
    at.field("roles").at_most(wire.roles.len(), GROUPS_MAX, "groups")?;
    at.field("user_roles").at_most(wire.user_roles.len(), USERS_MAX, "users")?;
    if wire.user_roles.is_empty() {
        at.field("roles").present(wire.roles.first())?;
    }
    Ok(ProviderSpec {
        issuer: Url::secure(&at.field("issuer"), wire.issuer.trim().trim_end_matches(DISCOVERY))?.whole(),
        client_id: required("client_id", &wire.client_id)?,
        roles: wire
            .roles
            .iter()
            .map(|entry| grant("roles", &entry.group, entry.role))
            .collect::<Result<_, _>>()?,
        user_roles: wire
            .user_roles
            .iter()
            .map(|entry| grant("user_roles", &entry.user, entry.role))
            .collect::<Result<_, _>>()?,
        scopes: words(&at.field("scopes"), &wire.scopes)?,
        name_claim: line(&at.field("name_claim"), &wire.name_claim)?,
        groups_claim: line(&at.field("groups_claim"), &wire.groups_claim)?,
        no_userinfo: wire.no_userinfo,
        audiences: words(&at.field("audiences"), &wire.audiences)?,
        ca_pem: url::ca(at, &wire.ca_pem)?,
        proxy: url::proxy(at, &wire.proxy)?,
    })
}

impl From<&Provider> for v1::Provider {
    fn from(Provider { meta, spec, secret }: &Provider) -> Self {
        let ProviderSpec {
            issuer,
            client_id,
            roles,
            user_roles,
            scopes,
            name_claim,
            groups_claim,
            no_userinfo,
            audiences,
            ca_pem,
            proxy,
        } = spec.clone();
        let roles = roles
            .into_iter()
            .map(|(group, role)| v1::GroupRole { group, role: v1::Role::from(role).into() })
            .collect();
        let user_roles = user_roles
            .into_iter()
            .map(|(user, role)| v1::UserRole { user, role: v1::Role::from(role).into() })
            .collect();
        let spec = v1::ProviderSpec {
            issuer,
            client_id,
            roles,
            user_roles,
            scopes,
            name_claim,
            groups_claim,
            no_userinfo,
            audiences,
            ca_pem,
            proxy,
        };
        v1::Provider { meta: Some(meta.into()), spec: Some(spec), sealed_secret: secret.0.clone() }
    }
}

impl TryFrom<&v1::Provider> for Provider {
    type Error = Rejection;

    fn try_from(wire: &v1::Provider) -> Result<Self, Rejection> {
        let subject = subject("provider", wire.meta.as_ref());
        let at = FieldPath::new(&subject);
        let spec = provider_spec(&at.field("spec"), wire.spec.as_ref())?;
        Ok(Provider {
            meta: meta(&at, wire.meta.as_ref())?,
            spec,
            secret: Sealed(wire.sealed_secret.clone()),
        })
    }
}
