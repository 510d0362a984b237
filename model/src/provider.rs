//! The OpenID provider at which people sign in. A cluster has at most one.

use std::collections::BTreeMap;

use crate::Meta;
use crate::bmc::Sealed;
use crate::name::Name;
use crate::role::Role;

/// The identities of its users begin with this. They are never joined with local users.
pub const IDENTITY_PREFIX: &str = "oidc/";

pub fn name() -> Name {
    "oidc".parse().expect("a label is a name")
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Provider {
    pub meta: Meta,
    pub spec: ProviderSpec,
    /// The client's secret. An empty one is encrypted too.
    pub secret: Sealed,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProviderSpec {
    pub issuer: String,
    pub client_id: String,
    /// By group.
    pub roles: BTreeMap<String, Role>,
    /// Beside "openid".
    pub scopes: Vec<String>,
    /// Empty: the first of the usual ones.
    pub name_claim: String,
    pub groups_claim: String,
    /// Claims that the ID token lacks are not fetched.
    pub no_userinfo: bool,
    /// An ID token may be for these too.
    pub audiences: Vec<String>,
    pub ca_pem: String,
    pub proxy: String,
}

impl ProviderSpec {
    /// The highest role of these groups. None: no access.
    pub fn role_of<'g>(&self, groups: impl IntoIterator<Item = &'g str>) -> Option<Role> {
        groups.into_iter().filter_map(|group| self.roles.get(group)).max().copied()
    }
}
