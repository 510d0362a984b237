//! Carries out an action on a guest in the background, and remembers what came of it.
//!
//! What must never happen here: QEMU is started after the lease that allowed it has expired.

use std::collections::BTreeSet;

use pvc_model::disk_move::DiskMoveReport;
use pvc_model::nic::Nic;
use pvc_model::vm::DiskBus;
use pvc_model::volume::Volume;
use pvc_model::{Name, Uid, Vm, drive, feature, pci, storage};
use tokio::time::Instant;

use super::changes::{self, Outcome, Wanted};
use super::decide::Action;
use super::memory::{Doing, Receiving, Sending};
use super::{Agent, Deps, Done, attach, nics, seeds};
use crate::hypervisor::xml::{self, LivePci};
use crate::hypervisor::{Guest, GuestSpec, HypervisorError, MigrateError, MigrationReport, Stamp, VirtType};
use crate::storage::DiskSource;

/// The result of some work on a guest.
pub(super) enum GuestDone {
    Started(Result<Launch, HypervisorError>),
    /// The start waits for the VM's disks, for this reason.
    Stalled(String),
    Other,
    /// What came of an action on what its firmware remembers.
    Firmware(Action, Result<(), String>),
    Sent(Name, Result<MigrationReport, MigrateError>),
    /// A migration of an earlier daemon has ended. The text says why this daemon has cancelled it.
    Watched(Name, Option<String>),
    Looked(Name, Result<(), String>),
    /// The guest was changed to this.
    Changed(Wanted, Outcome),
    DiskMoved(DiskMoveReport),
    /// The guest's NICs were compared with `nics`. `problem` says what is still wrong with them.
    Nics {
        nics: Vec<Nic>,
        problem: String,
        addresses: Option<LivePci>,
        lacks_disk: bool,
    },
}

pub(super) enum Launch {
    Booted,
    /// From the memory of a snapshot, and so with the devices of then.
    Resumed,
}

impl Agent {
    pub(super) fn begin_work(&mut self, vm: &Vm, guest: Option<&Guest>, action: Action) {
        let uid = vm.uid();
        let hypervisor = self.deps.hypervisor.clone();
        let memory = self.memories.entry(uid).or_default();
        match action {
            Action::Nothing => {}
            Action::Start => {
                tracing::info!(vm = %vm.meta.name, "starting");
                memory.doing = Some(Doing::Start);
                memory.changes.started(changes::wanted(&self.view, vm, vm.spec_generation));
                self.spawn_start(vm);
            }
            Action::PowerButton => {
                memory.doing = Some(Doing::Other);
                tracing::info!(vm = %vm.meta.name, "pressing the power button");
                self.works.spawn(async move {
                    tell(uid, "press the power button", hypervisor.power_button(uid).await)
                });
            }
            Action::PowerOff => {
                memory.doing = Some(Doing::Other);
                let epoch = guest.map(|g| g.stamp.epoch);
                tracing::info!(vm = %vm.meta.name, ?epoch, "powering off");
                self.works.spawn(async move { tell(uid, "power off", hypervisor.power_off(uid).await) });
            }
            Action::Stamp(stamp) => {
                memory.doing = Some(Doing::Other);
                self.works.spawn(async move { tell(uid, "stamp", hypervisor.stamp(uid, stamp).await) });
            }
            Action::GoOn { after_disk_error } => {
                memory.doing = Some(Doing::Other);
                self.spawn_go_on(vm, after_disk_error);
            }
            Action::SaveTpm { .. } | Action::DropTpm | Action::ForgetFirmware => {
                memory.doing = Some(Doing::Other);
                self.spawn_firmware(vm, action);
            }
            Action::Nics => {
                memory.nics.busy = true;
                self.spawn_nics(vm);
            }
            Action::Change => {
                let generation = guest.map_or(0, |guest| guest.stamp.spec_generation);
                if let Some(wanted) = changes::wanted(&self.view, vm, generation) {
                    memory.doing = Some(Doing::Other);
                    self.spawn_change(vm, wanted);
                }
            }
            Action::MoveDisk(_) => {
                memory.doing = Some(Doing::Other);
                self.spawn_disk_move(vm);
            }
            Action::CheckReceiving { task } => {
                memory.doing = Some(Doing::Other);
                self.spawn_check(vm, task);
            }
            Action::CheckRoom { task } => {
                memory.doing = Some(Doing::Other);
                let room = self.check_room(vm, false);
                self.works.spawn(async move { Done::Guest(uid, GuestDone::Looked(task, room.await)) });
            }
            Action::Migrate { task, order } => {
                memory.sending = Some((task.clone(), Sending::UnderWay));
                self.spawn_migration(vm, task, order);
            }
            Action::WatchMigration { task } => {
                memory.sending = Some((task.clone(), Sending::UnderWay));
                self.spawn_migration_watch(vm, task);
            }
            Action::CancelMigration => {
                self.works.spawn(async move {
                    tell(uid, "cancel the migration", hypervisor.cancel_migration(uid).await)
                });
            }
        }
    }

    fn spawn_nics(&mut self, vm: &Vm) {
        let (uid, hypervisor) = (vm.uid(), self.deps.hypervisor.clone());
        let (wanted, nics) = (self.view.guest_nics(vm), vm.spec.nics.clone());
        let is_first = self.memories.get(&uid).is_some_and(|memory| memory.nics.is_first_check());
        let reads_pci = is_first || pci::is_incomplete(&vm.spec) || vm.spec.pci_addresses.is_empty();
        let reads_pci = reads_pci || drive::is_incomplete(&vm.spec);
        let reads_pci = reads_pci && self.view.level >= feature::VM_IDENTITY;
        // A guest can eject only PCI devices.
        let ejectable =
            vm.spec.disks.iter().filter(|disk| !is_first && !disk.cdrom && disk.bus == DiskBus::Virtio);
        let volumes = ejectable.filter_map(|disk| self.view.volume(&disk.volume));
        let volumes = volumes.map(|volume| volume.meta.uid).collect();
        self.works.spawn(async move {
            let lacks_disk = changes::lacks_any(&*hypervisor, uid, &volumes).await;
            let problem = nics::put_right(hypervisor.clone(), uid, &wanted).await;
            let document = if reads_pci { hypervisor.xml(uid).await.ok() } else { None };
            let addresses = document.and_then(|document| xml::pci_addresses(&document).ok());
            Done::Guest(uid, GuestDone::Nics { nics, problem, addresses, lacks_disk })
        });
    }

    fn spawn_change(&mut self, vm: &Vm, wanted: Wanted) {
        let (uid, deps) = (vm.uid(), self.deps.clone());
        let volumes =
            vm.volume_names().filter_map(|name| Some((name.clone(), self.view.volume(name)?.clone())));
        let is_changed = vm
            .current_observation()
            .is_some_and(|seen| ![0, vm.spec.devices_checksum()].contains(&seen.applied_devices));
        let changes = self.memories.get(&uid).map(|memory| &memory.changes);
        let knows_before = changes.is_some_and(|changes| changes.knows_before());
        let is_applied = changes.is_some_and(|changes| changes.is_applied(&wanted));
        let mut unfound = vm.unfound_disks.clone();
        // Below this level, the state does not say which disks a guest was found with.
        if self.view.level < feature::FOUND_DISKS && vm.confirmed > 0 && !knows_before {
            unfound.extend(vm.volume_names().cloned());
        }
        let wish = changes::Wish {
            uid,
            wanted,
            volumes: volumes.collect(),
            has_own_xml: !vm.spec.raw_xml.is_empty(),
            seed: deps.settings.seed(vm).map(|path| DiskSource::RawFile { path }),
            changes_cds: is_changed || (knows_before && !is_applied),
            unfound,
        };
        let ceph = self.prepare_ceph(vm);
        self.works.spawn(async move {
            let outcome = match ceph.await {
                Ok(()) => changes::put_right(deps.hypervisor.clone(), &deps.pools.now(), &wish).await,
                Err(problem) => Outcome { problem, ..Outcome::default() },
            };
            Done::Guest(uid, GuestDone::Changed(wish.wanted, outcome))
        });
    }

    fn spawn_start(&mut self, vm: &Vm) {
        let (uid, deps, vm) = (vm.uid(), self.deps.clone(), vm.clone());
        let life = deps.lease.life();
        let volumes: Vec<_> = vm.spec.disks.iter().map(|d| self.view.volume(&d.volume).cloned()).collect();
        let nics = self.view.guest_nics(&vm);
        let firmware = storage::remembers(&vm).then(|| self.firmware(&vm));
        let (seed, seed_disk) = (seeds::of(&self.view, &vm), deps.settings.seed(&vm));
        let ceph = self.prepare_ceph(&vm);
        self.works.spawn(async move {
            deps.settings.remove_earlier_console_log(&vm.meta);
            if let Err(why) = seeds::write(seed_disk.as_deref(), seed) {
                return Done::Guest(uid, GuestDone::Stalled(why));
            }
            if let Err(why) = ceph.await {
                return Done::Guest(uid, GuestDone::Stalled(why));
            }
            let disks = match attach::disks(&deps.pools.now(), &vm, &volumes).await {
                Ok(disks) => disks,
                Err(why) => return Done::Guest(uid, GuestDone::Stalled(why)),
            };
            if let Some(firmware) = firmware
                && let Err(error) = firmware.bring().await
            {
                return Done::Guest(uid, GuestDone::Stalled(error.to_string()));
            }
            let (spec, cpu_flags) = vm.start_spec(deps.settings.virt_type == VirtType::Kvm);
            let spec = GuestSpec {
                uid,
                name: vm.meta.name.clone(),
                stamp: stamp_of(&vm),
                spec,
                cpu_flags,
                disks,
                nics,
                seed: seed_disk,
                console_log: deps.settings.console_log(uid),
                virt_type: deps.settings.virt_type,
                machine_type: vm.machine_type.clone(),
            };
            // The last check of the lease before QEMU is started. The lease must not have expired since the start was
            // decided.
            if !deps.lease.is_valid() || deps.lease.life() != life {
                return Done::Guest(uid, GuestDone::Other);
            }
            let started = start(&deps, &vm, &volumes, &spec).await;
            if matches!(started, Err(HypervisorError::Refused { .. }))
                && let Err(why) = attach::disks(&deps.pools.now(), &vm, &volumes).await
            {
                // The problem with the disks may have begun between the check and the start.
                return Done::Guest(uid, GuestDone::Stalled(why));
            }
            Done::Guest(uid, GuestDone::Started(started))
        });
    }

    /// Lets a guest go on. After a disk error it would only stop again where there is no room.
    fn spawn_go_on(&mut self, vm: &Vm, after_disk_error: bool) {
        let (uid, deps) = (vm.uid(), self.deps.clone());
        let volumes = vm
            .spec
            .disks
            .iter()
            .filter(|disk| disk.is_written())
            .filter_map(|disk| self.view.volume(&disk.volume));
        let pools: BTreeSet<Name> = volumes.map(|volume| volume.spec.pool.clone()).collect();
        self.works.spawn(async move {
            if after_disk_error && !attach::have_room(&deps.pools.now(), &pools).await {
                return Done::Guest(uid, GuestDone::Other);
            }
            tracing::info!(%uid, "resuming the guest");
            tell(uid, "resume it", deps.hypervisor.resume(uid).await)
        });
    }

    fn spawn_check(&mut self, vm: &Vm, task: Name) {
        let (uid, deps) = (vm.uid(), self.deps.clone());
        let volumes: Vec<_> =
            vm.spec.disks.iter().map(|d| (d.volume.clone(), self.view.volume(&d.volume).cloned())).collect();
        let (seed, seed_disk) = (seeds::of(&self.view, vm), deps.settings.seed(vm));
        let is_outdated =
            vm.current_observation().is_some_and(|seen| seen.spec_generation != vm.spec_generation);
        let ceph = self.prepare_ceph(vm);
        let room = self.check_room(vm, true);
        let firmware = self.firmware(vm);
        self.works.spawn(async move {
            if seed_disk.is_none() && is_outdated {
                seeds::write_blank(&deps.settings.seeds_dir, uid);
            }
            let mut outcome = seeds::write(seed_disk.as_deref(), seed);
            outcome = outcome.and(firmware.forget_earlier_stay().map_err(|error| error.to_string()));
            outcome = outcome.and(ceph.await).and(room.await);
            for (name, volume) in volumes {
                let found = match volume {
                    // The leader waits for its copy.
                    Some(volume) if volume.spec.node.is_some() => Ok(()),
                    Some(volume) => {
                        attach::attach(&deps.pools.now(), &volume).await.map(drop).map_err(|e| e.to_string())
                    }
                    None => Err(format!("the target node does not know volume {name}")),
                };
                outcome = outcome.and(found);
            }
            Done::Guest(uid, GuestDone::Looked(task, outcome))
        });
    }

    pub(super) fn finish_guest(&mut self, uid: Uid, done: GuestDone) {
        let restarts_max = self.view.vms.get(&uid).map_or(0, |vm| vm.spec.max_restarts);
        let memory = self.memories.entry(uid).or_default();
        let now = Instant::now();
        match done {
            GuestDone::Other => memory.doing = None,
            GuestDone::Firmware(action, outcome) => {
                memory.doing = None;
                if let Some(error) = memory.firmware.done(&action, outcome, now) {
                    tracing::warn!(%uid, error, "the VM's firmware state could not be saved or deleted");
                }
            }
            GuestDone::Started(outcome) => {
                memory.doing = None;
                memory.firmware.start_tried();
                match outcome {
                    Ok(Launch::Booted) => memory.saw_running(now),
                    Ok(Launch::Resumed) => {
                        memory.changes.started(Some(Wanted::default()));
                        memory.saw_running(now);
                    }
                    Err(HypervisorError::AlreadyHere { .. }) => memory.stalled = None,
                    // Nothing was attempted.
                    Err(error @ HypervisorError::Unreachable { .. }) => memory.stall(now, error.to_string()),
                    Err(error) if error.outcome_unknown() => memory.uncertain_since = Some(now),
                    Err(error @ (HypervisorError::Unfit { .. } | HypervisorError::Render { .. })) => {
                        memory.give_up(&error.to_string());
                    }
                    Err(error) => memory.refused(now, &error.to_string(), restarts_max),
                }
            }
            GuestDone::Stalled(why) => {
                memory.doing = None;
                memory.firmware.start_tried();
                memory.stall(now, why);
                memory.start_refused = !self.hangs.host_problem.is_empty();
                // Look at the pools at once: if the whole pool has failed, the leader must know soon.
                self.pools_at = self.pools_at.min(now);
            }
            GuestDone::Looked(task, outcome) => {
                memory.doing = None;
                let receiving = outcome.map_or_else(Receiving::Refused, |()| Receiving::Ready);
                memory.receiving = Some((task, receiving));
            }
            GuestDone::Changed(wanted, outcome) => {
                memory.doing = None;
                // The next check of the NICs reads the addresses of new disks.
                if outcome.has_new_devices {
                    memory.nics.forget();
                }
                memory.changes.changed(wanted, outcome, now);
            }
            GuestDone::Nics { nics, problem, addresses, lacks_disk } => {
                memory.nics.looked(nics, problem, now);
                memory.changes.lacks_disk = lacks_disk;
                memory.facts.pci = addresses;
            }
            GuestDone::DiskMoved(report) => {
                memory.changes.may_be_throttled = true;
                (memory.doing, memory.disk_moved) = (None, Some(report))
            }
            GuestDone::Sent(task, outcome) => {
                memory.changes.may_be_throttled = true;
                memory.finish_sending(task, outcome)
            }
            GuestDone::Watched(task, failure) => {
                memory.changes.may_be_throttled = true;
                memory.sending = failure.map(|why| (task, Sending::Failed(why)))
            }
        }
    }
}

/// Boots the guest, or lets it go on from the memory of a snapshot.
async fn start(
    deps: &Deps,
    vm: &Vm,
    volumes: &[Option<Volume>],
    spec: &GuestSpec,
) -> Result<Launch, HypervisorError> {
    let taken = attach::memory(&deps.pools.now(), vm, volumes, &spec.disks).await;
    let memory = taken.map_err(|error| HypervisorError::Refused {
        request: "look for the memory of its snapshot",
        detail: error.to_string(),
    })?;
    let Some(memory) = memory else { return deps.hypervisor.start(spec).await.map(|()| Launch::Booted) };
    let went_on = deps.hypervisor.go_on_from(spec, &memory).await;
    // What stays is only in the way, and is deleted with the VM.
    drop(tokio::fs::remove_file(&memory).await);
    match went_on {
        Err(error @ (HypervisorError::Refused { .. } | HypervisorError::Render { .. })) => {
            tracing::warn!(vm = %vm.meta.name, %error, "the guest can't resume from the memory of its snapshot; booting it");
            deps.hypervisor.start(spec).await.map(|()| Launch::Booted)
        }
        went_on => went_on.map(|()| Launch::Resumed),
    }
}

fn tell(uid: Uid, what: &str, outcome: Result<(), HypervisorError>) -> Done {
    if let Err(error) = outcome {
        tracing::warn!(%uid, %error, "could not {what}");
    }
    Done::Guest(uid, GuestDone::Other)
}

fn stamp_of(vm: &Vm) -> Stamp {
    Stamp {
        epoch: vm.placement.as_ref().map_or(0, |p| p.epoch),
        boot_generation: vm.boot_generation,
        spec_generation: vm.spec_generation,
    }
}
