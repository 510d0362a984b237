//! Opens or initializes a repository, and reads and writes its JSON files.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;

use pvc_model::backup::DAMAGE_MAX;
use pvc_proto::internal::v1::job::Work;
use pvc_proto::internal::v1::{JobResult, RepositoryAccess};
use rustic_core::Id;
use rustic_core::repofile::MasterKey;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::cipher::{Cipher, id_of};
use crate::error::Denial;
use crate::store::{CONFIG, Store, path};
use crate::unlock::{Unlocked, initialize, pin_key, unlock};
use crate::{Error, Result, window};

pub const REQUESTS_AT_ONCE: usize = 8;

/// A file whose name is the hash of its content.
pub enum Content<T> {
    Intact(T),
    Damaged,
    Denied(Denial),
    Missing,
}

impl<T> Content<T> {
    pub fn into_denial(self) -> Option<Denial> {
        if let Content::Denied(denial) = self { Some(denial) } else { None }
    }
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
    /// What the last verification has found: paths of damaged or denied files, and IDs of damaged backups.
    pub damaged_files: Arc<HashSet<String>>,
    pub damaged_backups: Arc<HashSet<String>>,
    /// Has the index and the catalog between jobs.
    pub cache: Option<PathBuf>,
}

impl Repository {
    /// The cluster's list of damaged files is full, so any other file may be damaged too.
    pub fn has_unlisted_damage(&self) -> bool {
        self.damaged_files.len() >= DAMAGE_MAX
    }

    pub fn open(access: &RepositoryAccess, work: &Work) -> Result<Self> {
        let spec = access.spec.clone().unwrap_or_default();
        let secrets = access.secrets.clone().unwrap_or_default();
        let may_create = matches!(work, Work::Open(_)) && access.id.is_empty() && !spec.read_only;
        let store =
            Arc::new(Store::open(&spec, &secrets.credentials.clone().unwrap_or_default(), may_create)?);
        let location = store.location.clone();
        let config = store.read(CONFIG)?;
        let Unlocked { id, master_key } = match &config {
            Some(config) => {
                store.pin(CONFIG, config);
                unlock(&store, Some(config), &secrets, &access.id)?
            }
            None if pin_key(&store)? => unlock(&store, None, &secrets, &access.id)?,
            None if may_create => initialize(&store, &secrets.key)?,
            None => return Err(Error::Absent(location)),
        };
        if !access.id.is_empty() && id != access.id {
            return Err(Error::Other(location));
        }
        let cipher = Cipher::new(&master_key).ok_or(Error::WrongKey(location))?;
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
            Err(Error::Denied(denial)) => Ok(Content::Denied(denial)),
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
            Content::Denied(denial) => Content::Denied(denial),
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
