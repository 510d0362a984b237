//! Carries out what `decide` returns for each VM, and reports what the agent has seen.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use pvc_model::command::{CountedGuest, VmReport};
use pvc_model::disk_move::DiskMoveReport;
use pvc_model::guard::Isolation;
use pvc_model::network::Attachment;
use pvc_model::nic::Nic;
use pvc_model::node::NodeFacts;
use pvc_model::vm::Observed;
use pvc_model::volume::Volume;
use pvc_model::written::clip;
use pvc_model::{Name, Uid, Vm, feature, pci, storage};
use tokio::time::Instant;

use super::changes::{self, Outcome, Wanted};
use super::decide::{Action, DecisionInput, Verdict, decide};
use super::hangs::Flush;
use super::link::{GuestCount, LinkError};
use super::memory::{Doing, Receiving, Sending, VmMemory};
use super::{Agent, Deps, Done, RESYNC_INTERVAL, attach, nics, seeds};
use crate::hypervisor::xml::{self, LivePci};
use crate::hypervisor::{
    EndReason, Ending, Guest, GuestSpec, HypervisorError, MigrateError, MigrationReport, Stamp, VirtType,
};
use crate::storage::DiskSource;

/// The same action is not repeated for a guest within this time.
const PAUSE: Duration = Duration::from_secs(1);
/// The leader may process a long list of guests in several steps. It asks for the list until it has all of them.
const COUNT_AGAIN_AFTER: Duration = Duration::from_secs(1);

const SAME_FACTS_INTERVAL: Duration = Duration::from_secs(10);

/// Limits for the stalled VMs in the node's facts, which must fit into one stored object.
const STALLED_MAX: usize = 500;
const STALLED_CHARS_MAX: usize = 300;

/// A start that takes longer than this no longer delays other starts.
const START_PATIENCE: Duration = Duration::from_secs(60);
/// Reported while the maximum number of guests is being started. The text never changes, so that waiting causes no new
/// reports.
const STARTS_WAIT: &str = "waits until other VMs on its node have started";

/// The result of some work on a guest.
pub(super) enum GuestDone {
    Started(Result<(), HypervisorError>),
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
    /// The guest's NICs were compared with these. The text says what is still wrong with them.
    Nics(Vec<Nic>, String, Option<LivePci>),
}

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
            self.hangs.retain(guests);
        }
        self.facts.storage.blocked = self.hangs.blocked(&self.view, &self.deps.me);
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
        if self.facts.problem != self.hangs.disk_problem {
            self.facts = self.look_at_host().await;
        }
        for ending in self.deps.hypervisor.endings() {
            self.endings.insert(ending.uid, ending);
        }
        self.payload.lock().vms_running = guests.iter().filter(|g| !g.incoming).count() as u32;
        self.unknown_guests =
            guests.iter().map(|g| g.uid).filter(|u| !self.view.vms.contains_key(u)).collect();
        self.pending.clear();
        self.count = self.counted(&guests);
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
            let why = memory.trouble(now).or_else(|| self.hangs.io_trouble(*uid))?;
            Some((*uid, clip(why, STALLED_CHARS_MAX).into_owned()))
        };
        self.facts.storage.stalled = self.memories.iter().filter_map(trouble).take(STALLED_MAX).collect();
        requeue_at
    }

    /// All guests on this host, if the leader asks for them and the list is certain. It is not while a guest migrates,
    /// because it may be gone in a moment, or while one is being started, because it may still appear.
    fn counted(&self, guests: &[Guest]) -> Option<GuestCount> {
        let moving = guests.iter().any(|guest| guest.incoming || guest.outgoing);
        let at_work = self.memories.values().any(|memory| {
            let sends = matches!(memory.sending, Some((_, Sending::UnderWay)));
            memory.doing.is_some() || memory.uncertain_since.is_some() || sends
        });
        let said = self.counted_at.is_some_and(|at| at.elapsed() < COUNT_AGAIN_AFTER);
        if !self.view.count_guests || moving || at_work || said {
            return None;
        }
        let counted = |guest: &Guest| CountedGuest {
            uid: guest.uid,
            epoch: guest.stamp.epoch,
            boot_generation: guest.stamp.boot_generation,
            spec_generation: guest.stamp.spec_generation,
        };
        let guests = guests.iter().map(counted).collect();
        Some(GuestCount { incarnation: self.view.incarnation, guests })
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
        let volumes_wait = self.view.volumes_wait(vm);
        // Only a guest that is still to be started or received needs to wait for a bridge.
        let missing_bridge = if guest.is_none() { self.missing_bridge(vm) } else { None };
        let starts_wait = if self.starts_are_full(now) { STARTS_WAIT } else { "" };
        let ending = self.endings.get(&vm.uid()).map(|e| in_words(e).to_string());
        let memory = self.memories.entry(vm.uid()).or_default();
        let guarded = self.view.node.as_ref().is_some_and(|node| node.spec.isolation == Isolation::Stop);
        let input = DecisionInput {
            me: &self.deps.me,
            now,
            // If the node was cut off and has its lease again, it may have lost the VM in the meantime. So the lease
            // must cover this view.
            lease_valid: self.deps.lease.covers(self.view.revision)
                && (!guarded || self.deps.lease.guard_lets_start()),
            guarded,
            guest,
            volumes_wait,
            wanted: guest.and_then(|guest| changes::wanted(&self.view, vm, guest.stamp.spec_generation)),
            missing_bridge,
            starts_wait,
            ending,
            migration_address: &self.deps.settings.migration_address,
        };
        decide(vm, &input, memory)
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

    fn begin_work(&mut self, vm: &Vm, guest: Option<&Guest>, action: Action) {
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

    fn spawn_nics(&mut self, vm: &Vm) {
        let (uid, hypervisor) = (vm.uid(), self.deps.hypervisor.clone());
        let (wanted, nics) = (self.view.guest_nics(vm), vm.spec.nics.clone());
        let is_first = self.memories.get(&uid).is_some_and(|memory| memory.nics.is_first_check());
        let reads_pci = is_first || pci::is_incomplete(&vm.spec) || vm.spec.pci_addresses.is_empty();
        let reads_pci = reads_pci && self.view.level >= feature::VM_IDENTITY;
        self.works.spawn(async move {
            let problem = nics::put_right(hypervisor.clone(), uid, &wanted).await;
            let document = if reads_pci { hypervisor.xml(uid).await.ok() } else { None };
            let addresses = document.and_then(|document| xml::pci_addresses(&document).ok());
            Done::Guest(uid, GuestDone::Nics(nics, problem, addresses))
        });
    }

    fn spawn_change(&mut self, vm: &Vm, wanted: Wanted) {
        let (uid, deps) = (vm.uid(), self.deps.clone());
        let volumes =
            vm.volume_names().filter_map(|name| Some((name.clone(), self.view.volume(name)?.clone())));
        let wish = changes::Wish {
            uid,
            wanted,
            volumes: volumes.collect(),
            has_own_xml: !vm.spec.raw_xml.is_empty(),
            seed: deps.settings.seed(vm).map(|path| DiskSource::RawFile { path }),
            knows_before: self.memories.get(&uid).is_some_and(|memory| memory.changes.knows_before()),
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
        let volumes = vm.spec.disks.iter().filter_map(|disk| self.view.volume(&disk.volume));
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
        self.works.spawn(async move {
            if seed_disk.is_none() && is_outdated {
                seeds::write_blank(&deps.settings.seeds_dir, uid);
            }
            let mut outcome = seeds::write(seed_disk.as_deref(), seed);
            outcome = outcome.and(ceph.await);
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
                    Ok(()) => memory.saw_running(now),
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
                memory.start_refused = !self.hangs.disk_problem.is_empty();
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
            GuestDone::Nics(wanted, problem, addresses) => {
                memory.nics.looked(wanted, problem, now);
                memory.facts.pci = addresses;
            }
            GuestDone::DiskMoved(report) => (memory.doing, memory.disk_moved) = (None, Some(report)),
            GuestDone::Sent(task, outcome) => memory.finish_sending(task, outcome),
            GuestDone::Watched(task, failure) => {
                memory.sending = failure.map(|why| (task, Sending::Failed(why)))
            }
        }
    }

    /// A leader of an earlier release drops the facts that it does not know. It gets the same ones only now and then.
    fn has_new_facts(&self) -> bool {
        let is_recent =
            |(facts, at): &(NodeFacts, Instant)| *facts == self.facts && at.elapsed() < SAME_FACTS_INTERVAL;
        let may_be_dropped =
            self.view.level < feature::OURS.newest && self.accepted_facts.as_ref().is_some_and(is_recent);
        !may_be_dropped && self.view.node.as_ref().is_none_or(|node| node.status.facts != self.facts)
    }

    /// Sends everything that has changed to the leader, in one report.
    pub(super) async fn report(&mut self) -> Result<(), LinkError> {
        let facts = self.has_new_facts().then(|| self.facts.clone());
        let untaken = self.volume_reports.values().filter(|said| said.taken.is_none());
        let volumes: Vec<_> = untaken.map(|said| said.report.clone()).collect();
        let nothing_new =
            self.pending.is_empty() && volumes.is_empty() && facts.is_none() && self.count.is_none();
        if nothing_new || self.report_on_its_way() {
            return Ok(());
        }
        let vms = std::mem::take(&mut self.pending);
        let count = self.count.take();
        if count.is_some() {
            self.counted_at = Some(Instant::now());
        }
        match self.send(vms, volumes, facts.clone(), count).await {
            Ok(revision) => {
                if let Some(facts) = facts {
                    self.accepted_facts = Some((facts, Instant::now()));
                }
                // The report carried all volume reports that had not been accepted: none is added while it is under
                // way.
                for said in self.volume_reports.values_mut() {
                    said.taken.get_or_insert(revision);
                }
                self.reported_at = Some((revision, Instant::now()));
                Ok(())
            }
            Err(LinkError::Unavailable(why)) => {
                tracing::debug!(%why, "the report was not accepted; sending it again");
                Ok(())
            }
            Err(refused) => Err(refused),
        }
    }
}

/// Boots the guest, or lets it go on from the memory of a snapshot.
async fn start(
    deps: &Deps,
    vm: &Vm,
    volumes: &[Option<Volume>],
    spec: &GuestSpec,
) -> Result<(), HypervisorError> {
    let taken = attach::memory(&deps.pools.now(), vm, volumes, &spec.disks).await;
    let memory = taken.map_err(|error| HypervisorError::Refused {
        request: "look for the memory of its snapshot",
        detail: error.to_string(),
    })?;
    let Some(memory) = memory else { return deps.hypervisor.start(spec).await };
    let went_on = deps.hypervisor.go_on_from(spec, &memory).await;
    // What stays is only in the way, and is deleted with the VM.
    drop(tokio::fs::remove_file(&memory).await);
    match went_on {
        Err(error @ (HypervisorError::Refused { .. } | HypervisorError::Render { .. })) => {
            tracing::warn!(vm = %vm.meta.name, %error, "the guest can't resume from the memory of its snapshot; booting it");
            deps.hypervisor.start(spec).await
        }
        went_on => went_on,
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
