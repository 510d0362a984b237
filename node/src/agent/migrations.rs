//! The source's part of a live migration: it sends the guest, reports the progress, and ends a migration that can't succeed.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pvc_model::{Name, Uid, Vm, Volume};

use super::convergence::{Advice, Convergence};
use super::guest_work::GuestDone;
use super::heartbeat::HeartbeatPayload;
use super::link::WorkProgress;
use super::memory::{Sending, VmMemory};
use super::{Agent, Done, attach, changes};
use crate::hypervisor::{CephTarget, Hypervisor, MigrateError, MigrationOrder, MigrationReport};

const LOOK_EVERY: Duration = Duration::from_millis(400);

struct Watch {
    uid: Uid,
    task: Name,
    hypervisor: Arc<dyn Hypervisor>,
    payload: Arc<Mutex<HeartbeatPayload>>,
    convergence: Convergence,
    copies_disks: bool,
    /// Why the migration is being cancelled.
    failure: Option<String>,
}

impl Watch {
    /// Returns false if the hypervisor shows no migration.
    async fn look(&mut self) -> bool {
        tokio::time::sleep(LOOK_EVERY).await;
        let uid = self.uid;
        let Ok(Some(at)) = self.hypervisor.migration_progress(uid).await else { return false };
        let text = format!("{} MiB sent, {} MiB left", at.sent_bytes >> 20, at.remaining_bytes >> 20);
        let progress = WorkProgress { task: self.task.clone(), percent: at.percent(), text };
        self.payload.lock().progress.insert(self.task.clone(), progress);
        let done = match self.convergence.advise(&at) {
            Advice::GoOn if self.copies_disks => self.hypervisor.adjust_write_throttle(uid).await,
            Advice::GoOn => Ok(()),
            Advice::Pause(milliseconds) => {
                tracing::info!(%uid, milliseconds, "the migration makes no progress; allowing a longer pause");
                self.hypervisor.set_migration_pause(uid, milliseconds).await
            }
            Advice::GiveUp(why) => {
                self.failure.get_or_insert(why);
                self.hypervisor.cancel_migration(uid).await
            }
        };
        if let Err(error) = done {
            tracing::warn!(%uid, %error, "could not change the migration");
        }
        true
    }

    fn finish(self) -> Option<String> {
        self.payload.lock().progress.remove(&self.task);
        self.failure
    }
}

impl Agent {
    fn watch(&self, vm: &Vm, task: &Name) -> Watch {
        Watch {
            uid: vm.uid(),
            task: task.clone(),
            hypervisor: self.deps.hypervisor.clone(),
            payload: self.payload.clone(),
            convergence: Convergence::new(vm.spec.migration_max_downtime_ms),
            copies_disks: vm.migration.as_ref().is_some_and(|migration| !migration.copies.is_empty()),
            failure: None,
        }
    }

    /// Migrates the guest to another host.
    pub(super) fn spawn_migration(&mut self, vm: &Vm, task: Name, mut order: MigrationOrder) {
        let (uid, hypervisor, mut watch) = (vm.uid(), self.deps.hypervisor.clone(), self.watch(vm, &task));
        tracing::info!(vm = %vm.meta.name, to = %order.target_address, "migrating the guest");
        let known =
            |(volume, copy)| Some((self.view.volume(volume)?.clone(), self.view.volume(copy)?.meta.uid));
        let copies: Option<Vec<_>> =
            vm.migration.iter().flat_map(|migration| &migration.copies).map(known).collect();
        let is_grown = |volume: &&Volume| {
            self.memories.get(&uid).is_some_and(|memory| memory.changes.is_outgrown_by(volume))
        };
        let grown = Vec::from_iter(
            vm.volume_names().filter_map(|name| self.view.volume(name)).filter(is_grown).cloned(),
        );
        let pools = self.deps.pools.now();
        order.ceph = self.view.ceph.clone().map(|ceph| CephTarget {
            secret: ceph.fsid,
            user: ceph.user,
            monitors: ceph.monitors,
        });
        self.works.spawn(async move {
            changes::announce_growth(&*hypervisor, &pools, uid, &grown).await;
            match attach::copies(&pools, copies).await {
                Ok(disks) => order.disks = disks,
                Err(detail) => {
                    return Done::Guest(uid, GuestDone::Sent(task, Err(MigrateError::Failed { detail })));
                }
            }
            let watching = async {
                loop {
                    watch.look().await;
                }
            };
            let sent = tokio::select! {
                sent = hypervisor.migrate(uid, &order) => sent,
                () = watching => unreachable!("it watches for ever"),
            };
            let sent = match (sent, watch.finish()) {
                (Err(MigrateError::Cancelled | MigrateError::Failed { .. }), Some(detail)) => {
                    Err(MigrateError::Failed { detail })
                }
                (sent, _) => sent,
            };
            Done::Guest(uid, GuestDone::Sent(task, sent))
        });
    }

    pub(super) fn spawn_migration_watch(&mut self, vm: &Vm, task: Name) {
        let (uid, mut watch) = (vm.uid(), self.watch(vm, &task));
        self.works.spawn(async move {
            while watch.look().await {}
            Done::Guest(uid, GuestDone::Watched(task, watch.finish()))
        });
    }
}

impl VmMemory {
    pub(super) fn finish_sending(&mut self, task: Name, outcome: Result<MigrationReport, MigrateError>) {
        let state = match outcome {
            Ok(cost) => Sending::Arrived(cost.in_words()),
            // Another daemon of this node began the migration. The guest's state will show how it ends.
            Err(MigrateError::UnderWay { .. }) => Sending::Unknown("it had already begun".to_string()),
            Err(MigrateError::Unknown { detail }) => Sending::Unknown(detail),
            Err(
                error @ (MigrateError::Cancelled
                | MigrateError::Failed { .. }
                | MigrateError::NoSuchGuest { .. }),
            ) => Sending::Failed(error.to_string()),
        };
        if matches!(state, Sending::Arrived(_)) {
            self.running_since = None;
        }
        self.sending = Some((task, state));
    }
}
