//! Users: people who sign in. Each sign-in begins a session, which is a [token](crate::token).

use std::ops::RangeInclusive;

use crate::Meta;
use crate::role::Role;

pub const USERS_MAX: usize = 1000;
pub const PASSWORD_CHARS: RangeInclusive<usize> = 10..=256;
/// For each user. One more sign-in ends the oldest session.
pub const SESSIONS_MAX: usize = 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    pub meta: Meta,
    pub role: Role,
    pub description: String,
    pub disabled: bool,
    /// A PHC string. It names its algorithm.
    pub password_hash: String,
}

/// Changes of a user. Unset fields stay unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserPatch {
    pub role: Option<Role>,
    pub description: Option<String>,
    pub disabled: Option<bool>,
    pub password_hash: Option<String>,
}
