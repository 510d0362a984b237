//! Opens or initializes a repository, and reads and writes its JSON files.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use pvc_proto::internal::v1::job::Work;
use pvc_proto::internal::v1::{JobResult, RepositoryAccess};
use rustic_core::{
    ConfigOptions, Credentials, Id, KeyOptions, OpenStatus, RepositoryBackends, RepositoryOptions,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::backend::Backend;
use crate::cipher::{Cipher, id_of};
use crate::store::{CONFIG, KEYS, Store, path};
use crate::{Error, Result, window};

const READS_AT_ONCE: usize = 8;

/// Clones are cheap.
#[derive(Clone)]
pub struct Repository {
    pub store: Arc<Store>,
    pub cipher: Arc<Cipher>,
    pub rustic: Arc<rustic_core::Repository<OpenStatus>>,
    pub backend: Arc<Backend>,
    pub read_only: bool,
    /// What the last verification has found.
    pub damaged_files: Arc<HashSet<String>>,
    /// Has copies of index and snapshot files, which are encrypted and never change.
    cache: Option<PathBuf>,
}

impl Repository {
    pub fn open(access: &RepositoryAccess, work: &Work) -> Result<Self> {
        let (spec, secrets) =
            (access.spec.clone().unwrap_or_default(), access.secrets.clone().unwrap_or_default());
        let may_create = matches!(work, Work::Open(_)) && access.id.is_empty() && !spec.read_only;
        let store = Arc::new(Store::open(&spec, &secrets.credentials.unwrap_or_default(), may_create)?);
        let location = store.location.clone();
        let backend = Arc::new(Backend::new(store.clone()));
        let backends = RepositoryBackends::new(backend.clone(), None);
        let closed = rustic_core::Repository::new(&RepositoryOptions::default().no_cache(true), &backends)?;
        let password = Credentials::Password(secrets.key);
        let rustic = match (store.read(CONFIG)?, serde_json::from_str(&secrets.master_key)) {
            (None, _) if may_create => {
                prepare(&store)?;
                closed.init(&password, &KeyOptions::default(), &ConfigOptions::default())?
            }
            (None, _) => return Err(Error::Absent(location)),
            (Some(config), Ok(key)) => {
                let opens = Cipher::new(&key)
                    .is_some_and(|cipher| cipher.open_json::<serde_json::Value>(&config).is_some());
                if !opens {
                    return Err(Error::Other(location));
                }
                closed.open(&Credentials::Masterkey(key))?
            }
            (Some(_), Err(_)) => {
                closed.open(&password).map_err(|error| match error.is_incorrect_password() {
                    true => Error::WrongKey(location.clone()),
                    false => error.into(),
                })?
            }
        };
        let id = rustic.config().id.to_hex().to_string();
        if !access.id.is_empty() && id != access.id {
            return Err(Error::Other(location));
        }
        if rustic.config().version < 2 {
            return Err(Error::OldFormat(location));
        }
        let cipher = Cipher::new(&rustic.key()).ok_or(Error::WrongKey(location))?;
        // A verification or a prune must see the files themselves.
        let is_cached = !access.cache_dir.is_empty() && !matches!(work, Work::Verify(_) | Work::Prune(_));
        Ok(Repository {
            store,
            cipher: Arc::new(cipher),
            rustic: Arc::new(rustic),
            backend,
            read_only: spec.read_only,
            damaged_files: Arc::new(access.damaged_files.iter().cloned().collect()),
            cache: is_cached.then(|| PathBuf::from(&access.cache_dir).join(id)),
        })
    }

    pub fn identity(&self) -> Result<JobResult> {
        let master_key =
            serde_json::to_string(&self.rustic.key()).map_err(|_| Error::Protocol("a key without JSON"))?;
        Ok(JobResult { id: self.rustic.config().id.to_hex().to_string(), master_key, ..JobResult::default() })
    }

    /// Returns the file's name.
    pub fn save(&self, folder: &str, value: &impl Serialize) -> Result<Id> {
        let sealed = self.cipher.seal_json(value);
        let id = id_of(&sealed);
        self.store.write(&path(folder, id), sealed.into())?;
        Ok(id)
    }

    /// The cache is only an optimization, so its errors are ignored.
    fn cached(&self, folder: &str, id: Id) -> Result<Option<Bytes>> {
        let path = path(folder, id);
        let Some(copy) = self.cache.as_ref().map(|cache| cache.join(&path)) else {
            return self.store.read(&path);
        };
        if let Some(content) = std::fs::read(&copy).ok().filter(|content| id_of(content) == id) {
            return Ok(Some(content.into()));
        }
        let content = self.store.read(&path)?;
        drop(content.as_ref().map(|content| std::fs::write(copy, content)));
        Ok(content)
    }

    /// All files of a folder. A damaged one has no content.
    pub fn load_all<T: DeserializeOwned + Send + 'static>(
        &self,
        folder: &'static str,
    ) -> Result<impl Iterator<Item = Result<(Id, Option<T>)>> + use<T>> {
        let ids: HashSet<Id> = self.store.list(folder)?.into_iter().map(|(id, _)| id).collect();
        if let Some(cache) = self.cache.as_ref().map(|cache| cache.join(folder)) {
            drop(std::fs::create_dir_all(&cache));
            for copy in cache.read_dir().into_iter().flatten().flatten() {
                if !copy.file_name().to_string_lossy().parse().is_ok_and(|id| ids.contains(&id)) {
                    drop(std::fs::remove_file(copy.path()));
                }
            }
        }
        let repository = self.clone();
        let load =
            move |id| {
                // It may have been removed meanwhile.
                let content = repository.cached(folder, id).transpose()?;
                Some(content.map(|content| {
                    (id, repository.cipher.open_json(&content).filter(|_| id_of(&content) == id))
                }))
            };
        Ok(window::map(ids, READS_AT_ONCE, load).flatten())
    }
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
    store.list(KEYS)?.into_iter().try_for_each(|(id, _)| store.remove(&path(KEYS, id)))
}
