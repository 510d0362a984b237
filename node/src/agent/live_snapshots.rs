//! Takes snapshots of disks that a running guest uses. All disks of one request are copied as they are at one moment, or none.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use pvc_model::command::VolumeReport;
use pvc_model::volume::{Volume, VolumeSnapshot};
use pvc_model::{Name, Uid, Vm};
use tokio::time::{Instant, sleep};

use super::attach;
use super::firmware::Firmware;
use super::room::{self, RoomWatch, Shortage};
use super::view::NodeView;
use super::volumes::{self, Pools};
use crate::hypervisor::{DiskCopy, Hypervisor, HypervisorError, Moment, ViewOrder};
use crate::images::scratch;
use crate::storage::stream::Room;
use crate::storage::{DiskSource, StorageDriver, StorageError, StoredSnapshot, Work};

/// How long a release waits for a hypervisor that does not answer.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(600);
const RELEASE_INTERVAL: Duration = Duration::from_secs(1);
const ROOM_INTERVAL: Duration = Duration::from_secs(1);

/// The disks of one guest that get the same snapshot, perhaps with its memory.
pub(super) struct LiveSnapshot {
    pub guest: Uid,
    /// None: this node does not know the guest's VM.
    firmware: Option<Firmware>,
    name: Name,
    pub volumes: Vec<Volume>,
}

/// By the uids of their volumes.
type Snapshots = BTreeMap<Uid, StoredSnapshot>;

/// How each disk gets its snapshot.
#[derive(Default)]
struct Plan<'v> {
    unplugged: Vec<&'v Volume>,
    at_once: Vec<&'v Volume>,
    copied: Vec<CopiedDisk<'v>>,
    /// The file for the guest's memory.
    memory: Option<PathBuf>,
}

struct CopiedDisk<'v> {
    volume: &'v Volume,
    copy: DiskCopy,
    /// It becomes the snapshot.
    file: PathBuf,
}

impl LiveSnapshot {
    /// The request that this volume belongs to. None: it needs no snapshot of a running guest now.
    pub fn of(
        volume: &Volume,
        view: &NodeView,
        me: &Name,
        firmware_of: impl FnOnce(&Vm) -> Firmware,
    ) -> Option<Self> {
        let (guest, name) = request(volume)?;
        // Another task may take a snapshot of the same name. A failure of this one must not delete it.
        let same = |other: &&Volume| {
            volumes::has_work_here(other, me)
                && request(other) == Some((guest, name))
                && other.status.task == volume.status.task
        };
        let volumes = view.volumes().filter(same).cloned().collect();
        let firmware = view.vms.get(&guest).map(|vm| firmware_of(vm));
        Some(LiveSnapshot { guest, firmware, name: name.clone(), volumes })
    }

    /// Does the work, and returns the new status of each volume. None: it was cancelled.
    pub async fn take(
        self,
        hypervisor: Arc<dyn Hypervisor>,
        pools: Arc<Pools>,
        work: &Work,
    ) -> Vec<(Uid, Option<VolumeReport>)> {
        let taken = self.copy(&*hypervisor, &pools, work).await;
        let mut reports = Vec::new();
        for volume in &self.volumes {
            let uid = volume.meta.uid;
            let report = match &taken {
                Ok(taken) => {
                    let size_bytes = taken[&uid].size_bytes;
                    let mut status = volume.status.clone();
                    let mine = status.snapshots.iter_mut().filter(|one| one.name == self.name);
                    mine.for_each(|one| *one = VolumeSnapshot { ready: true, size_bytes, ..one.clone() });
                    Some(volumes::report(volume, status, Ok(())))
                }
                Err(error) => {
                    // A snapshot of only some of the disks is of no use.
                    let status = volumes::without_snapshot(&pools, volume, &self.name).await;
                    let is_cancelled = matches!(error, StorageError::Cancelled);
                    (!is_cancelled).then(|| volumes::report(volume, status, Err(error.to_string())))
                }
            };
            reports.push((uid, report));
        }
        reports
    }

    fn of_volume<'v>(&self, volume: &'v Volume) -> Option<&'v VolumeSnapshot> {
        volume.status.snapshots.iter().find(|one| one.name == self.name)
    }

    /// Its name in the pool.
    fn stored_name<'a>(&'a self, volume: &'a Volume) -> &'a Name {
        self.of_volume(volume).map_or(&self.name, VolumeSnapshot::stored_name)
    }

    fn has_memory(&self, volume: &Volume) -> bool {
        self.of_volume(volume).is_some_and(|snapshot| snapshot.memory)
    }

    /// Begins again if the guest has got one of the unplugged disks meanwhile, because it may have written to it.
    async fn copy(
        &self,
        hypervisor: &dyn Hypervisor,
        pools: &Pools,
        work: &Work,
    ) -> Result<Snapshots, StorageError> {
        let mut unplugged = self.unplugged(hypervisor, pools).await?;
        loop {
            let taken = self.copy_once(hypervisor, pools, &unplugged, work).await?;
            if unplugged.is_empty() {
                return Ok(taken);
            }
            let still_unplugged = self.unplugged(hypervisor, pools).await?;
            if unplugged.is_subset(&still_unplugged) {
                return Ok(taken);
            }
            unplugged.retain(|volume| still_unplugged.contains(volume));
        }
    }

    /// The volumes in directories whose hot-plug is pending or has failed. QEMU can't copy them, and does not write to them.
    async fn unplugged(
        &self,
        hypervisor: &dyn Hypervisor,
        pools: &Pools,
    ) -> Result<BTreeSet<Uid>, StorageError> {
        let mut unplugged = BTreeSet::new();
        // A guest could not resume from its memory with other disks, so such a snapshot fails.
        if self.volumes.iter().any(|volume| self.has_memory(volume)) {
            return Ok(unplugged);
        }
        let disks = hypervisor.disks(self.guest).await.map_err(not_copied)?;
        let sources: Vec<DiskSource> = disks.into_iter().filter_map(|disk| disk.source).collect();
        let plugged: BTreeSet<Uid> = sources.iter().flat_map(DiskSource::uuids).collect();
        for volume in self.volumes.iter().filter(|volume| !plugged.contains(&volume.meta.uid)) {
            let source = attach::attach(pools, volume).await?;
            if source.file().is_some() && !sources.contains(&source) {
                unplugged.insert(volume.meta.uid);
            }
        }
        Ok(unplugged)
    }

    /// Pools copy the unplugged disks first, and then take the snapshots that need no copy while the guest is paused. QEMU copies
    /// the other disks as of that moment.
    async fn copy_once(
        &self,
        hypervisor: &dyn Hypervisor,
        pools: &Pools,
        unplugged: &BTreeSet<Uid>,
        work: &Work,
    ) -> Result<Snapshots, StorageError> {
        let view = self.prepare_view(hypervisor, pools, unplugged).await?;
        let Plan { unplugged, at_once, copied, memory } =
            self.prepare(pools, view.as_ref(), unplugged).await?;
        let mut snapshots = Snapshots::new();
        for volume in unplugged {
            let uid = volume.meta.uid;
            let pool = attach::pool_of(pools, volume)?;
            snapshots.insert(uid, pool.snapshot(uid, self.stored_name(volume), work).await?);
        }
        if at_once.is_empty() && copied.is_empty() {
            return Ok(snapshots);
        }
        let taken = async {
            if at_once.is_empty() {
                let moment = memory.map_or(Moment::Now, Moment::WithMemory);
                return self.copy_by_qemu(hypervisor, pools, &copied, &moment, work).await;
            }
            hypervisor.hold(self.guest).await.map_err(not_copied)?;
            let mut taken = self.take_at_once(hypervisor, pools, &at_once, view.as_ref()).await?;
            if !copied.is_empty() {
                taken.extend(self.copy_by_qemu(hypervisor, pools, &copied, &Moment::Held, work).await?);
            }
            Ok(taken)
        };
        let taken: Result<Snapshots, StorageError> = taken.await;
        release(hypervisor, self.guest).await;
        snapshots.extend(taken?);
        Ok(snapshots)
    }

    /// For a backup, the disks in directories need no copy.
    async fn prepare_view(
        &self,
        hypervisor: &dyn Hypervisor,
        pools: &Pools,
        unplugged: &BTreeSet<Uid>,
    ) -> Result<Option<ViewOrder>, StorageError> {
        let wanted = self.volumes.first().and_then(|volume| self.of_volume(volume)).filter(|it| !it.copied);
        let Some((repository, views)) = wanted.and_then(|it| it.backup_to.clone()).zip(hypervisor.views())
        else {
            return Ok(None);
        };
        let mut order = ViewOrder { name: self.name.clone(), repository, disks: Vec::new() };
        for volume in self.volumes.iter().filter(|volume| !unplugged.contains(&volume.meta.uid)) {
            order.disks.extend(
                attach::attach(pools, volume).await?.file().map(|file| (volume.meta.uid, file.to_owned())),
            );
        }
        if order.disks.is_empty() {
            return Ok(None);
        }
        let prepared = views.prepare(self.guest, &order).await;
        Ok(prepared.map_err(|error| StorageError::View(error.to_string()))?.then_some(order))
    }

    /// Does all that can be done before the snapshot's moment.
    async fn prepare(
        &self,
        pools: &Pools,
        view: Option<&ViewOrder>,
        unplugged: &BTreeSet<Uid>,
    ) -> Result<Plan<'_>, StorageError> {
        // The memory is saved together with a copy of the disks.
        let must_copy = self.volumes.iter().any(|volume| self.has_memory(volume));
        let mut plan = Plan::default();
        let mut needed: BTreeMap<&Name, u64> = BTreeMap::new();
        for volume in &self.volumes {
            let pool = attach::pool_of(pools, volume)?;
            let uid = volume.meta.uid;
            let name = self.stored_name(volume);
            // An earlier attempt may have finished some of them, at another moment.
            pool.delete_snapshot(uid, name).await?;
            if unplugged.contains(&uid) {
                plan.unplugged.push(volume);
            } else if is_in(view, volume) || !must_copy && pool.snapshots_at_once(uid).await {
                plan.at_once.push(volume);
            } else {
                let disk = attach::attach(pools, volume).await?;
                let file = pool.begin_copy(uid, name).await?;
                let copy =
                    target(pool, volume, disk, &file, needed.entry(&volume.spec.pool).or_default()).await?;
                plan.copied.push(CopiedDisk { volume, copy, file });
            }
            if self.has_memory(volume) {
                plan.memory = Some(pool.memory_file(uid, name)?);
            }
            if let Some(vm) = self.of_volume(volume).and_then(|snapshot| snapshot.state_of) {
                match &self.firmware {
                    Some(firmware) => firmware.save_with(pool, uid, name).await?,
                    None => pool.save_state(vm, uid, name).await?,
                }
            }
        }
        Ok(plan)
    }

    /// Only while the guest is held.
    async fn take_at_once(
        &self,
        hypervisor: &dyn Hypervisor,
        pools: &Pools,
        volumes: &[&Volume],
        view: Option<&ViewOrder>,
    ) -> Result<Snapshots, StorageError> {
        let mut viewed = match view.zip(hypervisor.views()) {
            Some((order, views)) => {
                views.open(self.guest, order).await.map_err(|error| StorageError::View(error.to_string()))?
            }
            None => Vec::new(),
        };
        let mut taken = Snapshots::new();
        for volume in volumes {
            let uid = volume.meta.uid;
            let snapshot = match is_in(view, volume) {
                true => StoredSnapshot { name: self.name.clone(), size_bytes: viewed.remove(0) },
                false => {
                    attach::pool_of(pools, volume)?.snapshot_at_once(uid, self.stored_name(volume)).await?
                }
            };
            taken.insert(uid, snapshot);
        }
        Ok(taken)
    }

    async fn copy_by_qemu(
        &self,
        hypervisor: &dyn Hypervisor,
        pools: &Pools,
        disks: &[CopiedDisk<'_>],
        moment: &Moment,
        work: &Work,
    ) -> Result<Snapshots, StorageError> {
        let copies: Vec<DiskCopy> = disks.iter().map(|disk| disk.copy.clone()).collect();
        let watched = Work { cancel: work.cancel.child_token(), ..work.clone() };
        let mut copying = hypervisor.copy_disks(self.guest, &copies, moment, &watched);
        let copied = tokio::select! {
            biased;
            copied = &mut copying => copied.map_err(not_copied),
            shortage = shortage(pools, disks) => {
                watched.cancel.cancel();
                // It returns when QEMU no longer writes to the files.
                drop(copying.await);
                Err(not_copied(shortage))
            }
        };
        if work.cancel.is_cancelled() {
            return Err(StorageError::Cancelled);
        }
        copied?;
        let mut taken = Snapshots::new();
        for CopiedDisk { volume, copy, file } in disks {
            if copy.qcow2_bytes.is_some() {
                scratch::flatten(&copy.to, file, work).await?;
            }
            let uid = volume.meta.uid;
            let pool = attach::pool_of(pools, volume)?;
            taken.insert(uid, pool.end_copy(uid, self.stored_name(volume), file).await?);
        }
        Ok(taken)
    }
}

fn is_in(view: Option<&ViewOrder>, volume: &Volume) -> bool {
    view.is_some_and(|view| view.disks.iter().any(|(uid, _)| *uid == volume.meta.uid))
}

/// Returns when one of the pools is about to be full.
async fn shortage(pools: &Pools, disks: &[CopiedDisk<'_>]) -> Shortage {
    let watch = RoomWatch::default();
    loop {
        sleep(ROOM_INTERVAL).await;
        for disk in disks {
            if let Err(shortage) = watch.look(pools, &disk.volume.spec.pool).await {
                return shortage;
            }
        }
    }
}

fn not_copied(error: impl std::fmt::Display) -> StorageError {
    StorageError::NotCopied { detail: error.to_string() }
}

/// Resumes and thaws the guest, if a snapshot has stopped it. libvirt may be restarting, and nothing else would do it later.
pub(super) async fn release(hypervisor: &dyn Hypervisor, guest: Uid) {
    let deadline = Instant::now() + RELEASE_TIMEOUT;
    loop {
        match hypervisor.release(guest).await {
            Ok(()) | Err(HypervisorError::NoSuchGuest { .. }) => return,
            Err(HypervisorError::Unreachable { .. } | HypervisorError::Deadline { .. })
                if Instant::now() < deadline =>
            {
                sleep(RELEASE_INTERVAL).await;
            }
            Err(error) => {
                tracing::error!(%guest, %error, "a guest may stay paused after its snapshot");
                return;
            }
        }
    }
}

/// Where QEMU copies the disk to, so that it ends up in the blank `file`. `needed`: the bytes that the pool's other disks take.
async fn target(
    pool: &dyn StorageDriver,
    volume: &Volume,
    disk: DiskSource,
    file: &Path,
    needed: &mut u64,
) -> Result<DiskCopy, StorageError> {
    let raw = DiskCopy { disk, to: file.to_owned(), qcow2_bytes: None };
    if pool.staging().is_none() {
        return Ok(raw);
    }
    // By way of qcow2, the data is there twice for a while.
    let (size_bytes, twice) = (volume.status.size_bytes, 2 * pool.used_bytes(volume.meta.uid).await?);
    *needed += size_bytes.min(twice);
    room::require(Room::of(&volume.spec.pool, pool).await?, *needed).map_err(not_copied)?;
    if twice >= size_bytes {
        return Ok(raw);
    }
    // The pool deletes it with the unfinished file, whose name it begins with.
    let to = file.with_extension("qcow2.part");
    scratch::create(&to, size_bytes).await?;
    Ok(DiskCopy { to, qcow2_bytes: Some(size_bytes), ..raw })
}

/// Closes the views whose snapshots are deleted.
pub(super) fn close_views(hypervisor: &dyn Hypervisor, node: &NodeView) {
    let is_wanted = |guest: Uid, name: &Name| {
        let mut volumes = node
            .vms
            .get(&guest)
            .into_iter()
            .flat_map(|vm| vm.volume_names())
            .filter_map(|it| node.volume(it));
        volumes.any(|volume| volume.snapshot(name).is_some_and(|snapshot| !snapshot.deleting))
    };
    hypervisor.views().inspect(|views| views.retain(&is_wanted));
}

/// It comes before all deletions. Otherwise a disk with one would be copied later than the others.
fn request(volume: &Volume) -> Option<(Uid, &Name)> {
    let pending = volume.status.snapshots.iter().find(|one| !one.ready && !one.deleting)?;
    Some((pending.of_running?, &pending.name))
}
