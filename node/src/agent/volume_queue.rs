//! Begins the work on this node's volumes, a few at a time, and checks their pools.
//!
//! What must never happen here: work begins or goes on without a lease.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pvc_model::command::VolumeReport;
use pvc_model::volume::{Volume, VolumePhase, VolumeSnapshot};
use pvc_model::{Name, Revision, Uid};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::link;
use super::live_snapshots::{self, LiveSnapshot};
use super::{Agent, Done, pool_checks, volumes};
use crate::images::{AWAITS_TURN, is_dormant};

/// Work on a volume that failed or had to wait is tried again after this time.
const VOLUME_AGAIN_AFTER: Duration = Duration::from_secs(5);
/// How often the pools are checked.
const POOLS_EVERY: Duration = Duration::from_secs(5);
/// How many volumes are worked on at the same time.
const WORKS_MAX: usize = 4;
/// Imports and copies between pools are counted apart, so that other work does not wait for them.
const TRANSFERS_MAX: usize = 8;

/// The result of work on a volume. It is kept until the view shows it.
pub(super) struct VolumeSaid {
    pub report: VolumeReport,
    /// The revision at which the leader has stored it.
    pub taken: Option<Revision>,
}

/// The work on a volume that is under way.
pub(super) struct VolumeWork {
    cancel: CancellationToken,
    /// The running guest of which it takes a snapshot.
    pub guest: Option<Uid>,
}

impl Agent {
    /// Begins the next piece of work for each volume that this node works on.
    pub(super) fn reconcile_volumes(&mut self) {
        let view = &self.view;
        let now = Instant::now();
        // Forget reports that the view already shows, and those of volumes without work. If there is still work, it is
        // tried again.
        self.volume_reports.retain(|uid, said| {
            said.taken.is_none_or(|taken| view.revision < taken)
                && view.volumes().any(|v| v.meta.uid == *uid && volumes::has_work_here(v, &self.deps.me))
        });
        self.volumes_wait.retain(|_, until| now < *until);
        // What is to be deleted need not be finished before.
        let unwanted = |volume: &&Volume| {
            let status = &volume.status;
            let cancelled = |snapshot: &VolumeSnapshot| snapshot.deleting && !snapshot.ready;
            status.phase == VolumePhase::Deleting
                || status.task.is_none() && status.snapshots.iter().any(cancelled)
        };
        for volume in view.volumes().filter(unwanted) {
            self.volumes_wait.remove(&volume.meta.uid);
            if let Some(work) = self.volumes_busy.get(&volume.meta.uid) {
                work.cancel.cancel();
            }
        }
        let pools = &self.facts.storage.pools;
        let must_yield = |volume: &Volume| volumes::must_yield(volume, view, &self.deps.me, pools);
        for (uid, work) in &self.volumes_busy {
            if view.volumes().find(|volume| volume.meta.uid == *uid).is_none_or(must_yield) {
                work.cancel.cancel();
            }
        }
        let busy = view.volumes().filter(|v| self.volumes_busy.contains_key(&v.meta.uid));
        let mut transfers = busy.filter(|v| volumes::is_transfer(v, view)).count();
        let mut others = self.volumes_busy.len() - transfers;
        let mut queued = BTreeSet::new();
        let has_turn = |volume: &&Volume| {
            let is_transfer = volumes::is_transfer(volume, view);
            let (count, max) = match is_transfer {
                true => (&mut transfers, TRANSFERS_MAX),
                false => (&mut others, WORKS_MAX),
            };
            *count += 1;
            if is_transfer && *count > max {
                queued.insert(volume.meta.uid);
            }
            *count <= max
        };
        let due: Vec<_> = view
            .volumes()
            .filter(|v| volumes::has_work_here(v, &self.deps.me))
            .filter(|v| !self.volumes_busy.contains_key(&v.meta.uid))
            .filter(|v| !self.volume_reports.contains_key(&v.meta.uid))
            .filter(|v| !self.volumes_wait.contains_key(&v.meta.uid))
            .filter(|v| !must_yield(v))
            // The pieces of a queued volume are refused, so none is there to wake it.
            .filter(|v| self.deps.uploads.is_queued(v.meta.uid) || !is_dormant(v, &self.deps.uploads))
            .filter(|v| !v.copied_from().is_some_and(|guest| self.awaits_disks(guest)))
            .filter(has_turn)
            .cloned()
            .collect();
        self.announce_queue(queued);
        // The work may now belong to another node: the leader gives away the work of a silent node, and this one may
        // learn of that late. So nothing is begun unless the lease covers the view.
        if due.is_empty() || !self.deps.lease.covers(view.revision) {
            return;
        }
        let view = view.clone();
        let pools = self.deps.pools.now();
        for volume in due {
            let uid = volume.meta.uid;
            if self.volumes_busy.contains_key(&uid) {
                continue;
            }
            let live = LiveSnapshot::of(&volume, &view, &self.deps.me, |vm| self.firmware(vm));
            let guest = live.as_ref().map(|live| live.guest);
            // The beginning and the end of a snapshot resume the guest, and abort QEMU's copy, also those of another snapshot.
            if guest.is_some() && self.volumes_busy.values().any(|work| work.guest == guest) {
                continue;
            }
            let uids: Vec<Uid> =
                live.as_ref().map_or(vec![uid], |live| live.volumes.iter().map(|v| v.meta.uid).collect());
            let task = volume.status.task.clone();
            let (view, pools, payload) = (view.clone(), pools.clone(), self.payload.clone());
            let (forget, lease) = (self.payload.clone(), self.deps.lease.clone());
            let called_off = CancellationToken::new();
            for uid in &uids {
                self.volumes_busy.insert(*uid, VolumeWork { cancel: called_off.clone(), guest });
            }
            let (hypervisor, uploads) = (self.deps.hypervisor.clone(), self.deps.uploads.clone());
            let proxy = self.deps.settings.image_proxy.clone();
            self.works.spawn(async move {
                let progress =
                    move |p: link::WorkProgress| drop(payload.lock().progress.insert(p.task.clone(), p));
                // The work is cancelled when the lease expires, because another node may get it then.
                let cancel = called_off.clone();
                let work = async {
                    let Some(live) = live else {
                        return vec![(
                            uid,
                            volumes::work(volume, view, pools, uploads, proxy, progress, cancel).await,
                        )];
                    };
                    let work = volumes::attended(volume.status.task.clone(), progress, cancel);
                    live.take(hypervisor.clone(), pools, &work).await
                };
                let reports = tokio::select! {
                    biased;
                    reports = work => reports,
                    () = lease.lapsed() => {
                        called_off.cancel();
                        if let Some(guest) = guest {
                            live_snapshots::release(&*hypervisor, guest).await;
                        }
                        uids.into_iter().map(|uid| (uid, None)).collect()
                    }
                };
                if let Some(task) = task {
                    forget.lock().progress.remove(&task);
                }
                Done::Volumes(reports)
            });
        }
    }

    /// Tells the tasks and the senders of these volumes why nothing happens.
    fn announce_queue(&self, queued: BTreeSet<Uid>) {
        let volumes = self.view.volumes().filter(|volume| queued.contains(&volume.meta.uid));
        let mut payload = self.payload.lock();
        payload.progress.retain(|_, progress| progress.text != AWAITS_TURN);
        for task in volumes.filter_map(|volume| volume.status.task.clone()) {
            let waiting = link::WorkProgress { task: task.clone(), percent: 0, text: AWAITS_TURN.to_owned() };
            payload.progress.entry(task).or_insert(waiting);
        }
        self.deps.uploads.set_queued(queued);
    }

    pub(super) fn finish_volumes(&mut self, reports: Vec<(Uid, Option<VolumeReport>)>) {
        for (uid, report) in reports {
            self.volumes_busy.remove(&uid);
            let Some(report) = report else { continue };
            if !report.status.reason.is_empty() {
                self.volumes_wait.insert(uid, Instant::now() + VOLUME_AGAIN_AFTER);
            }
            self.volume_reports.insert(uid, VolumeSaid { report, taken: None });
        }
    }

    /// Checks the pools from time to time, in a task of its own, so that a pool that hangs delays nothing else.
    pub(super) fn look_at_pools(&mut self, now: Instant) {
        if self.pools_busy || now < self.pools_at {
            return;
        }
        (self.pools_busy, self.pools_at) = (true, now + POOLS_EVERY);
        let (deps, known) = (self.deps.clone(), self.known_volumes());
        let mine = self.view.volumes().filter(|volume| volumes::has_work_here(volume, &deps.me));
        let mine: BTreeSet<Uid> = mine.map(|volume| volume.meta.uid).collect();
        deps.uploads.retain(|volume| mine.contains(volume));
        let pools = deps.pools.now();
        self.works.spawn(async move {
            for pool in pools.values() {
                pool.sweep(&mine).await;
            }
            Done::Pools(pool_checks::look(&pools, known).await)
        });
    }

    pub(super) fn record_pools(&mut self, checks: BTreeMap<Name, pool_checks::PoolCheck>) {
        self.hangs.record_pools(&checks);
        if self.view.level >= pvc_model::feature::HOST_HEALTH {
            let read_only = checks.iter().filter(|(_, check)| check.is_read_only);
            self.facts.storage.read_only = read_only.map(|(pool, _)| pool.clone()).collect();
        }
        self.facts.storage.pools = checks.into_iter().map(|(pool, check)| (pool, check.state)).collect();
    }

    /// The volumes that must exist, by pool.
    pub(super) fn known_volumes(&self) -> BTreeMap<Name, Vec<Uid>> {
        let mut known: BTreeMap<Name, Vec<Uid>> = BTreeMap::new();
        for volume in self.view.volumes().filter(|volume| volume.status.phase == VolumePhase::Ready) {
            known.entry(volume.spec.pool.clone()).or_default().push(volume.meta.uid);
        }
        known
    }
}
