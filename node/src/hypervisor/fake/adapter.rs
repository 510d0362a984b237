//! One host's view of the model: implements the trait and applies the faults.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use pvc_model::Uid;
use pvc_model::vm::Mac;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::watch;

use super::nics::no_bridge;
use super::world::{Host, State, TransferEnd};
use super::{FakeHypervisor, FakeWorld};
use crate::hypervisor::{
    Console, DiskCopy, DiskMirror, EmulatorState, EndReason, Ending, Guest, GuestNic, GuestSpec, GuestState,
    HostFacts, Hypervisor, HypervisorError, LiveDisk, LiveNic, MigrateError, MigrationOrder,
    MigrationProgress, MigrationReport, MirrorProgress, Moment, NicPort, ResolvedDisk, Stamp, Unwritable,
};
use crate::storage::{DiskSource, Work};

impl FakeHypervisor {
    /// Applies the faults that affect every request.
    async fn reach(&self, request: &'static str) -> Result<(), HypervisorError> {
        let (delay, hang, deadline) = self.world.look(|s| {
            let faults = s.hosts.get(&self.host).map(|h| h.faults.clone()).unwrap_or_default();
            (faults.delay, faults.hang, s.timing.deadline)
        });
        if hang {
            tokio::time::sleep(deadline).await;
            return Err(HypervisorError::Deadline { request, seconds: deadline.as_secs() });
        }
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        self.world.look(|s| self.check_reachable(s))
    }

    fn check_reachable(&self, state: &State) -> Result<(), HypervisorError> {
        match state.hosts.get(&self.host) {
            Some(host) if host.powered && !host.faults.unreachable => Ok(()),
            Some(_) | None => Err(HypervisorError::Unreachable {
                uri: format!("fake://{}", self.host),
                detail: "connection refused".to_owned(),
            }),
        }
    }

    fn changes(&self) -> watch::Receiver<u64> {
        let on = |h: &Host| h.changed.subscribe();
        // For an unknown host there are no changes: the sender is dropped, but the receiver stays valid.
        self.world.look(|s| s.hosts.get(&self.host).map(on)).unwrap_or_else(|| watch::channel(0).1)
    }
}

#[async_trait]
impl Hypervisor for FakeHypervisor {
    async fn guests(&self) -> Result<Vec<Guest>, HypervisorError> {
        self.reach("list its guests").await?;
        Ok(self.world.guests_on(&self.host))
    }

    async fn probe_guests(
        &self,
        guests: &BTreeSet<Uid>,
    ) -> Result<BTreeMap<Uid, EmulatorState>, HypervisorError> {
        self.reach("probe its guests").await?;
        Ok(self.world.look(|state| state.probe(&self.host, guests)))
    }

    fn available_memory_mib(&self) -> Option<u64> {
        self.world.faults_of(&self.host).available_memory_mib
    }

    fn lacks_kvm(&self) -> bool {
        self.world.faults_of(&self.host).lacks_kvm
    }

    async fn check_writable(&self, _: &[PathBuf]) -> Result<(), Unwritable> {
        let fault = self.world.faults_of(&self.host).system_disk;
        fault.map_or(Ok(()), |kind| Err(Unwritable { directory: "/var".into(), kind }))
    }

    fn endings(&self) -> Vec<Ending> {
        self.world.look(|s| match s.hosts.get_mut(&self.host) {
            Some(host) if host.powered && !host.faults.unreachable => host.endings.drain(..).collect(),
            Some(_) | None => Vec::new(),
        })
    }

    async fn start(&self, spec: &GuestSpec) -> Result<(), HypervisorError> {
        const REQUEST: &str = "start the guest";
        self.render(spec)?;
        self.reach(REQUEST).await?;
        let hangs = self.world.look(|s| {
            let hanging = s.hosts.get_mut(&self.host).map(|host| &mut host.faults.hang_starts);
            hanging.filter(|left| **left > 0).map(|left| *left -= 1).is_some()
        });
        if hangs {
            std::future::pending::<()>().await;
        }
        let (takes, deadline) = self.world.look(|s| (s.timing.start, s.timing.deadline));
        let lost = self.world.look(|s| {
            self.check_reachable(s)?;
            let lacks = s.lacks_bridge(&self.host, spec);
            let Some(host) = s.hosts.get_mut(&self.host) else { return Ok(false) };
            if host.guests.contains_key(&spec.uid) {
                return Err(HypervisorError::AlreadyHere { uid: spec.uid });
            }
            if let Some(kind) = host.faults.system_disk {
                return Err(HypervisorError::Refused { request: REQUEST, detail: kind.to_string() });
            }
            if host.faults.fail_starts > 0 {
                host.faults.fail_starts -= 1;
                let detail = "internal error: process exited while connecting to monitor".to_owned();
                return Err(HypervisorError::Refused { request: REQUEST, detail });
            }
            if let Some(bridge) = lacks {
                return Err(HypervisorError::Refused { request: REQUEST, detail: no_bridge(&bridge) });
            }
            let lost = host.faults.lose_starts > 0;
            host.faults.lose_starts = host.faults.lose_starts.saturating_sub(1);
            // The guest uses its disks from now on, before the answer is sent.
            s.boot(&self.host, spec);
            Ok(lost)
        })?;
        if lost {
            tokio::time::sleep(deadline).await;
            return Err(HypervisorError::Deadline { request: REQUEST, seconds: deadline.as_secs() });
        }
        tokio::time::sleep(takes).await;
        Ok(())
    }

    async fn power_button(&self, uid: Uid) -> Result<(), HypervisorError> {
        self.reach("press the power button").await?;
        match self.world.look(|s| s.press_power_button(&self.host, uid)) {
            true => Ok(()),
            false => Err(HypervisorError::NoSuchGuest { uid }),
        }
    }

    async fn power_off(&self, uid: Uid) -> Result<(), HypervisorError> {
        self.reach("power the guest off").await?;
        self.world.look(|s| s.end_guest(&self.host, uid, EndReason::PoweredOff));
        Ok(())
    }

    async fn resume(&self, uid: Uid) -> Result<(), HypervisorError> {
        self.reach("resume the guest").await?;
        self.world.stand(uid, GuestState::Running);
        Ok(())
    }

    async fn stamp(&self, uid: Uid, stamp: Stamp) -> Result<(), HypervisorError> {
        self.reach("update the guest's metadata").await?;
        self.world.look(|s| {
            let guest = s.hosts.get_mut(&self.host).and_then(|h| h.guests.get_mut(&uid));
            guest.ok_or(HypervisorError::NoSuchGuest { uid })?.stamp = stamp;
            Ok(())
        })
    }

    async fn disk_grown(
        &self,
        uid: Uid,
        _disk: &DiskSource,
        _size_bytes: u64,
    ) -> Result<(), HypervisorError> {
        self.reach("grow the disk").await?;
        let here = self.world.look(|s| s.hosts.get(&self.host).is_some_and(|h| h.guests.contains_key(&uid)));
        if here { Ok(()) } else { Err(HypervisorError::NoSuchGuest { uid }) }
    }

    async fn disks(&self, uid: Uid) -> Result<Vec<LiveDisk>, HypervisorError> {
        self.reach("list the disks").await?;
        if self.world.faults_of(&self.host).frozen_guests.contains(&uid) {
            return Err(HypervisorError::Deadline { request: "list the disks", seconds: 0 });
        }
        self.world.look(|s| s.live_disks(&self.host, uid))
    }

    async fn attach_disk(&self, uid: Uid, disk: &ResolvedDisk) -> Result<(), HypervisorError> {
        self.reach("attach a disk").await?;
        if self.world.faults_of(&self.host).refuse_disks {
            let detail = "it has no free PCI slot".to_owned();
            return Err(HypervisorError::Refused { request: "attach a disk", detail });
        }
        self.world.look(|s| s.attach_disk(&self.host, uid, disk))
    }

    async fn detach_disk(&self, uid: Uid, disk: &DiskSource) -> Result<(), HypervisorError> {
        self.reach("detach a disk").await?;
        self.world.look(|s| s.detach_disk(&self.host, uid, disk))
    }

    /// Its volumes have no content to copy.
    async fn mirror_disk(&self, uid: Uid, mirror: &DiskMirror) -> Result<MirrorProgress, HypervisorError> {
        self.reach("move the disk").await?;
        let mut changes = self.changes();
        while self.world.faults_of(&self.host).frozen_guests.contains(&uid) && changes.changed().await.is_ok()
        {
        }
        if self.world.faults_of(&self.host).mirrors_stay_in == Some(mirror.phase) {
            return Ok(MirrorProgress::Percent(50));
        }
        self.world.look(|s| s.mirror_disk(&self.host, uid, mirror))
    }

    async fn limit_disk(&self, _: Uid, _: &ResolvedDisk) -> Result<(), HypervisorError> {
        self.reach("limit a disk").await
    }

    /// Its guests have no memory that could be saved.
    async fn go_on_from(&self, spec: &GuestSpec, _: &Path) -> Result<(), HypervisorError> {
        self.start(spec).await
    }

    async fn copy_disks(
        &self,
        uid: Uid,
        copies: &[DiskCopy],
        moment: &Moment,
        _: &Work,
    ) -> Result<(), HypervisorError> {
        self.reach("copy the disks").await?;
        if *moment == Moment::Held {
            self.release(uid).await?;
        }
        let disks = self.world.look(|s| s.live_disks(&self.host, uid))?;
        if copies.iter().any(|copy| disks.iter().all(|disk| disk.source.as_ref() != Some(&copy.disk))) {
            let detail = "the guest does not have one of them".to_owned();
            return Err(HypervisorError::Refused { request: "copy the disks", detail });
        }
        Ok(())
    }

    async fn hold(&self, uid: Uid) -> Result<(), HypervisorError> {
        self.world.stand(uid, GuestState::Paused);
        Ok(())
    }

    async fn release(&self, uid: Uid) -> Result<(), HypervisorError> {
        self.reach("release the guest").await?;
        self.world.stand(uid, GuestState::Running);
        Ok(())
    }

    async fn resize(&self, uid: Uid, vcpus: u32, memory_mib: u64) -> Result<(), HypervisorError> {
        self.reach("resize the guest").await?;
        self.world.look(|s| {
            let guest = s.hosts.get_mut(&self.host).and_then(|h| h.guests.get_mut(&uid));
            let spec = &mut guest.ok_or(HypervisorError::NoSuchGuest { uid })?.spec.spec;
            spec.vcpus = vcpus.min(spec.vcpu_limit());
            spec.memory_mib = memory_mib.min(spec.memory_limit_mib());
            Ok(())
        })
    }

    async fn change_cd(&self, uid: Uid, drive: &str, cd: Option<&DiskSource>) -> Result<(), HypervisorError> {
        self.reach("change a CD").await?;
        self.world.look(|s| s.change_cd(&self.host, uid, drive, cd))
    }

    fn has_bridge(&self, bridge: &str) -> bool {
        self.world.look(|s| s.has_bridge(&self.host, bridge))
    }

    fn has_other_mtu(&self, _: &NicPort) -> bool {
        false
    }

    async fn nics(&self, uid: Uid) -> Result<Vec<LiveNic>, HypervisorError> {
        self.reach("describe the guest").await?;
        self.world.look(|s| s.live_nics(&self.host, uid))
    }

    async fn attach_nic(&self, uid: Uid, nic: &GuestNic) -> Result<(), HypervisorError> {
        self.reach("attach a NIC").await?;
        self.world.look(|s| s.attach_nic(&self.host, uid, nic))
    }

    async fn update_nic(&self, uid: Uid, port: &NicPort) -> Result<(), HypervisorError> {
        self.reach("change a NIC").await?;
        self.world.look(|s| s.update_nic(&self.host, uid, port))
    }

    /// Its NICs never lose their bridges.
    async fn reconnect_nic(&self, _: &NicPort) -> Result<(), HypervisorError> {
        Ok(())
    }

    async fn detach_nic(&self, uid: Uid, mac: Mac) -> Result<(), HypervisorError> {
        self.reach("detach a NIC").await?;
        self.world.look(|s| s.detach_nic(&self.host, uid, mac))
    }

    async fn migrate(&self, uid: Uid, order: &MigrationOrder) -> Result<MigrationReport, MigrateError> {
        let failed = |e: HypervisorError| MigrateError::Failed { detail: e.to_string() };
        self.reach("begin the migration").await.map_err(failed)?;
        let mut changes = self.changes();
        let (number, lost) = self.world.look(|s| {
            let guest = s.hosts.get(&self.host).and_then(|h| h.guests.get(&uid));
            match guest {
                None => return Err(MigrateError::NoSuchGuest { uid }),
                Some(guest) if guest.transfer.is_some() => return Err(MigrateError::UnderWay { uid }),
                Some(_) => {}
            }
            let number =
                s.begin_transfer(&self.host, uid, order).map_err(|detail| MigrateError::Failed { detail })?;
            let faults = s.hosts.get_mut(&self.host).map(|h| &mut h.faults);
            let lost = faults.is_some_and(|f| {
                let lost = f.lose_migrations > 0;
                f.lose_migrations = f.lose_migrations.saturating_sub(1);
                lost
            });
            Ok((number, lost))
        })?;
        if lost {
            return Err(MigrateError::Unknown {
                detail: "the connection to the hypervisor was lost".to_owned(),
            });
        }
        loop {
            let end = self.world.look(|s| {
                self.check_reachable(s).map_err(|e| MigrateError::Unknown { detail: e.to_string() })?;
                Ok(s.transfers.get(&number).and_then(|t| t.end.clone()))
            })?;
            match end {
                Some(TransferEnd::Done(report)) => return Ok(report),
                Some(TransferEnd::Cancelled) => return Err(MigrateError::Cancelled),
                Some(TransferEnd::Failed(detail)) => return Err(MigrateError::Failed { detail }),
                None => {}
            }
            if changes.changed().await.is_err() {
                return Err(MigrateError::Unknown { detail: "the world has ended".to_owned() });
            }
        }
    }

    async fn migration_progress(&self, uid: Uid) -> Result<Option<MigrationProgress>, HypervisorError> {
        self.reach("read the migration's progress").await?;
        Ok(self.world.look(|s| {
            let transfer = s.hosts.get(&self.host).and_then(|h| h.guests.get(&uid)).and_then(|g| g.transfer);
            transfer.and_then(|t| s.progress(t))
        }))
    }

    /// Copies of this model take a fixed time.
    async fn adjust_write_throttle(&self, _: Uid) -> Result<(), HypervisorError> {
        self.reach("adjust the throttle of its writes").await
    }

    async fn lift_write_throttle(&self, _: Uid) -> Result<(), HypervisorError> {
        self.reach("lift the throttle of its writes").await
    }

    /// Transfers of this model take a fixed time.
    async fn set_migration_pause(&self, _: Uid, _: u32) -> Result<(), HypervisorError> {
        self.reach("set the migration's pause").await
    }

    async fn cancel_migration(&self, uid: Uid) -> Result<(), HypervisorError> {
        self.reach("cancel the migration").await?;
        self.world.look(|s| {
            let transfer = s.hosts.get(&self.host).and_then(|h| h.guests.get(&uid)).and_then(|g| g.transfer);
            if let Some(transfer) = transfer {
                s.cancel_transfer(transfer);
            }
        });
        Ok(())
    }

    async fn console(&self, uid: Uid, take_over: bool) -> Result<Box<dyn Console>, HypervisorError> {
        self.reach("open the console").await?;
        let changes = self.changes();
        let (session, greeting) = self.world.look(|s| {
            let session = s.number();
            let host = s.hosts.get_mut(&self.host);
            let guest =
                host.and_then(|h| h.guests.get_mut(&uid)).ok_or(HypervisorError::NoSuchGuest { uid })?;
            if guest.console.is_some() && !take_over {
                return Err(HypervisorError::ConsoleBusy { uid });
            }
            guest.console = Some(session);
            Ok((session, format!("{} console\r\n", guest.spec.name)))
        })?;
        // This change notifies the session that was displaced.
        self.world.faults(&self.host, |_| ());
        let (ours, theirs) = tokio::io::duplex(4096);
        let echo = Echo { world: self.world.clone(), host: self.host.clone(), uid, session, changes };
        tokio::spawn(echo.run(theirs, greeting));
        Ok(Box::new(ours))
    }

    /// Says only what VNC servers say first.
    async fn screen(&self, uid: Uid) -> Result<Box<dyn Console>, HypervisorError> {
        self.reach("open the screen").await?;
        let runs = self.world.look(|s| s.hosts.get(&self.host).is_some_and(|h| h.guests.contains_key(&uid)));
        if !runs {
            return Err(HypervisorError::NoSuchGuest { uid });
        }
        let (ours, mut theirs) = tokio::io::duplex(4096);
        theirs.write_all(b"RFB 003.008\n").await.map_err(|error| HypervisorError::Refused {
            request: "open the screen",
            detail: error.to_string(),
        })?;
        Ok(Box::new(ours))
    }

    /// A guest without an agent.
    async fn ask_agent(&self, _: Uid, _: &str) -> Result<serde_json::Value, HypervisorError> {
        self.reach("ask the guest agent").await?;
        let detail = "QEMU guest agent is not connected".to_owned();
        Err(HypervisorError::Refused { request: "ask the guest agent", detail })
    }

    async fn xml(&self, uid: Uid) -> Result<String, HypervisorError> {
        self.reach("describe the guest").await?;
        let spec = self.world.look(|s| {
            let guest = s.hosts.get(&self.host).and_then(|h| h.guests.get(&uid));
            guest.map(|g| GuestSpec { stamp: g.stamp, ..g.spec.clone() })
        });
        self.render(&spec.ok_or(HypervisorError::NoSuchGuest { uid })?)
    }

    async fn facts(&self) -> Result<HostFacts, HypervisorError> {
        self.reach("describe the host").await?;
        Ok(HostFacts {
            cpus: 8,
            memory_mib: 16384,
            emulator: "fake 1.0.0".to_owned(),
            hypervisor: "fake 1.0.0".to_owned(),
            ..HostFacts::default()
        })
    }

    fn wakeups(&self) -> watch::Receiver<u64> {
        self.changes()
    }
}

/// A fake guest's console: prints a greeting, then echoes its input.
struct Echo {
    world: FakeWorld,
    host: pvc_model::Name,
    uid: Uid,
    session: u64,
    changes: watch::Receiver<u64>,
}

impl Echo {
    async fn run(mut self, mut stream: DuplexStream, greeting: String) {
        if stream.write_all(greeting.as_bytes()).await.is_ok() {
            let mut buffer = [0u8; 1024];
            while self.is_current() {
                tokio::select! {
                    read = stream.read(&mut buffer) => match read {
                        Ok(n) if n > 0 => if stream.write_all(&buffer[..n]).await.is_err() { break },
                        Ok(_) | Err(_) => break,
                    },
                    changed = self.changes.changed() => if changed.is_err() { break },
                }
            }
        }
        if self.is_current() {
            self.world.look(|s| {
                let host = s.hosts.get_mut(&self.host);
                if let Some(guest) = host.and_then(|h| h.guests.get_mut(&self.uid)) {
                    guest.console = None;
                }
            });
        }
    }

    fn is_current(&self) -> bool {
        let session = |s: &mut State| s.hosts.get(&self.host)?.guests.get(&self.uid)?.console;
        self.world.look(session) == Some(self.session)
    }
}
