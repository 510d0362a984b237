//! Views: the disks of a running guest as they were at one moment, without a copy. Backups read them.

use std::path::{Path, PathBuf};

use async_trait::async_trait;
use pvc_model::{Name, Uid};

use super::HypervisorError;

#[derive(Clone, Debug)]
pub struct ViewOrder {
    /// That of its snapshot.
    pub name: Name,
    /// The changes are recorded for each repository.
    pub repository: Name,
    /// Each volume with its file.
    pub disks: Vec<(Uid, PathBuf)>,
}

#[derive(Clone, Debug)]
pub struct ViewedDisk {
    pub socket: PathBuf,
    pub export: String,
    /// The export with the old data that the guest has overwritten. The view may list that as holes.
    pub saved: String,
    /// A read across a multiple of this may return newer data.
    pub read_boundary: Option<u64>,
    /// The earlier views since which the changes are known, each with the NBD context that has them.
    pub bases: Vec<(String, String)>,
}

/// A guest has one view at a time. It ends when the guest migrates, when its disks change, and when it writes too much.
#[async_trait]
pub trait Views: Send + Sync {
    /// Closes an earlier view. False: this guest can't have one.
    async fn prepare(&self, guest: Uid, order: &ViewOrder) -> Result<bool, HypervisorError>;

    /// The guest must be held. Returns the sizes of the disks.
    async fn open(&self, guest: Uid, order: &ViewOrder) -> Result<Vec<u64>, HypervisorError>;

    /// None: the guest has no such view.
    async fn disk(
        &self,
        guest: Uid,
        view: &Name,
        volume: Uid,
        file: &Path,
    ) -> Result<Option<ViewedDisk>, HypervisorError>;

    /// Stops recording the changes since the repository's other views.
    async fn keep_bases(
        &self,
        guest: Uid,
        repository: &Name,
        views: Vec<String>,
    ) -> Result<(), HypervisorError>;

    /// Closes the views that are not wanted, in the background.
    fn retain(&self, is_wanted: &dyn Fn(Uid, &Name) -> bool);
}
