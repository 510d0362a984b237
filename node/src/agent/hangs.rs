//! Finds the guests that are on, but can't work, and notices a system disk that can't be written, and a lack of memory or KVM.
//!
//! What must never happen here: a pool counts as hung while a guest on this host completes I/O in it; a guest is reported off
//! while this host's kernel may hold writes of it for a hung mount.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pvc_model::disk_move::DiskMovePhase;
use pvc_model::hang::Hang;
use pvc_model::plan::is_short_of_memory;
use pvc_model::pool::PoolKind;
use pvc_model::storage::StorageHealth;
use pvc_model::{Name, Uid, Vm};
use tokio::time::Instant;

use super::io_errors::IoErrors;
use super::view::NodeView;
use super::{Agent, Done, pool_checks};
use crate::hypervisor::{EmulatorState, Guest, GuestState};

const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// Completed I/O shows for this long that a pool works. Quiet guests write about twice a minute.
const PROGRESS_WINDOW: Duration = Duration::from_secs(60);
/// The node's facts must fit into one stored object.
const BLOCKED_MAX: usize = 2000;
/// A guest keeps a broken file open after a remount, and its file system may have become read-only.
const IO_ERRORS: &str =
    "its disk has returned I/O errors, so it may be unable to write; repair the storage, then restart the VM";

/// The VM is not blocked, because its host must not be fenced for a copy.
const HUNG_COPY: &str = "the move of its disk waits for a target pool that does not answer";

const LOW_MEMORY: &str = "it has almost no available memory, so the kernel may soon kill a guest";
pub(super) const NO_KVM: &str = "it has no /dev/kvm: enable virtualization in its BIOS or UEFI settings";

pub(super) struct Probe {
    guests: BTreeMap<Uid, EmulatorState>,
    /// The pools that were silent at its beginning.
    pools: Vec<Name>,
    host_problem: String,
}

/// A pool whose last check got no answer, and what its volumes have done since.
#[derive(Default)]
struct SilentPool {
    probes: u32,
    completed_io: BTreeMap<Uid, u64>,
    last_progress: Option<Instant>,
}

impl SilentPool {
    /// Progress shows between two probes.
    const PROBES_MIN: u32 = 2;

    fn is_hung(&self) -> bool {
        self.probes >= Self::PROBES_MIN && !self.has_progress()
    }

    fn has_progress(&self) -> bool {
        self.last_progress.is_some_and(|last| last.elapsed() <= PROGRESS_WINDOW)
    }
}

/// Whether the mounts of a guest have answered since its end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Flush {
    #[default]
    Unchecked,
    Checking,
    Done,
}

#[derive(Default)]
pub(super) struct Hangs {
    is_probing: bool,
    last_probe: Option<Instant>,
    emulators: BTreeSet<Uid>,
    /// The guests that are being received.
    incoming: BTreeSet<Uid>,
    io_errors: BTreeMap<Uid, IoErrors>,
    silent_pools: BTreeMap<Name, SilentPool>,
    /// Why the host's own disk, its memory or its processor can't take another guest. Empty: they can.
    pub host_problem: String,
}

impl Hangs {
    /// Continues from the report of the daemon before.
    pub fn resume(&mut self, report: &StorageHealth, view: &NodeView, node: &Name) {
        for uid in running_vms(view, node).map(Vm::uid) {
            let has_any = report.stalled.get(&uid).is_some_and(|why| why == IO_ERRORS);
            let is_blocked = report.blocked.get(&uid) == Some(&Hang::WriteErrors);
            let harmless = report.harmless_errors.get(&uid).copied().unwrap_or(0);
            self.io_errors.insert(uid, IoErrors::adopted(has_any, is_blocked, harmless));
        }
        for (uid, hang) in &report.blocked {
            match hang {
                Hang::WriteErrors => {}
                Hang::Emulator => self.emulators.extend([uid]),
                Hang::Pool(pool) => {
                    self.silent_pools.entry(pool.clone()).or_default().probes = SilentPool::PROBES_MIN
                }
            }
        }
    }

    /// Takes note of incoming and paused guests, and forgets those that have ended.
    pub fn record_guests(&mut self, guests: &[Guest]) {
        self.incoming = guests.iter().filter(|guest| guest.incoming).map(|guest| guest.uid).collect();
        let listed: BTreeSet<Uid> = guests.iter().map(|guest| guest.uid).collect();
        self.emulators.retain(|uid| listed.contains(uid));
        self.io_errors.retain(|uid, _| listed.contains(uid));
        for guest in guests.iter().filter(|guest| guest.state == GuestState::DiskError) {
            self.io_errors.entry(guest.uid).or_default().record_pause();
        }
    }

    pub fn is_emulator_hung(&self, uid: Uid) -> bool {
        self.emulators.contains(&uid)
    }

    /// Whether a disk of the VM is in, or moves to, a directory that does not answer.
    pub fn has_silent_mount(&self, view: &NodeView, vm: &Vm) -> bool {
        let is_silent =
            |pool: &Name| self.silent_pools.get(pool).is_some_and(|silent| !silent.has_progress());
        let mut pools = pools_of(view, vm).chain(vm.disk_move.iter().map(|disk_move| &disk_move.to.pool));
        pools.any(|pool| is_silent(pool) && !is_in_ceph(view, pool) && !is_in_lvm(view, pool))
    }

    /// For users, if the guest has had I/O errors.
    pub fn io_trouble(&self, uid: Uid) -> Option<&'static str> {
        self.io_errors.get(&uid)?.has_any.then_some(IO_ERRORS)
    }

    /// For the next daemon.
    pub fn harmless_errors(&self) -> BTreeMap<Uid, u64> {
        let counts = self.io_errors.iter().map(|(uid, errors)| (*uid, errors.harmless));
        counts.filter(|(_, count)| *count > 0).take(BLOCKED_MAX).collect()
    }

    /// For users, if QEMU mirrors the guest's writes into a pool that hangs.
    pub fn move_trouble(&self, vm: &Vm) -> Option<&'static str> {
        let disk_move = vm
            .disk_move
            .as_ref()
            .filter(|now| matches!(now.phase, DiskMovePhase::Copying | DiskMovePhase::Aborting))?;
        self.silent_pools.get(&disk_move.to.pool)?.is_hung().then_some(HUNG_COPY)
    }

    pub fn record_pools(&mut self, checks: &BTreeMap<Name, pool_checks::PoolCheck>) {
        let mut before = std::mem::take(&mut self.silent_pools);
        for (name, _) in checks.iter().filter(|(_, check)| check.timed_out) {
            let known = before.remove(name);
            if known.is_none() {
                self.last_probe = None;
            }
            self.silent_pools.insert(name.clone(), known.unwrap_or_default());
        }
    }

    pub fn record(&mut self, probe: Probe, view: &NodeView) {
        self.is_probing = false;
        self.host_problem = probe.host_problem;
        // A guest that could not be checked may write again.
        for (uid, errors) in &mut self.io_errors {
            errors.is_blocked &= probe.guests.contains_key(uid);
        }
        let were_hung = std::mem::take(&mut self.emulators);
        let mut completed_io = BTreeMap::new();
        for (uid, state) in probe.guests {
            match state {
                EmulatorState::Answers(io) => {
                    completed_io.extend(io.completed);
                    if let Some(disks) = io.disks {
                        self.io_errors.entry(uid).or_default().record(disks);
                    }
                }
                EmulatorState::Silent if !were_hung.contains(&uid) => {}
                EmulatorState::Silent | EmulatorState::Hung => self.emulators.extend([uid]),
            }
        }
        for (name, pool) in self.silent_pools.iter_mut().filter(|(name, _)| probe.pools.contains(name)) {
            pool.probes += 1;
            for volume in view.volumes().filter(|volume| volume.spec.pool == *name && !volume.spec.image) {
                let Some(count) = completed_io.get(&volume.meta.uid).copied() else { continue };
                if pool.completed_io.insert(volume.meta.uid, count).is_some_and(|before| before < count) {
                    pool.last_progress = Some(Instant::now());
                }
            }
        }
    }

    /// Judged by the cluster's view, because hung guests can keep the hypervisor from listing them.
    pub fn blocked(&self, view: &NodeView, node: &Name) -> BTreeMap<Uid, Hang> {
        let hang = |vm: &Vm| {
            let hung = pools_of(view, vm)
                .filter(|pool| self.silent_pools.get(*pool).is_some_and(SilentPool::is_hung));
            // A pool outside Ceph needs the stronger remedy.
            let pool = hung.min_by_key(|pool| is_in_ceph(view, pool)).cloned();
            let fails_to_write = self.io_errors.get(&vm.uid()).is_some_and(|errors| errors.is_blocked);
            // A restart would wait for that mount too, and then end in a fence.
            if pool.is_some() || self.has_silent_mount(view, vm) {
                return pool.map(Hang::Pool);
            }
            let emulator = self.is_emulator_hung(vm.uid()).then_some(Hang::Emulator);
            emulator.or(fails_to_write.then_some(Hang::WriteErrors))
        };
        running_vms(view, node).filter_map(|vm| Some((vm.uid(), hang(vm)?))).take(BLOCKED_MAX).collect()
    }
}

fn running_vms<'v>(view: &'v NodeView, node: &Name) -> impl Iterator<Item = &'v Vm> {
    view.vms.values().map(|vm| &**vm).filter(|vm| vm.placed_on(node) && vm.has_guest())
}

/// A guest works without its CDs.
fn pools_of<'v>(view: &'v NodeView, vm: &Vm) -> impl Iterator<Item = &'v Name> {
    let disks = vm.spec.disks.iter().filter(|disk| !disk.cdrom);
    disks.filter_map(|disk| Some(&view.volume(&disk.volume)?.spec.pool))
}

fn is_in_ceph(view: &NodeView, pool: &Name) -> bool {
    view.ceph.as_ref().is_some_and(|ceph| ceph.pools.contains(pool))
}

fn is_in_lvm(view: &NodeView, pool: &Name) -> bool {
    view.pools.iter().any(|added| added.meta.name == *pool && added.spec.kind == PoolKind::LvmThin)
}

impl Agent {
    /// Begins a probe in a task of its own, if one is due.
    pub(super) fn probe_hangs(&mut self, now: Instant) {
        if self.hangs.is_probing || self.hangs.last_probe.is_some_and(|last| now < last + PROBE_INTERVAL) {
            return;
        }
        self.hangs.is_probing = true;
        self.hangs.last_probe = Some(now);
        let pools: Vec<Name> = self.hangs.silent_pools.keys().cloned().collect();
        let mut guests = self.hangs.incoming.clone();
        guests.extend(running_vms(&self.view, &self.deps.me).map(Vm::uid));
        // After a recovery or a restore, the view lacks the VMs until their guests are counted.
        guests.extend(self.unknown_guests.iter().copied());
        let was_short = self.hangs.host_problem == LOW_MEMORY;
        let available_mib = self.deps.hypervisor.available_memory_mib();
        let is_short = available_mib.is_some_and(|mib| is_short_of_memory(&self.facts, mib, was_short));
        let memory_problem = if is_short { LOW_MEMORY } else { "" };
        let problem = if self.deps.hypervisor.lacks_kvm() { NO_KVM } else { memory_problem };
        let deps = self.deps.clone();
        self.works.spawn(async move {
            let directories = [deps.settings.console_dir.clone(), deps.settings.seeds_dir.clone()];
            let (writable, guests) = tokio::join!(
                deps.hypervisor.check_writable(&directories),
                deps.hypervisor.probe_guests(&guests)
            );
            Done::Hangs(Probe {
                guests: guests.unwrap_or_default(),
                pools,
                host_problem: writable.err().map_or(problem.to_owned(), |error| error.to_string()),
            })
        });
    }

    /// Whether the end of the VM's guest must not be reported yet. Begins the check of its mounts.
    pub(super) fn awaits_flush(&mut self, vm: &Vm, is_listed: bool) -> bool {
        let uid = vm.uid();
        let flush = &mut self.memories.entry(uid).or_default().flush;
        if is_listed {
            *flush = Flush::Unchecked;
        }
        // A migration flushes by itself.
        if is_listed || !vm.has_guest() || !vm.placed_on(&self.deps.me) || vm.migration.is_some() {
            return false;
        }
        if *flush == Flush::Unchecked {
            let pools = self.deps.pools.now();
            let names = pools_of(&self.view, vm).filter(|pool| !is_in_ceph(&self.view, pool));
            let mounts: BTreeMap<_, _> =
                names.filter_map(|name| Some((name.clone(), pools.get(name)?.clone()))).collect();
            if mounts.is_empty() {
                return false;
            }
            *flush = Flush::Checking;
            self.works.spawn(async move {
                let checks = pool_checks::look(&mounts, BTreeMap::new()).await;
                Done::Flush(
                    uid,
                    if checks.values().any(|check| check.timed_out) { Flush::Unchecked } else { Flush::Done },
                )
            });
        }
        *flush != Flush::Done
    }
}
