//! Finds a repository's master key and its ID, also if its file `config` is lost. Or initializes a new one.

use std::sync::Arc;

use pvc_proto::internal::v1::RepositorySecrets;
use rustic_core::repofile::{KeyFile, MasterKey};
use rustic_core::{ConfigOptions, Credentials, Id, KeyOptions, RepositoryBackends, RepositoryOptions};
use serde::Deserialize;

use crate::backend::Backend;
use crate::cipher::{Cipher, id_of};
use crate::store::{CONFIG, KEYS, RECEIPTS, SNAPSHOTS, Store, path};
use crate::{Error, Result, receipt};

const FILES_TRIED: usize = 3;

pub struct Unlocked {
    pub id: String,
    pub master_key: MasterKey,
}

#[derive(Deserialize)]
struct Config {
    version: u32,
    id: String,
}

pub fn closed(store: &Arc<Store>) -> Result<rustic_core::Repository<()>> {
    let backends = RepositoryBackends::new(Arc::new(Backend { store: store.clone() }), None);
    Ok(rustic_core::Repository::new(&RepositoryOptions::default().no_cache(true), &backends)?)
}

/// For a location without `config`: whether it has a key file and backups, which make it a repository nevertheless.
pub fn pin_key(store: &Store) -> Result<bool> {
    let Some(file) = store.ids(KEYS)?.first().map(|id| path(KEYS, *id)) else { return Ok(false) };
    let Some(content) = store.read(&file)? else { return Ok(false) };
    // In S3, an empty folder is an error here.
    let has_backups = store.ids(SNAPSHOTS).is_ok_and(|ids| !ids.is_empty());
    if has_backups {
        store.pin(&file, &content);
    }
    Ok(has_backups)
}

/// `known`: the ID with which the repository was added, if it was.
pub fn unlock(
    store: &Store,
    config: Option<&[u8]>,
    secrets: &RepositorySecrets,
    known: &str,
) -> Result<Unlocked> {
    let other = || Error::Other(store.location.clone());
    let master_key =
        serde_json::from_str(&secrets.master_key).or_else(|_| master_key(store, &secrets.key))?;
    let cipher = Cipher::new(&master_key).ok_or_else(other)?;
    let id = match config.and_then(|config| cipher.open_json::<Config>(config)) {
        Some(config) if config.version < 2 => return Err(Error::OldFormat(store.location.clone())),
        Some(config) => config.id,
        None if !opens_a_backup(store, &cipher)? => return Err(other()),
        None if !known.is_empty() => known.to_owned(),
        None => {
            id_in_receipts(store, &cipher)?.unwrap_or_else(|| id_of(&master_key.encrypt).to_hex().to_string())
        }
    };
    Ok(Unlocked { id, master_key })
}

fn master_key(store: &Store, password: &str) -> Result<MasterKey> {
    let mut failure = Error::WrongKey(store.location.clone());
    for id in store.ids(KEYS)? {
        let content = match store.read(&path(KEYS, id)) {
            Err(Error::Unreadable { .. }) => None,
            Err(denial @ Error::Denied(_)) => {
                failure = denial;
                continue;
            }
            read => read?,
        };
        // A flipped bit in a parameter of the key derivation could take all memory.
        let Some(content) = content.filter(|content| id_of(content) == id) else {
            failure = Error::CorruptKey { location: store.location.clone(), path: path(KEYS, id) };
            continue;
        };
        let file = serde_json::from_slice::<KeyFile>(&content).ok();
        if let Some(key) = file.and_then(|file| file.key_from_password(&password).ok()) {
            let mut master_key = MasterKey::new();
            (master_key.encrypt, master_key.mac.k, master_key.mac.r) = key.to_keys();
            return Ok(master_key);
        }
    }
    Err(failure)
}

fn opens_a_backup(store: &Store, cipher: &Cipher) -> Result<bool> {
    let opens = |id: &Id| matches!(store.read(&path(SNAPSHOTS, *id)), Ok(Some(sealed)) if cipher.open(&sealed).is_some());
    Ok(store.ids(SNAPSHOTS)?.iter().take(FILES_TRIED).any(opens))
}

/// A saved state knows its repository by this ID.
fn id_in_receipts(store: &Store, cipher: &Cipher) -> Result<Option<String>> {
    let receipts = store.ids(RECEIPTS)?.into_iter().take(FILES_TRIED);
    let receipts = receipts.filter_map(|id| receipt::read(store, cipher, id).ok().flatten());
    Ok(receipts.map(|receipt| receipt.repository).find(|id| !id.is_empty()))
}

/// Refuses a location with other files. An interrupted initialization may have left a key, which would hide the new one.
pub fn initialize(store: &Arc<Store>, password: &str) -> Result<Unlocked> {
    // The credentials may not allow this list.
    let versions = store.bucket().and_then(|bucket| bucket.versions(CONFIG)).unwrap_or_default();
    if versions.iter().any(|version| version.key == CONFIG) {
        return Err(Error::Deleted(store.location.clone()));
    }
    let is_foreign = |name: &String| !matches!(name.as_str(), KEYS | "lost+found") && !name.starts_with('.');
    if store.top()?.iter().any(is_foreign) {
        return Err(Error::NotEmpty(store.location.clone()));
    }
    store.ids(KEYS)?.into_iter().try_for_each(|id| store.remove(&path(KEYS, id)))?;
    let password = Credentials::Password(password.to_owned());
    let open = closed(store)?.init(&password, &KeyOptions::default(), &ConfigOptions::default())?;
    Ok(Unlocked { id: open.config().id.to_hex().to_string(), master_key: open.key() })
}
