//! `pvc backup repository` and `pvc cluster restore --from`. Keys are read from files or a terminal, never from arguments.

use std::path::Path;

use pvc_proto::v1::{
    ConfirmRepositoryKeyRequest, CopyRepositoryRequest, CreateRepositoryRequest, DeleteRepositoryRequest,
    GetRepositoryKeyRequest, GetRepositoryRequest, ListRepositoriesRequest, PruneRepositoryRequest,
    Repository, RepositorySpec, RestoreFromRepositoryRequest, S3Credentials, UndeleteRepositoryRequest,
    UpdateRepositoryRequest, VerifyRepositoryRequest, WatchAllRequest,
};

use crate::args::repository::{FromRepository, RepositoryCommand, RepositoryList, S3};
use crate::args::{Wait, Watch};
use crate::call::request_id;
use crate::context::Context;
use crate::failure::Failure;
use crate::listing::{self, Listing};
use crate::{follow, input, show};

/// The name of the repository that `pvc cluster restore --from` adds.
const RESTORED: &str = "restored";

pub async fn run(cx: &mut Context<'_>, command: RepositoryCommand) -> Result<(), Failure> {
    match command {
        RepositoryCommand::Add { name, location, s3, key_file, read_only, undelete, verification, wait } => {
            let key = key_file
                .map(|file| secret(cx, "key", "--key-file", Some(&file)))
                .transpose()?
                .unwrap_or_default();
            let spec = Some(RepositorySpec {
                read_only,
                verify_days: verification.verify_days.unwrap_or_default(),
                verify_at: verification.verify_at.unwrap_or_default(),
                ..spec(location.directory.or(location.s3).unwrap_or_default(), &s3)?
            });
            let credentials = credentials(cx, &s3)?;
            let task = cx
                .call(CreateRepositoryRequest {
                    name,
                    spec,
                    key,
                    credentials,
                    undelete,
                    request_id: request_id(),
                })
                .await?;
            follow::finish(cx, task, wait).await
        }
        RepositoryCommand::Modify { name, location, s3, read_only, verification } => {
            let request = UpdateRepositoryRequest {
                name: name.clone(),
                location: location.directory.or(location.s3),
                ca_pem: s3.s3_ca.as_deref().map(input::file).transpose()?,
                credentials: credentials(cx, &s3)?,
                region: s3.region,
                read_only,
                verify_days: verification.verify_days,
                verify_at: verification.verify_at,
                expected_revision: 0,
                request_id: request_id(),
            };
            let reply = cx.call(request).await?;
            cx.done(&reply, &name, format!("repository/{name} changed"))
        }
        RepositoryCommand::List(list) => listing::run(cx, &list, Watch::default()).await,
        RepositoryCommand::Info { name } => {
            let reply = cx.call(GetRepositoryRequest { name: name.clone(), consistency: 0 }).await?;
            cx.reply(&reply, |colour| show::repository::page(&reply, colour), || vec![name])
        }
        RepositoryCommand::Key { name } => {
            let reply = cx.call(GetRepositoryKeyRequest { name: name.clone() }).await?;
            cx.reply(&reply, |_| format!("{}\n", reply.key), || vec![reply.key.clone()])?;
            if !cx.global.quiet {
                cx.io.note(format!(
                    "save it outside the cluster, then run: pvc backup repository confirm-key {name}"
                ));
            }
            Ok(())
        }
        RepositoryCommand::ConfirmKey { name, key_file } => {
            let key = secret(cx, "key", "--key-file", key_file.as_deref())?;
            let reply = cx
                .call(ConfirmRepositoryKeyRequest { name: name.clone(), key, request_id: request_id() })
                .await?;
            cx.done(&reply, &name, format!("repository/{name}: this is its key"))
        }
        RepositoryCommand::Verify { name, wait } => verify(cx, name, false, wait).await,
        RepositoryCommand::Repair { name, wait } => verify(cx, name, true, wait).await,
        RepositoryCommand::Prune { name, wait } => {
            let task = cx.call(PruneRepositoryRequest { name, request_id: request_id() }).await?;
            follow::finish(cx, task, wait).await
        }
        RepositoryCommand::Copy { name, target, wait } => {
            let task = cx.call(CopyRepositoryRequest { name, target, request_id: request_id() }).await?;
            follow::finish(cx, task, wait).await
        }
        RepositoryCommand::Undelete { name, wait } => {
            let task = cx.call(UndeleteRepositoryRequest { name, request_id: request_id() }).await?;
            follow::finish(cx, task, wait).await
        }
        RepositoryCommand::Remove { name } => {
            let subject = format!("repository/{name}");
            cx.confirm(
                &subject,
                &format!(
                    "The cluster forgets the key of {subject}. Without a copy of it, its backups are lost"
                ),
            )?;
            let reply = cx
                .call(DeleteRepositoryRequest {
                    name: name.clone(),
                    expected_revision: 0,
                    request_id: request_id(),
                })
                .await?;
            cx.done(&reply, &name, format!("{subject} removed; its files stay"))
        }
    }
}

async fn verify(cx: &mut Context<'_>, name: String, repair: bool, wait: Wait) -> Result<(), Failure> {
    let task = cx.call(VerifyRepositoryRequest { name, repair, request_id: request_id() }).await?;
    follow::finish(cx, task, wait).await
}

pub async fn restore_cluster(cx: &mut Context<'_>, options: FromRepository) -> Result<(), Failure> {
    let from = options.from.unwrap_or_default();
    let mut request = RestoreFromRepositoryRequest {
        repository: from.clone(),
        pools: options.pools.into_iter().collect(),
        start: options.start,
        request_id: request_id(),
        ..Default::default()
    };
    if from.contains('/') {
        (request.repository, request.spec) = (RESTORED.to_owned(), Some(spec(from, &options.s3)?));
        request.key = secret(cx, "key", "--key-file", options.key_file.as_deref())?;
        request.credentials = credentials(cx, &options.s3)?;
    }
    cx.confirm(
        "cluster",
        "The old cluster must be off, or on another network: this one takes over its VMs' addresses",
    )?;
    let task = cx.call(request).await?;
    follow::finish(cx, task, options.wait).await
}

fn spec(location: String, s3: &S3) -> Result<RepositorySpec, Failure> {
    let ca_pem = s3.s3_ca.as_deref().map(input::file).transpose()?.unwrap_or_default();
    Ok(RepositorySpec {
        location,
        region: s3.region.clone().unwrap_or_default(),
        ca_pem,
        ..Default::default()
    })
}

fn secret(cx: &mut Context<'_>, what: &str, option: &str, file: Option<&Path>) -> Result<String, Failure> {
    let stdin = file == Some(Path::new("-"));
    let read = input::password(
        cx,
        "repository",
        &format!("The repository's {what}: "),
        input::Secret { file: file.filter(|_| !stdin), stdin },
    );
    read.map_err(|failure| match failure.rule.as_str() {
        "password-needed" => Failure::usage("repository", format!("its {what} is missing"))
            .rule("key-needed")
            .help(format!("use {option} FILE")),
        _ => failure,
    })
}

fn credentials(cx: &mut Context<'_>, s3: &S3) -> Result<Option<S3Credentials>, Failure> {
    let Some(access_key) = s3.access_key.clone() else { return Ok(None) };
    let secret_key = secret(cx, "S3 secret key", "--secret-key-file", s3.secret_key_file.as_deref())?;
    Ok(Some(S3Credentials { access_key, secret_key }))
}

impl Listing for RepositoryList {
    type Request = ListRepositoriesRequest;
    type Watch = WatchAllRequest;

    fn request(&self) -> ListRepositoriesRequest {
        ListRepositoriesRequest::default()
    }

    fn watch(&self, _: u64) -> Option<WatchAllRequest> {
        None
    }

    fn table(repositories: &[&Repository], colour: bool) -> String {
        show::repository::table(repositories, colour)
    }
}
