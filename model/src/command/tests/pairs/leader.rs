//! The leader's controllers that work with whole hosts, their BMCs and Ceph. They take a step when all else waits.

use crate::cluster_test::{Findings, Phase, Step};
use crate::command::Command::*;
use crate::command::{
    ClusterTestCommand, NetworkChangeCommand, OsdProgress, PowerReport, TestWork, may_order_power,
};
use crate::layout::{ChangeStep, TrialState};
use crate::task::{TaskKind, TaskState};
use crate::testing::Cluster;
use crate::upgrade::{
    DAEMON, HostPackages, NodeUpgrade, OrderReport, OrderState, Sight, UpgradeStep, Versions,
};
use crate::{Command, Name, Task, Timestamp, World};

use super::hosts;

/// Lets the next thing happen. False: everything waits.
pub fn act(cluster: &mut Cluster) -> bool {
    if hosts::act(cluster) {
        return true;
    }
    let world = cluster.world.clone();
    let now = Timestamp(cluster.now);
    let mut commands = world.running_tasks().flat_map(|task| steps(&world, task, now));
    commands.any(|command| cluster.run(command).is_ok_and(|count| count > 0))
}

/// The first one that changes something is taken.
fn steps(world: &World, task: &Task, now: Timestamp) -> Vec<Command> {
    let name = task.meta.name.clone();
    match task.kind {
        TaskKind::ClusterUpgrade => {
            restart(world).into_iter().chain([AdvanceUpgrade { sight: sight(world, now) }]).collect()
        }
        TaskKind::ClusterNetwork => vec![NetworkChange(NetworkChangeCommand::Advance {
            sight: sight(world, now),
            host: trial(world),
        })],
        TaskKind::ClusterTest => {
            let work = test_work(world).map(|work| ClusterTestCommand::Work { task: name, work });
            [ClusterTestCommand::Advance(sight(world, now))]
                .into_iter()
                .chain(work)
                .map(ClusterTest)
                .collect()
        }
        TaskKind::NodePower(_) => vec![ReportPower(match may_order_power(world, &name, task.stage, now) {
            Ok(()) => PowerReport::Reached { task: name, stage: task.stage, remark: String::new() },
            Err(refusal) => PowerReport::Failed { task: name, rule: refusal.rule, reason: refusal.detail },
        })],
        TaskKind::OsdReplace { .. } => {
            let progress = match task.stage {
                _ if task.cancel_requested => OsdProgress::Ended(TaskState::Cancelled, String::new()),
                0 => OsdProgress::At(1, String::new()),
                _ => OsdProgress::Ended(TaskState::Succeeded, String::new()),
            };
            vec![AdvanceOsdReplacement { task: name, progress }]
        }
        _ => Vec::new(),
    }
}

/// Each host that answers has carried out its last order.
pub fn sight(world: &World, now: Timestamp) -> Box<Sight> {
    let version = |version: &str| Versions::from([(DAEMON.to_owned(), version.to_owned())]);
    let packages = |node: &Name| {
        let turn: NodeUpgrade =
            world.last_upgrade().and_then(|upgrade| upgrade.nodes.get(node)).cloned().unwrap_or_default();
        HostPackages {
            installed: version(if turn.installed { "2" } else { "1" }),
            offered: version("2"),
            boot: (turn.rebooted || turn.step == UpgradeStep::Rebooting).to_string(),
            order: (turn.order > 0).then_some(OrderReport { number: turn.order, state: OrderState::Done }),
            ..HostPackages::default()
        }
    };
    let reachable = world.nodes.iter().filter(|(_, node)| node.is_reachable());
    let hosts = reachable.map(|(name, _)| (name.clone(), packages(name))).collect();
    Box::new(Sight { now, hosts, ..Sight::default() })
}

/// The first report of an upgraded daemon. That of a host that has shut down comes with [`hosts::power_on`].
fn restart(world: &World) -> Option<Command> {
    let (name, turn) = world.open_upgrade()?.current()?;
    let node = &world.nodes[name];
    let is_due = match &node.status.leaving {
        None => turn.step == UpgradeStep::Settling,
        // A shutdown of the cluster lets the installation end, and the package restarts pvcd.
        Some(leaving) => leaving.with_cluster && !leaving.power_off && turn.step == UpgradeStep::Installing,
    };
    (is_due && node.is_reachable() && node.status.session == turn.session).then(|| Report {
        node: name.clone(),
        session: turn.session + 1,
        vms: Vec::new(),
        volumes: Vec::new(),
        facts: Some(node.status.facts.clone()),
    })
}

fn trial(world: &World) -> Option<(Name, ChangeStep, TrialState)> {
    let turn = world.network_change()?.turn.as_ref()?;
    let state = if turn.step == ChangeStep::Keeping { TrialState::Kept } else { TrialState::Proven };
    world.nodes[&turn.node].is_reachable().then(|| (turn.node.clone(), turn.step, state))
}

fn test_work(world: &World) -> Option<TestWork> {
    let test = world.cluster_test()?;
    let pass =
        |node: &Name, step| TestWork::Record { node: node.clone(), step, findings: Findings::default() };
    match &test.turn {
        Some(turn) if turn.phase == Phase::Surveying => Some(TestWork::HasBonds(turn.node.clone())),
        Some(turn) => (turn.phase == Phase::Links).then(|| pass(&turn.node, Step::Links)),
        None => {
            let step = test.step(world).filter(|step| !step.empties_nodes())?;
            Some(pass(&test.nodes_due(world, step).first()?.meta.name, step))
        }
    }
}
