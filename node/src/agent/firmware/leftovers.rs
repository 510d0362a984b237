//! States of TPMs that nobody needs here any more. A VM's node deletes its own when the VM leaves; where the host or its daemon was
//! down at that moment, they are found here.

use std::collections::BTreeSet;
use std::time::Duration;

use pvc_model::Uid;
use tokio::time::Instant;

use super::{MARK, Places, gone};
use crate::storage::StatePart;

/// They are looked for this often. What is deleted was of no VM of this node the time before too.
const EVERY: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub struct Leftovers {
    looked: Option<Instant>,
    found: BTreeSet<Uid>,
}

impl Leftovers {
    pub fn is_due(&self, now: Instant) -> bool {
        self.looked.is_none_or(|at| now.duration_since(at) >= EVERY)
    }

    /// Only what has our mark was saved in a pool, and is ours to delete.
    pub fn look(&mut self, places: &Places, is_known: impl Fn(Uid) -> bool, now: Instant) {
        self.looked = Some(now);
        let Ok(entries) = std::fs::read_dir(&places.tpms) else { return };
        let marked = entries.flatten().filter(|entry| entry.path().join(MARK).exists());
        let uids = marked.filter_map(|entry| entry.file_name().to_str()?.parse::<Uid>().ok());
        let found: BTreeSet<Uid> = uids.filter(|uid| !is_known(*uid)).collect();
        for uid in found.intersection(&self.found) {
            let variables =
                gone(std::fs::remove_file(places.variables.join(StatePart::Variables.file_name(*uid))));
            match variables.and_then(|()| gone(std::fs::remove_dir_all(places.tpms.join(uid.to_string())))) {
                Ok(()) => tracing::info!(vm = %uid, "deleted the TPM state of a VM that has left this host"),
                Err(error) => tracing::warn!(
                    vm = %uid, %error,
                    "the VM's TPM state could not be deleted from this host"
                ),
            }
        }
        self.found = found;
    }
}
