//! The images of another cluster in the simulated Ceph. They have no snapshots: those of a volume are gone after its release.

use pvc_model::Uid;
use pvc_node::storage::{ForeignImage, StorageDriver as _, StorageError};

use super::contents::Image;
use super::driver::HostPool;

impl HostPool {
    fn image(&self, name: &str) -> Result<Image, StorageError> {
        self.storage.contents.image(name).ok_or_else(|| StorageError::Foreign {
            image: name.to_owned(),
            detail: "there is no such image".to_owned(),
        })
    }

    pub(super) async fn inspect_image(&self, name: &str) -> Result<ForeignImage, StorageError> {
        // For the pool's delay and its faults.
        self.reached()?.space().await?;
        Ok(ForeignImage {
            name: name.to_owned(),
            size_bytes: self.image(name)?.size_bytes,
            snapshots: Vec::new(),
        })
    }

    /// A request that fails may have renamed it nevertheless.
    pub(super) async fn adopt_image(&self, volume: Uid, image: &ForeignImage) -> Result<(), StorageError> {
        let pool = self.reached()?;
        if !pool.volumes().contains(&volume) {
            self.image(&image.name)?;
        }
        let renamed = pool.create(volume, image.size_bytes).await;
        if pool.volumes().contains(&volume) {
            self.storage.contents.adopt(&image.name, volume);
        }
        renamed.map(drop)
    }

    pub(super) async fn release_image(&self, volume: Uid, image: &ForeignImage) -> Result<(), StorageError> {
        let pool = self.reached()?;
        let renamed = pool.delete(volume).await;
        if !pool.volumes().contains(&volume) {
            self.storage.contents.release(volume, &image.name, image.size_bytes);
        }
        renamed
    }
}
