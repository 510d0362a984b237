//! Rolls an image back in place. Before the first write, the image gets the request's ID, so that every later attempt knows of it.
//!
//! What must never happen here: a rollback counts as not begun although an earlier attempt may have written.

use pvc_model::{Name, Uid};
use pvc_process::CmdError;

use super::programs::is_answer;
use super::{ASK, NO_ENTRY, RbdStorage};
use crate::storage::{StorageError, Work};

/// In the image's metadata, which a rollback leaves as it is.
const BEGUN_KEY: &str = "pvc.rollback";

impl RbdStorage {
    pub(super) async fn roll_back_image(
        &self,
        volume: Uid,
        snapshot: &Name,
        id: Uid,
        work: &Work,
    ) -> Result<(), StorageError> {
        let image = self.image(volume);
        let id = id.to_string();
        if let Err(error) = self.prepare_rollback(volume, snapshot, &id, work).await {
            let is_intact =
                matches!(error, StorageError::Io { .. }) && !self.may_have_begun(&image, &id).await;
            return Err(if is_intact { StorageError::NotBegun(error.into()) } else { error });
        }
        (work.progress)(50, "rolling back");
        let name = self.snapshot_of(volume, snapshot.as_str());
        self.work("roll back", ["snap", "rollback", "--no-progress", &name], work).await
    }

    /// Changes none of the image's data.
    async fn prepare_rollback(
        &self,
        volume: Uid,
        snapshot: &Name,
        id: &str,
        work: &Work,
    ) -> Result<(), StorageError> {
        let image = self.image(volume);
        let name = self.snapshot_of(volume, snapshot.as_str());
        if !self.snapshots(volume).await?.iter().any(|found| found.name == *snapshot) {
            let snapshot = snapshot.clone();
            return Err(StorageError::NoSuchSnapshot { pool: self.pool.clone(), uid: volume, snapshot });
        }
        self.break_locks(&image).await?;
        // A rollback first resets the object map, and skips the objects that neither map has. After an interrupted one,
        // objects that are newer than the snapshot would so stay for good.
        if self.info(&image).await?.is_some_and(|info| info.has("object-map")) {
            (work.progress)(0, "checking the object map");
            self.work("check", ["object-map", "rebuild", "--no-progress", &image], work).await?;
            // Ceph gives the image the snapshot's map as a valid one, even if it is not. That of a snapshot from before
            // the feature is empty, so the whole image would read as zeroes.
            if self.info(&name).await?.is_some_and(|info| !info.flags.is_empty()) {
                self.work("check", ["object-map", "rebuild", "--no-progress", &name], work).await?;
            }
        }
        self.work("roll back", ["image-meta", "set", &image, BEGUN_KEY, id], work).await
    }

    async fn may_have_begun(&self, image: &str, id: &str) -> bool {
        let answer = self.rbd(["image-meta", "get", image, BEGUN_KEY], ASK).await;
        may_name(answer.map(|output| output.stdout), id)
    }
}

/// Whether the answer leaves it possible that the image has this ID.
fn may_name(answer: Result<Vec<u8>, CmdError>, id: &str) -> bool {
    match answer {
        Ok(value) => value.trim_ascii() == id.as_bytes(),
        Err(error) => !(is_answer(&error, NO_ENTRY) && error.tail().contains("getting metadata failed")),
    }
}

#[cfg(test)]
mod tests {
    use pvc_process::Exit;

    use super::*;

    #[test]
    fn a_rollback_has_not_begun_only_if_ceph_says_so() {
        let failure = |code, tail: &str| {
            Err(CmdError::Failed { command: String::new(), exit: Exit::Code(code), tail: tail.to_owned() })
        };
        assert!(!may_name(
            failure(NO_ENTRY, "rbd: getting metadata failed: (2) No such file or directory"),
            "a"
        ));
        assert!(!may_name(Ok(b"b\n".to_vec()), "a"));
        assert!(may_name(Ok(b"a\n".to_vec()), "a"));
        assert!(may_name(failure(5, "rbd: getting metadata failed: (5) Input/output error"), "a"));
        assert!(may_name(
            failure(NO_ENTRY, "rbd: error opening image a: (2) No such file or directory"),
            "a"
        ));
        assert!(may_name(failure(NO_ENTRY, "rbd: couldn't connect to the cluster!"), "a"));
    }
}
