//! The cluster's own Ceph in daily use: memory, pools, classes and keys.

use std::fs;

use pvc_process::CmdError;

use crate::bench::{Bench, eventually, nothing_is_left};
use crate::writer::{SOON, Writer};

const FOLDER: &str = "/var/lib/pvc/ceph";

#[tokio::test]
#[ignore = "make test-long"]
async fn a_guest_writes_through_changes_of_keys_and_classes() {
    let bench = &Bench::new();
    bench.local(&["up", "--ceph"]).await;
    let writer = Writer::start(bench, "w", "pool=vms,bus=virtio").await;
    attaches_after_libvirt_has_restarted(bench).await;
    rotates_keys(bench, &writer).await;
    keeps_the_autoscaler_working(bench).await;
    warns_of_a_filling_directory(bench).await;
    writer.goes_on().await;
    writer.lost_nothing().await;
    bench.local(&["down"]).await;
    nothing_is_left(bench);
}

async fn shell(bench: &Bench, line: &str) -> Result<String, CmdError> {
    bench.try_local(&["exec", "hv1", "--", "sh", "-c", line]).await
}

/// Runs one of Ceph's own commands.
async fn as_admin(bench: &Bench, line: &str) -> Result<String, CmdError> {
    shell(bench, &format!("{line} -c {FOLDER}/ceph.conf -k {FOLDER}/admin.keyring")).await
}

pub async fn counts_memory(bench: &Bench) {
    let usable = async |node: &str| {
        bench.field(&format!("node info {node}"), "/memoryUsableMib").await.parse::<u64>().unwrap()
    };
    bench.refused("storage osd memory 100M", "out-of-range").await;
    bench.typed("storage osd memory 1000M").await;
    bench.typed("storage osd memory 1500M --node hv2").await;
    eventually("both targets", SOON, async || {
        (usable("hv1").await == usable("hv2").await + 600).then_some(())
    })
    .await;
}

pub async fn protects_pools(bench: &Bench) {
    bench.refused("storage pool modify vms --copies 5 --least 4", "enough-hosts").await;
    bench.typed("storage pool add other 1").await;
    as_admin(bench, "rbd create --size 1M other/copied-here-for-a-move").await.unwrap();
    bench.refused("storage pool remove other", "this cluster: copied-here-for-a-move").await;
    as_admin(bench, "rbd trash mv other/copied-here-for-a-move").await.unwrap();
    bench.refused("storage pool remove other", "rbd_header").await;
    as_admin(bench, "rbd trash purge other").await.unwrap();
    as_admin(bench, "rados -p other -N tenant create ledger").await.unwrap();
    bench.refused("storage pool remove other", "ledger").await;
    as_admin(bench, "rados -p other -N tenant rm ledger").await.unwrap();
    bench.typed("storage pool remove other").await;
}

async fn attaches_after_libvirt_has_restarted(bench: &Bench) {
    bench.typed("vm create a --vcpus 1 --memory 32M --disk a1:8M,pool=vms,bus=scsi").await;
    bench.typed("vm start a --node hv1").await;
    bench.local(&["kill", "hv1", "--what", "libvirtd"]).await;
    eventually("a libvirtd without the key", SOON, async || {
        shell(bench, "virsh secret-list").await.ok().filter(|secrets| !secrets.contains("client.pvc"))
    })
    .await;
    bench.typed("vm disk add a a2:8M,pool=vms,bus=scsi").await;
    let image = bench.field("storage volume info a2", "/meta/uid").await;
    eventually("the new disk", SOON, async || {
        shell(bench, "virsh domblklist a").await.ok().filter(|disks| disks.contains(&image))
    })
    .await;
}

/// The writer gets its new key by a migration, and VM `a` by a new start.
async fn rotates_keys(bench: &Bench, writer: &Writer<'_>) {
    let logins = [
        ("client.admin", "admin.keyring"),
        ("mgr.hv1", "mgr.hv1/keyring"),
        ("mon.", "mon.hv1/keyring"),
        ("client.pvc", "client.keyring"),
    ];
    let file = |name: &str| bench.disk("hv1", &format!("var-lib-pvc/ceph/{name}"));
    fs::write(file("old"), logins.map(|(_, keyring)| fs::read(file(keyring)).unwrap()).concat()).unwrap();
    let accepts = async |name: &str, keyring: &str| {
        shell(bench, &format!("ceph fsid -c {FOLDER}/ceph.conf -n {name} -k {FOLDER}/{keyring}"))
            .await
            .is_ok()
    };

    bench.typed("storage ceph rotate-keys").await;
    bench.shows("cluster fault list", "still used by vm/a, vm/w").await;
    for (name, keyring) in &logins[..3] {
        eventually(name, SOON, async || accepts(name, keyring).await.then_some(())).await;
        assert!(!accepts(name, "old").await, "{name}");
    }
    writer.goes_on().await;
    bench.typed("vm stop a").await;
    bench.typed("vm start a").await;
    bench.shows("cluster fault list", "still used by vm/w").await;
    assert!(accepts("client.pvc", "old").await, "a guest still needs this key");

    bench.typed("vm migrate w").await;
    eventually("the end of the old key", SOON, async || (!accepts("client.pvc", "old").await).then_some(()))
        .await;
    // The second rotation begins from a user that the first one has created.
    bench.typed("storage ceph rotate-keys").await;
    writer.goes_on().await;
}

async fn keeps_the_autoscaler_working(bench: &Bench) {
    let class = bench.field("storage status", "/osds/0/deviceClass").await;
    bench.typed(&format!("storage pool add fast 1 --class {class}")).await;
    eventually("both pools in the autoscaler", SOON, async || {
        let status = as_admin(bench, "ceph osd pool autoscale-status").await.ok()?;
        (status.contains("vms") && status.contains("fast")).then_some(())
    })
    .await;
    bench.refused("storage pool modify fast --class tape", "enough-hosts").await;
    bench.typed("storage pool modify fast --class default").await;
    bench.shows("cluster fault list", "these have none: fast").await;
}

async fn warns_of_a_filling_directory(bench: &Bench) {
    let small = "/var/lib/pvc/small";
    shell(bench, &format!("mkdir {small} && mount -t tmpfs -o size=10M small {small}")).await.unwrap();
    bench.typed(&format!("storage pool add small --local-directory {small} --nodes hv1")).await;
    shell(bench, &format!("fallocate -l 8M {small}/ballast")).await.unwrap();
    bench.shows("cluster fault list", "storage pool small is more than 75 % full on hv1").await;
}
