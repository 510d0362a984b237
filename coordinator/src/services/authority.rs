//! The cluster's CA: which root signs, and which ones are trusted. All of it follows from this coordinator's folder of the CA and
//! from the step of the roll that the cluster's state tells; [`super::roll`] takes the steps.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use pvc_identity::{Ca, CaError, CaPin, Roots};
use pvc_model::authority::{NodeRoots, Roll, RollStep};
use pvc_model::node::NodeRole;
use pvc_model::{Name, Rejection};
use pvc_proto::internal::v1::{AuthorityRequest, AuthorityResponse, TakeAuthorityRequest};
use tonic::{Code, Status};

use super::caller::Caller;
use super::shared::{Shared, refuse};
use crate::status;

/// What each node has said of its own certificate, to this coordinator, since it runs.
#[derive(Clone, Default)]
pub struct Holders(Arc<Mutex<HashMap<Name, NodeRoots>>>);

impl Holders {
    fn note(&self, node: Name, held: NodeRoots) {
        self.0.lock().insert(node, held);
    }

    /// None: the node has said nothing yet.
    pub fn of(&self, node: &Name) -> Option<NodeRoots> {
        self.0.lock().get(node).cloned()
    }
}

/// The fingerprint of a root in the cluster's state.
pub fn pin_of(root_pem: &str) -> Option<CaPin> {
    CaPin::of_pem(root_pem).ok()
}

/// The roots as they are to be in this step of a roll. None: the new root's key is not here, and the old one must not sign.
pub fn as_rolled(roots: Roots, roll: Option<&Roll>) -> Option<Roots> {
    let Some((roll, pin)) = roll.and_then(|roll| Some((roll, pin_of(&roll.root_pem)?))) else {
        return Some(roots);
    };
    match roll.step {
        RollStep::Trust => Some(roots),
        RollStep::Sign => roots.signing_by(pin),
        RollStep::End => roots.only(pin),
        // Whoever has put another CA there since knows why.
        RollStep::Over => Some(roots.only(pin).unwrap_or(roots)),
    }
}

fn unusable(shared: &Shared, error: &CaError) -> Status {
    tracing::error!(%error, "the cluster's CA can't be used on this coordinator");
    let subject = format!("node/{}", shared.node);
    let detail = format!("the cluster's CA can't be used here: {error}");
    let help = "copy /etc/pvc/ca from another coordinator";
    status::of(Code::FailedPrecondition, "ca-usable", &subject, &detail, help, None)
}

impl Shared {
    /// The roots, read now: a rolled CA holds at once, and its key is not kept in memory.
    pub fn roots(&self) -> Result<Roots, Status> {
        let roots = self.vault.roots().map_err(|error| unusable(self, &error))?;
        as_rolled(roots, self.core.world().last_roll()).ok_or_else(|| unusable(self, &CaError::KeyMismatch))
    }

    /// The CA for signing.
    pub fn ca(&self) -> Result<Ca, Status> {
        let ca = self.roots()?.ca().map_err(|error| unusable(self, &error))?;
        let world = self.core.world();
        let rolled = world.last_roll().filter(|roll| pin_of(&roll.root_pem) == Some(ca.pin()));
        Ok(match rolled {
            Some(roll) => ca.with_chain(&roll.chain_pem),
            None => ca,
        })
    }
}

/// Tells a holder of a certificate what that is to be like now, and keeps what a node says of its own.
pub fn look(
    shared: &Shared,
    caller: &Caller,
    request: AuthorityRequest,
) -> Result<AuthorityResponse, Status> {
    let roots = shared.roots()?;
    if let Some(node) = caller.node().and_then(|node| node.parse().ok()) {
        let trusted = request.trusted.into_iter().collect();
        shared.holders.note(node, NodeRoots { trusted, signed_by: request.signed_by });
    }
    let signs = roots.pins().first().map(CaPin::to_string).unwrap_or_default();
    Ok(AuthorityResponse { ca_pem: roots.ca_pem(), signs, rolling: shared.core.world().roll().is_some() })
}

/// Takes the CA from the leader while it is being rolled. A root that neither this coordinator nor the cluster's state knows is
/// refused, whoever brings it: a certificate of the old root proves little by now.
pub async fn take(shared: &Shared, caller: &Caller, request: TakeAuthorityRequest) -> Result<(), Status> {
    let world = shared.core.linearizable_world().await.map_err(|error| status::read(&error))?;
    let node = caller.node().and_then(|node| node.parse::<Name>().ok());
    let is_coordinator = node.and_then(|node| world.nodes.get(&node).cloned());
    if is_coordinator.is_none_or(|node| node.spec.role != NodeRole::Coordinator) {
        let detail = "only coordinators may send or get the cluster's CA";
        return Err(status::denied("coordinator-needed", &caller.identity, detail, ""));
    }
    let refused = |detail: &str| Err(refuse(Rejection::precondition("ca-rolled", "cluster/ca", detail)));
    let Some((roll, new)) = world.roll().and_then(|roll| Some((roll, pin_of(&roll.root_pem)?))) else {
        return refused("the CA is not being rolled");
    };
    let key = pvc_identity::Secret::new(request.ca_key_pem);
    let others = pvc_identity::Secret::new(request.other_keys_pem);
    let brought = Roots::parse(&request.ca_pem, &key, &others).map_err(|error| unusable(shared, &error))?;
    let held = shared.vault.roots().map_err(|error| unusable(shared, &error))?.pins();
    if brought.pins().iter().any(|pin| *pin != new && !held.contains(pin)) {
        return refused("one of these root certificates does not belong to the cluster");
    }
    // Nor may the new root be taken away again.
    if as_rolled(brought.clone(), Some(roll)).is_none_or(|as_rolled| as_rolled.pins() != brought.pins())
        || brought.alone(new).is_none()
    {
        return refused("this does not fit the current step of the CA's replacement");
    }
    shared.vault.keep(&brought).map_err(|error| unusable(shared, &error))
}
