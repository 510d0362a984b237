//! Gives a running guest what its VM has got meanwhile: disks, CDs, vCPUs and memory. Takes away the disks that users have
//! removed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pvc_model::vm::{Disk, DiskBus, why_unfound};
use pvc_model::{Name, Uid, Vm, Volume};
use tokio::time::Instant;

use super::attach;
use super::disks;
use super::view::NodeView;
use crate::hypervisor::{Guest, GuestState, Hypervisor, HypervisorError, ResolvedDisk};
use crate::storage::DiskSource;
use crate::storage::pools::Pools;

const TRY_AGAIN: Duration = Duration::from_secs(10);
/// How long the guest's operating system gets to release its disks. Other work on the guest waits meanwhile.
const RELEASE_PATIENCE: Duration = Duration::from_secs(3);
const RELEASE_LOOK: Duration = Duration::from_millis(250);

/// What a guest must have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wanted {
    /// Each disk with the present size of its volume.
    pub disks: Vec<(Disk, u64)>,
    /// The volumes of removed disks that the guest may still have, by the `removal`.
    pub leaving: BTreeMap<Uid, Name>,
    /// vCPUs, and memory in MiB. None: they can't change while this guest runs.
    pub size: Option<(u32, u64)>,
}

/// The wishes for a guest that was started with this generation of the spec. None: not all volumes are ready.
pub(super) fn wanted(view: &NodeView, vm: &Vm, spec_generation: u64) -> Option<Wanted> {
    if !view.volumes_wait(vm).is_empty() {
        return None;
    }
    let disks = vm.spec.disks.iter();
    let disks = disks.map(|disk| Some((disk.clone(), view.volume(&disk.volume)?.status.size_bytes)));
    let has_these_limits = spec_generation == vm.spec_generation;
    Some(Wanted {
        disks: disks.collect::<Option<_>>()?,
        leaving: vm.leaving_disks.iter().map(|disk| (disk.removal, disk.volume.clone())).collect(),
        size: (vm.spec.is_resizable() && has_these_limits).then_some((vm.spec.vcpus, vm.spec.memory_mib)),
    })
}

/// What the agent remembers of the changes of a guest.
#[derive(Clone, Debug, Default)]
pub(super) struct ChangeMemory {
    /// What the guest has had since it was last changed. None: this daemon has not looked yet.
    has: Option<Wanted>,
    /// The removals that the hypervisor has confirmed.
    removed: BTreeSet<Uid>,
    /// A copy of its disks has ended, which may have throttled its writes.
    pub may_be_throttled: bool,
    /// A disk has left the guest unasked. An operating system can eject one.
    pub lacks_disk: bool,
    problem: String,
    deferred: String,
    again_at: Option<Instant>,
}

impl ChangeMemory {
    /// Whether to change the guest now. `wanted` is None while a volume is being created.
    pub fn is_due(&self, wanted: Option<&Wanted>, guest: &Guest, now: Instant) -> bool {
        let Some(wanted) = wanted else { return false };
        let differs =
            !self.is_applied(wanted) || wanted.leaving.keys().any(|removal| !self.removed.contains(removal));
        let waits = self.again_at.is_some_and(|at| now < at);
        (differs || self.may_be_throttled || self.lacks_disk)
            && !waits
            && !guest.outgoing
            && guest.state == GuestState::Running
    }

    /// After a failure, the guest may have a part of a change, even if that was taken back.
    pub fn is_applied(&self, wanted: &Wanted) -> bool {
        self.problem.is_empty()
            && self.has.as_ref().is_some_and(|has| has.disks == wanted.disks && has.size == wanted.size)
    }

    /// Whether the guest has other disks, and no attempt to change them has failed.
    pub fn is_pending(&self, wanted: &Wanted) -> bool {
        self.problem.is_empty() && self.has.as_ref().is_some_and(|has| has.disks != wanted.disks)
    }

    /// Whether the volume has been resized, and QEMU does not know the new size yet.
    pub fn is_outgrown_by(&self, volume: &Volume) -> bool {
        let mut disks = self.has.iter().flat_map(|has| &has.disks);
        disks.any(|(disk, size)| disk.volume == volume.meta.name && *size < volume.status.size_bytes)
    }

    /// The guest is started with this. Only the hypervisor's word counts for removed disks.
    pub fn started(&mut self, with: Option<Wanted>) {
        *self = ChangeMemory { has: with, ..ChangeMemory::default() };
    }

    /// Why the guest is not as wanted. Empty: it is, or nothing is known yet.
    pub fn problem(&self) -> &str {
        &self.problem
    }

    /// What the guest gets only at its next start. Empty: nothing.
    pub fn deferred(&self) -> &str {
        &self.deferred
    }

    /// When to try again after a failure.
    pub fn again_at(&self) -> Option<Instant> {
        self.again_at
    }

    /// Which of the VM's removed disks the guest no longer has.
    pub fn removed(&self, vm: &Vm) -> BTreeSet<Uid> {
        let removals = vm.leaving_disks.iter().map(|disk| disk.removal);
        removals.filter(|removal| self.removed.contains(removal)).collect()
    }

    pub fn changed(&mut self, wanted: Wanted, outcome: Outcome, now: Instant) {
        let Outcome { problem, deferred, removed, .. } = outcome;
        self.again_at = (!problem.is_empty()).then(|| now + TRY_AGAIN);
        self.removed = removed;
        self.may_be_throttled = false;
        self.lacks_disk = false;
        self.deferred = deferred.join("; ");
        if problem.is_empty() {
            self.has = Some(wanted);
        }
        self.problem = problem;
    }

    pub fn knows_before(&self) -> bool {
        self.has.is_some()
    }
}

/// The result of changing a guest.
#[derive(Clone, Debug, Default)]
pub(super) struct Outcome {
    /// What failed. Empty: the guest is as wanted.
    pub problem: String,
    /// What waits for the guest's next start. Another attempt would not help.
    pub deferred: Vec<String>,
    pub removed: BTreeSet<Uid>,
    pub has_new_devices: bool,
}

/// What the work on a guest needs.
pub(super) struct Wish {
    pub uid: Uid,
    pub wanted: Wanted,
    /// The volumes of its disks, present and leaving ones.
    pub volumes: BTreeMap<Name, Volume>,
    pub seed: Option<DiskSource>,
    /// The XML has the limits of its disks.
    pub has_own_xml: bool,
    /// False: the devices are not known to have changed, so a drive may be empty because the guest has opened it.
    pub changes_cds: bool,
    /// The disks that the guest must not get: see `Vm::unfound_disks`.
    pub unfound: BTreeSet<Name>,
}

impl Wish {
    async fn source(&self, pools: &Pools, volume: &Name) -> Result<DiskSource, String> {
        let found = self.volumes.get(volume);
        let found = found.ok_or_else(|| format!("the node does not know volume {volume} yet"))?;
        attach::attach(pools, found).await.map_err(|error| error.to_string())
    }
}

/// Changes the guest, as far as possible.
pub(super) async fn put_right(hypervisor: Arc<dyn Hypervisor>, pools: &Pools, wish: &Wish) -> Outcome {
    let (removed, mut problems) = release(&*hypervisor, pools, wish).await;
    let mut outcome = Outcome { removed, ..Outcome::default() };
    problems.extend(give_disks(&*hypervisor, pools, wish, &mut outcome).await.err());
    if let Some((vcpus, memory_mib)) = wish.wanted.size {
        match hypervisor.resize(wish.uid, vcpus, memory_mib).await {
            Ok(()) => {}
            Err(kept @ HypervisorError::KeepsVcpus) => outcome.deferred.push(kept.to_string()),
            Err(error) => problems.push(error.to_string()),
        }
    }
    Outcome { problem: problems.join("; "), ..outcome }
}

/// Whether the guest is known to lack one of these volumes.
pub(super) async fn lacks_any(hypervisor: &dyn Hypervisor, uid: Uid, volumes: &BTreeSet<Uid>) -> bool {
    if volumes.is_empty() {
        return false;
    }
    hypervisor.disks(uid).await.is_ok_and(|disks| {
        let plugged = disks.iter().filter_map(|disk| disk.source.as_ref()).flat_map(DiskSource::uuids);
        !volumes.is_subset(&plugged.collect())
    })
}

/// Tells a guest the sizes of its disks before it migrates. The target opens them at their present sizes, and would tell it nothing.
pub(super) async fn announce_growth(
    hypervisor: &dyn Hypervisor,
    pools: &Pools,
    uid: Uid,
    volumes: &[Volume],
) {
    for volume in volumes {
        let Ok(source) = attach::attach(pools, volume).await else { continue };
        if let Err(error) = hypervisor.disk_grown(uid, &source, volume.status.size_bytes).await {
            tracing::warn!(%uid, volume = %volume.meta.name, %error, "the guest was not told the size of its disk");
        }
    }
}

/// Takes the removed disks. Returns the removals that are complete, and what prevents the others.
async fn release(hypervisor: &dyn Hypervisor, pools: &Pools, wish: &Wish) -> (BTreeSet<Uid>, Vec<String>) {
    let (mut removed, mut problems) = (BTreeSet::new(), Vec::new());
    let mut left = Vec::new();
    for (removal, volume) in &wish.wanted.leaving {
        match wish.source(pools, volume).await {
            Ok(source) => left.push((*removal, volume, source)),
            Err(problem) => problems.push(problem),
        }
    }
    let until = Instant::now() + RELEASE_PATIENCE;
    let mut asked = false;
    while !left.is_empty() {
        let has = match hypervisor.disks(wish.uid).await {
            Ok(has) => has,
            Err(error) => {
                problems.push(error.to_string());
                break;
            }
        };
        let (there, gone): (Vec<_>, Vec<_>) = left
            .into_iter()
            .partition(|(_, _, source)| has.iter().any(|disk| disk.source.as_ref() == Some(source)));
        removed.extend(gone.into_iter().map(|(removal, _, _)| removal));
        left = Vec::new();
        for (removal, volume, source) in there {
            let refused = if asked { None } else { hypervisor.detach_disk(wish.uid, &source).await.err() };
            match refused {
                Some(error) => problems.push(error.to_string()),
                None if Instant::now() >= until => {
                    problems.push(format!("its operating system has not released the disk {volume} yet"));
                }
                None => left.push((removal, volume, source)),
            }
        }
        if asked && !left.is_empty() {
            tokio::time::sleep(RELEASE_LOOK).await;
        }
        asked = true;
    }
    (removed, problems)
}

async fn give_disks(
    hypervisor: &dyn Hypervisor,
    pools: &Pools,
    wish: &Wish,
    outcome: &mut Outcome,
) -> Result<(), String> {
    let uid = wish.uid;
    let has = match hypervisor.disks(uid).await {
        Ok(has) => has,
        Err(HypervisorError::NoSuchGuest { .. }) => return Ok(()),
        Err(error) => return Err(format!("its disks could not be listed: {error}")),
    };
    let mut resolved = Vec::new();
    for (disk, _) in &wish.wanted.disks {
        let source = wish.source(pools, &disk.volume).await?;
        resolved.extend(wish.volumes.get(&disk.volume).map(|volume| ResolvedDisk::of(disk, volume, source)));
    }
    let mut problems = Vec::new();
    for step in disks::steps(&resolved, &has, wish.seed.as_ref(), wish.changes_cds) {
        let done = match &step {
            disks::Step::Attach(disk) if wish.unfound.contains(&disk.volume) && !disk.cdrom => {
                problems.push(why_unfound(&disk.volume));
                continue;
            }
            disks::Step::Attach(disk) if disk.bus == DiskBus::Sata => {
                outcome
                    .deferred
                    .push(format!("it has no free SATA drive, and gets {} at its next start", disk.volume));
                continue;
            }
            disks::Step::Attach(disk) => hypervisor.attach_disk(uid, disk).await,
            disks::Step::Change(drive, cd) => hypervisor.change_cd(uid, drive, cd.as_ref()).await,
        };
        outcome.has_new_devices |= done.is_ok() && matches!(step, disks::Step::Attach(_));
        tracing::info!(%uid, ?step, ok = done.is_ok(), "changing the disks of a running guest");
        problems.extend(done.err().map(|error| error.to_string()));
    }
    // A disk may have grown while this daemon did not run.
    for ((disk, size), resolved) in
        wish.wanted.disks.iter().zip(&resolved).filter(|((disk, _), _)| !disk.cdrom)
    {
        let mut changed = hypervisor.disk_grown(uid, &resolved.source, *size).await;
        if !wish.has_own_xml {
            changed = changed.and(hypervisor.limit_disk(uid, resolved).await);
        }
        problems.extend(changed.err().map(|error| format!("disk {}: {error}", disk.volume)));
    }
    problems.extend(hypervisor.lift_write_throttle(uid).await.err().map(|error| error.to_string()));
    if problems.is_empty() { Ok(()) } else { Err(problems.join("; ")) }
}
