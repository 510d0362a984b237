//! An OSD is replaced although the leader dies at each stage, and stays if the task is cancelled or its new disk is in use.

use crate::bench::{Bench, eventually, nothing_is_left};
use crate::writer::{SOON, Writer};

const SPARE: &str = "/var/lib/pvc/spare.img";
const USED: &str = "/var/lib/pvc/used.img";
/// With these flags no data moves, so the task stays at its last stage.
const FLAGS: [&str; 2] = ["nobackfill", "norecover"];

#[tokio::test]
#[ignore = "make test-long"]
async fn a_guest_writes_through_interrupted_replacements() {
    let bench = &Bench::new();
    bench.local(&["up", "--ceph"]).await;
    let writer = Writer::start(bench, "w", "pool=vms").await;
    for flag in FLAGS {
        bench.typed(&format!("storage osd set {flag}")).await;
    }
    let old = osds_of(bench, "hv1").await[0];
    bench.root("hv1", &format!("truncate -s 6G {SPARE}")).await.unwrap();
    let replace =
        async || bench.field(&format!("storage osd replace {old} {SPARE} --no-wait"), "/meta/name").await;
    let reaches =
        async |task: &str, words: &str| bench.shows(&format!("-o json task info {task}"), words).await;

    let task = replace().await;
    bench.typed(&format!("task cancel {task}")).await;
    reaches(&task, "TASK_STATE_CANCELLED").await;

    let task = replace().await;
    tokio::time::sleep(std::time::Duration::from_secs(4)).await;
    kill_the_leader(bench).await;
    reaches(&task, "moves: pvc storage status").await;
    bench.typed(&format!("task cancel {task}")).await;
    reaches(&task, "TASK_STATE_CANCELLED").await;
    assert_eq!(osds_of(bench, "hv1").await.len(), 2, "the spare disk was added once");

    let task = replace().await;
    reaches(&task, "moves: pvc storage status").await;
    kill_the_leader(bench).await;
    for flag in FLAGS {
        bench.typed(&format!("storage osd unset {flag}")).await;
    }
    reaches(&task, "TASK_STATE_SUCCEEDED").await;
    assert!(matches!(osds_of(bench, "hv1").await[..], [new] if new != old));

    let new = osds_of(bench, "hv1").await[0];
    bench.root("hv1", &format!("truncate -s 6G {USED}")).await.unwrap();
    bench.typed(&format!("storage osd add hv1 {USED}")).await;
    let task = bench.field(&format!("storage osd replace {new} {USED} --no-wait"), "/meta/name").await;
    reaches(&task, "is already OSD").await;
    reaches(&task, "TASK_STATE_FAILED").await;
    assert!(osds_of(bench, "hv1").await.contains(&new));
    writer.goes_on().await;
    writer.lost_nothing().await;
    bench.local(&["down"]).await;
    nothing_is_left(bench);
}

async fn kill_the_leader(bench: &Bench) {
    let leader = bench.field("cluster status", "/leader").await;
    bench.local(&["kill", &leader]).await;
    eventually("all hosts", SOON, async || (bench.reachable().await == 3).then_some(())).await;
}

async fn osds_of(bench: &Bench, node: &str) -> Vec<u32> {
    let list = bench.typed("storage osd list").await;
    let id = |line: &str| line.split_whitespace().next()?.parse().ok();
    list.lines().filter(|line| line.contains(node)).filter_map(id).collect()
}
