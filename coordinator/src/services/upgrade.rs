//! Upgrades of the nodes' packages: shows what an upgrade would do, begins one and ends one. The leader's controller
//! carries it out.

use std::collections::{BTreeMap, BTreeSet};

use pvc_model::upgrade::{
    DAEMON, HostPackages, Obstacle, Sight, UpgradeOptions, common_offer, in_order, obstacle,
};
use pvc_model::{Command, Name, Node, Rejection, World};
use pvc_proto::v1;
use tonic::Status;

use super::caller::Caller;
use super::shared::{Shared, refuse};
use crate::core::packages::Question;

/// What an upgrade of these nodes would do. Empty: of all nodes.
pub(super) async fn plan(shared: &Shared, asked: &v1::PlanUpgradeRequest) -> Result<v1::UpgradePlan, Status> {
    let world = shared.core.world();
    let chosen = chosen(&world, &asked.nodes)?;
    let sight = sight(shared, &world, &chosen).await;
    let candidate = |node: &Node| {
        let host = sight.hosts.get(&node.meta.name);
        let version = |versions: fn(&HostPackages) -> &BTreeMap<String, String>| {
            host.and_then(|host| versions(host).get(DAEMON)).cloned().unwrap_or_default()
        };
        v1::UpgradeCandidate {
            node: node.meta.name.to_string(),
            installed: version(|host| &host.installed),
            available: version(|host| &host.offered),
            updates: host.map_or(0, |host| host.updates),
            reboot_due: host.map(|host| host.reboot_due.clone()).unwrap_or_default(),
            problem: problem(&world, &sight, node, asked.reboot),
            unfinished: host.is_some_and(|host| host.old_daemon),
        }
    };
    let hosts = sight.hosts.iter().filter(|(_, host)| host.problem.is_empty());
    let hosts: BTreeMap<Name, HostPackages> =
        hosts.map(|(name, host)| (name.clone(), host.clone())).collect();
    let obstacle = common_offer(&hosts).err().unwrap_or_else(|| Obstacle::new("", ""));
    Ok(v1::UpgradePlan {
        nodes: in_order(&world, &sight, chosen.iter()).into_iter().map(candidate).collect(),
        problem: obstacle.why,
        help: obstacle.help,
        last: world.last_upgrade().map(Into::into),
    })
}

/// What stands in the way of this node's upgrade, in words.
fn problem(world: &World, sight: &Sight, node: &Node, reboot: bool) -> String {
    let host = sight.hosts.get(&node.meta.name);
    if let Some(host) = host.filter(|host| !host.problem.is_empty()) {
        return host.problem.clone();
    }
    if let Some(obstacle) = obstacle(world, sight, node, reboot) {
        return obstacle.why;
    }
    if reboot && let Some((vm, why)) = pvc_model::plan::drain(world, &node.meta.name).stuck.first() {
        return format!("it can't be emptied for its reboot: vm/{vm}: {why}");
    }
    host.map(|host| host.stale.clone()).unwrap_or_default()
}

/// Begins an upgrade, continues it, goes back or cancels it.
pub(super) async fn carry_out(
    shared: &Shared,
    caller: &Caller,
    asked: v1::UpgradeClusterRequest,
) -> Result<v1::Task, Status> {
    let action = v1::UpgradeAction::try_from(asked.action).map_err(|error| {
        refuse(Rejection::invalid("unknown-value", "request", format!("action: {error}")))
    })?;
    let command = match action {
        v1::UpgradeAction::Continue => Command::ResumeUpgrade { back: false },
        v1::UpgradeAction::Back => Command::ResumeUpgrade { back: true },
        v1::UpgradeAction::Cancel => Command::CancelUpgrade,
        v1::UpgradeAction::Begin | v1::UpgradeAction::Unspecified => {
            let world = shared.core.world();
            let nodes = chosen(&world, &asked.nodes)?;
            let sight = sight(shared, &world, &nodes).await;
            let options = UpgradeOptions { reboot: asked.reboot, all_packages: asked.all_packages };
            let nodes = if asked.nodes.is_empty() { BTreeSet::new() } else { nodes };
            Command::BeginUpgrade { options, nodes, sight: Box::new(sight) }
        }
    };
    let committed = shared.submit(caller, command, &asked.request_id).await?;
    shared.reply_task(&committed)
}

/// The nodes that a request names. Empty: all nodes.
fn chosen(world: &World, names: &[String]) -> Result<BTreeSet<Name>, Status> {
    if names.is_empty() {
        return Ok(world.nodes.keys().cloned().collect());
    }
    let known = |text: &String| {
        let name = super::shared::name("node", "nodes", text)?;
        world.node(&name).map_err(refuse)?;
        Ok(name)
    };
    names.iter().map(known).collect()
}

/// What the leader sees, with the packages of these hosts. Those that are off are left out.
async fn sight(shared: &Shared, world: &World, nodes: &BTreeSet<Name>) -> Sight {
    let up = |name: &&Name| world.nodes.get(*name).is_some_and(|node| node.is_reachable());
    let nodes = nodes.iter().filter(up).cloned().collect();
    let question = Question { refresh: true, rejected_version: None };
    let hosts = shared.core.look_at_packages(world, nodes, &question).await;
    let hosts = hosts.into_iter().map(|(name, host)| (name, host.unwrap_or_else(|error| error.of_host())));
    Sight { hosts: hosts.collect(), ..shared.core.sight(world) }
}
