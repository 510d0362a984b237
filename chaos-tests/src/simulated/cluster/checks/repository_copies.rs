//! Checks that a copy of a repository succeeds only when the target has all that the source had at the request.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use pvc_model::backup::Work;
use pvc_model::task::TaskState;
use pvc_model::{Name, World};
use pvc_proto::v1::Backup;

use crate::invariants::Invariant;
use crate::simulated::cluster::context::SimContext;

/// Clones share it.
#[derive(Clone, Default)]
pub struct CopyWatch(Arc<Mutex<Book>>);

#[derive(Default)]
struct Book {
    revision: u64,
    /// For each task: the source's backups at its beginning.
    due: BTreeMap<Name, Vec<Backup>>,
}

impl CopyWatch {
    /// Must get each world before a controller can act on it.
    pub fn follow(&self, sim: &SimContext, world: &World) {
        let mut book = self.0.lock();
        if world.revision <= book.revision {
            return;
        }
        let before = std::mem::replace(&mut book.revision, world.revision);
        let repositories = &sim.services.repositories;
        for task in world.tasks.values().filter(|task| task.meta.revision > before) {
            let Some(job) = task.kind.backup() else { continue };
            let Work::Copy { from, plan } = &job.work else { continue };
            let name = &task.meta.name;
            let target = &job.repository;
            let due = book.due.entry(name.clone()).or_insert_with(|| repositories.list(from.as_str()));
            if task.state != TaskState::Succeeded {
                continue;
            }
            due.retain(|backup| plan.as_ref().is_none_or(|plan| backup.plan == plan.as_str()));
            // Users remove backups from the source only.
            for original in due.iter().filter_map(|backup| repositories.get(from.as_str(), &backup.id)) {
                let id = &original.backup.id;
                let copy = repositories.copy_of(target.as_str(), id);
                if copy.is_none_or(|copy| copy.disks != original.disks || copy.files != original.files) {
                    let detail =
                        format!("task {name} has succeeded, and {target} has no true copy of backup {id}");
                    sim.invariants.violated(Invariant::CopiesAreFaithful, detail);
                }
            }
        }
    }
}
