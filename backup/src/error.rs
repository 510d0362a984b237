//! Why a job has failed. Users read these texts.

use pvc_proto::internal::v1::JobDamage;
use rustic_core::RusticError;

pub type Result<T> = std::result::Result<T, Error>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("could not {action} {path}: {cause}")]
    Storage { action: &'static str, path: String, cause: String },
    #[error("{0} is full: {1} MiB are free, and prune needs them")]
    Full(String, u64),
    #[error("there is no repository at {0}; {question}", question = question_if_absent(.0))]
    Absent(String),
    #[error("{0} is not empty, and it is not a repository")]
    NotEmpty(String),
    #[error("the repository at {0} is another one than was added")]
    Other(String),
    #[error("the repository at {0} exists, and has another key; give that with --key-file")]
    WrongKey(String),
    #[error(
        "the key opens no intact key file of the repository at {location}, and {path} is corrupt; bring that file back from any copy"
    )]
    CorruptKey { location: String, path: String },
    #[error("the repository at {0} has format 1; convert it with `restic migrate upgrade_repo_v2`")]
    OldFormat(String),
    #[error("{0} is not in S3, so it has no old versions")]
    NoBucket(String),
    #[error(
        "the repository at {0} was deleted; add it with its key and --undelete, or choose another prefix"
    )]
    Deleted(String),
    #[error("the repository is locked by {0}")]
    Locked(String),
    #[error("the repository's lock could not be renewed in time")]
    LockLost,
    #[error("backup {0} does not exist")]
    NoBackup(String),
    #[error("the repository is damaged: {0}; `pvc backup repository verify` finds the affected backups")]
    Damaged(Damage),
    #[error("the repository is damaged: {path} can't be read: {cause}")]
    Unreadable { path: String, cause: String },
    #[error(transparent)]
    Denied(Denial),
    #[error("{0} was written, and is not there; was the storage replaced or rolled back?")]
    Vanished(String),
    #[error("this host's copy of the index was damaged, and is removed: {0}")]
    Cache(String),
    #[error("nothing is pruned while backups are missing")]
    MissingBackups,
    #[error("nothing is pruned while backup {0}, which is gone, is being restored")]
    InUse(String),
    #[error("nothing is pruned while restic's snapshot {0} is damaged; remove it with `restic forget`")]
    ForeignDamage(String),
    #[error("nothing is pruned while the repository is damaged; run `pvc backup repository repair`")]
    NeedsRepair,
    #[error("{0} has returned other data than was written, so the old files are kept")]
    ReadBack(String),
    #[error("{0}")]
    NotCopied(String),
    #[error("{0}")]
    Rustic(String),
    #[error("a defect: {0}")]
    Protocol(&'static str),
}

fn question_if_absent(location: &str) -> &'static str {
    if location.starts_with('/') {
        "is it mounted on this host?"
    } else {
        "does the bucket exist, and is the prefix right?"
    }
}

/// Access to one file is denied. It may be intact: no new backup relies on it, but no backup counts as damaged for that.
#[derive(Clone, Debug, thiserror::Error)]
#[error("could not read {path}: {cause}; {advice}", advice = advice_if_denied(.path))]
pub struct Denial {
    /// Within the repository.
    pub file: String,
    /// With the repository's location.
    pub path: String,
    pub cause: String,
}

fn advice_if_denied(path: &str) -> &'static str {
    if path.starts_with('/') {
        "check the file's owner and permissions"
    } else {
        "S3 refuses it, so check the access key, this host's clock, the bucket's policy, its encryption key and the file's storage class"
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{cause}")]
pub struct Damage {
    pub cause: String,
    /// The path of the pack to blame.
    pub pack: Option<String>,
}

impl Error {
    pub(crate) fn damaged(cause: impl Into<String>) -> Self {
        Error::Damaged(Damage { cause: cause.into(), pack: None })
    }

    /// None: it says nothing about the backup.
    pub fn as_damage(&self) -> Option<JobDamage> {
        let pack = match self {
            Error::Damaged(damage) => damage.pack.clone(),
            Error::Unreadable { .. } => None,
            _ => return None,
        };
        Some(JobDamage { detail: self.to_string(), pack: pack.unwrap_or_default() })
    }
}

impl From<Box<RusticError>> for Error {
    fn from(error: Box<RusticError>) -> Self {
        Error::Rustic(error.display_log().trim_start_matches("Error: ").to_owned())
    }
}
