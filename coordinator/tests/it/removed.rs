//! A node that was removed from the cluster can do nothing with its certificate any more.

use std::time::Duration;

use prost::Message;
use pvc_coordinator::raft_proof::Proof;
use pvc_coordinator::services::{Agents, Caller, Raft, Shared};
use pvc_identity::Vault;
use pvc_model::feature::{MIGRATION_CA, PROVEN_COORDINATORS};
use pvc_model::node::{NodeFacts, NodeRole};
use pvc_model::{Command, Role};
use pvc_proto::internal::v1::agent_service_server::AgentService;
use pvc_proto::internal::v1::raft_service_server::RaftService;
use pvc_proto::internal::v1::{RaftCall, RaftReply, WatchAssignmentsRequest};
use pvc_proto::v1;
use pvc_proto::v1::cluster_service_server::ClusterService;
use raft_store::{Member, MemberId, RpcKind};
use tonic::{Code, Request, Response, Status};

use super::cluster::{CLUSTER_ID, name};
use super::test_api::{TestApi, admin, next, rule};

/// A proof made with the cluster's CA. Every coordinator still has a copy of it after its removal.
fn proof(api: &TestApi, node: &str) -> Proof {
    let proof = Proof::new(Vault::new(api.ca.path()), name(node));
    proof.ask();
    proof
}

/// The message that carries calls between members.
#[derive(Clone, PartialEq, Message)]
struct Envelope {
    #[prost(string, tag = "1")]
    cluster_id: String,
    #[prost(uint64, tag = "2")]
    from: u64,
    #[prost(uint64, tag = "3")]
    to: u64,
}

fn request(shared: &Shared, node: &str, from: MemberId, kind: usize) -> Request<RaftCall> {
    let target = shared.core.store().options().me.id;
    let cluster_id = CLUSTER_ID.to_owned();
    let payload = Envelope { cluster_id: cluster_id.clone(), from, to: target }.encode_to_vec().into();
    let mut request = Request::new(RaftCall { cluster_id, target, from, kind: kind as u32 + 1, payload });
    request.extensions_mut().insert(Caller::new(format!("node/{node}"), Some(Role::Node)));
    request
}

async fn call(
    shared: &Shared,
    node: &str,
    from: MemberId,
    kind: usize,
) -> Result<Response<RaftReply>, Status> {
    Raft(shared.clone()).call(request(shared, node, from, kind)).await
}

const HELLO: usize = 5;

#[tokio::test(start_paused = true)]
async fn a_removed_node_does_not_get_into_raft() {
    let mut api = TestApi::open().await;
    let (_, leader) = api.cluster.leader().await;
    let shareds = [api.leading().await, api.following().await];
    let hypervisor = api.cluster.enrol("hv8", NodeRole::Hypervisor).await;
    let coordinator = api.cluster.enrol("hv9", NodeRole::Coordinator).await;
    api.cluster.open(coordinator, "hv9").await;
    leader.store().add_learner(Member::new(coordinator, "hv9:7443")).await.expect("a learner");
    leader.store().promote(coordinator).await.expect("a voter");
    for shared in &shareds {
        shared.core.linearizable_world().await.expect("it knows");
        call(shared, "hv9", coordinator, HELLO).await.expect("a member speaks");
    }
    let no_vote = v1::SetVoterRequest { node: "hv9".to_owned(), ..Default::default() };
    api.info().await.set_voter(admin(no_vote)).await.expect("a hypervisor now");
    api.cluster.kill(coordinator).await;
    for node in ["hv8", "hv9"] {
        let remove = Command::DeleteNode { name: name(node), expected_revision: 0 };
        leader.submit(remove, "admin/root", None).await.expect("removed");
    }
    let proofs = [proof(&api, "hv8"), proof(&api, "hv9")];
    for shared in &shareds {
        shared.core.linearizable_world().await.expect("it knows");
        let before = shared.core.store().status().borrow().clone();
        for ((node, own), proof) in [("hv8", hypervisor), ("hv9", coordinator)].into_iter().zip(&proofs) {
            // The node's own member id, an invented one, and those of current members.
            for from in [own, 4711, 1, 2, 3] {
                for kind in 0..RpcKind::ALL.len() {
                    let refused = call(shared, node, from, kind).await.expect_err("refused");
                    assert_eq!(refused.code(), Code::PermissionDenied, "{node} as {from}, {kind}: {refused}");
                    let mut proven = request(shared, node, from, kind);
                    proof.add(proven.metadata_mut());
                    let refused = Raft(shared.clone()).call(proven).await.expect_err("refused all the same");
                    assert_eq!(refused.code(), Code::PermissionDenied, "{node} as {from}, {kind}: {refused}");
                }
            }
        }
        let after = shared.core.store().status().borrow().clone();
        assert_eq!((before.term, before.leader), (after.term, after.leader));
    }
}

#[tokio::test(start_paused = true)]
async fn a_former_host_does_not_speak_as_its_successor() {
    let api = TestApi::open().await;
    let shared = api.leading().await;
    let successor = shared.core.world().nodes[&name("hv2")].status.member_id;
    let mut former = request(&shared, "hv2", successor, HELLO);
    former.extensions_mut().get_mut::<Caller>().expect("a caller").is_former_host = true;
    let refused = Raft(shared).call(former).await.expect_err("its key is a former one");
    assert_eq!(rule(&refused), "raft-peer");
}

#[tokio::test(start_paused = true)]
async fn nodes_learn_the_former_keys_of_a_name_that_a_coordinator_takes() {
    let api = TestApi::open().await;
    let (_, leader) = api.cluster.leader().await;
    for node in ["hv1", "hv2", "hv3"] {
        let facts = NodeFacts { level: MIGRATION_CA, ..NodeFacts::default() };
        leader.report(&name(node), 1, vec![], vec![], Some(facts), None).await.expect("reported");
    }
    leader.worlds().wait_for(|world| world.level() == MIGRATION_CA).await.expect("raised");
    api.cluster.enrol("hv8", NodeRole::Hypervisor).await;
    let remove = Command::DeleteNode { name: name("hv8"), expected_revision: 0 };
    leader.submit(remove, "admin/root", None).await.expect("removed");
    let mut watch = Request::new(WatchAssignmentsRequest { node: "hv1".to_owned(), guests: Vec::new() });
    watch.extensions_mut().insert(Caller::new("node/hv1", Some(Role::Node)));
    let agents = Agents(api.leading().await);
    let mut stream = agents.watch_assignments(watch).await.expect("a stream").into_inner();
    let mut message = next(&mut stream).await.expect("the first message");
    assert!(message.former_keys.is_empty(), "no coordinator has that name");

    let create = Command::CreateJoinToken {
        name: name("again"),
        lifetime_seconds: 0,
        node: None,
        secret_hash: "00".repeat(32),
    };
    leader.submit(create, "admin/root", None).await.expect("a token");
    let redeem = Command::RedeemJoinToken {
        token: name("again"),
        secret_hash: "00".repeat(32),
        node: name("hv8"),
        role: Some(NodeRole::Coordinator),
        address: "hv8:7443".to_owned(),
        key_hash: "22".repeat(32),
        standby: false,
    };
    let joined = leader.submit(redeem, "anonymous", None).await.expect("joined");
    while message.revision < joined.revision {
        message = next(&mut stream).await.expect("a change");
    }
    assert_eq!(message.former_keys, [format!("hv8:{}", "11".repeat(32))]);
}

/// A replica that was away must accept calls from members that it does not know. Otherwise it would never
/// learn of them.
#[tokio::test(start_paused = true)]
async fn a_replica_out_of_contact_hears_coordinators_and_no_others() {
    let api = TestApi::open().await;
    let (_, leader) = api.cluster.leader().await;
    for node in ["hv1", "hv2", "hv3"] {
        let facts = NodeFacts { level: PROVEN_COORDINATORS, ..NodeFacts::default() };
        leader.report(&name(node), 1, vec![], vec![], Some(facts), None).await.expect("reported");
    }
    leader.worlds().wait_for(|world| world.level() == PROVEN_COORDINATORS).await.expect("raised");
    let shared = api.following().await;
    let proof = proof(&api, "hv9");
    let as_hv9 = async || {
        let mut proven = request(&shared, "hv9", 4711, HELLO);
        proof.add(proven.metadata_mut());
        Raft(shared.clone()).call(proven).await
    };
    as_hv9().await.expect_err("the others say that there is no such member");
    let store = api.cluster.cut(shared.core.store().options().me.id);
    while store.in_contact() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let refused = call(&shared, "hv9", 4711, HELLO).await.expect_err("it has shown nothing");
    assert_eq!(rule(&refused), "coordinator-proven");
    as_hv9().await.expect("it holds the CA");
    let mut copied = request(&shared, "hv8", 4711, HELLO);
    proof.add(copied.metadata_mut());
    Raft(shared.clone()).call(copied).await.expect_err("another's proof");

    // A node that it knows has joined again meanwhile, with a new member id.
    let refused = call(&shared, "hv1", 4712, HELLO).await.expect_err("it has shown nothing");
    assert_eq!(rule(&refused), "coordinator-proven");
    let mut rejoined = request(&shared, "hv1", 4712, HELLO);
    self::proof(&api, "hv1").add(rejoined.metadata_mut());
    Raft(shared.clone()).call(rejoined).await.expect("it holds the CA");
}
