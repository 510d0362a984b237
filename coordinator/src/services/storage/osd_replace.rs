//! Does the work of the tasks that replace OSDs, on the leader. Each step can be repeated by the next leader.
//!
//! What must never happen here: another OSD is removed that has got the number of the old one. Such an OSD is marked in.

use std::time::Duration;

use async_trait::async_trait;
use pvc_model::change::Collection;
use pvc_model::command::OsdProgress;
use pvc_model::task::TaskKind::OsdReplace;
use pvc_model::task::TaskState;
use pvc_model::{Command, Name, Task, World};
use pvc_proto::v1;
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

use super::{Storage, osds};
use crate::core::controllers::{ACTOR, Blocker, Controller, Jobs, Outcome};
use crate::services::shared::Shared;
use crate::status;

const INTERVAL: Duration = Duration::from_secs(2);
const ADD_STAGE: u32 = 0;
const MOVE_STAGE: u32 = 1;

pub(in crate::services) struct OsdReplacements {
    shared: Shared,
    /// Preparing a disk takes minutes, and must not delay other tasks.
    jobs: Jobs<Name>,
}

impl OsdReplacements {
    pub fn new(shared: Shared) -> Self {
        OsdReplacements { shared, jobs: Jobs::default() }
    }
}

#[async_trait]
impl Controller for OsdReplacements {
    const NAME: &'static str = "osd-replacements";
    const READS: &'static [Collection] = &[Collection::Tasks];
    const COOLDOWN: Duration = Duration::from_millis(500);

    async fn reconcile(&mut self) -> Outcome {
        let world = self.shared.core.world();
        let tasks = world.running_cluster_tasks().filter(|task| matches!(task.kind, OsdReplace { .. }));
        let work = |task: &Name, blocker| replace(Storage(self.shared.clone()), task.clone(), blocker);
        self.jobs.keep(tasks.map(|task| task.meta.name.clone()), work)
    }

    fn timer(&self) -> Option<Duration> {
        self.jobs.timer()
    }
}

async fn replace(storage: Storage, task: Name, blocker: Blocker) {
    loop {
        blocker.note(&step(&storage, &task).await);
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn step(storage: &Storage, name: &Name) -> Result<(), Status> {
    let world = storage.0.core.linearizable_world().await.map_err(|error| status::read(&error))?;
    let Some(task) = world.tasks.get(name).filter(|task| !task.is_over()) else { return Ok(()) };
    let progress = work(storage, task).await.unwrap_or_else(|status| {
        let details = status.get_error_details();
        let detail = details.error_info().and_then(|info| info.metadata.get("detail").cloned());
        let help =
            details.error_info().and_then(|info| info.metadata.get("help")).filter(|help| !help.is_empty());
        let detail = detail.unwrap_or_else(|| status.message().to_owned());
        match status.code() {
            Code::Unavailable if task.cancel_requested && task.stage == ADD_STAGE => {
                OsdProgress::Ended(TaskState::Cancelled, detail)
            }
            Code::Unavailable => OsdProgress::At(task.stage, detail),
            _ => OsdProgress::Ended(
                TaskState::Failed,
                help.map_or_else(|| detail.clone(), |help| format!("{detail}; {help}")),
            ),
        }
    });
    report(storage, name, progress).await
}

async fn report(storage: &Storage, task: &Name, progress: OsdProgress) -> Result<(), Status> {
    let command = Command::AdvanceOsdReplacement { task: task.clone(), progress };
    storage.0.core.submit(command, ACTOR, None).await.map(drop).map_err(|error| status::submit(&error, None))
}

/// Whether an earlier attempt, also of a cancelled task, may have made the disk an OSD.
fn was_attempted(world: &World, task: &Task) -> bool {
    let OsdReplace { id, device, .. } = &task.kind else { return false };
    let is_same = |other: &Task| matches!(&other.kind, OsdReplace { id: old, device: disk, .. } if old == id && disk == device);
    !task.message.is_empty()
        || world.tasks.values().any(|other| other.state == TaskState::Cancelled && is_same(other))
}

async fn work(storage: &Storage, task: &Task) -> Result<OsdProgress, Status> {
    let OsdReplace { id, device, overwrite } = task.kind.clone() else {
        return Err(Status::internal("another task"));
    };
    let ended = |state, message: String| Ok(OsdProgress::Ended(state, message));
    let ceph = storage.own_ceph(&storage.0.core.world())?;
    let old = match osds::find(&ceph, id).await {
        // The last leader has removed it.
        Err(status) if status.code() == Code::NotFound && task.stage == MOVE_STAGE => {
            return ended(TaskState::Succeeded, format!("OSD {id} is removed"));
        }
        found => found?,
    };
    if task.cancel_requested {
        // Before this stage, somebody else has marked it out.
        if task.stage == MOVE_STAGE {
            ceph.set_osd_in(id, true).await?;
        }
        return ended(
            TaskState::Cancelled,
            format!("OSD {id} stays; pvc storage osd list shows the new one, if it was added"),
        );
    }
    if task.stage == ADD_STAGE {
        let earlier_osds = ceph.osds().await?;
        let is_repeated = was_attempted(&storage.0.core.world(), task);
        if task.message.is_empty() {
            report(storage, &task.meta.name, OsdProgress::At(ADD_STAGE, format!("preparing {device}")))
                .await?;
        }
        let request = v1::CreateOsdRequest {
            node: old.host,
            device: device.clone(),
            overwrite,
            device_class: old.device_class,
            like: Some(id),
            ..Default::default()
        };
        let new = osds::create(storage, request).await?.id;
        if new == id {
            return ended(TaskState::Failed, format!("OSD {id} can't be replaced by its own disk"));
        }
        if !is_repeated && earlier_osds.iter().any(|osd| osd.id == new) {
            let message = format!(
                "{device} is already OSD {new}; to go on with one disk less: pvc storage osd remove {id}"
            );
            return ended(TaskState::Failed, message);
        }
        ceph.set_osd_in(id, false).await?;
        return Ok(OsdProgress::At(MOVE_STAGE, format!("OSD {new} is added")));
    }
    if old.is_in {
        return ended(TaskState::Failed, format!("OSD {id} is marked in again, so it stays"));
    }
    match osds::delete(storage, v1::DeleteOsdRequest { id, ..Default::default() }).await {
        Ok(_) => ended(TaskState::Succeeded, format!("OSD {id} is removed")),
        Err(status)
            if status
                .get_error_details()
                .error_info()
                .is_some_and(|info| info.reason == "osd-expendable") =>
        {
            Ok(OsdProgress::At(
                MOVE_STAGE,
                format!("the data of OSD {id} moves: pvc storage status shows the progress"),
            ))
        }
        Err(status) => Err(status),
    }
}
