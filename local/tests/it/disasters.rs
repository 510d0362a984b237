//! Each disaster of docs/recover.md hits a cluster with Ceph under a writing guest. The page's commands must bring back every
//! acknowledged write.

use std::fs;

use pvc_identity::{Ca, JoinToken};

use crate::bench::{Bench, eventually, lock, nothing_is_left};
use crate::manual::DISK;
use crate::writer::{HOSTS, SOON, Writer};

/// `guest_host`: where the guest runs when `disaster` begins.
async fn survives(guest_host: &str, disaster: impl AsyncFnOnce(&Bench, &Writer<'_>)) {
    // Each test needs the whole machine.
    let _alone = lock("disaster");
    let bench = &Bench::new();
    bench.local(&["up", "--ceph"]).await;
    let writer = Writer::start(bench, "web1", "pool=vms").await;
    if writer.node().await != guest_host {
        bench.typed(&format!("vm move web1 --node {guest_host}")).await;
    }
    bench.typed("network peer add outside 192.0.2.1 --asn 64999").await;
    let (bmc, password) =
        (bench.host(1, "bmc_address").await, bench.state().join(&bench.name).join("bmcs/hv2/password"));
    let (bmc, password) = (bmc.as_str().unwrap(), password.display());
    bench.typed(&format!("node bmc set hv2 --address {bmc} --user ADMIN --password-file {password}")).await;
    bench.follow("Make backups").await;
    for host in HOSTS {
        bench.local(&["kill", host, "--what", "bmc"]).await;
    }
    writer.goes_on().await;
    disaster(bench, &writer).await;
    eventually("three monitors and the three old OSDs", SOON, async || {
        let status = bench.try_pvc(&["-o", "json", "storage", "status"]).await.ok()?;
        let status: serde_json::Value = serde_json::from_str(&status).ok()?;
        let up: Vec<bool> = status["osds"].as_array()?.iter().map(|osd| osd["up"] == true).collect();
        (up == [true; 3] && status["ceph"]["monitors"].as_array()?.len() == 3).then_some(())
    })
    .await;
    writer.goes_on().await;
    bench.shows("network peer list", "192.0.2.1").await;
    bench.typed("storage osd set noscrub").await;
    bench.typed("vm migrate web1").await;
    println!("all {} writes are on the disk", writer.lost_nothing().await);
    bench.local(&["down"]).await;
    nothing_is_left(bench);
}

/// The hosts lose their power, and come back with nothing but their OSD disks. The guests' logs stay for the comparison.
async fn reinstall(bench: &Bench, hosts: &[&str]) {
    for host in hosts {
        bench.local(&["kill", host, "--what", "host"]).await;
    }
    for host in hosts {
        for folder in ["etc-pvc", "etc-pki", "etc-libvirt", "var-lib-libvirt", "var-lib-pvc"] {
            for path in fs::read_dir(bench.disk(host, folder)).unwrap().map(|entry| entry.unwrap().path()) {
                if !path.ends_with("ceph-disk.img") && !path.ends_with("volumes") {
                    if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }.unwrap();
                }
            }
        }
        bench.local(&["start", host]).await;
    }
}

#[tokio::test]
#[ignore = "make test-long"]
async fn the_founding_host_dies_and_is_reinstalled() {
    survives("hv1", async |bench, writer| {
        bench.stop_daemon("hv1").await.unwrap();
        bench.root("hv1", "pvc node list").await.expect("it knows the other coordinators");
        bench.connect_as_root_of("hv3");
        reinstall(bench, &["hv1"]).await;
        writer.goes_on().await;
        // The page joins through hv2, which is to be a follower.
        bench.typed("cluster leader --to hv3").await;
        bench.follow("A host is dead").await;
        bench.root("hv1", "pvc token list").await.unwrap();
    })
    .await;
}

#[tokio::test]
#[ignore = "make test-long"]
async fn two_of_three_coordinators_are_lost() {
    survives("hv2", async |bench, _| {
        reinstall(bench, &["hv2", "hv3"]).await;
        bench.follow("The quorum is lost").await;
        // The next new member begins with a snapshot in which its leader has another member id.
        reinstall(bench, &["hv1"]).await;
        bench.follow("A host is dead").await;
        bench.connect_as_root_of("hv2");
    })
    .await;
}

#[tokio::test]
#[ignore = "make test-long"]
async fn the_only_survivor_was_off_while_the_guest_wrote() {
    survives("hv2", async |bench, writer| {
        let refusal = bench.root("hv2", "pvc-bootstrap recover --outdated --yes").await.unwrap_err();
        assert!(refusal.to_string().contains("still run here: web1"), "{refusal}");
        bench.local(&["kill", "hv1", "--what", "host"]).await;
        writer.goes_on().await;
        // Each makes a map that hv1's monitor does not have.
        for _ in 0..15 {
            bench.typed("storage osd set noscrub").await;
            bench.typed("storage osd unset noscrub").await;
        }
        writer.goes_on().await;
        reinstall(bench, &["hv2", "hv3"]).await;
        bench.local(&["start", "hv1"]).await;
        eventually("hv1 has booted", SOON, async || bench.root("hv1", "ss -Htl | grep :7741").await.ok())
            .await;
        bench.follow("The survivor is outdated").await;
    })
    .await;
}

#[tokio::test]
#[ignore = "make test-long"]
async fn the_state_is_lost_under_a_running_guest() {
    survives("hv2", async |bench, writer| {
        // The keys in the backup are outdated then.
        bench.typed("storage ceph rotate-keys").await;
        for host in HOSTS {
            bench.stop_daemon(host).await.unwrap();
        }
        bench.follow("The cluster's state is lost").await;
        bench.connect_as_root_of("hv2");
        bench.shows("vm list", "running").await;
        assert_ne!(bench.field("node info hv2", "/spec/bmc/address").await, "");
        writer.goes_on().await;
        let written = writer.written();
        assert!(written.iter().all(|(_, boot)| *boot == written[0].1), "the guest was restarted");
    })
    .await;
}

#[tokio::test]
#[ignore = "make test-long"]
async fn every_system_disk_is_lost() {
    survives("hv3", async |bench, _| {
        reinstall(bench, &HOSTS).await;
        bench.follow("Every system disk is lost").await;
        bench.connect_as_root_of("hv1");
        let sessions = bench.root("hv1", "ceph daemon /run/pvc/ceph/mon.hv1.asok sessions").await.unwrap();
        let sessions: Vec<serde_json::Value> = serde_json::from_str(&sessions).unwrap();
        let lowest =
            sessions.iter().filter_map(|session| session["global_id"].as_u64()).filter(|id| *id != 0).min();
        assert!(lowest > Some(1 << 40), "a client may have the number of an earlier one: {lowest:?}");
        let osd = bench.root("hv2", "pidof ceph-osd").await.unwrap();
        bench.typed("storage ceph rebuild").await;
        assert_eq!(bench.root("hv2", "pidof ceph-osd").await.unwrap(), osd, "a repetition changes nothing");
    })
    .await;
}

#[tokio::test]
#[ignore = "make test-long"]
async fn an_osd_is_renamed_crashes_and_loses_its_directory() {
    survives("hv1", async |bench, _| {
        let renamed = "/var/lib/pvc/renamed.img";
        bench.root("hv3", &format!("mv {DISK} {renamed}")).await.unwrap();
        let crash =
            "ceph daemon /run/pvc/ceph/osd.2.asok status | grep -q active && kill -KILL $(pidof ceph-osd)";
        for _ in 0..3 {
            eventually("a running OSD", SOON, async || bench.root("hv3", crash).await.ok()).await;
            bench.shows("cluster fault list", "ceph.osd-crashed").await;
        }
        bench.shows("cluster fault list", "OSD 2 on hv3 keeps crashing").await;
        bench.shows("storage status", "OSD 2 on hv3 keeps crashing").await;
        bench.root("hv3", "sleep 10; ! pidof ceph-osd && rm -r /var/lib/pvc/ceph/osd.2").await.unwrap();
        bench.refused(&format!("storage osd add hv3 {renamed} --overwrite"), "osd-expendable").await;
        bench.root("hv3", "truncate -s 2G /var/lib/pvc/db.img").await.unwrap();
        for option in ["--class other", "--db /var/lib/pvc/db.img"] {
            bench
                .refused(&format!("storage osd add hv3 {renamed} {option}"), "an existing OSD stays so")
                .await;
        }
        assert!(bench.typed(&format!("storage osd add hv3 {renamed}")).await.contains("OSD 2"));
        eventually("the end of the fault", SOON, async || {
            (!bench.typed("cluster fault list").await.contains("OSD 2 on hv3")).then_some(())
        })
        .await;
        let faults = bench.typed("cluster fault list").await;
        if faults.contains("osd-crashed") {
            for host in HOSTS {
                println!(
                    "--- {host}\n{}",
                    bench.root(host, "tail -n 80 /run/pvc/ceph/osd.*.log").await.unwrap()
                );
            }
            panic!("another OSD has crashed: {faults}");
        }
    })
    .await;
}

#[tokio::test]
#[ignore = "make test-long"]
async fn a_removed_coordinator_comes_back() {
    survives("hv1", async |bench, _| {
        let foreign = JoinToken::generate(Ca::create("c-2", jiff::Timestamp::now()).unwrap().pin()).expose();
        let rejoin = format!("! pvc-bootstrap rejoin --coordinator 127.0.0.1:1 --token {foreign} 2>&1");
        let refusal = bench.root("hv3", &rejoin).await.unwrap();
        assert!(refusal.contains("still node hv3 of another cluster"), "{refusal}");

        bench.local(&["kill", "hv3", "--what", "host"]).await;
        bench.typed("cluster voter remove hv3").await;
        let forgotten =
            "cd /var/lib/pvc/ceph; ceph -c ceph.conf -k admin.keyring mon stat | grep -q '2 mons'";
        eventually("two monitors", SOON, async || bench.root("hv1", forgotten).await.ok()).await;
        bench.local(&["start", "hv3"]).await;
        bench.root("hv3", "touch /run/pvc-local/hold-pvcd; kill -KILL $(pidof pvcd); true").await.unwrap();
        bench.follow("A removed host comes back").await;
    })
    .await;
}

#[tokio::test]
#[ignore = "make test-long"]
async fn the_monitors_are_rebuilt_under_running_daemons_and_an_old_one_returns() {
    survives("hv1", async |bench, _| {
        let ceph = "cd /var/lib/pvc/ceph; timeout 20 ceph -c ceph.conf -k admin.keyring";
        let has = async |monitors: &str| {
            let line = format!("{ceph} mon stat | grep '{monitors}'");
            eventually(monitors, SOON, async || bench.root("hv1", &line).await.ok()).await
        };
        bench.typed("vm stop web1").await;
        bench.local(&["kill", "hv3", "--what", "host"]).await;
        bench.typed("cluster voter remove hv3").await;
        has("2 mons").await;
        for host in ["hv1", "hv2"] {
            bench.root(host, "kill -STOP $(pidof ceph-mon)").await.unwrap();
        }
        for host in ["hv1", "hv2"] {
            bench
                .root(host, &format!("rm -r /var/lib/pvc/ceph/mon.{host}; kill -KILL $(pidof ceph-mon)"))
                .await
                .unwrap();
        }
        bench.typed("storage ceph rebuild --force").await;
        has("2 mons.*quorum 0,1").await;
        bench.root("hv1", &format!("{ceph} config-key set rebuilt yes")).await.unwrap();

        bench.local(&["start", "hv3"]).await;
        eventually("the old monitor", SOON, async || bench.root("hv3", "pidof ceph-mon").await.ok()).await;
        bench
            .root("hv3", "touch /run/pvc-local/hold-pvcd; kill -KILL $(pidof pvcd); sleep 10")
            .await
            .unwrap();
        bench.root("hv2", "kill -KILL $(pidof ceph-mon); sleep 20").await.unwrap();
        bench.follow("A removed host comes back").await;
        has("3 mons.*quorum 0,1,2").await;
        bench
            .root("hv1", &format!("{ceph} config-key get rebuilt"))
            .await
            .expect("the old store has not won");

        bench.typed(&format!("storage osd add hv3 {DISK}")).await;
        assert!(!bench.root("hv1", &format!("{ceph} auth ls")).await.unwrap().contains("mon.\n"));
        // As a rebuild of 0.2.0 has done.
        bench.root("hv1", &format!("{ceph} auth import -i mon.hv1/keyring")).await.unwrap();
        bench.typed("storage ceph rotate-keys").await;
        bench.typed("vm start web1").await;
    })
    .await;
}
