//! Installs blank servers over real TLS. Their disks are files.

use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use jiff::Timestamp;
use pvc_bootstrap::wizard::answers::Answers;
use pvc_identity::{Ca, CaPin, KeyPair, Secret, new_host_code};
use pvc_proto::internal::v1::InstallStage;
use pvc_proto::v1::InstallOrder;

use crate::new_host::{Cluster, MIB, SEED, Server, image};

fn order(disk: &str, wipe: bool) -> Option<InstallOrder> {
    let address = "10.0.0.60".to_owned();
    Some(InstallOrder { node: "hv4".to_owned(), disk: disk.to_owned(), wipe, address, ..Default::default() })
}

fn accepting(order: Option<InstallOrder>) -> Cluster {
    let coordinators = vec!["127.0.0.1:1".to_owned()];
    Cluster { order, token: "the-token".to_owned(), coordinators, ..Cluster::default() }
}

/// An empty disk, with something in its middle that an earlier installation has left.
fn blank() -> Vec<u8> {
    let mut disk = vec![0; 8 * MIB];
    disk[MIB..5 * MIB + 5].fill(0xee);
    disk
}

/// Checks that the disk is the image with a seed, and returns the seed.
fn installed(server: &Server, size: usize) -> Vec<u8> {
    let mut expected = image();
    let disk = server.disk();
    let seed = disk[SEED].to_vec();
    expected[SEED].copy_from_slice(&seed);
    expected.resize(size, 0);
    let differs = disk.iter().zip(&expected).position(|(found, expected)| found != expected);
    assert_eq!((disk.len(), differs), (size, None), "{}", server.screen());
    seed
}

/// The files that the host writes when it starts for the first time.
fn files(seed: &[u8]) -> Vec<serde_json::Value> {
    let text = String::from_utf8_lossy(seed);
    let (_, user_data) = text.split_once("#cloud-config\n").expect("user-data");
    let (user_data, _) = user_data.split_once('\0').unwrap();
    let user_data: serde_json::Value = serde_saphyr::from_str(user_data).unwrap();
    assert_eq!(
        user_data["runcmd"],
        serde_json::json!([["systemctl", "start", "--no-block", "pvc-join.service"]])
    );
    user_data["write_files"].as_array().unwrap().clone()
}

#[tokio::test]
async fn a_server_is_installed_although_the_first_attempt_breaks() {
    let cluster = Cluster { closed: 2, breaks: 1, token: String::new(), ..accepting(order("", false)) };
    let server = Server::boot(cluster, &blank()).await;
    let look = async {
        server.reports(InstallStage::Written).await;
        let disk = server.disk();
        let ends = disk[..MIB].iter().chain(&disk[7 * MIB..]);
        assert!(ends.into_iter().all(|byte| *byte == 0), "the disk can't boot before it is complete");
        server.cluster.lock().token = "the-token".to_owned();
    };
    tokio::join!(server.install(), look);

    let seed = installed(&server, 8 * MIB);
    let text = String::from_utf8_lossy(&seed);
    for part in ["local-hostname: 'hv4'", "'10.0.0.60/24'", "'52:54:00:12:34:56'", "via: '10.0.0.1'"] {
        assert!(text.contains(part) || text.contains(&part.replace('\'', "\"")), "{part}: {text}");
    }
    let asked = server.cluster.lock().asked.last().unwrap().clone();
    let [key, answers] = &files(&seed)[..] else { panic!("two files") };
    assert_eq!((&key["path"], &key["permissions"]), (&"/etc/pvc/join.key".into(), &"0600".into()));
    let pem = key["content"].as_str().unwrap();
    assert_eq!(KeyPair::from_pem(&Secret::new(pem)).unwrap().hash(), asked.key_hash);

    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("answers"), answers["content"].as_str().unwrap()).unwrap();
    let answers = Answers::read(&folder.path().join("answers")).unwrap();
    assert_eq!((answers.node.as_deref(), answers.token.as_deref()), (Some("hv4"), Some("the-token")));
    assert_eq!(answers.address, Some("10.0.0.60".parse().unwrap()));
    assert_eq!(answers.coordinator, ["127.0.0.1:1"]);

    let shown = server.screen();
    for part in
        ["no new hosts are taken now", "The cluster answers", "the coordinator stops", "Accepted as hv4"]
    {
        assert!(shown.contains(part), "{part}: {shown}");
    }
}

#[tokio::test]
async fn another_coordinator_helps_when_the_first_is_away() {
    let ca = Ca::create("5f3c1a50-0000-4000-8000-000000000001", Timestamp::now()).unwrap();
    let pin = ca.pin().to_string();
    let other = Server::boot_with(accepting(order("", false)), &blank(), &ca, &pin).await;
    let first = Cluster { leaves: true, coordinators: vec![other.coordinator()], ..Cluster::default() };
    let server = Server::boot_with(first, &blank(), &ca, &pin).await;
    server.install().await;
    installed(&server, 8 * MIB);
}

#[tokio::test]
async fn the_screen_shows_the_code_of_the_key_that_is_reported() {
    let ca = Ca::create("5f3c1a50-0000-4000-8000-000000000001", Timestamp::now()).unwrap();
    let server = Server::boot_with(accepting(order("", false)), &blank(), &ca, &ca.pin().to_string()).await;
    server.install().await;
    let asked = server.reports(InstallStage::Waiting).await;
    let code = new_host_code(&asked.key_hash, &ca.pin());
    assert!(server.screen().contains(&format!("pvc node accept {code} --name NAME")), "{}", server.screen());
    let hardware = asked.hardware.unwrap();
    assert_eq!((hardware.mac.as_str(), hardware.address.as_str()), ("52:54:00:12:34:56", "10.0.0.50"));
    assert_eq!((hardware.disks[0].name.as_str(), hardware.disks[0].used), ("sda", false));
}

#[tokio::test]
async fn a_disk_with_data_waits_for_an_order_that_wipes_it() {
    for place in [0, MIB - 1, 7 * MIB, 8 * MIB - 1] {
        let mut disk = vec![0; 8 * MIB];
        disk[place] = 1;
        let server = Server::boot(accepting(order("", true)), &disk).await;
        let look = async {
            let asked = server.reports(InstallStage::Failed).await;
            assert!(asked.problem.contains("--name hv4 --disk sda --wipe"), "{}", asked.problem);
            assert!(asked.hardware.unwrap().disks[0].used);
            tokio::time::sleep(Duration::from_millis(100)).await;
            assert!(server.disk() == disk, "nothing was written");
            server.cluster.lock().order = order("sda", true);
        };
        tokio::join!(server.install(), look);
        installed(&server, 8 * MIB);
    }
}

#[tokio::test]
async fn a_disk_that_gets_data_meanwhile_is_not_touched() {
    let server = Server::boot(accepting(None), &blank()).await;
    let look = async {
        let asked = server.reports(InstallStage::Waiting).await;
        assert!(!asked.hardware.unwrap().disks[0].used);
        server.disk_file().write_all_at(b"EFI PART", 512).unwrap();
        let disk = server.disk();
        server.cluster.lock().order = order("sda", false);
        let asked = server.reports(InstallStage::Failed).await;
        assert!(asked.problem.starts_with("disk sda holds data"), "{}", asked.problem);
        assert!(server.disk() == disk, "nothing was written");
        server.cluster.lock().order = order("sda", true);
    };
    tokio::join!(server.install(), look);
    installed(&server, 8 * MIB);
}

#[tokio::test]
async fn a_refused_order_is_followed_by_a_better_one() {
    let cluster = Cluster { better: order("/dev/sda", false), ..accepting(order("sdb", false)) };
    let server = Server::boot(cluster, &vec![0; 6 * MIB]).await;
    server.install().await;
    // The disk is exactly as large as the image, which also has data at its end.
    installed(&server, 6 * MIB);
    let asked = server.reports(InstallStage::Failed).await;
    assert!(asked.problem.contains("no disk \"sdb\"; it has sda (7 MB, empty)"), "{}", asked.problem);
}

#[tokio::test]
async fn a_disk_that_is_too_small_stays_empty() {
    let server = Server::boot(accepting(order("sda", true)), &vec![0; 5 * MIB]).await;
    tokio::select! {
        () = server.install() => panic!("installed on a disk that is too small"),
        asked = server.reports(InstallStage::Failed) => {
            assert!(asked.problem.contains("too small") && asked.problem.contains("add a disk"), "{}", asked.problem);
        }
    }
    assert!(server.disk().iter().all(|byte| *byte == 0));
}

#[tokio::test]
async fn nothing_is_sent_to_a_cluster_with_another_ca() {
    let ca = Ca::create("5f3c1a50-0000-4000-8000-000000000001", Timestamp::now()).unwrap();
    let other: CaPin = "A".repeat(43).parse().unwrap();
    let server = Server::boot_with(accepting(order("", false)), &blank(), &ca, &other.to_string()).await;
    let refused = async {
        while !server.screen().contains("it does not belong to the cluster that has started this server") {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    };
    tokio::select! {
        () = server.install() => panic!("installed by a foreign cluster"),
        shown = tokio::time::timeout(Duration::from_secs(60), refused) => assert!(shown.is_ok(), "{}", server.screen()),
    }
    assert!(server.cluster.lock().asked.is_empty());
    assert!(server.disk() == blank());
}
