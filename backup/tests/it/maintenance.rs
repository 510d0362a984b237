//! Jobs beside a prune, and what they read.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use pvc_backup::Error;
use pvc_process::Cmd;
use pvc_proto::internal::v1::job::Work;
use pvc_proto::internal::v1::job_input::Input;
use pvc_proto::internal::v1::job_output::Output;
use pvc_proto::internal::v1::{Approval, FetchJob, Job, JobMark, VerifyJob};

use crate::vault::{Disk, MIB, Vault, files_in, flip_a_bit, make_unreadable};

/// Its pack has as much data that no backup needs.
fn half_unused(vault: &mut Vault) -> (String, Disk) {
    let mut disk = Disk::new(1, 40 * MIB, &Vec::from_iter((0..40).map(|chunk| (chunk * MIB, 4096))));
    vault.store(&disk, "1");
    disk.pieces.retain(|offset, _| offset % (2 * MIB) == 0);
    (vault.store(&disk, "1"), disk)
}

fn is_equal(pieces: BTreeMap<u64, Vec<u8>>, disk: &Disk) -> bool {
    Disk { size: disk.size, pieces }.bytes() == disk.bytes()
}

#[test]
fn a_restore_does_not_wait_for_a_prune() {
    let mut vault = Vault::new();
    let (id, disk) = half_unused(&mut vault);
    let mut steps = Vec::new();
    let restore = |output| {
        let Output::Progress(progress) = output else { return };
        if steps.last() != Some(&progress.text) {
            assert!(is_equal(vault.chunks(&id, disk.size, 0).unwrap(), &disk));
            steps.push(progress.text);
        }
    };
    vault.run_watched(Work::Prune(JobMark {}), [Input::Approval(Approval::default())], restore).unwrap();
    assert_eq!(steps.len(), 3, "{steps:?}");
}

#[test]
fn a_restore_follows_the_data_that_a_prune_moves() {
    let mut vault = Vault::new();
    let (backup, disk) = half_unused(&mut vault);
    let pack = vault.files("data").remove(0);
    let mut pieces = BTreeMap::new();
    let receive = |output| {
        let Output::Piece(piece) = output else { return };
        if pieces.is_empty() {
            assert_eq!(vault.prune().unwrap().unused_bytes, 0);
            assert!(!pack.exists());
        }
        pieces.insert(piece.offset, piece.data.to_vec());
    };
    let job = FetchJob { backup, size_bytes: disk.size, ..Default::default() };
    vault.run_watched(Work::Fetch(job), [], receive).unwrap();
    assert!(is_equal(pieces, &disk));
}

#[test]
fn a_prune_asks_under_its_lock_and_spares_the_data_of_an_expired_backup_in_use() {
    let mut vault = Vault::new();
    let expired = vault.store(&Disk::new(1, MIB, &[(0, 4096)]), "1");
    let listed = vault.store(&Disk::new(2, MIB, &[(0, 4096)]), "1");
    let prune = |in_use: &str| {
        let approval = Approval { in_use: vec![in_use.to_owned()], ..Approval::default() };
        let mut locks = 0;
        let watch = |output| {
            if let Output::Written(_) = output {
                locks = vault.files("locks").len();
            }
        };
        let result = vault.run_watched(Work::Prune(JobMark {}), [Input::Approval(approval)], watch);
        assert_eq!(locks, 1);
        result
    };
    let before = vault.stored_bytes();
    prune(&expired).unwrap_err();
    assert_eq!(vault.stored_bytes(), before);
    prune(&listed).unwrap();
    assert!(vault.stored_bytes() < before);
}

#[test]
fn a_prune_spares_a_served_backup_that_is_removed_meanwhile() {
    let mut vault = Vault::new();
    let id = vault.store(&Disk::new(1, MIB, &[(0, 4096)]), "");
    let _guest = UnixStream::connect(vault.serve(&id)).unwrap();
    let before = vault.stored_bytes();
    let remove = |output| {
        if let Output::Written(_) = output {
            vault.run(Work::Remove(id.clone()), []).unwrap();
        }
    };
    let pruned = vault.run_watched(Work::Prune(JobMark {}), [Input::Approval(Approval::default())], remove);
    assert!(matches!(pruned, Err(Error::Locked(_))), "{pruned:?}");
    assert_eq!(vault.stored_bytes(), before);
}

#[test]
fn a_repair_spares_a_served_backup_that_is_removed_meanwhile() {
    let mut vault = Vault::new();
    let id = vault.store(&Disk::new(1, MIB, &[(0, MIB)]), "");
    let _guest = UnixStream::connect(vault.serve(&id)).unwrap();
    let pack = vault.files("data").remove(0);
    flip_a_bit(&pack);
    let remove = |output| {
        if matches!(output, Output::Progress(progress) if progress.text == "repairing") {
            vault.run(Work::Remove(id.clone()), []).unwrap();
        }
    };
    let repair = Work::Verify(VerifyJob { part: 0, parts: 1, repair: true, asks_first: false });
    let found = vault.run_watched(repair, [], remove).unwrap();
    assert!(found.summary.contains("which reads the removed backup"), "{}", found.summary);
    assert!(pack.exists());
}

#[test]
fn a_backup_that_has_expired_or_was_removed_is_served_and_a_prune_waits_for_that() {
    let mut vault = Vault::new();
    let disks = [1, 2].map(|seed| Disk::new(seed, MIB, &[(0, 4096)]));
    let [expired, removed] = disks.each_ref().map(|disk| vault.store(disk, "1"));
    vault.run(Work::Remove(removed.clone()), []).unwrap();
    assert!(vault.ids().is_empty() && vault.inventory(Vec::new()).missing_backups.is_empty());
    vault.restic("check");
    let mut guests = Vec::new();
    for (id, disk) in [&expired, &removed].into_iter().zip(&disks) {
        let socket = vault.serve(id);
        guests.push(UnixStream::connect(&socket).unwrap());
        let image = socket.with_extension("raw");
        let source = format!("nbd+unix:///disk0?socket={}", socket.display());
        let convert = Cmd::new("qemu-img").args(["convert", "-f", "raw", &source]).arg(&image);
        convert.run_blocking(Duration::from_secs(120)).unwrap();
        assert!(fs::read(image).unwrap() == disk.bytes());
    }
    let before = vault.stored_bytes();
    // A server ends half a minute after its last client.
    let leave = |output| {
        if matches!(output, Output::Progress(progress) if progress.text.starts_with("waits for the lock")) {
            assert_eq!(vault.stored_bytes(), before);
            guests.clear();
        }
    };
    vault.run_watched(Work::Prune(JobMark {}), [Input::Approval(Approval::default())], leave).unwrap();
    assert!(guests.is_empty(), "the prune has not waited");
    let job = Job { work: Some(Work::Serve(expired)), access: Some(vault.access.clone()) };
    let served = pvc_backup::serve(job, &vault.path().with_file_name("late"));
    assert!(matches!(served, Err(Error::NoBackup(_))), "{served:?}");
}

#[test]
fn a_host_reads_each_index_and_snapshot_file_once_and_a_prune_joins_the_small_ones() {
    let mut vault = Vault::new();
    let disks: Vec<Disk> = (0..40).map(|seed| Disk::new(seed, 4096, &[(0, 4096)])).collect();
    let ids: Vec<String> = disks.iter().map(|disk| vault.store(disk, "")).collect();
    assert!(files_in(&vault.cache()).len() <= 7, "segments are merged");
    vault.prune().unwrap();
    assert_eq!(vault.files("index").len(), 1);
    vault.restic("check --read-data");
    vault.inventory(Vec::new());

    make_unreadable(&vault.files("index")[0]);
    fs::write(vault.path().join("snapshots").join(&ids[0]), "").unwrap();
    assert_eq!(vault.ids(), ids);
    assert!(vault.chunks(&ids[1], 4096, 0).unwrap() == disks[1].pieces);
    assert_eq!(vault.verify(false).damaged_files.len(), 2, "a verification does not believe the cache");
}
