//! Checks what the build of an image, the replacement of an OSD, a cluster's restore and its rehearsal leave behind.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::FutureExt as _;
use parking_lot::Mutex;
use pvc_coordinator::core::decode;
use pvc_model::backup::{BackupTask, ClusterRestore, Work};
use pvc_model::command::BUILD_END;
use pvc_model::task::{TaskKind, TaskState};
use pvc_model::{Name, Object, Task, Uid, World};

use crate::invariants::Invariant;
use crate::simulated::cluster::context::SimContext;

/// Clones share it.
#[derive(Clone, Default)]
pub struct ResultWatch(Arc<Mutex<Book>>);

#[derive(Default)]
struct Book {
    revision: u64,
    /// The guests whose script has ended with code 0.
    built: BTreeSet<Uid>,
    /// For each replacement: the uuid of the old OSD.
    replaced: BTreeMap<Name, Option<String>>,
    /// For each restore of the cluster: the VMs that were there at some time while it ran.
    seen: BTreeMap<Name, BTreeSet<Uid>>,
}

impl ResultWatch {
    pub fn note_script(&self, guest: Uid, last_line: &str) {
        if last_line.contains(&format!("{BUILD_END}0")) {
            self.0.lock().built.insert(guest);
        }
    }

    /// Must get each world before a controller can act on it.
    pub fn follow(&self, sim: &SimContext, world: &World) {
        let mut book = self.0.lock();
        if world.revision <= book.revision {
            return;
        }
        let before = std::mem::replace(&mut book.revision, world.revision);
        for task in world.tasks.values().filter(|task| !task.is_over() || task.meta.revision > before) {
            let untruth = match &task.kind {
                TaskKind::ImageBuild { image, .. } => book.follow_build(world, task, image),
                TaskKind::OsdReplace { id, device, .. } => book.follow_replacement(sim, task, *id, device),
                TaskKind::Backup(job) => match &job.work {
                    Work::RestoreCluster(restore) if restore.rehearsal.is_some() => {
                        leftover_test(world, task)
                    }
                    Work::RestoreCluster(restore) => book.follow_restore(sim, world, task, job, restore),
                    _ => None,
                },
                _ => None,
            };
            if let Some(untruth) = untruth {
                let Task { meta, kind, state, .. } = &**task;
                let detail = format!("task {} ({}) is {state:?}, but {untruth}", meta.name, kind.as_str());
                sim.invariants.violated(Invariant::SuccessIsTrue, detail);
            }
        }
    }
}

impl Book {
    fn follow_build(&self, world: &World, task: &Task, image: &Name) -> Option<String> {
        let vm = task.subject.uid();
        let is_image = world.volumes.get(image).is_some_and(|volume| volume.spec.image);
        match task.state {
            TaskState::Succeeded if !self.built.contains(&vm) => {
                Some("its script has not succeeded".to_owned())
            }
            TaskState::Succeeded if !is_image => Some(format!("there is no image {image}")),
            TaskState::Succeeded if world.vm_by_uid(vm).is_some() => Some("its VM is left".to_owned()),
            _ => None,
        }
    }

    fn follow_replacement(&mut self, sim: &SimContext, task: &Task, id: u32, device: &str) -> Option<String> {
        let old = self.replaced.entry(task.meta.name.clone()).or_insert_with(|| sim.osds.uuid(id));
        match task.state {
            TaskState::Succeeded if sim.osds.uuid(id) == *old => Some(format!("OSD {id} is still there")),
            TaskState::Succeeded if !sim.osds.has_had(device) => Some(format!("{device} has got no OSD")),
            _ => None,
        }
    }

    fn follow_restore(
        &mut self,
        sim: &SimContext,
        world: &World,
        task: &Task,
        job: &BackupTask,
        restore: &ClusterRestore,
    ) -> Option<String> {
        let seen = self.seen.entry(task.meta.name.clone()).or_default();
        seen.extend(world.vms.values().map(|vm| vm.uid()));
        if task.state != TaskState::Succeeded {
            return None;
        }
        let repositories = &sim.services.repositories;
        let state = repositories.get(job.repository.as_str(), &restore.state)?;
        let file = state.files.values().next()?;
        let saved = raft_store::Backup::read(file.as_slice()).now_or_never().expect("it is in memory");
        let saved = saved.expect("a saved state");
        let backups = repositories.list(job.repository.as_str());
        saved.view().iter().find_map(|(key, entry)| {
            let Ok(Object::Vm(vm)) = decode(key, entry) else { return None };
            let is_meant = restore.tags.is_empty() || !vm.spec.tags.is_disjoint(&restore.tags);
            let has_backup = backups.iter().any(|backup| backup.subject_uid == vm.uid().to_string());
            (is_meant && has_backup && !seen.contains(&vm.uid()))
                .then(|| format!("{} is not back", vm.subject()))
        })
    }
}

fn leftover_test(world: &World, rehearsal: &Task) -> Option<String> {
    let is_part = |task: &&Arc<Task>| {
        let course = task.kind.backup().and_then(|job| job.work.course());
        course.is_some_and(|course| course.rehearsal.as_ref() == Some(&rehearsal.meta.name))
    };
    let mut tests = world.tasks.values().filter(is_part).filter(|_| rehearsal.is_over());
    tests.find(|test| !test.is_over()).map(|test| format!("{} is left", test.subject))
}
