//! `RepositoryService`.

use pvc_identity::Secret;
use pvc_model::backup::{Repository, RepositorySpec, Work};
use pvc_model::command::BackupCommand;
use pvc_model::{Command, Name, Rejection, World};
use pvc_proto::convert::{FieldPath, repository_spec, repository_view};
use pvc_proto::internal::v1::RepositorySecrets;
use pvc_proto::v1;
use pvc_proto::v1::repository_service_server::RepositoryService;
use tonic::{Request, Response, Status};

use super::secrets;
use crate::services::caller::Identified;
use crate::services::objects::{Reply, Shown, called};
use crate::services::shared::{Shared, name, refuse};
use crate::services::vm::host::fresh;

const SECRET_BYTES_MAX: usize = 1024;

pub struct Repositories(pub Shared);

impl Shown for Repository {
    type Message = v1::Repository;

    fn message(_: &Shared, _: &World, repository: &Self) -> v1::Repository {
        repository_view(repository)
    }
}

fn named(text: &str) -> Result<Name, Status> {
    name("repository", "name", text)
}

pub(super) fn parse_spec(name: &Name, wire: Option<&v1::RepositorySpec>) -> Result<RepositorySpec, Status> {
    let subject = format!("repository/{name}");
    let root = FieldPath::new(&subject);
    let at = root.field("spec");
    at.present(wire).and_then(|wire| repository_spec(&at, wire)).map_err(refuse)
}

fn is_directory(spec: &RepositorySpec) -> bool {
    spec.location.starts_with('/')
}

/// Only S3 has credentials, and it must have them.
fn credentials(
    name: &Name,
    spec: &RepositorySpec,
    given: Option<v1::S3Credentials>,
) -> Result<Option<v1::S3Credentials>, Status> {
    let given = given.unwrap_or_default();
    if is_directory(spec) {
        let detail = "credentials: only S3 has them, and this is a directory";
        let refusal = Rejection::invalid("credentials-for-s3", format!("repository/{name}"), detail);
        return if given == v1::S3Credentials::default() { Ok(None) } else { Err(refuse(refusal)) };
    }
    let [access_key, secret_key] = [given.access_key, given.secret_key].map(|text| text.trim().to_owned());
    let is_fit = |text: &String| {
        (1..=SECRET_BYTES_MAX).contains(&text.len()) && text.bytes().all(|it| it.is_ascii_graphic())
    };
    if is_fit(&access_key) && is_fit(&secret_key) {
        return Ok(Some(v1::S3Credentials { access_key, secret_key }));
    }
    let detail = "credentials: S3 needs an access key and a secret key, in ASCII without blanks";
    Err(refuse(Rejection::invalid("credentials-needed", format!("repository/{name}"), detail)))
}

pub(super) fn create(
    shared: &Shared,
    name: Name,
    spec: Option<&v1::RepositorySpec>,
    key: &str,
    given: Option<v1::S3Credentials>,
    then: Work,
) -> Result<Command, Status> {
    // restic trims its password files too.
    let (spec, key, subject) = (parse_spec(&name, spec)?, key.trim(), format!("repository/{name}"));
    FieldPath::new(&subject).field("key").at_most(key.len(), SECRET_BYTES_MAX, "bytes").map_err(refuse)?;
    if (spec.read_only || then == Work::Undelete) && key.is_empty() {
        return Err(refuse(
            Rejection::invalid("key-needed", subject, "an existing repository needs its key")
                .help("--key-file FILE"),
        ));
    }
    let secrets = RepositorySecrets {
        key: if key.is_empty() { secrets::new_key() } else { key.to_owned() },
        master_key: String::new(),
        credentials: credentials(&name, &spec, given)?,
    };
    let secrets = secrets::seal(shared, &name, &secrets)?;
    Ok(BackupCommand::CreateRepository { name, spec, secrets, key_saved: !key.is_empty(), then }.into())
}

#[tonic::async_trait]
impl RepositoryService for Repositories {
    async fn list_repositories(
        &self,
        request: Request<v1::ListRepositoriesRequest>,
    ) -> Reply<v1::ListRepositoriesResponse> {
        let request = request.into_inner();
        let is_called = called::<Repository>(&request.name_filter)?;
        self.0.list(request, |_| Ok(is_called)).await
    }

    async fn get_repository(&self, request: Request<v1::GetRepositoryRequest>) -> Reply<v1::Repository> {
        let v1::GetRepositoryRequest { name, consistency } = request.into_inner();
        self.0.get::<Repository>(&name, consistency).await
    }

    async fn create_repository(&self, request: Request<v1::CreateRepositoryRequest>) -> Reply<v1::Task> {
        let command = |it: v1::CreateRepositoryRequest| {
            let then = if it.undelete { Work::Undelete } else { Work::Open };
            create(&self.0, named(&it.name)?, it.spec.as_ref(), &it.key, it.credentials, then)
        };
        self.0.start(request, command).await
    }

    async fn update_repository(
        &self,
        request: Request<v1::UpdateRepositoryRequest>,
    ) -> Reply<v1::Repository> {
        let world = fresh(&self.0).await?;
        let command = |request: v1::UpdateRepositoryRequest| {
            let name = named(&request.name)?;
            let old = world.get::<Repository>(&name).map_err(refuse)?;
            let kept = v1::RepositorySpec::from(&old.spec);
            let spec = v1::RepositorySpec {
                location: request.location.unwrap_or(kept.location),
                region: request.region.unwrap_or(kept.region),
                ca_pem: request.ca_pem.unwrap_or(kept.ca_pem),
                read_only: request.read_only.unwrap_or(kept.read_only),
                verify_days: request.verify_days.unwrap_or(kept.verify_days),
                verify_at: request.verify_at.unwrap_or(kept.verify_at),
            };
            let (spec, mut secrets) = (parse_spec(&name, Some(&spec))?, secrets::open(&self.0, old)?);
            let stored = secrets.credentials.filter(|_| !is_directory(&spec));
            secrets.credentials = credentials(&name, &spec, request.credentials.or(stored))?;
            let secrets = secrets::seal(&self.0, &name, &secrets)?;
            let expected_revision =
                if request.expected_revision == 0 { old.meta.revision } else { request.expected_revision };
            Ok(BackupCommand::UpdateRepository { name, spec, secrets, expected_revision }.into())
        };
        self.0.change::<Repository, _>(request, command).await
    }

    async fn delete_repository(
        &self,
        request: Request<v1::DeleteRepositoryRequest>,
    ) -> Reply<v1::DeleteRepositoryResponse> {
        let command = |it: v1::DeleteRepositoryRequest| {
            Ok(BackupCommand::DeleteRepository {
                name: named(&it.name)?,
                expected_revision: it.expected_revision,
            }
            .into())
        };
        self.0.remove(request, command).await
    }

    async fn get_repository_key(
        &self,
        request: Request<v1::GetRepositoryKeyRequest>,
    ) -> Reply<v1::RepositoryKey> {
        let (caller, world) = (Identified::of(&request)?, fresh(&self.0).await?);
        let repository = world.get::<Repository>(&named(&request.get_ref().name)?).map_err(refuse)?;
        if repository.status.key_saved {
            let detail = "somebody has saved its key, so it is not shown again";
            return Err(refuse(Rejection::precondition("key-unsaved", repository.subject(), detail)));
        }
        tracing::info!(who = %caller.identity, repository = %repository.meta.name, "the key is shown");
        Ok(Response::new(v1::RepositoryKey { key: secrets::open(&self.0, repository)?.key }))
    }

    async fn confirm_repository_key(
        &self,
        request: Request<v1::ConfirmRepositoryKeyRequest>,
    ) -> Reply<v1::Repository> {
        let world = fresh(&self.0).await?;
        let command = |request: v1::ConfirmRepositoryKeyRequest| {
            let name = named(&request.name)?;
            let repository = world.get::<Repository>(&name).map_err(refuse)?;
            if Secret::new(secrets::open(&self.0, repository)?.key) != Secret::new(request.key.trim()) {
                return Err(refuse(Rejection::invalid(
                    "key-matches",
                    repository.subject(),
                    "this is not its key",
                )));
            }
            Ok(BackupCommand::ConfirmKey { name }.into())
        };
        self.0.change::<Repository, _>(request, command).await
    }

    async fn verify_repository(&self, request: Request<v1::VerifyRepositoryRequest>) -> Reply<v1::Task> {
        let command = |it: v1::VerifyRepositoryRequest| {
            let work = Work::Verify { daily: false, repair: it.repair };
            Ok(BackupCommand::Begin { repository: named(&it.name)?, work }.into())
        };
        self.0.start(request, command).await
    }

    async fn undelete_repository(&self, request: Request<v1::UndeleteRepositoryRequest>) -> Reply<v1::Task> {
        let command = |it: v1::UndeleteRepositoryRequest| {
            Ok(BackupCommand::Begin { repository: named(&it.name)?, work: Work::Undelete }.into())
        };
        self.0.start(request, command).await
    }

    async fn copy_repository(&self, request: Request<v1::CopyRepositoryRequest>) -> Reply<v1::Task> {
        let command = |it: v1::CopyRepositoryRequest| {
            let (repository, work) = (
                name("repository", "target", &it.target)?,
                Work::Copy { from: named(&it.name)?, plan: None },
            );
            Ok(BackupCommand::Begin { repository, work }.into())
        };
        self.0.start(request, command).await
    }

    async fn prune_repository(&self, request: Request<v1::PruneRepositoryRequest>) -> Reply<v1::Task> {
        let command = |it: v1::PruneRepositoryRequest| {
            Ok(BackupCommand::Begin { repository: named(&it.name)?, work: Work::Prune }.into())
        };
        self.0.start(request, command).await
    }
}
