//! Tests three hosts with `pvcd` from start to removal: `up` is interrupted, the demo runs, daemons are killed and
//! disks are wiped.

use std::fs;
use std::time::Duration;

use pvc_process::Cmd;

use crate::bench::{Bench, eventually, guest, python_client};

const SOON: Duration = Duration::from_secs(60);

#[tokio::test]
async fn the_demo_runs_twice() {
    let bench = Bench::new();
    bench.require_pvcd();
    let guest = guest().await.kernel.parent().unwrap().display().to_string();
    // In the second round, everything already exists.
    for round in ["first", "second"] {
        let told = bench.local(&["demo", "--guest", &guest]).await;
        assert!(told.contains("it was not restarted"), "{round}: {told}");
        assert!(told.contains("the next write was acknowledged"), "{round}: {told}");
        // On an idle machine, one lost ping is the goal.
        assert!(lost_while_moving(&told) <= 5, "{round}: {told}");
        assert_eq!(told.contains("$ pvc vm define"), round == "first", "{told}");
    }
    bench.down().await;
    assert!(!bench.connections().exists(), "the connection is gone too");
}

/// `up` continues after having been killed at any moment.
#[tokio::test]
async fn up_survives_being_cut_off() {
    let bench = Bench::new();
    bench.require_pvcd();
    for after in [300, 600, 900, 1500, 2500, 4000, 6000] {
        let _ = bench.local_within(&["up"], Duration::from_millis(after)).await;
    }
    bench.local(&["up"]).await;
    let status = bench.status().await;
    let hosts = status["hosts"].as_array().unwrap();
    assert!(hosts.iter().all(|host| host["reachability"] == "reachable"), "{status}");
    let raft = |role: &str| hosts.iter().filter(|host| host["raft"] == role).count();
    assert_eq!((raft("leader"), raft("voter")), (1, 2), "{status}");
    let connections = fs::read_to_string(bench.connections()).unwrap();
    assert!(connections.contains(&format!("default = \"{}\"", bench.name)), "{connections}");
    bench.down().await;
}

#[tokio::test]
async fn the_python_client_works() {
    let bench = &Bench::up(&[]).await;
    let python = Cmd::new("/usr/bin/python3").args(["-B", "-m", "unittest", "-v", "tests.live_cluster"]);
    let python = python.current_dir(python_client()).env("HOME", bench.home()).env("PVC_TEST_START", "1");
    python.run(bench.limit).await.unwrap_or_else(|error| panic!("{error}"));
    bench.down().await;
}

/// The number of pings that were lost during the migration, from the demo's output.
fn lost_while_moving(told: &str) -> u32 {
    let line =
        told.lines().find(|line| line.contains("it moved live")).expect("the summary tells of the move");
    let (before, _) = line.split_once(" lost").expect("it tells what was lost");
    before.rsplit(' ').next().unwrap().parse().unwrap()
}

async fn leader(bench: &Bench) -> Option<String> {
    let status = bench.status().await;
    let hosts = status["hosts"].as_array().unwrap();
    let leader = hosts.iter().find(|host| host["raft"] == "leader")?;
    Some(leader["host"].as_str().unwrap().to_owned())
}

async fn raft(bench: &Bench, host: &str) -> serde_json::Value {
    let status = bench.status().await;
    let hosts = status["hosts"].as_array().unwrap();
    hosts.iter().find(|known| known["host"] == host).unwrap()["raft"].clone()
}

#[tokio::test]
#[ignore = "the test of the demo kills a leader too"]
async fn a_killed_leader_is_replaced_and_comes_back() {
    let bench = &Bench::up(&[]).await;
    let old = leader(bench).await.expect("somebody leads");
    // Kill the host by its name, because `leader` may already mean another host.
    bench.local(&["kill", &old, "--hold"]).await;
    let new = async || leader(bench).await.filter(|new| *new != old);
    eventually("another leader", SOON, new).await;
    let seen = eventually("the dead one's silence", SOON, async || {
        let status = bench.status().await;
        let hosts = status["hosts"].as_array().unwrap().clone();
        hosts.into_iter().find(|host| host["host"] == *old && host["reachability"] == "unreachable")
    })
    .await;
    assert!(seen["pvcd"].is_null(), "it is held down");
    bench.local(&["start", &old]).await;
    eventually("the old leader as a voter", SOON, async || {
        (raft(bench, &old).await == "voter" && bench.reachable().await == 3).then_some(())
    })
    .await;
    bench.down().await;
}

/// Deletes a host's data, as if its disk was lost.
async fn wipe(bench: &Bench, host: &str) {
    bench.local(&["power", host, "off"]).await;
    fs::remove_dir_all(bench.disk(host, "var-lib-pvc/store")).unwrap();
    bench.local(&["power", host, "on"]).await;
}

fn log(bench: &Bench, host: &str) -> String {
    fs::read_to_string(bench.disk(host, "var-log-pvc/pvcd.log")).unwrap_or_default()
}

#[tokio::test]
async fn a_wiped_voter_does_not_vote() {
    let bench = &Bench::up(&[]).await;
    let host = if leader(bench).await.as_deref() == Some("hv3") { "hv2" } else { "hv3" };
    wipe(bench, host).await;
    let told = async || log(bench, host).contains("does not become a voter").then_some(());
    eventually("the refusal of a voter without its data", SOON, told).await;
    // The wiped host must not make the other daemons believe that they were removed from the cluster.
    tokio::time::sleep(Duration::from_secs(6)).await;
    assert!(leader(bench).await.is_some(), "the others go on");
    assert!(bench.reachable().await >= 2, "{}", bench.status().await);
    bench.down().await;
}

#[tokio::test]
async fn a_wiped_founder_does_not_found() {
    let bench = &Bench::up(&[]).await;
    wipe(bench, "hv1").await;
    let told = async || log(bench, "hv1").contains("has already created its cluster").then_some(());
    eventually("the refusal of a founder without its data", SOON, told).await;
    let error = bench.try_local(&["up"]).await.unwrap_err().to_string();
    assert!(error.contains("never created a second time"), "{error}");
    assert!(error.contains("pvc node remove hv1"), "{error}");
    bench.down().await;
}
