//! What an administrator has set in Ceph by hand.

use std::sync::Arc;
use std::time::Duration;

use pvc_coordinator::core::CoordinatorOptions;
use pvc_coordinator::core::ceph::{Ceph, FakeCeph};
use pvc_coordinator::services::{ClusterInfo, Storage};
use pvc_model::bmc::Sealed;
use pvc_model::ceph::Ceph as StoredCeph;
use pvc_model::feature::OURS;
use pvc_model::node::NodeFacts;
use pvc_model::{Command, Uid};
use pvc_proto::v1;
use pvc_proto::v1::cluster_service_server::ClusterService;
use pvc_proto::v1::storage_service_server::StorageService;
use serde_json::json;
use tokio::time::sleep;

use super::cluster::{name, options};
use super::test_api::{TestApi, admin, refused};

const NODES: [&str; 3] = ["hv1", "hv2", "hv3"];

async fn with_own_ceph(fake: &FakeCeph) -> TestApi {
    let api = TestApi::with(CoordinatorOptions { ceph: Arc::new(fake.clone()), ..options() }).await;
    let (_, leader) = api.cluster.leader().await;
    for node in NODES {
        let facts = NodeFacts { cpus: 4, memory_mib: 4096, level: OURS.newest, ..NodeFacts::default() };
        leader.report(&name(node), 1, vec![], vec![], Some(facts), None).await.expect("reported");
    }
    sleep(Duration::from_secs(10)).await;
    let ceph = StoredCeph {
        fsid: Uid::from_random(7),
        monitors: Vec::new(),
        user: "pvc".into(),
        keys: Sealed(vec![1]),
        founder: None,
        pools: Default::default(),
        hosts: Default::default(),
        moving: Default::default(),
        restart: None,
    };
    leader.submit(Command::SetCeph(Box::new(ceph)), "admin/test", None).await.expect("set");
    api
}

/// Submits the command, if there is one. Returns what has the flag noout a while later.
async fn spared_after(api: &TestApi, fake: &FakeCeph, command: Option<Command>) -> Vec<String> {
    let (_, leader) = api.cluster.leader().await;
    if let Some(command) = command {
        leader.submit(command, "admin/test", None).await.expect("accepted");
    }
    sleep(Duration::from_secs(20)).await;
    let ceph = Ceph::of(fake, &leader.world()).expect("a Ceph");
    Vec::from_iter(ceph.spared_hosts().await.expect("an answer"))
}

#[tokio::test(start_paused = true)]
async fn pvc_clears_only_its_own_noout() {
    let fake = FakeCeph::default();
    fake.set_answer("status", json!({"health": {"status": "HEALTH_OK"}, "quorum_names": NODES}));
    let tree = json!([
        {"id": -2, "name": "hv2", "type": "host", "children": [0]},
        {"id": 0, "name": "osd.0", "type": "osd", "status": "up", "reweight": 1.0},
    ]);
    fake.set_answer("osd tree", json!({"nodes": tree}));
    // Earlier builds kept no record of their flags, and set none on a rack.
    fake.set_spared(&["hv2", "rack1"]);
    let api = with_own_ceph(&fake).await;
    assert_eq!(spared_after(&api, &fake, None).await, ["rack1"]);

    let flush = || Some(Command::FlushNode { node: name("hv2"), stop_unmovable: false });
    let ready = || Some(Command::ReadyNode { node: name("hv2"), no_return: true });
    assert_eq!(spared_after(&api, &fake, flush()).await, ["hv2", "rack1"]);
    assert_eq!(spared_after(&api, &fake, ready()).await, ["rack1"]);

    fake.set_spared(&["hv2"]);
    for command in [None, flush(), ready()] {
        assert_eq!(spared_after(&api, &fake, command).await, ["hv2"]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_osd_that_has_never_started_cannot_be_located() {
    let fake = FakeCeph::default();
    let osd = json!({"id": 0, "name": "osd.0", "type": "osd", "status": "down", "reweight": 1.0});
    fake.set_answer("osd tree", json!({"nodes": [], "stray": [osd]}));
    let api = with_own_ceph(&fake).await;
    let storage = Storage(api.leading().await);
    let answer = storage.locate_osd(admin(v1::LocateOsdRequest { id: 0, on: true })).await;
    assert_eq!(refused(answer).1, "osd-started");
}

#[tokio::test(start_paused = true)]
async fn a_rotation_that_is_committed_is_not_checked_again() {
    let fake = FakeCeph::default();
    fake.set_answer("status", json!({"health": {"status": "HEALTH_OK"}, "quorum_names": ["hv1"]}));
    let api = with_own_ceph(&fake).await;
    api.hosts.down.write().extend(NODES.map(name));
    let (_, leader) = api.cluster.leader().await;
    let stored = Command::SetCephLogin {
        old_keys: Sealed(vec![1]),
        monitors: Vec::new(),
        user: "pvc-1".into(),
        keys: Sealed(vec![2]),
    };
    leader.submit(stored, "admin/root", Some("first".to_owned())).await.expect("stored");
    let storage = Storage(api.leading().await);
    let restart = async {
        sleep(Duration::from_secs(5)).await;
        fake.set_answer("status", json!({"health": {"status": "HEALTH_OK"}, "quorum_names": NODES}));
    };
    let request = admin(v1::RotateCephKeysRequest { request_id: "first".to_owned() });
    let (answer, ()) = tokio::join!(storage.rotate_ceph_keys(request), restart);
    answer.expect("it waits for the monitors");
}

#[tokio::test(start_paused = true)]
async fn a_pool_that_ceph_has_already_changes_only_as_requested() {
    let fake = FakeCeph::default();
    let api = with_own_ceph(&fake).await;
    api.hosts.down.write().extend(NODES.map(name));
    let pool = json!({"pool_name": "old", "size": 4, "min_size": 3, "quota_max_bytes": 4096});
    fake.set_answer("osd pool ls", json!([pool]));
    fake.deny(Some("osd pool set"));
    let storage = Storage(api.leading().await);
    let add =
        |copies| admin(v1::CreateStoragePoolRequest { name: "old".to_owned(), copies, ..Default::default() });
    assert_eq!(refused(storage.create_storage_pool(add(3)).await).1, "ceph-accepts");
    storage.create_storage_pool(add(0)).await.expect("nothing is set in Ceph");
}

#[tokio::test(start_paused = true)]
async fn the_answer_warns_of_risky_settings_of_a_pool() {
    let fake = FakeCeph::default();
    let api = with_own_ceph(&fake).await;
    api.hosts.down.write().extend(NODES.map(name));
    let storage = Storage(api.leading().await);
    let add = admin(v1::CreateStoragePoolRequest { name: "vms".to_owned(), copies: 2, ..Default::default() });
    let warnings = storage.create_storage_pool(add).await.expect("added").into_inner().warnings;
    assert!(warnings.len() == 1 && warnings[0].contains("a single disk"), "{warnings:?}");

    fake.set_answer("osd pool ls", json!([{"pool_name": "vms", "size": 3, "min_size": 2}]));
    fake.set_answer("df", json!({"pools": [{"name": "vms", "stats": {"stored": 100, "max_avail": 900}}]}));
    for (copies, quota, count) in [(3, 101, 0), (3, 100, 1), (4, 100, 2)] {
        let change = admin(v1::UpdateStoragePoolRequest {
            name: "vms".to_owned(),
            copies: Some(copies),
            quota_bytes: Some(quota),
            ..Default::default()
        });
        let warnings = storage.update_storage_pool(change).await.expect("changed").into_inner().warnings;
        assert_eq!(warnings.len(), count, "{warnings:?}");
    }

    let kind = v1::AuditKind::Access.into();
    let request = admin(v1::ListAuditRequest { about: "pool/vms".into(), kind, ..Default::default() });
    let info = ClusterInfo::new(storage.0.clone());
    let entries = info.list_audit(request).await.expect("an audit").into_inner().entries;
    assert_eq!(entries.len(), 3, "{entries:?}");
    let summary = &entries[0].summary;
    assert!(summary.contains(": 4 replicas") && summary.contains("(was 3 replicas"), "{summary}");
}
