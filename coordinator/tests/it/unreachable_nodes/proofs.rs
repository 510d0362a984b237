//! When a proof may be sought, and which readings of a BMC are none.

use pvc_coordinator::core::power::{BmcFault, PowerState};

use super::*;

const BMC: &str = "bmc-hv4:623";

async fn why_stuck(house: &House) -> String {
    let world = house.cluster.leader().await.1.world();
    world.faults.get(&name("fence-stuck.hv4")).map(|fault| fault.message.clone()).unwrap_or_default()
}

async fn set_identity(house: &House, identity: &str) {
    let bmc = Bmc { identity: identity.into(), ..house.node("hv4").await.spec.bmc.expect("it has one") };
    let set = Command::SetNodeBmc { name: name("hv4"), bmc: Box::new(bmc), expected_revision: 0 };
    house.cluster.leader().await.1.submit(set, "admin/test", None).await.expect("set");
}

#[tokio::test(start_paused = true)]
async fn ceph_blocks_a_host_after_the_delay_and_not_before() {
    let house = House::new().await;
    house.use_ceph().await;
    house.rack.fail(BMC, BmcFault::Dead);
    house.silence(&["hv4"]);
    sleep(Duration::from_secs(29)).await;
    assert_eq!(why_stuck(&house).await, "", "no person is needed");
    house.hear("hv4");
    sleep(Duration::from_secs(3)).await;
    assert_eq!(house.phase("hv4").await, None);
    house.silence(&["hv4"]);
    sleep(Duration::from_secs(32)).await;
    assert_eq!(house.phase("hv4").await, Some(FencePhase::Fenced));
}

/// With some of these times, the delay ends during a reading.
#[tokio::test(start_paused = true)]
async fn a_host_is_power_cycled_although_ceph_is_faster_than_its_bmc() {
    for seconds in 2..=5 {
        let house = House::new().await;
        house.use_ceph().await;
        house.rack.slow(BMC, Duration::from_secs(seconds));
        house.silence(&["hv4"]);
        sleep(Duration::from_secs(120)).await;
        assert_eq!((house.offs().len(), house.rack.power("hv4")), (1, PowerState::On), "{seconds} s");
    }
}

/// hv4 is fenced by Ceph, and its BMC has not answered.
async fn fenced_without_its_bmc() -> House {
    let house = House::new().await;
    house.use_ceph().await;
    house.rack.fail(BMC, BmcFault::Dead);
    house.silence(&["hv4"]);
    house.until("fenced", async || house.phase("hv4").await == Some(FencePhase::Fenced)).await;
    house
}

#[tokio::test(start_paused = true)]
async fn a_bmc_that_has_failed_is_asked_again_after_the_proof_of_ceph() {
    for (outage, offs) in [(20, 1), (200, 0)] {
        let house = fenced_without_its_bmc().await;
        sleep(Duration::from_secs(outage)).await;
        house.rack.repair(BMC);
        sleep(Duration::from_secs(300)).await;
        assert_eq!((house.offs().len(), house.rack.power("hv4")), (offs, PowerState::On), "{outage} s");
    }
}

#[tokio::test(start_paused = true)]
async fn a_fenced_host_that_comes_back_with_its_bmc_keeps_its_power() {
    let house = fenced_without_its_bmc().await;
    sleep(Duration::from_secs(20)).await;
    house.rack.repair(BMC);
    sleep(Duration::from_secs(20)).await;
    house.hear("hv4");
    house.until("returned", async || house.phase("hv4").await == Some(FencePhase::Returned)).await;
    sleep(Duration::from_secs(120)).await;
    assert_eq!(house.offs(), Vec::<String>::new());
}

#[tokio::test(start_paused = true)]
async fn a_host_that_was_silent_while_recovery_was_disarmed_gets_the_whole_delay() {
    let house = House::new().await;
    let leader = house.cluster.leader().await.1;
    let disarm = Command::Disarm { reason: "new switches".to_owned() };
    leader.submit(disarm, "admin/test", None).await.expect("disarmed");
    house.silence(&["hv4"]);
    sleep(Duration::from_secs(120)).await;
    leader.submit(Command::Arm, "admin/test", None).await.expect("armed");
    sleep(Duration::from_secs(29)).await;
    assert_eq!((house.phase("hv4").await, house.offs().len()), (Some(FencePhase::Fencing), 0));
    house.until("fenced", async || house.phase("hv4").await == Some(FencePhase::Fenced)).await;
}

#[tokio::test(start_paused = true)]
async fn off_is_no_proof_from_a_bmc_whose_host_has_gone_on_answering() {
    let house = House::new().await;
    house.rack.set_power("another", PowerState::Off);
    house.rack.wire(BMC, "another");
    house.answering.0.lock().insert(STORAGE.to_owned());
    house.silence(&["hv4"]);
    house.until("fencing", async || house.phase("hv4").await.is_some()).await;
    // A few probes are lost.
    house.answering.0.lock().clear();
    sleep(Duration::from_millis(1500)).await;
    house.answering.0.lock().insert(STORAGE.to_owned());
    house.until("a fault", async || why_stuck(&house).await.contains("the host still answered")).await;
    house.answering.0.lock().clear();
    // Nor is it believed in the next fence.
    house.hear("hv4");
    house.until("called off", async || house.phase("hv4").await.is_none()).await;
    house.silence(&["hv4"]);
    sleep(Duration::from_secs(35)).await;
    assert_eq!(house.phase("hv4").await, Some(FencePhase::Fencing));

    let identity = pvc_model::bmc::identity([4; 16]);
    house.rack.add("hv4", BMC, &identity);
    set_identity(&house, &identity).await;
    house
        .until("proven by the right BMC", async || house.phase("hv4").await == Some(FencePhase::Fenced))
        .await;
    assert_eq!(house.rack.power("hv4"), PowerState::Off);
}

#[tokio::test(start_paused = true)]
async fn a_bmc_that_turns_out_to_be_another_nodes_gets_no_order() {
    let house = House::new().await;
    let system_uuid = pvc_model::bmc::identity([5; 16]);
    house.rack.add("hv5", BMC, &system_uuid);
    set_identity(&house, &system_uuid).await;
    let facts = NodeFacts { system_uuid, ..house.node("hv5").await.status.facts };
    house
        .cluster
        .leader()
        .await
        .1
        .report(&name("hv5"), 1, vec![], vec![], Some(facts), None)
        .await
        .expect("reported");
    house.silence(&["hv4"]);
    sleep(Duration::from_secs(40)).await;
    assert_eq!(house.offs(), Vec::<String>::new());
    assert!(why_stuck(&house).await.contains("identity of another host"));
}

#[tokio::test(start_paused = true)]
async fn a_bmc_that_fits_two_nodes_is_a_fault_and_gets_no_order() {
    let house = House::new().await;
    let leader = house.cluster.leader().await.1;
    let uuid = pvc_model::bmc::identity([5; 16]);
    for node in ["hv4", "hv5"] {
        let facts = NodeFacts { system_uuid: uuid.clone(), ..house.node(node).await.status.facts };
        leader.report(&name(node), 1, vec![], vec![], Some(facts), None).await.expect("reported");
    }
    house.rack.add("hv5", BMC, &uuid);
    set_identity(&house, &uuid).await;
    house.silence(&["hv4"]);
    sleep(Duration::from_secs(35)).await;
    house.until("a fault", async || leader.world().faults.contains_key(&name("bmc-wrong.hv4"))).await;
    assert_eq!(house.offs(), Vec::<String>::new());
    assert!(why_stuck(&house).await.contains("node hv5, which has the same system UUID"));
}

#[tokio::test(start_paused = true)]
async fn ceph_learns_at_once_of_a_host_that_is_off() {
    let house = House::new().await;
    house.use_ceph().await;
    house.rack.set_power("hv4", PowerState::Off);
    house.silence(&["hv4"]);
    sleep(Duration::from_secs(4)).await;
    assert_eq!(house.phase("hv4").await, Some(FencePhase::Fenced));
    assert_eq!(Vec::from_iter(house.ceph.blocked()), HV4_IN_CEPH);
}

#[tokio::test(start_paused = true)]
async fn a_host_that_returns_at_the_last_moment_needs_no_answer_of_ceph() {
    let house = House::new().await;
    house.use_ceph().await;
    house.ceph.set_delay(Duration::from_secs(3600));
    house.silence(&["hv4"]);
    sleep(Duration::from_secs(28)).await;
    house.answering.0.lock().insert(STORAGE.to_owned());
    sleep(Duration::from_secs(4)).await;
    house.hear("hv4");
    sleep(Duration::from_secs(3)).await;
    assert_eq!(house.offs(), Vec::<String>::new());
    assert_eq!(house.phase("hv4").await, None);
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_stalls_again_and_again_reaches_the_delay() {
    let house = House::new().await;
    house.silence(&["hv4"]);
    for _ in 0..4 {
        house.cluster.leader().await.1.heartbeats().rearm();
        sleep(Duration::from_secs(10)).await;
    }
    assert_eq!(house.phase("hv4").await, Some(FencePhase::Fenced));
}

#[tokio::test(start_paused = true)]
async fn a_bmc_that_is_cleared_gets_no_further_order() {
    let house = House::new().await;
    house.use_shortest_delay().await;
    house.rack.fail(BMC, BmcFault::Busy);
    house.silence(&["hv4"]);
    house.until("fencing", async || house.phase("hv4").await.is_some()).await;
    sleep(Duration::from_secs(2)).await;
    let clear = Command::ClearNodeBmc { name: name("hv4"), expected_revision: 0 };
    house.cluster.leader().await.1.submit(clear, "admin/test", None).await.expect("cleared");
    house.rack.repair(BMC);
    sleep(Duration::from_secs(10)).await;
    assert_eq!(house.offs(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_bmc_that_is_replaced_gets_no_further_order() {
    let house = House::new().await;
    house.use_shortest_delay().await;
    house.rack.fail(BMC, BmcFault::Busy);
    house.rack.add("hv4", "new:623", "");
    house.silence(&["hv4"]);
    house.until("fencing", async || house.phase("hv4").await.is_some()).await;
    sleep(Duration::from_secs(2)).await;
    let bmc = Bmc { address: "new:623".into(), ..house.node("hv4").await.spec.bmc.expect("it has one") };
    let set = Command::SetNodeBmc { name: name("hv4"), bmc: Box::new(bmc), expected_revision: 0 };
    house.cluster.leader().await.1.submit(set, "admin/test", None).await.expect("set");
    house.rack.repair(BMC);
    sleep(Duration::from_secs(10)).await;
    assert_eq!(house.offs(), ["off new:623"]);
}

async fn change_leader(house: &House) {
    let (id, leader) = house.cluster.leader().await;
    let next = house.cluster.coordinators.keys().find(|other| **other != id).expect("there are three");
    leader.store().transfer_leadership(*next).await.expect("handed over");
    house.until("another leader", async || house.cluster.leader().await.0 != id).await;
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_ends_a_fence_without_orders_at_once() {
    let house = House::new().await;
    house.use_ceph().await;
    house.silence(&["hv4"]);
    sleep(Duration::from_secs(27)).await;
    change_leader(&house).await;
    house.hear("hv4");
    sleep(Duration::from_secs(2)).await;
    assert_eq!(house.phase("hv4").await, None);
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_waits_for_an_earlier_order_as_long_as_the_bmc_may_take() {
    let house = House::new().await;
    let bmc = house.node("hv4").await.spec.bmc.expect("it has one");
    house.rack.fail(BMC, BmcFault::Stuck);
    house.silence(&["hv4"]);
    house.until("an order", async || !house.offs().is_empty()).await;
    let clear = Command::ClearNodeBmc { name: name("hv4"), expected_revision: 0 };
    house.cluster.leader().await.1.submit(clear, "admin/test", None).await.expect("cleared");
    change_leader(&house).await;
    house.hear("hv4");
    sleep(bmc.answer_timeout() + bmc.power_timeout()).await;
    assert_eq!(house.phase("hv4").await, Some(FencePhase::Fencing));
    sleep(Duration::from_secs(12)).await;
    assert_eq!(house.phase("hv4").await, None);
}

#[tokio::test(start_paused = true)]
async fn a_host_is_fenced_in_its_power_cycle_and_boots_in_peace() {
    let house = House::new().await;
    let cycle =
        Command::OrderPower { node: name("hv4"), order: pvc_model::bmc::PowerOrder::Cycle, force: false };
    house.cluster.leader().await.1.submit(cycle, "admin/test", None).await.expect("begun");
    house.silence(&["hv4"]);
    sleep(FENCE_DELAY * 2).await;
    assert_eq!((house.offs().len(), house.rack.power("hv4")), (1, PowerState::On));
    assert!(house.node("hv4").await.status.fence_proven.is_some());
}

/// The leader changes after its order to power hv4 off, which then has this power. Returns the task when it has ended.
async fn power_off_across_leaders(power: PowerState) -> Arc<pvc_model::Task> {
    let house = House::new().await;
    // The host goes silent below. A fence would send orders of its own, and the test counts those of the power task.
    let disarm = Command::Disarm { reason: "only the task sends orders".to_owned() };
    house.cluster.leader().await.1.submit(disarm, "admin/test", None).await.expect("disarmed");
    house.rack.fail(BMC, BmcFault::Stuck);
    let off = Command::OrderPower { node: name("hv4"), order: pvc_model::bmc::PowerOrder::Off, force: false };
    house.cluster.leader().await.1.submit(off, "admin/test", None).await.expect("begun");
    house.until("an order", async || !house.offs().is_empty()).await;
    house.rack.set_power("hv4", power);
    house.silence(&["hv4"]);
    change_leader(&house).await;
    house.rack.repair(BMC);
    sleep(Duration::from_secs(60)).await;
    assert_eq!((house.offs().len(), house.rack.power("hv4")), (1, power));
    let world = house.cluster.leader().await.1.world();
    world
        .tasks
        .values()
        .find(|task| task.kind.power().is_some() && task.is_over())
        .expect("it has ended")
        .clone()
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_does_not_power_off_a_host_that_may_be_booting() {
    // The order has worked, and a person has powered the host on again.
    let task = power_off_across_leaders(PowerState::On).await;
    assert!(task.message.contains("may be booting"), "{}", task.message);
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_finds_that_the_host_is_off_already() {
    let task = power_off_across_leaders(PowerState::Off).await;
    assert_eq!(task.state, pvc_model::task::TaskState::Succeeded, "{}", task.message);
}

#[tokio::test(start_paused = true)]
async fn a_forced_fence_of_a_node_that_is_heard_is_stuck_when_ceph_does_not_answer() {
    let house = House::new().await;
    house.use_ceph().await;
    house.ceph.set_delay(Duration::from_secs(3600));
    let leader = house.cluster.leader().await.1;
    let clear = Command::ClearNodeBmc { name: name("hv4"), expected_revision: 0 };
    leader.submit(clear, "admin/test", None).await.expect("cleared");
    let force = Command::FenceNode { name: name("hv4"), confirmed_off: false, force: true };
    leader.submit(force, "admin/test", None).await.expect("begun");
    house.until("a fault", async || why_stuck(&house).await.contains("Ceph has not blocked it yet")).await;
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_powers_a_host_on_whose_proof_has_come_from_ceph() {
    for (age, power) in [(0, PowerState::On), (600, PowerState::Off)] {
        let house = House::new().await;
        house.use_ceph().await;
        house.rack.fail(BMC, BmcFault::Dead);
        house.silence(&["hv4"]);
        house.until("fenced", async || house.phase("hv4").await == Some(FencePhase::Fenced)).await;
        sleep(Duration::from_secs(age)).await;
        change_leader(&house).await;
        // The order of the former leader has worked; or, much later, a person has powered the host off.
        house.rack.set_power("hv4", PowerState::Off);
        house.rack.repair(BMC);
        sleep(Duration::from_secs(60)).await;
        assert_eq!(house.rack.power("hv4"), power, "after {age} s");
    }
}

#[tokio::test(start_paused = true)]
async fn no_voter_loses_its_power_while_another_sends_heartbeats_but_does_not_follow() {
    let house = House::new().await;
    let (id, leader) = house.cluster.leader().await;
    let world = leader.world();
    let is_follower =
        |node: &&Arc<Node>| node.spec.role == NodeRole::Coordinator && node.status.member_id != id;
    let followers = Vec::from_iter(world.nodes.values().filter(is_follower));
    let lagging = followers[0].status.member_id;
    let needed = followers[1].meta.name.clone();
    let store = house.cluster.cut(lagging);
    sleep(Duration::from_secs(10)).await;

    let cycle =
        Command::OrderPower { node: needed.clone(), order: pvc_model::bmc::PowerOrder::Cycle, force: true };
    leader.submit(cycle, "admin/test", None).await.expect("begun");
    let is_withdrawn =
        async || leader.world().tasks.values().any(|task| task.is_over() && task.message.contains("quorum"));
    house.until("the cycle is withdrawn", is_withdrawn).await;
    let force = Command::FenceNode { name: needed.clone(), confirmed_off: false, force: true };
    leader.submit(force, "admin/test", None).await.expect("begun");
    sleep(Duration::from_secs(60)).await;
    assert_eq!(house.offs(), Vec::<String>::new());
    assert!(leader.world().faults[&name(&format!("fence-stuck.{needed}"))].message.contains("quorum"));

    house.cluster.join(lagging, store);
    house.until("an order", async || !house.offs().is_empty()).await;
}
