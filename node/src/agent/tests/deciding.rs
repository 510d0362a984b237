//! Decisions about one guest in situations that are hard to create from outside.

use std::time::Duration;

use pvc_model::command::Command::*;
use pvc_model::command::{MigrationEvent, VmReport};
use pvc_model::feature::{FORCED_OFF, OURS, RESUME_REQUESTS};
use pvc_model::node::NodeFacts;
use pvc_model::vm::{MigrationPhase, Observed, ObservedPhase, Placement};
use pvc_model::{Name, Timestamp, Vm};
use tokio::time::Instant;

use super::leader::Leader;
use super::{name, spec};
use crate::agent::changes::{Outcome, Wanted};
use crate::agent::decide::{Action, DecisionInput, Verdict, decide};
use crate::agent::memory::{Doing, Receiving, Sending, VmMemory};
use crate::hypervisor::{Guest, GuestState, Stamp};

/// A VM that runs on hv1. hv2 has been asked whether it can receive it.
fn on_its_way() -> (Vm, Name) {
    let leader = Leader::new();
    let ok = |command| leader.submit(command).map(drop).unwrap_or_else(|refused| panic!("{refused}"));
    for node in ["hv1", "hv2"] {
        leader.enrol(&name(node));
        let facts = Some(NodeFacts { cpus: 4, memory_mib: 4096, ..NodeFacts::default() });
        ok(Report { node: name(node), session: 1, vms: vec![], volumes: vec![], facts });
    }
    ok(CreateVm { name: name("a"), spec: spec() });
    ok(StartVm { name: name("a"), node: Some(name("hv1")) });
    let vm = leader.world().vms[&name("a")].clone();
    let seen = Observed {
        node: name("hv1"),
        epoch: 1,
        phase: ObservedPhase::Running,
        reason: String::new(),
        seen_intent: vm.intent,
        boot_generation: vm.boot_generation,
        spec_generation: vm.spec_generation,
        restarts: 0,
        since: Timestamp(0),
        removed_disks: Default::default(),
        applied_devices: 0,
        defers_devices: false,
        paused: false,
        forced_off: false,
        start_refused: false,
    };
    let report = VmReport { observed: Some(seen), ..VmReport::new(vm.uid()) };
    ok(Report { node: name("hv1"), session: 1, vms: vec![report], volumes: vec![], facts: None });
    ok(MigrateVm { name: name("a"), node: Some(name("hv2")), method: None });
    let vm = Vm::clone(&leader.world().vms[&name("a")]);
    let task = vm.migration.as_ref().expect("it is to move").task.clone();
    (vm, task)
}

fn guest(vm: &Vm, incoming: bool, epoch: u64) -> Guest {
    let stamp = Stamp { epoch, boot_generation: vm.boot_generation, spec_generation: vm.spec_generation };
    Guest {
        uid: vm.uid(),
        name: vm.meta.name.clone(),
        state: GuestState::Running,
        stamp,
        incoming,
        outgoing: false,
    }
}

/// What hv2 remembers of the migration.
fn knows(task: Name, receiving: Receiving) -> VmMemory {
    let mut memory = VmMemory::default();
    memory.receiving = Some((task, receiving));
    memory
}

/// What hv2 decides.
fn decided(vm: &Vm, guest: Option<&Guest>, memory: &mut VmMemory) -> Verdict {
    decided_by("hv2", vm, guest, memory)
}

fn decided_by(me: &str, vm: &Vm, guest: Option<&Guest>, memory: &mut VmMemory) -> Verdict {
    decide(vm, &input(&name(me), guest), memory)
}

fn input<'a>(me: &'a Name, guest: Option<&'a Guest>) -> DecisionInput<'a> {
    DecisionInput {
        me,
        now: Instant::now(),
        level: OURS.newest,
        lease_valid: true,
        lease_life: 1,
        guest,
        is_hung: false,
        is_in_snapshot: false,
        progress: String::new(),
        wanted: None,
        volumes_wait: String::new(),
        missing_bridge: None,
        starts_wait: "",
        guarded: false,
        ending: None,
        migration_address: "address-of-hv2",
    }
}

#[test]
fn the_target_watches_the_room_for_local_disks_until_the_guest_has_arrived() {
    let (mut vm, task) = on_its_way();
    let migration = vm.migration.as_mut().expect("it is on its way");
    migration.phase = MigrationPhase::Transferring;
    migration.copies.insert(name("root"), name("copy"));
    let incoming = guest(&vm, true, 2);
    let verdict = decided(&vm, Some(&incoming), &mut knows(task.clone(), Receiving::Ready));
    assert_eq!(verdict.action, Action::CheckRoom { task: task.clone() });

    let mut memory = knows(task, Receiving::Refused("no room".into()));
    let verdict = decided(&vm, Some(&incoming), &mut memory);
    assert_eq!(verdict.action, Action::Nothing, "it may be about to run");
    assert_eq!(verdict.word.map(|word| word.event), Some(MigrationEvent::Failed));
    assert!(decided(&vm, Some(&guest(&vm, false, 2)), &mut memory).word.is_none());
}

#[test]
fn the_source_reports_no_absence_while_it_restarts_the_guest() {
    let (mut vm, _) = on_its_way();
    vm.migration.as_mut().expect("it is on its way").phase = MigrationPhase::Transferring;
    let mut memory = VmMemory::default();
    for (doing, expected) in [(Some(Doing::Start), None), (None, Some(MigrationEvent::Absent))] {
        memory.doing = doing;
        assert_eq!(decided_by("hv1", &vm, None, &mut memory).word.map(|word| word.event), expected);
    }
}

#[test]
fn the_target_forgets_the_devices_that_the_guest_had_there_earlier() {
    let (vm, _) = on_its_way();
    let mut memory = VmMemory::default();
    memory.follow(&vm);
    memory.changes.started(Some(Wanted::default()));
    decided(&vm, None, &mut memory);
    assert!(!memory.changes.is_applied(&Wanted::default()));
}

#[test]
fn a_hung_guest_is_ended_while_it_is_received_but_not_after_its_arrival() {
    let (mut vm, task) = on_its_way();
    vm.migration.as_mut().expect("it is on its way").phase = MigrationPhase::Transferring;
    let target = name("hv2");
    let mut memory = knows(task, Receiving::Ready);
    for (is_incoming, expected) in [(true, Action::PowerOff), (false, Action::Nothing)] {
        let guest = guest(&vm, is_incoming, 2);
        let hung = DecisionInput { is_hung: true, ..input(&target, Some(&guest)) };
        assert_eq!(decide(&vm, &hung, &mut memory).action, expected);
    }
}

#[test]
fn a_guest_that_is_gone_when_the_lease_is_back_was_stopped_by_the_guard() {
    let (mut vm, _) = on_its_way();
    vm.migration = None;
    let node = name("hv1");
    let running = guest(&vm, false, 1);
    for (lease_life, crashes) in [(1, 1), (2, 0)] {
        let mut memory = VmMemory::default();
        decide(&vm, &DecisionInput { guarded: true, ..input(&node, Some(&running)) }, &mut memory);
        let gone = DecisionInput { guarded: true, lease_life, ..input(&node, None) };
        assert_eq!(decide(&vm, &gone, &mut memory).observed.expect("it is reported").restarts, crashes);
    }
}

#[test]
fn a_power_off_after_the_grace_period_is_reported_until_the_next_request() {
    let node = name("hv1");
    for (seconds, level, expected) in
        [(29, FORCED_OFF, false), (31, FORCED_OFF, true), (31, FORCED_OFF - 1, false)]
    {
        let (mut vm, _) = on_its_way();
        let running = guest(&vm, false, 1);
        vm.migration = None;
        vm.desired = pvc_model::vm::Power::Off;
        vm.off_grace_seconds = 30;
        let mut memory = VmMemory::default();
        let first = input(&node, Some(&running));
        decide(&vm, &first, &mut memory);
        let now = first.now + Duration::from_secs(seconds);
        decide(&vm, &DecisionInput { now, ..input(&node, Some(&running)) }, &mut memory);
        let gone = DecisionInput { now, level, ..input(&node, None) };
        let seen = decide(&vm, &gone, &mut memory).observed.expect("it is reported");
        assert_eq!(seen.forced_off, expected);

        vm.observed = Some(seen);
        let after_restart = decide(&vm, &gone, &mut VmMemory::default());
        assert_eq!(after_restart.observed, vm.observed);
        vm.intent += 1;
        assert!(!decide(&vm, &gone, &mut memory).observed.expect("it is reported").forced_off);
    }
}

#[test]
fn a_guest_on_its_way_hither_is_left_alone_once_the_target_has_said_that_it_is_ready() {
    let (vm, task) = on_its_way();
    let incoming = guest(&vm, true, 2);
    let mut ready = knows(task, Receiving::Ready);
    let first = decided(&vm, None, &mut ready);
    assert_eq!(first.word.map(|word| word.event), Some(MigrationEvent::Ready));
    // The source may begin the transfer before this node learns that its answer has arrived.
    assert_eq!(decided(&vm, Some(&incoming), &mut ready).action, Action::Nothing);
}

/// If the source has died, the target's hypervisor would wait for it for 15 seconds, and keep the guest that long.
#[tokio::test(start_paused = true)]
async fn a_guest_whose_source_has_died_on_the_way_is_given_up_soon() {
    let (mut vm, task) = on_its_way();
    let incoming = guest(&vm, true, 2);
    let mut memory = knows(task, Receiving::Ready);
    let migration = vm.migration.as_mut().expect("it is on its way");
    migration.phase = MigrationPhase::Transferring;
    assert_eq!(decided(&vm, Some(&incoming), &mut memory).action, Action::Nothing);
    vm.migration.as_mut().expect("it is on its way").source_absent = true;
    let first = decided(&vm, Some(&incoming), &mut memory);
    assert_eq!(first.action, Action::Nothing, "it may be about to run");
    tokio::time::advance(Duration::from_secs(1)).await;
    assert_eq!(first.requeue_at, Some(Instant::now()));
    assert_eq!(decided(&vm, Some(&incoming), &mut memory).action, Action::PowerOff);
    let gone = decided(&vm, None, &mut memory);
    assert_eq!(gone.word.map(|word| word.event), Some(MigrationEvent::Absent));
    // A guest that has arrived continues to run.
    let arrived = guest(&vm, false, 2);
    assert_eq!(decided(&vm, Some(&arrived), &mut memory).action, Action::Nothing);
}

/// Until QEMU answers, a new daemon sees a guest in the last step of its migration as incoming.
#[test]
fn a_source_that_does_not_know_the_job_neither_sends_again_nor_reports_a_failure() {
    let (mut vm, _) = on_its_way();
    let paused = Guest { state: GuestState::Paused, ..guest(&vm, true, 1) };
    for cancel in [false, true] {
        let migration = vm.migration.as_mut().expect("it is on its way");
        migration.phase = MigrationPhase::Transferring;
        migration.cancel = cancel;
        let verdict = decided_by("hv1", &vm, Some(&paused), &mut VmMemory::default());
        assert_eq!(verdict.action, Action::Nothing);
        assert_eq!(verdict.word, None);
    }
}

/// Otherwise the agent would look at it again and again, without a pause.
#[tokio::test(start_paused = true)]
async fn a_guest_that_is_not_ready_for_its_disks_is_not_looked_at_all_the_time() {
    let (mut vm, _) = on_its_way();
    vm.migration = None;
    let mut ends = guest(&vm, false, 1);
    ends.state = GuestState::ShuttingDown;
    let mut memory = VmMemory::default();
    let refused = Outcome { problem: "the guest refuses".to_owned(), ..Outcome::default() };
    memory.changes.changed(Wanted::default(), refused, Instant::now());
    let later = decided_by("hv1", &vm, Some(&ends), &mut memory).requeue_at.expect("it is tried again");
    tokio::time::advance(later - Instant::now()).await;
    assert_eq!(decided_by("hv1", &vm, Some(&ends), &mut memory).requeue_at, None);
}

#[test]
fn what_an_earlier_try_has_left_goes_before_the_target_is_ready() {
    let (vm, task) = on_its_way();
    let incoming = guest(&vm, true, 2);
    assert_eq!(decided(&vm, Some(&incoming), &mut VmMemory::default()).action, Action::PowerOff);
    let mut memory = knows(name("00000000"), Receiving::Ready);
    assert_eq!(decided(&vm, Some(&incoming), &mut memory).action, Action::PowerOff, "of another migration");
    // A guest that runs here since an older placement must be ended, whether this node is ready or not.
    let mut ready = knows(task, Receiving::Ready);
    let old = guest(&vm, false, 0);
    assert_eq!(decided(&vm, Some(&old), &mut ready).action, Action::PowerOff);
}

/// libvirt resumes the source if the target's last answer is lost, although the guest runs there.
#[test]
fn a_guest_that_has_arrived_is_ended_if_its_migration_has_failed() {
    let (mut vm, _) = on_its_way();
    let arrived = guest(&vm, false, 2);
    let migration = vm.migration.take();
    let action = |vm: &Vm| decided(vm, Some(&arrived), &mut VmMemory::default()).action;
    assert_eq!(action(&vm), Action::Nothing, "the view is outdated, or the state was restored");
    vm.placement = Some(Placement { node: name("hv1"), epoch: 3 });
    assert_eq!(action(&vm), Action::PowerOff);
    vm.migration = migration;
    assert_eq!(action(&vm), Action::PowerOff, "before the next attempt");
}

#[test]
fn only_a_start_resumes_a_paused_guest_and_no_step_of_its_migration() {
    for level in [RESUME_REQUESTS - 1, RESUME_REQUESTS] {
        let (mut vm, _) = on_its_way();
        let paused = Guest { state: GuestState::Paused, ..guest(&vm, false, 1) };
        let mut memory = VmMemory::default();
        let migration = vm.migration.take();
        // Before it, during it, after its failure, and after a start.
        for (migration, is_resumed) in [(None, false), (migration, false), (None, false), (None, true)] {
            vm.migration = migration;
            vm.intent += 1;
            if is_resumed && level == RESUME_REQUESTS {
                vm.resume_intent = vm.intent;
            }
            decide(&vm, &DecisionInput { level, ..input(&name("hv1"), Some(&paused)) }, &mut memory);
            let again_at = memory.standing.expect("it is paused").again_at;
            assert_eq!(again_at < Instant::now() + Duration::from_secs(3600), is_resumed, "level {level}");
        }
    }
}

/// The target's locks keep the source from resuming, so the target has the only guest that is up to date.
#[tokio::test(start_paused = true)]
async fn a_source_that_was_not_resumed_waits_for_the_target_and_is_ended() {
    let (mut vm, task) = on_its_way();
    vm.migration.as_mut().expect("it is on its way").phase = MigrationPhase::Transferring;
    let paused = Guest { state: GuestState::PausedByMigration, ..guest(&vm, false, 1) };
    let mut restarted = VmMemory::default();
    let mut informed = VmMemory::default();
    informed.sending = Some((task, Sending::Failed("the connection is lost".to_owned())));
    for memory in [&mut restarted, &mut informed] {
        let verdict = decided_by("hv1", &vm, Some(&paused), memory);
        assert_eq!((verdict.action, verdict.word), (Action::Nothing, None));
        tokio::time::advance(Duration::from_secs(10)).await;
        let verdict = decided_by("hv1", &vm, Some(&paused), memory);
        assert_eq!((verdict.action, verdict.word), (Action::PowerOff, None));
    }
}

#[test]
fn a_source_that_its_migration_has_not_changed_is_sent_and_stays_after_a_failure() {
    for state in [GuestState::Running, GuestState::Paused, GuestState::PausedByMigration] {
        let (mut vm, task) = on_its_way();
        let source = Guest { state, ..guest(&vm, false, 1) };
        let mut memory = VmMemory::default();
        decided_by("hv1", &vm, Some(&source), &mut memory);
        vm.migration.as_mut().expect("it is on its way").phase = MigrationPhase::Transferring;
        assert!(matches!(decided_by("hv1", &vm, Some(&source), &mut memory).action, Action::Migrate { .. }));
        memory.sending = Some((task, Sending::Failed("the connection is lost".to_owned())));
        let word = decided_by("hv1", &vm, Some(&source), &mut memory).word;
        assert_eq!(word.map(|word| word.event), Some(MigrationEvent::Failed));
    }
}

#[test]
fn a_guest_whose_emulator_still_opens_its_disks_is_not_running() {
    let (mut vm, _) = on_its_way();
    vm.migration = None;
    let opening = Guest { state: GuestState::Starting, ..guest(&vm, false, 1) };
    let mut memory = VmMemory::default();
    let verdict = decided_by("hv1", &vm, Some(&opening), &mut memory);
    assert_eq!(verdict.action, Action::Nothing);
    assert_eq!(verdict.observed.map(|seen| seen.phase), Some(ObservedPhase::Starting));
    assert!(memory.trouble(Instant::now() + Duration::from_secs(60)).is_some(), "it becomes a fault");

    vm.desired = pvc_model::vm::Power::Off;
    vm.off_grace_seconds = 0;
    assert_eq!(decided_by("hv1", &vm, Some(&opening), &mut memory).action, Action::PowerOff);
}

/// libvirt does not tell the job of a guest that is starting, so the adapter of a new daemon reports it as incoming.
#[test]
fn a_new_daemon_lets_a_guest_finish_its_start() {
    let (mut vm, _) = on_its_way();
    vm.migration = None;
    let action = |state| {
        let unknown = Guest { state, ..guest(&vm, true, 1) };
        decided_by("hv1", &vm, Some(&unknown), &mut VmMemory::default()).action
    };
    assert_eq!(action(GuestState::Starting), Action::Nothing);
    assert_eq!(action(GuestState::PausedByMigration), Action::PowerOff);
}

/// libvirt's adapter reports this state from the first press of the button on, also if the guest ignores it.
#[test]
fn the_nics_of_a_guest_are_changed_after_its_power_button_was_pressed() {
    let (mut vm, _) = on_its_way();
    vm.migration = None;
    vm.desired = pvc_model::vm::Power::Off;
    vm.off_grace_seconds = 3600;
    let mut memory = VmMemory::default();
    let running = guest(&vm, false, 1);
    assert_eq!(decided_by("hv1", &vm, Some(&running), &mut memory).action, Action::PowerButton);
    let pressed = Guest { state: GuestState::ShuttingDown, ..running };
    assert_eq!(decided_by("hv1", &vm, Some(&pressed), &mut memory).action, Action::Nics);
}

#[tokio::test(start_paused = true)]
async fn a_migration_that_does_not_end_is_a_fault_and_a_stop_ends_its_source() {
    let (mut vm, task) = on_its_way();
    vm.migration.as_mut().expect("it is on its way").phase = MigrationPhase::Transferring;
    let me = name("hv1");
    let source = guest(&vm, false, 1);
    let mut memory = VmMemory::default();
    memory.sending = Some((task, Sending::UnderWay));
    for (progress, is_fault) in [("1", false), ("2", false), ("3", false), ("3", false), ("3", true)] {
        decide(
            &vm,
            &DecisionInput { progress: progress.to_owned(), ..input(&me, Some(&source)) },
            &mut memory,
        );
        assert_eq!(memory.trouble(Instant::now()).is_some(), is_fault);
        tokio::time::advance(Duration::from_secs(100)).await;
    }
    vm.migration.as_mut().expect("it is on its way").cancel = true;
    assert_eq!(decided_by("hv1", &vm, Some(&source), &mut memory).action, Action::CancelMigration);
    vm.desired = pvc_model::vm::Power::Off;
    vm.off_grace_seconds = 60;
    assert_eq!(decided_by("hv1", &vm, Some(&source), &mut memory).action, Action::CancelMigration);
    vm.off_grace_seconds = 0;
    assert_eq!(decided_by("hv1", &vm, Some(&source), &mut memory).action, Action::PowerOff);
}

#[test]
fn no_start_is_advised_for_a_guest_that_a_snapshot_has_paused() {
    let (mut vm, _) = on_its_way();
    vm.migration = None;
    let me = name("hv1");
    let paused = Guest { state: GuestState::Paused, ..guest(&vm, false, 1) };
    let mut memory = VmMemory::default();
    for is_in_snapshot in [true, false] {
        decide(&vm, &DecisionInput { is_in_snapshot, ..input(&me, Some(&paused)) }, &mut memory);
        let why = memory.trouble(Instant::now() + Duration::from_secs(60)).expect("a fault");
        assert_eq!(why.contains("pvc vm start"), !is_in_snapshot, "{why}");
    }
}
