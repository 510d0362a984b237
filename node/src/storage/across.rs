//! Creates volumes by streaming: copies from other pools, and the steps that imports share with them.

use pvc_model::{Name, Uid};

use super::stream::{Source, Target, Writer, blocking};
use super::{StorageDriver, StorageError, Work, remove_parts};

/// A volume that this node is creating.
#[derive(Clone, Copy)]
pub struct NewVolume<'a> {
    pub pool: &'a Name,
    pub driver: &'a dyn StorageDriver,
    pub uid: Uid,
    pub worker: &'a Name,
    pub work: &'a Work,
}

impl NewVolume<'_> {
    pub async fn target(&self) -> Result<Box<dyn Target>, StorageError> {
        self.driver.target(self.uid, self.worker).await
    }

    /// Runs an attempt until it is cancelled. What it has written stays only if another attempt will follow.
    pub async fn attempt<T>(
        &self,
        attempt: impl Future<Output = Result<T, StorageError>>,
    ) -> Result<T, StorageError> {
        let result = tokio::select! {
            biased;
            () = self.work.cancel.cancelled() => Err(StorageError::Cancelled),
            result = attempt => result,
        };
        if let Err(failure) = &result
            && !matches!(failure, StorageError::Cancelled)
            && failure.pool_problem().is_none()
            && let Err(error) = self.clean_up().await
        {
            tracing::warn!(%error, volume = %self.uid, "unfinished data stays until the volume is deleted");
        }
        result
    }

    /// Cleans up after the volume was published. Returns its size.
    pub async fn finish(&self) -> Result<u64, StorageError> {
        let size = self.target().await?.published().await?;
        self.clean_up().await?;
        size.ok_or_else(|| StorageError::NoSuchVolume { pool: self.pool.clone(), uid: self.uid })
    }

    async fn clean_up(&self) -> Result<(), StorageError> {
        if let Some(staging) = self.driver.staging() {
            let prefix = format!(".{}.", self.uid);
            let remove = move || {
                remove_parts(&staging.directory, &prefix);
                Ok(())
            };
            drop(blocking(remove).await);
        }
        self.target().await?.discard().await
    }
}

/// Creates a volume with this content. It is at least as large as the source. Returns its size. An existing volume is left unchanged.
pub async fn fill(
    source: impl Future<Output = Result<Source, StorageError>>,
    new: NewVolume<'_>,
    size_bytes: u64,
) -> Result<u64, StorageError> {
    let copy = async {
        let target = new.target().await?;
        if target.published().await?.is_none() {
            // The cluster keeps the origin unchanged until the copy exists.
            let mut writer = Writer::resume(target, "copy").await?;
            let source = source.await?;
            let size_bytes = size_bytes.max(source.size());
            writer.copy(source, size_bytes, new.work).await?;
            writer.verify(false, new.work).await?;
            writer.publish().await?;
        }
        new.finish().await
    };
    new.attempt(Box::pin(copy)).await
}
