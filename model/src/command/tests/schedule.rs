//! What the leader starts by itself for plans and repositories.

use std::sync::Arc;

use super::backups::with_repository;
use super::pairs::hosts;
use super::saved_vms::MIB;
use crate::backup::schedule::{due_backups, due_maintenance};
use crate::backup::{DAY_SECONDS, PlanSpec, Slots, TestCriteria, Work};
use crate::command::BackupCommand;
use crate::command::Command::{CreateVm, StopVm};
use crate::testing::{Cluster, disk, name, spec};
use crate::vm::VmSpec;
use crate::{Command, Context, Timestamp, decide};

const DAY: u64 = DAY_SECONDS as u64 * 1000;

/// "a", "b" and "c" run on one node, and their plan's time has come.
fn with_plan() -> Cluster {
    let mut c = with_repository();
    for vm in ["b", "c"] {
        c.ok(CreateVm { name: name(vm), spec: VmSpec { disks: vec![disk(vm, MIB)], ..spec() } });
    }
    c.work_volumes();
    ["a", "b", "c"].iter().for_each(|vm| c.running_as_made(vm, "hv1"));
    let spec = PlanSpec {
        repository: name("vault"),
        tags: [].into(),
        volumes: false,
        at_seconds: 0,
        every_seconds: DAY_SECONDS,
        days: [].into(),
        time_zone: "UTC".into(),
        keep: "7d".parse().unwrap(),
        rate_bytes: 0,
        paused: false,
        test_days: 0,
        test_criteria: TestCriteria::default(),
    };
    c.ok(BackupCommand::CreatePlan { name: name("nightly"), spec }.into());
    c.now += DAY;
    c
}

/// Begins the backups that are due at `slot`, and returns their VMs.
fn begin_due(c: &mut Cluster, slot: u64) -> String {
    let now = Timestamp(c.now);
    let plans = [(
        Arc::clone(&c.world.backup_plans[&name("nightly")]),
        Slots { previous: Timestamp(0), last: Timestamp(slot) },
    )];
    let is_accepted =
        |command: &Command| decide(&c.world, command, &mut Context::new(now, "pvc", [1, 2])).is_ok();
    let mut vms = Vec::new();
    for command in due_backups(&c.world, &plans, now, is_accepted) {
        vms.push(command.vm().unwrap().to_string());
        c.ok(command);
    }
    vms.join(" ")
}

#[test]
fn a_node_runs_two_backups_at_a_time_and_each_vm_gets_one() {
    let mut c = with_plan();
    let slot = c.now;
    assert_eq!(begin_due(&mut c, slot), "a b");
    assert_eq!(begin_due(&mut c, slot), "");
    while hosts::act(&mut c) {}
    assert_eq!(begin_due(&mut c, slot), "c");
    while hosts::act(&mut c) {}
    assert_eq!(begin_due(&mut c, slot), "");
}

#[test]
fn a_plan_waits_for_a_busy_vm_and_goes_on_with_the_others() {
    let mut c = with_plan();
    let slot = c.now;
    c.ok(StopVm { name: name("a") });
    assert_eq!(begin_due(&mut c, slot), "b c");
    while hosts::act(&mut c) {}
    assert_eq!(begin_due(&mut c, slot), "a");
}

#[test]
fn a_repository_is_verified_before_it_is_pruned_and_both_once_a_day() {
    let mut c = with_repository();
    let day = |c: &mut Cluster| {
        let mut done = Vec::new();
        while let Some(work) =
            due_maintenance(&c.world, &c.world.repositories[&name("vault")], Timestamp(c.now))
        {
            done.push(work.clone());
            c.ok(BackupCommand::Begin { repository: name("vault"), work }.into());
            while hosts::act(c) {}
        }
        c.now += DAY;
        done
    };
    assert_eq!(day(&mut c), [Work::SaveCluster]);
    assert_eq!(day(&mut c), [Work::SaveCluster, Work::Verify { daily: true, repair: true }, Work::Prune]);
}
