//! Damage is found and named, never restored as data, and healed by the next backup.

use std::collections::HashSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use pvc_backup::Error;
use pvc_model::backup::DAMAGE_MAX;
use pvc_proto::internal::v1::job::Work;
use pvc_proto::internal::v1::job_input::Input;
use pvc_proto::internal::v1::job_output::Output;
use pvc_proto::internal::v1::{Approval, FetchJob, JobMark, VerifyJob};

use crate::vault::{Disk, MIB, Vault, copy_tree, files_in, flip_a_bit, make_unreadable};

fn truncate(file: &Path) {
    fs::File::options().write(true).open(file).unwrap().set_len(MIB + MIB / 2).unwrap();
}

fn remove(file: &Path) {
    fs::remove_file(file).unwrap();
}

#[test]
fn a_damaged_pack_fails_only_the_backups_that_need_it() {
    for harm in [flip_a_bit, truncate, remove] {
        let mut vault = Vault::new();
        let (large, small) = (Disk::new(1, 4 * MIB, &[(0, 4 * MIB)]), Disk::new(2, MIB, &[(0, MIB)]));
        let spared = vault.store(&small, "");
        vault.subject = "vm/web2";
        let hit = vault.store(&large, "");
        harm(&vault.files("data")[0]);
        assert!(matches!(vault.chunks(&hit, large.size, 0), Err(Error::Damaged(_))));
        assert!(vault.chunks(&spared, MIB, 0).unwrap() == small.pieces);

        let found = vault.verify(false);
        assert_eq!(found.damaged_files.len(), 1);
        assert_eq!(Vec::from_iter(found.damaged_backups.iter().map(|it| &it.id)), [&hit]);
        vault.access.damaged_files = found.damaged_files;
        let again = vault.store(&large, "");
        assert!(vault.chunks(&again, large.size, 0).is_ok(), "it does not rely on the damaged pack");

        let repaired = vault.verify(true);
        assert_eq!((repaired.damaged_files, repaired.damaged_backups), (vec![], vec![]));
        vault.has(&hit, &large);
        vault.restic("check --read-data");
    }
}

#[test]
fn a_damaged_or_lost_index_is_rebuilt_and_no_prune_deletes_its_data() {
    for harm in [flip_a_bit, remove] {
        let (mut vault, disk) = (Vault::new(), Disk::new(1, 2 * MIB, &[(0, 2 * MIB)]));
        let id = vault.store(&disk, "");
        harm(&vault.files("index")[0]);
        assert_eq!(vault.verify(false).damaged_backups.len(), 1);
        let packs = vault.files("data");
        vault.prune().unwrap();
        assert_eq!(vault.files("data"), packs);
        assert_eq!(vault.verify(true).damaged_backups, []);
        vault.has(&id, &disk);
    }
}

#[test]
fn a_prune_that_is_killed_loses_nothing() {
    /// It writes a pack and its index file, and deletes an index file and two packs.
    const CHANGES: u32 = 5;
    let mut vault = Vault::new();
    let mut disk = full_disk(12);
    vault.store(&disk, "1");
    disk.pieces.retain(|offset, _| offset % (2 * MIB) == 0);
    let id = vault.store(&disk, "1");
    let unpruned = vault.path().with_file_name("unpruned");
    copy_tree(&vault.path(), &unpruned);

    assert!(!vault.kill_before(CHANGES + 1, Work::Prune(JobMark {})), "it makes more changes");
    // Each change is interrupted once. At last, each prune meets what the killed ones before it have left.
    let singles = (1..=CHANGES).map(|change| vec![change]);
    for kills in singles.chain([vec![2, 2, 2, 1, 3, 1, 2, 1]]) {
        copy_tree(&unpruned, &vault.path());
        for change in &kills {
            assert!(
                vault.kill_before(*change, Work::Prune(JobMark {})),
                "{kills:?}: not killed before {change}"
            );
            assert!(vault.chunks(&id, disk.size, 0).unwrap() == disk.pieces, "{kills:?}");
        }
        let last = vault.prune().unwrap();
        assert!(last.stored_bytes < 7 * MIB, "{kills:?}: {}", last.summary);
        assert!(vault.chunks(&id, disk.size, 0).unwrap() == disk.pieces, "{kills:?}");
    }
    vault.has(&id, &disk);
    vault.restic("check --read-data");
}

/// Each of its chunks is a piece.
fn full_disk(chunks: u64) -> Disk {
    Disk::new(1, chunks * MIB, &Vec::from_iter((0..chunks).map(|chunk| (chunk * MIB, MIB))))
}

#[test]
fn a_prune_keeps_one_copy_of_a_chunk_that_was_stored_twice() {
    let mut vault = Vault::new();
    let mut disk = full_disk(4);
    vault.store(&disk, "1");
    // Backups that run at the same time do not see each other's index either.
    let index = vault.files("index").remove(0);
    let content = fs::read(&index).unwrap();
    remove(&index);
    vault.store(&disk, "1");
    fs::write(&index, content).unwrap();
    assert!(vault.stored_bytes() > 8 * MIB);

    disk.pieces.retain(|offset, _| *offset < 2 * MIB);
    let id = vault.store(&disk, "1");
    let pruned = vault.prune().unwrap();
    assert!(pruned.stored_bytes < 3 * MIB, "{}", pruned.summary);
    vault.has(&id, &disk);
    vault.restic("check --read-data");
}

#[test]
fn a_new_backup_relies_on_no_damaged_tree() {
    let mut vault = Vault::new();
    let disk = full_disk(1);
    let hit = vault.store(&disk, "");
    let trees = vault.files("data").pop().unwrap();
    fs::write(&trees, vec![0; fs::read(&trees).unwrap().len()]).unwrap();
    let no_pack = VerifyJob { part: 1, parts: 1, repair: true, asks_first: false };
    vault.note(&vault.run(Work::Verify(no_pack), []).unwrap().0);
    assert_eq!(vault.access.damaged_backups, [hit.as_str()]);

    let again = vault.store(&disk, "");
    for id in [again, hit] {
        assert!(vault.chunks(&id, disk.size, 0).unwrap() == disk.pieces);
    }
}

#[test]
fn a_prune_reports_a_damaged_blob_instead_of_repacking_it() {
    let mut vault = Vault::new();
    let mut disk = full_disk(4);
    vault.store(&disk, "1");
    disk.pieces.retain(|offset, _| *offset < 2 * MIB);
    let hit = vault.store(&disk, "1");
    let pack = vault.files("data").remove(0);
    flip_a_bit(&pack);

    let found = vault.prune().unwrap();
    assert_eq!(Vec::from_iter(found.damaged_files.iter().map(|file| vault.path().join(file))), [pack]);
    assert_eq!(found.damaged_backups[0].id, hit);
    assert_eq!(vault.verify(false).damaged_files, found.damaged_files, "the damage has not spread");

    vault.note(&vault.verify(true));
    let again = vault.store(&disk, "1");
    vault.note(&vault.verify(true));
    assert!(vault.prune().unwrap().stored_bytes < 3 * MIB);
    vault.has(&again, &disk);
    vault.restic("check --read-data");
}

#[test]
fn a_damaged_blob_in_a_pack_with_the_right_name_is_found() {
    let mut vault = Vault::new();
    let disk = full_disk(4);
    let hit = vault.store(&disk, "");
    let pack = vault.files("data").remove(0);
    flip_a_bit(&pack);
    let name = hex::encode(ring::digest::digest(&ring::digest::SHA256, &fs::read(&pack).unwrap()));
    let renamed = format!("data/{}/{name}", &name[..2]);
    fs::create_dir_all(vault.path().join(&renamed).parent().unwrap()).unwrap();
    fs::rename(&pack, vault.path().join(&renamed)).unwrap();

    assert!(vault.verify(true).damaged_files.contains(&renamed), "as soon as it is indexed");
    assert!(vault.verify(false).damaged_files.contains(&renamed));
    let repaired = vault.verify(true);
    let kept = HashSet::from_iter(repaired.damaged_files.iter().map(|file| vault.path().join(file)));
    assert_eq!(kept, HashSet::from([pack, vault.path().join(renamed)]), "they may come back");
    vault.note(&repaired);
    assert_eq!(repaired.damaged_backups[0].id, hit);
    let again = vault.store(&disk, "");
    assert!(vault.verify(true).damaged_files.is_empty());
    vault.has(&again, &disk);
    vault.restic("check --read-data");
}

#[test]
fn nothing_is_pruned_while_damage_is_known() {
    let mut vault = Vault::new();
    let disk = full_disk(2);
    vault.store(&disk, "");
    flip_a_bit(&vault.files("data")[0]);
    vault.access.damaged_files = vault.verify(false).damaged_files;
    vault.store(&disk, "");
    let refusal = vault.prune().unwrap_err().to_string();
    assert!(refusal.contains("nothing is pruned"), "{refusal}");
}

/// Whichever of the two packs a prune prefers, it has the damaged copy of one chunk.
#[test]
fn a_prune_reads_the_copy_that_stays() {
    let mut vault = Vault::new();
    let disk = full_disk(2);
    vault.store(&disk, "");
    let first = vault.files("data").remove(0);
    flip_a_bit(&first);
    vault.access.damaged_files = vault.verify(false).damaged_files;
    let id = vault.store(&disk, "");
    vault.access.damaged_files.clear();
    let second = vault.files("data").into_iter().find(|pack| *pack != first).unwrap();
    let mut content = fs::read(&second).unwrap();
    content[(MIB + MIB / 2) as usize] ^= 1;
    fs::write(second, content).unwrap();

    let found = vault.prune().unwrap();
    assert!(vault.chunks(&id, disk.size, 0).unwrap() == disk.pieces);
    assert_eq!(found.damaged_files.len(), 2);
    assert_eq!(vault.verify(true).damaged_backups, []);
    assert!(vault.prune().unwrap().stored_bytes < 3 * MIB);
    vault.has(&id, &disk);
}

#[test]
fn a_repair_saves_the_intact_blobs_of_a_pack_whose_index_is_lost() {
    let mut vault = Vault::new();
    let mut disk = full_disk(4);
    let hit = vault.store(&disk, "");
    let index = vault.files("index").remove(0);
    disk.pieces.remove(&MIB);
    let spared = vault.store(&disk, "");
    flip_a_bit(&vault.files("data")[0]);
    remove(&index);

    let repaired = vault.verify(true);
    assert_eq!(Vec::from_iter(repaired.damaged_backups.into_iter().map(|backup| backup.id)), [hit]);
    vault.has(&spared, &disk);
}

#[test]
fn an_unreadable_file_is_damage_and_stays_while_a_backup_needs_it() {
    for folder in ["data", "snapshots"] {
        let mut vault = Vault::new();
        let disk = full_disk(2);
        let id = vault.store(&disk, "");
        let file = vault.files(folder).remove(0);
        let content = make_unreadable(&file);

        let found = vault.verify(true);
        assert_eq!(
            Vec::from_iter(found.damaged_files.iter().map(|name| vault.path().join(name))),
            [file.as_path()]
        );
        assert_eq!(found.damaged_backups.len(), usize::from(folder == "data"));
        assert!(!vault.prune().unwrap().summary.contains("freed"));
        fs::remove_file(&file).expect("nothing has deleted it");
        fs::write(&file, content).unwrap();
        vault.has(&id, &disk);
    }
}

#[test]
fn an_unreadable_file_goes_when_no_backup_needs_it() {
    for folder in ["data", "index"] {
        let mut vault = Vault::new();
        let disk = full_disk(2);
        let id = vault.store(&disk, "");
        make_unreadable(&vault.files(folder)[0]);
        vault.note(&vault.verify(false));
        vault.store(&disk, "");

        let repaired = vault.verify(true);
        assert_eq!((repaired.damaged_files, repaired.damaged_backups), (vec![], vec![]));
        vault.has(&id, &disk);
        vault.restic("check --read-data");
    }
}

#[test]
fn a_damaged_cache_costs_one_attempt_at_most() {
    let mut vault = Vault::new();
    let disk = full_disk(3);
    let id = vault.store(&disk, "");
    for harm in [flip_a_bit, |file: &Path| fs::write(file, "").unwrap(), remove] {
        vault.inventory(Vec::new());
        let cached = files_in(&vault.cache());
        assert_eq!(cached.len(), 2, "a catalog and a segment");
        cached.iter().for_each(|file| harm(file));
        assert_eq!(vault.ids(), [id.as_str()]);
        assert!(matches!(vault.chunks(&id, disk.size, 0), Ok(_) | Err(Error::Cache(_))));
        assert!(vault.chunks(&id, disk.size, 0).unwrap() == disk.pieces);
    }
    fs::remove_dir_all(vault.cache()).unwrap();
    fs::write(vault.cache(), "no folder can be made here").unwrap();
    assert!(vault.chunks(&id, disk.size, 0).unwrap() == disk.pieces);
}

/// The pack of a second backup of the same disk, which is corrupt.
fn add_a_rotten_copy(vault: &mut Vault, disk: &Disk) {
    let before = vault.files("data");
    vault.store(disk, "");
    flip_a_bit(&vault.files("data").into_iter().find(|pack| !before.contains(pack)).unwrap());
}

#[test]
fn an_unreadable_pack_stays_if_the_other_copy_is_corrupt() {
    let mut vault = Vault::new();
    let disk = full_disk(2);
    let id = vault.store(&disk, "");
    let pack = vault.files("data").remove(0);
    let content = make_unreadable(&pack);
    vault.note(&vault.verify(false));
    add_a_rotten_copy(&mut vault, &disk);

    let no_other_pack = VerifyJob { part: 30, parts: 30, repair: true, asks_first: false };
    assert_eq!(vault.run(Work::Verify(no_other_pack), []).unwrap().0.damaged_files.len(), 2);
    fs::remove_file(&pack).expect("nothing has deleted it");
    fs::write(pack, content).unwrap();
    assert!(vault.chunks(&id, disk.size, 0).unwrap() == disk.pieces);
}

#[test]
fn a_prune_keeps_the_only_intact_copy_in_a_pack_whose_index_is_lost() {
    let mut vault = Vault::new();
    let disk = full_disk(2);
    let id = vault.store(&disk, "");
    remove(&vault.files("index")[0]);
    add_a_rotten_copy(&mut vault, &disk);
    vault.prune().unwrap();
    assert_eq!(vault.verify(true).damaged_backups, []);
    vault.has(&id, &disk);
}

#[test]
fn the_files_that_open_a_repository_are_verified_and_written_again() {
    for (file, harm) in [("keys", flip_a_bit as fn(&Path)), ("keys", remove), ("config", flip_a_bit)] {
        let mut vault = Vault::new();
        let disk = full_disk(1);
        let id = vault.store(&disk, "");
        harm(&vault.files(file)[0]);
        assert!(vault.chunks(&id, disk.size, 0).unwrap() == disk.pieces);
        assert!(vault.verify(false).damaged_files[0].starts_with(file));
        assert_eq!(vault.verify(true).damaged_files, [""; 0]);
        vault.has(&id, &disk);
        vault.restic("backup /etc/passwd");
        vault.restic("check --read-data");
    }
}

#[test]
fn a_password_that_was_replaced_is_named_and_not_added_again() {
    let vault = Vault::new();
    vault.restic("key passwd --new-password-file <(echo another)");
    assert!(vault.verify(true).summary.contains("its password was changed"));
    vault.try_restic("snapshots").unwrap_err();
}

#[test]
fn a_verification_asks_only_before_a_repair_and_holds_no_lock_meanwhile() {
    let mut vault = Vault::new();
    vault.store(&full_disk(2), "");
    let asks = || {
        let mut has_asked = false;
        let watch = |output| match output {
            Output::Written(_) => {
                assert!(files_in(&vault.path().join("locks")).is_empty());
                has_asked = true;
            }
            Output::Progress(progress) => assert!(has_asked || progress.text != "repairing"),
            _ => {}
        };
        let job = VerifyJob { part: 0, parts: 1, repair: true, asks_first: true };
        let found =
            vault.run_watched(Work::Verify(job), [Input::Approval(Approval::default())], watch).unwrap();
        assert_eq!(found.summary.contains("removed"), has_asked, "{}", found.summary);
        has_asked
    };
    assert!(!asks());
    flip_a_bit(&vault.files("data")[0]);
    assert!(asks());
}

#[test]
fn findings_outlast_a_repair_that_fails() {
    let mut vault = Vault::new();
    let id = vault.store(&full_disk(2), "");
    flip_a_bit(&vault.files("data")[0]);
    let locks = vault.path().join("locks");
    let lose_the_lock = |output| {
        if matches!(output, Output::Progress(progress) if progress.text == "repairing") {
            files_in(&locks).iter().for_each(|lock| remove(lock));
        }
    };
    let found = vault
        .run_watched(
            Work::Verify(VerifyJob { part: 0, parts: 1, repair: true, asks_first: false }),
            [],
            lose_the_lock,
        )
        .unwrap();
    assert!(found.summary.contains("the repair has failed"), "{}", found.summary);
    assert_eq!(found.damaged_backups[0].id, id);
}

#[test]
fn nothing_relies_on_damage_that_a_full_list_leaves_out() {
    let mut vault = Vault::new();
    let disk = Disk::new(1, 4 * MIB, &[(0, 4 * MIB)]);
    let hit = vault.store(&disk, "");
    let pack = vault.files("data").remove(0);
    flip_a_bit(&pack);
    let damage = vault.chunks(&hit, disk.size, 0).unwrap_err().as_damage().unwrap();
    assert_eq!(vault.path().join(damage.pack), pack);

    vault.access.damaged_files = (0..DAMAGE_MAX).map(|number| format!("data/00/{number:064x}")).collect();
    let no_pack = VerifyJob { part: 1, parts: 1, repair: false, asks_first: false };
    assert_eq!(vault.run(Work::Verify(no_pack), []).unwrap().0.damaged_files.len(), 1);
    let again = vault.store(&disk, "");
    vault.has(&again, &disk);
}

#[test]
fn a_pack_in_the_wrong_folder_is_missing() {
    let mut vault = Vault::new();
    vault.store(&Disk::new(1, MIB, &[(0, MIB)]), "");
    let pack = vault.files("data").remove(0);
    let misplaced = vault.path().join("data").join(pack.file_name().unwrap());
    fs::rename(&pack, &misplaced).unwrap();
    let no_pack = VerifyJob { part: 1, parts: 1, repair: false, asks_first: false };
    assert_eq!(vault.run(Work::Verify(no_pack), []).unwrap().0.damaged_backups.len(), 1);
    fs::copy(misplaced, pack).unwrap();
    assert_eq!(vault.verify(false).damaged_files, [""; 0]);
}

#[test]
fn known_damage_fails_a_restore_before_its_first_chunk_unless_it_may_lose_that_much() {
    let mut vault = Vault::new();
    let mut disk = full_disk(4);
    let backup = vault.store(&disk, "");
    let pack = vault.files("data").remove(0);
    let mut content = fs::read(&pack).unwrap();
    content[(2 * MIB + MIB / 2) as usize] ^= 1;
    fs::write(pack, content).unwrap();
    vault.note(&vault.verify(false));
    let job = FetchJob { backup, size_bytes: disk.size, ..FetchJob::default() };
    let refused = vault.run_watched(Work::Fetch(job.clone()), [], |_| panic!("it has copied a chunk"));
    assert!(matches!(refused, Err(Error::Damaged(_))));

    let found = vault.run(Work::Scan(job.clone()), []).unwrap().0;
    assert_eq!((found.lost_bytes, &*found.summary), (MIB, "1 MiB at 2 MiB"));
    vault.run(Work::Fetch(FetchJob { lost_bytes_max: MIB - 1, ..job.clone() }), []).unwrap_err();
    disk.pieces.remove(&(2 * MIB));
    for output in vault.run(Work::Fetch(FetchJob { lost_bytes_max: MIB, ..job }), []).unwrap().1 {
        let Output::Piece(piece) = output else { continue };
        assert!(disk.pieces.remove(&piece.offset).unwrap() == piece.data);
    }
    assert!(disk.pieces.is_empty());
}

#[test]
fn a_backup_whose_disk_is_shorter_than_it_says_is_damaged() {
    let mut vault = Vault::new();
    let intact = vault.store(&full_disk(2), "");
    // As after `restic repair snapshots`, which Debian 12's restic does not have.
    let original = vault.store(&full_disk(1), "");
    let disk = &vault.backups()[1].disks[0];
    let tag = |size| format!("disk0={}:{}:{size}", disk.volume, disk.pool);
    vault.restic(&format!("tag {original} --remove {} --add {}", tag(MIB), tag(2 * MIB)));
    let rewritten = Vec::from_iter(vault.ids().into_iter().filter(|id| *id != intact));
    assert_eq!(
        Vec::from_iter(vault.verify(false).damaged_backups.into_iter().map(|backup| backup.id)),
        rewritten
    );
}

#[test]
fn packs_that_are_empty_or_swapped_for_a_while_outlast_a_repair() {
    let mut vault = Vault::new();
    let disk = full_disk(2);
    let id = vault.store(&disk, "");
    let packs = vault.files("data");
    let contents = Vec::from_iter(packs.iter().map(|pack| fs::read(pack).unwrap()));
    for wrong in [vec![Vec::new(); packs.len()], contents.iter().rev().cloned().collect()] {
        packs.iter().zip(wrong).for_each(|(pack, content)| fs::write(pack, content).unwrap());
        assert_eq!(vault.verify(true).damaged_backups.len(), 1);
        assert!(packs.iter().all(|pack| pack.exists()));
    }
    packs.iter().zip(contents).for_each(|(pack, content)| fs::write(pack, content).unwrap());
    assert_eq!(vault.verify(true).damaged_files, [""; 0]);
    vault.has(&id, &disk);
}

#[test]
fn a_denied_pack_does_not_hide_the_damage_of_another() {
    let mut vault = Vault::new();
    vault.store(&Disk::new(1, 2 * MIB, &[(0, 2 * MIB)]), "");
    let rotten = vault.store(&Disk::new(2, MIB, &[(0, MIB)]), "");
    let packs = vault.files("data");
    fs::set_permissions(&packs[0], Permissions::from_mode(0o000)).unwrap();
    let verify = || {
        vault.run_unprivileged(Work::Verify(VerifyJob { part: 0, parts: 1, repair: true, asks_first: false }))
    };
    flip_a_bit(&packs[1]);
    let Some(Output::Result(found)) = verify() else { panic!("no findings") };
    assert_eq!(Vec::from_iter(found.damaged_backups.iter().map(|backup| &backup.id)), [&rotten]);
    assert!(
        found.summary.starts_with("damaged: 1 file and 1 backup; access denied: 1 file"),
        "{}",
        found.summary
    );
    assert!(found.summary.contains("owner and permissions"), "{}", found.summary);
    assert!(found.summary.contains("nothing is repaired"), "{}", found.summary);
    assert_eq!(vault.files("data"), packs);
}

#[test]
fn no_new_backup_relies_on_a_denied_pack_and_no_old_one_counts_as_damaged() {
    let verify = Work::Verify(VerifyJob { part: 0, parts: 1, repair: true, asks_first: false });
    for folders in [&["data"][..], &["data", "index"], &["data", "index", "snapshots", "receipts", "keys"]] {
        let mut vault = Vault::new();
        let disk = Disk::new(1, MIB, &[(0, MIB)]);
        let old = vault.store(&disk, "");
        let denied = Vec::from_iter(folders.iter().flat_map(|folder| vault.files(folder)));
        let set_mode = |mode| {
            denied.iter().for_each(|file| fs::set_permissions(file, Permissions::from_mode(mode)).unwrap())
        };
        set_mode(0o000);
        for _ in 0..2 {
            let Some(Output::Result(found)) = vault.run_unprivileged(verify.clone()) else {
                panic!("no findings")
            };
            assert!(found.summary.starts_with("access denied"), "{}", found.summary);
            assert!(found.damaged_backups.is_empty() && found.damaged_files.is_empty(), "{found:?}");
            let has_snapshot = found.denied_files.contains(&format!("snapshots/{old}"));
            assert_eq!(has_snapshot, folders.contains(&"snapshots"));
            vault.note(&found);
        }
        let job = FetchJob { backup: vault.store(&disk, ""), size_bytes: MIB, ..Default::default() };
        let fetched = vault.run_unprivileged(Work::Fetch(job));
        assert!(matches!(fetched, Some(Output::Result(_))), "{folders:?}: {fetched:?}");

        set_mode(0o600);
        let found = vault.verify(false);
        assert!(found.damaged_files.is_empty() && found.denied_files.is_empty(), "{found:?}");
        vault.has(&old, &disk);
    }
}

#[test]
fn a_denied_index_file_does_not_hide_a_damaged_backup() {
    let mut vault = Vault::new();
    vault.store(&Disk::new(1, MIB, &[(0, MIB)]), "");
    fs::set_permissions(&vault.files("index")[0], Permissions::from_mode(0o000)).unwrap();
    let rotten = vault.store(&Disk::new(2, 2 * MIB, &[(0, 2 * MIB)]), "");
    flip_a_bit(&vault.files("data")[0]);
    let verify = Work::Verify(VerifyJob { part: 0, parts: 1, repair: false, asks_first: false });
    let Some(Output::Result(found)) = vault.run_unprivileged(verify) else { panic!("no findings") };
    assert_eq!(Vec::from_iter(found.damaged_backups.iter().map(|backup| &backup.id)), [&rotten]);
}

#[test]
fn a_pack_that_is_denied_with_its_index_does_not_hide_a_damaged_backup() {
    for denied_packs in [1, usize::MAX] {
        let mut vault = Vault::new();
        vault.store(&Disk::new(1, MIB, &[(0, MIB)]), "");
        let denied = vault.files("data").into_iter().take(denied_packs).chain(vault.files("index"));
        let denied = Vec::from_iter(denied);
        let rotten = vault.store(&Disk::new(2, 2 * MIB, &[(0, 2 * MIB)]), "");
        flip_a_bit(&vault.files("data")[0]);
        denied.iter().for_each(|file| fs::set_permissions(file, Permissions::from_mode(0o000)).unwrap());
        let verify = Work::Verify(VerifyJob { part: 0, parts: 1, repair: false, asks_first: false });
        let Some(Output::Result(found)) = vault.run_unprivileged(verify) else { panic!("no findings") };
        assert_eq!(Vec::from_iter(found.damaged_backups.iter().map(|backup| &backup.id)), [&rotten]);
    }
}

#[test]
fn a_damaged_backup_stays_damaged_while_its_pack_is_denied() {
    let mut vault = Vault::new();
    vault.store(&Disk::new(1, MIB, &[(0, MIB)]), "");
    let pack = vault.files("data").remove(0);
    flip_a_bit(&pack);
    let before = vault.verify(false);
    vault.note(&before);
    fs::set_permissions(&pack, Permissions::from_mode(0o000)).unwrap();
    let verify = Work::Verify(VerifyJob { part: 0, parts: 1, repair: false, asks_first: false });
    let Some(Output::Result(found)) = vault.run_unprivileged(verify) else { panic!("no findings") };
    assert_eq!(found.damaged_backups.len(), 1);
    assert_eq!(found.denied_files, before.damaged_files);
}

#[test]
fn a_salvage_stops_at_a_pack_that_is_denied_with_its_index() {
    let mut vault = Vault::new();
    let backup = vault.store(&Disk::new(1, MIB, &[(0, MIB)]), "");
    vault.access.cache_dir.clear();
    for folder in ["data", "index"] {
        fs::set_permissions(&vault.files(folder)[0], Permissions::from_mode(0o000)).unwrap();
    }
    let job = FetchJob { backup, size_bytes: MIB, lost_bytes_max: MIB, ..Default::default() };
    let Some(Output::Failure(reason)) = vault.run_unprivileged(Work::Fetch(job)) else {
        panic!("no refusal")
    };
    assert!(reason.contains("owner and permissions"), "{reason}");
}

#[test]
fn a_backup_whose_descriptions_are_denied_is_not_called_damaged() {
    let mut vault = Vault::new();
    let backup = vault.store(&Disk::new(1, MIB, &[(0, 4096)]), "");
    for folder in ["snapshots", "receipts"] {
        fs::set_permissions(&vault.files(folder)[0], Permissions::from_mode(0o000)).unwrap();
    }
    let Some(Output::Failure(reason)) = vault.run_unprivileged(Work::Read(backup)) else {
        panic!("no refusal")
    };
    assert!(reason.contains("owner and permissions"), "{reason}");
}
