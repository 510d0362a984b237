//! The primary on virtual time: its election, its replacement when its lease has certainly expired, and
//! hand-overs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pvc_coordinator::core::{Coordinator, Heartbeat, SubmitError};
use pvc_model::command::{Ending, PrimaryReport};
use pvc_model::node::NodeFacts;
use pvc_model::primary::{LEASE, Primary, PrimaryPhase};
use pvc_model::{Command, Name};
use pvc_proto::v1;
use pvc_proto::v1::cluster_service_server::ClusterService as _;
use tokio::time::{Instant, sleep};

use super::cluster::{Cluster, beat, name};
use super::test_api::{TestApi, admin};

const NODES: [&str; 3] = ["hv1", "hv2", "hv3"];

/// Sends the heartbeats of all three nodes to the current leader.
struct Beating {
    silent: Arc<Mutex<BTreeSet<&'static str>>>,
    without_assignments: Arc<Mutex<BTreeSet<Name>>>,
}

impl Beating {
    fn begin(cluster: &Cluster) -> Beating {
        let silent: Arc<Mutex<BTreeSet<&'static str>>> = Arc::default();
        let without_assignments: Arc<Mutex<BTreeSet<Name>>> = Arc::default();
        let beating = Beating { silent: silent.clone(), without_assignments: without_assignments.clone() };
        let all: Vec<Coordinator> = cluster.coordinators.values().cloned().collect();
        tokio::spawn(async move {
            for sequence in 1..u64::MAX {
                for node in NODES.into_iter().filter(|node| !silent.lock().contains(node)) {
                    let lacks_assignments = without_assignments.lock().contains(&name(node));
                    for there in &all {
                        drop(there.heartbeat(&name(node), Heartbeat { lacks_assignments, ..beat(sequence) }));
                    }
                }
                sleep(Duration::from_millis(500)).await;
            }
        });
        beating
    }

    fn silence(&self, node: &Name) {
        let known = NODES.into_iter().find(|known| name(known) == *node).expect("one of three");
        self.silent.lock().insert(known);
    }

    fn all_again(&self) {
        self.silent.lock().clear();
    }
}

async fn primary(cluster: &Cluster) -> Primary {
    cluster.leader().await.1.world().primary().cloned().expect("there is one")
}

/// Waits until the primary's epoch is newer than that of `old`. Returns the primary, and how long it took.
async fn followed(cluster: &Cluster, old: &Primary) -> (Primary, Duration) {
    let begun = Instant::now();
    loop {
        let now = primary(cluster).await;
        if now.epoch > old.epoch {
            return (now, begun.elapsed());
        }
        assert!(begun.elapsed() < Duration::from_secs(60), "{now:?}");
        sleep(Duration::from_millis(5)).await;
    }
}

async fn started() -> (Cluster, Beating, Primary) {
    let cluster = Cluster::three().await;
    let beating = Beating::begin(&cluster);
    sleep(Duration::from_secs(15)).await;
    let first = primary(&cluster).await;
    assert_eq!(first.phase, PrimaryPhase::Holding);
    (cluster, beating, first)
}

#[tokio::test(start_paused = true)]
async fn a_silent_primary_is_followed_within_three_seconds_and_stays_followed() {
    let (cluster, beating, first) = started().await;
    let (_, leader) = cluster.leader().await;
    let revision = leader.world().revision;
    sleep(Duration::from_secs(120)).await;
    assert_eq!(leader.world().revision, revision, "nothing is committed while all is well");

    // Its last heartbeat is at most half a second old.
    beating.silence(&first.node);
    let (second, took) = followed(&cluster, &first).await;
    assert!(took > LEASE - Duration::from_millis(500) && took < Duration::from_secs(3), "{took:?}");
    assert!(second.node != first.node && second.epoch == first.epoch + 1);
    assert_eq!(second.phase, PrimaryPhase::Holding, "a lapsed lease is waited for no longer");
    beating.all_again();
    sleep(Duration::from_secs(120)).await;
    assert_eq!(primary(&cluster).await, second, "it does not go back");
}

#[tokio::test(start_paused = true)]
async fn a_node_without_assignments_is_unfit_and_neither_stays_nor_becomes_the_primary() {
    let (cluster, beating, first) = started().await;
    let (_, leader) = cluster.leader().await;
    let fit = leader.leader().expect("it leads");
    let unfit: Vec<Name> = NODES.map(name).into_iter().filter(|node| *node != fit).collect();
    assert!(unfit.contains(&first.node));
    beating.without_assignments.lock().extend(unfit.clone());
    sleep(Duration::from_secs(2)).await;
    assert_eq!(primary(&cluster).await.phase, PrimaryPhase::HandingOver { to: fit.clone() });
    sleep(Duration::from_secs(25)).await;
    let world = leader.world();
    let has_fault = |node: &Name| world.faults.contains_key(&name(&format!("node-unfit.{node}")));
    assert!(unfit.iter().all(has_fault) && !has_fault(&fit), "{:?}", world.faults);
}

#[tokio::test(start_paused = true)]
async fn a_primary_that_is_fenced_while_it_answers_loses_the_role() {
    let (cluster, _beating, first) = started().await;
    let (_, leader) = cluster.leader().await;
    let fence = Command::FenceNode { name: first.node.clone(), confirmed_off: false, force: true };
    leader.submit(fence, "admin/test", None).await.expect("wanted");
    let (second, took) = followed(&cluster, &first).await;
    assert!(took < Duration::from_secs(1), "{took:?}");
    assert_eq!(second.phase, PrimaryPhase::TakingOver { from: first.node }, "its last lease may still count");
    sleep(LEASE * 2).await;
    assert_eq!(primary(&cluster).await.phase, PrimaryPhase::Holding);
}

async fn with_the_others_in_maintenance() -> (Cluster, Beating, Primary) {
    let (cluster, beating, first) = started().await;
    let (_, leader) = cluster.leader().await;
    for node in NODES.map(name) {
        let facts = NodeFacts { cpus: 4, memory_mib: 4096, ..NodeFacts::default() };
        leader.report(&node, 1, vec![], vec![], Some(facts), None).await.expect("reported");
    }
    for node in NODES.map(name).into_iter().filter(|node| *node != first.node) {
        let flush = Command::FlushNode { node, stop_unmovable: false };
        leader.submit(flush, "admin/test", None).await.expect("flushed");
        sleep(Duration::from_secs(1)).await;
    }
    (cluster, beating, first)
}

#[tokio::test(start_paused = true)]
async fn a_node_in_maintenance_follows_a_dead_primary_if_no_other_can() {
    let (cluster, beating, first) = with_the_others_in_maintenance().await;
    beating.silence(&first.node);
    let (second, took) = followed(&cluster, &first).await;
    assert!(second.node != first.node && took < Duration::from_secs(3), "{second:?} after {took:?}");
}

#[tokio::test(start_paused = true)]
async fn a_node_in_maintenance_follows_a_primary_without_assignments_if_no_other_can() {
    let (cluster, beating, first) = with_the_others_in_maintenance().await;
    beating.without_assignments.lock().insert(first.node.clone());
    let (second, _) = followed(&cluster, &first).await;
    assert_eq!(second.phase, PrimaryPhase::TakingOver { from: first.node });
}

#[tokio::test(start_paused = true)]
async fn whoever_flaps_is_not_chosen() {
    let (cluster, beating, first) = started().await;
    let leading = cluster.leader().await.1.leader().expect("it leads");
    assert_ne!(leading, first.node, "the first primary is one that does not lead");
    let flapping = NODES.map(name).into_iter().find(|n| *n != first.node && *n != leading);
    let flapping = flapping.expect("there are three");
    beating.silence(&flapping);
    sleep(Duration::from_secs(5)).await;
    beating.all_again();
    sleep(Duration::from_secs(3)).await;
    beating.silence(&first.node);
    let (second, _) = followed(&cluster, &first).await;
    assert_eq!(second.node, leading, "{flapping} was back for three seconds only");
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_waits_for_a_whole_lease() {
    let (cluster, beating, first) = started().await;
    let (id, _) = cluster.leader().await;
    beating.silence(&first.node);
    sleep(Duration::from_millis(1500)).await;
    cluster.kill(id).await;
    cluster.leader().await;
    let (_, took) = followed(&cluster, &first).await;
    assert!(took >= LEASE, "the lease may have been acknowledged by the old leader: {took:?}");
    assert!(took < Duration::from_secs(4), "{took:?}");
}

/// A heartbeat arrives while its sender is being replaced. It must not be acknowledged before the election is
/// applied. Otherwise the old lease would be renewed while there is a new primary.
#[tokio::test(start_paused = true)]
async fn a_late_heartbeat_wakes_no_lease() {
    let (cluster, beating, first) = started().await;
    let (_, leader) = cluster.leader().await;
    let ids: Vec<_> = cluster.coordinators.keys().copied().collect();
    ids.iter().for_each(|id| cluster.disk(*id).set_sync_delay(Duration::from_millis(20)));
    beating.silence(&first.node);
    sleep(Duration::from_secs(1)).await;
    let last = leader.heartbeats().heard(&first.node).expect("it was heard");
    sleep(LEASE + Duration::from_millis(52) - last).await;
    assert_eq!(leader.world().primary(), Some(&first), "the election is on its way to the disks");
    for sequence in 10_000..10_200 {
        let acknowledged = leader.heartbeat(&first.node, beat(sequence));
        if let Ok(ack) = acknowledged {
            let world = leader.world();
            let elected = world.primary().is_some_and(|now| now.epoch > first.epoch);
            let at = world.cluster.as_ref().map_or(0, |cluster| cluster.meta.revision);
            assert!(elected && ack.revision >= at, "acknowledged at {}: {:?}", ack.revision, world.primary());
            return;
        }
        assert!(matches!(acknowledged, Err(SubmitError::NotLeader { .. })), "{acknowledged:?}");
        sleep(Duration::from_millis(1)).await;
    }
    panic!("it is never acknowledged again");
}

#[tokio::test(start_paused = true)]
async fn a_repeated_hand_over_has_the_outcome_of_the_first() {
    let api = TestApi::open().await;
    sleep(Duration::from_secs(15)).await;
    for (request_id, is_named, is_ready) in
        [("a", true, true), ("b", true, false), ("c", false, true), ("d", false, false)]
    {
        let old = primary(&api.cluster).await;
        let to = NODES.into_iter().find(|node| name(node) != old.node).expect("another");
        let node = if is_named { to } else { "" }.to_owned();
        let request =
            v1::HandOverPrimaryRequest { node, request_id: request_id.into(), ..Default::default() };
        let succeeds = async || api.info().await.hand_over_primary(admin(request.clone())).await.is_ok();
        let target = async {
            sleep(Duration::from_secs(1)).await;
            if is_ready {
                let (_, leader) = api.cluster.leader().await;
                leader.report_primary(&name(to), 1, old.epoch, PrimaryReport::Ready).await.expect("reported");
            }
        };
        let (first, ()) = tokio::join!(succeeds(), target);
        assert_eq!([first, succeeds().await], [is_ready; 2], "{request_id}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_hand_over_fails_if_an_election_gives_the_role_to_another_node() {
    let api = TestApi::open().await;
    sleep(Duration::from_secs(15)).await;
    let old = primary(&api.cluster).await;
    let to = NODES.into_iter().find(|node| name(node) != old.node).expect("another");
    let request =
        v1::HandOverPrimaryRequest { node: to.to_owned(), request_id: "a".into(), ..Default::default() };
    let hand_over = async { api.info().await.hand_over_primary(admin(request)).await };
    let election = async {
        sleep(Duration::from_secs(1)).await;
        let (_, leader) = api.cluster.leader().await;
        let elect = Command::ElectPrimary {
            node: old.node.clone(),
            epoch: old.epoch,
            ending: Ending::Lapsed,
            reason: "a test".to_owned(),
        };
        leader.submit(elect, "admin/test", None).await.expect("elected");
    };
    let (outcome, ()) = tokio::join!(hand_over, election);
    let refusal = outcome.expect_err("the target has not got the role");
    assert_eq!(super::test_api::rule(&refusal), "primary-handed-over");
}

#[tokio::test(start_paused = true)]
async fn a_hand_over_ends_by_itself() {
    let (cluster, _beating, first) = started().await;
    let (_, leader) = cluster.leader().await;
    let to = NODES.map(name).into_iter().find(|node| *node != first.node).expect("another");
    let ask = || Command::HandOverPrimary { from: None, to: Some(to.clone()) };
    // The target never reports that it is ready.
    leader.submit(ask(), "admin/test", None).await.expect("asked");
    sleep(Duration::from_secs(9)).await;
    assert_eq!(primary(&cluster).await.phase, PrimaryPhase::HandingOver { to: to.clone() });
    sleep(Duration::from_secs(2)).await;
    let kept = primary(&cluster).await;
    assert_eq!((kept.epoch, kept.phase), (first.epoch, PrimaryPhase::Holding));
    assert!(kept.reason.contains("not ready in time"), "{}", kept.reason);
    // The old holder never reports that it has released the role. After the duration of a lease it has
    // certainly lost it.
    leader.submit(ask(), "admin/test", None).await.expect("asked");
    leader.report_primary(&to, 1, first.epoch, PrimaryReport::Ready).await.expect("said");
    assert_eq!(primary(&cluster).await.phase, PrimaryPhase::TakingOver { from: first.node.clone() });
    sleep(LEASE).await;
    assert_eq!(primary(&cluster).await.phase, PrimaryPhase::TakingOver { from: first.node });
    sleep(Duration::from_millis(200)).await;
    let now = primary(&cluster).await;
    assert_eq!((now.node, now.phase), (to, PrimaryPhase::Holding));
}

#[tokio::test(start_paused = true)]
async fn a_holder_that_is_worked_on_gives_the_role_away() {
    let (cluster, _beating, first) = started().await;
    let (_, leader) = cluster.leader().await;
    for node in NODES {
        let facts = NodeFacts { cpus: 4, memory_mib: 4096, ..NodeFacts::default() };
        leader.report(&name(node), 1, vec![], vec![], Some(facts), None).await.expect("reported");
    }
    let flush = Command::FlushNode { node: first.node.clone(), stop_unmovable: false };
    leader.submit(flush, "admin/test", None).await.expect("flushed");
    sleep(Duration::from_secs(1)).await;
    let asked = primary(&cluster).await;
    let PrimaryPhase::HandingOver { to } = asked.phase else { panic!("{asked:?}") };
    assert!(asked.node == first.node && to != first.node);
    assert_eq!(asked.reason, format!("{} went into maintenance", first.node));
    leader.report_primary(&to, 1, first.epoch, PrimaryReport::Ready).await.expect("said");
    leader.report_primary(&first.node, 1, first.epoch + 1, PrimaryReport::Released).await.expect("said");
    let now = primary(&cluster).await;
    assert_eq!((&now.node, &now.phase), (&to, &PrimaryPhase::Holding));
    sleep(Duration::from_secs(60)).await;
    assert_eq!(primary(&cluster).await, now, "it does not go back");
}

/// The holder must not be asked again and again.
#[tokio::test(start_paused = true)]
async fn a_holder_that_is_worked_on_and_finds_no_successor_is_asked_once_a_minute() {
    let (cluster, _beating, first) = started().await;
    let (_, leader) = cluster.leader().await;
    leader.leave_node(&first.node, 1, 900).await.expect_err("no session has begun");
    let facts = NodeFacts { cpus: 4, memory_mib: 4096, ..NodeFacts::default() };
    leader.report(&first.node, 1, vec![], vec![], Some(facts), None).await.expect("reported");
    leader.leave_node(&first.node, 1, 900).await.expect("heard");
    sleep(Duration::from_secs(15)).await;
    let kept = primary(&cluster).await;
    assert_eq!((&kept.node, &kept.phase), (&first.node, &PrimaryPhase::Holding), "nobody was ready");
    let revision = leader.world().revision;
    sleep(Duration::from_secs(40)).await;
    assert_eq!(leader.world().revision, revision);
    sleep(Duration::from_secs(10)).await;
    assert!(matches!(primary(&cluster).await.phase, PrimaryPhase::HandingOver { .. }));
}
