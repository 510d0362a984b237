//! Does the work of the tasks that replace OSDs, on the leader. Each step can be repeated by the next leader.
//!
//! What must never happen here: another OSD is removed that has got the number of the old one. Such an OSD is marked in.

use std::time::Duration;

use async_trait::async_trait;
use pvc_model::change::Collection;
use pvc_model::command::OsdProgress;
use pvc_model::task::TaskKind::OsdReplace;
use pvc_model::task::TaskState;
use pvc_model::{Command, Name, Task, Uid, World};
use pvc_proto::v1;
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

use super::{Storage, adoption, osds};
use crate::core::ceph::{Ceph, OsdFacts};
use crate::core::controllers::{ACTOR, Blocker, Controller, Jobs, Outcome};
use crate::services::shared::Shared;
use crate::status;

const INTERVAL: Duration = Duration::from_secs(2);
const ADD_STAGE: u32 = 0;
const MOVE_STAGE: u32 = 1;
const TASK_BITS: u128 = u128::MAX << 64;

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

/// A new OSD's uuid begins like the uid of its task, so Ceph's map shows who has made it. The rest is random, because Ceph refuses
/// a known uuid with new keys.
fn osd_uuid(task: &Task, random: u128) -> Uid {
    Uid::from_random((task.meta.uid.as_u128() & TASK_BITS) | (random & !TASK_BITS))
}

/// Whether a task has made the OSD with this uuid to replace `old`. It may be an earlier task that was cancelled or has failed.
fn is_successor(world: &World, old: u32, uuid: Uid) -> bool {
    let mut tasks =
        world.tasks.values().filter(|task| matches!(task.kind, OsdReplace { id, .. } if id == old));
    tasks.any(|task| task.state != TaskState::Succeeded && osd_uuid(task, uuid.as_u128()) == uuid)
}

/// The host copies the rest from the old OSD's directory. A reinstalled host has none, so the encryption must not depend on it.
fn successor_of(old: OsdFacts, device: &str, overwrite: bool) -> v1::CreateOsdRequest {
    v1::CreateOsdRequest {
        node: old.host,
        device: device.to_owned(),
        overwrite,
        device_class: old.device_class,
        encrypt: !old.lacks_encryption,
        like: Some(old.id),
        ..Default::default()
    }
}

/// The old OSD keeps its data until the new one runs. Otherwise the data could move to others, and the task would succeed with one
/// disk less.
async fn hand_over(ceph: &Ceph<'_>, old: u32, new: u32) -> Result<(), Status> {
    adoption::wait_until_up(ceph, &[new], 0).await?;
    Ok(ceph.set_osd_in(old, false).await?)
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
        if task.message.is_empty() {
            report(storage, &task.meta.name, OsdProgress::At(ADD_STAGE, format!("preparing {device}")))
                .await?;
        }
        let request = successor_of(old, &device, overwrite);
        let new = osds::create(storage, request, osd_uuid(task, storage.random())).await?.id;
        if new == id {
            return ended(TaskState::Failed, format!("OSD {id} can't be replaced by its own disk"));
        }
        let map = ceph.osd_map().await?;
        let uuid = map.osds.iter().find(|osd| osd.id == new).and_then(|osd| osd.uuid.parse::<Uid>().ok());
        if !uuid.is_some_and(|uuid| is_successor(&storage.0.core.world(), id, uuid)) {
            let message = format!(
                "{device} is already OSD {new}; to go on with one disk less: pvc storage osd remove {id}"
            );
            return ended(TaskState::Failed, message);
        }
        hand_over(&ceph, id, new).await?;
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
            let reason = "while any data lacks copies, or its own data moves";
            Ok(OsdProgress::At(
                MOVE_STAGE,
                format!("OSD {id} stays {reason}: pvc storage status shows which"),
            ))
        }
        Err(status) => Err(status),
    }
}

#[cfg(test)]
mod tests {
    use pvc_model::task::Subject;
    use pvc_model::{Meta, Object, Timestamp};
    use serde_json::json;

    use super::*;
    use crate::core::ceph::FakeCeph;

    #[tokio::test]
    async fn the_successor_of_an_encrypted_osd_is_encrypted_whatever_its_host_remembers() {
        let fake = FakeCeph::default();
        let ceph = fake.client();
        fake.set_answer("osd tree", json!({"nodes": [{"id": 3, "name": "osd.3", "type": "osd"}]}));
        for (path, encrypted) in [("/dev/dm-2", true), ("/dev/sdb", false)] {
            fake.set_answer("osd metadata", json!([{"id": 3, "bluestore_bdev_partition_path": path}]));
            let old = osds::find(&ceph, 3).await.unwrap();
            assert_eq!(successor_of(old, "/dev/sdd", false).encrypt, encrypted, "{path}");
        }
    }

    #[tokio::test]
    async fn the_successor_is_unencrypted_only_if_ceph_knows_that_the_old_osd_was() {
        let fake = FakeCeph::default();
        let ceph = fake.client();
        fake.set_answer("osd tree", json!({"nodes": [{"id": 3, "name": "osd.3", "type": "osd"}]}));
        let other = json!({"id": 4, "bluestore_bdev_partition_path": "/dev/sdb"});
        for (metadata, encrypted) in [
            (json!([other]), true),
            (json!([{"id": 3}, other]), true),
            (json!([{"id": 3, "bluestore_bdev_access_mode": "file"}]), false),
        ] {
            fake.set_answer("osd metadata", metadata.clone());
            let old = osds::find(&ceph, 3).await.unwrap();
            assert_eq!(successor_of(old, "/dev/sdd", false).encrypt, encrypted, "{metadata}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_old_osd_gives_up_its_data_only_when_the_new_one_runs() {
        let fake = FakeCeph::default();
        let ceph = fake.client();
        for up in [0, 1] {
            let new = json!({"osd": 4, "uuid": "", "up": up, "up_from": up});
            fake.set_answer("osd dump", json!({"epoch": 1, "osds": [new]}));
            assert_eq!(hand_over(&ceph, 3, 4).await.is_ok(), up == 1);
        }
    }

    #[test]
    fn only_an_osd_that_a_task_has_made_is_a_successor_whatever_the_task_says() {
        let uid = Uid::from_random(u128::MAX);
        let now = Timestamp(0);
        let task = Task {
            meta: Meta { name: "0000aaaa".parse().unwrap(), uid, revision: 1, created: now, updated: now },
            kind: OsdReplace { id: 3, device: "/dev/sdd".to_owned(), overwrite: false },
            subject: Subject::Cluster { uid },
            actor: "admin/test".to_owned(),
            below_admin: false,
            state: TaskState::Running,
            stage: ADD_STAGE,
            stage_since: now,
            message: "node hv1 does not answer".to_owned(),
            started: now,
            ended: None,
            cancel_requested: false,
        };
        let made = osd_uuid(&task, 1);
        assert_ne!(made, osd_uuid(&task, 2), "each attempt has its own keys");
        for state in [TaskState::Running, TaskState::Cancelled] {
            let mut world = World::default();
            world.put(Object::Task(Task { state, ..task.clone() }));
            assert!(is_successor(&world, 3, made));
            assert!(!is_successor(&world, 4, made));
            assert!(!is_successor(&world, 3, Uid::from_random(1)));
        }
    }
}
