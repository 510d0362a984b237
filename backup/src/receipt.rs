//! Each backup has a receipt, a small file with its name that PVC deletes before the backup. A receipt without a backup shows that
//! something else has deleted it. It also repeats the snapshot file and the repository's ID, which exist only once otherwise.

use rustic_core::Id;
use serde::{Deserialize, Serialize};

use crate::catalog::Snapshot;
use crate::cipher::Cipher;
use crate::repository::Repository;
use crate::store::{RECEIPTS, Store, path};
use crate::{Error, Result};

/// One that is damaged is empty.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Receipt {
    pub subject: String,
    pub repository: String,
    pub snapshot: Option<Snapshot>,
}

pub fn read(store: &Store, cipher: &Cipher, id: Id) -> Result<Option<Receipt>> {
    match store.read(&path(RECEIPTS, id)) {
        Err(Error::Unreadable { .. }) => Ok(Some(Receipt::default())),
        read => Ok(read?.map(|sealed| cipher.open_json(&sealed).unwrap_or_default())),
    }
}

/// If that fails, as on a full storage, the next inventory tries again.
pub fn write(repository: &Repository, id: Id, subject: &str, snapshot: &Snapshot) -> bool {
    let receipt = Receipt {
        subject: subject.to_owned(),
        repository: repository.id.clone(),
        snapshot: Some(snapshot.clone()),
    };
    let sealed = repository.cipher.seal_json(&receipt);
    repository.writes_receipts && repository.store.write(&path(RECEIPTS, id), sealed.into()).is_ok()
}
