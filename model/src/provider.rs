//! The OpenID provider at which people sign in. A cluster has at most one.

use std::collections::BTreeMap;

use crate::Meta;
use crate::bmc::Sealed;
use crate::name::Name;
use crate::role::Role;
use crate::token::{Token, TokenKind};

/// The identities of its users begin with this. They are never joined with local users.
pub const IDENTITY_PREFIX: &str = "oidc/";

/// The description of a session is this, followed by its user's `sub`. It is stored, so it must not change.
pub(crate) const SESSION_PREFIX: &str = "session of the provider's user ";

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
    /// By `sub` or by verified mail address.
    pub user_roles: BTreeMap<String, Role>,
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

/// What the provider says about a user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Person {
    /// The claim `sub`.
    pub id: String,
    /// The best one first.
    pub names: Vec<String>,
    pub groups: Vec<String>,
    pub addresses: Vec<MailAddress>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MailAddress {
    pub address: String,
    /// None: the provider does not say.
    pub verified: Option<bool>,
}

impl Person {
    /// Anybody may have typed such an address, and providers copy it into other claims.
    fn is_unverified_address(&self, text: &str) -> bool {
        self.has_address(text.trim(), false)
    }

    fn has_address(&self, text: &str, verified: bool) -> bool {
        self.addresses
            .iter()
            .any(|mail| mail.verified == Some(verified) && mail.address.eq_ignore_ascii_case(text))
    }

    pub fn name(&self) -> &str {
        self.names.iter().find(|name| !self.is_unverified_address(name)).unwrap_or(&self.id)
    }
}

impl ProviderSpec {
    /// The highest role of the person and their groups. None: no access.
    pub fn role_of(&self, person: &Person) -> Option<Role> {
        let of_groups = self.roles.iter().filter(|(group, _)| person.groups.contains(group));
        let own =
            self.user_roles.iter().filter(|(user, _)| **user == person.id || person.has_address(user, true));
        of_groups
            .chain(own)
            .filter(|(holder, _)| !person.is_unverified_address(holder))
            .map(|(_, role)| *role)
            .max()
    }
}

impl Token {
    /// The `sub` of the provider's user whose session this is. Unlike a name, it is unique.
    pub fn provider_user(&self) -> Option<&str> {
        match &self.kind {
            TokenKind::Visit { identity, .. } if identity.starts_with(IDENTITY_PREFIX) => {
                self.description.strip_prefix(SESSION_PREFIX)
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::command::ProviderCommand;
    use crate::feature::{ACCESS, Levels, OURS};
    use crate::node::NodeFacts;
    use crate::testing::Cluster;

    const ADDRESS: &str = "ada@example.org";

    fn ada(verified: Option<bool>) -> Person {
        Person {
            id: "17".into(),
            names: vec![ADDRESS.into()],
            groups: vec![ADDRESS.into(), "staff".into()],
            addresses: vec![MailAddress { address: "Ada@example.org".into(), verified }],
        }
    }

    fn with_admin(user: &str) -> ProviderSpec {
        ProviderSpec { user_roles: [(user.into(), Role::Admin)].into(), ..ProviderSpec::default() }
    }

    #[test]
    fn an_unverified_address_gives_neither_role_nor_name() {
        let roles = [(ADDRESS.into(), Role::Admin), ("staff".into(), Role::Viewer)].into();
        let spec = ProviderSpec { roles, ..ProviderSpec::default() };
        assert_eq!(spec.role_of(&ada(Some(false))), Some(Role::Viewer));
        assert_eq!(ada(Some(false)).name(), "17");
        for verified in [Some(true), None] {
            assert_eq!(spec.role_of(&ada(verified)), Some(Role::Admin));
            assert_eq!(ada(verified).name(), ADDRESS);
        }
    }

    #[test]
    fn a_single_user_is_known_by_sub_or_by_a_verified_address() {
        assert_eq!(with_admin("17").role_of(&ada(Some(false))), Some(Role::Admin));
        assert_eq!(with_admin(ADDRESS).role_of(&ada(Some(true))), Some(Role::Admin));
        assert_eq!(with_admin(ADDRESS).role_of(&ada(None)), None);
        assert_eq!(with_admin(ADDRESS).role_of(&Person { id: ADDRESS.into(), ..ada(Some(false)) }), None);
        assert_eq!(with_admin("staff").role_of(&ada(Some(true))), None);
    }

    #[test]
    fn roles_of_single_users_wait_for_their_feature_level() {
        let set = |spec| Command::Provider(ProviderCommand::Set { spec, secret: Sealed::default() }.into());
        let mut cluster = Cluster::of(&["hv1"]);
        cluster.tells_facts("hv1", NodeFacts { level: OURS.newest, ..NodeFacts::default() });
        cluster.ok(Command::RaiseLevel { leader: Levels { newest: ACCESS, ..OURS } });
        cluster.ok(set(ProviderSpec::default()));
        assert_eq!(cluster.rule(set(with_admin("17"))), "feature-level");
        cluster.ok(Command::RaiseLevel { leader: OURS });
        cluster.ok(set(with_admin("17")));
    }
}
