//! Restarts Ceph's programs after their packages were upgraded, in the order of `pvc_model::ceph_upgrade`. At the end it tells Ceph
//! that OSDs of earlier releases are gone.
//!
//! What must never happen here: a restart while a monitor is out of the quorum, or data lacks replicas.

use pvc_model::ceph::Ceph as StoredCeph;
use pvc_model::ceph_upgrade::{common_release, next};
use pvc_model::{Command, World};
use tokio::time::Instant;

use super::super::ceph::{Ceph, CephError, Problem, Report};
use super::ceph_move::SETTLE_FOR;

#[derive(Default)]
pub(super) struct Upgrader {
    calm_since: Option<Instant>,
    /// The release that Ceph is known to require.
    required: Option<u32>,
}

/// `monitors`: also those that are away.
fn unrest(world: &World, stored: &StoredCeph, report: &Report, monitors: &[String]) -> Option<String> {
    let has_turn = world.open_upgrade().is_some_and(|upgrade| upgrade.current().is_some());
    let is_leaving = world.nodes.values().any(|node| node.is_reachable() && node.status.leaving.is_some());
    if has_turn
        || is_leaving
        || world.network_change().is_some()
        || world.cluster_test().is_some()
        || !stored.moving.is_empty()
    {
        return Some("a host is being upgraded, shut down or moved to another network".to_owned());
    }
    let absent = monitors.iter().find(|monitor| !report.monitors.contains(monitor));
    absent.map(|monitor| format!("the monitor on {monitor} does not answer")).or_else(|| report.degraded())
}

impl Upgrader {
    /// Takes the next step. Returns what the cluster must record, and what people should know.
    pub async fn advance(
        &mut self,
        world: &World,
        ceph: &Ceph<'_>,
        report: &Report,
    ) -> Result<(Option<Command>, Option<Problem>), CephError> {
        let calm_since = self.calm_since.take();
        let Some(stored) = world.ceph() else { return Ok((None, None)) };
        let (mut command, mut waits) = (None, String::new());
        match (&stored.restart, next(world)) {
            (Some((name, part)), _) => {
                let node = world.nodes.get(name).filter(|node| node.is_reachable());
                let is_over = node.is_none_or(|node| !node.status.facts.ceph.outdated.contains(part));
                command = is_over.then_some(Command::SetCephRestart(None));
            }
            (None, None) => {
                let release = common_release(world).filter(|release| Some(*release) != self.required);
                if release.is_some()
                    && report.osds.iter().all(|osd| osd.up)
                    && ceph.require_running_release().await?
                {
                    self.required = release;
                }
                return Ok((None, None));
            }
            (None, Some(Err(why))) => waits = format!(". It waits: {why}"),
            (None, Some(Ok(restart))) => match unrest(world, stored, report, &ceph.monitors().await?) {
                Some(why) => waits = format!(". It waits: {why}"),
                None => {
                    let since = *self.calm_since.insert(calm_since.unwrap_or_else(Instant::now));
                    command =
                        (since.elapsed() >= SETTLE_FOR).then_some(Command::SetCephRestart(Some(restart)));
                }
            },
        }
        let problem = Problem {
            message: format!(
                "Ceph's packages were upgraded, and its programs restart one after the other{waits}"
            ),
            help: "upgrade the coordinators' packages first; `pvc node info NODE` shows each node's version",
            detail: String::new(),
            affected: Vec::new(),
        };
        Ok((command, Some(problem)))
    }
}
