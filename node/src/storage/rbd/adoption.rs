//! Renames the image of another cluster to a volume's uid, and back. The image is renamed before its snapshots, and back after them.
//!
//! What must never happen here: an image becomes a volume while somebody has it open. Ceph renames such an image without complaint,
//! and a guest that has not written yet holds no lock. Only its watch shows it.

use std::time::Duration;

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use pvc_model::command::adopted_snapshot_names;
use pvc_model::volume::{SnapshotLabel, VolumeSnapshot};
use pvc_model::{Timestamp, Uid};
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use super::RbdStorage;
use super::programs::SnapshotInfo;
use crate::storage::{ForeignImage, StorageError};

/// An `rbd` that was killed in an earlier attempt stays a watcher for 30 seconds.
const WATCH_TIMEOUT: Duration = Duration::from_secs(40);
const SIZES: std::ops::RangeInclusive<u64> = pvc_model::command::SIZE_MIN..=pvc_model::command::SIZE_MAX;

#[derive(Deserialize)]
struct Status {
    watchers: Vec<Watcher>,
}

#[derive(Deserialize)]
struct Watcher {
    address: String,
}

fn refusal(image: &str, detail: impl Into<String>) -> StorageError {
    StorageError::Foreign { image: image.to_owned(), detail: detail.into() }
}

fn label(snapshot: &SnapshotInfo) -> Option<SnapshotLabel> {
    let time = DateTime::strptime("%a %b %e %T %Y", &snapshot.timestamp)
        .ok()?
        .to_zoned_datetime(TimeZone::system())
        .ok()?;
    let time = Timestamp(time.timestamp().as_millisecond().try_into().ok()?);
    Some(SnapshotLabel { time, author: String::new(), description: String::new() })
}

impl RbdStorage {
    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.pool)
    }

    /// `shown`: the name by which users know it.
    async fn refuse_open(&self, path: &str, shown: &str, timeout: Duration) -> Result<(), StorageError> {
        let deadline = Instant::now() + timeout;
        while let Some(watcher) = self.ask::<Status, 2>(["status", path]).await?.watchers.first() {
            if Instant::now() >= deadline {
                let host = watcher.address.rsplit_once(':').map_or(&*watcher.address, |(host, _)| host);
                return Err(refusal(shown, format!("it is open on {host}; shut its VM down there")));
            }
            sleep(Duration::from_secs(2)).await;
        }
        Ok(())
    }

    pub(super) async fn inspect_image(&self, name: &str) -> Result<ForeignImage, StorageError> {
        let path = self.path(name);
        let info = self.info(&path).await?.ok_or_else(|| refusal(&path, "there is no such image"))?;
        // Each start takes this lock away from other hosts.
        if !info.has("exclusive-lock") {
            return Err(refusal(&path, "it lacks a feature: `rbd feature enable POOL/IMAGE exclusive-lock`"));
        }
        if !SIZES.contains(&info.size) || !info.size.is_multiple_of(512) {
            return Err(refusal(
                &path,
                format!("it has {} bytes; a volume has 1 MiB to 64 TiB, in sectors of 512 bytes", info.size),
            ));
        }
        self.refuse_open(&path, &path, Duration::ZERO).await?;
        let found: Vec<SnapshotInfo> = self.ask(["snap", "ls", &path]).await?;
        if let Some(snapshot) = found.iter().find(|it| it.protected == "true") {
            let detail = format!(
                "its snapshot {:?} is protected, so it could never be deleted: `rbd snap unprotect`",
                snapshot.name
            );
            return Err(refusal(&path, detail));
        }
        let old: Vec<&str> = found.iter().map(|it| it.name.as_str()).collect();
        let names = adopted_snapshot_names(&old).map_err(|detail| refusal(&path, detail))?;
        let snapshots = found.iter().zip(names).map(|(old, name)| VolumeSnapshot {
            ready: true,
            label: label(old),
            adopted_as: old.name.clone(),
            ..VolumeSnapshot::new(name, old.size)
        });
        Ok(ForeignImage { name: name.to_owned(), size_bytes: info.size, snapshots: snapshots.collect() })
    }

    pub(super) async fn adopt_image(&self, volume: Uid, image: &ForeignImage) -> Result<(), StorageError> {
        let (old, new) = (self.path(&image.name), self.image(volume));
        if !self.is_published(volume).await? {
            self.refuse_open(&old, &old, WATCH_TIMEOUT).await?;
            self.rename_image(&image.name, &volume.to_string()).await?;
        }
        self.remove_alias(&image.name, &volume.to_string()).await?;
        // Somebody may have opened it just before. From now on nobody can.
        self.refuse_open(&new, &old, WATCH_TIMEOUT).await?;
        let names = image.snapshots.iter().map(|it| (it.adopted_as.as_str(), it.stored_name().as_str()));
        let mut present = self.rename_snapshots(&new, names.clone().collect()).await?;
        let mut expected: Vec<&str> = names.map(|(_, name)| name).collect();
        present.sort();
        expected.sort();
        if present != expected || self.known_size(volume).await? != image.size_bytes {
            return Err(refusal(&old, "its size or its snapshots have changed meanwhile; try again"));
        }
        Ok(())
    }

    pub(super) async fn release_image(&self, volume: Uid, image: &ForeignImage) -> Result<(), StorageError> {
        let uid = volume.to_string();
        if self.is_published(volume).await? {
            // Later snapshots get the names that users know, after the adopted ones have made room.
            let mut snapshots: Vec<&VolumeSnapshot> = image.snapshots.iter().collect();
            snapshots.sort_by_key(|it| it.adopted_as.is_empty());
            let names = snapshots.iter().map(|it| {
                (
                    it.stored_name().as_str(),
                    if it.adopted_as.is_empty() { it.name.as_str() } else { &it.adopted_as },
                )
            });
            self.rename_snapshots(&self.image(volume), names.clone().collect()).await?;
            let renamed = self.rename_image(&uid, &image.name).await;
            if matches!(renamed, Err(StorageError::Foreign { .. })) {
                self.rename_snapshots(
                    &self.image(volume),
                    names.rev().map(|(stored, old)| (old, stored)).collect(),
                )
                .await?;
            }
            renamed?;
        }
        self.remove_alias(&uid, &image.name).await
    }

    /// Returns the names of all its snapshots afterwards.
    async fn rename_snapshots(
        &self,
        path: &str,
        names: Vec<(&str, &str)>,
    ) -> Result<Vec<String>, StorageError> {
        let found: Vec<SnapshotInfo> = self.ask(["snap", "ls", path]).await?;
        let mut present: Vec<String> = found.into_iter().map(|it| it.name).collect();
        for (from, to) in names {
            if let Some(index) = present
                .iter()
                .position(|name| name == from)
                .filter(|_| !present.iter().any(|name| name == to))
            {
                self.change(
                    "rename a snapshot of",
                    ["snap", "rename", &format!("{path}@{from}"), &format!("{path}@{to}")],
                )
                .await?;
                to.clone_into(&mut present[index]);
            }
        }
        Ok(present)
    }

    async fn rename_image(&self, from: &str, to: &str) -> Result<(), StorageError> {
        if self.images().await?.contains(&self.path(to)) {
            return Err(refusal(
                &self.path(to),
                "another image has this name now; rename that one with `rbd rename`",
            ));
        }
        self.remove_alias(to, from).await?;
        self.change("rename", ["rename", &self.path(from), &self.path(to)]).await
    }

    /// An interrupted rename leaves a second name, which is not listed but opens the image.
    async fn remove_alias(&self, alias: &str, name: &str) -> Result<(), StorageError> {
        let Some(found) = self.info(&self.path(alias)).await? else { return Ok(()) };
        let is_same = self.info(&self.path(name)).await?.is_some_and(|image| image.id == found.id);
        if is_same && !self.images().await?.contains(&self.path(alias)) {
            self.remove_object(&format!("rbd_id.{alias}")).await?;
        }
        Ok(())
    }
}
