//! The firmware's memory of a VM, whose hosts and pools are directories.

use super::*;
use crate::storage::Proof;
use crate::storage::directory::DirectoryStorage;

const STATE: &str = "tpm2/tpm2-00.permall";

struct Site {
    shares: [tempfile::TempDir; 2],
    hosts: [tempfile::TempDir; 2],
}

impl Site {
    async fn new() -> Site {
        let directory = || tempfile::tempdir().expect("a directory");
        let site = Site { shares: [directory(), directory()], hosts: [directory(), directory()] };
        for pool in 0..2 {
            site.pool(pool).identify(&Proof::New).await.expect("a new pool");
        }
        site
    }

    fn pool(&self, pool: usize) -> DirectoryStorage {
        let name = ["shared", "fast"][pool].parse().expect("a name");
        DirectoryStorage::new(name, self.shares[pool].path().into())
    }

    /// As the VM is found on a host at a placement. `created`: when it was defined.
    fn defined(&self, host: usize, epoch: u64, created: u64) -> Firmware {
        let directory = self.hosts[host].path();
        Firmware {
            vm: Uid::from_random(1),
            name: "web1".parse().expect("a name"),
            mark: format!("{epoch} {created} 1"),
            created_ms: created,
            has_tpm: true,
            was_started: epoch > 1,
            pool: Some(Arc::new(self.pool(0))),
            other_pools: vec![Arc::new(self.pool(1))],
            former_places: Vec::new(),
            places: Places { tpms: directory.join("swtpm"), variables: directory.to_owned() },
        }
    }

    fn on(&self, host: usize, epoch: u64) -> Firmware {
        self.defined(host, epoch, 1_000_000)
    }

    /// The names in a pool but its marker's.
    fn files(&self, pool: usize) -> Vec<String> {
        let entries = std::fs::read_dir(self.shares[pool].path()).expect("listed").flatten();
        let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
        names.filter(|name| !name.starts_with('.')).collect()
    }
}

fn emulator_writes(firmware: &Firmware, state: &str) {
    write(&firmware.directory().join(STATE), state.as_bytes()).expect("written");
}

fn seen(firmware: &Firmware) -> Option<String> {
    std::fs::read_to_string(firmware.directory().join(STATE)).ok()
}

#[tokio::test]
async fn a_tpm_is_the_same_on_every_host() {
    let site = Site::new().await;
    let first = site.on(0, 1);
    first.bring().await.expect("nothing to bring");
    assert_eq!(seen(&first), None, "libvirt makes a new one where there is no directory");
    assert!(!first.directory().exists());
    emulator_writes(&first, "sealed");
    first.save().await.expect("saved");
    let second = site.on(1, 2);
    second.bring().await.expect("brought");
    assert_eq!(seen(&second).as_deref(), Some("sealed"));
    emulator_writes(&second, "sealed anew");
    // It is started again where it was: what is here is newer than what was saved.
    second.bring().await.expect("kept");
    assert_eq!(seen(&second).as_deref(), Some("sealed anew"));
    // Back on the first host, what it left there is old.
    let back = site.on(0, 3);
    back.bring().await.expect("brought");
    assert_eq!(seen(&back).as_deref(), Some("sealed anew"));
}

/// A failed migration gives a running guest a new epoch on its host.
#[tokio::test]
async fn a_tpm_that_could_not_be_saved_at_a_new_epoch_is_the_newest() {
    let site = Site::new().await;
    let before = site.on(0, 1);
    emulator_writes(&before, "old");
    before.save().await.expect("saved");
    let after = site.on(0, 3);
    emulator_writes(&after, "new");
    std::fs::remove_dir_all(site.shares[0].path()).expect("the pool is away");
    assert!(after.save().await.is_err());
    assert!(after.is_newest_here());
}

#[tokio::test]
async fn a_host_keeps_no_tpm_of_a_vm_that_is_off() {
    let site = Site::new().await;
    let firmware = site.on(0, 1);
    emulator_writes(&firmware, "sealed");
    firmware.save_last().await.expect("saved");
    assert!(!firmware.directory().exists());
    assert_eq!(site.files(0), [StatePart::Tpm2.file_name(firmware.vm)]);
    // Without a pool the host has the only one.
    let alone = Firmware { pool: None, ..site.on(0, 2) };
    emulator_writes(&alone, "sealed");
    alone.save_last().await.expect("nothing to save");
    assert_eq!(seen(&alone).as_deref(), Some("sealed"));
}

#[tokio::test]
async fn a_host_that_could_not_save_overwrites_nothing_newer() {
    let site = Site::new().await;
    let first = site.on(0, 1);
    emulator_writes(&first, "old");
    // Its host has lost its power: it is left there.
    first.save().await.expect("saved");
    // Defined again with its UUID, it counts its placements anew.
    let again = site.defined(1, 1, 2_000_000);
    again.bring().await.expect("brought");
    emulator_writes(&again, "new");
    again.save_last().await.expect("saved");
    let there = site.defined(0, 1, 2_000_000);
    assert!(!there.is_newest_here());
    there.bring().await.expect("brought");
    assert_eq!(seen(&there).as_deref(), Some("new"));
}

#[tokio::test]
async fn a_removed_vm_leaves_nothing() {
    let site = Site::new().await;
    let firmware = site.on(0, 1);
    emulator_writes(&firmware, "sealed");
    firmware.save().await.expect("saved");
    site.pool(1).keep_state(firmware.vm, StatePart::Variables, b"boot".to_vec()).await.expect("kept");
    std::fs::write(firmware.own_variables(), "boot").expect("written");
    // Another host that was down has kept its state.
    let other = site.on(1, 2);
    other.bring().await.expect("brought");
    firmware.forget().await.expect("gone");
    assert_eq!((site.files(0).len(), site.files(1).len()), (0, 0));
    assert!(!firmware.directory().exists() && !firmware.own_variables().exists());
    // A VM that is defined anew with its UUID does not get it.
    let anew = site.defined(1, 2, 2_000_000);
    anew.bring().await.expect("nothing to bring");
    assert_eq!(seen(&anew), None);
}

#[tokio::test]
async fn what_could_not_be_deleted_is_told() {
    let site = Site::new().await;
    let firmware = site.on(0, 1);
    site.pool(0).keep_state(firmware.vm, StatePart::Tpm2, b"sealed".to_vec()).await.expect("kept");
    std::fs::remove_dir_all(site.shares[1].path()).expect("away");
    firmware.forget().await.expect_err("one pool is away");
    assert_eq!(site.files(0).len(), 0, "the others are asked all the same");
}

#[tokio::test]
async fn what_firmware_remembers_follows_the_first_disk_into_another_pool() {
    let site = Site::new().await;
    let vm = site.on(0, 2);
    let old = site.pool(1);
    for (part, content) in [(StatePart::Variables, b"boot"), (StatePart::Tpm2, b"seal")] {
        old.keep_state(vm.vm, part, content.to_vec()).await.expect("kept");
    }
    let away = site.shares[1].path().with_extension("away");
    std::fs::rename(site.shares[1].path(), &away).expect("renamed");
    vm.bring().await.expect_err("its TPM may be in a pool that is away");
    std::fs::rename(&away, site.shares[1].path()).expect("renamed");
    vm.bring().await.expect("brought");
    assert_eq!(seen(&vm).as_deref(), Some("seal"));
    assert_eq!((site.files(0).len(), site.files(1).len()), (2, 0));
    // Whoever has its state where its disk is asks no other pool.
    std::fs::rename(site.shares[1].path(), &away).expect("renamed");
    vm.bring().await.expect("brought");
    std::fs::rename(&away, site.shares[1].path()).expect("renamed");
}

#[tokio::test]
async fn a_pool_without_a_first_volume_delays_neither_a_start_nor_a_removal() {
    let site = Site::new().await;
    let directory = tempfile::tempdir().expect("a directory");
    let unused = DirectoryStorage::new("unused".parse().expect("a name"), directory.path().into());
    let firmware = Firmware { other_pools: vec![Arc::new(unused.clone())], ..site.on(0, 2) };
    firmware.bring().await.expect("it gets its TPM only now");
    firmware.forget().await.expect("gone");
    assert!(unused.is_new().await);
}

#[tokio::test]
async fn a_vm_waits_for_the_pool_of_its_former_first_disk() {
    let site = Site::new().await;
    let old: Arc<dyn StorageDriver> = Arc::new(site.pool(1));
    let place = TpmPlace { pool: "fast".parse().expect("a name"), node: None };
    let with = |pool: Option<Arc<dyn StorageDriver>>| Firmware {
        other_pools: pool.iter().cloned().collect(),
        former_places: vec![FormerPlace { place: place.clone(), pool }],
        ..site.on(0, 2)
    };
    let firmware = with(Some(old));
    site.pool(1).keep_state(firmware.vm, StatePart::Tpm2, b"seal".to_vec()).await.expect("kept");
    let share = site.shares[1].path();
    let away = share.with_extension("away");
    std::fs::rename(share, &away).expect("renamed");
    std::fs::create_dir(share).expect("an empty mount point");
    firmware.bring().await.expect_err("it was not mounted since the daemon's start");
    with(None).bring().await.expect_err("this host does not have it");
    Firmware { has_tpm: false, ..with(None) }.bring().await.expect("UEFI variables are not waited for");
    std::fs::rename(&away, share).expect("mounted");
    firmware.bring().await.expect("brought");
    assert_eq!(seen(&firmware).as_deref(), Some("seal"));
    with(None).bring().await.expect("the state has moved");
}

#[tokio::test]
async fn an_interrupted_move_of_the_state_is_continued_past_a_pool_that_is_away() {
    let (site, vm) = (Site::new().await, Uid::from_random(1));
    let (new, old) = (site.pool(0), site.pool(1));
    for (pool, part) in [(&old, StatePart::Variables), (&old, StatePart::Tpm2), (&new, StatePart::Variables)]
    {
        pool.keep_state(vm, part, b"kept".to_vec()).await.expect("kept");
    }
    let away = DirectoryStorage::new("away".parse().expect("a name"), site.hosts[0].path().join("away"));
    gather(vm, true, &new, [&away as &dyn StorageDriver, &old]).await.expect_err("one pool is away");
    assert_eq!(new.state(vm, StatePart::Tpm2).await.expect("read").as_deref(), Some(&b"kept"[..]));
    assert_eq!(site.files(1).len(), 0);
}

#[tokio::test]
async fn a_second_pool_in_the_same_directory_takes_no_state_away() {
    let site = Site::new().await;
    let link = site.hosts[0].path().join("link");
    std::os::unix::fs::symlink(site.shares[0].path(), &link).expect("linked");
    let twin = DirectoryStorage::new("twin".parse().expect("a name"), link);
    twin.identify(&Proof::New).await.expect("a new pool");
    let firmware = Firmware { other_pools: vec![Arc::new(twin)], ..site.on(0, 2) };
    site.pool(0).keep_state(firmware.vm, StatePart::Variables, b"boot".to_vec()).await.expect("kept");
    firmware.bring().await.expect("brought");
    assert_eq!(site.files(0), [StatePart::Variables.file_name(firmware.vm)]);
}

#[tokio::test]
async fn old_variables_are_taken_over_only_where_they_are_this_vms() {
    let site = Site::new().await;
    let old = site.hosts[0].path().join("web1_VARS.fd");
    std::fs::write(&old, b"boot").expect("written");
    let written = |ms| std::time::UNIX_EPOCH + std::time::Duration::from_millis(ms);
    let variables = || async {
        let firmware = site.on(0, 1);
        firmware.bring().await.expect("looked");
        site.pool(0).state(firmware.vm, StatePart::Variables).await.expect("read")
    };
    let file = std::fs::OpenOptions::new().write(true).open(&old).expect("opened");
    file.set_modified(written(999_000)).expect("set");
    assert_eq!(variables().await, None, "of an earlier VM of that name");
    file.set_modified(written(2_000_000)).expect("set");
    assert_eq!(variables().await.as_deref(), Some(&b"boot"[..]));
    assert!(!old.exists(), "nobody inherits them");
}

#[tokio::test]
async fn the_variables_of_a_vm_without_disks_go_into_the_pool_with_its_first_disk() {
    let site = Site::new().await;
    let firmware = site.on(0, 1);
    std::fs::write(firmware.own_variables(), b"boot").expect("written");
    firmware.bring().await.expect("brought");
    let kept = site.pool(0).state(firmware.vm, StatePart::Variables).await.expect("read");
    assert_eq!((kept.as_deref(), firmware.own_variables().exists()), (Some(&b"boot"[..]), false));
}

#[tokio::test(start_paused = true)]
async fn leftovers_of_vms_that_are_not_here_are_deleted() {
    let site = Site::new().await;
    let here = site.on(0, 1);
    emulator_writes(&here, "sealed");
    let others = here.places.tpms.join(Uid::from_random(2).to_string());
    write(&others.join(STATE), b"not ours").expect("written");
    let mut leftovers = Leftovers::default();
    let mut look = |known: bool| {
        assert!(leftovers.is_due(tokio::time::Instant::now()));
        leftovers.look(&here.places, |_| known, tokio::time::Instant::now());
        assert!(!leftovers.is_due(tokio::time::Instant::now()));
        here.directory().exists()
    };
    let pass = || tokio::time::advance(std::time::Duration::from_secs(600));
    assert!(look(false), "it was never saved");
    here.save().await.expect("saved");
    for (known, stays) in [(true, true), (false, true), (true, true), (false, true), (false, false)] {
        pass().await;
        assert_eq!(look(known), stays);
    }
    assert!(others.exists(), "it has no mark of ours");
}

#[tokio::test]
async fn a_start_with_a_disk_discards_the_tpm_of_a_run_without_one() {
    let site = Site::new().await;
    let firmware = site.on(0, 2);
    site.pool(0).keep_state(firmware.vm, StatePart::Tpm2, b"sealed".to_vec()).await.expect("kept");
    let diskless = Firmware { pool: None, ..site.on(0, 2) };
    emulator_writes(&diskless, "empty");
    diskless.save_last().await.expect("nothing to save");
    firmware.bring().await.expect("brought");
    assert_eq!(seen(&firmware).as_deref(), Some("sealed"));
}
