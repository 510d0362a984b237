//! Backs up the cluster's own state. `recovery` brings a lost cluster back from it.
//!
//! The CA is not backed up: every host can read the repository.

use pvc_model::backup::Repository;
use pvc_model::command::BackupOutcome;
use pvc_model::{Task, World};
use pvc_proto::convert::wire_time;
use pvc_proto::internal::v1::job::Work;
use pvc_proto::internal::v1::job_input::Input;
use pvc_proto::internal::v1::{Approval, StoreJob};
use pvc_proto::v1::Backup;
use tonic::Status;

use super::catalog::Subject;
use super::job::{Files, Job};
use crate::services::shared::Shared;
use crate::status;

/// What `pvc cluster backup` writes.
pub(super) const STATE_FILE: &str = "cluster.backup";
/// A restore of the cluster as of some time needs a state from then, so these must last as long as any plan's backups.
const KEEP: &str = "24,14d,8w,120m,100y";

pub(super) async fn save(
    shared: &Shared,
    world: &World,
    task: &Task,
    repository: &Repository,
) -> Result<BackupOutcome, Status> {
    let view = shared
        .core
        .store()
        .linearizable()
        .await
        .map_err(|error| status::unreachable("cluster", &error.to_string()))?;
    let mut state = Vec::new();
    view.export(&mut state).await.map_err(|error| status::internal(&error.to_string()))?;
    let backup = Backup {
        subject: Subject::Cluster.to_string(),
        time: Some(wire_time(task.started)),
        cluster_id: shared.cluster_id.clone(),
        admin_only: true,
        ..Backup::default()
    };
    let work = Work::Store(StoreJob { backup: Some(backup), ..StoreJob::default() });
    let mut job = Job::start(shared, world, &shared.node, repository, work, Some(&task.meta.name)).await?;
    job.write(Files::from([(STATE_FILE.to_owned(), state)])).await?;
    let keep = if repository.status.may_expire() { KEEP } else { "" };
    job.send(Input::Approval(Approval {
        keep: keep.to_owned(),
        time_zone: "UTC".to_owned(),
        ..Approval::default()
    }))
    .await;
    Ok(BackupOutcome::Done(job.collect().await?.result.summary))
}

#[cfg(test)]
mod tests {
    use pvc_model::backup::Keep;

    #[test]
    fn states_last_as_long_as_the_backups_of_long_retentions() {
        let states: Keep = super::KEEP.parse().unwrap();
        assert!(states.covers("7d,4w,36m,10y".parse().unwrap()));
    }
}
