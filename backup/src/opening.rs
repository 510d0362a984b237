//! The files with which a repository is opened: `config` and `keys/`. The cluster has the master key, and needs neither. restic needs
//! both, and a restore after the cluster is lost needs `keys/`.

use std::collections::HashSet;

use rustic_core::repofile::KeyFile;
use rustic_core::{Credentials, Id, KeyOptions};

use crate::cipher::{bytes_of, id_of};
use crate::error::Denial;
use crate::repository::{Content, Repository};
use crate::store::{CONFIG, KEYS, path};
use crate::unlock::closed;
use crate::{Error, Result};

/// restic cuts its own files with it. Any irreducible polynomial of degree 53 will do.
const CHUNKER_POLYNOMIAL: &str = "3da3358b4dc173";
const OWN_KEY_FILE: &str = "own-key";

#[derive(Default)]
pub struct OpeningDamage {
    config: bool,
    /// With the denied ones.
    keys: HashSet<Id>,
    pub denials: Vec<Denial>,
    intact_keys: usize,
    lacks_own_key: bool,
}

impl OpeningDamage {
    pub fn find(repository: &Repository) -> Result<Self> {
        let config = repository.store.read(CONFIG)?;
        let config = config.and_then(|sealed| repository.cipher.open_json::<serde_json::Value>(&sealed));
        let mut damage =
            OpeningDamage { config: config.is_none(), lacks_own_key: true, ..OpeningDamage::default() };
        for id in repository.store.ids(KEYS)? {
            let content = repository.read_whole(KEYS, id)?;
            let Content::Intact(content) = content else {
                damage.keys.insert(id);
                damage.denials.extend(content.into_denial());
                continue;
            };
            damage.intact_keys += 1;
            damage.lacks_own_key = damage.lacks_own_key && !is_own_key(repository, id, &content);
        }
        Ok(damage)
    }

    pub fn paths(&self) -> impl Iterator<Item = String> {
        let others = [(self.config, CONFIG), (self.lacks_own_key && self.keys.is_empty(), KEYS)];
        let others =
            others.into_iter().filter(|(is_damaged, _)| *is_damaged).map(|(_, name)| name.to_owned());
        others.chain(self.keys.iter().map(|id| path(KEYS, *id)))
    }

    /// Somebody may have replaced the password on purpose, so the old one is not added again.
    pub fn has_other_password(&self) -> bool {
        self.lacks_own_key && self.keys.is_empty() && self.intact_keys > 0
    }
}

/// The key derivation takes a second and 128 MiB, so the host remembers a file that has opened. It never changes.
fn is_own_key(repository: &Repository, id: Id, content: &[u8]) -> bool {
    let proof =
        id_of(&[&repository.master_key.encrypt[..], repository.password.as_bytes(), &bytes_of(id)].concat());
    let memo = repository.cache.as_ref().map(|cache| cache.join(OWN_KEY_FILE));
    if memo.as_ref().is_some_and(|memo| std::fs::read(memo).is_ok_and(|known| known == bytes_of(proof))) {
        return true;
    }
    let opens = |key: KeyFile| key.key_from_password(&repository.password.as_bytes()).is_ok();
    let is_own = serde_json::from_slice(content).is_ok_and(opens);
    drop(memo.filter(|_| is_own).map(|memo| std::fs::write(memo, bytes_of(proof))));
    is_own
}

/// Rewrites `config` and the key file from the master key. Returns how many files it has deleted.
pub fn repair(repository: &Repository) -> Result<usize> {
    let damage = OpeningDamage::find(repository)?;
    if damage.config {
        let config =
            serde_json::json!({"version": 2, "id": repository.id, "chunker_polynomial": CHUNKER_POLYNOMIAL});
        let sealed = bytes::Bytes::from(repository.cipher.seal(config.to_string().as_bytes()));
        repository.store.write(CONFIG, sealed.clone())?;
        repository.store.pin(CONFIG, &sealed);
    }
    if damage.lacks_own_key && !damage.has_other_password() {
        let open = closed(&repository.store)?
            .open(&Credentials::Masterkey(repository.master_key.as_ref().clone()))?;
        open.add_key(&repository.password, &KeyOptions::default())?;
        if OpeningDamage::find(repository)?.lacks_own_key {
            return Err(Error::ReadBack(repository.store.location.clone()));
        }
    }
    // One that can't be read may be somebody else's.
    let corrupt =
        damage.keys.into_iter().filter(|id| matches!(repository.store.read(&path(KEYS, *id)), Ok(Some(_))));
    let corrupt: Vec<Id> = corrupt.collect();
    repository.remove_all(KEYS, corrupt.iter().copied())?;
    Ok(corrupt.len())
}
