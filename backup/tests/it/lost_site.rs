//! Only the repository and its password are left, and the repository is damaged and read-only.

use std::fs;

use pvc_backup::Error;
use pvc_proto::internal::v1::job::Work;
use pvc_proto::internal::v1::{JobMark, ListJob};

use crate::vault::{Disk, MIB, Vault, flip_a_bit};

fn disk(seed: u64) -> Disk {
    Disk::new(seed, 2 * MIB, &[(0, MIB), (MIB, MIB)])
}

fn forgotten(mut vault: Vault) -> Vault {
    drop(fs::remove_dir_all(vault.cache()));
    vault.access.id.clear();
    vault.access.secrets.as_mut().unwrap().master_key.clear();
    vault.access.spec.as_mut().unwrap().read_only = true;
    vault
}

#[test]
fn neither_config_nor_the_index_is_needed() {
    let mut vault = Vault::new();
    let id = vault.access.id.clone();
    let backup = vault.store(&disk(1), "");
    let config = vault.path().join("config");
    flip_a_bit(&config);
    flip_a_bit(&vault.files("index")[0]);
    vault = forgotten(vault).opened();
    assert_eq!(vault.access.id, id);
    assert!(vault.chunks(&backup, 2 * MIB, 0).unwrap() == disk(1).pieces);

    fs::remove_file(config).unwrap();
    fs::remove_dir_all(vault.path().join("index")).unwrap();
    vault = forgotten(vault).opened();
    assert_eq!(vault.access.id, id);
    assert!(vault.chunks(&backup, 2 * MIB, 0).unwrap() == disk(1).pieces);

    vault.access.spec.as_mut().unwrap().read_only = false;
    assert_eq!(vault.verify(true).damaged_files, [""; 0]);
    vault.restic("check --read-data");
}

#[test]
fn a_corrupt_key_file_is_not_taken_for_another_password() {
    let vault = forgotten(Vault::new());
    flip_a_bit(&vault.files("keys")[0]);
    assert!(matches!(vault.run(Work::Open(JobMark {}), []), Err(Error::CorruptKey { .. })));
}

#[test]
fn a_backup_whose_snapshot_file_is_lost_is_named_and_restored_by_its_receipt() {
    let mut vault = Vault::new();
    let [corrupt, gone, unknown, intact] = [1, 2, 3, 4].map(|seed| vault.store(&disk(seed), ""));
    let file = |folder: &str, id: &str| vault.path().join(folder).join(id);
    flip_a_bit(&file("snapshots", &corrupt));
    fs::remove_file(file("snapshots", &gone)).unwrap();
    flip_a_bit(&file("snapshots", &unknown));
    fs::remove_file(file("receipts", &unknown)).unwrap();
    let vault = forgotten(vault).opened();

    assert_eq!(vault.ids(), [intact]);
    let listed = vault.list(ListJob { with_lost: true });
    let lost = |id: &str| {
        listed.iter().find(|backup| backup.id == id).map(|backup| (&*backup.subject, backup.damaged))
    };
    assert_eq!(lost(&corrupt), Some(("vm/web1", false)));
    assert_eq!(lost(&gone), Some(("vm/web1", true)));
    assert_eq!(lost(&unknown), Some(("", true)));
    assert!(vault.chunks(&corrupt, 2 * MIB, 0).unwrap() == disk(1).pieces);
    assert!(vault.chunks(&gone, 2 * MIB, 0).unwrap() == disk(2).pieces);
}
