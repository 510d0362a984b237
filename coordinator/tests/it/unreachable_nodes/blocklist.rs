//! Ceph's blocklist follows the fences, on virtual time.

use std::time::Duration;

use pvc_model::Command;
use pvc_model::fence::FencePhase;
use pvc_model::node::NodeRole;
use tokio::time::sleep;

use super::{FENCE_DELAY, HV4_IN_CEPH, House, name};

const A_WHILE: Duration = Duration::from_secs(20);

/// hv4 and its BMC are dead. Ceph refuses commands with the text `denied`.
async fn without_hv4(denied: Option<&str>) -> House {
    let house = House::new().await;
    house.use_ceph().await;
    house.ceph.deny(denied);
    house.rack.slow("bmc-hv4:623", Duration::from_secs(3600));
    house.silence(&["hv4"]);
    sleep(FENCE_DELAY + A_WHILE).await;
    house
}

async fn fault(house: &House, node: &str) -> String {
    let world = house.cluster.leader().await.1.world();
    world
        .faults
        .get(&name(&format!("blocklist.{node}")))
        .map(|fault| fault.message.clone())
        .unwrap_or_default()
}

#[tokio::test(start_paused = true)]
async fn there_is_no_proof_until_every_address_is_blocked() {
    let house = without_hv4(Some(HV4_IN_CEPH[1])).await;
    assert_eq!(house.phase("hv4").await, Some(FencePhase::Fencing));
    assert_eq!(fault(&house, "hv4").await, "Ceph refuses to block node hv4: access denied");
    house.ceph.deny(None);
    house.until("fenced", async || house.phase("hv4").await == Some(FencePhase::Fenced)).await;
}

#[tokio::test(start_paused = true)]
async fn lost_entries_come_back_and_those_of_others_stay() {
    let house = without_hv4(None).await;
    let others = ["10.3.0.9:0/0", "10.2.0.5:0/0", "10.2.0.4:0/77"];
    house.ceph.set_blocked(&others);
    sleep(A_WHILE).await;
    assert_eq!(house.ceph.blocked(), others.into_iter().chain(HV4_IN_CEPH).map(str::to_owned).collect());
    assert!(fault(&house, "hv5").await.starts_with("Ceph blocks node hv5 at 10.2.0.5"));
    house.hear("hv4");
    sleep(A_WHILE).await;
    assert_eq!(house.ceph.blocked(), others.map(str::to_owned).into());
}

#[tokio::test(start_paused = true)]
async fn a_refused_unblocking_is_a_fault() {
    let house = without_hv4(Some(r#""rm""#)).await;
    house.hear("hv4");
    sleep(A_WHILE).await;
    assert_eq!(house.phase("hv4").await, Some(FencePhase::Fenced));
    assert_eq!(fault(&house, "hv4").await, "Ceph refuses to unblock node hv4: access denied");
    house.ceph.deny(None);
    house.until("cleared", async || fault(&house, "hv4").await.is_empty()).await;
    assert!(house.ceph.blocked().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_return_that_waits_for_ceph_is_a_fault() {
    let house = without_hv4(None).await;
    house.ceph.deny(Some("prefix"));
    house.hear("hv4");
    sleep(A_WHILE).await;
    assert!(fault(&house, "hv4").await.starts_with("node hv4 is back, but takes no VMs"));
    house.ceph.deny(None);
    house.until("cleared", async || fault(&house, "hv4").await.is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn a_removed_host_stays_blocked_until_it_has_joined_again_without_guests() {
    let house = without_hv4(None).await;
    let (leader, mut facts) = (house.cluster.leader().await.1, house.node("hv4").await.status.facts);
    let remove = Command::DeleteNode { name: name("hv4"), expected_revision: 0 };
    leader.submit(remove, "admin/test", None).await.expect("removed");
    sleep(A_WHILE).await;
    house.cluster.enrol("hv4", NodeRole::Hypervisor).await;
    house.hear("hv4");
    for (problem, entries) in [("libvirt does not answer", 2), ("", 0)] {
        facts.problem = problem.to_owned();
        leader.report(&name("hv4"), 1, vec![], vec![], Some(facts.clone()), None).await.expect("reported");
        sleep(A_WHILE).await;
        assert_eq!(house.ceph.blocked().len(), entries, "{problem}");
    }
}
