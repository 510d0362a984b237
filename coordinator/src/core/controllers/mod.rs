//! The leader's controllers. They are level-triggered and have no inputs. Each one reads the world, acts
//! through commands like any other caller, and reports its result. A change of the world only wakes them.
//! They never call each other, and they don't retry after failures: the driver does that, with a jittered
//! back-off.
//!
//! They run while this coordinator leads and decides. When its leading term changes, they are stopped before
//! those of the next term start.

mod adoption;
mod alarms;
mod balance;
mod balancing;
mod blocked_vms;
mod bmc_checks;
mod capacity;
mod ceph;
mod ceph_move;
mod ceph_upgrade;
mod clocks;
mod consistency;
mod driver;
pub mod failures;
mod fencing;
mod findings;
mod guards;
mod incidents;
mod jobs;
mod levels;
mod liveness;
mod network_faults;
mod power_tasks;
mod primary;
mod prune;
mod recovery;
mod reports;
mod storage_faults;
mod tasks;
mod unreachable_nodes;
mod upgrade;
mod volumes;
mod voters;

use std::time::Duration;

use async_trait::async_trait;
use pvc_model::change::Collection;
use pvc_model::{Command, World};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::coordinator::Coordinator;
use super::error::SubmitError;
use super::leader::member_name;
use super::leader_context::LeaderContext;
pub(crate) use ceph::faults_beyond_health;
pub use driver::Drive;
pub(crate) use findings::{Finding, cluster_fault, fault_commands};
pub(crate) use jobs::{Blocker, Jobs};
pub(crate) use pvc_model::fault::named as fault_name;

/// The actor that is recorded for the controllers' commands.
pub const ACTOR: &str = pvc_model::context::CLUSTER_ACTOR;

/// The result of a pass.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Nothing had to be changed.
    Settled,
    /// Something was changed.
    Progressed,
    /// A change was necessary but failed, for this reason.
    Blocked(String),
}

#[async_trait]
pub trait Controller: Send + Sync {
    const NAME: &'static str;
    /// A change of these collections wakes the controller.
    const READS: &'static [Collection];
    /// All other controllers wait for this one after a recovery.
    const RECORDS_RECOVERY: bool = false;
    /// After a pass that found nothing to do, changes wake it only after this time. For passes that would cost too much at every commit.
    const COOLDOWN: Duration = Duration::ZERO;

    /// One pass: reads the world, acts and reports. The future is dropped before it completes when leadership
    /// is lost.
    async fn reconcile(&mut self) -> Outcome;

    /// When to run again if nothing changes. Asked after each pass.
    fn timer(&self) -> Option<Duration>;

    /// Resolves when the controller must run for a reason other than a change of the world.
    async fn woken(&self) {
        std::future::pending().await
    }
}

/// Runs the controllers that need only the core.
pub(super) async fn supervise(coordinator: Coordinator, stop: CancellationToken) {
    let start = || {
        arm_heartbeats(&coordinator);
        let here = Handle::current();
        let options = &coordinator.shared.options;
        let decisions = options.decisions.as_ref().unwrap_or(&here);
        let background = options.background.as_ref().unwrap_or(&here);
        let [liveness, fencing, recovery, tasks] = watch_over_nodes(&coordinator);
        let primary = driven(&coordinator, primary::Primary::new);
        let first = [
            (liveness, &here),
            (fencing, &here),
            (recovery, decisions),
            (tasks, background),
            (primary, &here),
        ];
        let others = housekeeping(&coordinator).into_iter().map(|drive| (drive, background));
        first.into_iter().chain(others).map(|(drive, runtime)| (drive, runtime.clone())).collect()
    };
    in_each_term(&coordinator, &stop, start).await;
}

/// Starts controllers, each on its runtime, at the beginning of each term in which this coordinator leads, and stops them at
/// its end.
pub(crate) async fn in_each_term(
    coordinator: &Coordinator,
    stop: &CancellationToken,
    start: impl Fn() -> Vec<(Drive, Handle)>,
) {
    let mut leading = coordinator.leadership();
    loop {
        let term = *leading.borrow_and_update();
        let running = TaskTracker::new();
        let over = stop.child_token();
        if term.is_some() {
            for (drive, runtime) in start() {
                running.spawn_on(over.clone().run_until_cancelled_owned(coordinator.held(drive)), &runtime);
            }
        }
        running.close();
        let ended = tokio::select! {
            () = stop.cancelled() => true,
            changed = leading.changed() => changed.is_err(),
        };
        over.cancel();
        running.wait().await;
        if ended {
            return;
        }
    }
}

fn arm_heartbeats(leader: &Coordinator) {
    leader.heartbeats().arm();
    // An older message is from a leader that has been replaced before.
    if let Some((id, silent_for)) = leader.store().last_followed()
        && silent_for < leader.grace()
        && let Some(node) = member_name(&leader.world(), id)
    {
        leader.heartbeats().succeed(node, silent_for);
    }
}

/// The safety-critical controllers, each with its driver: liveness, fencing, recovery of VMs, and tasks. The
/// caller must arm the heartbeats first when it begins to lead.
pub fn watch_over_nodes<S: LeaderContext>(leader: &S) -> [Drive; 4] {
    [
        driven(leader, liveness::Liveness::new),
        driven(leader, fencing::Fencing::new),
        driven(leader, recovery::Recovery::new),
        driven(leader, tasks::Tasks::new),
    ]
}

fn housekeeping(leader: &Coordinator) -> Vec<Drive> {
    vec![
        driven(leader, guards::Guards::new),
        driven(leader, clocks::Clocks::new),
        driven(leader, volumes::Volumes),
        driven(leader, prune::Prune::new),
        driven(leader, reports::Reports),
        driven(leader, alarms::Alarms::new),
        driven(leader, voters::Voters::new),
        driven(leader, failures::Failures::new),
        driven(leader, blocked_vms::BlockedVms::new),
        driven(leader, consistency::Consistency),
        driven(leader, incidents::Incidents),
        driven(leader, network_faults::NetworkFaults::new),
        driven(leader, storage_faults::StorageFaults::new),
        driven(leader, ceph::CephCare::new),
        driven(leader, levels::Levels::new),
        driven(leader, bmc_checks::BmcChecks::new),
        driven(leader, power_tasks::PowerTasks::new),
        driven(leader, capacity::Capacity::new),
        driven(leader, balance::Balance::new),
        driven(leader, balancing::Balancing::new),
        driven(leader, adoption::Adoption::new),
        driven(leader, upgrade::Upgrades::new),
    ]
}

fn driven<S: LeaderContext, C: Controller + 'static>(leader: &S, new: fn(S) -> C) -> Drive {
    drive(leader, new(leader.clone()))
}

pub(crate) fn drive<S: LeaderContext, C: Controller + 'static>(leader: &S, controller: C) -> Drive {
    Box::pin(driver::drive(leader.clone(), controller))
}

/// Whether the command must be submitted: it changes something, or is refused. A refusal then blocks the controller, and so is seen.
pub(crate) fn is_due(leader: &impl LeaderContext, world: &World, command: &Command) -> bool {
    !leader.check(world, command, ACTOR).is_ok_and(|changes| changes.is_empty())
}

/// Combines the results of a controller's commands. The first failure makes the outcome `Blocked`.
pub(crate) fn outcome_of(
    results: impl IntoIterator<Item = Result<super::commit_pipeline::Committed, SubmitError>>,
) -> Outcome {
    let mut outcome = Outcome::Settled;
    for result in results {
        match result {
            Ok(_) if outcome == Outcome::Settled => outcome = Outcome::Progressed,
            Ok(_) => {}
            Err(error) => return Outcome::Blocked(error.to_string()),
        }
    }
    outcome
}
