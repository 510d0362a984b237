//! Combines the reports of the two nodes of a live migration into one result.
//!
//! ```text
//!            target READY                 source or target ARRIVED
//! Preparing ──────────────▶ Transferring ──────────────────────────▶ placed at the target
//!     │ target FAILED            │ source FAILED (guest runs on there)
//!     │ cancel, 60 s             │ both ABSENT (guest lost)
//!     │ guest ended              │
//!     ▼                          ▼
//!  placed at the source       placed at the source
//! ```
//! The VM changes its node only on ARRIVED. While Transferring neither side may start the guest, and the target's FAILED only makes the
//! source cancel.

use std::collections::BTreeSet;

use super::draft::Draft;
use super::placement::{place_on, remember_home, settle_home};
use super::storage::disk_copies;
use super::storage::disk_copies::Newest;
use crate::feature;
use crate::name::Name;
use crate::task::{TaskKind, TaskState};
use crate::vm::{DISK_ERROR, MigrationPhase, Observed, ObservedPhase, Power, Vm};

#[derive(Clone, Debug, PartialEq)]
pub struct MigrationReport {
    pub task: Name,
    pub event: MigrationEvent,
    /// Only with `Ready`: the address of the target's hypervisor.
    pub address: String,
    /// Only with `Failed`: the reason.
    pub error: String,
    /// Only with `Arrived` from the source: the cost of the migration, for users to read.
    pub cost: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MigrationEvent {
    /// From the target: it is ready to receive the guest.
    Ready,
    /// From the source: the hypervisor has confirmed that the guest has moved. From the target: the guest
    /// runs here.
    Arrived,
    /// From the source: the migration failed, and the guest continues to run here. From the target: it can't
    /// receive the guest.
    Failed,
    /// The guest is not on this node, and the node does not know what happened to it.
    Absent,
}

/// Handles a report of one node. Reports about another migration than the present one are ignored.
pub(super) fn report(draft: &mut Draft<'_>, vm: &Vm, node: &Name, report: &MigrationReport) {
    let Some(migration) = vm.migration.as_ref().filter(|m| m.task == report.task) else {
        return;
    };
    let (from_source, from_target) = (migration.from == *node, migration.to == *node);
    match (migration.phase, report.event) {
        // The target repeats this until it counts.
        (MigrationPhase::Preparing, MigrationEvent::Ready)
            if from_target && disk_copies::are_ready(draft, vm, migration) =>
        {
            let mut vm = vm.clone();
            let migration = vm.migration.as_mut().expect("checked above");
            migration.phase = MigrationPhase::Transferring;
            migration.target_address = report.address.clone();
            let settings = draft.world.settings();
            let address =
                |node| draft.world.nodes.get(node)?.address_in(Some(settings.host_networks.migration?));
            migration.data_address = address(&migration.from).and(address(&migration.to));
            migration.bandwidth_mib = settings.migration_bandwidth_mib;
            let task = migration.task.clone();
            vm.intent += 1;
            draft.put_vm(vm);
            draft.set_stage(&task, 1, "");
        }
        (MigrationPhase::Preparing, MigrationEvent::Failed) if from_target => {
            end_at_source(
                draft,
                vm,
                TaskState::Failed,
                &format!("node {node} can't take it: {}", report.error),
            );
        }
        (MigrationPhase::Transferring, MigrationEvent::Arrived) if from_source || from_target => {
            end_at_target(draft, vm, &report.cost);
        }
        (MigrationPhase::Transferring, MigrationEvent::Failed) if from_source => {
            let task = draft.world.tasks.get(&migration.task);
            let refused = task.filter(|task| migration.cancel && !task.cancel_requested);
            let state =
                if migration.cancel && refused.is_none() { TaskState::Cancelled } else { TaskState::Failed };
            let why = refused.map_or(&report.error, |task| &task.message).clone();
            let mut vm = vm.clone();
            if draft.world.level() >= feature::OUTDATED_TARGETS {
                outdate_target(&mut vm);
            }
            end_at_source(draft, &vm, state, &why);
        }
        // It has no room for the local disks. The guest may arrive nevertheless, if the switch has begun.
        (MigrationPhase::Transferring, MigrationEvent::Failed)
            if from_target && !migration.copies.is_empty() && !migration.cancel =>
        {
            abort_transfer(draft, vm);
            draft.set_stage(&migration.task, 1, &format!("node {node} can't take it: {}", report.error));
        }
        (MigrationPhase::Transferring, MigrationEvent::Absent) if from_source && !migration.source_absent => {
            let mut vm = vm.clone();
            vm.migration.as_mut().expect("checked above").source_absent = true;
            draft.put_vm(vm);
        }
        // The target's report counts only after the source's. As long as the guest still exists at the
        // source, it may yet arrive at the target.
        (MigrationPhase::Transferring, MigrationEvent::Absent) if from_target && migration.source_absent => {
            let why = if vm.desired == Power::On {
                "the VM was lost during the migration; it is started again"
            } else {
                "the VM was powered off during the migration"
            };
            end_at_source(draft, vm, TaskState::Failed, why);
        }
        // The report is late, or the node is not the one that decides this. It is ignored.
        (
            MigrationPhase::Preparing | MigrationPhase::Transferring,
            MigrationEvent::Ready | MigrationEvent::Arrived | MigrationEvent::Failed | MigrationEvent::Absent,
        ) => {}
    }
}

/// Tells the source to abort. Its report ends the migration.
pub(super) fn abort_transfer(draft: &mut Draft<'_>, vm: &Vm) {
    let mut vm = vm.clone();
    if let Some(migration) = vm.migration.as_mut() {
        migration.cancel = true;
    }
    vm.intent += 1;
    draft.put_vm(vm);
}

/// A migration that breaks in its last step can leave a second guest at the target, which has the next epoch. The source's
/// guest skips that epoch, so the target ends its own like any outdated one.
fn outdate_target(vm: &mut Vm) {
    let seen = vm.current_observation().cloned();
    let Some(placement) = &mut vm.placement else { return };
    placement.epoch += 2;
    if let Some(seen) = seen {
        vm.observed = Some(Observed { epoch: placement.epoch, ..seen });
    }
}

fn end_at_target(draft: &mut Draft<'_>, vm: &Vm, cost: &str) {
    let mut vm = vm.clone();
    let Some(migration) = vm.migration.take() else {
        return;
    };
    disk_copies::end(draft, &migration, Newest::Target);
    let before = vm.current_observation().cloned();
    place_on(&mut vm, &migration.to);
    let task = draft.world.tasks.get(&migration.task);
    let rebalanced = task.is_some_and(|task| matches!(task.kind, TaskKind::VmRebalance { .. }));
    if !migration.permanent && !rebalanced && vm.migrated_from.as_ref() != Some(&migration.to) {
        remember_home(&mut vm, &migration.from);
    }
    settle_home(&mut vm, &migration.to, migration.permanent);
    let epoch = vm.placement.as_ref().map_or(0, |p| p.epoch);
    let awaits_disk = before.as_ref().is_some_and(Observed::awaits_disk);
    vm.observed = Some(Observed {
        node: migration.to.clone(),
        epoch,
        phase: ObservedPhase::Running,
        reason: if awaits_disk { DISK_ERROR } else { "" }.to_owned(),
        // 0, because the target does not know the present intent yet. This observation must not prove that
        // the VM is off.
        seen_intent: 0,
        boot_generation: before.as_ref().map_or(vm.boot_generation, |o| o.boot_generation),
        spec_generation: before.as_ref().map_or(vm.spec_generation, |o| o.spec_generation),
        restarts: 0,
        applied_devices: before.as_ref().map_or(0, |seen| seen.applied_devices),
        defers_devices: before.as_ref().is_some_and(|seen| seen.defers_devices),
        paused: false,
        forced_off: false,
        since: before
            .filter(|seen| seen.phase == ObservedPhase::Running)
            .map_or(draft.context.now, |seen| seen.since),
        removed_disks: BTreeSet::new(),
        start_refused: false,
    });
    draft.put_vm(vm);
    draft.end_task(&migration.task, TaskState::Succeeded, cost);
}

/// Ends the migration. The guest stays at the source.
pub(super) fn end_at_source(draft: &mut Draft<'_>, vm: &Vm, state: TaskState, message: &str) {
    let mut vm = vm.clone();
    let Some(migration) = vm.migration.take() else {
        return;
    };
    vm.intent += 1;
    let is_fenced = draft.world.nodes.get(&migration.from).is_some_and(|node| node.is_fenced());
    let lost = migration.phase == MigrationPhase::Transferring && (migration.source_absent || is_fenced);
    disk_copies::end(draft, &migration, if lost { Newest::Unknown } else { Newest::Source });
    let mut message = message.to_owned();
    if lost && !migration.copies.is_empty() {
        let fate = if vm.desired == Power::On { "lost" } else { "powered off" };
        if vm.desired == Power::On {
            vm.desired = Power::Off;
        }
        message = format!(
            "the VM was {fate} while its disks were copied, and stays off. If it has already run on {}, the volumes moving-{}-* \
             have its last writes; otherwise remove them and start it",
            migration.to, migration.task
        );
    }
    draft.put_vm(vm);
    draft.end_task(&migration.task, state, message);
}
