//! A hypervisor with an additional check: a guest may only be started with a valid lease. The lease is calculated
//! independently of the agent. Its copies of disks have their contents.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use pvc_model::Uid;
use pvc_model::disk_move::DiskMovePhase;
use pvc_model::vm::Mac;
use pvc_node::hypervisor::fake::{Emulator, FakeHypervisor, FakeWorld};
use pvc_node::hypervisor::{
    Console, DiskCopy, DiskMirror, EmulatorState, Ending, Guest, GuestNic, GuestSpec, HostFacts, Hypervisor,
    HypervisorError, LiveDisk, LiveNic, MigrateError, MigrationOrder, MigrationProgress, MigrationReport,
    MirrorProgress, Moment, NicPort, ResolvedDisk, Stamp, Unwritable,
};
use pvc_node::storage::{DiskSource, Work};
use raft_store::Pause;
use tokio::sync::watch;

use super::leases::LeaseBook;
use super::net::Place;
use super::storage::Storage;
use crate::invariants::{Invariant, Invariants};

const MIRROR_POLL: Duration = Duration::from_millis(100);

pub struct Watched {
    pub inner: FakeHypervisor,
    pub here: Place,
    pub lease: LeaseBook,
    pub invariants: Invariants,
    /// Freezes the daemon. Then its pending requests do not reach the hypervisor.
    pub pause: Pause,
    pub guests: FakeWorld,
    pub storage: Storage,
}

impl Watched {
    fn emulator(&self, uid: Uid) -> Result<Emulator, HypervisorError> {
        let is_meant = |emulator: &Emulator| emulator.guest == uid && emulator.host == self.here.node();
        self.guests.emulators().into_iter().find(is_meant).ok_or(HypervisorError::NoSuchGuest { uid })
    }

    async fn mirror(&self, uid: Uid, mirror: &DiskMirror) -> Result<MirrorProgress, HypervisorError> {
        if mirror.phase != DiskMovePhase::Copying {
            return self.inner.mirror_disk(uid, mirror).await;
        }
        if self.inner.disks(uid).await?.iter().all(|disk| disk.source.as_ref() != Some(&mirror.from)) {
            let detail = "the guest does not have it".to_owned();
            return Err(HypervisorError::Refused { request: "move the disk", detail });
        }
        if !self.storage.is_mirrored(mirror) {
            tokio::time::sleep(MIRROR_POLL).await;
            return Ok(MirrorProgress::Percent(50));
        }
        let progress = self.inner.mirror_disk(uid, mirror).await?;
        self.storage.copy_disk(&self.emulator(uid)?, &mirror.from, &mirror.to);
        Ok(progress)
    }
}

#[async_trait]
impl Hypervisor for Watched {
    async fn guests(&self) -> Result<Vec<Guest>, HypervisorError> {
        self.pause.hold(self.inner.guests()).await
    }

    async fn probe_guests(
        &self,
        guests: &BTreeSet<Uid>,
    ) -> Result<BTreeMap<Uid, EmulatorState>, HypervisorError> {
        self.pause.hold(self.inner.probe_guests(guests)).await
    }

    fn available_memory_mib(&self) -> Option<u64> {
        self.inner.available_memory_mib()
    }

    fn lacks_kvm(&self) -> bool {
        self.inner.lacks_kvm()
    }

    async fn check_writable(&self, directories: &[PathBuf]) -> Result<(), Unwritable> {
        self.pause.hold(self.inner.check_writable(directories)).await
    }

    fn endings(&self) -> Vec<Ending> {
        self.inner.endings()
    }

    async fn start(&self, spec: &GuestSpec) -> Result<(), HypervisorError> {
        if !self.lease.is_valid() {
            let what = format!("{} starts guest {} without a lease", self.here, spec.name);
            self.invariants.violated(Invariant::LeaseToStart, what);
        }
        self.pause.hold(self.inner.start(spec)).await
    }

    async fn power_button(&self, uid: Uid) -> Result<(), HypervisorError> {
        self.pause.hold(self.inner.power_button(uid)).await
    }

    async fn power_off(&self, uid: Uid) -> Result<(), HypervisorError> {
        self.pause.hold(self.inner.power_off(uid)).await
    }

    async fn resume(&self, uid: Uid) -> Result<(), HypervisorError> {
        self.pause.hold(self.inner.resume(uid)).await
    }

    async fn stamp(&self, uid: Uid, stamp: Stamp) -> Result<(), HypervisorError> {
        self.pause.hold(self.inner.stamp(uid, stamp)).await
    }

    async fn disk_grown(&self, uid: Uid, disk: &DiskSource, size_bytes: u64) -> Result<(), HypervisorError> {
        self.pause.hold(self.inner.disk_grown(uid, disk, size_bytes)).await
    }

    async fn disks(&self, uid: Uid) -> Result<Vec<LiveDisk>, HypervisorError> {
        self.pause.hold(self.inner.disks(uid)).await
    }

    async fn attach_disk(&self, uid: Uid, disk: &ResolvedDisk) -> Result<(), HypervisorError> {
        self.pause.hold(self.inner.attach_disk(uid, disk)).await
    }

    async fn detach_disk(&self, uid: Uid, disk: &DiskSource) -> Result<(), HypervisorError> {
        self.pause.hold(self.inner.detach_disk(uid, disk)).await
    }

    async fn mirror_disk(&self, uid: Uid, mirror: &DiskMirror) -> Result<MirrorProgress, HypervisorError> {
        self.pause.hold(self.mirror(uid, mirror)).await
    }

    async fn limit_disk(&self, uid: Uid, disk: &ResolvedDisk) -> Result<(), HypervisorError> {
        self.pause.hold(self.inner.limit_disk(uid, disk)).await
    }

    async fn go_on_from(&self, spec: &GuestSpec, memory: &Path) -> Result<(), HypervisorError> {
        self.pause.hold(self.inner.go_on_from(spec, memory)).await
    }

    async fn copy_disks(
        &self,
        uid: Uid,
        copies: &[DiskCopy],
        moment: &Moment,
        work: &Work,
    ) -> Result<(), HypervisorError> {
        self.pause.hold(self.inner.copy_disks(uid, copies, &Moment::Now, work)).await?;
        self.storage.copy_to_files(&self.emulator(uid)?, copies);
        if *moment == Moment::Held {
            self.storage.release(uid);
        }
        Ok(())
    }

    async fn hold(&self, uid: Uid) -> Result<(), HypervisorError> {
        self.pause.hold(self.inner.disks(uid)).await?;
        self.storage.hold(self.emulator(uid)?.guest, self.here);
        Ok(())
    }

    async fn release(&self, uid: Uid) -> Result<(), HypervisorError> {
        self.storage.release(uid);
        Ok(())
    }

    async fn resize(&self, uid: Uid, vcpus: u32, memory_mib: u64) -> Result<(), HypervisorError> {
        self.pause.hold(self.inner.resize(uid, vcpus, memory_mib)).await
    }

    async fn change_cd(&self, uid: Uid, drive: &str, cd: Option<&DiskSource>) -> Result<(), HypervisorError> {
        self.pause.hold(self.inner.change_cd(uid, drive, cd)).await
    }

    fn has_bridge(&self, bridge: &str) -> bool {
        self.inner.has_bridge(bridge)
    }

    fn has_other_mtu(&self, port: &NicPort) -> bool {
        self.inner.has_other_mtu(port)
    }

    async fn nics(&self, uid: Uid) -> Result<Vec<LiveNic>, HypervisorError> {
        self.pause.hold(self.inner.nics(uid)).await
    }

    async fn attach_nic(&self, uid: Uid, nic: &GuestNic) -> Result<(), HypervisorError> {
        self.pause.hold(self.inner.attach_nic(uid, nic)).await
    }

    async fn update_nic(&self, uid: Uid, port: &NicPort) -> Result<(), HypervisorError> {
        self.pause.hold(self.inner.update_nic(uid, port)).await
    }

    async fn reconnect_nic(&self, port: &NicPort) -> Result<(), HypervisorError> {
        self.inner.reconnect_nic(port).await
    }

    async fn detach_nic(&self, uid: Uid, mac: Mac) -> Result<(), HypervisorError> {
        self.pause.hold(self.inner.detach_nic(uid, mac)).await
    }

    async fn migrate(&self, uid: Uid, order: &MigrationOrder) -> Result<MigrationReport, MigrateError> {
        self.pause.hold(self.inner.migrate(uid, order)).await
    }

    async fn migration_progress(&self, uid: Uid) -> Result<Option<MigrationProgress>, HypervisorError> {
        self.pause.hold(self.inner.migration_progress(uid)).await
    }

    async fn adjust_write_throttle(&self, uid: Uid) -> Result<(), HypervisorError> {
        self.pause.hold(self.inner.adjust_write_throttle(uid)).await
    }

    async fn lift_write_throttle(&self, uid: Uid) -> Result<(), HypervisorError> {
        self.pause.hold(self.inner.lift_write_throttle(uid)).await
    }

    async fn set_migration_pause(&self, uid: Uid, milliseconds: u32) -> Result<(), HypervisorError> {
        self.pause.hold(self.inner.set_migration_pause(uid, milliseconds)).await
    }

    async fn cancel_migration(&self, uid: Uid) -> Result<(), HypervisorError> {
        self.pause.hold(self.inner.cancel_migration(uid)).await
    }

    async fn console(&self, uid: Uid, take_over: bool) -> Result<Box<dyn Console>, HypervisorError> {
        self.pause.hold(self.inner.console(uid, take_over)).await
    }

    async fn screen(&self, uid: Uid) -> Result<Box<dyn Console>, HypervisorError> {
        self.pause.hold(self.inner.screen(uid)).await
    }

    async fn ask_agent(&self, uid: Uid, command: &str) -> Result<serde_json::Value, HypervisorError> {
        self.pause.hold(self.inner.ask_agent(uid, command)).await
    }

    async fn xml(&self, uid: Uid) -> Result<String, HypervisorError> {
        self.pause.hold(self.inner.xml(uid)).await
    }

    async fn facts(&self) -> Result<HostFacts, HypervisorError> {
        self.pause.hold(self.inner.facts()).await
    }

    fn wakeups(&self) -> watch::Receiver<u64> {
        self.inner.wakeups()
    }
}
