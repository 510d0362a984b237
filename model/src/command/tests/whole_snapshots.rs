//! A snapshot of a VM has its disks and its settings.

use super::networks;
use crate::Command;
use crate::command::Command::*;
use crate::command::{SpecPatch, decide};
use crate::network::Attachment;
use crate::task::TaskState::{Cancelled, Succeeded};
use crate::testing::{Cluster, disk, name, spec};
use crate::vm::{Nic, ObservedPhase, Power, VmSpec};
use crate::{Context, Timestamp};

const MIB: u64 = 1 << 20;

fn take(snapshot: &str) -> Command {
    CreateVmSnapshot { vm: name("a"), snapshot: name(snapshot), memory: false, description: "why".into() }
}

fn roll_back() -> Command {
    RollBackVm { vm: name("a"), snapshot: name("s") }
}

fn change(c: &mut Cluster, change: impl FnOnce(&mut VmSpec)) {
    let mut spec = c.vm("a").spec;
    change(&mut spec);
    c.ok(UpdateVm {
        name: name("a"),
        patch: Box::new(SpecPatch { spec: Some(spec), ..Default::default() }),
        expected_revision: 0,
    });
    c.work_volumes();
}

fn cluster() -> Cluster {
    let mut c = Cluster::newest(&["hv1"]);
    c.ok(CreateVm {
        name: name("a"),
        spec: VmSpec { disks: vec![disk("root", MIB), disk("data", MIB)], ..spec() },
    });
    c.work_volumes();
    c.ok(take("s"));
    c.work_volumes();
    c.now += 1000;
    c
}

/// Each snapshot with its volumes, and those that it lacks.
fn listed(c: &Cluster) -> Vec<String> {
    let snapshots = c.world.snapshots_of(&c.vm("a"));
    let line = |it: &crate::snapshot::Snapshot<'_>| {
        let parts: Vec<&str> = it.parts.iter().map(|(volume, _)| volume.meta.name.as_str()).collect();
        format!("{} {} {:?}", it.name, parts.join("+"), it.missing)
    };
    snapshots.iter().map(line).collect()
}

#[test]
fn a_rollback_keeps_the_tags_by_which_plans_and_rules_choose_the_vm() {
    let mut cluster = cluster();
    change(&mut cluster, |spec| spec.tags = [name("nightly")].into());
    cluster.ok(roll_back());
    cluster.work_volumes();
    cluster.assert_task("a", Succeeded);
    assert!(cluster.vm("a").spec.tags.contains(&name("nightly")));
}

#[test]
fn a_rollback_connects_no_nic_to_a_later_network_with_the_same_number() {
    for is_replaced in [false, true] {
        let mut cluster = cluster();
        cluster.ok(networks::create(7, networks::managed("old", "10.1.0.0/24", "")));
        change(&mut cluster, |spec| spec.nics = vec![Nic::new(Attachment::Network(networks::vni(7)))]);
        cluster.ok(take("connected"));
        cluster.work_volumes();
        change(&mut cluster, |spec| spec.nics.clear());
        cluster.now += 1000;
        if is_replaced {
            cluster.ok(networks::delete("old"));
            cluster.ok(networks::create(7, networks::managed("payroll", "10.9.0.0/24", "")));
        }
        for _ in 0..2 {
            cluster.now += 1000;
            cluster.ok(RollBackVm { vm: name("a"), snapshot: name("connected") });
            cluster.work_volumes();
            cluster.assert_task("a", Succeeded);
            assert_eq!(cluster.vm("a").spec.nics[0].link_up, !is_replaced);
            assert_eq!(cluster.last_task().message.contains("link is down"), is_replaced);
        }
    }
}

#[test]
fn no_snapshot_lacks_a_disk_of_the_vms_own_xml() {
    let mut cluster = cluster();
    let mut vm = cluster.vm("a");
    vm.spec.raw_xml = "<domain><devices>\
        <disk type='file'><target dev='vdc'/><source file='/nfs/a'/></disk>\
        </devices></domain>"
        .to_owned();
    cluster.world.put(crate::change::Object::Vm(vm.clone()));
    assert_eq!(cluster.rule(take("partial")), "snapshot-own-disks");

    // As an earlier release has recorded it.
    let mut record =
        crate::snapshot::VmSnapshot::clone(cluster.world.snapshot_records(vm.uid()).next().unwrap());
    record.spec = vm.spec;
    cluster.world.put(crate::change::Object::VmSnapshot(record));
    cluster.ok(roll_back());
    cluster.work_volumes();
    assert_eq!(cluster.last_task().message, "left out, because only volumes are rolled back: vdc");
}

#[test]
fn a_rollback_brings_back_removed_disks_and_settings() {
    let mut c = cluster();
    let then = c.vm("a").spec;
    change(&mut c, |spec| (spec.vcpus, spec.disks[1]) = (2, disk("new", MIB)));
    c.ok(RenameVolume { name: name("data"), new_name: name("old"), expected_revision: 0 });
    assert_eq!(listed(&c), ["s root+old []"]);
    let label = c.world.volumes[&name("old")].status.snapshots[0].label.clone().unwrap();
    assert_eq!(
        (label.time.0 + 1000, label.author.as_str(), label.description.as_str()),
        (c.now, "admin/test", "why")
    );

    c.ok(roll_back());
    assert_eq!(c.rule(StartVm { name: name("a"), node: None }), "disk-not-copied");
    assert_eq!(c.world.busy_volumes().map(|it| it.meta.name.as_str()).collect::<Vec<_>>(), ["old", "root"]);
    c.work_volumes();
    c.assert_task("a", Succeeded);
    let mut now = c.vm("a").spec;
    assert_ne!(std::mem::replace(&mut now.generation_id, then.generation_id), then.generation_id);
    assert_eq!(std::mem::replace(&mut now.disks[1].volume, name("data")), "old");
    assert_eq!(now, then);
    assert!(c.world.volumes.contains_key(&name("new")), "a detached disk keeps its data");
}

#[test]
fn a_rollback_is_refused_without_one_of_its_disks() {
    let mut c = cluster();
    change(&mut c, |spec| drop(spec.disks.pop()));
    c.ok(CreateVm { name: name("b"), spec: VmSpec { disks: vec![disk("data", 0)], ..spec() } });
    assert_eq!(c.rule(roll_back()), "volume-one-user");
    c.ok(DeleteVolumeSnapshot { volume: name("data"), snapshot: name("s") });
    c.work_volumes();
    c.ok(CreateVolumeSnapshot { volume: name("data"), snapshot: name("s"), description: String::new() });
    c.work_volumes();
    assert_eq!(listed(&c), [r#"s root ["data"]"#], "a later snapshot of the same name does not count");
    assert_eq!(c.rule(roll_back()), "snapshot-complete");
}

#[test]
fn it_is_renamed_and_deleted_also_on_detached_disks_and_goes_with_its_vm() {
    let mut c = cluster();
    change(&mut c, |spec| drop(spec.disks.pop()));
    c.ok(take("t"));
    c.work_volumes();
    c.ok(RenameVmSnapshot { vm: name("a"), snapshot: name("s"), new_name: name("u") });
    assert_eq!(listed(&c), ["u root+data []", "t root []"]);
    c.ok(DeleteVmSnapshot { vm: name("a"), snapshot: name("u") });
    c.work_volumes();
    assert!(c.world.volumes[&name("data")].status.snapshots.is_empty());

    c.ok(take("cancelled"));
    let task = c.world.running_tasks().next().unwrap().meta.name.clone();
    c.ok(CancelTask { name: task });
    c.work_volumes();
    assert_eq!(listed(&c), ["t root []"]);
    c.ok(DeleteVm { name: name("a"), delete_volumes: false, expected_revision: 0 });
    assert!(c.world.vms.is_empty() && c.world.vm_snapshots.is_empty());
}

#[test]
fn a_running_vm_is_powered_off_only_for_a_rollback_that_is_possible() {
    let restart = |snapshot| RollBackAndStartVm { vm: name("a"), snapshot: name(snapshot) };
    // Cancelled at each stage, and not at all.
    for cancel_at in 0..4 {
        let mut c = cluster();
        c.running_as_made("a", "hv1");
        assert_eq!((c.rule(roll_back()), c.rule(restart("other"))), ("vm-must-be-off", "must-exist"));
        c.ok(restart("s"));
        let task = c.world.running_tasks().next().unwrap().meta.name.clone();
        for (stage, seen) in
            [Some(ObservedPhase::Stopped), None, Some(ObservedPhase::Running)].into_iter().enumerate()
        {
            assert_eq!(c.world.tasks[&task].stage as usize, stage);
            if stage == cancel_at {
                c.ok(CancelTask { name: task.clone() });
                c.work_volumes();
                break;
            }
            match seen {
                Some(phase) => c.sees("a", phase),
                None => c.work_volumes(),
            }
            c.ok(AdvanceTask { name: task.clone() });
        }
        let expected = if cancel_at < 3 { (Cancelled, Power::Off) } else { (Succeeded, Power::On) };
        assert_eq!((c.world.tasks[&task].state, c.vm("a").desired), expected, "{cancel_at}");
        assert!(c.vm("a").task.is_none() && c.world.volumes.values().all(|it| it.status.task.is_none()));
    }
}

#[test]
fn nothing_gets_in_while_the_vm_is_powered_off_for_a_rollback() {
    let mut c = cluster();
    change(&mut c, |spec| spec.vcpus = 2);
    c.running_as_made("a", "hv1");
    c.ok(RollBackAndStartVm { vm: name("a"), snapshot: name("s") });
    let task = c.world.running_tasks().next().unwrap().meta.name.clone();
    assert_eq!(c.rule(DeleteVolumeSnapshot { volume: name("data"), snapshot: name("s") }), "volume-busy");
    c.sees("a", ObservedPhase::Stopped);
    c.ok(AdvanceTask { name: task.clone() });
    c.work_volumes();
    c.sees("a", ObservedPhase::Running);
    assert_eq!((c.world.tasks[&task].state, c.vm("a").spec.vcpus), (Succeeded, 1));
}

#[test]
fn an_operator_cannot_bring_back_an_xml_that_an_admin_has_removed() {
    let mut c = cluster();
    c.ok(DeleteVmSnapshot { vm: name("a"), snapshot: name("s") });
    c.work_volumes();
    change(&mut c, |spec| spec.raw_xml = "<domain><devices><hostdev/></devices></domain>".into());
    c.ok(take("s"));
    c.work_volumes();
    change(&mut c, |spec| spec.raw_xml = "<domain/>".into());
    let mut operator = Context::new(Timestamp(c.now), "token/op", [1, 2]);
    operator.below_admin = true;
    assert_eq!(decide(&c.world, &roll_back(), &mut operator).unwrap_err().rule, "role-needed");
    c.ok(roll_back());
}
