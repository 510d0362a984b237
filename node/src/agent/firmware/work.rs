//! The agent's work on what VMs' firmware remembers.

use pvc_model::{Vm, storage};
use tokio::time::Instant;

use super::Firmware;
use crate::agent::decide::Action;
use crate::agent::guest_work::GuestDone;
use crate::agent::{Agent, Done};
use crate::hypervisor::Guest;
use crate::storage::StorageError;

impl Agent {
    pub(in crate::agent) fn firmware(&self, vm: &Vm) -> Firmware {
        let first = vm.spec.firmware_disk().and_then(|disk| self.view.volume(&disk.volume));
        let pool = first.map(|volume| &volume.spec.pool);
        Firmware::of(vm, &self.deps.settings.firmware, &self.deps.pools.now(), pool)
    }

    /// Once for each VM that is placed here: whether its TPM's state is yet to be saved. The guest may have ended while no daemon
    /// was there.
    pub(in crate::agent) fn look_at_tpm(&mut self, vm: &Vm) {
        if !storage::remembers(vm) || !vm.placed_on(&self.deps.me) {
            return;
        }
        let memory = self.memories.entry(vm.uid()).or_default();
        memory.follow(vm);
        if memory.firmware.has_looked() || memory.doing.is_some() {
            return;
        }
        let newest_here = self.firmware(vm).is_newest_here();
        self.memories.entry(vm.uid()).or_default().firmware.found(newest_here);
    }

    pub(in crate::agent) fn spawn_firmware(&mut self, vm: &Vm, action: Action) {
        let (uid, lease) = (vm.uid(), self.deps.lease.clone());
        let firmware = self.firmware(vm);
        self.works.spawn(async move {
            let work = async {
                match action {
                    Action::ForgetFirmware => firmware.forget().await.map_err(in_words),
                    Action::DropTpm => firmware.forget_here().map_err(|error| error.to_string()),
                    Action::SaveTpm { last: true } => firmware.save_last().await.map_err(in_words),
                    _ => firmware.save().await.map_err(in_words),
                }
            };
            let outcome = match action {
                // Without its lease the VM may run elsewhere, and what is in the pool be newer.
                Action::ForgetFirmware | Action::SaveTpm { last: true } => tokio::select! {
                    biased;
                    () = lease.lapsed() => Err("its node has lost its lease".to_owned()),
                    outcome = work => outcome,
                },
                _ => work.await,
            };
            Done::Guest(uid, GuestDone::Firmware(action, outcome))
        });
    }

    /// Deletes what VMs have left here that run elsewhere, or nowhere any more.
    pub(in crate::agent) fn drop_leftovers(&mut self, guests: &[Guest], now: Instant) {
        // After a restore nobody is told yet which VMs there are.
        let told = !self.view.count_guests && self.deps.lease.covers(self.view.revision);
        if !told || !self.leftovers.is_due(now) {
            return;
        }
        let (view, memories) = (&self.view, &self.memories);
        let is_known = |uid| {
            view.vms.contains_key(&uid)
                || memories.contains_key(&uid)
                || guests.iter().any(|guest| guest.uid == uid)
        };
        self.deps.settings.remove_old_console_logs(is_known);
        self.leftovers.look(&self.deps.settings.firmware, is_known, now);
    }
}

/// Without numbers that change: people are told it once.
fn in_words(error: StorageError) -> String {
    match error {
        StorageError::Full { pool, .. } => format!("pool {pool} is full"),
        error => error.to_string(),
    }
}
