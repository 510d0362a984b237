//! The identified caller. `authz` puts it into the request's extensions, and the services read it.

use std::ops::Deref;
use std::time::Duration;

use pvc_model::certificate::Certificate;
use pvc_model::{Name, Rejection, RejectionKind, Role, Timestamp, Token, Vm, Volume, World};
use tonic::{Request, Status};

use crate::core::{Fingerprint, Origin, Pass};
use crate::status;

/// An identified caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identified {
    /// "admin/root", "node/hv1", "token/ci", "user/alice", "service/api", "anonymous".
    pub identity: String,
    /// None: the caller may use only methods that are open to everyone, or to every holder of a certificate.
    pub role: Option<Role>,
    /// The credentials with which the caller was admitted.
    pub pass: Pass,
    /// For how long the certificate in `pass` was signed.
    pub certificate_lifetime: Option<Duration>,
    /// The caller has a coordinator's name, but the key of a host that was removed or replaced. Only Raft admits it.
    pub is_former_host: bool,
}

impl Identified {
    /// A caller without credentials that could be revoked.
    pub fn new(identity: impl Into<String>, role: Option<Role>) -> Self {
        let below_admin = !matches!(role, Some(Role::Admin | Role::Node));
        Identified {
            identity: identity.into(),
            role,
            pass: Pass { below_admin, ..Pass::default() },
            certificate_lifetime: None,
            is_former_host: false,
        }
    }

    pub fn anonymous() -> Self {
        Identified::new("anonymous", None)
    }

    /// Records the certificate of a user or a program.
    pub(crate) fn set_certificate(&mut self, certificate: Certificate, expires: Timestamp) {
        self.certificate_lifetime = Some(Duration::from_millis(expires.millis_since(certificate.issued)));
        self.pass.certificate = Some(certificate);
    }

    /// The name of the calling node, if the caller is a node.
    pub fn node(&self) -> Option<&str> {
        self.identity.strip_prefix("node/")
    }

    /// The token that the caller has shown.
    pub fn token<'w>(&self, world: &'w World) -> Option<&'w Token> {
        let uid = self.pass.token?;
        world.tokens.values().map(AsRef::as_ref).find(|token| token.meta.uid == uid)
    }

    /// When its token expires, or without one its certificate. A gateway's certificate must not end the streams of its users.
    pub fn expires(&self, world: &World) -> Option<Timestamp> {
        if self.pass.token.is_some() {
            return self.token(world).map(|token| token.expires);
        }
        Some(self.pass.certificate.as_ref()?.issued.plus_seconds(self.certificate_lifetime?.as_secs()))
    }

    /// The caller of a request. A request without one has not passed through `authz`, which is a bug.
    pub fn of<T>(request: &Request<T>) -> Result<Self, Status> {
        let caller = request.extensions().get::<Identified>();
        caller.cloned().ok_or_else(|| status::internal("a request without an identified caller"))
    }

    /// The VM, if the caller may look into it.
    pub fn vm<'w>(&self, world: &'w World, name: &Name) -> Result<&'w Vm, Rejection> {
        let vm = world.vm(name)?;
        if self.is_kept_out(vm.spec.admin_only) { Err(Rejection::admin_only(vm.subject())) } else { Ok(vm) }
    }

    /// The volume, if the caller may read and write its content.
    pub fn volume<'w>(&self, world: &'w World, name: &Name) -> Result<&'w Volume, Rejection> {
        let volume = world.volume(name)?;
        if self.is_kept_out(volume.spec.admin_only) {
            Err(Rejection::admin_only(volume.subject()))
        } else {
            Ok(volume)
        }
    }

    fn is_kept_out(&self, admin_only: bool) -> bool {
        admin_only && self.role != Some(Role::Admin)
    }

    /// Fails unless the caller is the node `name`.
    pub fn must_be_node(&self, name: &Name) -> Result<(), Status> {
        if self.node() == Some(name.as_str()) {
            return Ok(());
        }
        let detail = format!("the caller is {}", self.identity);
        let rejection =
            Rejection::new(RejectionKind::Denied, "node-speaks-for-itself", format!("node/{name}"), detail);
        Err(status::rejected(&rejection))
    }
}

/// An identified caller and a fingerprint of its request.
#[derive(Clone, Debug)]
pub struct Caller {
    who: Identified,
    /// The request that the request id belongs to. None: not checked.
    pub asked: Option<Fingerprint>,
}

impl Caller {
    /// A caller whose request is never repeated.
    pub fn new(identity: String, role: Option<Role>) -> Self {
        Caller { who: Identified::new(identity, role), asked: None }
    }

    pub fn coming_from(mut self, origin: Origin) -> Self {
        self.who.pass.origin = origin;
        self
    }

    pub fn of<T: prost::Message>(request: &Request<T>) -> Result<Self, Status> {
        let who = Identified::of(request)?;
        // A node's daemon may reuse a request id to send its newest state, so its content may differ each
        // time.
        let asked = (who.role != Some(Role::Node)).then(|| Fingerprint::of(&who.identity, request.get_ref()));
        Ok(Caller { who, asked })
    }
}

impl Deref for Caller {
    type Target = Identified;

    fn deref(&self) -> &Identified {
        &self.who
    }
}
