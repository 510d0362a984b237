//! Balancing the cluster: a task that moves VMs to better places until no step is worth it. A plan looks at all VMs, so no
//! decision makes one: the leader sends it, and the decision checks each step.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::draft::Draft;
use super::pacing::{Slots, failed_since};
use super::relocate::begin;
use crate::change::{Changes, Collection};
use crate::context::Context;
use crate::name::{Name, Uid};
use crate::rejection::Rejection;
use crate::task::{Subject, Task, TaskKind, TaskState};
use crate::world::World;
use crate::written::counted;
use crate::{claim, plan};

/// How many moves one decision begins.
const MOVES_MAX: usize = 16;

/// The steps for a running balance. They may be out of date.
#[derive(Clone, Debug)]
pub struct BalancePlan {
    steps: Arc<[plan::Step]>,
    /// No move was running when it was made. Only such a plan can end the task.
    at_rest: bool,
}

impl BalancePlan {
    /// Leaves out VMs that the task has failed to move.
    pub fn of(world: &World, task: &Task) -> Self {
        let steps = plan::balance(world, &failed_since(world, task)).into();
        BalancePlan { steps, at_rest: Self::moving(world) == 0 }
    }

    /// Call this after each use: the plan's own moves have changed the cluster then.
    pub fn mark_used(&mut self) {
        self.at_rest = false;
    }

    /// The number of running moves.
    pub fn moving(world: &World) -> usize {
        world.running_moves().filter(|task| matches!(task.kind, TaskKind::VmRebalance { .. })).count()
    }

    /// The task that needs a plan now.
    pub fn task(world: &World) -> Option<&Arc<Task>> {
        let running = world.running_cluster_tasks().find(|task| task.kind == TaskKind::ClusterBalance);
        running.filter(|task| !task.cancel_requested && world.running_node_tasks().next().is_none())
    }
}

pub(super) fn balance(world: &World, context: &mut Context) -> Result<Changes, Rejection> {
    let running = world.running_tasks().find(|task| task.kind == TaskKind::ClusterBalance);
    if let Some(running) = running {
        // Balancing is already in progress. The caller gets the same task.
        let task = running.meta.name.clone();
        return Ok(Changes::new("").replying(crate::ObjectKey { collection: Collection::Tasks, name: task }));
    }
    if let Some(running) = world.running_node_tasks().next() {
        let task = &running.meta.name;
        let detail = format!("task {task} ({}) is running; maintenance comes first", running.title());
        return Err(Rejection::precondition("maintenance-first", "cluster", detail)
            .help(format!("pvc task watch {task}")));
    }
    let mut draft = Draft::new(world, "balance the cluster", context);
    let uid = world.cluster.as_ref().map_or(Uid::from_random(0), |cluster| cluster.meta.uid);
    let task = draft.start_task(TaskKind::ClusterBalance, Subject::Cluster { uid })?;
    Ok(draft.finish_replying(Collection::Tasks, &task))
}

/// The steps of the task that need no plan.
pub(super) fn step(draft: &mut Draft<'_>, task: &Task) {
    let name = &task.meta.name;
    if task.cancel_requested {
        let message =
            format!("{} will still be finished", counted(BalancePlan::moving(&draft.world), "running move"));
        draft.end_task(name, TaskState::Cancelled, message);
    } else if draft.world.running_node_tasks().next().is_some() {
        draft.set_stage(name, 0, "waits: maintenance comes first");
    }
}

/// Begins the steps of the plan that the present state allows.
pub(super) fn advance(world: &World, name: &Name, plan: &BalancePlan, context: &mut Context) -> Changes {
    let mut draft = Draft::new(world, "go on with the balancing of the cluster", context);
    let Some(task) = BalancePlan::task(world).filter(|task| task.meta.name == *name) else {
        return draft.finish();
    };
    let tired = failed_since(world, task);
    let mut slots = Slots::of(world);
    let (mut begun, mut left, mut refused) = (0, 0, None);
    let mut touched = BTreeSet::new();
    for step in plan.steps.iter().filter(|step| !tired.contains(&step.vm)) {
        let Some(vm) = world.vms.get(&step.vm) else { continue };
        // A VM's second step can only follow its first.
        let is_next =
            vm.placed_on(&step.from) && claim::is_free(world, &claim::idle(vm)) && touched.insert(&step.vm);
        if !is_next {
            continue;
        }
        left += 1;
        if begun == MOVES_MAX
            || !slots.free(&step.from, &step.to)
            || !plan::may_move(world, vm)
            || draft.is_full()
        {
            continue;
        }
        let method = vm.spec.migration_method;
        let kind = TaskKind::VmRebalance { to: step.to.clone(), method };
        match begin(&mut draft, vm, &step.to, method, false, kind) {
            Ok(_) => {
                slots.take(&step.from, &step.to);
                (begun, left) = (begun + 1, left - 1);
            }
            Err(why) => refused = refused.or(Some(format!("vm/{}: {}", step.vm, why.detail))),
        }
    }
    match (BalancePlan::moving(&draft.world), refused) {
        (0, _) if plan.at_rest && plan.steps.is_empty() => {
            let message = match tired.len() {
                0 => "no further move would improve the balance".to_string(),
                count => format!(
                    "{} could not be moved; no other move would improve the balance",
                    counted(count, "VM")
                ),
            };
            draft.end_task(name, TaskState::Succeeded, message);
        }
        (0, Some(why)) if plan.at_rest => {
            draft.end_task(name, TaskState::Failed, format!("the remaining moves are not allowed: {why}"));
        }
        (0, _) => {}
        (moving, _) => draft.set_stage(
            name,
            0,
            &format!("{} running, {} left", counted(moving, "move"), counted(left, "step")),
        ),
    }
    draft.finish()
}
