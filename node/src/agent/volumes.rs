//! Does the next piece of work on each volume that the leader has assigned to this node, and reports the result.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use pvc_model::command::VolumeReport;
use pvc_model::storage::PoolState;
use pvc_model::volume::{Import, RollBack, RollBackPhase, Volume, VolumePhase, VolumeSnapshot, VolumeStatus};
use pvc_model::{Name, Uid};

use tokio_util::sync::CancellationToken;

use super::attach::pool_of;
use super::firmware;
use super::link::WorkProgress;
use super::view::NodeView;
use crate::images::{AWAITS_UPLOAD, Job, Stage, Uploads};
use crate::storage::across::{self, NewVolume};
use crate::storage::overlay::Backing;
pub use crate::storage::pools::Pools;
use crate::storage::pools::pool_named;
use crate::storage::{ForeignImage, Origin, Proof, StatePart, StorageDriver, StorageError, Work};

/// The next thing to do for a volume.
#[derive(Clone, Debug, PartialEq)]
enum Step {
    Create,
    Import(Import),
    Clone(Origin),
    /// Its findings are stored before the image is changed, so that each step of the adoption can be undone.
    Inspect(String),
    Adopt(ForeignImage),
    /// From another pool.
    CloneAcross(Name, Origin),
    /// The volume of an instant restore.
    Overlay,
    /// From such a volume and its backup.
    Merge(Uid, Backing),
    Resize,
    Snapshot(VolumeSnapshot),
    DeleteSnapshot(VolumeSnapshot),
    RollBack(RollBack),
    Delete,
    /// It can't be done yet, for this reason.
    Wait(String),
}

fn next_step(volume: &Volume, view: &NodeView) -> Option<Step> {
    let status = &volume.status;
    match status.phase {
        VolumePhase::Deleting => return Some(Step::Delete),
        VolumePhase::Creating => {
            if let Some(import) = &volume.spec.import {
                return Some(Step::Import(Import::clone(import)));
            }
            if let Some(image) = foreign_image(volume) {
                return Some(if image.size_bytes == 0 {
                    Step::Inspect(image.name)
                } else {
                    Step::Adopt(image)
                });
            }
            if status.overlay.is_some() {
                return Some(Step::Overlay);
            }
            let Some(source) = &volume.spec.clone_of else { return Some(Step::Create) };
            let Some(found) = view.volume(&source.volume) else {
                return Some(Step::Wait(format!("the node does not know volume {} yet", source.volume)));
            };
            if let Some(overlay) = &found.status.overlay {
                return Some(Step::Merge(found.meta.uid, Backing::of(overlay)));
            }
            let snapshot = source.snapshot.as_ref().map(|name| stored_name(&found.status, name));
            let origin = Origin { volume: found.meta.uid, snapshot };
            return Some(match &found.spec.pool {
                pool if *pool == volume.spec.pool => Step::Clone(origin),
                other => Step::CloneAcross(other.clone(), origin),
            });
        }
        VolumePhase::Failed => return None,
        VolumePhase::Ready => {}
    }
    if let Some(asked) = status.roll_back.as_ref().filter(|one| one.phase == RollBackPhase::Asked) {
        return Some(Step::RollBack(*asked.clone()));
    }
    if status.size_bytes < volume.spec.size_bytes {
        return Some(Step::Resize);
    }
    let snapshot = status.snapshots.iter().find(|s| s.deleting || !s.ready)?;
    Some(match snapshot.deleting {
        true => Step::DeleteSnapshot(snapshot.clone()),
        false => Step::Snapshot(snapshot.clone()),
    })
}

/// None: the volume was not adopted.
fn foreign_image(volume: &Volume) -> Option<ForeignImage> {
    let name = volume.status.adopted.as_ref()?.image.clone();
    Some(ForeignImage {
        name,
        size_bytes: volume.spec.size_bytes,
        snapshots: volume.status.snapshots.clone(),
    })
}

/// The name of a snapshot in the pool.
fn stored_name(status: &VolumeStatus, snapshot: &Name) -> Name {
    let found = status.snapshots.iter().find(|one| one.name == *snapshot);
    found.map_or(snapshot, VolumeSnapshot::stored_name).clone()
}

/// Whether this node has something to do for the volume now.
pub fn has_work_here(volume: &Volume, me: &Name) -> bool {
    volume.status.worker.as_ref() == Some(me) && volume.has_work()
}

/// Whether the work on the volume may move data for hours.
pub fn is_transfer(volume: &Volume, view: &NodeView) -> bool {
    matches!(next_step(volume, view), Some(Step::Import(_) | Step::CloneAcross(..) | Step::Merge(..)))
}

/// Whether a transfer has gone to another node, or may do so at any moment: the leader takes it from a node that has
/// reported a delay and can't use a pool. Two nodes at once would destroy each other's progress.
pub fn must_yield(volume: &Volume, view: &NodeView, me: &Name, pools: &BTreeMap<Name, PoolState>) -> bool {
    let lacks = |pool: &Name| pools.get(pool).is_some_and(|state| !state.problem.is_empty());
    let lacks_a_pool = match next_step(volume, view) {
        Some(Step::Import(_) | Step::Merge(..)) => lacks(&volume.spec.pool),
        Some(Step::CloneAcross(from, _)) => lacks(&volume.spec.pool) || lacks(&from),
        _ => return false,
    };
    // With a witness, the work itself may give the pool its marker.
    !has_work_here(volume, me)
        || lacks_a_pool && !volume.status.reason.is_empty() && volume.status.witness.is_none()
}

/// Does the next piece of work completely, and returns the volume's new status. None: nothing was to do, or it was
/// cancelled.
pub async fn work(
    volume: Volume,
    view: Arc<NodeView>,
    pools: Arc<Pools>,
    uploads: Arc<Uploads>,
    proxy: Option<String>,
    progress: impl Fn(WorkProgress) + Send + Sync + 'static,
    called_off: CancellationToken,
) -> Option<VolumeReport> {
    let uid = volume.meta.uid;
    let step = next_step(&volume, &view)?;
    let pool = match pool_named(&pools, &volume.spec.pool) {
        Ok(pool) => pool,
        Err(error) => return Some(waiting(&volume, &error.to_string())),
    };
    let task = volume.status.task.clone();
    let attended = attended(task, progress, called_off);
    let worker = volume.status.worker.as_ref()?;
    let new = NewVolume { pool: &volume.spec.pool, driver: &**pool, uid, worker, work: &attended };
    let mut status = volume.status.clone();
    let done: Result<(), StorageError> = match &step {
        Step::Create => create(pool.as_ref(), &volume).await.map(|size| status.size_bytes = size),
        Step::Import(import) => match fill(new, &volume, import, &view, &uploads, proxy.as_deref()).await {
            Ok(Stage::Published { size_bytes }) => {
                status.size_bytes = size_bytes;
                Ok(())
            }
            Ok(Stage::Verified(file)) => {
                return Some(report(
                    &volume,
                    VolumeStatus { imported: Some(Box::new(file)), ..status },
                    Ok(()),
                ));
            }
            Ok(Stage::AwaitsUpload) if volume.is_by_blocks() && volume.status.task.is_none() => {
                let detail =
                    "its import has ended before the final run; remove its VM, and import that again";
                Err(StorageError::BadFile { detail: detail.to_owned() })
            }
            Ok(Stage::AwaitsUpload) => {
                let mut report = waiting(&volume, if uploads.has_piece(uid) { "" } else { AWAITS_UPLOAD });
                // A file that an earlier worker has verified went with that worker.
                report.status.imported = None;
                return Some(report);
            }
            Err(error) => Err(error),
        },
        Step::Inspect(image) => match pool.inspect(image).await {
            Ok(ForeignImage { size_bytes, snapshots, .. }) => {
                return Some(report(&volume, VolumeStatus { size_bytes, snapshots, ..status }, Ok(())));
            }
            Err(error) => Err(error),
        },
        Step::Adopt(image) => pool.adopt(uid, image).await.map(|()| status.size_bytes = image.size_bytes),
        Step::Clone(origin) => pool
            .clone_volume(uid, origin, volume.spec.size_bytes, &attended)
            .await
            .map(|size| status.size_bytes = size),
        Step::CloneAcross(from, origin) => {
            let from = match pool_named(&pools, from) {
                Ok(from) => from,
                Err(error) => return Some(waiting(&volume, &error.to_string())),
            };
            match prepare_copy(&**from, new.driver, &volume).await {
                Ok(()) => pool
                    .clone_across(&**from, origin, new, volume.spec.size_bytes)
                    .await
                    .map(|size| status.size_bytes = size),
                Err(error) => Err(error),
            }
        }
        Step::Overlay => match identify(new.driver, &volume).await {
            Ok(()) => {
                pool.create_overlay(new, volume.spec.size_bytes).await.map(|size| status.size_bytes = size)
            }
            Err(error) => Err(error),
        },
        Step::Merge(_, backing) if !pool.is_served(backing).await => {
            return Some(waiting(&volume, "waits for its backup"));
        }
        Step::Merge(from, backing) => {
            across::fill(pool.open_overlay(new, *from, backing), new, volume.spec.size_bytes)
                .await
                .map(|size| status.size_bytes = size)
        }
        Step::Resize => pool.resize(uid, volume.spec.size_bytes).await.map(|size| status.size_bytes = size),
        Step::Snapshot(wanted) => {
            snapshot(&pools, &**pool, &volume, wanted, &attended).await.map(|size_bytes| {
                let mine = status.snapshots.iter_mut().filter(|one| one.name == wanted.name);
                mine.for_each(|one| *one = VolumeSnapshot { ready: true, size_bytes, ..one.clone() });
            })
        }
        Step::DeleteSnapshot(old) => pool
            .delete_snapshot(uid, old.stored_name())
            .await
            .map(|()| status.snapshots.retain(|one| one.name != old.name)),
        Step::RollBack(asked) => roll_back(&**pool, &volume, asked, &attended).await.map(|()| {
            status.roll_back = Some(Box::new(RollBack { phase: RollBackPhase::Done, ..asked.clone() }))
        }),
        Step::Delete => {
            return Some(match delete(&pools, &**pool, &volume, &view).await {
                Ok(()) => VolumeReport { name: volume.meta.name.clone(), uid, status, deleted: true },
                Err(error @ StorageError::Foreign { .. }) => report(
                    &volume,
                    VolumeStatus { phase: VolumePhase::Failed, ..status },
                    Err(error.to_string()),
                ),
                Err(error) => report(&volume, status, Err(error.to_string())),
            });
        }
        Step::Wait(why) => return Some(waiting(&volume, why)),
    };
    match done {
        Ok(()) => {
            status.phase = VolumePhase::Ready;
            Some(report(&volume, status, Ok(())))
        }
        Err(StorageError::Cancelled) => None,
        // The pool may come back. The work stays pending, and users see the reason for the delay.
        Err(error) if error.pool_problem().is_some() => Some(waiting(&volume, &error.to_string())),
        Err(error) => {
            if let Step::Snapshot(wanted) = &step {
                status = without_snapshot(&pools, &volume, &wanted.name).await;
            }
            // After other errors the volume may have grown nevertheless, so the resize is repeated.
            if matches!(step, Step::Resize) && error.is_lack_of_room() {
                status.phase = VolumePhase::Failed;
            }
            if let Step::RollBack(asked) = &step {
                let is_intact = asked.was_intact && matches!(error, StorageError::NotBegun(_));
                let phase = if is_intact { RollBackPhase::NotBegun } else { RollBackPhase::Failed };
                status.roll_back = Some(Box::new(RollBack { phase, ..asked.clone() }));
                if matches!(error, StorageError::NoSuchSnapshot { .. }) {
                    status.snapshots.retain(|one| one.name != asked.snapshot);
                }
            }
            Some(report(&volume, status, Err(error.to_string())))
        }
    }
}

/// Gives up a snapshot that could not be taken. If the pool can't delete what is left, it stays listed as being deleted: the next
/// snapshot of its name would take that for its own.
pub(super) async fn without_snapshot(pools: &Pools, volume: &Volume, snapshot: &Name) -> VolumeStatus {
    let mut status = volume.status.clone();
    let stored = stored_name(&status, snapshot);
    let deleted = async { pool_of(pools, volume)?.delete_snapshot(volume.meta.uid, &stored).await };
    match deleted.await {
        Ok(()) => status.snapshots.retain(|one| one.name != *snapshot),
        Err(error) => {
            tracing::warn!(volume = %volume.meta.name, %error, "an unfinished snapshot stays in the pool");
            let unfinished = status.snapshots.iter_mut().filter(|one| one.name == *snapshot);
            unfinished.for_each(|one| one.deleting = true);
        }
    }
    status
}

/// Progress goes to the task.
pub(super) fn attended(
    task: Option<Name>,
    progress: impl Fn(WorkProgress) + Send + Sync + 'static,
    cancel: CancellationToken,
) -> Work {
    let progress = move |percent, text: &str| {
        if let Some(task) = task.clone() {
            progress(WorkProgress { task, percent, text: text.to_owned() });
        }
    };
    Work { progress: Arc::new(progress), cancel }
}

/// Returns its size.
async fn snapshot(
    pools: &Pools,
    pool: &dyn StorageDriver,
    volume: &Volume,
    wanted: &VolumeSnapshot,
    work: &Work,
) -> Result<u64, StorageError> {
    if let Some(vm) = wanted.state_of {
        let others: Vec<&dyn StorageDriver> =
            pools.iter().filter(|(name, _)| **name != volume.spec.pool).map(|(_, other)| &**other).collect();
        // A rollback to a snapshot without the firmware state would delete that state.
        if let Err(error) = firmware::gather(vm, true, pool, others).await
            && pool.states(vm).await?.is_empty()
        {
            return Err(error);
        }
        pool.save_state(vm, volume.meta.uid, wanted.stored_name()).await?;
    }
    Ok(pool.snapshot(volume.meta.uid, wanted.stored_name(), work).await?.size_bytes)
}

async fn copy_state(from: &dyn StorageDriver, to: &dyn StorageDriver, vm: Uid) -> Result<(), StorageError> {
    for part in StatePart::ALL {
        if let Some(state) = from.state(vm, part).await? {
            to.keep_state(vm, part, state).await?;
        }
    }
    Ok(())
}

async fn roll_back(
    pool: &dyn StorageDriver,
    volume: &Volume,
    asked: &RollBack,
    work: &Work,
) -> Result<(), StorageError> {
    let (uid, snapshot) = (volume.meta.uid, stored_name(&volume.status, &asked.snapshot));
    pool.roll_back(uid, &snapshot, asked.id, volume.status.size_bytes, work).await?;
    match asked.state_of {
        Some(vm) => pool.restore_state(vm, uid, &snapshot, asked.id).await,
        None => Ok(()),
    }
}

async fn create(pool: &dyn StorageDriver, volume: &Volume) -> Result<u64, StorageError> {
    identify(pool, volume).await?;
    pool.create(volume.meta.uid, volume.spec.size_bytes).await
}

/// The first disk of a VM takes the firmware state with it.
async fn prepare_copy(
    from: &dyn StorageDriver,
    to: &dyn StorageDriver,
    copy: &Volume,
) -> Result<(), StorageError> {
    identify(to, copy).await?;
    for vm in &copy.status.firmware_of {
        copy_state(from, to, *vm).await?;
    }
    Ok(())
}

/// Identifies the pool before its first volume is created there, or if it has no marker yet.
async fn identify(pool: &dyn StorageDriver, volume: &Volume) -> Result<(), StorageError> {
    let proof = match volume.status.witness {
        Some(witness) if witness == volume.meta.uid => Proof::New,
        Some(witness) => Proof::Holds(vec![witness]),
        None => Proof::Holds(Vec::new()),
    };
    if volume.status.witness.is_some() || volume.spec.import.is_some() || volume.status.overlay.is_some() {
        pool.identify(&proof).await?;
    }
    Ok(())
}

/// Fills a volume with a file.
async fn fill(
    new: NewVolume<'_>,
    volume: &Volume,
    import: &Import,
    view: &NodeView,
    uploads: &Uploads,
    proxy: Option<&str>,
) -> Result<Stage, StorageError> {
    identify(new.driver, volume).await?;
    let nodes = view.coordinators.iter().chain(&view.hypervisors);
    let nodes = nodes.filter_map(|(_, address)| Some(address.parse::<SocketAddr>().ok()?.ip()));
    let gateways = view.networks.values().filter_map(|network| network.managed());
    let gateways = gateways.flat_map(|managed| managed.gateways()).map(|gateway| gateway.addr());
    let floating = view.floating.iter().map(|floating| floating.address.address);
    let own: Vec<IpAddr> = nodes.chain(gateways).chain(floating).collect();
    let recorded = volume.status.imported.as_deref();
    let is_of_vm = volume.status.made_with.is_some();
    let is_reported_waiting = volume.status.reason == AWAITS_UPLOAD;
    Job { new, import, recorded, uploads, is_of_vm, is_reported_waiting, own_addresses: &own, proxy }
        .advance()
        .await
}

/// Whether another pool is in the same directory. One that does not answer is elsewhere.
async fn has_twin(pools: &Pools, pool: &dyn StorageDriver, name: &Name) -> Result<bool, StorageError> {
    let Some(own) = pool.directory_id().await? else { return Ok(false) };
    for (other_name, other) in pools {
        if other_name != name && other.directory_id().await.is_ok_and(|found| found == Some(own)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// What lies beside it of VMs that are no more goes first: as long as the volume is there, it is known.
async fn delete(
    pools: &Pools,
    pool: &dyn StorageDriver,
    volume: &Volume,
    view: &NodeView,
) -> Result<(), StorageError> {
    for vm in &volume.status.firmware_of {
        // After a move to the twin, these files are the only copy.
        if !has_twin(pools, pool, &volume.spec.pool).await? {
            pool.delete_state(*vm).await?;
        }
    }
    let (uid, status) = (volume.meta.uid, &volume.status);
    let Some(image) =
        foreign_image(volume).filter(|_| status.adopted.as_ref().is_some_and(|it| it.keeps_image))
    else {
        pool.delete(uid).await?;
        let source = volume.spec.clone_of.as_ref().filter(|source| source.snapshot.is_none());
        return match source.and_then(|source| view.volume(&source.volume)) {
            Some(origin) if origin.spec.pool == volume.spec.pool => {
                pool.abandon_clone(uid, origin.meta.uid).await
            }
            _ => Ok(()),
        };
    };
    let unwanted = status.snapshots.iter().filter(|it| it.deleting).map(VolumeSnapshot::stored_name);
    for snapshot in unwanted.chain(status.backup_bases.iter().map(|base| &base.snapshot)) {
        pool.delete_snapshot(uid, snapshot).await?;
    }
    pool.release(uid, &image).await
}

pub(super) fn report(volume: &Volume, mut status: VolumeStatus, outcome: Result<(), String>) -> VolumeReport {
    match outcome {
        Ok(()) => status.reason.clear(),
        Err(why) => {
            status.reason = why;
            if volume.status.phase == VolumePhase::Creating {
                status.phase = VolumePhase::Failed;
            }
        }
    }
    VolumeReport { name: volume.meta.name.clone(), uid: volume.meta.uid, status, deleted: false }
}

fn waiting(volume: &Volume, why: &str) -> VolumeReport {
    let mut status = volume.status.clone();
    status.reason = why.to_string();
    VolumeReport { name: volume.meta.name.clone(), uid: volume.meta.uid, status, deleted: false }
}

#[cfg(test)]
mod tests {
    use pvc_model::volume::VolumeSpec;
    use pvc_model::{Meta, Timestamp};

    use super::*;
    use crate::agent::pool_checks::look;
    use crate::agent::tests::name;
    use crate::storage::directory::DirectoryStorage;
    use crate::storage::fake::FakeStorage;

    fn root_disk() -> Volume {
        let time = Timestamp(0);
        let meta =
            Meta { name: name("root"), uid: Uid::from_random(1), revision: 1, created: time, updated: time };
        let status = VolumeStatus {
            phase: VolumePhase::Ready,
            reason: String::new(),
            size_bytes: 1 << 20,
            snapshots: Vec::new(),
            worker: None,
            task: None,
            made_with: None,
            witness: None,
            firmware_of: Default::default(),
            imported: None,
            roll_back: None,
            backup_bases: Vec::new(),
            overlay: None,
            adopted: None,
            first_uid: None,
        };
        Volume { meta, spec: VolumeSpec::new(name("shared"), 1 << 20), status }
    }

    #[tokio::test]
    async fn a_failed_snapshot_stays_listed_until_the_pool_has_deleted_it() {
        let pool = FakeStorage::new(name("shared"), 1 << 30);
        let mut pools = Pools::new();
        pools.insert(name("shared"), Arc::new(pool.clone()));
        let pools = Arc::new(pools);
        let mut volume = root_disk();
        volume.status.worker = Some(name("hv1"));
        volume.status.snapshots.push(VolumeSnapshot::new(name("s"), 0));
        for (failures, expected) in [(1, vec![]), (2, vec![true])] {
            pool.faults(|faults| faults.fail = failures);
            let cancel = CancellationToken::new();
            let report =
                work(volume.clone(), Arc::default(), pools.clone(), Arc::default(), None, drop, cancel);
            let status = report.await.expect("a report").status;
            let deleting: Vec<bool> = status.snapshots.iter().map(|snapshot| snapshot.deleting).collect();
            assert_eq!(deleting, expected, "after {failures} failed requests");
            assert!(status.reason.contains("input/output error"), "{}", status.reason);
        }
    }

    #[tokio::test]
    async fn an_empty_pool_delays_no_snapshot_in_another_one_and_gets_no_problem_by_it() {
        let directories = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let mut pools = Pools::new();
        for (pool, directory) in ["shared", "empty"].into_iter().zip(&directories) {
            pools.insert(name(pool), Arc::new(DirectoryStorage::new(name(pool), directory.path().into())));
        }
        let volume = root_disk();
        let pool = &*pools[&volume.spec.pool];
        pool.identify(&Proof::New).await.expect("a new pool");
        pool.create(volume.meta.uid, volume.spec.size_bytes).await.expect("made");

        // The VM has never run, so its firmware state is looked for in all pools.
        let wanted =
            VolumeSnapshot { state_of: Some(Uid::from_random(2)), ..VolumeSnapshot::new(name("first"), 0) };
        snapshot(&pools, pool, &volume, &wanted, &Work::unattended()).await.expect("taken");
        assert_eq!(look(&pools, BTreeMap::new()).await[&name("empty")].state.problem, "");
        pools[&name("empty")].identify(&Proof::New).await.expect("it can get its first volume");
    }
}
