//! The disk of a guest that writes moves through all kinds of pools.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use crate::bench::{Bench, eventually};
use crate::local_pools;
use crate::writer::{SOON, Writer};

#[tokio::test]
async fn a_disk_move_between_directories_loses_no_write() {
    let bench = &Bench::up(&[]).await;
    bench.set_bmcs().await;
    local_pools::add_pool(bench).await;
    let writer = Writer::start(bench, "nomad", "pool=own,cache=none").await;
    for pool in ["shared", "own"] {
        bench.typed(&format!("storage volume move nomad {pool}")).await;
        let uid = bench.field("storage volume info nomad", "/meta/uid").await;
        bench.shows("vm dump nomad", &format!("/{pool}/{uid}.raw")).await;
        writer.goes_on().await;
    }
    writer.lost_nothing().await;
    bench.typed("storage volume move nomad shared").await;
    writer.compare_disk().await;
    assert_eq!(writer.boots(), 1, "the guest has restarted");
    bench.down().await;
}

#[tokio::test]
#[ignore = "it needs Ceph and two boots"]
async fn a_disk_move_whose_host_stays_dead_loses_no_write() {
    let bench = &Bench::up(&["--ceph"]).await;
    bench.set_bmcs().await;
    let writer = Writer::start(bench, "nomad", "pool=shared").await;
    let node = writer.node().await;
    bench.typed("storage volume resize nomad 512M").await;
    let task = bench.field("storage volume move nomad vms --no-wait", "/meta/name").await;
    bench.shows("-o json vm info nomad", "DISK_MOVE_PHASE_COPYING").await;
    bench.lose(&node).await;
    writer.goes_on().await;
    assert_ne!(writer.node().await, node);
    eventually("the end of the move", SOON, async || {
        (bench.field(&format!("task info {task}"), "/state").await != "TASK_STATE_RUNNING").then_some(())
    })
    .await;
    writer.lost_nothing().await;
    bench.down().await;
}

/// Needs the pool "vms" in Ceph, and "own" on hv1 and hv2.
pub async fn lose_no_write(bench: &Bench) {
    let writer = Writer::start(bench, "nomad", "pool=own,cache=none").await;
    let node = writer.node().await;
    bench.typed("storage volume resize nomad 512M").await;
    let (file, spec) = (bench.home().join("nomad.yaml"), bench.typed("vm dump nomad --spec").await);
    fs::write(&file, spec.replace("  pool: own\n", "  pool: own\n  max_iops: 500\n")).unwrap();
    bench.typed(&format!("vm modify nomad -f {}", file.display())).await;
    bench.shows("vm dump nomad", "<total_iops_sec>500<").await;

    // Its daemon dies during the copy.
    bench.typed("storage volume move nomad vms --no-wait").await;
    bench.shows("-o json vm info nomad", "DISK_MOVE_PHASE_COPYING").await;
    bench.local(&["kill", &node]).await;
    bench.shows("vm dump nomad", "protocol=\"rbd\"").await;
    writer.goes_on().await;
    eventually("the end of the move", SOON, async || {
        let volumes = bench.try_pvc(&["storage", "volume", "list"]).await.ok()?;
        (!volumes.contains("moving-")).then_some(())
    })
    .await;

    bench.typed("storage volume move nomad shared").await;
    let uid = bench.field("storage volume info nomad", "/meta/uid").await;
    let file = fs::metadata(bench.state().join(&bench.name).join(format!("shared/{uid}.raw"))).unwrap();
    assert!(file.blocks() * 512 < 64 << 20, "the copy takes {} blocks", file.blocks());
    bench.typed("vm migrate nomad").await;
    writer.goes_on().await;
    writer.lost_nothing().await;
    assert_eq!(writer.boots(), 1, "the guest has restarted");
    bench.typed("vm remove nomad").await;
}
