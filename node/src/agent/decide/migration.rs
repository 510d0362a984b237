//! Decides what the source and the target of a live migration do and report.

use std::time::Duration;

use pvc_model::command::{MigrationEvent, MigrationReport};
use pvc_model::vm::{Migration, MigrationPhase, Placement, Power};
use pvc_model::{Name, Vm};

use super::{Action, BRIDGE_LOOK, DecisionInput, Verdict, bridge_wait};
use crate::agent::memory::{Doing, Receiving, Sending, VmMemory};
use crate::hypervisor::{GuestState, MigrationOrder, Stamp};

/// The source reports first that a guest has arrived, because it knows the cost of the migration. If it reports nothing
/// for this time, the target does.
const SOURCE_FIRST: Duration = Duration::from_secs(1);
/// libvirt has this time to resume a guest whose migration has failed. It can't while the target's QEMU locks the disks.
const RESUME_TIMEOUT: Duration = Duration::from_secs(10);
/// If the source no longer has the guest, a guest that is still incoming here after this time will never run: only the
/// source's hypervisor could let it continue. The hypervisor here would notice that by itself only 15 seconds later.
const ORPHANED_AFTER: Duration = Duration::from_secs(1);

/// The VM is placed here, and its memory is being transferred to another node.
pub(super) fn send(
    vm: &Vm,
    placement: &Placement,
    migration: &Migration,
    input: &DecisionInput<'_>,
    memory: &mut VmMemory,
) -> Verdict {
    let task = &migration.task;
    let mut verdict = Verdict::nothing();
    let sending = memory.sending_of(task).cloned();
    let word = |event, error: &str| Some(word(task, event, "", error));
    match (input.guest, sending) {
        (_, Some(Sending::Arrived(cost))) => {
            verdict.word = word(MigrationEvent::Arrived, "").map(|word| MigrationReport { cost, ..word });
        }
        // The guest is blocked, so a cancellation would hang too.
        (Some(_), _) if vm.release && vm.waits.is_some() => verdict.action = Action::PowerOff,
        // A user has stopped the VM, because its migration hangs.
        (Some(_), _) if migration.cancel && vm.desired != Power::On && vm.off_grace_seconds == 0 => {
            verdict.action = Action::PowerOff
        }
        (Some(_), Some(Sending::UnderWay)) if migration.cancel => verdict.action = Action::CancelMigration,
        (_, Some(Sending::UnderWay)) => {}
        // A restart began before the transfer. Its guest would be sent after the leader has given the migration up.
        (None, _) if memory.doing == Some(Doing::Start) => {}
        (None, _) => verdict.word = word(MigrationEvent::Absent, ""),
        (Some(guest), _) if guest.outgoing && migration.cancel => verdict.action = Action::CancelMigration,
        (Some(guest), None) if guest.outgoing => {
            verdict.action = Action::WatchMigration { task: task.clone() }
        }
        // The daemon has lost track of the migration. The hypervisors continue by themselves.
        (Some(guest), _) if guest.outgoing => {}
        // A new daemon can't tell the direction while QEMU is busy with the last step.
        (Some(guest), _) if guest.incoming => {}
        // The guest may have run at the target, so this memory may not fit the disks any more.
        (Some(guest), _)
            if guest.state == GuestState::PausedByMigration && !memory.was_left_paused_before =>
        {
            if input.now >= memory.left_paused_at(task, input.now) + RESUME_TIMEOUT {
                verdict.action = Action::PowerOff;
            }
        }
        (Some(_), Some(Sending::Failed(why) | Sending::Unknown(why))) => {
            verdict.word = word(MigrationEvent::Failed, &why);
        }
        (Some(_), None) if migration.cancel => verdict.word = word(MigrationEvent::Failed, "cancelled"),
        (Some(guest), None) if input.lease_valid => {
            let order = MigrationOrder {
                target_address: migration.target_address.clone(),
                max_downtime_ms: vm.spec.migration_max_downtime_ms,
                data_address: migration.data_address,
                bandwidth_mib: migration.bandwidth_mib.into(),
                auto_converge: true,
                // The pools are asked for them when the migration begins.
                disks: Vec::new(),
                ceph: None,
                stamp: Stamp { epoch: placement.epoch + 1, ..guest.stamp },
            };
            verdict.action = Action::Migrate { task: task.clone(), order };
        }
        (Some(_), None) => {}
    }
    verdict.requeue_at = Some(input.now + Duration::from_secs(1));
    verdict
}

/// The VM is migrating to this node, or is about to.
pub(super) fn receive(
    placement: &Placement,
    migration: &Migration,
    input: &DecisionInput<'_>,
    memory: &mut VmMemory,
) -> Verdict {
    let task = &migration.task;
    let mut verdict = Verdict { requeue_at: Some(input.now + Duration::from_secs(1)), ..Verdict::nothing() };
    match migration.phase {
        MigrationPhase::Preparing => match input.guest {
            // The transfer has already begun: the source learned that this node is ready before this node's view showed
            // it.
            Some(guest) if guest.incoming && memory.receiving_of(task) == Some(&Receiving::Ready) => {}
            // Left over from an earlier attempt, which never ran, or from an older placement.
            Some(guest) if guest.incoming || guest.stamp.epoch < placement.epoch => {
                verdict.action = Action::PowerOff;
            }
            Some(_) => {}
            None if !input.lease_valid => {}
            None => match memory.receiving_of(task) {
                None => match bridge_wait(input, memory) {
                    None => verdict.action = Action::CheckReceiving { task: task.clone() },
                    Some(wait) if wait.being_made => verdict.requeue_at = Some(input.now + BRIDGE_LOOK),
                    Some(wait) => {
                        verdict.word = Some(word(task, MigrationEvent::Failed, "", &wait.why));
                    }
                },
                Some(Receiving::Ready) => {
                    verdict.word = Some(word(task, MigrationEvent::Ready, input.migration_address, ""));
                }
                Some(Receiving::Refused(why)) => {
                    verdict.word = Some(word(task, MigrationEvent::Failed, "", why))
                }
            },
        },
        MigrationPhase::Transferring => match input.guest {
            Some(guest) if !guest.incoming && guest.stamp.epoch > placement.epoch => {
                let source_until = memory.arrived_at(task, input.now) + SOURCE_FIRST;
                if input.now >= source_until {
                    verdict.word = Some(word(task, MigrationEvent::Arrived, "", ""));
                } else {
                    verdict.requeue_at = Some(source_until);
                }
            }
            // The source's libvirt waits for it without a limit, also after a failure or a cancellation. It has never run.
            Some(guest) if guest.incoming && input.is_hung => verdict.action = Action::PowerOff,
            Some(guest) if guest.incoming && migration.source_absent => {
                let ends = memory.orphaned_at(task, input.now) + ORPHANED_AFTER;
                if input.now >= ends {
                    verdict.action = Action::PowerOff;
                } else {
                    verdict.requeue_at = Some(ends);
                }
            }
            // Only the source can end the migration safely, so the leader is asked.
            Some(guest) if guest.incoming && !migration.copies.is_empty() && !migration.cancel => {
                match memory.receiving_of(task) {
                    Some(Receiving::Refused(why)) => {
                        verdict.word = Some(word(task, MigrationEvent::Failed, "", why));
                    }
                    Some(Receiving::Ready) | None => {
                        verdict.action = Action::CheckRoom { task: task.clone() }
                    }
                }
            }
            Some(_) => {}
            None if migration.source_absent => {
                verdict.word = Some(word(task, MigrationEvent::Absent, "", ""))
            }
            None => {}
        },
    }
    verdict
}

fn word(task: &Name, event: MigrationEvent, address: &str, error: &str) -> MigrationReport {
    MigrationReport {
        task: task.clone(),
        event,
        address: address.to_string(),
        error: error.to_string(),
        cost: String::new(),
    }
}
