//! What the node reports about its storage apart from the state of the pools: which are nearly full or keep dead locks, its
//! degraded arrays, and how it uses Ceph.
//!
//! What must never happen here: a guest uses an address or a Ceph user that the node's report leaves out.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pvc_model::ceph::CephFacts;
use pvc_model::storage::{FILLING_PERCENT, StorageHealth};
use pvc_model::{Name, Uid, Vm, feature};
use tokio::time::{Instant, timeout};

use super::{Agent, Deps, Done, raid};
use crate::ceph::addresses::{self, Probe};
use crate::ceph::{CephAccess, memory};
use crate::hypervisor::{Hypervisor, HypervisorError};
use crate::storage::{DiskSource, Space};

const EVERY: Duration = Duration::from_secs(4);
/// The monitors are also asked when they or the routes to them have changed.
const PROBE_EVERY: Duration = Duration::from_secs(300);
const POOL_TIMEOUT: Duration = Duration::from_secs(3);
/// A pool counts as filling until it is this far below the limit, so that its fault does not flap.
const HYSTERESIS_PERCENT: u64 = 2;

/// What is kept from one survey to the next.
#[derive(Clone, Default)]
pub(super) struct Surveyor {
    busy: bool,
    last: Option<Instant>,
    /// With the configured monitors, and the time.
    probe: Option<(Probe, Vec<String>, Instant)>,
    osds: memory::Targets,
    installed: crate::ceph::programs::Installed,
}

pub(super) struct Survey {
    surveyor: Surveyor,
    filling: BTreeSet<Name>,
    lasting_locks: BTreeSet<Name>,
    degraded_arrays: BTreeSet<String>,
    memory_mib: u64,
    /// The present user, and the guests with another one. None: not checked.
    users: Option<(String, BTreeSet<Uid>)>,
}

impl Agent {
    /// Begins a survey in a task of its own, if one is due.
    pub(super) fn survey_storage(&mut self, now: Instant) {
        let is_due = !self.surveyor.busy && self.surveyor.last.is_none_or(|last| now >= last + EVERY);
        let Some(places) = self.deps.settings.ceph.clone().filter(|_| is_due) else { return };
        let mut surveyor = Surveyor { last: Some(now), ..self.surveyor.clone() };
        self.surveyor.busy = true;
        let (deps, ceph, health) = (self.deps.clone(), self.view.ceph.clone(), self.facts.storage.clone());
        // Work that is under way may have begun as an earlier user.
        let facts = &self.facts.ceph;
        let checks_users = ceph.as_ref().is_some_and(|ceph| match ceph.user == facts.user {
            true => !facts.old_key_vms.is_empty(),
            false => !self.may_open_disks() && !deps.pools.has_other_ceph_user(&ceph.user),
        });
        let used = facts.addresses.clone();
        self.works.spawn(async move {
            let mut users = None;
            if let Some(ceph) = &ceph {
                surveyor.probe_if_due(ceph, &used).await;
                surveyor.installed.refresh(&places).await;
                if checks_users {
                    users =
                        old_key_vms(&*deps.hypervisor, ceph).await.ok().map(|vms| (ceph.user.clone(), vms));
                }
            }
            let memory_mib = memory::needed_mib(&places, &mut surveyor.osds).await;
            let filling = filling(&deps, &health, ceph.as_ref()).await;
            let lasting_locks = lasting_locks(&deps, &health).await;
            let degraded_arrays = raid::degraded_arrays().await;
            Done::Storage(Box::new(Survey {
                surveyor,
                filling,
                lasting_locks,
                degraded_arrays,
                memory_mib,
                users,
            }))
        });
    }

    pub(super) fn finish_survey(&mut self, survey: Survey) {
        let Survey { surveyor, filling, lasting_locks, degraded_arrays, memory_mib, users } = survey;
        (self.surveyor, self.facts.storage.filling) = (surveyor, filling);
        self.facts.storage.degraded_arrays = degraded_arrays;
        if self.view.level >= feature::HOST_HEALTH {
            self.facts.storage.lasting_locks = lasting_locks;
        }
        if self.view.ceph.is_none() {
            self.surveyor.probe = None;
            self.facts.ceph = CephFacts { memory_mib, ..CephFacts::default() };
            return;
        }
        // A guest keeps its address for life, and the end of a fence must find all addresses that it has blocked.
        let forgets = self.payload.lock().vms_running == 0
            && self.facts.problem.is_empty()
            && !self.may_open_disks()
            && self.view.node.as_ref().is_some_and(|node| !node.is_denied_lease());
        let facts = &mut self.facts.ceph;
        facts.memory_mib = memory_mib;
        (facts.version, facts.outdated) =
            (self.surveyor.installed.version.clone(), self.surveyor.installed.outdated.clone());
        if let Some((probe, ..)) = &self.surveyor.probe {
            if forgets {
                (facts.addresses, facts.behind_nat) = (BTreeSet::new(), false);
            }
            facts.addresses.extend(&probe.sources);
            facts.behind_nat |= probe.behind_nat;
        }
        if let Some(users) = users {
            (facts.user, facts.old_key_vms) = users;
        }
    }

    fn may_open_disks(&self) -> bool {
        !self.volumes_busy.is_empty()
            || self.memories.values().any(|memory| memory.doing.is_some() || memory.uncertain_since.is_some())
            || self.view.vms.values().any(|vm| vm.migration.is_some() || vm.disk_move.is_some())
    }

    /// Must succeed before the VM's guest opens a disk. libvirt gets the key each time, because it forgets it when it restarts.
    pub(super) fn prepare_ceph(&mut self, vm: &Vm) -> impl Future<Output = Result<(), String>> + use<> {
        let ceph = self.view.ceph.clone().filter(|ceph| !ceph.pools.is_empty());
        let mut pools = vm
            .volume_names()
            .filter_map(|name| self.view.volume(name))
            .map(|volume| &volume.spec.pool)
            .chain(vm.disk_move.iter().map(|it| &it.to.pool));
        let uses_ceph = ceph.as_ref().is_some_and(|ceph| pools.any(|pool| ceph.pools.contains(pool)));
        // While the cluster knows no address, it relies on none.
        let stored = self.view.node.as_ref().map(|node| &node.status.facts.ceph.addresses);
        let mut unreported = None;
        if let Some(stored) = stored.filter(|stored| uses_ceph && !stored.is_empty()) {
            let configured =
                ceph.iter().flat_map(|ceph| &ceph.monitors).filter_map(|monitor| monitor.parse().ok());
            let probed = self.surveyor.probe.iter().flat_map(|(probe, ..)| probe.monitors.iter().copied());
            let sources = addresses::sources(&configured.chain(probed).collect());
            unreported = sources.difference(stored).next().copied();
            self.facts.ceph.addresses.extend(sources);
        }
        let hypervisor = Arc::clone(&self.deps.hypervisor);
        async move {
            let Some(ceph) = ceph else { return Ok(()) };
            if let Some(address) = unreported {
                return Err(format!(
                    "the cluster does not know yet that the node reaches Ceph from {address}"
                ));
            }
            let secret =
                STANDARD.decode(ceph.key.expose()).map_err(|error| format!("the key of Ceph: {error}"))?;
            hypervisor.know_secret(ceph.fsid, &ceph.user, &secret).await.map_err(|error| error.to_string())
        }
    }
}

impl Surveyor {
    /// `used`: the addresses from which the host has reached Ceph so far.
    async fn probe_if_due(&mut self, ceph: &CephAccess, used: &BTreeSet<IpAddr>) {
        let is_fresh = self.probe.as_ref().is_some_and(|(probe, configured, at)| {
            at.elapsed() < PROBE_EVERY
                && *configured == ceph.monitors
                && addresses::sources(&probe.monitors) == probe.sources
        });
        if is_fresh {
            return;
        }
        addresses::close_stranded(used).await;
        match addresses::probe(ceph).await {
            Ok(probe) => self.probe = Some((probe, ceph.monitors.clone(), Instant::now())),
            Err(error) => tracing::debug!(error, "could not find out how Ceph sees this host"),
        }
    }
}

async fn old_key_vms(
    hypervisor: &dyn Hypervisor,
    ceph: &CephAccess,
) -> Result<BTreeSet<Uid>, HypervisorError> {
    let mut found = BTreeSet::new();
    for guest in hypervisor.guests().await? {
        let disks = hypervisor.disks(guest.uid).await?;
        let is_old = |source: &Option<DiskSource>| matches!(source, Some(DiskSource::Rbd(image)) if image.secret == ceph.fsid && image.user != ceph.user);
        found.extend(disks.iter().any(|disk| is_old(&disk.source)).then_some(guest.uid));
    }
    Ok(found)
}

/// A pool that does not answer stays as it was. The leader asks Ceph about its pools.
async fn filling(deps: &Deps, health: &StorageHealth, ceph: Option<&CephAccess>) -> BTreeSet<Name> {
    let (pools, mut found) = (deps.pools.now(), BTreeSet::new());
    for (name, pool) in pools.iter() {
        let mut fills = health.filling.contains(name);
        if is_usable(health, name)
            && ceph.is_none_or(|ceph| !ceph.pools.contains(name))
            && let Ok(Ok(space)) = timeout(POOL_TIMEOUT, pool.space()).await
        {
            fills = is_filling(&space, fills);
        }
        found.extend(fills.then(|| name.clone()));
    }
    found
}

/// A pool that does not answer stays as it was.
async fn lasting_locks(deps: &Deps, health: &StorageHealth) -> BTreeSet<Name> {
    let mut found = BTreeSet::new();
    for (name, pool) in deps.pools.now().iter() {
        let mut keeps = health.lasting_locks.contains(name);
        if is_usable(health, name)
            && let Ok(Ok(answer)) = timeout(POOL_TIMEOUT, pool.keeps_dead_locks()).await
        {
            keeps = answer;
        }
        found.extend(keeps.then(|| name.clone()));
    }
    found
}

fn is_usable(health: &StorageHealth, pool: &Name) -> bool {
    health.pools.get(pool).is_some_and(|state| state.problem.is_empty())
}

fn is_filling(space: &Space, was_filling: bool) -> bool {
    let limit = FILLING_PERCENT - if was_filling { HYSTERESIS_PERCENT } else { 0 };
    space.total_bytes.saturating_sub(space.free_bytes) > space.total_bytes / 100 * limit
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pool_near_the_limit_does_not_flap() {
        let mut fills = false;
        for (free_bytes, expected) in [(260, false), (240, true), (260, true), (280, false)] {
            fills = is_filling(&Space { total_bytes: 1000, free_bytes }, fills);
            assert_eq!(fills, expected, "{free_bytes}");
        }
    }
}
