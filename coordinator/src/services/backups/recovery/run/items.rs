//! Restores one VM or volume of the saved state, from older backups if it must.

use std::collections::BTreeMap;
use std::sync::Arc;

use pvc_model::backup::{Boot, RestoreCourse, TestRun, Work};
use pvc_model::change::Collection;
use pvc_model::task::TaskState;
use pvc_model::vm::Disk;
use pvc_model::{Command, Name, Rejection, Task, Uid, World};
use tonic::Status;

use super::{Record, Run};
use crate::services::backups::catalog;
use crate::services::backups::catalog::Subject;
use crate::services::backups::choice::Choice;
use crate::services::backups::driver::submit;
use crate::services::backups::history::is_transient;
use crate::services::backups::job::{detail, is_damage, with_damage};
use crate::services::backups::recovery::contents::{Contents, Item, VmItem};
use crate::services::backups::recovery::presence::{self, Presence};
use crate::services::backups::restore::Options;
use crate::services::backups::restore::note_damage;
use crate::services::shared::{refuse, reply_name};
use crate::status;

fn failed(item: &Item, detail: &str) -> Status {
    refuse(Rejection::precondition("restore-succeeds", item.subject(), detail))
}

impl Run<'_> {
    /// A refusal is recorded. If the cluster or the repository is unavailable, the whole restore is repeated.
    pub(super) async fn item(&self, object: Uid) -> Result<(), Status> {
        let turn = self.turns.lock().entry(object).or_default().clone();
        let _turn = turn.lock().await;
        while self.record(object).is_none() {
            let contents = self.contents().await;
            let Some(item) = contents.items().find(|item| item.uid == object) else { break };
            let mut record = Record::default();
            match self.attempt(&contents, item, &mut record).await {
                Err(status) if is_transient(&status) => return Err(status),
                Err(status) => match item.backup.as_ref().filter(|_| is_damage(&status)) {
                    Some(backup) => {
                        note_damage(self.shared, self.restorer.repository, backup, &status).await?;
                        self.give_up(&backup.id).await?;
                        continue;
                    }
                    None => {
                        self.require_listed(item).await?;
                        record.failure = Some(detail(&status));
                    }
                },
                Ok(()) => {}
            }
            self.records.lock().insert(object, record);
            self.show_progress(&contents);
        }
        Ok(())
    }

    /// A cluster that lives may have let the backup expire. The repeated restore then finds a newer one.
    async fn require_listed(&self, item: &Item) -> Result<(), Status> {
        let Some(backup) = &item.backup else { return Ok(()) };
        let all = catalog::list_for_restore(self.shared, self.restorer.repository).await?;
        if all.iter().any(|listed| listed.id == backup.id) {
            return Ok(());
        }
        Err(status::unreachable(&item.subject(), "its backup has expired meanwhile"))
    }

    async fn wait_until(&self, is_reached: impl Fn(&World) -> bool) -> Result<World, Status> {
        let mut worlds = self.shared.core.worlds();
        let world = worlds.wait_for(|world| is_reached(world)).await.map_err(|_| status::stopping())?;
        Ok(world.clone())
    }

    async fn attempt(&self, contents: &Contents, item: &Item, record: &mut Record) -> Result<(), Status> {
        let vm = contents.vms.iter().find(|vm| vm.item.uid == item.uid);
        let world = self.wait_until(|world| self.presence(world, item) != Presence::Leaving).await?;
        let is_own_test = |task: &Name| {
            let course = world.tasks.get(task).and_then(|task| task.kind.backup()?.work.course());
            course.is_some_and(|course| course.rehearsal.as_ref() == Some(&self.task.meta.name))
        };
        let task = match self.presence(&world, item) {
            Presence::Blocked(reason) => return Err(failed(item, &reason)),
            Presence::Arriving(task) if self.restore.rehearsal.is_none() || is_own_test(&task) => Some(task),
            Presence::Arriving(_) | Presence::Present(_) if self.restore.rehearsal.is_some() => {
                return Err(failed(item, "this cluster has it already"));
            }
            Presence::Arriving(_) | Presence::Present(_) => None,
            Presence::Absent | Presence::Leaving => Some(self.begin(contents, item, vm).await?),
        };
        record.task = match task {
            Some(task) => self.finished(item, &task).await?,
            // An earlier leader may have restored it.
            None => presence::restores(&world, item.uid)
                .map(|(task, _)| task.clone())
                .find(|task| task.started >= self.task.started && task.state == TaskState::Succeeded),
        };
        let world = self.shared.core.world();
        let never_ran = world.vm_by_uid(item.uid).filter(|here| here.placement.is_none());
        if let Some(here) = never_ran.filter(|_| self.restore.start && vm.is_some_and(|vm| vm.was_running)) {
            let started =
                submit(self.shared, Command::StartVm { name: here.meta.name.clone(), node: None }).await;
            match started {
                Err(status) if !is_transient(&status) => {
                    return Err(failed(item, &format!("it is restored, but off: {}", detail(&status))));
                }
                started => drop(started?),
            }
        }
        Ok(())
    }

    /// The test of a rehearsal counts as finished when its VM runs.
    async fn finished(&self, item: &Item, name: &Name) -> Result<Option<Arc<Task>>, Status> {
        let is_finished = |task: &Arc<Task>| task.is_over() || task.stage == Work::CHECK_STAGE;
        let world = self.wait_until(|world| world.tasks.get(name).is_none_or(is_finished)).await?;
        match world.tasks.get(name) {
            Some(task) if task.state == TaskState::Failed => {
                // The task has recorded the damage that it has met.
                let repository = world.repositories.get(&self.restorer.repository.meta.name);
                let is_damaged = repository
                    .zip(item.backup.as_ref())
                    .is_some_and(|(repository, backup)| repository.status.may_have_lost(&backup.id));
                let failure = failed(item, &task.message);
                Err(if is_damaged { with_damage(&failure, String::new()) } else { failure })
            }
            Some(task) if task.state == TaskState::Cancelled => {
                Err(failed(item, &format!("its task {name} was cancelled")))
            }
            task => Ok(task.cloned()),
        }
    }

    async fn begin(&self, contents: &Contents, item: &Item, vm: Option<&VmItem>) -> Result<Name, Status> {
        let backup = item.backup.clone().ok_or_else(|| failed(item, &item.notes.join(", ")))?;
        let world = self.shared.core.world();
        let mut choice = Choice { backup, notes: presence::notes(&world, item) };
        let mut options = Options {
            name: Some(presence::name_here(&world, item)),
            pools: self.restore.pools.clone(),
            state: Some(self.saved.world.clone()),
            ..Options::default()
        };
        match vm {
            Some(vm) => self.prepare(contents, vm, &mut options, &mut choice.notes).await?,
            None => {
                options.volume_uid = Some(item.uid);
                options.disk = contents
                    .volumes
                    .iter()
                    .find(|volume| volume.item.uid == item.uid)
                    .and_then(|volume| volume.disk.clone());
            }
        }
        let subject = Subject::parse(&choice.backup.subject)?;
        let planned = self.restorer.plan(&subject, choice, &options).await?;
        let committed = submit(self.shared, planned.command()).await?;
        Ok(reply_name(&committed, Collection::Tasks)?.clone())
    }

    /// Restores the volumes that the VM needs, and says how it boots.
    async fn prepare(
        &self,
        contents: &Contents,
        vm: &VmItem,
        options: &mut Options,
        notes: &mut Vec<String>,
    ) -> Result<(), Status> {
        if let Some(rehearsal) = &self.restore.rehearsal {
            let run = TestRun { of: vm.item.uid, criteria: rehearsal.criteria.clone(), verdict: None };
            options.boot = Boot::Test(Box::new(run));
            options.course =
                RestoreCourse { rehearsal: Some(self.task.meta.name.clone()), ..RestoreCourse::default() };
        } else {
            for volume in &vm.needs {
                Box::pin(self.item(*volume)).await?;
            }
            if self.restore.instant && vm.was_running {
                options.boot = Boot::Instant;
            }
        }
        let world = self.shared.core.world();
        let needed = contents
            .volumes
            .iter()
            .map(|volume| &volume.item)
            .filter(|volume| vm.needs.contains(&volume.uid));
        let present = needed.filter_map(|volume| match self.presence(&world, volume) {
            Presence::Present(name) => Some((volume.uid, name)),
            _ => None,
        });
        options.volumes = present.collect::<BTreeMap<_, _>>();
        options.without.clone_from(&vm.without);
        options.namesakes.clone_from(&vm.namesakes);
        options.lost_macs.clone_from(&vm.lost_macs);
        for (uid, disk) in &vm.attach {
            // A test must not write to a volume that stays.
            match options.volumes.get(uid).filter(|_| self.restore.rehearsal.is_none()) {
                Some(volume) => options.attach.push(Disk { volume: volume.clone(), ..disk.clone() }),
                // The older data in the VM's own backup is better than none.
                None if options.without.remove(&disk.volume) => {}
                None => notes.push(format!("it lacks its disk {}", disk.volume)),
            }
        }
        Ok(())
    }
}
