//! Clones of whole VMs.

use crate::command::Command::*;
use crate::command::{VolumeReport, spec_of_clone};
use crate::task::TaskState::{Cancelled, Failed, Running, Succeeded};
use crate::testing::{Cluster, disk, name, spec};
use crate::vm::{ObservedPhase, Power, VmSpec};
use crate::volume::{VolumePhase, VolumeStatus};
use crate::{Command, Name, Task};

const GIB: u64 = 1 << 30;

fn cluster(runs: bool) -> Cluster {
    let mut c = Cluster::newest(&["hv1", "hv2"]);
    let disks = vec![disk("a-root", GIB), disk("data", 2 * GIB)];
    c.ok(CreateVm { name: name("a"), spec: VmSpec { disks, ..spec() } });
    c.work_volumes();
    if runs {
        c.running_as_made("a", "hv1");
    }
    c
}

fn clone(c: &Cluster, new: &str, start: bool) -> Command {
    let spec = spec_of_clone(&c.world, &c.vm("a"), &name(new)).expect("a spec");
    CloneVm { source: name("a"), name: name(new), spec, start }
}

fn begin(c: &mut Cluster, new: &str, start: bool) -> Name {
    c.ok(clone(c, new, start));
    c.last_task().meta.name
}

fn task(c: &Cluster, task: &Name) -> Task {
    Task::clone(&c.world.tasks[task])
}

/// The volumes that have work, and a node for it.
fn busy(c: &Cluster) -> Vec<String> {
    c.world
        .busy_volumes()
        .filter(|it| it.status.worker.is_some())
        .map(|it| it.meta.name.to_string())
        .collect()
}

fn report(c: &mut Cluster, volume: &str, change: impl FnOnce(&mut VolumeStatus)) {
    let volume = c.world.volumes[&name(volume)].clone();
    let (mut status, node) = (volume.status.clone(), volume.status.worker.clone().expect("it has a worker"));
    let deleted = status.phase == VolumePhase::Deleting;
    change(&mut status);
    let report = VolumeReport { name: volume.meta.name.clone(), uid: volume.meta.uid, status, deleted };
    c.ok(Report { node, session: 1, vms: vec![], volumes: vec![report], facts: None });
}

/// One node finishes one piece of work, and the leader looks at the task. False: there was none.
fn work(c: &mut Cluster, task: &Name) -> bool {
    let Some(volume) = busy(c).into_iter().next() else { return false };
    let size_bytes = c.world.volumes[&name(&volume)].spec.size_bytes;
    report(c, &volume, |status| {
        (status.phase, status.size_bytes) = (VolumePhase::Ready, size_bytes);
        status.snapshots.retain(|it| !it.deleting);
        status.snapshots.iter_mut().for_each(|it| it.ready = true);
    });
    c.ok(AdvanceTask { name: task.clone() });
    true
}

fn assert_only(c: &Cluster, vms: &[&str], volumes: &[&str]) {
    assert_eq!(c.world.vms.keys().map(Name::as_str).collect::<Vec<_>>(), vms);
    assert_eq!(c.world.volumes.keys().map(Name::as_str).collect::<Vec<_>>(), volumes);
    for volume in c.world.volumes.values() {
        let status = &volume.status;
        assert!(status.snapshots.is_empty() && status.task.is_none() && !volume.has_work(), "{volume:?}");
    }
}

#[test]
fn a_running_vm_is_copied_only_when_all_its_disks_have_the_snapshot() {
    let mut c = cluster(true);
    let id = begin(&mut c, "b", true);
    assert_eq!((task(&c, &id).stage_name(), busy(&c)), ("snapshot", vec!["a-root".into(), "data".into()]));
    c.ok(AssignVolumeWorker { name: name("b-root") });
    assert!(!busy(&c).contains(&"b-root".to_owned()), "there is nothing to copy yet");
    assert_eq!(c.rule(StartVm { name: name("b"), node: None }), "vm-busy");
    assert_eq!(c.rule(DisableVm { name: name("b"), grace_seconds: 0, force: true }), "vm-busy");
    work(&mut c, &id);
    assert_eq!(busy(&c), ["data"]);
    work(&mut c, &id);
    assert_eq!((task(&c, &id).stage_name(), busy(&c)), ("copy", vec!["b-data".into(), "b-root".into()]));
    let origin = c.world.volumes[&name("b-data")].spec.clone_of.clone().expect("a copy");
    assert_eq!((origin.volume, origin.snapshot), (name("data"), Some(name(&format!("copy-{id}")))));

    while work(&mut c, &id) {}
    assert_eq!((task(&c, &id).stage_name(), task(&c, &id).state), ("start", Running));
    c.sees("b", ObservedPhase::Running);
    assert_eq!(task(&c, &id).state, Succeeded);
    assert_only(&c, &["a", "b"], &["a-root", "b-data", "b-root", "data"]);
    assert_eq!(c.world.volumes[&name("b-data")].status.size_bytes, 2 * GIB);
}

#[test]
fn a_stopped_vm_is_cloned_many_times_at_once_and_stays_as_it_is_meanwhile() {
    let mut c = cluster(false);
    let (first, second) = (begin(&mut c, "b", false), begin(&mut c, "c", false));
    assert_eq!(busy(&c), ["b-data", "b-root", "c-data", "c-root"]);
    assert_eq!(c.rule(StartVm { name: name("a"), node: None }), "disk-not-copied");
    assert_eq!(
        c.rule(DeleteVm { name: name("a"), delete_volumes: true, expected_revision: 0 }),
        "volume-unused"
    );
    c.work_volumes();
    assert_eq!((task(&c, &first).state, task(&c, &second).state), (Succeeded, Succeeded));
    assert_eq!((c.vm("b").desired, c.vm("b").task), (Power::Off, None));
    assert_only(&c, &["a", "b", "c"], &["a-root", "b-data", "b-root", "c-data", "c-root", "data"]);
}

#[test]
fn a_cancellation_after_any_step_leaves_nothing() {
    for (runs, all_steps) in [(false, 2), (true, 6)] {
        for steps in 0..all_steps {
            let mut c = cluster(runs);
            let id = begin(&mut c, "b", true);
            (0..steps).for_each(|_| assert!(work(&mut c, &id)));
            c.ok(CancelTask { name: id.clone() });
            while task(&c, &id).state == Running {
                assert!(work(&mut c, &id));
            }
            assert_eq!(task(&c, &id).state, Cancelled, "after {steps} steps");
            assert_only(&c, &["a"], &["a-root", "data"]);
        }
    }
}

#[test]
fn a_failed_snapshot_or_copy_fails_the_task_and_leaves_nothing() {
    for (steps, volume) in [(0, "data"), (1, "data"), (2, "b-root"), (3, "b-root")] {
        let mut c = cluster(true);
        let id = begin(&mut c, "b", false);
        (0..steps).for_each(|_| assert!(work(&mut c, &id)));
        report(&mut c, volume, |status| {
            (status.phase, status.reason) = (VolumePhase::Failed, "the pool is full".into());
            status.snapshots.clear();
        });
        c.ok(CancelTask { name: id.clone() });
        while work(&mut c, &id) {}
        let ended = task(&c, &id);
        assert!(ended.state == Failed && ended.message.ends_with(": the pool is full"), "{ended:?}");
        assert_only(&c, &["a"], &["a-root", "data"]);
    }
}

#[test]
fn a_complete_clone_stays_if_it_cannot_start() {
    let mut c = cluster(false);
    let id = begin(&mut c, "b", true);
    for node in ["hv1", "hv2"] {
        let (name, schedulable) = (name(node), Some(false));
        c.ok(UpdateNode {
            name,
            schedulable,
            on_return: None,
            isolation: None,
            on_shutdown: None,
            expected_revision: 0,
        });
    }
    while work(&mut c, &id) {}
    assert!(task(&c, &id).state == Failed && task(&c, &id).message.starts_with("the clone is complete"));
    assert_only(&c, &["a", "b"], &["a-root", "b-data", "b-root", "data"]);
}

#[test]
fn a_running_vm_without_disks_is_cloned_at_once() {
    let mut c = Cluster::newest(&["hv1"]);
    c.running("a", "hv1");
    let id = begin(&mut c, "b", false);
    assert_eq!(task(&c, &id).state, Succeeded);
    assert_only(&c, &["a", "b"], &[]);
}

#[test]
fn taken_and_long_names_are_refused_before_anything_is_made() {
    let mut c = cluster(true);
    assert_eq!(c.rule(clone(&c, "a", false)), "name-taken");
    c.ok(CreateVolume { name: name("b-data"), spec: crate::volume::VolumeSpec::new(name("shared"), GIB) });
    assert_eq!(c.rule(clone(&c, "b", false)), "name-taken");
    let refusal = spec_of_clone(&c.world, &c.vm("a"), &name(&"x".repeat(60))).expect_err("too long");
    assert_eq!(refusal.rule, "volume-name");
}

#[test]
fn disks_are_not_copied_at_different_times_because_one_still_deletes_a_snapshot() {
    let mut c = cluster(true);
    let id = begin(&mut c, "b", false);
    c.ok(CancelTask { name: id.clone() });
    assert!(work(&mut c, &id));
    let second = begin(&mut c, "c", false);
    let has_snapshot = |c: &Cluster| {
        c.world
            .volumes
            .values()
            .any(|volume| volume.snapshot(&crate::command::task_snapshot(&second)).is_some())
    };
    assert!(!has_snapshot(&c));
    assert!(c.world.tasks[&second].message.contains("waits for other clones"));
    while work(&mut c, &id) {}
    c.ok(AdvanceTask { name: second.clone() });
    assert!(has_snapshot(&c));
}
