//! Hot-plugs, resizes, moves and restores of volumes that meet other operations.

use super::{add_disk, changed, host_dies, restore, running, take_snapshot, worker_reports};
use crate::Object;
use crate::backup::{BackupTask, Boot, Work};
use crate::command::Command::*;
use crate::command::tests::backups::{add_repository, back_up, with_repository};
use crate::command::tests::pairs::hosts;
use crate::command::tests::saved_vms::{MIB, begin, settle};
use crate::command::{BackupCommand, RestoredVm, VolumeReport, spec_of_clone};
use crate::pool::{PoolKind, PoolSpec};
use crate::task::TaskState::{Cancelled, Failed, Running, Succeeded};
use crate::testing::{Cluster, disk, name, spec};
use crate::vm::{Disk, DiskCache, ObservedPhase, Power, VmSpec};
use crate::volume::{VolumePhase, VolumeSpec};
use crate::world::Violation;

#[test]
fn a_volume_that_a_vm_has_is_not_deleted_by_a_cancellation() {
    let mut c = running(false);
    let task =
        begin(&mut c, CreateVolume { name: name("extra"), spec: VolumeSpec::new(name("shared"), MIB) });
    let plug = add_disk(&mut c, disk("extra", 0));
    assert_eq!(c.rule(CancelTask { name: task.clone() }), "volume-unused");
    c.ok(CancelTask { name: plug });
    assert_eq!(c.vm("a").spec.disks.len(), 1);
    assert_eq!(c.world.tasks[&task].state, Running, "the volume is not the hot-plug's");
    c.ok(CancelTask { name: task.clone() });
    assert_eq!(settle(&mut c, &task).0, Cancelled);
}

#[test]
fn a_vm_with_a_disk_that_an_earlier_release_has_deleted_is_found_and_not_backed_up() {
    let mut c = with_repository();
    c.world.delete(&Object::Volume(crate::Volume::clone(&c.world.volumes[&name("data")])).key());
    assert_eq!(c.world.check(), [Violation::DiskMissing { vm: name("a"), volume: name("data") }]);
    assert_eq!(c.rule(back_up()), "must-exist");
    c.ok(changed(&c, |spec| drop(spec.disks.pop())));
    assert_eq!(c.world.check(), []);
}

#[test]
fn a_node_gets_a_hot_plugged_disk_only_when_its_volume_is_ready() {
    let mut c = running(false);
    let assigned = |c: &Cluster| c.world.as_assigned(&c.world.vms[&name("a")]);
    add_disk(&mut c, disk("extra", MIB));
    let pending = c.vm("a");
    assert_eq!((pending.spec.disks.len(), assigned(&c).spec.disks.len()), (2, 1));
    c.work_volumes();
    assert_eq!(assigned(&c).spec.disks.len(), 2);
    assert!(c.vm("a").intent > pending.intent, "only a changed VM is sent again");
}

#[test]
fn a_hot_plug_that_does_not_end_well_leaves_the_vm_as_it_was() {
    for is_fenced in [false, true] {
        let mut c = running(false);
        let before = c.vm("a").spec;
        let task = add_disk(&mut c, disk("extra", MIB));
        if is_fenced {
            host_dies(&mut c, "hv1");
            c.ok(AssignVolumeWorker { name: name("extra") });
        } else {
            worker_reports(&mut c, "extra", |status| {
                status.phase = VolumePhase::Failed;
                status.reason = "File too large".into();
            });
            assert!(c.world.tasks[&task].message.ends_with("could not be created: File too large"));
        }
        assert_eq!(settle(&mut c, &task).0, if is_fenced { Cancelled } else { Failed });
        assert_eq!((c.vm("a").spec, c.world.volumes.len()), (before, 1));
    }
}

#[test]
fn a_resize_that_keeps_failing_does_not_hold_its_vm_on_the_host() {
    let mut c = running(false);
    c.ok(ResizeVolume { name: name("root"), size_bytes: 2 * MIB, expected_revision: 0 });
    let migrate = || MigrateVm { name: name("a"), node: None, method: None };
    assert_eq!(c.rule(migrate()), "vm-busy");
    worker_reports(&mut c, "root", |status| status.reason = "File too large".into());
    c.ok(migrate());
}

#[test]
fn a_cancellation_starts_no_vm_that_was_off() {
    let mut c = running(false);
    c.ok(StopVm { name: name("a") });
    c.sees("a", ObservedPhase::Stopped);
    c.unreachable("hv1");
    let disable = DisableVm { name: name("a"), grace_seconds: 0, force: false };
    let task = begin(&mut c, disable.clone());
    assert_eq!(c.world.tasks[&task].state, Succeeded, "its node has nothing to do");

    let mut c = running(false);
    c.ok(StopVm { name: name("a") });
    c.sees("a", ObservedPhase::Stopped);
    let start = begin(&mut c, StartVm { name: name("a"), node: None });
    c.ok(CancelTask { name: start });
    let task = begin(&mut c, disable);
    c.ok(CancelTask { name: task });
    assert_eq!(c.vm("a").desired, Power::Off);
}

#[test]
fn an_attached_volume_is_still_only_attached_after_a_restore() {
    for boot in [Boot::No, Boot::Instant] {
        let mut c = with_repository();
        c.ok(CreateVolume { name: name("records"), spec: VolumeSpec::new(name("shared"), MIB) });
        c.work_volumes();
        c.ok(changed(&c, |spec| spec.disks.push(disk("records", 0))));
        let saved = RestoredVm { spec: c.vm("a").spec, machine_type: String::new() };
        let task = begin(&mut c, restore(&saved, boot));
        settle(&mut c, &task);
        c.ok(BackupCommand::Replace { task: task.clone(), vm: Box::new(saved) }.into());
        let restored = c.world.tasks[&task].clone();
        assert!(matches!(restored.kind.backup(), Some(BackupTask { work: Work::Restore { .. }, .. })));
        assert_eq!(restored.stage, Work::FIRMWARE_STAGE, "{}", restored.message);
        let goes = ["root", "records"].map(|volume| c.world.volumes[&name(volume)].goes_with(&c.vm("a")));
        assert_eq!(goes, [true, false]);
    }
}

#[test]
fn no_guest_opens_an_image_that_is_being_moved() {
    let mut c = running(false);
    let image = VolumeSpec { image: true, ..VolumeSpec::new(name("shared"), MIB) };
    c.ok(CreateVolume { name: name("iso"), spec: image });
    c.work_volumes();
    let cd = Disk { cdrom: true, read_only: true, ..disk("iso", 0) };
    c.ok(CreateVm { name: name("b"), spec: VmSpec { disks: vec![cd.clone()], ..spec() } });
    c.ok(MoveVolume { name: name("iso"), pool: name("fast"), expected_revision: 0 });
    assert_eq!(c.rule(StartVm { name: name("b"), node: None }), "volume-busy");
    let hot_plug = changed(&c, |spec| spec.disks.push(Disk { cdrom: false, ..cd }));
    assert_eq!(c.rule(hot_plug), "volume-busy");
    c.work_volumes();
    c.ok(StartVm { name: name("b"), node: None });
}

#[test]
fn a_resize_after_a_failed_snapshot_does_not_pass_a_migration() {
    let mut c = running(false);
    c.ok(take_snapshot());
    worker_reports(&mut c, "root", |status| {
        status.snapshots.clear();
        status.reason = "the pool is full".into();
    });
    c.ok(MigrateVm { name: name("a"), node: None, method: None });
    let resize = ResizeVolume { name: name("root"), size_bytes: 2 * MIB, expected_revision: 0 };
    assert_eq!(c.rule(resize), "vm-busy");
}

#[test]
fn no_vm_starts_between_the_copy_of_its_disk_and_the_exchange() {
    let mut c = running(false);
    c.ok(StopVm { name: name("a") });
    c.sees("a", ObservedPhase::Stopped);
    let task = begin(&mut c, MoveVolume { name: name("root"), pool: name("fast"), expected_revision: 0 });
    // As after a report that was too large to take the task's next step too.
    let mut copy =
        c.world.volumes_of_task(&task).find(|copy| copy.meta.name != name("root")).unwrap().as_ref().clone();
    copy.status.phase = VolumePhase::Ready;
    c.put(Object::Volume(copy));
    assert_eq!(c.rule(StartVm { name: name("a"), node: None }), "disk-not-copied");
}

#[test]
fn a_disk_that_is_removed_before_its_hot_plug_is_free_at_once() {
    let mut c = running(false);
    let task =
        begin(&mut c, CreateVolume { name: name("extra"), spec: VolumeSpec::new(name("shared"), MIB) });
    add_disk(&mut c, disk("extra", 0));
    c.ok(changed(&c, |spec| spec.disks.truncate(1)));
    assert!(c.vm("a").leaving_disks.is_empty());
    c.ok(CancelTask { name: task.clone() });
    assert_eq!(settle(&mut c, &task).0, Cancelled);
}

#[test]
fn no_cd_changes_during_a_live_migration() {
    let mut c = running(false);
    let image = VolumeSpec { image: true, ..VolumeSpec::new(name("shared"), MIB) };
    begin(&mut c, CreateVolume { name: name("iso"), spec: image });
    let insert = add_disk(&mut c, Disk { cdrom: true, read_only: true, ..disk("iso", 0) });
    let migration = begin(&mut c, MigrateVm { name: name("a"), node: None, method: None });
    let eject = changed(&c, |spec| spec.disks.truncate(1));
    assert_eq!(c.rule(eject), "vm-busy");
    assert_eq!(settle(&mut c, &insert).0, Running);
    c.ok(CancelTask { name: migration });
    assert_eq!(settle(&mut c, &insert).0, Succeeded);
    c.ok(changed(&c, |spec| spec.disks.truncate(1)));
}

#[test]
fn a_disk_gets_no_writeback_cache_while_it_moves_to_a_shared_directory() {
    let mut c = running(true);
    c.ok(StopVm { name: name("a") });
    c.sees("a", ObservedPhase::Stopped);
    let spec = PoolSpec { kind: PoolKind::Directory, path: "/srv/nfs".into(), nodes: [].into() };
    c.ok(CreatePool { name: name("nfs"), spec });
    c.ok(MoveVolume { name: name("root"), pool: name("nfs"), expected_revision: 0 });
    let cached = changed(&c, |spec| spec.disks[0].cache = Some(DiskCache::Writeback));
    assert_eq!(c.rule(cached), "cache-safe");
}

#[test]
fn a_move_fails_if_its_copy_is_complete_while_the_volume_is_deleted_with_its_vm() {
    let mut c = running(false);
    c.ok(StopVm { name: name("a") });
    c.sees("a", ObservedPhase::Stopped);
    let task = begin(&mut c, MoveVolume { name: name("root"), pool: name("fast"), expected_revision: 0 });
    let removal = begin(&mut c, DeleteVm { name: name("a"), delete_volumes: true, expected_revision: 0 });
    assert_eq!(c.world.volumes[&name("root")].status.phase, VolumePhase::Deleting);
    worker_reports(&mut c, &format!("moving-{task}"), |status| {
        status.phase = VolumePhase::Ready;
        status.size_bytes = MIB;
    });
    assert_eq!(c.world.tasks[&task].state, Failed);
    assert_eq!(settle(&mut c, &removal).0, Succeeded);
    assert!(c.world.volumes.is_empty());
}

#[test]
fn a_mirror_has_the_size_to_which_the_pool_has_rounded_the_disk() {
    let mut c = running(false);
    let mut root = crate::Volume::clone(&c.world.volumes[&name("root")]);
    root.status.size_bytes = 4 * MIB;
    c.put(Object::Volume(root));
    let task = begin(&mut c, MoveVolume { name: name("root"), pool: name("fast"), expected_revision: 0 });
    assert_eq!(c.world.volumes[&name(&format!("moving-{task}"))].spec.size_bytes, 4 * MIB);
}

#[test]
fn no_volume_gets_the_name_of_a_disk_whose_vm_is_being_removed() {
    let mut c = Cluster::newest(&["hv1"]);
    let disks = vec![disk("quick", MIB), disk("slow", MIB)];
    c.ok(CreateVm { name: name("a"), spec: VmSpec { disks, ..spec() } });
    let create = |volume| CreateVolume { name: name(volume), spec: VolumeSpec::new(name("shared"), MIB) };
    c.ok(create("precious"));
    c.work_volumes();
    let removal = begin(&mut c, DeleteVm { name: name("a"), delete_volumes: true, expected_revision: 0 });
    let quick = c.world.volumes[&name("quick")].clone();
    let report = VolumeReport {
        name: name("quick"),
        uid: quick.meta.uid,
        status: quick.status.clone(),
        deleted: true,
    };
    c.ok(Report { node: name("hv1"), session: 1, vms: vec![], volumes: vec![report], facts: None });
    let rename = RenameVolume { name: name("precious"), new_name: name("quick"), expected_revision: 0 };
    for namesake in [create("quick"), rename.clone()] {
        assert_eq!(c.rule(namesake), "name-taken");
    }
    assert_eq!(settle(&mut c, &removal).0, Succeeded);
    c.ok(rename);
}

#[test]
fn work_that_waits_for_the_fenced_host_of_a_local_disk_can_be_cancelled_for_a_restore() {
    let roll_back = RollBackVm { vm: name("a"), snapshot: name("s") };
    for (work, end) in [
        (ResizeVolume { name: name("root"), size_bytes: 2 * MIB, expected_revision: 0 }, Cancelled),
        (DeleteVmSnapshot { vm: name("a"), snapshot: name("s") }, Cancelled),
        (RollBackVolume { volume: name("root"), snapshot: name("s") }, Failed),
        (roll_back.clone(), Failed),
    ] {
        let mut c = running(true);
        add_repository(&mut c);
        c.ok(StopVm { name: name("a") });
        c.sees("a", ObservedPhase::Stopped);
        c.ok(take_snapshot());
        c.work_volumes();
        let mut idle = c.clone();
        host_dies(&mut idle, "hv1");
        assert_eq!(idle.rule(roll_back.clone()), "node-reachable");

        let task = begin(&mut c, work);
        assert_eq!(c.rule(CancelTask { name: task.clone() }), "task-cancellable");
        host_dies(&mut c, "hv1");
        c.ok(AdvanceTask { name: task.clone() });
        assert_eq!(c.world.tasks[&task].message, "waits for node hv1, which has volume root");
        c.ok(CancelTask { name: task.clone() });
        assert_eq!(c.world.tasks[&task].state, end);
        assert_eq!(c.world.volumes[&name("root")].unfinished_roll_back().is_some(), end == Failed);
        assert_is_restored_elsewhere(&mut c);
    }
}

fn assert_is_restored_elsewhere(c: &mut Cluster) {
    let saved = RestoredVm { spec: c.vm("a").spec, machine_type: String::new() };
    let restore = begin(c, restore(&saved, Boot::No));
    while hosts::act(c) && c.world.tasks[&restore].stage < Work::REPLACE_STAGE {}
    c.ok(BackupCommand::Replace { task: restore.clone(), vm: Box::new(saved) }.into());
    assert_ne!(c.world.volumes[&name("root")].spec.node, Some(name("hv1")));
}

#[test]
fn a_clone_whose_host_has_died_does_not_prevent_the_restore_of_its_local_source() {
    for acts in 0..3 {
        let mut c = running(true);
        add_repository(&mut c);
        let spec = spec_of_clone(&c.world, &c.vm("a"), &name("twin")).unwrap();
        let clone = begin(&mut c, CloneVm { source: name("a"), name: name("twin"), spec, start: false });
        (0..acts).for_each(|_| assert!(hosts::act(&mut c)));
        host_dies(&mut c, "hv1");
        if !c.world.tasks[&clone].is_over() {
            c.ok(CancelTask { name: clone });
        }
        c.ok(StopVm { name: name("a") });
        while hosts::act(&mut c) {}
        assert_is_restored_elsewhere(&mut c);
    }
}

#[test]
fn no_disk_is_resized_while_another_one_of_its_guest_moves() {
    let mut c = running(false);
    let plug = add_disk(&mut c, disk("data", MIB));
    settle(&mut c, &plug);
    c.ok(MoveVolume { name: name("root"), pool: name("fast"), expected_revision: 0 });
    let resize = ResizeVolume { name: name("data"), size_bytes: 2 * MIB, expected_revision: 0 };
    assert_eq!(c.rule(resize), "vm-busy");
}
