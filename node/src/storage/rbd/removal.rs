//! Deletes images. That never needs room, and a repeat completes what was interrupted.
//!
//! An image whose data clones still share goes into Ceph's trash. Ceph deletes it there with its last clone.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use pvc_model::Uid;
use serde::Deserialize;

use super::programs::is_answer;
use super::{NO_ENTRY, RbdStorage};
use crate::storage::stream::WHOLE_VOLUME;
use crate::storage::{StorageDriver as _, StorageError};

/// A newer file may belong to work that began after the sweep.
const SWEEP_AGE: Duration = Duration::from_secs(20);

#[derive(Deserialize)]
struct Trashed {
    id: String,
    name: String,
    source: String,
}

impl RbdStorage {
    pub(super) async fn remove_volume(&self, volume: Uid) -> Result<(), StorageError> {
        let image = self.image(volume);
        let info = self.info(&image).await?;
        if info.is_some() {
            for snapshot in self.snapshots(volume).await? {
                self.delete_snapshot(volume, &snapshot.name).await?;
            }
            self.change("empty", ["snap", "purge", "--no-progress", &image]).await?;
        }
        // An image that is half deleted can't be opened, but `rbd rm` finds it.
        self.remove_image(&image).await?;
        // A repeat no longer knows the parent, so it looks at all.
        let related = info.map(|info| [Some(volume.to_string()), info.parent.map(|parent| parent.image)]);
        self.remove_orphans(|name| {
            related.as_ref().is_none_or(|names| names.iter().flatten().any(|one| one == name))
        })
        .await
    }

    pub(super) async fn remove_image(&self, image: &str) -> Result<(), StorageError> {
        self.remove_by(&["rm", "--rbd-move-parent-to-trash-on-remove=true", image], &[NO_ENTRY]).await
    }

    async fn remove_by(&self, args: &[&str], codes: &[i32]) -> Result<(), StorageError> {
        let cmd = self.program("rbd").args(args).arg("--no-progress");
        match cmd.run(WHOLE_VOLUME).await {
            Err(error) if !codes.iter().any(|code| is_answer(&error, *code)) => {
                Err(self.failed("remove", &error))
            }
            _ => Ok(()),
        }
    }

    /// Deletes hidden parents without clones. Ceph leaves one if it is interrupted, or if two images go at once.
    async fn remove_orphans(&self, is_related: impl Fn(&str) -> bool) -> Result<(), StorageError> {
        let pool = self.pool.as_str();
        let trash: Vec<Trashed> = self.ask(["trash", "ls", "--all", "--long", pool]).await?;
        for Trashed { id, name, source } in trash {
            if source != "USER_PARENT" || name.parse::<Uid>().is_err() || !is_related(&name) {
                continue;
            }
            // Ceph refuses this while the image has clones.
            let remove = ["trash", "rm", "--force", &format!("{pool}/{id}")];
            self.remove_by(&remove, &[NO_ENTRY, libc::ENOTEMPTY]).await?;
        }
        Ok(())
    }
}

/// Errors are ignored, because the sweep is repeated.
pub(super) fn sweep_staging(directory: &Path, keep: &BTreeSet<Uid>) {
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let volume = name.strip_suffix(".part").and_then(|name| name.split('.').nth(1)?.parse().ok());
        let age = entry.metadata().and_then(|file| file.modified()).ok().and_then(|at| at.elapsed().ok());
        if volume.is_some_and(|volume: Uid| !keep.contains(&volume)) && age > Some(SWEEP_AGE) {
            drop(std::fs::remove_file(entry.path()));
        }
    }
}
