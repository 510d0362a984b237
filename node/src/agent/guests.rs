//! Asks `decide` about each VM, begins its action, and notes what the agent has seen for the next report.

use std::cmp::Reverse;
use std::time::Duration;

use pvc_model::command::{CountedGuest, VmReport};
use pvc_model::disk_move::DiskMoveReport;
use pvc_model::guard::Isolation;
use pvc_model::network::Attachment;
use pvc_model::vm::{Observed, ObservedPhase, Placement, why_unfound};
use pvc_model::written::clip;
use pvc_model::{Uid, Vm, feature};
use tokio::time::Instant;

use super::changes;
use super::decide::{Action, DecisionInput, Verdict, decide};
use super::hangs::Flush;
use super::link::GuestCount;
use super::memory::{Doing, Sending, VmMemory};
use super::{Agent, RESYNC_INTERVAL};
use crate::hypervisor::{EndReason, Ending, Guest};
use crate::storage::DiskSource;

/// The same action is not repeated for a guest within this time.
const PAUSE: Duration = Duration::from_secs(1);
/// The leader may process a long list of guests in several steps. It asks for the list until it has all of them.
const COUNT_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// Limits for the stalled VMs in the node's facts, which must fit into one stored object.
const STALLED_MAX: usize = 500;
const STALLED_CHARS_MAX: usize = 300;

/// A start that takes longer than this no longer delays other starts.
const START_PATIENCE: Duration = Duration::from_secs(60);
/// Reported while the maximum number of guests is being started. The text never changes, so that waiting causes no new
/// reports.
const STARTS_WAIT: &str = "waits until other VMs on its node have started";

impl Agent {
    /// Decides about every VM of the view and begins the work. Returns when to do so again.
    pub(super) async fn reconcile(&mut self) -> Instant {
        self.reconcile_volumes();
        let now = Instant::now();
        let mut requeue_at = now + if self.view.count_guests { COUNT_AGAIN_AFTER } else { RESYNC_INTERVAL };
        self.look_at_pools(now);
        self.survey_storage(now);
        self.check_hardware(now);
        self.probe_hangs(now);
        let guests = self.deps.hypervisor.guests().await;
        if let Ok(guests) = &guests {
            self.hangs.record_guests(guests);
        }
        self.facts.storage.blocked = self.hangs.blocked(&self.view, &self.deps.me);
        if self.view.level >= feature::HOST_HEALTH {
            self.facts.storage.harmless_errors = self.hangs.harmless_errors();
        }
        let guests = match guests {
            Ok(guests) => guests,
            Err(error) => {
                // The guests are not known, so nothing is done or reported about them.
                self.facts.problem = error.to_string();
                self.pending.clear();
                self.count = None;
                return now + Duration::from_secs(1);
            }
        };
        super::live_snapshots::close_views(&*self.deps.hypervisor, &self.view);
        if self.facts.problem != self.hangs.host_problem {
            self.facts = self.look_at_host().await;
        }
        for ending in self.deps.hypervisor.endings() {
            self.endings.insert(ending.uid, ending);
        }
        self.note_guests(&guests);
        self.note_unknown_guests(&guests);
        self.pending.clear();
        self.count = self.counted(&guests).await;
        let mut vms: Vec<_> = self.view.vms.values().cloned().collect();
        vms.sort_by_cached_key(|vm| (Reverse(vm.spec.priority), vm.meta.name.clone()));
        self.drop_leftovers(&guests, now);
        for vm in vms {
            self.look_at_tpm(&vm);
            let guest = guests.iter().find(|g| g.uid == vm.uid());
            if self.awaits_flush(&vm, guest.is_some()) {
                continue;
            }
            let verdict = self.judge(&vm, guest, now);
            if let Some(at) = verdict.requeue_at {
                requeue_at = requeue_at.min(at);
            }
            self.note(&vm, guest, &verdict);
            if let Some(at) = self.act(&vm, guest, verdict.action, now) {
                requeue_at = requeue_at.min(at);
            }
        }
        self.endings
            .retain(|uid, _| self.memories.get(uid).is_some_and(|memory| memory.flush == Flush::Checking));
        let trouble = |(uid, memory): (&Uid, &VmMemory)| {
            let of_move = || self.hangs.move_trouble(self.view.vms.get(uid)?);
            let why = memory.trouble(now).or_else(|| self.hangs.io_trouble(*uid)).or_else(of_move)?;
            Some((*uid, clip(why, STALLED_CHARS_MAX).into_owned()))
        };
        self.facts.storage.stalled = self.memories.iter().filter_map(trouble).take(STALLED_MAX).collect();
        requeue_at
    }

    fn note_unknown_guests(&mut self, guests: &[Guest]) {
        let unknown = guests.iter().filter(|guest| !self.view.vms.contains_key(&guest.uid));
        self.unknown_guests = unknown.clone().map(|guest| guest.uid).collect();
        if self.view.level >= feature::HOST_HEALTH {
            let staying = unknown.filter(|guest| !guest.incoming && !guest.outgoing);
            self.facts.unknown_guests = staying.map(|guest| guest.name.clone()).collect();
        }
    }

    /// When the heartbeats report no guest, the leader ends the node's fence and unblocks its host in Ceph.
    pub(super) fn note_guests(&self, guests: &[Guest]) {
        self.feed.set_guests(guests.iter().map(|guest| guest.uid).collect());
        self.payload.lock().vms_running = guests.iter().filter(|g| !g.incoming).count() as u32;
    }

    /// All guests on this host, if the leader asks for them or some hold volumes, and the list is certain. It is not while a
    /// guest migrates, because it may be gone in a moment, or while one is being started, because it may still appear.
    async fn counted(&self, guests: &[Guest]) -> Option<GuestCount> {
        let moving = guests.iter().any(|guest| guest.incoming || guest.outgoing);
        let at_work = self.memories.values().any(|memory| {
            let sends = matches!(memory.sending, Some((_, Sending::UnderWay)));
            memory.doing.is_some() || memory.uncertain_since.is_some() || sends
        });
        let said = self.counted_at.is_some_and(|at| at.elapsed() < COUNT_AGAIN_AFTER);
        let holders: Vec<Uid> =
            self.view.node.iter().flat_map(|node| node.status.held_volumes.values()).copied().collect();
        let is_wanted = self.view.count_guests || !holders.is_empty();
        if !is_wanted || moving || at_work || said {
            return None;
        }
        let mut counted = Vec::new();
        for guest in guests {
            let is_asked_for = self.view.count_guests || holders.contains(&guest.uid);
            // Newer libvirt does not describe a hung guest, and the other VMs must not wait for it.
            let disks = if is_asked_for && !self.hangs.is_emulator_hung(guest.uid) {
                let has = self.deps.hypervisor.disks(guest.uid).await.ok()?;
                Some(has.iter().filter_map(|disk| disk.source.as_ref()).flat_map(DiskSource::uuids).collect())
            } else {
                None
            };
            counted.push(CountedGuest {
                uid: guest.uid,
                epoch: guest.stamp.epoch,
                boot_generation: guest.stamp.boot_generation,
                spec_generation: guest.stamp.spec_generation,
                disks,
            });
        }
        Some(GuestCount { incarnation: self.view.incarnation, guests: counted })
    }

    /// Whether the maximum number of starts is under way.
    fn starts_are_full(&self, now: Instant) -> bool {
        let under_way = |memory: &&VmMemory| {
            // A start that waits for its disks must not delay others.
            let starts = memory.doing == Some(Doing::Start) && memory.stalled.is_none();
            let begun = memory.begun.as_ref().filter(|_| starts);
            begun.is_some_and(|(_, at)| now < *at + START_PATIENCE)
        };
        self.memories.values().filter(under_way).count() >= self.deps.settings.starts_at_once
    }

    fn judge(&mut self, vm: &Vm, guest: Option<&Guest>, now: Instant) -> Verdict {
        let volumes_wait = vm.unfound_disk().map_or_else(|| self.view.volumes_wait(vm), why_unfound);
        // Only a guest that is still to be started or received needs to wait for a bridge.
        let missing_bridge = if guest.is_none() { self.missing_bridge(vm) } else { None };
        let starts_wait = if self.starts_are_full(now) { STARTS_WAIT } else { "" };
        let ending = self.endings.get(&vm.uid()).map(|e| in_words(e).to_string());
        let is_in_snapshot = self.volumes_busy.values().any(|work| work.guest == Some(vm.uid()));
        let progress = vm.migration.as_ref().and_then(|migration| {
            self.payload.lock().progress.get(&migration.task).map(|work| work.text.clone())
        });
        let memory = self.memories.entry(vm.uid()).or_default();
        let guarded = self.view.node.as_ref().is_some_and(|node| node.spec.isolation == Isolation::Stop);
        let input = DecisionInput {
            me: &self.deps.me,
            now,
            level: self.view.level,
            // If the node was cut off and has its lease again, it may have lost the VM in the meantime. So the lease
            // must cover this view.
            lease_valid: self.deps.lease.covers(self.view.revision)
                && (!guarded || self.deps.lease.guard_lets_start()),
            lease_life: self.deps.lease.life(),
            guarded,
            guest,
            is_hung: self.hangs.is_emulator_hung(vm.uid()),
            is_in_snapshot,
            progress: progress.unwrap_or_default(),
            volumes_wait,
            wanted: guest.and_then(|guest| changes::wanted(&self.view, vm, guest.stamp.spec_generation)),
            missing_bridge,
            starts_wait,
            ending,
            migration_address: &self.deps.settings.migration_address,
        };
        let mut verdict = decide(vm, &input, memory);
        // An older leader would drop it, and get the same report for ever.
        if self.view.level >= feature::APPLIED_DEVICES
            && let Some(seen) = verdict.observed.as_mut().filter(|seen| seen.phase == ObservedPhase::Running)
        {
            report_devices(seen, vm, input.wanted.as_ref(), memory);
        }
        verdict
    }

    /// Adds what is new to the next report.
    fn note(&mut self, vm: &Vm, guest: Option<&Guest>, verdict: &Verdict) {
        let news = verdict.observed.as_ref().filter(|seen| differs(vm.current_observation(), seen));
        let memory = self.memories.entry(vm.uid()).or_default();
        let own = guest.filter(|_| vm.placed_on(&self.deps.me));
        let facts = own.and_then(|guest| memory.facts.news(&self.view, &self.deps.settings, vm, guest));
        let is_current = |it: &DiskMoveReport| {
            vm.disk_move.as_ref().is_some_and(|now| (&now.task, now.phase) == (&it.task, it.phase))
        };
        let disk_move = memory.disk_moved.clone().filter(is_current);
        if news.is_some() || verdict.word.is_some() || facts.is_some() || disk_move.is_some() {
            let (observed, migration) = (news.cloned(), verdict.word.clone());
            self.pending.push(VmReport { uid: vm.uid(), observed, migration, facts, disk_move });
        }
    }

    /// Begins the action. If the same action was begun a moment ago, it is repeated only after a pause, and the end of
    /// the pause is returned. Otherwise a hypervisor that fails at once would be called in an endless loop.
    fn act(&mut self, vm: &Vm, guest: Option<&Guest>, action: Action, now: Instant) -> Option<Instant> {
        let uid = vm.uid();
        // To end the guest, libvirt would wait for the mount, and meanwhile neither list nor migrate the others.
        let is_only_guest = |guest: &Guest| {
            let is_its_placement = |placement: &Placement| {
                placement.node == self.deps.me && placement.epoch <= guest.stamp.epoch
            };
            vm.migration.is_none() && vm.placement.as_ref().is_some_and(is_its_placement)
        };
        if action == Action::PowerOff
            && guest.is_some_and(is_only_guest)
            && self.hangs.has_silent_mount(&self.view, vm)
        {
            return None;
        }
        let memory = self.memories.entry(uid).or_default();
        // NICs can be changed during other work, except while the guest migrates to another host.
        let at_nics = memory.nics.busy && matches!(action, Action::Migrate { .. } | Action::Nics);
        let is_blocked = self.facts.storage.blocked.contains_key(&uid);
        // Other work on a blocked guest may end only with the guest.
        let overtakes = is_blocked
            && action == Action::PowerOff
            && memory
                .begun
                .as_ref()
                .is_some_and(|(last, _)| !matches!(last, Action::Start | Action::PowerOff));
        let busy = at_nics || (memory.doing.is_some() && action != Action::CancelMigration && !overtakes);
        // These calls would hang too.
        let would_hang =
            is_blocked && matches!(action, Action::Nics | Action::Change | Action::SaveTpm { last: false });
        if action == Action::Nothing || busy || would_hang {
            return None;
        }
        if let Some((_, at)) = memory.begun.as_ref().filter(|(last, at)| *last == action && now < *at + PAUSE)
        {
            return Some(*at + PAUSE);
        }
        memory.begun = Some((action.clone(), now));
        self.begin_work(vm, guest, action);
        None
    }

    /// Whether the running guest is about to get other disks. A snapshot waits for that.
    pub(super) fn awaits_disks(&self, guest: Uid) -> bool {
        let (Some(vm), Some(memory)) = (self.view.vms.get(&guest), self.memories.get(&guest)) else {
            return false;
        };
        let runs = memory.running_since.is_some() && memory.standing.is_none();
        runs && changes::wanted(&self.view, vm, 0).is_some_and(|wanted| memory.changes.is_pending(&wanted))
    }

    /// The attachment of the first of the VM's NICs whose bridge is missing on this host.
    fn missing_bridge(&self, vm: &Vm) -> Option<Attachment> {
        let mut attachments = vm.spec.nics.iter().map(|nic| &nic.attachment);
        attachments.find(|attachment| !self.deps.hypervisor.has_bridge(&attachment.bridge())).cloned()
    }
}

/// While nothing is known, the last report holds. So a restart of the daemon reports nothing new.
fn report_devices(seen: &mut Observed, vm: &Vm, wanted: Option<&changes::Wanted>, memory: &VmMemory) {
    let has_failed = !memory.nics.problem(vm).is_empty() || !memory.changes.problem().is_empty();
    if memory.nics.is_applied(vm) && wanted.is_some_and(|wanted| memory.changes.is_applied(wanted)) {
        seen.applied_devices = vm.spec.devices_checksum();
        seen.defers_devices = !memory.changes.deferred().is_empty();
    } else if let Some(last) = vm.current_observation().filter(|_| !has_failed) {
        seen.applied_devices = last.applied_devices;
        seen.defers_devices = last.defers_devices;
    }
}

/// Whether a report would contain anything new. `since` is ignored, because the leader sets it.
fn differs(stored: Option<&Observed>, seen: &Observed) -> bool {
    stored.is_none_or(|stored| Observed { since: stored.since, ..seen.clone() } != *stored)
}

fn in_words(ending: &Ending) -> &'static str {
    match ending.reason {
        EndReason::ShutDown => "the guest turned itself off",
        EndReason::PoweredOff => "someone powered the guest off on its host",
        EndReason::Crashed => "the guest crashed",
        EndReason::Watchdog => "the guest's watchdog expired",
        EndReason::EmulatorDied => "the guest's emulator died",
        EndReason::MovedAway => "the guest moved away",
    }
}
