//! Which backups stay, and that one which goes without PVC is noticed.

use std::fs;

use pvc_proto::internal::v1::job::Work;
use pvc_proto::internal::v1::job_input::Input;
use pvc_proto::internal::v1::{Approval, JobMark, JobResult};

use crate::vault::{CLUSTER, DAY, Disk, MIB, Vault, copy_tree, flip_a_bit, make_unreadable, retention};

fn disk(seed: u64) -> Disk {
    Disk::new(seed, MIB, &[(0, 4096)])
}

fn missing(found: JobResult) -> Vec<(String, String)> {
    found.missing_backups.into_iter().map(|backup| (backup.id, backup.subject)).collect()
}

#[test]
fn only_a_backup_that_pvc_has_not_removed_is_missing() {
    let mut vault = Vault::new();
    // As in a cluster with a host of an earlier release.
    vault.access.writes_receipts = false;
    let ids = [1, 2, 3, 4].map(|seed| vault.store(&disk(seed), ""));
    vault.access.writes_receipts = true;
    let before = vault.backups();
    vault.inventory(Vec::new());
    vault.restic("check");
    vault.store(&disk(5), "4");
    vault.run(Work::Remove(ids[1].clone()), []).unwrap();
    assert_eq!(missing(vault.inventory(vec![before[0].clone()])), []);

    let snapshot = |id: &str| vault.path().join("snapshots").join(id);
    fs::remove_file(snapshot(&ids[2])).unwrap();
    flip_a_bit(&snapshot(&ids[3]));
    vault.verify(true);
    let mut lost = [2, 3].map(|index| (ids[index].clone(), "vm/web1".to_owned()));
    lost.sort();
    assert_eq!(missing(vault.inventory(Vec::new())), lost);

    vault.run(Work::Remove(lost[0].0.clone()), []).unwrap();
    assert_eq!(missing(vault.inventory(Vec::new())), lost[1..]);
}

#[test]
fn a_rollback_of_the_storage_is_noticed() {
    let mut vault = Vault::new();
    let earlier = vault.path().with_file_name("earlier");
    let first = vault.store(&disk(1), "1");
    vault.inventory(Vec::new());
    copy_tree(&vault.path(), &earlier);
    let second = vault.store(&disk(2), "1");
    let last = vault.backups();
    vault.inventory(last.clone());

    copy_tree(&earlier, &vault.path());
    assert_eq!(missing(vault.inventory(last)), [(second, "vm/web1".to_owned())]);
    assert_eq!(vault.ids(), [first]);
    let again = vault.store(&disk(2), "1");
    vault.has(&again, &disk(2));
}

#[test]
fn backups_of_the_future_are_named_and_take_no_place_in_a_retention() {
    let mut vault = Vault::new();
    let old = vault.store(&disk(1), "2");
    vault.time += 100 * DAY;
    let future = vault.store(&disk(2), "2");
    vault.time -= 100 * DAY;
    let new = vault.store(&disk(3), "2");
    assert_eq!(vault.ids(), [old, new, future.clone()]);
    assert_eq!(
        Vec::from_iter(vault.inventory(Vec::new()).future_backups.into_iter().map(|backup| backup.id)),
        [future]
    );
}

#[test]
fn a_damaged_backup_takes_no_place_in_a_retention_and_expires_in_its_turn() {
    let mut vault = Vault::new();
    let intact = vault.store(&disk(1), "2");
    let damaged = vault.store(&disk(2), "2");
    vault.access.damaged_backups = vec![damaged.clone()];
    let third = vault.store(&disk(3), "2");
    assert_eq!(vault.ids(), [intact, damaged, third.clone()]);
    let fourth = vault.store(&disk(4), "2");
    assert_eq!(vault.ids(), [third, fourth]);
}

#[test]
fn the_week_of_new_year_counts_once() {
    // Friday, 1 January 2027. The others are of two Sundays and of Thursday.
    const NEW_YEAR: i64 = 1_798_761_600;
    let mut vault = Vault::new();
    let [first, second, _, last] = [12, 5, 1, 0].map(|days_before| {
        vault.time = NEW_YEAR - (days_before + 1) * DAY;
        vault.store(&disk(1), "3w")
    });
    assert_eq!(vault.ids(), [first, second, last]);
}

#[test]
fn only_a_restored_plan_continues_another_clusters_series() {
    for (is_continued, count) in [(true, 1), (false, 2)] {
        let mut vault = Vault::new();
        vault.store(&disk(1), "1");
        vault.cluster = "cluster2";
        let approval = Approval { is_continued, ..retention("1") };
        vault.write(&disk(2), [Input::End(JobMark {}), Input::Approval(approval)]).unwrap();
        assert_eq!(vault.ids().len(), count);
    }
}

#[test]
fn the_data_of_a_missing_backup_outlasts_prunes_and_repairs() {
    for is_listed in [false, true] {
        let mut vault = Vault::new();
        let id = vault.store(&disk(1), "");
        let file = vault.files("snapshots").remove(0);
        let away = vault.path().with_file_name("away");
        fs::rename(&file, &away).unwrap();
        if is_listed {
            fs::remove_dir_all(vault.path().join("receipts")).unwrap();
            std::os::unix::fs::symlink("nowhere", &file).unwrap();
        }
        assert!(!vault.prune().is_ok_and(|pruned| pruned.damaged_files.is_empty()));
        let pack = vault.files("data").remove(0);
        let content = make_unreadable(&pack);
        vault.verify(true);

        fs::remove_file(&pack).unwrap();
        fs::write(pack, content).unwrap();
        fs::rename(away, file).unwrap();
        vault.has(&id, &disk(1));
    }
}

#[test]
fn neither_a_backup_of_the_future_nor_one_of_another_cluster_stands_for_a_lost_one() {
    let mut vault = Vault::new();
    let lost = vault.store(&disk(1), "");
    let expected = vault.backups();
    vault.cluster = "another";
    vault.store(&disk(1), "");
    vault.cluster = CLUSTER;
    let now = vault.time;
    vault.time += 1 << 25;
    vault.store(&disk(1), "");
    vault.time = now;
    vault.run(Work::Remove(lost.clone()), []).unwrap();
    assert_eq!(missing(vault.inventory(expected)), [(lost, "vm/web1".to_owned())]);
}
