//! Disks come back byte for byte, and cost what their distinct data costs.

use pvc_proto::internal::v1::JobMark;
use pvc_proto::internal::v1::job_input::Input;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::vault::{Disk, MIB, Vault, approved};

#[test]
fn pieces_of_any_place_and_length_come_back() {
    let mut vault = Vault::new();
    for seed in 0..12 {
        let (mut random, mut places, mut end) = (StdRng::seed_from_u64(seed), Vec::new(), 0);
        let mut length = |least: u64| match random.random_range(0..4) {
            0 => least,
            1 => MIB,
            _ => random.random_range(least..2 * MIB),
        };
        for _ in 0..seed % 4 {
            let place = (end + length(0), length(1));
            end = place.0 + place.1;
            places.push(place);
        }
        let disk = Disk::new(seed, (end + length(0)).max(1), &places);
        let id = vault.store(&disk, "");
        let pieces = vault.chunks(&id, disk.size, 0).unwrap();
        assert!(Disk { size: disk.size, pieces }.bytes() == disk.bytes(), "seed {seed}");
    }
    vault.restic("check --read-data");
}

#[test]
fn only_changed_chunks_are_stored_and_expired_ones_are_pruned() {
    let (mut vault, mut disk) = (Vault::new(), Disk::new(1, 8 * MIB + 512, &[(0, 4 * MIB), (8 * MIB, 512)]));
    let other = vault.store(&Disk::new(2, 3 * MIB, &[(0, 3 * MIB)]), "2");
    let (first, old, before) = (vault.store(&disk, "2"), disk.clone(), vault.stored_bytes());
    assert_eq!(vault.ids(), [other.as_str(), &first]);
    disk.pieces.get_mut(&0).unwrap()[7] ^= 1;
    let second = vault.store(&disk, "2");
    assert!((MIB..MIB + 8192).contains(&(vault.stored_bytes() - before)));
    assert_eq!(vault.ids(), [first.as_str(), &second]);

    vault.prune().unwrap();
    assert!(vault.stored_bytes() < 5 * MIB + 16384);
    vault.has(&first, &old);
    vault.has(&second, &disk);
    vault.restic("check --read-data");
}

#[test]
fn a_sparse_tebibyte_costs_its_data_and_a_restore_resumes() {
    let (mut vault, size) = (Vault::new(), 1 << 40);
    let disk = Disk::new(1, size, &[(0, MIB), ((1 << 30) - MIB, MIB), (700 << 30, MIB), (size - MIB, MIB)]);
    let id = vault.store(&disk, "");
    assert!(vault.stored_bytes() < 5 * MIB);
    assert!(vault.chunks(&id, size, 0).unwrap() == disk.pieces);
    let rest = vault.chunks(&id, size, (700 << 30) + 4096).unwrap();
    assert_eq!(Vec::from_iter(rest.into_keys()), [700 << 30, size - MIB]);
}

#[test]
fn a_backup_is_not_listed_without_its_end_and_its_approval() {
    let (mut vault, disk) = (Vault::new(), Disk::new(1, 2 * MIB, &[(0, 2 * MIB)]));
    vault.write(&disk, []).unwrap_err();
    vault.write(&disk, [Input::End(JobMark {})]).unwrap_err();
    assert!(vault.ids().is_empty() && vault.files("locks").is_empty());
    let before = vault.stored_bytes();
    let id = vault.store(&disk, "");
    assert_eq!(vault.stored_bytes(), before, "the next attempt stores nothing twice");
    vault.has(&id, &disk);
}

#[test]
fn a_backup_whose_lock_was_removed_is_not_listed() {
    let (mut vault, disk) = (Vault::new(), Disk::new(1, MIB, &[(0, MIB)]));
    let locks = vault.path().join("locks");
    let ending = approved("").into_iter().inspect(|input| {
        if matches!(input, Input::Approval(_)) {
            std::fs::remove_dir_all(&locks).unwrap();
        }
    });
    assert!(matches!(vault.write(&disk, ending), Err(pvc_backup::Error::LockLost)));
    assert!(vault.ids().is_empty());
}

#[test]
fn a_prune_waits_for_a_running_backup() {
    let (mut vault, disk) = (Vault::new(), Disk::new(1, 2 * MIB, &[(0, 2 * MIB)]));
    let mut pruner = Vault::empty();
    pruner.access = vault.access.clone();
    let (mut pruner, mut prune) = (Some(pruner), None);
    // The data is stored now, and no snapshot refers to it.
    let ending = approved("").into_iter().inspect(|input| {
        if let Some(pruner) = pruner.take_if(|_| matches!(input, Input::Approval(_))) {
            prune = Some(std::thread::spawn(move || pruner.prune()));
            std::thread::sleep(std::time::Duration::from_secs(3));
        }
    });
    let id = vault.write(&disk, ending).unwrap().id;
    prune.unwrap().join().unwrap().unwrap();
    vault.has(&id, &disk);
}
