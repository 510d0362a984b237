//! Opens or initializes a repository, and reads and writes its JSON files.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;

use pvc_proto::internal::v1::job::Work;
use pvc_proto::internal::v1::{JobResult, RepositoryAccess};
use rustic_core::repofile::MasterKey;
use rustic_core::{
    ConfigOptions, Credentials, Id, KeyOptions, OpenStatus, RepositoryBackends, RepositoryOptions,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::backend::Backend;
use crate::cipher::{Cipher, id_of};
use crate::store::{CONFIG, KEYS, SNAPSHOTS, Store, path};
use crate::{Error, Result, window};

pub const REQUESTS_AT_ONCE: usize = 8;

/// A file whose name is the hash of its content.
pub enum Content<T> {
    Intact(T),
    Damaged,
    Missing,
}

/// Clones are cheap.
#[derive(Clone)]
pub struct Repository {
    pub store: Arc<Store>,
    pub cipher: Arc<Cipher>,
    pub id: String,
    pub master_key: Arc<MasterKey>,
    pub password: Arc<str>,
    /// See [`crate::inventory`].
    pub writes_receipts: bool,
    pub read_only: bool,
    /// What the last verification has found: paths of files, and IDs of backups.
    pub damaged_files: Arc<HashSet<String>>,
    pub damaged_backups: Arc<HashSet<String>>,
    /// Has the index and the catalog between jobs.
    pub cache: Option<PathBuf>,
}

impl Repository {
    pub fn open(access: &RepositoryAccess, work: &Work) -> Result<Self> {
        let spec = access.spec.clone().unwrap_or_default();
        let secrets = access.secrets.clone().unwrap_or_default();
        let may_create = matches!(work, Work::Open(_)) && access.id.is_empty() && !spec.read_only;
        let store = Arc::new(Store::open(&spec, &secrets.credentials.unwrap_or_default(), may_create)?);
        let location = store.location.clone();
        let config = store.read(CONFIG)?;
        let password = Credentials::Password(secrets.key.clone());
        let Unlocked { id, master_key } = match (&config, serde_json::from_str(&secrets.master_key)) {
            (None, _) if may_create => {
                prepare(&store)?;
                Unlocked::of(
                    &closed(&store)?.init(&password, &KeyOptions::default(), &ConfigOptions::default())?,
                    &store,
                )?
            }
            (None, _) => return Err(Error::Absent(location)),
            (Some(config), Ok(master_key)) => {
                Unlocked { id: recognize(&store, config, &master_key, &access.id)?, master_key }
            }
            (Some(_), Err(_)) => match closed(&store)?.open(&password) {
                Err(error) if error.is_incorrect_password() => return Err(Error::WrongKey(location)),
                opened => Unlocked::of(&opened?, &store)?,
            },
        };
        if !access.id.is_empty() && id != access.id {
            return Err(Error::Other(location));
        }
        let cipher = Cipher::new(&master_key).ok_or(Error::WrongKey(location))?;
        config.inspect(|config| store.pin(config));
        Ok(Repository {
            store,
            cipher: Arc::new(cipher),
            master_key: Arc::new(master_key),
            password: secrets.key.into(),
            writes_receipts: access.writes_receipts,
            read_only: spec.read_only,
            damaged_files: Arc::new(access.damaged_files.iter().cloned().collect()),
            damaged_backups: Arc::new(access.damaged_backups.iter().cloned().collect()),
            cache: (!access.cache_dir.is_empty()).then(|| PathBuf::from(&access.cache_dir).join(&id)),
            id,
        })
    }

    pub fn identity(&self) -> Result<JobResult> {
        let master_key =
            serde_json::to_string(&*self.master_key).map_err(|_| Error::Protocol("a key without JSON"))?;
        Ok(JobResult { id: self.id.clone(), master_key, ..JobResult::default() })
    }

    /// Returns the file's name.
    pub fn save(&self, folder: &str, value: &impl Serialize) -> Result<Id> {
        let sealed = self.cipher.seal_json(value);
        let id = id_of(&sealed);
        self.store.write(&path(folder, id), sealed.into())?;
        Ok(id)
    }

    /// Reads a file and compares it with its name.
    pub fn read_whole(&self, folder: &str, id: Id) -> Result<Content<bytes::Bytes>> {
        match self.store.read(&path(folder, id)) {
            Ok(Some(content)) if id_of(&content) == id => Ok(Content::Intact(content)),
            Ok(Some(_)) | Err(Error::Unreadable { .. }) => Ok(Content::Damaged),
            Ok(None) => Ok(Content::Missing),
            Err(error) => Err(error),
        }
    }

    pub fn load<T: DeserializeOwned>(&self, folder: &str, id: Id) -> Result<Content<T>> {
        Ok(match self.read_whole(folder, id)? {
            Content::Intact(sealed) => {
                self.cipher.open_json(&sealed).map_or(Content::Damaged, Content::Intact)
            }
            Content::Damaged => Content::Damaged,
            Content::Missing => Content::Missing,
        })
    }

    /// Loads several files at once.
    pub fn load_all<T: DeserializeOwned + Send + 'static>(
        &self,
        folder: &'static str,
        ids: Vec<Id>,
    ) -> impl Iterator<Item = Result<(Id, Content<T>)>> + use<T> {
        let repository = self.clone();
        window::map(ids, REQUESTS_AT_ONCE, move |id| Ok((id, repository.load(folder, id)?)))
    }

    /// Deletes several files at once.
    pub fn remove_all(&self, folder: &'static str, ids: impl IntoIterator<Item = Id>) -> Result<()> {
        let store = self.store.clone();
        window::map(ids, REQUESTS_AT_ONCE, move |id| store.remove(&path(folder, id))).collect()
    }
}

pub fn closed(store: &Arc<Store>) -> Result<rustic_core::Repository<()>> {
    let backends = RepositoryBackends::new(Arc::new(Backend { store: store.clone() }), None);
    Ok(rustic_core::Repository::new(&RepositoryOptions::default().no_cache(true), &backends)?)
}

struct Unlocked {
    id: String,
    master_key: MasterKey,
}

impl Unlocked {
    fn of(open: &rustic_core::Repository<OpenStatus>, store: &Store) -> Result<Self> {
        if open.config().version < 2 {
            return Err(Error::OldFormat(store.location.clone()));
        }
        Ok(Unlocked { id: open.config().id.to_hex().to_string(), master_key: open.key() })
    }
}

/// Returns the repository's ID. If `config` is corrupt, another file that opens shows that it is the `known` one.
fn recognize(store: &Store, config: &[u8], master_key: &MasterKey, known: &str) -> Result<String> {
    const FILES_TRIED: usize = 3;
    let other = || Error::Other(store.location.clone());
    let cipher = Cipher::new(master_key).ok_or_else(other)?;
    if let Some(config) = cipher.open_json::<serde_json::Value>(config) {
        return config["id"].as_str().map(str::to_owned).ok_or_else(other);
    }
    let opens = |id: &Id| matches!(store.read(&path(SNAPSHOTS, *id)), Ok(Some(sealed)) if cipher.open(&sealed).is_some());
    store.ids(SNAPSHOTS)?.iter().take(FILES_TRIED).any(opens).then(|| known.to_owned()).ok_or_else(other)
}

/// Refuses a location with other files. An interrupted initialization may have left a key, which would hide the new one.
fn prepare(store: &Store) -> Result<()> {
    // The credentials may not allow this list.
    let versions = store.bucket().and_then(|bucket| bucket.versions(CONFIG)).unwrap_or_default();
    if versions.iter().any(|version| version.key == CONFIG) {
        return Err(Error::Deleted(store.location.clone()));
    }
    let is_foreign = |name: &String| !matches!(name.as_str(), KEYS | "lost+found") && !name.starts_with('.');
    if store.top()?.iter().any(is_foreign) {
        return Err(Error::NotEmpty(store.location.clone()));
    }
    store.ids(KEYS)?.into_iter().try_for_each(|id| store.remove(&path(KEYS, id)))
}
