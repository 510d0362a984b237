//! Hosts, clients and controllers that do at once, and without a failure, what the cluster wants of them.

use crate::backup::{RestoreMode, Verdict, Work};
use crate::bmc::Sealed;
use crate::command::Command::*;
use crate::command::{
    BackupCommand, BackupOutcome, BalancePlan, GuestFacts, MigrationEvent, RestoredVm, VmReport,
    VolumeReport, backed_up,
};
use crate::disk_move::{DiskMovePhase, DiskMoveReport};
use crate::task::TaskKind;
use crate::testing::{Cluster, stored};
use crate::vm::{CloudInitResult, Migration, MigrationPhase, Observed, ObservedPhase};
use crate::volume::{RollBackPhase, VolumePhase};
use crate::{Command, Name, Task, Vm, Volume, World};

use super::operations::{MIB, spec_of};

/// Lets the next thing happen. False: everything waits.
pub fn act(cluster: &mut Cluster) -> bool {
    let world = cluster.world.clone();
    cluster.now += 1;
    let mut tasks: Vec<_> = world.running_tasks().collect();
    tasks.sort_by_key(|task| task.started);
    let advance = |task: &&std::sync::Arc<Task>| AdvanceTask { name: task.meta.name.clone() };
    let assign = |volume: &std::sync::Arc<Volume>| AssignVolumeWorker { name: volume.meta.name.clone() };
    let leader = tasks.iter().map(advance).chain(world.busy_volumes().map(assign)).chain([Recover]);
    let guests = world.vms.values().filter_map(|vm| guest(&world, vm));
    let volumes = world.busy_volumes().filter_map(|volume| worker(&world, volume));
    let jobs = tasks.iter().filter_map(|task| job(&world, task));
    let merge = |volume: &Volume| BackupCommand::Merge { volume: volume.meta.name.clone() }.into();
    let merges = world.overlays().map(|(volume, _)| merge(volume));
    let mut commands = leader.chain(guests).chain(volumes).chain(jobs).chain(merges);
    // Of a migration and a snapshot, the first must be able to end first.
    let mut migrations = world.vms.values().filter_map(|vm| migration(&world, vm));
    let mut has_changed = |command| cluster.run(command).is_ok_and(|count| count > 0);
    migrations.any(&mut has_changed) || commands.any(has_changed)
}

/// Starts the hosts again that have shut down. False: there is none.
pub fn power_on(cluster: &mut Cluster) -> bool {
    let world = cluster.world.clone();
    let leaving: Vec<_> = world.nodes.values().filter(|node| node.status.leaving.is_some()).collect();
    for node in leaving.iter().filter(|node| node.is_reachable()) {
        let session = node.status.session + 1;
        let facts = Some(node.status.facts.clone());
        cluster.ok(Report {
            node: node.meta.name.clone(),
            session,
            vms: Vec::new(),
            volumes: Vec::new(),
            facts,
        });
    }
    !leaving.is_empty()
}

fn is_alive(world: &World, node: &Name) -> bool {
    world.nodes[node].is_reachable()
}

fn report(world: &World, node: &Name, vms: Vec<VmReport>, volumes: Vec<VolumeReport>) -> Option<Command> {
    let session = world.nodes[node].status.session;
    is_alive(world, node).then(|| Report { node: node.clone(), session, vms, volumes, facts: None })
}

fn migration(world: &World, vm: &Vm) -> Option<Command> {
    let Migration { from, to, phase, cancel, task, source_absent, .. } = vm.migration.as_deref()?;
    let (node, event) = match phase {
        MigrationPhase::Preparing => (to, MigrationEvent::Ready),
        MigrationPhase::Transferring if *source_absent => (to, MigrationEvent::Absent),
        MigrationPhase::Transferring if *cancel || !is_alive(world, to) => (from, MigrationEvent::Failed),
        MigrationPhase::Transferring => (from, MigrationEvent::Arrived),
    };
    let migration = Some(crate::command::MigrationReport {
        task: task.clone(),
        event,
        address: String::new(),
        error: String::new(),
        cost: String::new(),
    });
    report(world, node, vec![VmReport { migration, ..VmReport::new(vm.uid()) }], Vec::new())
}

fn guest(world: &World, vm: &Vm) -> Option<Command> {
    let placement = vm.placement.as_ref()?;
    let seen = vm.current_observation();
    let is_outdated = seen.is_some_and(|seen| seen.boot_generation < vm.boot_generation);
    let is_ready =
        |volume| world.volumes.get(volume).is_some_and(|disk| disk.status.phase == VolumePhase::Ready);
    let can_start = vm.spec.disks.iter().all(|disk| is_ready(&disk.volume)) && vm.disk_move.is_none();
    let phase = match seen.map(|seen| seen.phase) {
        Some(ObservedPhase::Running) if vm.should_run() && !is_outdated => ObservedPhase::Running,
        Some(ObservedPhase::Running) => ObservedPhase::ShuttingDown,
        _ if !vm.should_run() => ObservedPhase::Stopped,
        Some(ObservedPhase::Starting) => ObservedPhase::Running,
        _ if can_start => ObservedPhase::Starting,
        _ => ObservedPhase::Pending,
    };
    let is_old_guest = phase == ObservedPhase::ShuttingDown;
    let observed = Observed {
        node: placement.node.clone(),
        epoch: placement.epoch,
        phase,
        reason: String::new(),
        seen_intent: vm.intent,
        boot_generation: seen
            .filter(|_| is_old_guest)
            .map_or(vm.boot_generation, |seen| seen.boot_generation),
        spec_generation: vm.spec_generation,
        restarts: 0,
        start_refused: false,
        since: seen.map_or(crate::Timestamp(0), |seen| seen.since),
        removed_disks: vm.leaving_disks.iter().map(|disk| disk.removal).collect(),
        applied_devices: if phase == ObservedPhase::Running { vm.spec.devices_checksum() } else { 0 },
        defers_devices: false,
        paused: false,
        forced_off: false,
    };
    let mut vm_report = VmReport::new(vm.uid());
    let moving = vm.disk_move.as_ref().filter(|moving| moving.phase != DiskMovePhase::Preparing);
    if seen != Some(&observed) {
        vm_report.observed = Some(observed);
    } else if let Some(moving) = moving {
        let task = moving.task.clone();
        vm_report.disk_move = Some(DiskMoveReport { task, phase: moving.phase, error: String::new() });
    } else if vm.has_guest() && vm.cloud_init_result.is_none() {
        vm_report.facts =
            Some(GuestFacts { cloud_init: Some(CloudInitResult::Succeeded), ..GuestFacts::default() });
    } else {
        return None;
    }
    report(world, &placement.node, vec![vm_report], Vec::new())
}

fn worker(world: &World, volume: &Volume) -> Option<Command> {
    let node = volume.status.worker.as_ref()?;
    let mut status = volume.status.clone();
    let deleted = status.phase == VolumePhase::Deleting;
    let lost_guest = volume.copied_from().is_some_and(|uid| {
        !world.vm_by_uid(uid).is_some_and(|vm| vm.placed_on(node) && vm.has_guest() && vm.should_run())
    });
    status.phase = VolumePhase::Ready;
    status.size_bytes = volume.spec.size_bytes.max(MIB);
    status.reason = if lost_guest { "there is no guest".to_owned() } else { String::new() };
    status.snapshots.retain(|snapshot| !snapshot.deleting && (snapshot.ready || !lost_guest));
    status.snapshots.iter_mut().for_each(|snapshot| snapshot.ready = true);
    status.roll_back.iter_mut().for_each(|asked| asked.phase = RollBackPhase::Done);
    let done = VolumeReport { name: volume.meta.name.clone(), uid: volume.meta.uid, status, deleted };
    report(world, node, Vec::new(), vec![done])
}

/// What the leader or a client does for a task.
fn job(world: &World, task: &Task) -> Option<Command> {
    let name = task.meta.name.clone();
    let job = match &task.kind {
        TaskKind::VmExport { .. } => return Some(FinishExport { task: name }),
        TaskKind::ClusterBalance => {
            return Some(AdvanceBalance { task: name, plan: BalancePlan::of(world, task) });
        }
        kind => kind.backup()?,
    };
    let outcome = match (&job.work, task.stage) {
        (Work::Open, _) if !world.repositories.get(&job.repository)?.is_open() => {
            let id = job.repository.to_string();
            return Some(BackupCommand::Opened { task: name, id, secrets: Sealed::default() }.into());
        }
        (Work::Create { .. }, _) => {
            backed_up(world, task).ok()?;
            BackupOutcome::Stored(stored("cd"))
        }
        (Work::Restore { mode: RestoreMode::InPlace, .. }, Work::REPLACE_STAGE) => {
            let pool = &world.volumes_of_task(&name).next()?.spec.pool;
            let vm = Box::new(RestoredVm { spec: spec_of("a", pool), machine_type: String::new() });
            return Some(BackupCommand::Replace { task: name, vm }.into());
        }
        (Work::Restore { .. }, Work::CHECK_STAGE) => {
            BackupOutcome::Tested(Verdict::Passed, String::new(), None)
        }
        (Work::Restore { .. }, stage) if stage != Work::FIRMWARE_STAGE => return None,
        _ => BackupOutcome::Done(String::new()),
    };
    Some(BackupCommand::End { task: name, outcome }.into())
}
