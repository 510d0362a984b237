//! Nothing is written to a location that is not the repository.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use pvc_backup::Error;
use pvc_proto::internal::v1::job::Work;
use pvc_proto::internal::v1::job_input::Input;
use pvc_proto::internal::v1::job_output::Output;
use pvc_proto::internal::v1::{JobMark, RepositorySecrets};

use crate::vault::{Disk, MIB, Vault, approved, files_in};

const OPEN: Work = Work::Open(JobMark {});

#[test]
fn restics_own_repository_opens_with_its_password_only() {
    let mut vault = Vault::empty();
    vault.restic("init --repository-version 2");
    vault.restic("backup /etc/passwd");
    let disk = Disk::new(1, MIB, &[(0, MIB)]);
    let id = vault.store(&disk, "1");
    assert_eq!(vault.ids(), [id.as_str()]);
    vault.prune().unwrap();
    assert_eq!(vault.files("snapshots").len(), 2, "the other snapshot stays");
    vault.restic("check --read-data");

    vault.access.secrets = Some(RepositorySecrets { key: "wrong".into(), ..Default::default() });
    assert!(matches!(vault.run(OPEN, []), Err(Error::WrongKey(_))));
}

#[test]
fn a_directory_with_other_files_is_not_initialized() {
    let vault = Vault::empty();
    fs::create_dir(vault.path()).unwrap();
    fs::write(vault.path().join("thesis.txt"), "mine").unwrap();
    assert!(matches!(vault.run(OPEN, []), Err(Error::NotEmpty(_))));
    assert_eq!(vault.files("").len(), 1);
}

#[test]
fn an_unmounted_directory_and_another_repository_are_refused() {
    let (mut vault, other, disk) = (Vault::new(), Vault::new(), Disk::new(1, MIB, &[(0, MIB)]));
    fs::remove_dir_all(vault.path()).unwrap();
    fs::create_dir(vault.path()).unwrap();
    assert!(matches!(vault.write(&disk, approved("")), Err(Error::Absent(_))));
    assert!(matches!(vault.run(OPEN, []), Err(Error::Absent(_))));
    fs::rename(other.path(), vault.path()).unwrap();
    assert!(matches!(vault.write(&disk, approved("")), Err(Error::Other(_))));
    assert_eq!(vault.stored_bytes(), 0);
}

#[test]
fn nothing_is_written_below_a_mount_that_goes_during_a_backup() {
    let mut vault = Vault::new();
    let place = vault.path();
    let away = place.with_file_name("away");
    let unmount = |_: &_| {
        if !away.exists() {
            fs::rename(&place, &away).unwrap();
            fs::create_dir(&place).unwrap();
        }
    };
    let written = vault.write(&Disk::new(1, MIB, &[(0, MIB)]), approved("").into_iter().inspect(unmount));
    assert!(matches!(written, Err(Error::Absent(_))), "{written:?}");
    assert_eq!(files_in(&place).len(), 0);
}

#[test]
fn a_backup_whose_new_files_have_vanished_is_not_listed() {
    for folder in ["data", "index"] {
        let mut vault = Vault::new();
        let folder = vault.path().join(folder);
        let lose = |input: &Input| {
            if let Input::Approval(_) = input {
                fs::remove_file(&files_in(&folder)[0]).unwrap();
            }
        };
        let written = vault.write(&Disk::new(1, MIB, &[(0, MIB)]), approved("").into_iter().inspect(lose));
        assert!(matches!(written, Err(Error::Vanished(_))), "{written:?}");
        assert_eq!(vault.ids().len(), 0);
    }
}

#[test]
fn a_denied_key_file_is_not_called_corrupt() {
    let mut vault = Vault::new();
    vault.access.secrets.as_mut().unwrap().master_key.clear();
    fs::set_permissions(&vault.files("keys")[0], Permissions::from_mode(0o000)).unwrap();
    let Some(Output::Failure(reason)) = vault.run_unprivileged(OPEN) else { panic!("no refusal") };
    assert!(reason.contains("owner and permissions"), "{reason}");
}
