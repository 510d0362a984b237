//! `pvc backup`.

mod plan;
pub mod repository;

use pvc_proto::call::ListAnswer as _;
use pvc_proto::v1::{
    BackupState, CreateBackupRequest, DeleteBackupRequest, ListBackupStatesRequest, ListBackupsRequest,
    RestoreBackupRequest, WatchAllRequest,
};

use crate::args::backup::{BackupCommand, Restore, StateList};
use crate::call::request_id;
use crate::context::Context;
use crate::failure::Failure;
use crate::listing::{self, Listing};
use crate::{follow, show};

fn subject(text: &str) -> String {
    if text.contains('/') { text.to_owned() } else { format!("vm/{text}") }
}

pub async fn run(cx: &mut Context<'_>, command: BackupCommand) -> Result<(), Failure> {
    match command {
        BackupCommand::Status(list) => listing::run(cx, &list, list.watch).await,
        BackupCommand::Create { vm, repository, wait, .. } => {
            let request = CreateBackupRequest {
                repository: repository.repository,
                subject: vm.as_deref().map_or_else(|| "cluster".to_owned(), subject),
                request_id: request_id(),
            };
            let task = cx.call(request).await?;
            follow::finish(cx, task, wait).await
        }
        BackupCommand::List { vm, repository } => {
            let subject = vm.as_deref().map(subject).unwrap_or_default();
            list(cx, ListBackupsRequest { repository: repository.repository, subject, ..Default::default() })
                .await
        }
        BackupCommand::Restore(options) => restore(cx, options).await,
        BackupCommand::Remove { id, repository, wait } => {
            cx.confirm(&format!("backup/{id}"), &format!("backup {id} is removed"))?;
            let task = cx
                .call(DeleteBackupRequest { id, repository: repository.repository, request_id: request_id() })
                .await?;
            follow::finish(cx, task, wait).await
        }
        BackupCommand::Plan(command) => plan::run(cx, command).await,
        BackupCommand::Repository(command) => repository::run(cx, command).await,
    }
}

async fn list(cx: &mut Context<'_>, request: ListBackupsRequest) -> Result<(), Failure> {
    let mut all = cx.call(request.clone()).await?;
    while !all.next_page_token.is_empty() {
        let page_token = all.next_page_token.clone();
        all.append(cx.call(ListBackupsRequest { page_token, ..request.clone() }).await?);
    }
    cx.reply(
        &all,
        |colour| show::backup::table(&all.backups, colour),
        || all.backups.iter().map(|it| it.id.clone()).collect(),
    )
}

async fn restore(cx: &mut Context<'_>, options: Restore) -> Result<(), Failure> {
    let (vm, backup) = options.vm.split_once('@').unwrap_or((&options.vm, ""));
    let subject = subject(vm);
    if options.replace {
        let lost = options
            .disk
            .as_ref()
            .map_or_else(|| format!("the disks of {subject}"), |disk| format!("volume/{disk}"));
        cx.confirm(&subject, &format!("The current data and all snapshots of {lost} are deleted"))?;
    }
    let request = RestoreBackupRequest {
        repository: options.repository.repository,
        subject,
        backup: backup.to_owned(),
        name: options.name.unwrap_or_default(),
        pool: options.pool.unwrap_or_default(),
        disk: options.disk.unwrap_or_default(),
        replace: options.replace,
        request_id: request_id(),
    };
    let task = cx.call(request).await?;
    follow::finish(cx, task, options.wait).await
}

impl Listing for StateList {
    type Request = ListBackupStatesRequest;
    type Watch = WatchAllRequest;

    fn request(&self) -> ListBackupStatesRequest {
        ListBackupStatesRequest { name_filter: self.limit.clone().unwrap_or_default(), ..Default::default() }
    }

    fn watch(&self, _: u64) -> Option<WatchAllRequest> {
        None
    }

    fn table(states: &[&BackupState], colour: bool) -> String {
        show::backup::states(states, colour)
    }
}
