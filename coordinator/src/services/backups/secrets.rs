//! A repository's key and S3 credentials. They are stored encrypted, and only hosts get them, for a job.

use prost::Message as _;
use pvc_identity::Secret;
use pvc_model::backup::Repository;
use pvc_model::bmc::Sealed;
use pvc_model::command::BackupCommand;
use pvc_model::{Name, World, feature};
use pvc_proto::internal::v1::{RepositoryAccess, RepositorySecrets};
use rand::seq::IndexedRandom as _;
use tonic::{Code, Status};

use crate::services::caller::Caller;
use crate::services::shared::Shared;
use crate::status;

/// Without characters that look alike. 30 of them have 148 bits.
const ALPHABET: &[u8] = b"abcdefghjkmnpqrstuvwxyz23456789";
const GROUPS: usize = 6;
const GROUP_CHARS: usize = 5;

pub(super) fn new_key() -> String {
    let mut random = rand::rng();
    let mut group =
        |_| (0..GROUP_CHARS).filter_map(|_| ALPHABET.choose(&mut random)).map(|it| char::from(*it)).collect();
    (0..GROUPS).map(&mut group).collect::<Vec<String>>().join("-")
}

fn owner(repository: &Name) -> String {
    format!("repository/{repository}")
}

fn unusable(repository: &Name, detail: &str) -> Status {
    let help = "remove the repository, and add it again with its key";
    status::of(Code::FailedPrecondition, "secrets-usable", &owner(repository), detail, help, None)
}

pub(super) fn seal(
    shared: &Shared,
    repository: &Name,
    secrets: &RepositorySecrets,
) -> Result<Sealed, Status> {
    let sealed = shared.vault.seal(&owner(repository), &Secret::new(hex::encode(secrets.encode_to_vec())));
    sealed.map(Sealed).map_err(|error| unusable(repository, &error.to_string()))
}

pub(super) fn open(shared: &Shared, repository: &Repository) -> Result<RepositorySecrets, Status> {
    let name = &repository.meta.name;
    let text = shared.vault.open(&owner(name), &repository.secrets.0);
    let text = text.map_err(|error| unusable(name, &format!("its key can't be decrypted: {error}")))?;
    let secrets =
        hex::decode(text.expose()).ok().and_then(|bytes| RepositorySecrets::decode(&bytes[..]).ok());
    secrets.ok_or_else(|| unusable(name, "its stored key is damaged"))
}

pub(super) fn access(shared: &Shared, repository: &Repository) -> Result<RepositoryAccess, Status> {
    Ok(RepositoryAccess {
        spec: Some((&repository.spec).into()),
        secrets: Some(open(shared, repository)?),
        id: repository.status.id.clone(),
        cache_dir: String::new(),
        writes_receipts: shared.core.world().level() >= feature::BACKUP_MAINTENANCE,
        damaged_files: repository.status.damage.distrusted_files().cloned().collect(),
        damaged_backups: repository.status.damage.backup_ids().map(str::to_owned).collect(),
    })
}

/// Encrypts the secrets of all repositories with the CA's new key.
pub(in crate::services) async fn seal_anew(
    shared: &Shared,
    caller: &Caller,
    world: &World,
) -> Result<(), Status> {
    for (name, repository) in &world.repositories {
        match shared.vault.seal_anew(&owner(name), &repository.secrets.0) {
            Ok(None) => {}
            Ok(Some(new)) => {
                let (name, old) = (name.clone(), repository.secrets.clone());
                shared
                    .submit(caller, BackupCommand::SealAnew { name, old, new: Sealed(new) }.into(), "")
                    .await?;
            }
            Err(error) => tracing::warn!(repository = %name, %error, "its key can't be encrypted again"),
        }
    }
    Ok(())
}
