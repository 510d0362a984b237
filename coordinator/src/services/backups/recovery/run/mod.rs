//! Drives the task of a cluster's restore or rehearsal. Each VM and volume is restored by a task of its own, and what is here
//! stays. So a new leader begins again, and continues where the last one stopped.

mod items;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;
use pvc_model::backup::{ClusterRestore, Repository, Verdict};
use pvc_model::command::{BackupOutcome, Fate, SavedSettings, Setting};
use pvc_model::written::{counted, show_seconds};
use pvc_model::{Name, Task, Uid, World};
use pvc_proto::v1::RestoreAction;
use tonic::Status;

use super::contents::{Contents, Planner, VmItem};
use super::presence::{self, Presence};
use super::preview;
use super::result::Tally;
use super::state::{self, Saved};
use crate::core::Progress;
use crate::services::backups::catalog::{self, time_of};
use crate::services::backups::choice::Here;
use crate::services::backups::driver::{own_caller, submit};
use crate::services::backups::history::{History, RepositoryArchive, is_transient};
use crate::services::backups::job::detail;
use crate::services::backups::restore::Restorer;
use crate::services::shared::Shared;
use crate::status;

const COPIES_AT_ONCE: usize = 4;
/// They copy nothing before their start.
const BOOTS_AT_ONCE: usize = 16;

/// What has become of a VM or volume.
#[derive(Clone, Default)]
struct Record {
    /// The task that has restored it.
    task: Option<Arc<Task>>,
    failure: Option<String>,
}

struct Plan {
    contents: Arc<Contents>,
    unreadable: BTreeSet<String>,
}

struct Run<'a> {
    shared: &'a Shared,
    task: &'a Task,
    restore: &'a ClusterRestore,
    saved: &'a Saved,
    restorer: Restorer<'a>,
    plan: tokio::sync::Mutex<Plan>,
    records: Mutex<BTreeMap<Uid, Record>>,
    /// Several VMs may need the same volume.
    turns: Mutex<BTreeMap<Uid, Arc<tokio::sync::Mutex<()>>>>,
}

pub(in crate::services::backups) async fn run(
    shared: &Shared,
    task: &Task,
    repository: &Repository,
    restore: &ClusterRestore,
) -> Result<BackupOutcome, Status> {
    let all = catalog::list_for_restore(shared, repository).await?;
    let archive = RepositoryArchive::new(shared, repository);
    let history = History { all: &all, archive: &archive };
    let world = shared.core.world();
    let here = Here::of(shared, &world);
    let wanted = state::Wanted { state: &restore.state, ..Default::default() };
    let saved = Saved { until: restore.until, ..state::choose(here, history, repository, wanted).await? };
    let unreadable = BTreeSet::new();
    let contents =
        Planner { saved: &saved, history, tags: &restore.tags, unreadable: &unreadable, now: here.now }
            .contents()
            .await?;
    let caller = own_caller();
    let run = Run {
        shared,
        task,
        restore,
        saved: &saved,
        restorer: Restorer { shared, caller: &caller, repository, history },
        plan: tokio::sync::Mutex::new(Plan { contents: Arc::new(contents), unreadable }),
        records: Mutex::default(),
        turns: Mutex::default(),
    };
    if restore.rehearsal.is_some() { run.rehearse().await } else { run.restore().await }
}

impl Run<'_> {
    async fn contents(&self) -> Arc<Contents> {
        self.plan.lock().await.contents.clone()
    }

    /// An older backup may have other disks, so all is planned again.
    async fn give_up(&self, backup: &str) -> Result<(), Status> {
        let mut plan = self.plan.lock().await;
        plan.unreadable.insert(backup.to_owned());
        let planner = Planner {
            saved: self.saved,
            history: self.restorer.history,
            tags: &self.restore.tags,
            unreadable: &plan.unreadable,
            now: self.shared.wall_now(),
        };
        let contents = planner.contents().await?;
        plan.contents = Arc::new(contents);
        Ok(())
    }

    fn record(&self, object: Uid) -> Option<Record> {
        self.records.lock().get(&object).cloned()
    }

    fn presence(&self, world: &World, item: &super::contents::Item) -> Presence {
        presence::of(Here::of(self.shared, world), item)
    }

    fn show_progress(&self, contents: &Contents) {
        let all = contents.items().count().max(1);
        let done = self.records.lock().len().min(all);
        let progress = Progress {
            task: self.task.meta.name.clone(),
            percent: (done * 100 / all) as u32,
            text: format!("{done} of {all}"),
        };
        self.shared.core.heartbeats().set_progress(progress);
    }

    async fn each(&self, objects: Vec<Uid>, at_once: usize) -> Result<(), Status> {
        let restores: Vec<_> = objects.into_iter().map(|object| self.item(object)).collect();
        stream::iter(restores).buffer_unordered(at_once).try_collect().await
    }

    /// No VM starts before all with a higher priority have.
    async fn boot(&self, contents: &Contents) -> Result<(), Status> {
        let running: Vec<&VmItem> = contents.vms.iter().filter(|vm| vm.was_running).collect();
        let groups = running.chunk_by(|one, other| one.priority() == other.priority());
        let groups: Vec<Vec<Uid>> =
            groups.map(|group| group.iter().map(|vm| vm.item.uid).collect()).collect();
        for group in groups {
            self.each(group, BOOTS_AT_ONCE).await?;
        }
        Ok(())
    }

    async fn apply(&self, settings: Vec<Setting>, tally: &mut Tally) -> Result<(), Status> {
        for Setting { subject, fate } in settings {
            match fate {
                Fate::Left(_) => tally.left.push(subject),
                Fate::Blocked(reason) => tally.problems.push(format!("{subject}: {reason}")),
                Fate::Restored(command) => match submit(self.shared, *command).await {
                    Err(status) if is_transient(&status) => return Err(status),
                    Err(status) => tally.problems.push(format!("{subject}: {}", detail(&status))),
                    Ok(_) => {}
                },
            }
        }
        Ok(())
    }

    async fn restore(&self) -> Result<BackupOutcome, Status> {
        let repository = self.restorer.repository;
        let contents = self.contents().await;
        let mut tally = Tally { notes: self.saved.notes.clone(), ..Tally::default() };
        let networks = (!self.restore.tags.is_empty()).then(|| contents.networks());
        let planned = contents.vms.iter().map(|vm| (vm.item.uid, vm.item.name.clone())).collect();
        let settings =
            SavedSettings { old: &self.saved.world, repository, vms: &planned, networks: networks.as_ref() };
        self.apply(settings.before_vms(&self.shared.core.world()), &mut tally).await?;
        for lease in settings.leases(&self.shared.core.world()) {
            submit(self.shared, lease).await?;
        }
        let volumes = |contents: &Contents| contents.volumes.iter().map(|volume| volume.item.uid).collect();
        if self.restore.instant {
            self.boot(&contents).await?;
        }
        // A backup may have CDs that its VM no longer had in the state.
        self.each(volumes(&contents), COPIES_AT_ONCE).await?;
        self.each(contents.vms.iter().map(|vm| vm.item.uid).collect(), COPIES_AT_ONCE).await?;
        // A fallback to an older backup may have left more volumes to themselves.
        self.each(volumes(&*self.contents().await), COPIES_AT_ONCE).await?;

        let world = self.shared.core.world();
        let present = planned.keys().filter_map(|uid| Some((*uid, world.vm_by_uid(*uid)?.meta.name.clone())));
        let present: BTreeMap<Uid, Name> = present.collect();
        self.apply(SavedSettings { vms: &present, ..settings }.after_vms(&world), &mut tally).await?;
        self.compare(&*self.contents().await, &mut tally);
        let mut advice = Vec::new();
        advice.extend(self.restore.instant.then_some("The disks are still being copied"));
        advice.extend(repository.spec.read_only.then_some("The repository is read-only"));
        if self.restore.tags.is_empty() {
            advice.extend(inactive(&self.saved.world, &self.shared.core.world()));
        }
        let advice = (!advice.is_empty()).then(|| advice.join(". "));
        Ok(tally.outcome(self.saved, &tally.restored(), advice))
    }

    /// Counts what the task of a VM or volume says about its backup.
    fn note(&self, subject: &str, task: &Task, tally: &mut Tally) {
        let Some(pvc_model::backup::Work::Restore { backup, course, .. }) =
            task.kind.backup().map(|job| &job.work)
        else {
            return;
        };
        tally.times.extend(catalog::by_id(self.restorer.history.all, backup).ok().map(time_of));
        if course.has_notes {
            tally.notes.push(format!("{subject} is {}", course.summary.replace("; ", ", ")));
        }
    }

    /// Believes only what this cluster has now.
    fn compare(&self, contents: &Contents, tally: &mut Tally) {
        let world = self.shared.core.world();
        for item in contents.items() {
            let subject = item.subject();
            let record = self.record(item.uid).unwrap_or_default();
            let presence = self.presence(&world, item);
            let is_here = matches!(presence, Presence::Present(_));
            tally.vms += usize::from(is_here && item.is_vm);
            tally.volumes += usize::from(is_here && !item.is_vm);
            tally.kept += usize::from(is_here && record.task.is_none() && record.failure.is_none());
            if let Some(task) = record.task.filter(|_| is_here) {
                self.note(&subject, &task, tally);
            }
            let problem = match presence {
                Presence::Blocked(reason) => Some(reason),
                Presence::Present(_) => record.failure,
                _ => record.failure.or(Some("it was removed during the restore".to_owned())),
            };
            tally.problems.extend(problem.map(|problem| format!("{subject}: {problem}")));
        }
        tally.left.splice(..0, contents.left.iter().map(|left| left.subject.clone()));
    }

    async fn rehearse(&self) -> Result<BackupOutcome, Status> {
        let shared = self.shared;
        self.boot(&*self.contents().await).await?;
        let seconds = shared.wall_now().millis_since(self.task.started) / 1000;
        let contents = self.contents().await;
        let mut tally = Tally { notes: self.saved.notes.clone(), ..Tally::default() };
        let mut passed = 0;
        let mut rehearsed = BTreeSet::new();
        for vm in contents.vms.iter().filter(|vm| vm.was_running) {
            let subject = vm.item.subject();
            let record = self.record(vm.item.uid).unwrap_or_default();
            rehearsed.insert(subject.clone());
            let Some(test) = record.task.filter(|_| record.failure.is_none()) else {
                tally.problems.push(format!("{subject}: {}", record.failure.unwrap_or_default()));
                continue;
            };
            let verdict = |task: &Task| task.kind.backup()?.work.test()?.verdict;
            let name = &test.meta.name;
            let is_judged = |world: &World| {
                world.tasks.get(name).is_none_or(|test| test.is_over() || verdict(test).is_some())
            };
            let judged = shared
                .core
                .worlds()
                .wait_for(is_judged)
                .await
                .map_err(|_| status::stopping())?
                .tasks
                .get(name)
                .cloned();
            self.note(&subject, &test, &mut tally);
            match judged.as_ref().and_then(|test| verdict(test)) {
                Some(good @ (Verdict::Passed | Verdict::Started)) => {
                    tally.vms += 1;
                    passed += usize::from(good == Verdict::Passed);
                }
                Some(Verdict::Failed) => {
                    tally.problems.extend(judged.map(|test| format!("{subject}: {}", test.message)))
                }
                None => tally.problems.push(format!("{subject}: its test was cancelled")),
            }
        }
        let world = shared.core.world();
        let plan = preview::of(
            shared,
            Here::of(shared, &world),
            self.restorer.repository,
            self.saved,
            &contents,
            self.restore,
        );
        let missing = plan
            .parts
            .iter()
            .filter(|part| part.action() == RestoreAction::Missing && !rehearsed.contains(&part.subject));
        tally.problems.extend(missing.map(|part| format!("{}: {}", part.subject, part.notes.join(", "))));
        if rehearsed.is_empty() {
            tally.problems.push("none of the VMs was running".to_owned());
        }
        let result = format!(
            "{} started within {}, and {passed} passed the check",
            counted(tally.vms, "VM"),
            show_seconds(seconds.max(1))
        );
        Ok(tally.outcome(self.saved, &result, None))
    }
}

/// Plans and users that this cluster had already stay as they were.
fn inactive(saved: &World, here: &World) -> Vec<&'static str> {
    let is_paused = |name: &Name| here.backup_plans.get(name).is_some_and(|plan| plan.spec.paused);
    let is_disabled = |name: &Name| here.users.get(name).is_some_and(|user| user.disabled);
    let plans = saved.backup_plans.keys().any(is_paused).then_some("Restored plans are paused");
    let users = saved.users.keys().any(is_disabled).then_some("Restored users are disabled");
    plans.into_iter().chain(users).collect()
}

#[cfg(test)]
mod tests {
    use pvc_model::Object;

    use super::inactive;
    use crate::services::backups::testing::{plan, world};

    #[test]
    fn a_plan_that_stays_active_is_not_called_paused() {
        let mut nightly = plan("vault", "7d", 1);
        let saved = world([Object::BackupPlan(nightly.clone())]);
        assert!(inactive(&saved, &saved).is_empty());
        nightly.spec.paused = true;
        assert_eq!(inactive(&saved, &world([Object::BackupPlan(nightly)])), ["Restored plans are paused"]);
    }
}
