//! The credentials with which a caller was admitted. They are kept with its request, because they may be
//! revoked while the request is in progress or while a stream of answers is open.

use pvc_model::certificate::Certificate;
use pvc_model::{Rejection, RejectionKind, Uid, World};

/// A caller's certificate and API token, if it has shown them. For nodes both are empty, because nodes are
/// objects themselves.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pass {
    pub certificate: Option<Certificate>,
    pub token: Option<Uid>,
    /// The caller is a viewer or an operator.
    pub below_admin: bool,
    pub origin: Origin,
}

/// Where a request comes from, for the audit log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Origin {
    pub address: Option<std::net::IpAddr>,
    pub method: &'static str,
    /// The `sub` of a user of the OpenID provider. Empty for other callers.
    pub actor_id: String,
}

impl Pass {
    /// Whether it contains nothing that can be revoked.
    pub fn is_empty(&self) -> bool {
        self.certificate.is_none() && self.token.is_none()
    }

    /// Refuses credentials that are no longer valid.
    pub fn check(&self, world: &World) -> Result<(), Rejection> {
        let refuse = |rule, subject: &str, detail, help| {
            Err(Rejection::new(RejectionKind::Denied, rule, subject, detail).help(help))
        };
        if let Some(Certificate { identity, serial, issued, .. }) = &self.certificate
            && world.is_revoked(identity, serial, *issued)
        {
            let help = "an administrator can create another: pvc certificate create NAME --out FOLDER";
            return refuse("certificate-revoked", identity, "its certificate has been revoked", help);
        }
        if let Some(token) = self.token
            && !world.tokens.values().any(|known| known.meta.uid == token)
        {
            let help = "create one with: pvc token create NAME --role ROLE";
            return refuse("token-valid", "token", "its API token has been revoked", help);
        }
        Ok(())
    }
}
