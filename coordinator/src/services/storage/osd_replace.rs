//! Does the work of the tasks that replace OSDs, on the leader. The model decides each step.

use std::error::Error as _;
use std::ops::ControlFlow;
use std::time::Duration;

use async_trait::async_trait;
use pvc_model::change::Collection;
use pvc_model::command::{
    OsdAction, OsdFact, OsdProgress, is_osd_of, next_osd_step, osd_uuid, overwrite_expired,
};
use pvc_model::task::TaskKind::OsdReplace;
use pvc_model::{Command, Name, Task, Uid};
use pvc_proto::v1;
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

use super::{Storage, adoption, osds};
use crate::core::ceph::{CephError, OsdFacts, OsdMap};
use crate::core::controllers::{ACTOR, Blocker, Controller, Jobs, Outcome};
use crate::services::shared::{Shared, refuse};
use crate::status;

const INTERVAL: Duration = Duration::from_secs(2);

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
    let mut action = OsdAction::Find;
    loop {
        let fact = act(storage, task, action).await.unwrap_or_else(|status| failure(&status));
        let next = next_osd_step(&storage.0.core.world(), task, fact);
        match next {
            ControlFlow::Continue(next) => action = next,
            ControlFlow::Break(progress) => return report(storage, name, progress).await,
        }
    }
}

fn failure(status: &Status) -> OsdFact {
    let metadata = status.get_details_error_info().map(|info| info.metadata).unwrap_or_default();
    let detail = metadata.get("detail").map_or(status.message(), String::as_str);
    // After a rotation, Ceph refuses the admin key until the leader has installed it.
    let cause = status.source().and_then(|source| source.downcast_ref::<CephError>());
    let is_denied = matches!(cause, Some(CephError::Denied { .. }));
    match metadata.get("help") {
        _ if status.code() == Code::Unavailable || is_denied => OsdFact::Unavailable(detail.to_owned()),
        Some(help) if !help.is_empty() => OsdFact::Failed(format!("{detail}; {help}")),
        _ => OsdFact::Failed(detail.to_owned()),
    }
}

fn breaks_rule(status: &Status, rule: &str) -> bool {
    status.get_details_error_info().is_some_and(|info| info.reason == rule)
}

async fn report(storage: &Storage, task: &Name, progress: OsdProgress) -> Result<(), Status> {
    let command = Command::AdvanceOsdReplacement { task: task.clone(), progress };
    storage.0.core.submit(command, ACTOR, None).await.map(drop).map_err(|error| status::submit(&error, None))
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

/// The numbers that interrupted attempts of a task have got for the disk that is now OSD `new`.
fn unused_osds(map: &OsdMap, new: u32, is_own: impl Fn(Uid) -> bool) -> Vec<u32> {
    let never_run = map.osds.iter().filter(|osd| osd.id != new && osd.up_from == 0);
    never_run.filter(|osd| osd.uuid.parse().is_ok_and(&is_own)).map(|osd| osd.id).collect()
}

async fn act(storage: &Storage, task: &Task, action: OsdAction) -> Result<OsdFact, Status> {
    let OsdReplace { id, device, overwrite: was_allowed, boot_id } = task.kind.clone() else {
        return Err(Status::internal("another task"));
    };
    let ceph = storage.own_ceph(&storage.0.core.world())?;
    Ok(match action {
        OsdAction::Find => match ceph.osds().await?.into_iter().find(|osd| osd.id == id) {
            Some(old) => OsdFact::Found { host: old.host, is_in: old.is_in },
            None => OsdFact::Gone,
        },
        OsdAction::MarkIn => {
            ceph.set_osd_in(id, true).await?;
            OsdFact::MarkedIn
        }
        OsdAction::Add { overwrite } => {
            if task.message.is_empty() {
                let preparing = OsdProgress::At(task.stage, format!("preparing {device}"));
                report(storage, &task.meta.name, preparing).await?;
            }
            let old = osds::find(&ceph, id).await?;
            // The host checks the boot too, because it may not have reported a new one yet.
            let request = v1::CreateOsdRequest { boot_id, ..successor_of(old, &device, overwrite) };
            let new = match osds::create(storage, request, osd_uuid(task, storage.random())).await {
                Err(status) if was_allowed && !overwrite && breaks_rule(&status, "device-empty") => {
                    return Err(refuse(overwrite_expired(&format!("osd/{id}"), &device)));
                }
                made => made?.id,
            };
            let map = ceph.osd_map().await?;
            for unused in unused_osds(&map, new, |uuid| is_osd_of(task, uuid)) {
                ceph.forget_osd(unused).await?;
            }
            let uuid = map.osds.iter().find(|osd| osd.id == new).and_then(|osd| osd.uuid.parse::<Uid>().ok());
            OsdFact::Added { new, uuid }
        }
        OsdAction::AwaitStart { new } => {
            adoption::wait_until_up(&ceph, &[new], 0).await?;
            OsdFact::Started { new }
        }
        OsdAction::MarkOut { new } => {
            ceph.set_osd_in(id, false).await?;
            OsdFact::MarkedOut { new }
        }
        OsdAction::Remove => {
            match osds::delete(storage, v1::DeleteOsdRequest { id, ..Default::default() }).await {
                Ok(_) => OsdFact::Gone,
                Err(status) if breaks_rule(&status, "osd-expendable") => OsdFact::Needed,
                Err(status) => return Err(status),
            }
        }
    })
}

#[cfg(test)]
mod tests {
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

    #[test]
    fn only_the_tasks_own_osds_that_have_never_run_are_unused() {
        let own = Uid::from_random(1);
        let osd = |id: u32, uuid: Uid, up_from: u32| json!({"osd": id, "uuid": uuid.to_string(), "up": 0, "up_from": up_from});
        let osds = [osd(3, own, 7), osd(4, own, 0), osd(5, Uid::from_random(2), 0), osd(6, own, 0)];
        let map = serde_json::from_value(json!({"epoch": 9, "osds": osds})).unwrap();
        assert_eq!(unused_osds(&map, 6, |uuid| uuid == own), [4]);
    }

    #[test]
    fn a_replacement_waits_while_the_keys_are_rotated() {
        let denied = Status::from(CephError::Denied { user: "client.admin".to_owned() });
        assert!(matches!(failure(&denied), OsdFact::Unavailable(_)));
        let refused = Status::from(CephError::Refused { detail: "no".to_owned() });
        assert!(matches!(failure(&refused), OsdFact::Failed(_)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_osd_that_does_not_start_is_a_failure() {
        let fake = FakeCeph::default();
        let ceph = fake.client();
        for up in [0, 1] {
            let new = json!({"osd": 4, "uuid": "", "up": up, "up_from": up});
            fake.set_answer("osd dump", json!({"epoch": 1, "osds": [new]}));
            let late = adoption::wait_until_up(&ceph, &[4], 0).await.err();
            assert_eq!(matches!(late.as_ref().map(failure), Some(OsdFact::Failed(_))), up == 0);
        }
    }
}
