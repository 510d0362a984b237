//! Begins and ends tests of the cluster, and records their results. Each decision takes one step, so that any leader can continue.
//!
//! What must never happen here: a test runs beside an upgrade or a change of the hosts' networks; it ends before its VM and its
//! volume are gone, unless it says so.

mod fence;
mod record;
mod turn;

use super::cluster::{put_cluster, the_cluster};
use super::draft::Draft;
use super::rolling::{self, TURN_TIMEOUT_MS};
use super::storage::volume::{self, OnRemoval};
use super::vm::{define, power};
use crate::change::{Changes, Collection};
use crate::cluster_test::{ClusterTest, Findings, Outcome, Phase, Scope, Step};
use crate::context::Context;
use crate::feature;
use crate::name::Name;
use crate::rejection::Rejection;
use crate::task::{Subject, TaskKind, TaskState};
use crate::upgrade::Sight;
use crate::vm::{Power, VmSpec};
use crate::volume::{VolumePhase, VolumeSpec};
use crate::world::World;
use crate::written::{counted, listed};

#[derive(Clone, Debug)]
pub enum ClusterTestCommand {
    /// Without steps: the default ones. Without nodes: all.
    Begin(Scope),
    Advance(Box<Sight>),
    /// The leader's work for this task.
    Work {
        task: Name,
        work: TestWork,
    },
}

#[derive(Clone, Debug)]
pub enum TestWork {
    Record {
        node: Name,
        step: Step,
        findings: Findings,
    },
    /// The node under test has a bond with several ports, so its link failover can be tested.
    HasBonds(Name),
    CreateVolume(Box<VolumeSpec>),
    CreateVm(Box<VmSpec>),
    /// Takes the next step in the removal of both.
    CleanUp,
}

pub(super) fn decide(
    world: &World,
    command: &ClusterTestCommand,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    match command {
        ClusterTestCommand::Begin(scope) => begin(world, scope, context),
        ClusterTestCommand::Advance(sight) => Ok(advance(world, sight, context)),
        ClusterTestCommand::Work { task, work } => {
            let test = world.cluster_test().filter(|test| test.task == *task && !test.is_ending(world));
            let over = || Rejection::precondition("task-must-run", format!("task/{task}"), "it is ending");
            take(world, test.ok_or_else(over)?, work, context)
        }
    }
}

/// The steps and nodes that a request means.
pub fn test_scope(world: &World, asked: &Scope) -> Result<Scope, Rejection> {
    feature::refuse_below(world, feature::CLUSTER_TEST, "cluster", "a test of the cluster")?;
    asked.nodes.iter().try_for_each(|name| world.node(name).map(drop))?;
    if let Some(pool) = asked.pool.as_ref().filter(|pool| !world.pool_names().contains(pool)) {
        return Err(Rejection::precondition(
            "pool-must-exist",
            format!("pool/{pool}"),
            "there is no such pool",
        )
        .help("pvc storage pool list"));
    }
    let mut scope = asked.clone();
    if scope.steps.is_empty() {
        scope.steps = Step::DEFAULT.into();
    }
    if scope.nodes.is_empty() {
        scope.nodes = world.nodes.keys().cloned().collect();
    }
    Ok(scope)
}

fn begin(world: &World, asked: &Scope, context: &mut Context) -> Result<Changes, Rejection> {
    let scope = test_scope(world, asked)?;
    super::shutdown::refuse_during(world)?;
    rolling::refuse_beside_another(world)?;
    let mut draft = Draft::new(world, "test the cluster", context);
    let uid = the_cluster(&mut draft).meta.uid;
    let task = draft.start_task(TaskKind::ClusterTest, Subject::Cluster { uid })?;
    let since = draft.context.now;
    store(
        &mut draft,
        Some(ClusterTest { task: task.clone(), scope, turn: None, since, failure: String::new() }),
    );
    Ok(draft.finish_replying(Collection::Tasks, &task))
}

fn store(draft: &mut Draft<'_>, test: Option<ClusterTest>) {
    let mut cluster = the_cluster(draft);
    cluster.status.test = test.map(Box::new);
    put_cluster(draft, cluster);
}

fn take(
    world: &World,
    test: &ClusterTest,
    work: &TestWork,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    match work {
        TestWork::CreateVolume(spec) => volume::create(world, &test.scratch_name(), spec, context),
        TestWork::CreateVm(spec) => define::create(world, &test.scratch_name(), spec, None, context),
        TestWork::CleanUp => clean_up(world, test, context).unwrap_or_else(|| Ok(Changes::default())),
        TestWork::Record { node, step, findings } => {
            let mut draft = Draft::new(world, "", context);
            record::result(&mut draft, test, node, *step, findings.clone());
            Ok(draft.finish())
        }
        TestWork::HasBonds(node) => {
            let mut draft = Draft::new(world, format!("test the links of node/{node}"), context);
            let mut test = test.clone();
            if let Some(turn) =
                test.turn.as_mut().filter(|turn| turn.node == *node && turn.phase == Phase::Surveying)
            {
                turn.phase = Phase::Emptying;
                test.since = draft.context.now;
                store(&mut draft, Some(test));
            }
            Ok(draft.finish())
        }
    }
}

/// The next step in the removal of the test's VM and volume. None: both are gone.
fn clean_up(world: &World, test: &ClusterTest, context: &mut Context) -> Option<Result<Changes, Rejection>> {
    let name = &test.scratch_name();
    let wait = || Ok(Changes::default());
    if let Some(vm) = world.vms.get(name) {
        return Some(if vm.desired == Power::On {
            power::stop(world, name, context)
        } else if vm.deleting || vm.task.is_some() || !vm.is_proven_off() {
            wait()
        } else {
            define::delete(world, name, OnRemoval::Stay, 0, context)
        });
    }
    let status = &world.volumes.get(name)?.status;
    Some(match &status.task {
        _ if status.phase == VolumePhase::Deleting => wait(),
        Some(task) => {
            let mut draft = Draft::new(world, format!("give up volume/{name}"), context);
            draft.cancel_task(task);
            Ok(draft.finish())
        }
        None => volume::delete(world, name, 0, context),
    })
}

fn advance(world: &World, sight: &Sight, context: &mut Context) -> Changes {
    let Some(old) = world.cluster_test() else { return Changes::default() };
    let mut draft = Draft::new(world, "go on with the test of the cluster", context);
    let mut test = old.clone();
    test.turn.take_if(|turn| !world.nodes.contains_key(&turn.node));
    let step = test.step(world).filter(|_| !test.is_ending(world));
    let stage = world.tasks.get(&test.task).map_or(0, |task| task.stage);
    let message = match (test.turn.clone(), step) {
        (Some(turn), _) => draft.as_requester(&old.task, |draft| turn::take(draft, &mut test, turn, sight)),
        (None, Some(step)) if !step.empties_nodes() => {
            let due = test.nodes_due(world, step);
            draft.set_stage(&test.task, step.stage(), &format!("{} left", counted(due.len(), "node")));
            return draft.finish();
        }
        (None, _) => match (remove_scratch(&mut draft, &test), step) {
            (Some(message), _) => Some(message),
            (None, Some(_)) => Some(turn::choose(&mut draft, &mut test, sight)),
            (None, None) => {
                end(&mut draft, &test);
                return draft.finish();
            }
        },
    };
    let stage = if test.turn.is_some() { Step::Links.stage() } else { stage };
    if let Some(message) = message {
        draft.set_stage(&test.task, stage, &message);
    }
    if test != *old {
        store(&mut draft, Some(test));
    }
    draft.finish()
}

/// Returns what it waits for. None: nothing is left, or it has waited long enough.
fn remove_scratch(draft: &mut Draft<'_>, test: &ClusterTest) -> Option<String> {
    const MESSAGE: &str = "its VM and its volume are removed";
    let world = draft.world.clone();
    let task = world.tasks.get(&test.task).filter(|task| !task.is_over());
    // The task is not changed while it has this message.
    let waited = task.map_or(u64::MAX, |task| draft.context.now.millis_since(task.meta.updated));
    if waited > TURN_TIMEOUT_MS && task.is_none_or(|task| task.message == MESSAGE) {
        return None;
    }
    // After a refusal it is tried again.
    if let Ok(changes) = clean_up(&world, test, draft.context)? {
        draft.include(&changes);
    }
    Some(MESSAGE.to_owned())
}

fn end(draft: &mut Draft<'_>, test: &ClusterTest) {
    let world = draft.world.clone();
    let nodes = test.nodes(&world);
    let with = |step: Step, outcome| {
        let has_it = |node: &&&crate::Node| {
            test.result(node, step).is_some_and(|result| result.findings.outcome() == outcome)
        };
        Vec::from_iter(nodes.iter().filter(has_it).map(|node| &node.meta.name))
    };
    let count = |outcome| test.scope.steps.iter().map(|step| with(*step, outcome).len()).sum::<usize>();
    let mut parts = Vec::new();
    for step in &test.scope.steps {
        let failed = with(*step, Outcome::Failed);
        parts.extend(
            (!failed.is_empty()).then(|| format!("the step {} failed on {}", step.as_str(), listed(failed))),
        );
    }
    parts.extend((!test.failure.is_empty()).then(|| test.failure.clone()));
    let scratch = test.scratch_name();
    if world.vms.contains_key(&scratch) || world.volumes.contains_key(&scratch) {
        parts.push(format!("its VM or volume {scratch} could not be removed"));
    }
    if parts.is_empty() && test.step(&world).is_none() && count(Outcome::Passed) == 0 {
        parts.push("nothing could be checked".to_owned());
    }
    let state = match test.step(&world) {
        _ if !parts.is_empty() => TaskState::Failed,
        Some(_) => TaskState::Cancelled,
        None => TaskState::Succeeded,
    };
    parts.push(format!(
        "{} passed, {} skipped",
        counted(count(Outcome::Passed), "check"),
        count(Outcome::Skipped)
    ));
    let away = nodes.iter().flat_map(|node| world.vms_away_from(&node.meta.name));
    let away = listed(away.map(|vm| vm.subject()));
    if !away.is_empty() && test.scope.steps.iter().any(|step| step.empties_nodes()) {
        parts.push(format!("not back on their home nodes: {away}"));
    }
    draft.changes.summary = "the test of the cluster is over".to_owned();
    draft.end_task(&test.task, state, parts.join("; "));
    store(draft, None);
}
