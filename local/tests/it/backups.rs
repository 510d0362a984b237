//! Backups of guests that write: restored by PVC and by restic, across the death of daemons, and into a new cluster.

use std::fs;
use std::path::PathBuf;

use pvc_process::Cmd;

use crate::bench::{Bench, eventually};
use crate::writer::{HOSTS, SOON, Writer, assert_has};

/// As the hosts see it.
const VAULT: &str = "/var/lib/pvc/volumes/shared/vault";

fn vault(bench: &Bench) -> PathBuf {
    bench.state().join(&bench.name).join("shared/vault")
}

fn key(bench: &Bench) -> String {
    bench.home().join("key").display().to_string()
}

async fn shell(bench: &Bench, line: &str) {
    let shell = Cmd::new("bash").args(["-o", "pipefail", "-c", line]);
    let shell = shell.env("RESTIC_REPOSITORY", vault(bench)).env("RESTIC_PASSWORD_FILE", key(bench));
    shell.env("HOME", bench.home()).run(SOON).await.unwrap_or_else(|error| panic!("{error}"));
}

async fn newest(bench: &Bench, vm: &str) -> String {
    bench.field(&format!("backup list {vm}"), "/backups/0/id").await
}

async fn content(bench: &Bench, volume: &str) -> Vec<u8> {
    let file = bench.home().join("restored.raw");
    bench.typed(&format!("storage volume export {volume} {}", file.display())).await;
    let content = fs::read(&file).unwrap();
    fs::remove_file(file).unwrap();
    content
}

async fn by_restic(bench: &Bench, backup: &str) -> Vec<u8> {
    shell(bench, &format!("restic dump {backup} /disk0 | tar xO > ~/restic.raw")).await;
    fs::read(bench.home().join("restic.raw")).unwrap()
}

pub async fn add_repository(bench: &Bench) {
    bench.typed(&format!("backup repository add vault --directory {VAULT}")).await;
    bench.shows("cluster fault list", "nobody has saved its key").await;
    fs::write(key(bench), "another\n").unwrap();
    bench
        .refused(&format!("backup repository confirm-key vault --key-file {}", key(bench)), "key-matches")
        .await;
    fs::write(key(bench), bench.typed("backup repository key vault").await).unwrap();
    bench.typed(&format!("backup repository confirm-key vault --key-file {}", key(bench))).await;
    bench.refused("backup repository key vault", "key-unsaved").await;
}

/// Backs up a running guest and then its changes, and restores its disk into `pool`. Returns the disk.
pub async fn has_all_earlier_writes(bench: &Bench, writer: &Writer<'_>, pool: &str) -> Vec<u8> {
    let name = &writer.name;
    bench.typed(&format!("backup create {name}")).await;
    writer.goes_on().await;
    let written = writer.written();
    let summary = bench.field(&format!("backup create {name}"), "/message").await;
    assert!(summary.contains(" read, ") && !summary.contains("all of"), "{summary}");
    writer.goes_on().await;
    bench.typed(&format!("backup restore {name} --disk {name} --as probe --pool {pool}")).await;
    let disk = content(bench, "probe").await;
    assert_has(&disk, &written);
    assert!(by_restic(bench, &newest(bench, name).await).await == disk, "restic restores other bytes");
    bench.typed("storage volume remove probe").await;
    disk
}

/// A cluster that can fence its hosts, with a repository.
async fn cluster(hosts: &str) -> Bench {
    let bench = Bench::up(&["--hosts", hosts]).await;
    bench.set_bmcs().await;
    add_repository(&bench).await;
    bench
}

/// Adds the volume "data", and a plan that needs 12 s for it. Returns the volume's content.
async fn add_slow_plan(bench: &Bench) -> Vec<u8> {
    shell(bench, "head -c 24M /dev/urandom > ~/data.raw").await;
    let data = bench.home().join("data.raw");
    bench.typed(&format!("storage volume import --raw data {}", data.display())).await;
    bench.typed("backup plan add nightly --rate 2M --keep 1 --test weekly --test-text written").await;
    fs::read(data).unwrap()
}

#[tokio::test]
#[ignore = "it waits for a slow backup, a fence and two boots"]
async fn a_backup_whose_host_stays_dead_does_not_hold_its_vm() {
    let bench = &cluster("3").await;
    let writer = Writer::start(bench, "w", "pool=shared").await;
    let node = writer.node().await;
    add_slow_plan(bench).await;
    bench.typed("vm disk add w data").await;
    bench.shows("vm dump w", &bench.field("storage volume info data", "/meta/uid").await).await;
    bench.typed("backup plan run nightly").await;
    bench.shows("task list vm/w --state running", "transfer").await;
    bench.lose(&node).await;
    writer.goes_on().await;
    assert_ne!(writer.node().await, node);
    bench.shows("task list vm/w --state failed", "backup").await;
    assert_eq!(newest(bench, "w").await, "", "the interrupted backup is listed");
    bench.typed("backup plan remove nightly").await;
    has_all_earlier_writes(bench, &writer, "shared").await;
    writer.lost_nothing().await;
    bench.down().await;
}

#[tokio::test]
async fn a_backup_of_a_writing_guest_copies_and_replaces_it() {
    let bench = &cluster("3").await;
    let writer = &Writer::start(bench, "w", "pool=shared").await;
    let disk = has_all_earlier_writes(bench, writer, "shared").await;
    bench.refused("backup restore w", "--replace").await;
    bench.refused("backup restore w --replace", "off").await;
    bench.typed("backup restore w --as copy").await;
    assert!(content(bench, "copy").await == disk);
    bench.typed("vm remove copy").await;

    writer.lost_nothing().await;
    bench.typed("backup create w").await;
    bench.typed("storage volume resize w 128M").await;
    let first = bench.field("backup list w", "/backups/1/id").await;
    bench.typed(&format!("backup restore w@{} --replace", &first[..8])).await;
    assert!(content(bench, "w").await == disk);
    bench.typed("backup restore w --replace").await;
    bench.typed("vm start w").await;
    writer.goes_on().await;
    bench.down().await;
}

#[tokio::test]
#[ignore = "it waits for a slow backup and a restore test"]
async fn a_backup_plan_outlives_daemons() {
    let bench = &cluster("3").await;
    let writer = &Writer::start(bench, "w", "pool=shared").await;
    bench.shows("backup status", "uncovered").await;
    let data = add_slow_plan(bench).await;
    let written = writer.written();
    bench.typed("backup plan run nightly").await;
    bench.shows("task list volume/data --state running", "transfer").await;
    for host in HOSTS {
        bench.local(&["kill", host]).await;
    }
    bench.shows("backup list volume/data", "nightly").await;
    bench.shows("backup list w", "nightly").await;
    bench.shows("backup status", "good").await;
    bench.shows("backup status", "passed").await;
    assert_has(&by_restic(bench, &newest(bench, "w").await).await, &written);
    assert!(by_restic(bench, &newest(bench, "volume/data").await).await == data);
    bench.typed("backup repository prune vault").await;
    bench.typed("backup repository verify vault").await;
    shell(bench, "restic check --no-lock --read-data").await;
    volumes_stay(bench, 2).await;
    writer.lost_nothing().await;
    bench.down().await;
}

/// Those of tests and restores go when their tasks end.
async fn volumes_stay(bench: &Bench, count: usize) {
    eventually("no temporary volume", SOON, async || {
        (bench.typed("-o name storage volume list").await.lines().count() == count).then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "it needs three boots"]
async fn a_backup_boots() {
    let bench = &cluster("3").await;
    let writer = &Writer::start(bench, "w", "pool=shared").await;
    writer.lost_nothing().await;
    bench.typed("backup create w").await;
    bench.refused("backup test w --text absent --within 10s", "did not show").await;
    bench.shows("cluster fault list", "restore-test").await;
    let picture = bench.home().join("screen.png");
    bench.typed(&format!("backup screenshot w {}", picture.display())).await;
    assert!(fs::read(picture).unwrap().starts_with(b"\x89PNG"));
    bench.typed("backup restore w --replace --instant").await;
    writer.goes_on().await;
    volumes_stay(bench, 1).await;
    writer.goes_on().await;
    writer.lost_nothing().await;
    bench.down().await;
}

#[tokio::test]
#[ignore = "it needs a boot, and pvc-backup has a quick test of it"]
async fn a_lost_target_fails_only_the_backup() {
    let bench = &cluster("1").await;
    let writer = &Writer::start(bench, "w", "pool=shared").await;
    let away = vault(bench).with_file_name("away");
    fs::rename(vault(bench), &away).unwrap();
    bench.refused("backup create w", "is it mounted").await;
    writer.goes_on().await;
    assert!(!vault(bench).exists());
    fs::rename(away, vault(bench)).unwrap();
    bench.typed("backup create w").await;
    writer.lost_nothing().await;
    bench.down().await;
}

#[tokio::test]
async fn a_damaged_backup_changes_no_vm() {
    let bench = &cluster("1").await;
    let writer = &Writer::start(bench, "w", "pool=shared").await;
    bench.typed("backup create w").await;
    writer.goes_on().await;
    writer.lost_nothing().await;
    let disk = content(bench, "w").await;
    shell(bench, "find $RESTIC_REPOSITORY/data -type f | sort > ~/packs").await;
    bench.typed("backup create w").await;
    let damaged = newest(bench, "w").await;
    let new = "find $RESTIC_REPOSITORY/data -type f | sort | comm -13 ~/packs -";
    shell(bench, &format!("rm $({new} | xargs ls -S | sed -n 1p)")).await;
    bench.refused("backup restore w --replace", "damaged").await;
    assert!(content(bench, "w").await == disk);
    bench.refused("backup repository verify vault", "damaged").await;
    bench.shows("cluster fault list", "damaged").await;
    bench.typed("backup create w").await;
    bench.refused("backup repository prune vault", "nothing is pruned").await;
    bench.typed("backup repository repair vault").await;
    bench.typed(&format!("backup restore w@{damaged} --replace")).await;
    assert!(content(bench, "w").await == disk, "the new backup has healed the old one");
    bench.down().await;
}

#[tokio::test]
#[ignore = "it needs two boots"]
async fn a_restore_test_names_the_newer_backup_that_it_passes_over() {
    let bench = &cluster("1").await;
    let writer = &Writer::start(bench, "w", "pool=shared").await;
    writer.lost_nothing().await;
    bench.typed("backup create w").await;
    bench.typed("backup create w").await;
    let lost = newest(bench, "w").await;
    fs::remove_file(vault(bench).join("snapshots").join(&lost)).unwrap();
    let message = bench.field("backup test w --text written", "/message").await;
    assert!(message.contains(&format!("the newer backup {}", &lost[..8])), "{message}");
    bench.down().await;
}

#[tokio::test]
async fn backups_bring_a_lost_cluster_back() {
    let bench = &cluster("3").await;
    let writer = &Writer::start(bench, "w", "pool=shared").await;
    writer.lost_nothing().await;
    let data = add_slow_plan(bench).await;
    bench.typed("backup create w").await;
    bench.typed("backup create volume/data").await;
    bench.typed("network add 4711 --description kept --domain kept.test --ipnet 10.47.11.0/24 --gateway 10.47.11.1").await;
    bench.typed("backup create --cluster").await;
    let (uid, disk) = (bench.field("vm info w", "/meta/uid").await, content(bench, "w").await);
    shell(bench, "cp -a $RESTIC_REPOSITORY ~/vault").await;
    bench.local(&["down"]).await;
    bench.local(&["up"]).await;
    shell(bench, "cp -a ~/vault $RESTIC_REPOSITORY && echo wrong > ~/wrong").await;
    let restore = format!("cluster restore --from {VAULT} --key-file");
    bench.refused(&format!("{restore} {}/wrong", bench.home().display()), "another key").await;
    bench.typed(&format!("{restore} {}", key(bench))).await;
    assert_eq!(bench.field("vm info w", "/meta/uid").await, uid);
    assert!(content(bench, "w").await == disk);
    assert!(content(bench, "data").await == data);
    bench.shows("network list", "kept.test").await;
    bench.shows("backup plan list", "paused").await;
    bench.refused("backup create w", "read-only").await;
    volumes_stay(bench, 2).await;
    bench.down().await;
}
