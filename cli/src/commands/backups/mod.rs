//! `pvc backup`.

mod access;
pub mod cluster;
mod files;
mod plan;
pub mod repository;
mod restore;

use std::time::Duration;

use pvc_proto::call::ListAnswer as _;
use pvc_proto::v1::{
    BackupState, CreateBackupRequest, GetTestScreenshotRequest, ListBackupStatesRequest, ListBackupsRequest,
    TestBackupRequest, TestCriteria, WatchAllRequest,
};

use crate::args::backup::{BackupCommand, StateList, Words};
use crate::call::request_id;
use crate::context::Context;
use crate::failure::Failure;
use crate::listing::{self, Listing};
use crate::{follow, show};

fn subject(text: &str) -> String {
    if text.contains('/') { text.to_owned() } else { format!("vm/{text}") }
}

/// Of "web1@2026-12-24".
fn subject_and_backup(text: &str) -> (String, String) {
    let (vm, backup) = text.split_once('@').unwrap_or((text, ""));
    (subject(vm), backup.to_owned())
}

fn criteria(
    old: TestCriteria,
    text: Option<String>,
    command: Option<Words>,
    within: Option<Duration>,
) -> TestCriteria {
    TestCriteria {
        text: text.unwrap_or(old.text),
        command: command.map_or(old.command, |words| words.0),
        timeout_seconds: within
            .map_or(old.timeout_seconds, |time| time.as_secs().try_into().unwrap_or(u32::MAX)),
    }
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
        BackupCommand::Restore(options) => restore::restore(cx, options).await,
        BackupCommand::Test { vm, text, command, within, pool, repository, wait } => {
            let (subject, backup) = subject_and_backup(&vm);
            let request = TestBackupRequest {
                repository: repository.repository,
                subject,
                backup,
                criteria: Some(criteria(TestCriteria::default(), text, command, within)),
                pool: pool.unwrap_or_default(),
                request_id: request_id(),
            };
            let task = cx.call(request).await?;
            follow::finish(cx, task, wait).await
        }
        BackupCommand::Screenshot { vm, file } => {
            let screenshot = cx.call(GetTestScreenshotRequest { name: vm }).await?;
            crate::screen::save(cx, &file, &screenshot.png)
        }
        BackupCommand::Files(command) => files::run(cx, command).await,
        BackupCommand::Remove(options) => restore::remove(cx, options).await,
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
