//! A commit reaches at once those whom it concerns. The others get only its revision, later.

use std::collections::BTreeSet;
use std::time::Duration;

use pvc_coordinator::core::{Change, Changed, WatchStop};
use pvc_model::World;
use tokio::time::{Instant, sleep};

use super::cluster::{Cluster, name};
use super::commit_pipeline::token;
use super::test_api::TestApi;

#[tokio::test(start_paused = true)]
async fn only_the_node_of_a_vm_gets_its_start() {
    let api = TestApi::open().await;
    let uid = api.define("a", &[]).await.meta.expect("set").uid.parse().expect("a uid");
    let leader = api.leading().await.core;
    let mut streams = Vec::new();
    for (node, guests) in [("hv1", BTreeSet::new()), ("hv2", BTreeSet::new()), ("hv3", [uid].into())] {
        let mut stream = leader.assignments(&name(node), guests).await.expect("assignments");
        stream.next().await.expect("the first message");
        streams.push(stream);
    }
    let began = Instant::now();
    api.run("a", "hv1").await;
    let next = streams.iter_mut().map(async |stream| {
        let message = stream.next().await.expect("a message");
        assert_eq!(message.revision, leader.world().revision);
        (message.vms.len(), began.elapsed() < Duration::from_millis(400))
    });
    assert_eq!(
        futures::future::join_all(next).await,
        [(1, true), (0, false), (1, false)],
        "hv3 has a guest of it"
    );
}

#[tokio::test(start_paused = true)]
async fn assignments_and_watches_end_without_a_leader() {
    let cluster = Cluster::three().await;
    let (id, _) = cluster.leader().await;
    let (other, follower) = cluster.coordinators.iter().find(|(other, _)| **other != id).expect("a follower");
    let mut stream = follower.assignments(&name("hv1"), BTreeSet::new()).await.expect("assignments");
    let mut watch = follower.watch(follower.world().revision, |_, _| false).expect("a watch");
    for gone in cluster.coordinators.keys().filter(|gone| *gone != other) {
        cluster.kill(*gone).await;
    }
    stream.next().await.expect("the first message");
    assert_eq!(stream.next().await.err(), Some(WatchStop::LostLeader));
    assert_eq!(watch.next().await.err(), Some(WatchStop::LostLeader));
}

fn names(changes: &[Change]) -> impl Iterator<Item = String> {
    changes.iter().map(|change| change.key.name.to_string()).filter(|name| name.starts_with('t'))
}

#[tokio::test(start_paused = true)]
async fn watches_share_commits_without_gaps_or_repeats() {
    let cluster = Cluster::three().await;
    let (_, leader) = cluster.leader().await;
    let start = leader.world().revision;
    let mut slow = leader.watch(start, |_, _| true).expect("a watch");
    let of_last = |_: &World, changes: &[Change]| names(changes).any(|name| name == "t299");
    let mut picky = leader.watch(start, of_last).expect("a watch");
    let mut late = None;
    for i in 0..300 {
        leader.submit(token(&format!("t{i}")), "admin/a", None).await.expect("committed");
        if i == 100 {
            late = leader.watch(start, |_, _| true).ok();
        }
    }
    let (mut late, mut seen) = (late.expect("a watch"), Vec::new());
    while let Changed::Objects { changes, .. } = late.next().await.expect("an event") {
        seen.extend(names(&changes));
    }
    assert_eq!(seen, (0..300).map(|i| format!("t{i}")).collect::<Vec<_>>());
    assert!(
        matches!(picky.next().await, Ok(Changed::Objects { changes, world, .. }) if of_last(&world, &changes))
    );
    sleep(Duration::from_secs(1)).await;
    assert!(matches!(picky.next().await, Ok(Changed::Bookmark { .. })));
    for _ in 0..leader.store().options().limits.watcher_queue {
        slow.next().await.expect("what was queued");
    }
    assert_eq!(slow.next().await.err(), Some(WatchStop::TooSlow));
}
