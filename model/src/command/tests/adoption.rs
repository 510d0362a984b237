//! Adopted RBD images: only a user's own request ever deletes one.

use super::ceph::own;
use super::saved_vms::{MIB, begin};
use crate::command::Command::*;
use crate::command::{Adoption, VmAdoption, VolumeReport, adopted_snapshot_names, spec_of_clone};
use crate::task::TaskState;
use crate::testing::{Cluster, name, spec};
use crate::vm::{Disk, Power, VmSpec};
use crate::volume::{CloneSource, VolumePhase, VolumeSnapshot, VolumeSpec, VolumeStatus};
use crate::{Command, Uid};

pub(super) fn with_ceph() -> Cluster {
    let mut c = Cluster::newest(&["hv1"]);
    c.ok(SetCeph(Box::new(own("hv1"))));
    c.ok(AddCephPool { name: name("vms") });
    c
}

fn image(volume: &str) -> Adoption {
    Adoption { volume: name(volume), pool: name("vms"), image: format!("Old_{volume}") }
}

fn vm() -> Command {
    let disks = ["a", "b"].map(|volume| Disk::new(name(volume), name("vms"))).into();
    let spec = VmSpec { disks, node_limit: [name("hv1"), name("hv9")].into(), ..spec() };
    let images = vec![image("a"), image("b")];
    AdoptVm(Box::new(VmAdoption {
        name: name("shop"),
        uid: Uid::from_random(1),
        spec,
        disabled: true,
        images,
    }))
}

fn report(c: &mut Cluster, volume: &str, change: impl FnOnce(&mut VolumeStatus)) {
    let old = &c.world.volumes[&name(volume)];
    let mut status = old.status.clone();
    change(&mut status);
    let volumes = vec![VolumeReport { name: name(volume), uid: old.meta.uid, status, deleted: false }];
    c.ok(Report { node: name("hv1"), session: 1, vms: vec![], volumes, facts: None });
}

fn adopt(c: &mut Cluster, volume: &str) {
    let snapshot =
        VolumeSnapshot { ready: true, adopted_as: "S_1".into(), ..VolumeSnapshot::new(name("s-1"), MIB) };
    report(c, volume, |status| (status.size_bytes, status.snapshots) = (2 * MIB, vec![snapshot]));
    report(c, volume, |status| status.phase = VolumePhase::Ready);
}

/// For each volume that its worker is to delete: whether the image stays.
fn kept(c: &Cluster) -> Vec<bool> {
    let deleted = c.world.volumes.values().filter(|it| it.status.phase == VolumePhase::Deleting);
    deleted.map(|it| it.status.adopted.as_ref().is_some_and(|adopted| adopted.keeps_image)).collect()
}

#[test]
fn an_adoption_that_ends_early_gives_all_images_back() {
    for (command, failing, count) in [
        (vm(), Some("b"), 2),
        (vm(), None, 2),
        (AdoptVolume(image("b")), Some("b"), 1),
        (AdoptVolume(image("b")), None, 1),
    ] {
        let mut c = with_ceph();
        let task = begin(&mut c, command);
        if count == 2 {
            adopt(&mut c, "a");
        }
        match failing {
            Some(volume) => report(&mut c, volume, |status| {
                (status.phase, status.reason) = (VolumePhase::Failed, "it is open".into())
            }),
            None => drop(c.ok(CancelTask { name: task.clone() })),
        }
        assert_eq!(kept(&c), vec![true; count]);
        c.work_volumes();
        let task = &c.world.tasks[&task];
        assert_eq!(task.state, if failing.is_some() { TaskState::Failed } else { TaskState::Cancelled });
        assert_eq!(task.message.contains("it is open"), failing.is_some());
        assert!(c.world.vms.is_empty() && c.world.volumes.is_empty());
    }
}

#[test]
fn an_adopted_vm_is_like_any_other_and_its_images_can_be_released() {
    let mut c = with_ceph();
    let task = begin(&mut c, vm());
    adopt(&mut c, "a");
    assert_eq!(c.rule(StartVm { name: name("shop"), node: None }), "vm-busy");
    assert_eq!(c.rule(AdoptVolume(Adoption { volume: name("c"), ..image("b") })), "image-free");
    adopt(&mut c, "b");
    assert_eq!(c.world.tasks[&task].state, TaskState::Succeeded);
    let shop = c.vm("shop");
    assert_eq!(
        (shop.desired, shop.spec.node_limit.len(), c.world.snapshots_of(&shop).len()),
        (Power::Disabled, 2, 1)
    );
    let volume = c.world.volumes[&name("a")].clone();
    assert_eq!(volume.spec.size_bytes, 2 * MIB);
    assert_eq!(
        c.rule(AdoptVolume(Adoption { image: volume.meta.uid.to_string(), ..image("c") })),
        "image-free"
    );
    assert_eq!(c.rule(ReleaseVolume { name: name("a") }), "volume-unused");
    c.ok(DeleteVm { name: name("shop"), delete_volumes: false, expected_revision: 0 });
    let refused = begin(&mut c, ReleaseVolume { name: name("a") });
    report(&mut c, "a", |status| status.phase = VolumePhase::Failed);
    assert_eq!(
        (c.world.tasks[&refused].state, &c.world.volumes[&name("a")].status),
        (TaskState::Failed, &volume.status)
    );
    c.ok(ReleaseVolume { name: name("a") });
    c.ok(DeleteVolume { name: name("b"), expected_revision: 0 });
    assert_eq!(kept(&c), [true, false]);
}

#[test]
fn nothing_is_copied_from_a_disk_that_its_task_may_still_delete() {
    let copy = |volume: &str| {
        let clone_of = Some(CloneSource { volume: name(volume), snapshot: None });
        let spec = VolumeSpec { clone_of, ..VolumeSpec::new(name("vms"), MIB) };
        CreateVolume { name: name(&format!("of-{volume}")), spec }
    };
    let mut c = with_ceph();
    c.ok(vm());
    adopt(&mut c, "a");
    assert_eq!(c.rule(copy("a")), "volume-busy");
    adopt(&mut c, "b");
    c.ok(copy("a"));
    c.work_volumes();

    let spec = spec_of_clone(&c.world, &c.vm("shop"), &name("twin")).unwrap();
    let spec = VmSpec { node_limit: [].into(), ..spec };
    let first = spec.disks[0].volume.to_string();
    c.ok(CloneVm { source: name("shop"), name: name("twin"), spec, start: false });
    report(&mut c, &first, |status| (status.phase, status.size_bytes) = (VolumePhase::Ready, 2 * MIB));
    assert_eq!(c.rule(copy(&first)), "volume-busy");
    c.work_volumes();
    c.ok(copy(&first));
}

#[test]
fn snapshots_get_valid_names_of_their_own() {
    assert_eq!(
        adopted_snapshot_names(&["v1.2", "Before_Upgrade", "copy_1", "备份"]).unwrap(),
        ["v1.2", "before-upgrade", "old-copy-1", "old"]
    );
    assert!(adopted_snapshot_names(&["a_b", "A-b"]).unwrap_err().contains("both be a-b"));
}
