//! Rolls an image back in place. Before the first write, the image gets the request's ID, so that every later attempt knows of it.
//!
//! What must never happen here: a rollback counts as not begun although an earlier attempt may have written.

use pvc_model::{Name, Uid};

use super::{ASK, RbdStorage};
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

    /// `rbd image-meta` opens the image for writing, which may be what has just failed. So this reads its header.
    async fn may_have_begun(&self, image: &str, id: &str) -> bool {
        let Ok(Some(info)) = self.info(image).await else { return true };
        let header = format!("rbd_header.{}", info.id);
        let key = format!("metadata_{BEGUN_KEY}");
        let rados = self.program("rados").args(["--pool", self.pool.as_str()]);
        let read = rados.args(["getomapval", &header, &key, "/dev/stdout"]).accept_codes([0, 1]);
        let Ok(output) = read.run(ASK).await else { return true };
        may_name(output.code, &output.stdout_text(), id)
    }
}

/// Whether the answer of `rados` leaves it possible that the image has this ID. It reports a missing key on stdout.
fn may_name(code: i32, stdout: &str, id: &str) -> bool {
    if code == 0 { stdout.contains(id) } else { !stdout.starts_with("No such key") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rollback_has_not_begun_only_if_ceph_says_so() {
        assert!(!may_name(1, "No such key: vms/rbd_header.1/metadata_pvc.rollback\n", "1a"));
        assert!(!may_name(0, "2b", "1a"));
        assert!(may_name(0, "1a", "1a"));
        assert!(may_name(1, "", "1a"));
    }
}
