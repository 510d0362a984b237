//! Moves PVC's own Ceph to the storage network, one host at a time: first its monitor, then its OSDs. Each step follows from the
//! world and from Ceph's maps, so a new leader continues.
//!
//! What must never happen here: a step while the one before has left a monitor out of the quorum, or data without its replicas.
//! Or the only monitor leaves its address before its clients know the new one: they could never find it again.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use pvc_model::ceph::Ceph as StoredCeph;
use pvc_model::fence::HostLiveness;
use pvc_model::written::listed;
use pvc_model::{Command, Name, World};
use tokio::time::Instant;

use super::super::ceph::{Ceph, CephError, Listeners, Problem, Report};
use super::super::coordinator::Coordinator;

/// Ceph's figures about replicas lag behind the restart of an OSD.
pub(super) const SETTLE_FOR: Duration = Duration::from_secs(10);
/// A client that has lost its monitor looks for it again within this time.
const LINGER_FOR: Duration = Duration::from_secs(30);
const MONITOR_PORT: u16 = 3300;

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Done,
    Wait(String),
    Monitor(Name, IpAddr),
    /// The only monitor listens at both addresses. It restarts before its clients get the new one, and no other can tell them.
    Announce {
        node: Name,
        to: IpAddr,
        from: IpAddr,
    },
    /// That monitor gives up its earlier address.
    Leave {
        node: Name,
        to: IpAddr,
    },
    /// These nodes have nothing that could stop working.
    Release(Vec<Name>),
    Osds(Name, IpAddr),
}

fn next(world: &World, stored: &StoredCeph, report: &Report, listeners: &Listeners) -> Step {
    let wanted = |name: &Name| world.nodes.get(name)?.address_in(world.host_networks().storage);
    let is_misplaced = |name: &Name| {
        listeners.monitors.get(name.as_str()).zip(wanted(name)).is_some_and(|(at, wanted)| *at != wanted)
    };
    // The monitor of a lost standby learns of its removal only from one at an address that it knows.
    let dropped = world.nodes.values().find(|node| {
        node.spec.standby && !node.is_reachable() && !listeners.monitors.contains_key(node.meta.name.as_str())
    });
    let absent_beside = |name: &Name| {
        let mut others = listeners.monitors.keys().filter(|other| *name != other.as_str());
        let absent = others.find(|other| !report.monitors.contains(other)).cloned();
        absent.or_else(|| Some(dropped?.meta.name.to_string()))
    };
    let move_monitor = |name: &Name, to| match absent_beside(name) {
        Some(other) => Step::Wait(format!("the monitor on {other} does not answer")),
        None => match listeners.monitors.get(name.as_str()).filter(|_| listeners.monitors.len() == 1) {
            Some(from) => Step::Announce { node: name.clone(), to, from: *from },
            None => Step::Monitor(name.clone(), to),
        },
    };
    if let Some(name) = world.nodes.keys().find(|name| listeners.lingering.contains(name.as_str()))
        && let Some(to) = listeners.monitors.get(name.as_str())
    {
        return Step::Leave { node: name.clone(), to: *to };
    }
    // After a move that was called off, or a change of the host's address.
    let strays = world.nodes.keys().filter(|name| !stored.moving.contains_key(*name) && is_misplaced(name));
    let stray = strays.min_by_key(|name| report.monitors.contains(&name.to_string()));
    if let Some((name, to)) = stray.and_then(|name| Some((name, wanted(name)?))) {
        return move_monitor(name, to);
    }
    let is_free = |(name, old): &(&Name, &IpAddr)| {
        let has_osds = report.osds.iter().any(|osd| **name == *osd.host);
        let Some(node) = world.nodes.get(*name) else { return !world.awaits(name) };
        let has_lost_it = wanted(name).is_some() && !node.addresses().any(|address| address == **old);
        has_lost_it || !has_osds && !listeners.monitors.contains_key(name.as_str())
    };
    let free: Vec<Name> = stored.moving.iter().filter(is_free).map(|(name, _)| name.clone()).collect();
    if !free.is_empty() {
        return Step::Release(free);
    }
    let is_late = |host: &str, id: &u32| {
        let released = host.parse().ok().filter(|host| !stored.moving.contains_key(host));
        released.and_then(|host| wanted(&host)).is_some_and(|to| listeners.osds.get(id) != Some(&to))
    };
    if let Some(osd) = report.osds.iter().find(|osd| osd.up && is_late(&osd.host, &osd.id)) {
        return Step::Wait(format!("OSD {} on {} has not restarted yet", osd.id, osd.host));
    }
    let Some(name) = stored.moving.keys().next() else { return Step::Done };
    let Some(to) = wanted(name).filter(|_| world.nodes[name].is_reachable()) else {
        return Step::Wait(format!("node {name} is unreachable, or has no address there"));
    };
    if let Some(why) = report.degraded() {
        return Step::Wait(why);
    }
    if is_misplaced(name) {
        return move_monitor(name, to);
    }
    match listeners.monitors.keys().find(|monitor| !report.monitors.contains(monitor)) {
        Some(monitor) => Step::Wait(format!("the monitor on {monitor} does not answer")),
        None => Step::Osds(name.clone(), to),
    }
}

#[derive(Default)]
pub(super) struct Mover {
    /// Since when the OSDs of this node could restart, or its monitor answers at both addresses.
    ready: Option<(Name, Instant)>,
}

impl Mover {
    /// Takes the next step. Returns what the cluster must record, and what people should know.
    pub async fn advance(
        &mut self,
        coordinator: &Coordinator,
        world: &World,
        ceph: &Ceph<'_>,
        report: &Report,
    ) -> Result<(Option<Command>, Option<Problem>), CephError> {
        let ready = self.ready.take();
        let Some(stored) = world.ceph() else { return Ok((None, None)) };
        let step = next(world, stored, report, &ceph.listeners().await?);
        let since = |node: &Name| {
            ready.as_ref().filter(|(known, _)| known == node).map_or_else(Instant::now, |(_, since)| *since)
        };
        let step = match &step {
            Step::Monitor(node, to) | Step::Announce { node, to, .. } | Step::Osds(node, to)
                if !answers(coordinator, *to).await =>
            {
                Step::Wait(format!("the leader does not reach node {node} at {to}"))
            }
            _ => step,
        };
        let to = world.host_networks().storage;
        let (mut released, mut waits) = (Vec::new(), String::new());
        match step {
            Step::Done => return Ok((None, None)),
            Step::Wait(why) => waits = format!(". It waits: {why}"),
            Step::Monitor(node, to) => {
                tracing::info!(%node, %to, "moving Ceph's monitor");
                ceph.move_monitor(node.as_str(), &[to]).await?;
            }
            Step::Announce { node, to, from } => {
                tracing::info!(%node, %to, "giving Ceph's only monitor its new address too");
                ceph.move_monitor(node.as_str(), &[to, from]).await?;
            }
            Step::Leave { node, to } => {
                let since = since(&node);
                if since.elapsed() >= LINGER_FOR {
                    tracing::info!(%node, "Ceph's monitor leaves its earlier address");
                    ceph.move_monitor(node.as_str(), &[to]).await?;
                } else {
                    self.ready = Some((node, since));
                }
            }
            Step::Release(nodes) => released = nodes,
            Step::Osds(node, _) => {
                let since = since(&node);
                released.extend((since.elapsed() >= SETTLE_FOR).then(|| node.clone()));
                self.ready = Some((node, since));
            }
        }
        let network = to.map_or("the cluster network".to_owned(), |subnet| format!("the network {subnet}"));
        let left = stored.moving.keys().map(Name::to_string).collect::<std::collections::BTreeSet<_>>();
        let left = if left.is_empty() { String::new() } else { format!("; still to do: {}", listed(left)) };
        let problem = Problem {
            message: format!("Ceph is moving to {network}{left}{waits}"),
            help: "keep both networks up until this fault has gone",
            detail: String::new(),
            affected: Vec::new(),
        };
        Ok(((!released.is_empty()).then_some(Command::MoveCephHosts { nodes: released, to }), Some(problem)))
    }
}

async fn answers(coordinator: &Coordinator, address: IpAddr) -> bool {
    coordinator.probe().probe(&SocketAddr::new(address, MONITOR_PORT).to_string()).await
        == HostLiveness::Answers
}

#[cfg(test)]
mod tests;
