//! What the leader starts by itself for plans and repositories.

use std::sync::Arc;

use super::backups::{back_up, end, with_repository};
use super::pairs::hosts;
use super::saved_vms::{MIB, begin, settle};
use crate::backup::exclusion::awaited_writer;
use crate::backup::schedule::{covered, due_backups, due_commands, due_copy, due_maintenance, hindrance};
use crate::backup::{
    BackupPlan, DAY_SECONDS, GoodBackup, Inventory, Maintenance, MissingBackup, PlanCopy, PlanSpec,
    RepositorySpec, RestoreTest, Series, Slots, TestCriteria, Verdict, Work,
};
use crate::bmc::Sealed;
use crate::command::Command::{BuildImage, CreateVm, StopVm};
use crate::command::{BackupCommand, BackupOutcome};
use crate::testing::{Cluster, disk, name, spec};
use crate::vm::VmSpec;
use crate::{Command, Context, Timestamp, decide};

const HOUR: u64 = 3_600_000;
const DAY: u64 = DAY_SECONDS as u64 * 1000;

/// "a", "b" and "c" run on one node, and their plan's time has come.
pub(super) fn with_plan() -> Cluster {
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
        copy: None,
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
fn a_plan_leaves_out_the_vm_that_builds_an_image() {
    let mut cluster = with_plan();
    let spec = VmSpec { disks: vec![disk("new", MIB)], ..spec() };
    cluster.ok(BuildImage { name: name("new"), spec, keep: false });
    let plan = &cluster.world.backup_plans[&name("nightly")];
    let names: Vec<&str> = covered(&cluster.world, plan).map(|object| object.meta().name.as_str()).collect();
    assert_eq!(names, ["a", "b", "c"]);
}

#[test]
fn a_plan_backs_up_a_failed_vm_and_knows_why_another_waits() {
    let mut cluster = with_plan();
    cluster.sees("a", crate::vm::ObservedPhase::Failed);
    cluster.sees("b", crate::vm::ObservedPhase::Backoff);
    let now = Timestamp(cluster.now);
    let slots = Slots { previous: Timestamp(0), last: now };
    let plans = [(Arc::clone(&cluster.world.backup_plans[&name("nightly")]), slots)];
    assert_eq!(begin_due(&mut cluster, now.0), "a c");
    let rule = |vm: &str| hindrance(&cluster.world, &plans, &cluster.vm(vm), now).map(|refusal| refusal.rule);
    assert_eq!(["a", "b", "c"].map(rule), [None, Some("vm-steady"), None]);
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

fn next_maintenance(c: &Cluster) -> Option<Work> {
    due_maintenance(&c.world, &c.world.repositories[&name("vault")], Timestamp(c.now))
}

fn start(work: Work) -> Command {
    BackupCommand::Begin { repository: name("vault"), work }.into()
}

/// Does all that is due, and returns it.
fn maintain(c: &mut Cluster) -> Vec<Work> {
    let mut done = Vec::new();
    while let Some(work) = next_maintenance(c) {
        done.push(work.clone());
        c.ok(start(work));
        while hosts::act(c) {}
    }
    done
}

const VERIFY: Work = Work::Verify { daily: true, repair: true };

#[test]
fn a_repository_is_verified_before_it_is_pruned_and_both_once_a_day() {
    let mut c = with_repository();
    assert_eq!(maintain(&mut c), [Work::SaveCluster]);
    c.now += DAY;
    assert_eq!(maintain(&mut c), [Work::SaveCluster, VERIFY, Work::Prune]);
}

#[test]
fn a_verification_keeps_its_time_of_day() {
    let mut c = with_repository();
    let spec = RepositorySpec {
        verify_at_seconds: Some(5 * 3600),
        ..c.world.repositories[&name("vault")].spec.clone()
    };
    let secrets = Sealed::default();
    c.ok(BackupCommand::UpdateRepository { name: name("vault"), spec, secrets, expected_revision: 0 }.into());
    c.now = c.now.next_multiple_of(DAY);
    maintain(&mut c);
    let mut hours = Vec::new();
    for hour in 1..72 {
        c.now += HOUR;
        hours.extend(maintain(&mut c).contains(&VERIFY).then_some(hour));
    }
    assert_eq!(hours, [5, 29, 53]);
}

#[test]
fn nothing_waits_for_the_times_of_a_clock_that_was_ahead() {
    let mut c = with_plan();
    let run = |c: &mut Cluster| {
        let slot = c.now - c.now % HOUR;
        let mut vms = begin_due(c, slot);
        while hosts::act(c) {}
        vms += &begin_due(c, slot);
        while hosts::act(c) {}
        vms
    };
    c.now += 10 * DAY;
    c.ok(BackupCommand::RunPlan { name: name("nightly") }.into());
    assert_eq!(run(&mut c), "a bc");
    maintain(&mut c);

    c.now -= 10 * DAY;
    let slots = Slots { previous: Timestamp(c.now - HOUR), last: Timestamp(c.now) };
    let is_overdue = |c: &Cluster| {
        c.world.backup_plans[&name("nightly")].is_overdue(&c.world, slots, &c.vm("a").meta, Timestamp(c.now))
    };
    assert!(is_overdue(&c), "a backup of the future does not count");
    assert_eq!(run(&mut c), "a bc");
    assert_eq!(run(&mut c), "");
    assert!(!is_overdue(&c));
    assert_eq!(maintain(&mut c), [Work::SaveCluster, VERIFY, Work::Prune]);
}

#[test]
fn failed_maintenance_is_repeated_and_becomes_overdue() {
    let mut c = with_repository();
    c.now += DAY;
    c.ok(start(Work::SaveCluster));
    while hosts::act(&mut c) {}
    let is_overdue = |c: &Cluster| {
        c.world.repositories[&name("vault")].status.maintenance[&Maintenance::Verify]
            .is_overdue(Timestamp(c.now))
    };
    for _ in 0..3 {
        assert_eq!(next_maintenance(&c), Some(VERIFY));
        let task = begin(&mut c, start(VERIFY));
        c.ok(end(&task, BackupOutcome::Failed("it is locked".into())));
        assert!(!is_overdue(&c) && !maintain(&mut c).contains(&VERIFY));
        c.now += 2 * HOUR;
    }
    assert!(is_overdue(&c));
    assert_eq!(maintain(&mut c), [VERIFY]);
    assert!(!is_overdue(&c));
}

#[test]
fn only_failures_to_read_lead_to_a_copy_of_the_disks_and_a_failed_copy_leads_back() {
    let mut c = with_plan();
    let mut is_copied = |outcome: fn(String) -> BackupOutcome| {
        let task = begin(&mut c, back_up());
        let copied = c.world.volumes[&name("data")].status.snapshots[0].copied;
        settle(&mut c, &task);
        c.ok(end(&task, outcome("why".into())));
        settle(&mut c, &task);
        copied
    };
    let outage = BackupOutcome::Failed;
    let unread = BackupOutcome::Unread;
    let copies = [outage, outage, outage, unread, unread, outage, unread, outage].map(&mut is_copied);
    assert_eq!(copies, [false, false, false, false, false, true, false, true]);
}

#[test]
fn a_missing_backup_stops_the_prune_until_it_is_removed() {
    let mut c = with_plan();
    c.ok(back_up());
    while hosts::act(&mut c) {}
    let note = |ids: &[&str]| {
        let missing =
            |id: &&str| MissingBackup { id: (*id).to_owned(), subject: "vm/a".into(), has_receipt: false };
        let inventory = Inventory { missing: ids.iter().map(missing).collect(), future: Vec::new() };
        Command::from(BackupCommand::NoteInventory { name: name("vault"), inventory })
    };
    let is_lost = |c: &Cluster, id| c.world.repositories[&name("vault")].status.may_have_lost(id);
    c.ok(note(&["cd", "ef"]));
    assert!(is_lost(&c, "cd") && !is_lost(&c, "ef"), "only the first one is expected");
    assert_eq!(c.rule(start(Work::Prune)), "repository-intact");

    let task = begin(&mut c, start(Work::Remove { backup: "cd".into() }));
    c.ok(end(&task, BackupOutcome::Removed { object: Some(c.vm("a").uid()), newest: None }));
    c.ok(note(&["cd"]));
    assert!(!is_lost(&c, "cd"), "that inventory had begun before the removal");
    c.ok(start(Work::Prune));
}

fn with_offsite() -> Cluster {
    let mut c = with_plan();
    let spec = RepositorySpec { location: "/mnt/offsite".into(), ..RepositorySpec::default() };
    let create = BackupCommand::CreateRepository {
        name: name("offsite"),
        spec,
        secrets: Sealed::default(),
        key_saved: true,
        then: Work::Open,
    };
    let task = begin(&mut c, create.into());
    c.ok(BackupCommand::Opened { task: task.clone(), id: "ef".into(), secrets: Sealed::default() }.into());
    c.ok(end(&task, BackupOutcome::Done(String::new())));
    c
}

#[test]
fn a_plan_returns_to_its_repository_with_a_shorter_retention_only_if_that_is_named() {
    let mut c = with_offsite();
    let first = c.world.backup_plans[&name("nightly")].spec.clone();
    let update = |repository: &str, keep: &str| {
        let spec = PlanSpec { repository: name(repository), keep: keep.parse().unwrap(), ..first.clone() };
        Command::from(BackupCommand::UpdatePlan { name: name("nightly"), spec, expected_revision: 0 })
    };
    c.ok(update("offsite", "2d"));
    assert_eq!(c.rule(update("vault", "2d")), "retention-kept");
    c.ok(update("vault", "5d"));
}

#[test]
fn the_history_of_a_plan_has_old_and_new_values() {
    let mut cluster = with_plan();
    let plan = Arc::clone(&cluster.world.backup_plans[&name("nightly")]);
    cluster.events_of(plan.meta.uid);
    let spec = PlanSpec { tags: [name("prod")].into(), keep: "2d".parse().unwrap(), ..plan.spec.clone() };
    cluster.ok(BackupCommand::UpdatePlan { name: name("nightly"), spec, expected_revision: 0 }.into());
    let events = cluster.events_of(plan.meta.uid);
    assert_eq!(events, ["settings: changed: tags none to prod; retention 7d to 2d"]);
}

#[test]
fn a_copy_follows_each_run_and_is_behind_until_it_succeeds() {
    let mut c = with_offsite();
    let plan = |c: &Cluster| c.world.backup_plans[&name("nightly")].clone();
    let copy_to = |c: &Cluster, repository| {
        let spec = PlanSpec {
            copy: Some(PlanCopy { repository: name(repository), keep: None }),
            ..plan(c).spec.clone()
        };
        Command::from(BackupCommand::UpdatePlan { name: name("nightly"), spec, expected_revision: 0 })
    };
    assert_eq!(c.rule(copy_to(&c, "vault")), "other-repository");
    c.ok(copy_to(&c, "offsite"));
    assert_eq!(
        c.rule(BackupCommand::DeleteRepository { name: name("offsite"), expected_revision: 0 }.into()),
        "repository-unused"
    );
    let copy = Some(PlanCopy { repository: name("offsite"), keep: "24m".parse().ok() });
    let update =
        |spec| Command::from(BackupCommand::UpdatePlan { name: name("nightly"), spec, expected_revision: 0 });
    c.ok(update(PlanSpec { copy, ..plan(&c).spec.clone() }));
    let moved = PlanSpec { repository: name("offsite"), copy: None, ..plan(&c).spec.clone() };
    assert_eq!(c.rule(update(moved.clone())), "retention-kept");
    let copying = plan(&c).spec.clone();
    c.ok(update(PlanSpec { copy: None, ..copying.clone() }));
    assert_eq!(c.rule(update(moved)), "retention-kept", "also in two steps");
    assert_eq!(c.rule(copy_to(&c, "offsite")), "retention-kept");
    c.ok(update(copying));
    assert!(plan(&c).former_copies.is_empty());
    let due = |c: &Cluster| due_copy(&c.world, &plan(c), Timestamp(c.now));
    let slots = |c: &Cluster| Slots { previous: Timestamp(c.now - DAY), last: Timestamp(c.now) };
    let is_behind = |c: &Cluster| plan(c).is_copy_behind(&c.world, slots(c), Timestamp(c.now));
    assert!(due(&c).is_none(), "there is no backup");

    let slot = c.now;
    begin_due(&mut c, slot);
    while hosts::act(&mut c) {}
    begin_due(&mut c, slot);
    assert!(due(&c).is_none(), "the run goes on");
    while hosts::act(&mut c) {}
    for outcome in [BackupOutcome::Failed("it is full".into()), BackupOutcome::Done(String::new())] {
        c.now += HOUR;
        let command = due(&c).unwrap();
        let task = begin(&mut c, command);
        c.ok(end(&task, outcome.clone()));
        assert!(due(&c).is_none());
        assert_eq!(is_behind(&c), matches!(outcome, BackupOutcome::Failed(_)));
    }
    assert_eq!(c.world.tasks.values().filter(|task| task.kind.as_str() == "repository.copy").count(), 1);

    c.now += DAY;
    assert!(due(&c).is_none(), "nothing is new");
    c.now += HOUR;
    assert!(!is_behind(&c));
    c.ok(BackupCommand::BackUpVm { name: name("a"), repository: name("vault"), plan: Some(name("nightly")) }
        .into());
    while hosts::act(&mut c) {}
    assert!(is_behind(&c), "no copy has begun for two runs");
    c.ok(due(&c).unwrap());
    assert!(!is_behind(&c));
    c.now += DAY;
    assert!(is_behind(&c), "it hangs");
}

#[test]
fn a_plan_whose_backups_never_pause_gets_its_first_copy() {
    let mut cluster = with_offsite();
    let plan = |cluster: &Cluster| cluster.world.backup_plans[&name("nightly")].clone();
    let copy = Some(PlanCopy { repository: name("offsite"), keep: None });
    let spec = PlanSpec { copy, ..plan(&cluster).spec.clone() };
    cluster.ok(BackupCommand::UpdatePlan { name: name("nightly"), spec, expected_revision: 0 }.into());
    let slot = cluster.now;
    begin_due(&mut cluster, slot);
    while hosts::act(&mut cluster) {}
    assert_eq!(begin_due(&mut cluster, slot), "c");
    cluster.now += 2 * HOUR;
    assert!(due_copy(&cluster.world, &plan(&cluster), Timestamp(cluster.now)).is_some());
}

#[test]
fn no_backup_begins_together_with_a_prune() {
    let mut cluster = with_plan();
    let plan = Arc::clone(&cluster.world.backup_plans[&name("nightly")]);
    let plans = [(plan, Slots { previous: Timestamp(0), last: Timestamp(cluster.now) })];
    for work in [Work::SaveCluster, VERIFY, Work::Prune] {
        assert_eq!(next_maintenance(&cluster), Some(work.clone()));
        let commands = due_commands(&cluster.world, &plans, Timestamp(cluster.now), |_| true);
        let has_backup = commands.iter().any(|command| command.vm().is_some());
        assert_eq!(has_backup, work != Work::Prune, "{work:?}");
        cluster.ok(commands[0].clone());
        while hosts::act(&mut cluster) {}
    }
}

#[test]
fn backups_wait_for_a_repair_but_not_for_its_verification() {
    let mut cluster = with_plan();
    let slot = cluster.now;
    let task = begin(&mut cluster, start(VERIFY));
    let repairs = |is_repairing| BackupCommand::SetRepairing { task: task.clone(), is_repairing }.into();
    assert_eq!(cluster.ok(repairs(false)), 0);
    cluster.ok(repairs(true));
    assert_eq!(cluster.world.tasks[&task].stage_name(), "repair");
    assert_eq!(begin_due(&mut cluster, slot), "");
    cluster.ok(repairs(false));
    assert_eq!(begin_due(&mut cluster, slot), "a b");
}

#[test]
fn a_prune_waits_for_a_running_backup_unless_that_takes_too_long() {
    let mut cluster = with_plan();
    let backup = begin(&mut cluster, back_up());
    let began = cluster.now;
    let prune = begin(&mut cluster, start(Work::Prune));
    let awaited = |cluster: &Cluster, hours| {
        awaited_writer(&cluster.world, &prune, Timestamp(began + hours * HOUR)).cloned()
    };
    assert!(cluster.world.tasks[&backup].stage < Work::TRANSFER_STAGE);
    assert_eq!(awaited(&cluster, 0), Some(backup.clone()), "it will write after its snapshot");
    settle(&mut cluster, &backup);
    assert_eq!(
        [1, 5, 7].map(|hours| awaited(&cluster, hours)),
        [Some(backup.clone()), Some(backup.clone()), None]
    );
    cluster.ok(end(&backup, BackupOutcome::Failed("why".into())));
    assert_eq!(awaited(&cluster, 1), None, "it only cleans up");
}

#[test]
fn a_prune_that_never_begins_is_overdue_and_comes_before_the_next_verification() {
    let mut cluster = with_repository();
    let vault = |cluster: &Cluster| Arc::clone(&cluster.world.repositories[&name("vault")]);
    cluster.now += 4 * DAY;
    let verification =
        BackupCommand::Begin { repository: name("vault"), work: Work::Verify { daily: true, repair: true } };
    let task = begin(&mut cluster, verification.into());
    assert_eq!(vault(&cluster).overdue_maintenance(Timestamp(cluster.now)), []);
    cluster.now += 2 * DAY;
    assert_eq!(vault(&cluster).overdue_maintenance(Timestamp(cluster.now)), [Maintenance::Prune]);
    cluster.ok(end(
        &task,
        BackupOutcome::Verified { stored_bytes: 0, damage: Default::default(), summary: String::new() },
    ));
    cluster.ok(BackupCommand::Begin { repository: name("vault"), work: Work::SaveCluster }.into());
    assert_eq!(due_maintenance(&cluster.world, &vault(&cluster), Timestamp(cluster.now)), Some(Work::Prune));
}

#[test]
fn object_locks_are_extended_although_a_verification_is_always_due() {
    let mut c = with_repository();
    let spec =
        RepositorySpec { location: "https://s3.example.org/bucket".into(), ..RepositorySpec::default() };
    let secrets = Sealed::default();
    c.ok(BackupCommand::UpdateRepository { name: name("vault"), spec, secrets, expected_revision: 0 }.into());
    c.now += 2 * DAY;
    c.ok(start(Work::SaveCluster));
    assert_eq!(next_maintenance(&c), Some(Work::ExtendLocks));
    c.ok(start(Work::ExtendLocks));
    assert_eq!(next_maintenance(&c), Some(VERIFY));
}

#[test]
fn object_locks_are_extended_during_other_long_tasks() {
    for work in [Work::Copy { from: name("offsite"), plan: None }, VERIFY, Work::Prune, Work::SaveCluster] {
        let mut c = with_offsite();
        let spec =
            RepositorySpec { location: "https://s3.example.org/bucket".into(), ..RepositorySpec::default() };
        let secrets = Sealed::default();
        c.ok(BackupCommand::UpdateRepository { name: name("vault"), spec, secrets, expected_revision: 0 }
            .into());
        c.ok(start(work.clone()));
        c.now += 8 * DAY;
        assert_eq!(next_maintenance(&c), Some(Work::ExtendLocks), "{work:?}");
        c.ok(start(Work::ExtendLocks));
        assert_eq!(next_maintenance(&c), Some(Work::SaveCluster), "{work:?}");
    }
}

#[test]
fn each_run_of_a_plan_has_three_attempts() {
    let mut c = with_plan();
    let is_due = |c: &Cluster, slot: u64| {
        let plan = &c.world.backup_plans[&name("nightly")];
        let slots = Slots { previous: Timestamp(0), last: Timestamp(slot) };
        let series = c.world.series_of_plan(c.vm("a").uid(), plan);
        plan.is_due(slots, &c.vm("a").meta, series, Timestamp(c.now))
    };
    for _ in 0..2 {
        let slot = c.now;
        for _ in 0..3 {
            assert!(is_due(&c, slot));
            let plan = Some(name("nightly"));
            let task = begin(
                &mut c,
                BackupCommand::BackUpVm { name: name("a"), repository: name("vault"), plan }.into(),
            );
            settle(&mut c, &task);
            c.ok(end(&task, BackupOutcome::Failed("why".into())));
            settle(&mut c, &task);
            c.now += HOUR;
        }
        assert!(!is_due(&c, slot));
        c.now += DAY;
    }
}

#[test]
fn two_plans_do_not_repeat_each_others_failed_tests() {
    let cluster = with_plan();
    let mut plan = BackupPlan::clone(&cluster.world.backup_plans[&name("nightly")]);
    plan.spec.test_days = 7;
    let series = |id: &str, time: u64| Series {
        repository: name("vault"),
        plan: Some(name(id)),
        good: Some(GoodBackup { id: id.to_owned(), time: Timestamp(time) }),
        attempted: Timestamp(time),
        attempts: 0,
        task: name("last"),
        missed_changes: false,
        expiry_error: String::new(),
        read_failures: 0,
    };
    let all = [series("older", HOUR), series("newer", 2 * HOUR)];
    let due_after_failure = |backup: &str| {
        let failed = RestoreTest {
            repository: name("vault"),
            backup: backup.to_owned(),
            time: Timestamp(3 * HOUR),
            verdict: Verdict::Failed,
            message: String::new(),
            screenshot_node: None,
        };
        all.each_ref().map(|series| plan.is_test_due(series, &all, Some(&failed), Timestamp(4 * HOUR)))
    };
    assert_eq!(due_after_failure("expired"), [true, true]);
    assert_eq!(due_after_failure("older"), [false, true]);
    assert_eq!(due_after_failure("newer"), [false, false]);
}
