//! Requests about the backups in a repository. No host runs their jobs.

use pvc_coordinator::services::Backups;
use pvc_model::backup::{RepositorySpec, Work};
use pvc_model::bmc::Sealed;
use pvc_model::command::{BackupCommand, BackupOutcome};
use pvc_proto::v1;
use pvc_proto::v1::backup_service_server::BackupService as _;

use super::cluster::name;
use super::notifiers::at_newest_level;
use super::test_api::admin;

#[tokio::test(start_paused = true)]
async fn a_repeated_removal_gets_its_task_although_the_backup_is_not_found() {
    let api = at_newest_level().await;
    let shared = api.leading().await;
    let create = BackupCommand::CreateRepository {
        name: name("vault"),
        spec: RepositorySpec { location: "/mnt/vault".into(), ..RepositorySpec::default() },
        secrets: Sealed::default(),
        key_saved: true,
        then: Work::Open,
    };
    let created = shared.core.submit(create.into(), "test", None).await.expect("created");
    let task = created.reply.expect("a task").name;
    let opened = BackupCommand::Opened { task: task.clone(), id: "ab".into(), secrets: Sealed::default() };
    let end = BackupCommand::End { task, outcome: BackupOutcome::Done(String::new()) };
    for command in [opened, end] {
        shared.core.submit(command.into(), "test", None).await.expect("opened");
    }
    let id = "cd".repeat(32);
    let remove =
        BackupCommand::Begin { repository: name("vault"), work: Work::Remove { backup: id.clone() } };
    let first = shared.core.submit(remove.into(), "admin/root", Some("r1".into())).await.expect("begun");

    let request = v1::DeleteBackupRequest { id, repository: "vault".into(), request_id: "r1".into() };
    let again = Backups::new(shared).delete_backup(admin(request)).await.expect("repeated").into_inner();
    assert_eq!(again.meta.expect("it has").name, first.reply.expect("a task").name.as_str());
}
