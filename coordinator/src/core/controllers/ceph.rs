//! Looks after the cluster's Ceph: reports what is wrong with it, notes that it has begun, forgets the monitors of former
//! coordinators and lost standbys, and keeps it from copying the data of a host that is only away for maintenance. It also completes a
//! rotation of the keys.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use async_trait::async_trait;
use pvc_model::ceph::{old_key_holders, surplus_monitor};
use pvc_model::ceph_upgrade::too_old;
use pvc_model::change::Collection;
use pvc_model::fault::Fault;
use pvc_model::node::NodeRole;
use pvc_model::written::listed;
use pvc_model::{Command, World, feature};
use tokio::time::Instant;

use super::super::ceph::{Ceph, CephError, Problem, Report, SLOW, key_generation, problems};
use super::super::coordinator::Coordinator;
use super::ceph_move::Mover;
use super::ceph_upgrade::Upgrader;
use super::{ACTOR, Controller, Finding, Outcome, fault_commands, fault_name, outcome_of};

const KIND: &str = "ceph";
const EVERY: Duration = Duration::from_secs(5);
/// A single slow write is no fault.
const SLOW_FOR: Duration = Duration::from_secs(20);
/// A new monitor needs less time to join.
const JOIN_TIMEOUT: Duration = Duration::from_secs(90);
const MONITOR_MISSING: &str = "mon-missing";
/// An OSD that is being removed is down and out for less time.
const DEAD_FOR: Duration = Duration::from_secs(60);
const OSD_DEAD: &str = "osd-dead";
const OSD_CRASHED: &str = "osd-crashed";
/// While a new cluster begins.
const SOON: Duration = Duration::from_millis(500);

pub(super) struct CephCare {
    coordinator: Coordinator,
    /// The world may change much more often than Ceph is to be asked.
    again: Instant,
    /// Since when there are those problems that are normal for a while.
    since: BTreeMap<&'static str, Instant>,
    /// The user whose predecessors are known to be deleted.
    only_user: String,
    mover: Mover,
    upgrader: Upgrader,
}

impl CephCare {
    pub fn new(coordinator: Coordinator) -> Self {
        CephCare {
            coordinator,
            again: Instant::now(),
            since: BTreeMap::new(),
            only_user: String::new(),
            mover: Mover::default(),
            upgrader: Upgrader::default(),
        }
    }

    /// Deletes earlier users when nothing needs them. Until then, returns what does. The site deletes those of its own Ceph.
    async fn revoke_old_keys(&mut self, world: &World) -> Result<Option<Problem>, CephError> {
        let (Some(stored), Some(ceph)) = (world.ceph(), Ceph::of(self.coordinator.ceph(), world)) else {
            return Ok(None);
        };
        let problem = |holders| Problem {
            message: format!("an earlier key of Ceph is still used by {}", listed(holders)),
            help: "a VM gets the new key when it migrates or starts: pvc vm migrate VM, or pvc node flush NODE",
            detail: String::new(),
            affected: Vec::new(),
        };
        if !stored.is_own() {
            let has_changed = world.nodes.values().map(|node| &node.status.facts.ceph).any(|facts| {
                !facts.old_key_vms.is_empty() || !facts.user.is_empty() && facts.user != stored.user
            });
            return Ok(has_changed
                .then(|| old_key_holders(world))
                .filter(|holders| !holders.is_empty())
                .map(problem));
        }
        if self.only_user == stored.user || key_generation(&stored.user).unwrap_or(0) == 0 {
            return Ok(None);
        }
        let (earlier, holders) = (ceph.users_before(&stored.user).await?, old_key_holders(world));
        if !earlier.is_empty() && !holders.is_empty() {
            return Ok(Some(problem(holders)));
        }
        for entity in earlier {
            tracing::info!(entity, "revoking an earlier key of Ceph");
            ceph.revoke(&entity).await?;
        }
        self.only_user.clone_from(&stored.user);
        Ok(None)
    }

    /// What Ceph itself must know of the nodes.
    async fn teach(&self, world: &World, ceph: &Ceph<'_>, report: &Report) -> Result<(), CephError> {
        spare_away_hosts(world, ceph, report).await?;
        if let Some(monitor) = surplus_monitor(world, &report.listed_monitors, &report.monitors) {
            tracing::info!(monitor, "removing the monitor of a former coordinator or a lost standby");
            ceph.remove_monitor(monitor).await?;
        }
        // The manager creates its pool at any time.
        ceph.align_classes(report, &BTreeSet::new()).await
    }
}

/// Sets the flag noout on the hosts that are away, and clears it when they are back. A flag of an administrator stays.
async fn spare_away_hosts(world: &World, ceph: &Ceph<'_>, report: &Report) -> Result<(), CephError> {
    let hosts = report.hosts().all;
    let away: BTreeSet<String> = world
        .nodes
        .values()
        .filter(|node| node.spec.maintenance || node.status.leaving.is_some())
        .filter(|node| hosts.contains(&node.meta.name))
        .map(|node| node.meta.name.to_string())
        .collect();
    let mut spared = ceph.spared_hosts().await?;
    // Only an administrator sets the flag on other buckets, such as a rack.
    spared.retain(|name| world.nodes.keys().chain(&hosts).any(|host| host.as_str() == name.as_str()));
    let keeps_record = world.level() >= feature::OWN_NOOUT;
    let recorded = if keeps_record { ceph.spared_by_pvc().await? } else { None };
    let new = &away - &spared;
    // Until the first record, PVC has cleared all flags of hosts but its own.
    let own = recorded.as_ref().unwrap_or(&spared) | &new;
    // The record comes before a flag and goes after it, so that the next leader finds no flag of PVC without one.
    if keeps_record && recorded.as_ref() != Some(&own) {
        ceph.record_spared(&own).await?;
    }
    for host in &new {
        ceph.spare(host, true).await?;
    }
    for host in own.difference(&away).filter(|host| spared.contains(*host)) {
        ceph.spare(host, false).await?;
    }
    if keeps_record && !own.is_subset(&away) {
        ceph.record_spared(&(&own & &away)).await?;
    }
    Ok(())
}

fn faults(world: &World, problems: BTreeMap<String, Problem>) -> Vec<Command> {
    let finding = |(name, problem): (String, Problem)| {
        let name = fault_name(KIND, &name.parse().ok()?);
        Some(
            Finding::new(name, "storage/ceph".to_owned(), problem.message, problem.help)
                .affecting(problem.affected),
        )
    };
    fault_commands(world, &[KIND], problems.into_iter().filter_map(finding))
}

/// The faults of lost redundancy that Ceph's own health does not show.
pub(crate) fn faults_beyond_health(world: &World) -> impl Iterator<Item = &Fault> {
    let fault = |problem: &str| Some(&**world.faults.get(&fault_name(KIND, &problem.parse().ok()?))?);
    [MONITOR_MISSING, OSD_DEAD, OSD_CRASHED].into_iter().filter_map(fault)
}

fn missing_monitors(world: &World, report: &Report) -> Vec<String> {
    let coordinators = world.nodes.values().filter(|node| node.spec.role == NodeRole::Coordinator);
    let missing = coordinators.filter(|node| !report.monitors.contains(&node.meta.name.to_string()));
    missing.map(|node| pvc_model::ceph::monitor_subject(&node.meta.name)).collect()
}

/// Ceph does not miss a monitor that is not in its map.
fn unjoined_monitors(world: &World, report: &Report) -> Option<Problem> {
    let coordinators = world.nodes.values().filter(|node| node.spec.role == NodeRole::Coordinator);
    let missing: Vec<_> =
        coordinators.filter(|node| !report.listed_monitors.contains(&node.meta.name.to_string())).collect();
    let described = missing.iter().map(|node| match too_old(world, node, &report.monitors) {
        Some(why) => format!("{} ({why})", node.meta.name),
        None => node.meta.name.to_string(),
    });
    let help = if missing.iter().any(|node| node.is_reachable()) {
        "the host needs Ceph's packages, of no older release than the others; there: journalctl -u 'pvc-ceph-mon*'"
    } else {
        "the node gets a new monitor when it is back"
    };
    (!missing.is_empty()).then(|| Problem {
        message: format!("Ceph has no monitor on {}", listed(described)),
        help,
        detail: String::new(),
        affected: missing.iter().map(|node| pvc_model::ceph::monitor_subject(&node.meta.name)).collect(),
    })
}

#[async_trait]
impl Controller for CephCare {
    const NAME: &'static str = "ceph";
    const READS: &'static [Collection] = &[Collection::Cluster];

    async fn reconcile(&mut self) -> Outcome {
        let (world, now) = (self.coordinator.world(), Instant::now());
        if now < self.again {
            return Outcome::Settled;
        }
        self.again = now + self.timer().unwrap_or_default();
        let mut commands = Vec::new();
        let mut found = BTreeMap::new();
        if let (Some(stored), Some(ceph)) = (world.ceph(), Ceph::of(self.coordinator.ceph(), &world)) {
            let mut report = ceph.report().await;
            // After a rotation, or the restore of an older backup, Ceph does not know the stored keys.
            if matches!(report, Err(CephError::Denied { .. }))
                && stored.is_own()
                && ceph.install_keys(&stored.user).await.is_ok()
            {
                report = ceph.report().await;
            }
            match &report {
                Ok(_) if stored.founder.is_some() => {
                    if let Err(error) = ceph.configure().await {
                        tracing::warn!(%error, "Ceph keeps its usual settings");
                    }
                    commands.push(Command::CephBegun { fsid: stored.fsid });
                }
                Ok(report) if stored.is_own() => {
                    let hosts = ceph.hosts(report).await;
                    if hosts != stored.hosts {
                        commands.push(Command::NoteOsdHosts(hosts));
                    }
                    if let Err(error) = self.teach(&world, &ceph, report).await {
                        tracing::warn!(%error, "Ceph could not be told about the nodes");
                    }
                }
                _ => {}
            }
            if stored.founder.is_none() {
                found = problems(&report, &stored.pools);
            }
            for check in ["mon-down", "mgr-down"] {
                let (Some(problem), Ok(report)) = (found.get_mut(check), &report) else { continue };
                problem.affected = if stored.is_own() {
                    missing_monitors(&world, report)
                } else {
                    vec![problem.detail.clone()]
                };
            }
            if let Some(report) = report.as_ref().ok().filter(|_| stored.is_own())
                && let Ok(Some(problem)) = ceph.crashes(&report.osds).await
            {
                found.insert(OSD_CRASHED.to_owned(), problem);
            }
            if let Some(report) = report.as_ref().ok().filter(|_| stored.is_own() && stored.founder.is_none())
            {
                found.extend(report.dead_osds().map(|problem| (OSD_DEAD.to_owned(), problem)));
                found.extend(
                    unjoined_monitors(&world, report).map(|problem| (MONITOR_MISSING.to_owned(), problem)),
                );
                let moved = self.mover.advance(&self.coordinator, &world, &ceph, report).await;
                for (fault, step) in
                    [("moving", moved), ("upgrading", self.upgrader.advance(&world, &ceph, report).await)]
                {
                    let step =
                        step.inspect_err(|error| tracing::warn!(%error, fault, "Ceph could not be checked"));
                    let (command, problem) = step.unwrap_or_default();
                    commands.extend(command);
                    found.extend(problem.map(|problem| (fault.to_owned(), problem)));
                }
            }
            *self.coordinator.shared.ceph_report.lock() = report.ok();
        }
        if self.coordinator.shared.ceph_report.lock().is_some() {
            let failed = |error: CephError| Problem {
                message: "an earlier key of Ceph could not be revoked yet".to_owned(),
                help: "the cluster tries again; see pvc storage status",
                detail: error.to_string(),
                affected: Vec::new(),
            };
            let problem = self.revoke_old_keys(&world).await.unwrap_or_else(|error| Some(failed(error)));
            found.extend(problem.map(|problem| ("old-key".to_owned(), problem)));
        }
        for (problem, patience) in [(SLOW, SLOW_FOR), (MONITOR_MISSING, JOIN_TIMEOUT), (OSD_DEAD, DEAD_FOR)] {
            // An earlier leader may have waited already.
            let stands =
                problem.parse().is_ok_and(|name| world.faults.contains_key(&fault_name(KIND, &name)));
            if !found.contains_key(problem) {
                self.since.remove(problem);
            } else if now < *self.since.entry(problem).or_insert(now) + patience && !stands {
                found.remove(problem);
            }
        }
        commands.extend(faults(&world, found));
        let submits = commands.into_iter().map(|command| self.coordinator.submit(command, ACTOR, None));
        outcome_of(futures::future::join_all(submits).await)
    }

    fn timer(&self) -> Option<Duration> {
        let world = self.coordinator.world();
        let ceph = world.ceph()?;
        Some(if ceph.founder.is_some() { SOON } else { EVERY })
    }
}
