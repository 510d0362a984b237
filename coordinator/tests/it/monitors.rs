//! The removal and the replacement of a node that has had a monitor of Ceph.

use std::sync::Arc;

use pvc_coordinator::core::CoordinatorOptions;
use pvc_coordinator::core::ceph::FakeCeph;
use pvc_coordinator::services::{Nodes, Tokens};
use pvc_model::bmc::Sealed;
use pvc_model::ceph::Ceph;
use pvc_model::feature::OURS;
use pvc_model::node::{NodeFacts, NodeRole};
use pvc_model::{Command, Uid};
use pvc_proto::v1;
use pvc_proto::v1::node_service_server::NodeService;
use pvc_proto::v1::token_service_server::TokenService;
use tonic::Code;

use super::cluster::{name, options};
use super::test_api::{TestApi, admin, refused};

/// With the hypervisors hv4 and hv5.
async fn cluster_with(fake: &FakeCeph) -> TestApi {
    let api = TestApi::with(CoordinatorOptions { ceph: Arc::new(fake.clone()), ..options() }).await;
    for node in ["hv4", "hv5"] {
        api.cluster.enrol(node, NodeRole::Hypervisor).await;
    }
    let (_, leader) = api.cluster.leader().await;
    for node in ["hv1", "hv2", "hv3", "hv4", "hv5"] {
        let facts = NodeFacts { cpus: 4, memory_mib: 4096, level: OURS.newest, ..NodeFacts::default() };
        leader.report(&name(node), 1, vec![], vec![], Some(facts), None).await.expect("reported");
    }
    tokio::time::sleep(std::time::Duration::from_secs(10)).await;
    let ceph = Ceph {
        fsid: Uid::from_random(7),
        monitors: Vec::new(),
        user: "pvc".into(),
        keys: Sealed(vec![1]),
        founder: None,
        pools: [name("vms")].into(),
        hosts: Default::default(),
        moving: Default::default(),
        restart: None,
    };
    leader.submit(Command::SetCeph(Box::new(ceph)), "admin/test", None).await.expect("set");
    api
}

#[tokio::test(start_paused = true)]
async fn a_host_is_replaced_only_when_its_dead_monitor_is_gone() {
    let fake = FakeCeph::default();
    let api = cluster_with(&fake).await;
    let request = v1::CreateJoinTokenRequest { node: "hv4".into(), replace: true, ..Default::default() };
    Tokens(api.leading().await).create_join_token(admin(request)).await.expect("made");
    assert!(fake.has_removed_monitor("hv4"));
}

#[tokio::test(start_paused = true)]
async fn a_node_is_removed_only_when_ceph_has_given_up_its_monitor() {
    let fake = FakeCeph::default();
    let api = cluster_with(&fake).await;
    let set_quorum = |monitors: &[&str]| {
        let status = serde_json::json!({"health": {"status": "HEALTH_OK"}, "quorum_names": monitors});
        fake.set_answer("status", status);
    };
    let removal = |node: &str, expected_revision: u64| {
        admin(v1::DeleteNodeRequest {
            name: node.to_owned(),
            expected_revision,
            request_id: format!("remove-{node}"),
        })
    };
    let nodes = Nodes(api.leading().await);

    set_quorum(&["hv1", "hv2", "hv4"]);
    let (_, rule) = refused(nodes.delete_node(removal("hv4", 0)).await);
    assert_eq!(rule, "monitor-expendable", "the monitor of hv3 is down");
    nodes.delete_node(removal("hv5", 0)).await.expect("it has no monitor");

    set_quorum(&["hv1", "hv2", "hv3", "hv4"]);
    fake.deny(Some("mon remove"));
    assert_eq!(refused(nodes.delete_node(removal("hv4", 0)).await).1, "monitor-expendable");
    let (_, rule) = refused(nodes.delete_node(removal("hv4", u64::MAX)).await);
    assert_ne!(rule, "monitor-expendable", "Ceph is not asked for a request that is refused anyway");
    let follower = Nodes(api.following().await);
    assert_eq!(refused(follower.delete_node(removal("hv4", 0)).await).0, Code::Unavailable);

    fake.deny(None);
    nodes.delete_node(removal("hv4", 0)).await.expect("removed");
    nodes.delete_node(removal("hv4", 0)).await.expect("a repeated request has the first one's outcome");
}
