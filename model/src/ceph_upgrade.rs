//! The order in which Ceph's programs restart after their packages were upgraded: all monitors, all managers, then the OSDs host by
//! host. Debian's packages restart nothing.

use crate::name::Name;
use crate::node::{Node, NodeRole};
use crate::world::World;

/// In the order of their restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CephPart {
    Monitor,
    Manager,
    Osds,
}

impl CephPart {
    pub fn as_str(self) -> &'static str {
        match self {
            CephPart::Monitor => "monitor",
            CephPart::Manager => "manager",
            CephPart::Osds => "OSDs",
        }
    }
}

/// The first number of the node's installed version. None: it has no Ceph, or has not reported it.
fn release(node: &Node) -> Option<u32> {
    release_of(&node.status.facts.ceph.version)
}

/// 18 of "18.2.7".
pub fn release_of(version: &str) -> Option<u32> {
    version.split('.').next()?.parse().ok()
}

/// Why this coordinator's monitor can't join those that run. None: its release is no obstacle.
pub fn too_old(world: &World, node: &Node, running: &[String]) -> Option<String> {
    let running =
        world.nodes.values().filter(|other| running.iter().any(|name| name == other.meta.name.as_str()));
    let oldest = running.filter_map(|other| release(other)).min()?;
    let own = release(node).filter(|own| *own < oldest)?;
    Some(format!("it has Ceph {own}, and the other monitors have {oldest}"))
}

/// The next programs to restart, or why they must wait. None: all that run are the installed ones.
pub fn next(world: &World) -> Option<Result<(Name, CephPart), String>> {
    let outdated =
        world.nodes.values().filter_map(|node| Some((*node.status.facts.ceph.outdated.first()?, &**node)));
    let obstacle = |part, node: &Node| match part {
        _ if !node.is_reachable() => Some(format!("node {} is unreachable", node.meta.name)),
        CephPart::Monitor => None,
        CephPart::Manager | CephPart::Osds => behind(world, node),
    };
    let (part, node) = outdated.min_by_key(|(part, node)| (*part, obstacle(*part, node).is_some()))?;
    Some(obstacle(part, node).map_or(Ok((node.meta.name.clone(), part)), Err))
}

/// Names a coordinator whose monitor is of an earlier release than this node's packages, or has not restarted yet.
fn behind(world: &World, node: &Node) -> Option<String> {
    let mut coordinators = world.nodes.values().filter(|other| other.spec.role == NodeRole::Coordinator);
    coordinators.find_map(|other| {
        let (name, ceph) = (&other.meta.name, &other.status.facts.ceph);
        if release(other)? < release(node)? {
            return Some(format!(
                "coordinator {name} has only Ceph {}, and monitors come first",
                ceph.version
            ));
        }
        ceph.outdated
            .contains(&CephPart::Monitor)
            .then(|| format!("Ceph's monitor on {name} has not restarted yet"))
    })
}

/// Why a reboot of this host would break the order.
pub fn reboot_obstacle(world: &World, node: &Node) -> Option<String> {
    if let Some((name, part)) = &world.ceph()?.restart {
        return Some(format!("Ceph restarts its {} on {name}", part.as_str()));
    }
    behind(world, node).filter(|_| node.status.facts.ceph.outdated.contains(&CephPart::Osds))
}

/// The release that all nodes with Ceph have installed. None: they differ, or a node's daemon is too old to report it.
pub fn common_release(world: &World) -> Option<u32> {
    let mut releases = world.nodes.values().filter_map(|node| release(node));
    let first = releases.next()?;
    (releases.all(|other| other == first) && world.level() >= crate::feature::CEPH_UPGRADE).then_some(first)
}
