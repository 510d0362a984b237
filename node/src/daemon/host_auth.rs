//! The auth layer of a hypervisor. A hypervisor has no copy of the cluster's state in which it could look callers up. So it
//! admits only coordinators: those that its last assignments have named, or without any, those in its configuration.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use parking_lot::RwLock;
use pvc_coordinator::status;
use pvc_identity::{Identity, PeerIdentity};
use pvc_proto::internal::v1::Assignments;
use tonic::Status;

/// All coordinators that this node knows.
#[derive(Clone)]
pub struct KnownCoordinators(Arc<RwLock<Known>>);

struct Known {
    names: BTreeSet<String>,
    /// Of hosts that had one of these names before, each as "NAME:KEY_HASH". Their certificates may still be valid.
    former_keys: Vec<String>,
}

impl KnownCoordinators {
    pub fn new<'a>(names: impl Iterator<Item = &'a str>, former_keys: Vec<String>) -> Self {
        let known = Known { names: names.map(str::to_owned).collect(), former_keys };
        KnownCoordinators(Arc::new(RwLock::new(known)))
    }

    pub fn update(&self, assignments: &Assignments) {
        let mut known = self.0.write();
        if !assignments.coordinators.is_empty() {
            known.names =
                assignments.coordinators.iter().map(|coordinator| coordinator.node.clone()).collect();
        }
        known.former_keys.clone_from(&assignments.former_keys);
    }

    pub fn former_keys(&self) -> Vec<String> {
        self.0.read().former_keys.clone()
    }

    pub(super) fn has(&self, name: &str, key_hash: &str) -> bool {
        let known = self.0.read();
        known.names.contains(name) && !known.former_keys.contains(&format!("{name}:{key_hash}"))
    }
}

#[derive(Clone)]
struct HostAuthLayer {
    known: KnownCoordinators,
    cluster_id: Arc<str>,
}

/// Puts everything in `router` behind the auth layer.
pub fn guard(router: Router, known: KnownCoordinators, cluster_id: &str) -> Router {
    let auth = HostAuthLayer { known, cluster_id: cluster_id.into() };
    router.fallback(not_served).layer(from_fn_with_state(auth, pass))
}

/// A coordinator whose store is closed is still in everybody's list. A client takes `Unimplemented` for the cluster's answer, and
/// would never ask another one.
async fn not_served(request: Request) -> Response {
    let refusal = status::unreachable("host", "it does not work as a coordinator now");
    pvc_coordinator::auth_layer::refusal_for(&request)(refusal)
}

async fn pass(State(auth): State<HostAuthLayer>, request: Request, next: Next) -> Response {
    let peer = request.extensions().get::<pvc_client::Caller>().and_then(|caller| caller.peer.as_ref());
    match auth.admit(peer) {
        Ok(()) => next.run(request).await,
        Err(status) => pvc_coordinator::auth_layer::refusal_for(&request)(status),
    }
}

impl HostAuthLayer {
    fn admit(&self, peer: Option<&PeerIdentity>) -> Result<(), Status> {
        let Some(peer) = peer else {
            let help = "call a coordinator; it forwards the call to this host";
            return Err(status::unauthenticated(
                "certificate-needed",
                "host",
                "the caller showed no certificate",
                help,
            ));
        };
        let shown = peer.identity.to_string();
        let help = "call a coordinator; it forwards the call to this host";
        match &peer.identity {
            _ if peer.cluster_id != *self.cluster_id => {
                Err(status::denied("same-cluster", &shown, "its certificate is of another cluster", ""))
            }
            Identity::Node(name) if self.known.has(name, &peer.key_hash) => Ok(()),
            Identity::Node(_) | Identity::Admin(_) | Identity::Service(_) => Err(status::denied(
                pvc_client::NO_COORDINATOR,
                &shown,
                "only coordinators may call a hypervisor",
                help,
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use pvc_proto::internal::v1::Coordinator;
    use tonic::codegen::Service as _;

    use super::*;

    fn peer(cluster: &str, identity: Identity) -> PeerIdentity {
        PeerIdentity {
            cluster_id: cluster.to_owned(),
            identity,
            not_before: jiff::Timestamp::UNIX_EPOCH,
            not_after: jiff::Timestamp::MAX,
            fingerprint: String::new(),
            key_hash: String::new(),
            serial: String::new(),
        }
    }

    #[test]
    fn coordinators_alone_are_admitted() {
        let known = KnownCoordinators::new(["hv1"].into_iter(), Vec::new());
        let auth = HostAuthLayer { known: known.clone(), cluster_id: "c".into() };
        let node = |name| Identity::node(name).expect("a node");
        let admitted = |peer: &PeerIdentity| auth.admit(Some(peer)).is_ok();
        assert!(admitted(&peer("c", node("hv1"))));
        assert!(!admitted(&peer("c", node("hv2"))), "no coordinator");
        assert!(!admitted(&peer("other", node("hv1"))), "another cluster's");
        assert!(!admitted(&peer("c", Identity::admin("root").expect("an admin"))));
        assert!(auth.admit(None).is_err());
        let coordinators = vec![Coordinator { node: "hv2".to_owned(), address: String::new() }];
        known.update(&Assignments { coordinators, ..Assignments::default() });
        assert!(!admitted(&peer("c", node("hv1"))), "no longer one");
        assert!(admitted(&peer("c", node("hv2"))));
    }

    #[tokio::test]
    async fn a_heartbeat_of_a_coordinator_is_sent_on_to_another_host() {
        let routes = tonic::service::Routes::default().into_axum_router();
        let mut router = guard(routes, KnownCoordinators::new(["hv1"].into_iter(), Vec::new()), "c");
        let caller = pvc_client::Caller {
            peer: Some(peer("c", Identity::node("hv1").expect("a node"))),
            remote_addr: ([127, 0, 0, 1], 1).into(),
        };
        let request = http::Request::post("/pvc.internal.v1.AgentService/Heartbeat")
            .header("content-type", "application/grpc")
            .extension(caller)
            .body(axum::body::Body::empty());
        let response = router.call(request.expect("a request")).await.expect("an answer");
        let refusal = Status::from_header_map(response.headers()).expect("a status");
        assert_eq!(refusal.code(), tonic::Code::Unavailable);
    }

    #[test]
    fn a_former_host_is_refused_under_the_name_of_a_coordinator() {
        let known = KnownCoordinators::new(["hv1", "hv2"].into_iter(), Vec::new());
        let auth = HostAuthLayer { known: known.clone(), cluster_id: "c".into() };
        let admitted = |name: &str, key: &str| {
            let identity = Identity::node(name).expect("a node");
            auth.admit(Some(&PeerIdentity { key_hash: key.to_owned(), ..peer("c", identity) })).is_ok()
        };
        known.update(&Assignments { former_keys: vec!["hv1:old".to_owned()], ..Assignments::default() });
        assert!(!admitted("hv1", "old"));
        assert!(admitted("hv1", "new"));
        assert!(admitted("hv2", "old"), "a node can report any key as its own");
        known.update(&Assignments::default());
        assert!(admitted("hv1", "old"), "it has joined again with its key");
    }
}
