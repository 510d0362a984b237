//! Starts the backups and the maintenance that are due, and keeps the faults of backups up to date. The rules are in
//! `pvc_model::backup::schedule`.

use std::time::Duration;

use async_trait::async_trait;
use pvc_model::backup::schedule::due_commands;
use pvc_model::change::Collection;
use pvc_model::{Command, World};
use tokio::time::Instant;

use super::{faults, slots};
use crate::core::controllers::{ACTOR, Controller, Outcome, outcome_of};
use crate::services::shared::Shared;

const TICK: Duration = Duration::from_secs(5);

pub(in crate::services) struct BackupSchedule {
    shared: Shared,
    /// None: the next wake-up makes a pass.
    last: Option<Pass>,
}

struct Pass {
    began: Instant,
    inputs: Inputs,
}

/// A pass looks at all VMs, so other tasks than those of backups don't cause one.
#[derive(PartialEq)]
struct Inputs {
    revisions: u64,
    tasks: usize,
}

impl Inputs {
    fn of(world: &World) -> Self {
        let repositories = world.repositories.values().map(|repository| repository.meta.revision);
        let plans = world.backup_plans.values().map(|plan| plan.meta.revision);
        Inputs { revisions: repositories.chain(plans).sum(), tasks: world.backup_tasks().count() }
    }
}

impl BackupSchedule {
    pub fn new(shared: Shared) -> Self {
        BackupSchedule { shared, last: None }
    }

    fn commands(&self, world: &World) -> Vec<Command> {
        let now = self.shared.wall_now();
        let changes = |command: &Command| {
            self.shared.core.check(world, command, ACTOR).is_ok_and(|changes| !changes.is_empty())
        };
        let plans = slots::of_all(world, now);
        let mut commands = due_commands(world, &plans, now, changes);
        commands.extend(faults::commands(world, &plans, now));
        commands
    }
}

#[async_trait]
impl Controller for BackupSchedule {
    const NAME: &'static str = "backup-schedule";
    const READS: &'static [Collection] =
        &[Collection::Tasks, Collection::Repositories, Collection::BackupPlans];
    const COOLDOWN: Duration = Duration::from_millis(200);

    async fn reconcile(&mut self) -> Outcome {
        let world = self.shared.core.world();
        let pass = Pass { began: Instant::now(), inputs: Inputs::of(&world) };
        if self.last.as_ref().is_some_and(|last| last.inputs == pass.inputs && last.began.elapsed() < TICK) {
            return Outcome::Settled;
        }
        let mut results = Vec::new();
        for command in self.commands(&world) {
            results.push(self.shared.core.submit(command, ACTOR, None).await);
        }
        self.last = results.iter().all(Result::is_ok).then_some(pass);
        outcome_of(results)
    }

    fn timer(&self) -> Option<Duration> {
        Some(self.last.as_ref().map_or(TICK, |last| TICK.saturating_sub(last.began.elapsed())))
    }
}
