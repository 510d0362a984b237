//! The later steps of a task have the rights and the name of who has asked.

use super::{changed, flush, restore, running, strict_roles, take_snapshot};
use crate::backup::Boot;
use crate::command::Command::*;
use crate::command::tests::backups::{end, with_repository};
use crate::command::tests::saved_vms::settle;
use crate::command::{BackupCommand, BackupOutcome, RestoredVm};
use crate::network::Attachment;
use crate::task::TaskState::{Failed, Running};
use crate::testing::{Cluster, name, spec};
use crate::vm::{MigrationMethod, Nic, ObservedPhase, VmSpec};

fn host_nic() -> Nic {
    Nic { mac: "52:54:00:0d:00:01".parse().ok(), ..Nic::new(Attachment::Bridge("vmbr0".into())) }
}

#[test]
fn an_operators_restore_brings_back_no_nic_on_a_bridge_of_the_hosts() {
    let mut c = with_repository();
    let saved =
        RestoredVm { spec: VmSpec { nics: vec![host_nic()], ..c.vm("a").spec }, machine_type: String::new() };
    let mut later = c.clone();
    c.ok(strict_roles());
    assert_eq!(c.decide_by("operator/otto", restore(&saved, Boot::No)).unwrap_err().rule, "strict-roles");

    later.now += 1;
    later.ok_by("operator/otto", restore(&saved, Boot::No));
    let task = later.last_task().meta.name;
    settle(&mut later, &task);
    later.ok(strict_roles());
    later.ok_by("pvc", BackupCommand::Replace { task: task.clone(), vm: Box::new(saved) }.into());
    assert_eq!((settle(&mut later, &task).0, later.vm("a").spec.nics), (Failed, Vec::new()));
}

#[test]
fn an_operators_rollback_brings_back_no_nic_that_an_admin_removes_meanwhile() {
    let mut c = running(false);
    c.ok(strict_roles());
    c.ok(changed(&c, |spec| spec.nics.push(host_nic())));
    c.ok(take_snapshot());
    c.work_volumes();
    let roll_back = RollBackAndStartVm { vm: name("a"), snapshot: name("s") };
    c.now += 1;
    c.ok_by("operator/otto", roll_back.clone());
    let task = c.last_task().meta.name;
    c.ok(changed(&c, |spec| spec.nics.clear()));
    c.sees("a", ObservedPhase::Stopped);
    assert_eq!((settle(&mut c, &task).0, c.vm("a").spec.nics), (Failed, Vec::new()));
    assert_eq!(c.decide_by("operator/otto", roll_back).unwrap_err().rule, "strict-roles");
}

#[test]
fn an_operators_flush_shuts_no_admin_only_vm_down() {
    let mut c = Cluster::newest(&["hv1", "hv2"]);
    c.ok(CreateVm { name: name("a"), spec: VmSpec { admin_only: true, ..spec() } });
    c.running_as_made("a", "hv1");
    let pin = changed(&c, |spec| spec.node_limit = [name("hv1")].into());
    let mut later = c.clone();
    c.ok(pin.clone());
    assert_eq!(c.decide_by("operator/otto", flush(true)).unwrap_err().rule, "admin-only");

    later.ok_by("operator/otto", flush(true));
    let migration = later.task_of("a");
    assert_eq!(migration.actor, "operator/otto");
    later.ok(pin);
    later.ok(CancelTask { name: migration.meta.name });
    let task = later.world.running_node_tasks().next().unwrap().meta.name.clone();
    assert_eq!(settle(&mut later, &task).0, Running);
    assert!(later.vm("a").should_run());
}

#[test]
fn the_events_of_a_vm_name_who_has_copied_or_overwritten_its_disks() {
    let mut c = with_repository();
    let uid = c.vm("a").uid();
    c.events_of(uid);
    let saved = RestoredVm { spec: c.vm("a").spec, machine_type: String::new() };
    c.now += 1;
    c.ok_by("operator/otto", restore(&saved, Boot::No));
    let task = c.last_task().meta.name;
    settle(&mut c, &task);
    c.ok_by("pvc", BackupCommand::Replace { task: task.clone(), vm: Box::new(saved) }.into());
    c.ok_by("pvc", end(&task, BackupOutcome::Done(String::new())));
    let mut events = c.events_of(uid);
    events.retain(|event| event.starts_with("disks"));
    let expected = [
        "disks: the restore from backup cd began",
        "disks: the restore from backup cd by operator/otto succeeded",
    ];
    assert_eq!(events, expected);
}

#[test]
fn the_events_of_a_migration_by_shutdown_name_its_cause_and_who_has_asked() {
    let mut c = running(false);
    let method = Some(MigrationMethod::Shutdown);
    c.ok_by("operator/otto", MigrateVm { name: name("a"), node: Some(name("hv3")), method });
    let task = c.vm("a").task.unwrap();
    c.sees("a", ObservedPhase::Stopped);
    let events = c.events_of(c.vm("a").uid());
    let placed =
        format!("it is placed on hv3, after hv1, for task {task} (the migration of VM a) of operator/otto");
    for wanted in ["shutdown requested, for its migration to hv3", &placed] {
        assert!(events.iter().any(|event| event.contains(wanted)), "{events:?}");
    }
}
