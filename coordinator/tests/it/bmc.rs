//! Nodes' BMCs: settings, checks and power operations by users, and the leader's own checks. The BMCs are
//! fakes.

use std::sync::Arc;
use std::time::Duration;

use pvc_coordinator::core::power::{
    BmcAccess, BmcFault, BmcRelay, FakeBmcs, Inspection, Power, PowerError, PowerState,
};
use pvc_coordinator::core::{CoordinatorOptions, next_leader};
use pvc_coordinator::services::{Incidents, Nodes};
use pvc_model::feature::OURS;
use pvc_model::node::NodeFacts;
use pvc_model::{Name, Node, World};
use pvc_proto::v1;
use pvc_proto::v1::cluster_service_server::ClusterService;
use pvc_proto::v1::incident_service_server::IncidentService;
use pvc_proto::v1::node_service_server::NodeService;
use tokio::time::sleep;
use tonic::Code;

use super::cluster::{name, options};
use super::test_api::{TestApi, admin, help, refused};

const HV1: &str = "00000000-0000-4000-8000-000000000001";
const HV2: &str = "00000000-0000-4000-8000-000000000002";
const PASSWORD: &str = "lab-secret";

/// Three nodes. hv1 and hv2 report their system UUIDs, and so do their BMCs. hv3's BMC can't report one.
async fn api() -> (TestApi, FakeBmcs) {
    let rack = FakeBmcs::default();
    for (host, address, identity) in [("hv1", "b1:623", HV1), ("hv2", "b2:623", HV2), ("hv3", "b3:623", "")] {
        rack.add(host, address, identity);
    }
    let options = CoordinatorOptions { power: Arc::new(rack.clone()), ..options() };
    let api = TestApi::with(options).await;
    let (_, leader) = api.cluster.leader().await;
    for (node, uuid) in [("hv1", HV1), ("hv2", HV2)] {
        let facts = NodeFacts { system_uuid: uuid.into(), cpus: 4, memory_mib: 4096, ..NodeFacts::default() };
        leader.report(&name(node), 1, vec![], vec![], Some(facts), None).await.expect("reported");
    }
    (api, rack)
}

/// The same at the newest feature level.
async fn upgraded() -> (TestApi, FakeBmcs) {
    let (api, rack) = api().await;
    let (_, leader) = api.cluster.leader().await;
    for node in leader.world().nodes.values() {
        let facts = NodeFacts { level: OURS.newest, ..node.status.facts.clone() };
        leader.report(&node.meta.name, 1, vec![], vec![], Some(facts), None).await.expect("reported");
    }
    leader.worlds().wait_for(|world| world.level() == OURS.newest).await.expect("raised");
    (api, rack)
}

fn request(node: &str, address: &str) -> v1::SetNodeBmcRequest {
    v1::SetNodeBmcRequest {
        name: node.to_owned(),
        address: address.to_owned(),
        user: "ADMIN".to_owned(),
        password: PASSWORD.to_owned(),
        ..Default::default()
    }
}

async fn nodes(api: &TestApi) -> Nodes {
    Nodes(api.leading().await)
}

async fn set(api: &TestApi, node: &str, address: &str) -> v1::Bmc {
    let answer = nodes(api).await.set_node_bmc(admin(request(node, address))).await.expect("set");
    answer.into_inner().spec.and_then(|spec| spec.bmc).expect("a BMC")
}

async fn world(api: &TestApi) -> World {
    api.cluster.leader().await.1.world()
}

#[tokio::test(start_paused = true)]
async fn it_is_asked_and_stored_and_its_password_is_seen_nowhere() {
    let (api, _rack) = api().await;
    let bmc = set(&api, "hv1", "B1").await;
    assert_eq!((bmc.address.as_str(), bmc.identity.as_str()), ("b1:623", HV1));
    assert_eq!((bmc.has_password, bmc.wiring()), (true, v1::Wiring::Verified));
    assert!(bmc.sealed_password.is_empty());
    let unknown = set(&api, "hv3", "b3").await;
    assert_eq!(unknown.wiring(), v1::Wiring::NotVerified);

    let nodes = nodes(&api).await;
    let listed = nodes.list_nodes(admin(v1::ListNodesRequest::default())).await.expect("listed").into_inner();
    let got = nodes.get_node(admin(v1::GetNodeRequest { name: "hv1".into(), ..Default::default() }));
    let shown = format!("{listed:?} {:?}", got.await.expect("got"));
    let stored = world(&api).await.nodes[&name("hv1")].spec.bmc.clone().expect("stored");
    assert!(!shown.contains(PASSWORD) && !shown.contains(&format!("{:?}", stored.password.0)), "{shown}");
    assert!(stored.password.0.len() > PASSWORD.len());
    let clear = stored.password.0.windows(PASSWORD.len()).any(|part| part == PASSWORD.as_bytes());
    assert!(!clear, "it is stored sealed");
    let opened = api.leading().await.vault.open("node/hv1", &stored.password.0).expect("opens");
    assert_eq!(opened.expose(), PASSWORD);

    let cleared = v1::ClearNodeBmcRequest { name: "hv1".into(), ..Default::default() };
    let node = nodes.clear_node_bmc(admin(cleared)).await.expect("cleared").into_inner();
    assert!(node.spec.is_some_and(|spec| spec.bmc.is_none()));
}

#[tokio::test(start_paused = true)]
async fn what_does_not_answer_as_it_should_is_not_stored() {
    let (api, rack) = api().await;
    let nodes = nodes(&api).await;
    let refusal = async |request| refused(nodes.set_node_bmc(admin(request)).await);
    let precondition = |rule: &str| (Code::FailedPrecondition, rule.to_owned());

    rack.fail("b1:623", BmcFault::WrongPassword);
    assert_eq!(refusal(request("hv1", "b1")).await, precondition("bmc-password"));
    rack.repair("b1:623");
    rack.fail("b1:623", BmcFault::Dead);
    assert_eq!(refusal(request("hv1", "b1")).await, precondition("bmc-answers"));
    rack.repair("b1:623");
    assert_eq!(refusal(request("hv1", "b9")).await, precondition("bmc-answers"), "nobody is there");
    // The BMC of another node.
    assert_eq!(refusal(request("hv1", "b2")).await, precondition("bmc-of-another-node"));
    rack.identify("b1:623", "00000000-0000-4000-8000-000000000009");
    assert_eq!(refusal(request("hv1", "b1")).await, precondition("bmc-of-this-node"));

    let invalid = |rule: &str| (Code::InvalidArgument, rule.to_owned());
    let with_password =
        |password: &str| v1::SetNodeBmcRequest { password: password.to_owned(), ..request("hv1", "b1") };
    assert_eq!(refusal(with_password("")).await, invalid("bmc-password"));
    assert_eq!(refusal(with_password(&"p".repeat(21))).await, invalid("bmc-password"));
    assert_eq!(refusal(with_password("a\nb")).await, invalid("bmc-password"));
    assert_eq!(refusal(request("hv1", "10.0.0")).await, invalid("bmc-address"));
    let without_user = v1::SetNodeBmcRequest { user: String::new(), ..request("hv1", "b1") };
    assert_eq!(refusal(without_user).await, invalid("bmc-user"));
    assert_eq!(refusal(request("hv9", "b1")).await, (Code::NotFound, "must-exist".to_owned()));
    assert!(world(&api).await.nodes.values().all(|node| node.spec.bmc.is_none()), "nothing was stored");

    let trusted = v1::SetNodeBmcRequest { trust_wiring: true, ..request("hv1", "b1") };
    let node = nodes.set_node_bmc(admin(trusted)).await.expect("an administrator's word").into_inner();
    let bmc = node.spec.and_then(|spec| spec.bmc).expect("a BMC");
    assert_eq!((bmc.trusted, bmc.wiring()), (true, v1::Wiring::NotVerified));
    assert_eq!(rack.orders(), [] as [String; 0], "nothing was switched");
}

#[tokio::test(start_paused = true)]
async fn power_is_switched_by_hand_and_not_from_under_a_vm() {
    switch_by_hand(api().await).await;
}

#[tokio::test(start_paused = true)]
async fn power_is_switched_in_the_same_way_by_tasks() {
    switch_by_hand(upgraded().await).await;
}

#[tokio::test(start_paused = true)]
async fn power_is_not_cut_under_a_guest_that_the_cluster_does_not_know() {
    let (api, rack) = upgraded().await;
    set(&api, "hv2", "b2").await;
    let (_, leader) = api.cluster.leader().await;
    let beat_with_guest = async {
        for sequence in 1_000_000..u64::MAX {
            let mut heartbeat = super::cluster::beat(sequence);
            heartbeat.load.vms_running = 1;
            leader.heartbeat(&name("hv2"), heartbeat).expect("acknowledged");
            sleep(Duration::from_millis(100)).await;
        }
    };
    let off = v1::SetNodePowerRequest {
        name: "hv2".into(),
        action: v1::PowerAction::Off.into(),
        ..Default::default()
    };
    let nodes = nodes(&api).await;
    tokio::select! {
        biased;
        () = beat_with_guest => unreachable!(),
        answer = nodes.set_node_power(admin(off)) => assert_eq!(refused(answer).1, "node-must-be-empty"),
    }
    assert_eq!(rack.power("hv2"), PowerState::On);
}

async fn switch_by_hand((api, rack): (TestApi, FakeBmcs)) {
    let nodes = nodes(&api).await;
    let power = async |node: &str, action: v1::PowerAction, force| {
        let request = v1::SetNodePowerRequest {
            name: node.to_owned(),
            action: action.into(),
            force,
            ..Default::default()
        };
        nodes.set_node_power(admin(request)).await
    };
    let answer = power("hv2", v1::PowerAction::Off, false).await;
    assert!(help(&answer.expect_err("no BMC")).contains("pvc node bmc set hv2"));
    set(&api, "hv2", "b2").await;
    api.define("web1", &[]).await;
    api.run("web1", "hv2").await;
    for action in [v1::PowerAction::Off, v1::PowerAction::Cycle] {
        assert_eq!(refused(power("hv2", action, false).await).1, "node-must-be-empty");
    }
    assert_eq!(refused(power("hv2", v1::PowerAction::Unspecified, true).await).1, "must-be-set");
    assert_eq!(rack.power("hv2"), PowerState::On);
    let answer = power("hv2", v1::PowerAction::Off, true).await.expect("forced").into_inner();
    assert_eq!((answer.power(), rack.power("hv2")), (v1::PowerState::Off, PowerState::Off));
    let answer = power("hv2", v1::PowerAction::On, false).await.expect("on").into_inner();
    assert_eq!((answer.power(), rack.power("hv2")), (v1::PowerState::On, PowerState::On));
    power("hv2", v1::PowerAction::Cycle, true).await.expect("cycled");
    assert_eq!(rack.orders(), ["off b2:623", "on b2:623", "off b2:623", "on b2:623"]);
    let audit = v1::ListAuditRequest { page_size: 3, ..Default::default() };
    let audit = api.info().await.list_audit(admin(audit)).await.expect("an audit").into_inner();
    let told: Vec<&str> = audit.entries.iter().map(|entry| entry.summary.as_str()).collect();
    let off = "power node/hv2 off by its BMC";
    assert_eq!(told, ["power node/hv2 off and on again by its BMC", "power node/hv2 on by its BMC", off]);

    rack.fail("b2:623", BmcFault::Stuck);
    assert_eq!(refused(power("hv2", v1::PowerAction::Off, true).await).1, "power-read-back");
    // The BMC was replaced by another one, which would switch another host.
    rack.repair("b2:623");
    rack.identify("b2:623", HV1);
    assert_eq!(refused(power("hv2", v1::PowerAction::Off, true).await).1, "bmc-same-identity");
    assert_eq!(rack.power("hv2"), PowerState::On);
}

#[tokio::test(start_paused = true)]
async fn a_check_tells_power_identity_and_wiring() {
    let (api, rack) = api().await;
    set(&api, "hv1", "b1").await;
    let nodes = nodes(&api).await;
    let check = async || {
        let request = v1::CheckNodeBmcRequest { name: "hv1".into() };
        nodes.check_node_bmc(admin(request)).await
    };
    rack.slow("b1:623", Duration::from_millis(250));
    let answer = check().await.expect("answered").into_inner();
    assert_eq!((answer.power(), answer.wiring()), (v1::PowerState::On, v1::Wiring::Verified));
    assert_eq!(answer.identity, HV1);
    assert!(answer.took_ms >= 250, "one answer of 250 ms: {}", answer.took_ms);
    rack.set_power("hv1", PowerState::Off);
    rack.identify("b1:623", HV2);
    let answer = check().await.expect("answered").into_inner();
    assert_eq!((answer.power(), answer.wiring()), (v1::PowerState::Unspecified, v1::Wiring::Wrong));
    assert_eq!(answer.fence_proven, None);
    rack.fail("b1:623", BmcFault::Dead);
    assert_eq!(refused(check().await).1, "bmc-answers");
}

/// The message of the fault, if it exists.
async fn fault(api: &TestApi, fault: &str) -> Option<String> {
    world(api).await.faults.get(&name(fault)).map(|fault| fault.message.clone())
}

async fn faults_of_bmcs(api: &TestApi) -> Vec<Name> {
    let world = world(api).await;
    world.faults.keys().filter(|fault| fault.as_str().starts_with("bmc-")).cloned().collect()
}

#[tokio::test(start_paused = true)]
async fn a_bmc_that_would_fail_is_a_fault_before_it_is_needed_and_goes_when_it_is_well() {
    let (api, rack) = api().await;
    for (node, address) in [("hv1", "b1"), ("hv2", "b2"), ("hv3", "b3")] {
        set(&api, node, address).await;
    }
    sleep(Duration::from_secs(330)).await;
    assert_eq!(faults_of_bmcs(&api).await, [] as [Name; 0], "all are well");
    let quiet = world(&api).await.revision;
    sleep(Duration::from_secs(330)).await;
    assert_eq!(world(&api).await.revision, quiet, "checks that find all well commit nothing");

    rack.fail("b1:623", BmcFault::Dead);
    rack.fail("b2:623", BmcFault::WrongPassword);
    rack.identify("b3:623", HV2);
    sleep(Duration::from_secs(420)).await;
    let dead = fault(&api, "bmc-unreachable.hv1").await.expect("it is dead");
    assert_eq!(dead, "no BMC answers at b1:623");
    let wrong = fault(&api, "bmc-wrong.hv2").await.expect("its password was changed");
    assert!(wrong.contains("does not accept this user and password"), "{wrong}");
    let other = fault(&api, "bmc-wrong.hv3").await.expect("it is hv2's");
    assert!(other.contains("belongs to another host"), "{other}");
    let broken = world(&api).await.revision;
    sleep(Duration::from_secs(330)).await;
    assert_eq!(world(&api).await.revision, broken, "what is known is not said again");

    rack.repair("b1:623");
    rack.repair("b2:623");
    rack.identify("b3:623", "");
    sleep(Duration::from_secs(60)).await;
    assert_eq!(faults_of_bmcs(&api).await, [] as [Name; 0], "they are well again");

    rack.identify("b1:623", HV2);
    sleep(Duration::from_secs(420)).await;
    let other = fault(&api, "bmc-wrong.hv1").await.expect("another one answers");
    assert!(other.contains("is not the enrolled one"), "{other}");
    let clear = v1::ClearNodeBmcRequest { name: "hv1".into(), ..Default::default() };
    nodes(&api).await.clear_node_bmc(admin(clear)).await.expect("cleared");
    sleep(Duration::from_secs(10)).await;
    assert_eq!(faults_of_bmcs(&api).await, [] as [Name; 0], "there is none any more");
}

/// The BMCs as other coordinators than the leader see them.
#[derive(Debug)]
struct FromOthers(FakeBmcs);

#[tonic::async_trait]
impl BmcRelay for FromOthers {
    async fn inspect(&self, by: &Node, access: &BmcAccess) -> Option<Result<Inspection, PowerError>> {
        assert_ne!(by.meta.name, access.node);
        let relayed =
            |error: PowerError| PowerError::relayed(&by.meta.name, error.rule(), &error.to_string());
        Some(self.0.inspect(access).await.map_err(relayed))
    }

    async fn tls_key(&self, _: &Node, _: &BmcAccess) -> Option<Result<String, PowerError>> {
        None
    }
}

#[tokio::test(start_paused = true)]
async fn another_coordinator_reads_the_bmc_that_the_leader_does_not_reach() {
    let rack = FakeBmcs::default();
    let options = CoordinatorOptions {
        power: Arc::new(FakeBmcs::default()),
        bmc_relay: Some(Arc::new(FromOthers(rack.clone()))),
        ..options()
    };
    let api = TestApi::with(options).await;
    let leader = api.leading().await.node.to_string();
    rack.add(&leader, "own:623", "");
    set(&api, &leader, "own").await;
    sleep(Duration::from_secs(420)).await;
    assert_eq!(faults_of_bmcs(&api).await, [] as [Name; 0]);

    rack.fail("own:623", BmcFault::WrongPassword);
    sleep(Duration::from_secs(420)).await;
    assert_eq!(faults_of_bmcs(&api).await, [name(&format!("bmc-wrong.{leader}"))]);
    rack.repair("own:623");
    rack.fail("own:623", BmcFault::Dead);
    sleep(Duration::from_secs(60)).await;
    let dead = fault(&api, &format!("bmc-unreachable.{leader}")).await.expect("nobody reaches it");
    assert!(dead.starts_with("no BMC answers at own:623 (tried from hv"), "{dead}");
}

#[tokio::test(start_paused = true)]
async fn one_lost_answer_is_no_fault() {
    let (api, rack) = api().await;
    set(&api, "hv1", "b1").await;
    let before = world(&api).await.revision;
    for _ in 0..5 {
        rack.fail("b1:623", BmcFault::Dead);
        let asked = rack.asked("b1:623");
        while rack.asked("b1:623") == asked {
            sleep(Duration::from_secs(1)).await;
        }
        rack.repair("b1:623");
        sleep(Duration::from_secs(60)).await;
        assert_eq!(world(&api).await.revision, before, "nothing is raised, and so nothing cleared");
    }
}

async fn cycle(api: &TestApi, node: &str) -> v1::SetNodePowerResponse {
    let request = v1::SetNodePowerRequest {
        name: node.into(),
        action: v1::PowerAction::Cycle.into(),
        request_id: "cycle".into(),
        ..Default::default()
    };
    nodes(api).await.set_node_power(admin(request)).await.expect("cycled").into_inner()
}

#[tokio::test(start_paused = true)]
async fn a_node_without_a_bmc_is_a_fault_only_where_others_have_one() {
    let (api, _rack) = upgraded().await;
    let stands_after = async |seconds| {
        sleep(Duration::from_secs(seconds)).await;
        world(&api).await.faults.contains_key(&name("nodes-unfenceable"))
    };
    api.define("web1", &[]).await;
    api.run("web1", "hv2").await;
    assert!(!stands_after(330).await, "this cluster does without BMCs");
    set(&api, "hv1", "b1").await;
    assert!(!stands_after(60).await, "BMCs are set one after the other");
    assert!(stands_after(270).await);
    set(&api, "hv2", "b2").await;
    assert!(!stands_after(15).await);
}

#[tokio::test(start_paused = true)]
async fn the_check_leaves_out_an_acknowledged_node_without_a_bmc() {
    let (api, _rack) = upgraded().await;
    let is_named = async || {
        let incidents = Incidents(api.leading().await);
        let check = incidents.check_cluster(admin(v1::CheckClusterRequest {})).await.expect("checked");
        check.into_inner().summary.contains("hv2 can't be fenced")
    };
    api.define("web1", &[]).await;
    api.run("web1", "hv2").await;
    set(&api, "hv1", "b1").await;
    sleep(Duration::from_secs(330)).await;
    assert!(is_named().await);
    let request = v1::AckFaultRequest { name: "nodes-unfenceable".into(), ..Default::default() };
    api.info().await.ack_fault(admin(request)).await.expect("acknowledged");
    assert!(!is_named().await);
}

#[tokio::test(start_paused = true)]
async fn a_cycle_ends_once_although_caller_leader_and_bmc_fail() {
    let (api, rack) = upgraded().await;
    set(&api, "hv2", "b2").await;
    rack.slow("b2:623", Duration::from_secs(4));
    assert!(tokio::time::timeout(Duration::from_secs(5), cycle(&api, "hv2")).await.is_err());
    assert_eq!(rack.power("hv2"), PowerState::Off);
    rack.fail("b2:623", BmcFault::Busy);
    // The former leader stays a voter. Otherwise the quorum would need hv2, and the order to power it off would not be repeated.
    let (former, leader) = api.cluster.leader().await;
    let next = api.cluster.coordinators.keys().find(|id| **id != former).expect("there are three");
    leader.store().transfer_leadership(*next).await.expect("handed over");
    sleep(Duration::from_secs(60)).await;
    rack.repair("b2:623");
    sleep(Duration::from_secs(30)).await;
    assert_eq!(rack.power("hv2"), PowerState::On);
    let orders = rack.orders();
    assert_eq!(orders.iter().position(|order| order.starts_with("on")), Some(orders.len() - 1), "{orders:?}");
    assert_eq!(cycle(&api, "hv2").await.power(), v1::PowerState::On, "the first one's outcome");
    assert_eq!(rack.orders(), orders);
    assert!(world(&api).await.nodes[&name("hv2")].status.fence_proven.is_some());
}

#[tokio::test(start_paused = true)]
async fn another_leader_powers_the_leaders_host_off() {
    let (api, rack) = upgraded().await;
    set(&api, "hv1", "b1").await;
    let leader = async || api.cluster.leader().await.1.leader();
    assert_eq!(leader().await, Some(name("hv1")));
    let action = v1::PowerAction::Off.into();
    let request = v1::SetNodePowerRequest { name: "hv1".into(), action, no_wait: true, ..Default::default() };
    nodes(&api).await.set_node_power(admin(request)).await.expect("accepted");
    sleep(Duration::from_secs(30)).await;
    assert_eq!(rack.orders(), ["off b1:623"]);
    assert_ne!(leader().await, Some(name("hv1")));
}

#[tokio::test(start_paused = true)]
async fn no_leader_hands_over_to_a_host_that_is_to_lose_its_power() {
    let (api, rack) = upgraded().await;
    set(&api, "hv2", "b2").await;
    let leader = api.cluster.leader().await.1;
    let may_lead =
        || next_leader(leader.store(), &leader.world(), |node| node.meta.name == name("hv2")).is_some();
    assert!(may_lead());
    rack.fail("b2:623", BmcFault::Dead);
    let action = v1::PowerAction::Off.into();
    let request = v1::SetNodePowerRequest { name: "hv2".into(), action, no_wait: true, ..Default::default() };
    nodes(&api).await.set_node_power(admin(request)).await.expect("accepted");
    sleep(Duration::from_secs(1)).await;
    assert!(!may_lead());
}

#[tokio::test(start_paused = true)]
async fn a_forced_fence_is_refused_while_a_voter_is_out_of_step() {
    let (api, rack) = upgraded().await;
    set(&api, "hv2", "b2").await;
    let _store = api.cluster.cut(world(&api).await.nodes[&name("hv3")].status.member_id);
    sleep(Duration::from_secs(10)).await;
    let request = v1::FenceNodeRequest { name: "hv2".into(), force: true, ..Default::default() };
    let refusal = nodes(&api).await.fence_node(admin(request)).await.expect_err("no quorum would be left");
    assert!(refusal.message().contains("out of step with the leader: hv3"), "{refusal}");
    assert!(world(&api).await.nodes[&name("hv2")].status.fence.is_none());
    assert_eq!(rack.orders(), [] as [String; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_cycle_waits_for_a_voter_that_is_out_of_step_and_names_it() {
    let (api, rack) = upgraded().await;
    set(&api, "hv2", "b2").await;
    let hv3 = world(&api).await.nodes[&name("hv3")].status.member_id;
    let store = api.cluster.cut(hv3);
    sleep(Duration::from_secs(10)).await;
    let action = v1::PowerAction::Cycle.into();
    let request = v1::SetNodePowerRequest { name: "hv2".into(), action, ..Default::default() };
    let refusal =
        nodes(&api).await.set_node_power(admin(request)).await.expect_err("no quorum would be left");
    assert!(refusal.message().contains("out of step with the leader: hv3"), "{refusal}");
    assert_eq!(rack.orders(), [] as [String; 0]);

    let rejoin = async {
        sleep(Duration::from_secs(5)).await;
        api.cluster.join(hv3, store);
    };
    tokio::join!(cycle(&api, "hv2"), rejoin);
    assert_eq!(rack.orders(), ["off b2:623", "on b2:623"]);
}

#[tokio::test(start_paused = true)]
async fn a_cycle_that_the_node_does_not_feel_proves_nothing() {
    let (api, rack) = upgraded().await;
    set(&api, "hv3", "b3").await;
    let action = v1::PowerAction::Cycle.into();
    let request = v1::SetNodePowerRequest { name: "hv3".into(), action, ..Default::default() };
    assert_eq!(refused(nodes(&api).await.set_node_power(admin(request)).await).1, "bmc-contradicted");
    assert_eq!(rack.power("hv3"), PowerState::On);
    assert!(world(&api).await.faults.contains_key(&name("bmc-contradicted.hv3")));
    assert_eq!(world(&api).await.nodes[&name("hv3")].status.fence_proven, None);
    let orders = rack.orders();
    let request = v1::SetNodePowerRequest { name: "hv3".into(), action, ..Default::default() };
    assert_eq!(refused(nodes(&api).await.set_node_power(admin(request)).await).1, "bmc-contradicted");
    assert_eq!(rack.orders(), orders, "the other server does not lose its power again");
}

#[tokio::test(start_paused = true)]
async fn a_host_that_has_booted_again_at_once_does_not_contradict_its_bmc() {
    let (api, rack) = upgraded().await;
    set(&api, "hv3", "b3").await;
    let boot = async {
        while rack.power("hv3") == PowerState::On {
            sleep(Duration::from_millis(100)).await;
        }
        sleep(Duration::from_secs(1)).await;
        rack.set_power("hv3", PowerState::On);
        let before = world(&api).await.nodes[&name("hv3")].status.facts.clone();
        let facts = NodeFacts { boot_id: "next".into(), ..before };
        let (_, leader) = api.cluster.leader().await;
        leader.report(&name("hv3"), 1, vec![], vec![], Some(facts), None).await.expect("reported");
    };
    let action = v1::PowerAction::Off.into();
    let request = v1::SetNodePowerRequest { name: "hv3".into(), action, ..Default::default() };
    let nodes = nodes(&api).await;
    let (answer, ()) = tokio::join!(nodes.set_node_power(admin(request)), boot);
    assert!(answer.expect_err("it stays on").message().contains("its host has booted"));
    sleep(Duration::from_secs(30)).await;
    assert!(!world(&api).await.faults.contains_key(&name("bmc-contradicted.hv3")));
}

#[tokio::test(start_paused = true)]
async fn the_bmc_of_a_nodes_former_server_gets_no_order() {
    let (api, rack) = api().await;
    set(&api, "hv1", "b1").await;
    let (_, leader) = api.cluster.leader().await;
    // The two servers have swapped their system disks.
    for (node, uuid) in [("hv1", HV2), ("hv2", HV1)] {
        let facts = NodeFacts { system_uuid: uuid.into(), cpus: 4, memory_mib: 4096, ..NodeFacts::default() };
        leader.report(&name(node), 1, vec![], vec![], Some(facts), None).await.expect("reported");
    }
    for action in [v1::PowerAction::Off, v1::PowerAction::Cycle, v1::PowerAction::On] {
        let request =
            v1::SetNodePowerRequest { name: "hv1".into(), action: action.into(), ..Default::default() };
        assert_eq!(refused(nodes(&api).await.set_node_power(admin(request)).await).1, "bmc-of-this-node");
    }
    assert_eq!(rack.orders(), [] as [String; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_repeated_setting_does_not_fail_by_its_own_change() {
    let (api, _rack) = api().await;
    let expected_revision = world(&api).await.nodes[&name("hv1")].meta.revision;
    let request =
        v1::SetNodeBmcRequest { expected_revision, request_id: "set".into(), ..request("hv1", "b1") };
    for _ in 0..2 {
        nodes(&api).await.set_node_bmc(admin(request.clone())).await.expect("set");
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_setting_does_not_undo_a_later_one() {
    let (api, rack) = api().await;
    rack.add("hv3", "slow:623", "");
    rack.slow("slow:623", Duration::from_secs(4));
    let earlier = async { nodes(&api).await.set_node_bmc(admin(request("hv3", "slow"))).await };
    let later = async {
        sleep(Duration::from_secs(1)).await;
        set(&api, "hv3", "b3").await
    };
    assert_eq!(refused(tokio::join!(earlier, later).0).1, "bmc-unchanged");
    assert_eq!(world(&api).await.nodes[&name("hv3")].spec.bmc.as_ref().expect("set").address, "b3:623");
}

#[tokio::test(start_paused = true)]
async fn broken_hardware_and_a_read_only_user_are_faults() {
    let (api, rack) = api().await;
    set(&api, "hv1", "b1").await;
    set(&api, "hv2", "b2").await;
    rack.fail("b1:623", BmcFault::BrokenFan);
    rack.fail("b2:623", BmcFault::ReadOnly);
    assert_eq!(refused(nodes(&api).await.set_node_bmc(admin(request("hv2", "b2"))).await).1, "bmc-privilege");
    sleep(Duration::from_secs(90)).await;
    assert_eq!(faults_of_bmcs(&api).await, [name("bmc-wrong.hv2")]);
    rack.fail("b1:623", BmcFault::Dead);
    sleep(Duration::from_secs(330)).await;
    let broken = fault(&api, "hardware-health.hv1").await.expect("silence repairs no fan");
    assert!(broken.ends_with("cooling fault"), "{broken}");
    rack.repair("b1:623");
    sleep(Duration::from_secs(60)).await;
    assert_eq!(fault(&api, "hardware-health.hv1").await, None);
}

#[tokio::test(start_paused = true)]
async fn a_bmc_that_reads_off_for_a_running_node_is_distrusted_before_any_fence() {
    let (api, rack) = api().await;
    set(&api, "hv1", "b1").await;
    rack.set_power("hv1", PowerState::Off);
    let check = nodes(&api).await.check_node_bmc(admin(v1::CheckNodeBmcRequest { name: "hv1".into() })).await;
    assert_eq!(refused(check).1, "bmc-contradicted");
    sleep(Duration::from_secs(45)).await;
    let world = api.cluster.leader().await.1.world();
    assert!(world.faults.keys().any(|fault| fault.as_str() == "bmc-contradicted.hv1"));
}
