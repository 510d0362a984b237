//! Volumes in two pools.

use crate::command::Command::*;
use crate::task::TaskState::{Cancelled, Running, Succeeded};
use crate::testing::{Cluster, disk, name, spec};
use crate::vm::{Disk, VmSpec};
use crate::volume::{CloneSource, VolumePhase, VolumeSpec};

const GIB: u64 = 1 << 30;

fn cluster() -> Cluster {
    let mut c = Cluster::newest(&["hv1", "hv2"]);
    c.ok(CreateVm { name: name("a"), spec: VmSpec { disks: vec![disk("root", GIB)], ..spec() } });
    c.work_volumes();
    c
}

fn to(pool: &str) -> crate::Command {
    MoveVolume { name: name("root"), pool: name(pool), expected_revision: 0 }
}

#[test]
fn a_moved_volume_has_its_name_and_the_old_data_is_deleted() {
    let mut c = cluster();
    let old = c.world.volumes[&name("root")].clone();
    assert_eq!(c.rule(to("shared")), "another-pool");
    c.ok(to("fast"));
    assert_eq!(c.last_task().state, Running);
    assert_eq!(c.rule(StartVm { name: name("a"), node: None }), "disk-not-copied");
    assert_eq!(c.rule(to("fast")), "volume-busy");
    c.work_volumes();
    assert_eq!(c.last_task().state, Succeeded);
    let moved = &c.world.volumes[&name("root")];
    assert_eq!((moved.spec.pool.as_str(), moved.status.made_with), ("fast", old.status.made_with));
    assert_ne!(moved.meta.uid, old.meta.uid);
    assert_eq!(c.vm("a").spec.disks[0].pool, Some(name("fast")));
    let left =
        c.world.volumes.values().find(|volume| volume.meta.uid == old.meta.uid).expect("not deleted yet");
    assert_eq!((left.status.phase, left.spec.pool.as_str()), (VolumePhase::Deleting, "shared"));
    c.work_volumes();
    assert_eq!(c.world.volumes.len(), 1);
    c.ok(StartVm { name: name("a"), node: None });
    assert_eq!(c.rule(to("shared")), "vm-must-be-off", "its guest does not run yet");
}

#[test]
fn a_volume_that_moves_can_be_removed_with_its_vm() {
    let mut c = cluster();
    c.ok(to("fast"));
    let clone = CloneSource { volume: name("root"), snapshot: None };
    let copy = VolumeSpec { clone_of: Some(clone), ..VolumeSpec::new(name("shared"), GIB) };
    assert_eq!(c.rule(CreateVolume { name: name("b"), spec: copy }), "volume-busy");
    c.ok(DeleteVm { name: name("a"), delete_volumes: true, expected_revision: 0 });
    for _ in 0..3 {
        c.work_volumes();
    }
    assert!(c.world.volumes.is_empty());
    assert!(c.world.tasks.values().all(|task| task.is_over()));
}

#[test]
fn a_cancelled_move_changes_nothing() {
    let mut c = cluster();
    let old = c.world.volumes[&name("root")].meta.uid;
    c.ok(to("fast"));
    let task = c.last_task().meta.name.clone();
    c.ok(CancelTask { name: task });
    assert_eq!(c.last_task().state, Cancelled);
    c.work_volumes();
    assert_eq!(c.world.volumes.len(), 1);
    let volume = &c.world.volumes[&name("root")];
    assert_eq!((volume.meta.uid, volume.status.task.is_none()), (old, true));
    c.running_as_made("a", "hv1");
}

#[test]
fn a_copy_of_an_image_can_be_in_another_pool() {
    let mut c = cluster();
    let copy = |volume: &str, pool: &str| Disk {
        image: Some(name("root")),
        pool: Some(name(pool)),
        ..disk(volume, GIB)
    };
    let disks = vec![copy("b-root", "fast"), copy("b-data", "shared")];
    c.ok(CreateVm { name: name("b"), spec: VmSpec { disks, ..spec() } });
    let pool = |volume: &str| c.world.volumes[&name(volume)].spec.pool.to_string();
    assert_eq!((pool("b-root"), pool("b-data")), ("fast".to_owned(), "shared".to_owned()));
}
