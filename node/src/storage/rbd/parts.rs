//! Images that are not volumes yet: `<uid>.<attempt>.part`.
//!
//! Ceph creates, clones and renames in several steps. A clone that is interrupted can look complete and have no parent.
//! So an image gets its volume's name last, and only the pool's list of images says whether it has it.

use pvc_model::Uid;
use pvc_process::Exit;

use super::{CHANGE, EXISTS, RbdStorage};
use crate::storage::StorageError;

pub(super) fn checkpoint_name(volume: Uid) -> String {
    format!("{volume}.checkpoint")
}

impl RbdStorage {
    /// As "vms/NAME".
    pub(super) async fn images(&self) -> Result<Vec<String>, StorageError> {
        let names: Vec<String> = self.ask(["ls", self.pool.as_str()]).await?;
        Ok(names.iter().map(|name| format!("{}/{name}", self.pool)).collect())
    }

    pub(super) async fn is_published(&self, volume: Uid) -> Result<bool, StorageError> {
        Ok(self.images().await?.contains(&self.image(volume)))
    }

    /// No other attempt has this name.
    pub(super) fn part_name(&self, volume: Uid) -> String {
        format!("{}.{}.part", self.image(volume), uuid::Uuid::new_v4().simple())
    }

    /// Deletes what earlier attempts have left, and names the image of the next one.
    pub(super) async fn new_part(&self, volume: Uid) -> Result<String, StorageError> {
        self.remove_parts(volume).await?;
        Ok(self.part_name(volume))
    }

    pub(super) async fn discard_parts(&self, volume: Uid) -> Result<(), StorageError> {
        self.remove(&checkpoint_name(volume)).await?;
        self.remove_parts(volume).await
    }

    async fn remove_parts(&self, volume: Uid) -> Result<(), StorageError> {
        let prefix = format!("{}.", self.image(volume));
        // The list includes images whose removal was interrupted.
        for part in
            self.images().await?.iter().filter(|name| name.starts_with(&prefix) && name.ends_with(".part"))
        {
            // If this fails, the removal succeeds once Ceph has noticed that the holder is dead.
            drop(self.break_locks(part).await);
            self.remove_image(part).await.map_err(|error| self.unusable(&error.to_string()))?;
        }
        Ok(())
    }

    pub(super) async fn publish(&self, part: &str, volume: Uid) -> Result<(), StorageError> {
        let rename = ["rename", part, &self.image(volume)];
        match self.rbd(rename, CHANGE).await {
            Ok(_) => Ok(()),
            Err(_) if self.is_published(volume).await? => Ok(()),
            // An interrupted rename has left the object that leads from the new name to an image.
            Err(error) if error.exit() == Some(Exit::Code(EXISTS)) => {
                self.remove_object(&format!("rbd_id.{volume}")).await?;
                self.change("rename", rename).await
            }
            Err(error) => Err(self.failed("rename", &error)),
        }
    }
}
