//! Compares the answers that users got with the final state: everything that was acknowledged must be there, nothing
//! may have happened twice, and nothing that was refused may have happened.

use std::collections::BTreeMap;

use pvc_model::backup::Work;
use pvc_model::change::Collection;
use pvc_model::command::BackupCommand;
use pvc_model::task::{Subject, Task, TaskKind, TaskState};
use pvc_model::vm::Power;
use pvc_model::{Command, Name, Uid, World};
use raft_store::View;

use crate::invariants::{Invariant, Invariants};
use crate::simulated::cluster::clients::{CallState, Deed, mark, vm_of};

/// The final state, as shown by an up-to-date coordinator.
pub struct End<'a> {
    pub world: &'a World,
    pub view: &'a View,
}

pub fn check(deeds: &[Deed], end: &End<'_>, invariants: &Invariants) {
    for (number, deed) in deeds.iter().enumerate() {
        let own = end.world.tasks.values().filter(|task| task.actor == deed.actor);
        let tasks = own.filter(|task| is_asked_for(task, &deed.command)).count();
        if tasks > 1 {
            invariants.violated(Invariant::NothingTwice, format!("deed {number} has {tasks} tasks"));
        }
        match &deed.told {
            CallState::Done { .. } => acknowledged(number, deed, deeds, end, invariants),
            CallState::NotDone(_) | CallState::Rejected { sure: true, .. } => {
                if tasks > 0 || has_left_a_trace(number, deed, end) {
                    let detail = format!("deed {number} was not done, and is there: {deed:?}");
                    invariants.violated(Invariant::RefusedIsUndone, detail);
                }
            }
            CallState::Rejected { .. } | CallState::Unknown(_) | CallState::Waiting => {}
        }
    }
    power(deeds, end, invariants);
}

/// A task that moves many VMs starts a task for each of them with the same actor. Only the first one counts.
fn is_asked_for(task: &Task, command: &Command) -> bool {
    match command {
        Command::FlushNode { .. } | Command::ReadyNode { .. } | Command::BalanceCluster => {
            matches!(task.subject, Subject::Node { .. } | Subject::Cluster { .. })
        }
        Command::ShutDownCluster { .. }
        | Command::ClusterTest(_)
        | Command::NetworkChange(_)
        | Command::ResumeUpgrade { .. }
        | Command::CancelUpgrade => {
            matches!(task.subject, Subject::Cluster { .. })
        }
        // Each node comes back from a cancelled shutdown.
        Command::CancelTask { .. } => !matches!(task.kind, TaskKind::NodeReady { .. }),
        _ => true,
    }
}

fn has_left_a_trace(number: usize, deed: &Deed, end: &End<'_>) -> bool {
    end.view.outcome(&deed.request_id).is_some()
        || end.world.vms.values().any(|vm| vm.spec.notes.contains_key(&mark(number)))
}

fn acknowledged(number: usize, deed: &Deed, deeds: &[Deed], end: &End<'_>, invariants: &Invariants) {
    let CallState::Done { revision, reply, vm } = &deed.told else { return };
    let lost =
        |what: String| invariants.violated(Invariant::NothingLost, format!("deed {number} {what}: {deed:?}"));
    let said = reply.as_ref().map(ToString::to_string).unwrap_or_default();
    match end.view.outcome(&deed.request_id) {
        None if may_change_nothing(&deed.command) => {}
        None => lost("is not remembered".to_owned()),
        Some((at, answer)) if at != *revision || answer != said.as_bytes() => {
            let detail = format!("deed {number} was done at {revision}, and again at {at}: {deed:?}");
            invariants.violated(Invariant::NothingTwice, detail);
        }
        Some(_) => {}
    }
    let task = reply.as_ref().filter(|reply| reply.collection == Collection::Tasks);
    // A cancellation may name the run of a plan, which the next run replaces.
    let has_begun_task = !matches!(deed.command, Command::CancelTask { .. });
    if has_begun_task && task.is_some_and(|task| !end.world.tasks.contains_key(&task.name)) {
        lost("has no task".to_owned());
    }
    let Some(uid) = *vm else { return };
    let mut later_tasks =
        end.world.tasks.values().filter(|task| task.subject.uid() == uid && task.meta.revision >= *revision);
    match end.world.vm_by_uid(uid) {
        None if may_be_deleted(uid, deeds) || later_tasks.any(|task| is_temporary(task)) => {}
        // It restores the notes too.
        Some(_) if later_tasks.any(|task| is_rollback(task)) => {}
        None => lost(format!("concerns VM {uid}, which is gone, and nobody deleted it")),
        Some(vm) => {
            if let Command::UpdateVm { patch, .. } = &deed.command
                && patch.set_notes.keys().any(|key| !vm.spec.notes.contains_key(key))
            {
                lost("has left no mark".to_owned());
            }
        }
    }
}

/// Whether the task has removed the VM that it has made.
fn is_temporary(task: &Task) -> bool {
    let is_test = task.kind.backup().is_some_and(|job| job.work.test().is_some());
    is_test
        || matches!(task.kind, TaskKind::ImageBuild { .. })
        || task.kind.creates_vm() && task.state != TaskState::Succeeded
}

fn is_restore(task: &Task) -> bool {
    task.kind.backup().is_some_and(|job| matches!(job.work, Work::Restore { .. }))
}

fn is_rollback(task: &Task) -> bool {
    matches!(task.kind, TaskKind::VmRollBack { .. } | TaskKind::VmRollBackAndStart { .. }) || is_restore(task)
}

/// Whether the task has decided the VM's power. A migration that has lost the guest with its local disks leaves it off.
fn overrules_power(task: &Task) -> bool {
    is_restore(task) || task.state == TaskState::Failed && task.message.contains("and stays off")
}

/// Whether a command may succeed without a change, because everything was already as requested.
fn may_change_nothing(command: &Command) -> bool {
    match command {
        Command::UpdateNode { .. } | Command::FenceNode { .. } => true,
        // Someone else may have requested the same already.
        Command::FlushNode { .. } | Command::ReadyNode { .. } | Command::BalanceCluster => true,
        Command::ShutDownCluster { .. } | Command::FinishExport { .. } => true,
        Command::OrderPower { .. } | Command::ResumeUpgrade { .. } => true,
        Command::Arm | Command::Disarm { .. } | Command::HandOverPrimary { .. } => true,
        Command::Backup(command) => matches!(**command, BackupCommand::RunPlan { .. }),
        Command::UpdateVm { patch, .. } => patch.set_notes.is_empty(),
        _ => false,
    }
}

/// Whether anyone has requested the deletion of a VM that had one of this VM's names.
fn may_be_deleted(uid: Uid, deeds: &[Deed]) -> bool {
    let named = |deed: &Deed| matches!(deed.told, CallState::Done { vm: Some(vm), .. } if vm == uid);
    let mut names: Vec<&Name> =
        deeds.iter().filter(|deed| named(deed)).filter_map(|deed| vm_of(&deed.command)).collect();
    let renamed = deeds.iter().filter_map(|deed| match (&deed.command, &deed.told) {
        (_, CallState::Rejected { sure: true, .. } | CallState::NotDone(_)) => None,
        (Command::RenameVm { name, new_name, .. }, _) => Some((name, new_name)),
        _ => None,
    });
    let renamed: Vec<_> = renamed.collect();
    // As many rounds as renames are enough to follow every chain of renames. A wrong extra name only makes the check
    // less strict.
    for _ in 0..renamed.len() {
        let further: Vec<_> =
            renamed.iter().filter(|(old, _)| names.contains(old)).map(|(_, new)| *new).collect();
        names.extend(further);
    }
    deeds.iter().any(|deed| {
        let refused = matches!(deed.told, CallState::Rejected { sure: true, .. } | CallState::NotDone(_));
        matches!(&deed.command, Command::DeleteVm { name, .. } | Command::DeleteVmAndAllVolumes { name, .. } if names.contains(&name)) && !refused
    })
}

/// The last acknowledged power command must determine a VM's desired power state.
fn power(deeds: &[Deed], end: &End<'_>, invariants: &Invariants) {
    let mut last: BTreeMap<Uid, (u64, usize, Power)> = BTreeMap::new();
    let mut unclear: Vec<&Name> = Vec::new();
    let mut anything_cancelled = false;
    for (number, deed) in deeds.iter().enumerate() {
        let Some(wanted) = power_wanted(&deed.command) else {
            anything_cancelled |= matches!(deed.command, Command::CancelTask { .. });
            // It powers the VM off, and starts it only if the rollback succeeds.
            if let Command::RollBackAndStartVm { vm, .. } = &deed.command {
                unclear.push(vm);
            }
            continue;
        };
        match &deed.told {
            CallState::Done { revision, vm: Some(uid), .. } => {
                let known = last.entry(*uid).or_insert((*revision, number, wanted));
                if (*revision, number) > (known.0, known.1) {
                    *known = (*revision, number, wanted);
                }
            }
            CallState::Unknown(_) | CallState::Waiting | CallState::Rejected { sure: false, .. } => {
                unclear.extend(vm_of(&deed.command));
            }
            CallState::Done { .. } | CallState::Rejected { .. } | CallState::NotDone(_) => {}
        }
    }
    // Cancelling a task also cancels its power command, so the last command is no longer the valid one.
    if anything_cancelled {
        return;
    }
    for (uid, (revision, number, wanted)) in last {
        let Some(vm) = end.world.vm_by_uid(uid) else { continue };
        // Two commands in the same log entry have the same revision, so their order is unknown.
        let alone = deeds.iter().filter(|deed| {
            matches!(deed.told, CallState::Done { revision: r, vm: Some(u), .. } if r == revision && u == uid)
                && power_wanted(&deed.command).is_some()
        });
        let stopped_while_disabled = wanted == Power::Off && vm.desired == Power::Disabled;
        let is_overruled =
            end.world.tasks.values().any(|task| {
                task.subject.uid() == uid && task.meta.revision >= revision && overrules_power(task)
            });
        if alone.count() == 1
            && !is_overruled
            && vm.desired != wanted
            && !stopped_while_disabled
            && !unclear.contains(&&vm.meta.name)
        {
            let detail =
                format!("vm {} is to be {:?}, deed {number} said {wanted:?}", vm.meta.name, vm.desired);
            invariants.violated(Invariant::NothingLost, detail);
        }
    }
}

fn power_wanted(command: &Command) -> Option<Power> {
    match command {
        Command::StartVm { .. } | Command::RestartVm { .. } => Some(Power::On),
        Command::ShutdownVm { .. } | Command::StopVm { .. } => Some(Power::Off),
        Command::DisableVm { .. } => Some(Power::Disabled),
        _ => None,
    }
}
