//! Faults of real Ceph daemons and of whole hosts under writing guests. `make ceph` runs this.

use std::fs::{self, File};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::bench::{Bench, eventually, nothing_is_left};
use crate::writer::{HOSTS, SOON, Writer};

const CRASH: &str = "- OSD 0 on hv1 has crashed in the last 30 minutes";

#[tokio::test]
#[ignore = "it needs the whole machine for about half an hour"]
async fn guests_lose_no_write_whatever_fails() {
    let bench = &Bench::new();
    bench.local(&["up", "--ceph"]).await;
    let count = std::env::var("PVC_WRITERS").map_or(16, |count| count.parse().unwrap());
    // Without KVM, a guest that boots beside many writers takes minutes.
    let start = async |number| Writer::start(bench, &format!("w{number}"), "pool=vms").await;
    bench.share_guest().await;
    let writers = futures::future::join_all((0..count).map(start)).await;
    let healed = async |what: &str| {
        eventually("a healthy Ceph", SOON, async || {
            let status = bench.try_pvc(&["storage", "status"]).await.ok()?;
            // Ceph remembers slow heartbeats for a quarter of an hour, and PVC the OSD that this test kills.
            status
                .lines()
                .filter(|line| line.starts_with("- "))
                .all(|line| line.contains("OSD_SLOW_PING") || line == CRASH)
                .then_some(())
        })
        .await;
        all_go_on(&writers).await;
        println!("healed after {what}");
    };
    late_managers_crash_no_daemon(bench).await;
    for program in ["ceph-osd", "ceph-mon", "ceph-mgr"] {
        bench.local(&["exec", "hv1", "--", "pkill", "-KILL", "-x", program]).await;
        all_go_on(&writers).await;
        healed(program).await;
    }
    bench.shows("storage status", CRASH).await;
    for writer in [0, count - 1, 1] {
        a_host_dies_with_its_bmc(bench, &writers[writer], &writers).await;
        healed("a dead host").await;
    }
    two_osds_hang(bench, &writers).await;
    healed("two hanging OSDs").await;
    the_pool_is_full(bench, &writers).await;
    healed("a full pool").await;
    a_disk_dies_and_is_replaced(bench).await;
    healed("a dead disk").await;
    for power in ["off", "on"] {
        for host in &HOSTS[..2] {
            bench.local(&["power", host, power]).await;
        }
        sleep(Duration::from_secs(10)).await;
    }
    healed("two dead hosts").await;
    let mut blocks = 0;
    for writer in &writers {
        blocks += writer.lost_nothing().await;
    }
    println!("all {blocks} writes of {count} guests are on their disks");
    bench.local(&["down"]).await;
    nothing_is_left(bench);
}

async fn all_go_on(writers: &[Writer<'_>]) {
    futures::future::join_all(writers.iter().map(Writer::goes_on)).await;
}

async fn all_stand_still(writers: &[Writer<'_>]) {
    let written = || writers.iter().map(|writer| writer.written().len()).sum::<usize>();
    eventually("guests that stand still", SOON, async || {
        let before = written();
        sleep(Duration::from_secs(4)).await;
        (written() == before).then_some(())
    })
    .await;
}

async fn a_host_dies_with_its_bmc(bench: &Bench, victim: &Writer<'_>, writers: &[Writer<'_>]) {
    let host = victim.node().await;
    bench.local(&["kill", &host, "--what", "bmc"]).await;
    bench.local(&["kill", &host, "--what", "host"]).await;
    let died = Instant::now();
    eventually("another node", SOON, async || (victim.node().await != host).then_some(())).await;
    let fenced = died.elapsed();
    let info = format!("vm info {}", victim.name);
    eventually("its start", SOON, async || {
        bench.field(&info, "/status/phase").await.ends_with("RUNNING").then_some(())
    })
    .await;
    println!("{host} died: fenced after {fenced:.1?}, {} runs after {:.1?}", victim.name, died.elapsed());
    all_go_on(writers).await;
    bench.shows("cluster fault list", "ceph.osd-down").await;
    print!("{}", bench.typed("storage status").await);
    bench.local(&["start", &host]).await;
    bench.once_allowed(&format!("node ready {host} --no-return"), "fence-returned", SOON).await;
}

async fn signal(bench: &Bench, hosts: &[&str], program: &str, signal: &str) {
    for host in hosts {
        bench.local(&["exec", host, "--", "pkill", signal, "-x", program]).await;
    }
}

async fn late_managers_crash_no_daemon(bench: &Bench) {
    let daemons = async || futures::future::join_all((0..3).map(|host| bench.host(host, "pvcd"))).await;
    let before = daemons().await;
    signal(bench, &HOSTS, "ceph-mgr", "-STOP").await;
    let stopped = Instant::now();
    while stopped.elapsed() < Duration::from_secs(10) {
        bench.typed("storage status").await;
    }
    signal(bench, &HOSTS, "ceph-mgr", "-CONT").await;
    sleep(Duration::from_secs(3)).await;
    assert_eq!(daemons().await, before);
}

async fn two_osds_hang(bench: &Bench, writers: &[Writer<'_>]) {
    signal(bench, &HOSTS[..2], "ceph-osd", "-STOP").await;
    all_stand_still(writers).await;
    bench.shows("cluster fault list", "ceph.").await;
    signal(bench, &HOSTS[..2], "ceph-osd", "-CONT").await;
}

async fn the_pool_is_full(bench: &Bench, writers: &[Writer<'_>]) {
    bench.typed("storage pool modify vms --quota 64K").await;
    bench.shows("cluster fault list", "a pool is full").await;
    all_stand_still(writers).await;
    bench.typed("storage pool modify vms --quota none").await;
}

async fn a_disk_dies_and_is_replaced(bench: &Bench) {
    let disk = bench.disk("hv1", "var-lib-pvc/ceph-disk.img");
    fs::remove_file(&disk).unwrap();
    bench.local(&["exec", "hv1", "--", "pkill", "-KILL", "-x", "ceph-osd"]).await;
    bench.shows("storage status", "disks do not answer: OSD 0 on hv1").await;
    bench.refused("storage osd remove 0", "osd-expendable").await;
    File::create(&disk).unwrap().set_len(6 << 30).unwrap();
    bench.typed("storage osd replace 0 /var/lib/pvc/ceph-disk.img").await;
}
