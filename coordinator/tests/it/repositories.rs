//! Requests about the backups in a repository. No host runs their jobs.

use pvc_coordinator::services::{Backups, Shared};
use pvc_model::backup::{Boot, RepositorySpec, Work};
use pvc_model::bmc::Sealed;
use pvc_model::command::{BackupCommand, BackupOutcome, RestorePlan, RestoreTarget, RestoredVm};
use pvc_proto::v1;
use pvc_proto::v1::backup_service_server::BackupService as _;
use pvc_proto::v1::cluster_service_server::ClusterService as _;

use super::cluster::name;
use super::notifiers::at_newest_level;
use super::test_api::admin;

async fn add_vault(shared: &Shared) {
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
}

#[tokio::test(start_paused = true)]
async fn a_repeated_removal_gets_its_task_although_the_backup_is_not_found() {
    let api = at_newest_level().await;
    let shared = api.leading().await;
    add_vault(&shared).await;
    let id = "cd".repeat(32);
    let remove =
        BackupCommand::Begin { repository: name("vault"), work: Work::Remove { backup: id.clone() } };
    let first = shared.core.submit(remove.into(), "admin/root", Some("r1".into())).await.expect("begun");

    let request = v1::DeleteBackupRequest { id, repository: "vault".into(), request_id: "r1".into() };
    let again = Backups::new(shared).delete_backup(admin(request)).await.expect("repeated").into_inner();
    assert_eq!(again.meta.expect("it has").name, first.reply.expect("a task").name.as_str());
}

#[tokio::test(start_paused = true)]
async fn the_audit_log_about_a_vm_names_who_has_restored_over_it() {
    let api = at_newest_level().await;
    let shared = api.leading().await;
    add_vault(&shared).await;
    api.define("web1", &[]).await;
    let spec = shared.core.world().vms[&name("web1")].spec.clone();
    let plan = RestorePlan {
        repository: name("vault"),
        backup: "cd".repeat(32),
        admin_only: false,
        name: name("web1"),
        target: RestoreTarget::InPlace(RestoredVm { spec, machine_type: String::new() }),
        disks: Vec::new(),
        matched: None,
        boot: Boot::No,
        course: Default::default(),
    };
    let restore = BackupCommand::Restore(Box::new(plan));
    shared.core.submit(restore.into(), "user/otto", None).await.expect("begun");

    let request = admin(v1::ListAuditRequest { about: "web1".into(), ..Default::default() });
    let entries = api.info().await.list_audit(request).await.expect("an audit").into_inner().entries;
    let entry = entries.iter().find(|entry| entry.actor == "user/otto").expect("the user's entry");
    let began = "vm/web1: the restore from backup cdcdcdcd began";
    assert!(entry.changes.iter().any(|change| change == began), "{entry:?}");
}
