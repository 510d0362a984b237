//! Copies from one repository into another.

use pvc_backup::Result;
use pvc_proto::internal::v1::job::Work;

use crate::vault::{Disk, MIB, Vault};

fn copy(source: &Vault, target: &Vault) -> Result<String> {
    Ok(target.run(Work::Copy(source.access.clone()), [])?.0.summary)
}

#[test]
fn only_what_is_missing_is_copied() {
    let (mut source, target) = (Vault::new(), Vault::new());
    let disks =
        [Disk::new(1, 9 * MIB, &[(0, 3 * MIB)]), Disk::new(1, 9 * MIB, &[(0, 3 * MIB), (8 * MIB, 100)])];
    for disk in &disks {
        source.store(disk, "");
        assert!(copy(&source, &target).unwrap().starts_with("1 backup copied"));
    }
    assert!(copy(&source, &target).unwrap().starts_with("0 backups copied"));
    assert!(target.stored_bytes() < 4 * MIB);
    std::fs::remove_file(&target.files("data")[0]).unwrap();
    copy(&source, &target).unwrap();
    assert_eq!((target.verify(true).damaged_backups, target.ids().len()), (vec![], 2));
    target.ids().iter().zip(&disks).for_each(|(id, disk)| target.has(id, disk));
    target.restic("check --read-data");
}

#[test]
fn a_damaged_backup_is_named_and_not_listed_in_the_target() {
    let (mut source, target) = (Vault::new(), Vault::new());
    // The older backup has the newer one's last chunks.
    let whole = Disk::new(1, 6 * MIB, &[(4 * MIB, 2 * MIB)]);
    let hit = Disk::new(1, 6 * MIB, &[(4 * MIB, 2 * MIB), (0, 4 * MIB)]);
    source.store(&whole, "");
    let id = source.store(&hit, "");
    std::fs::remove_file(&source.files("data")[0]).unwrap();
    let error = copy(&source, &target).unwrap_err().to_string();
    assert!(error.contains(&format!("vm/web1@{}", &id[..8])), "{error}");
    let [copied] = &target.ids()[..] else { panic!("one backup is whole") };
    target.has(copied, &whole);
}
