//! Opens a disk of a backup, and finds out which of its chunks have not changed since an earlier one.
//!
//! What must never happen here: a chunk counts as unchanged although that is in doubt.

use std::ops::Range;
use std::sync::Arc;

use pvc_model::{Name, Uid};
use pvc_proto::internal::v1::{DiskOrigin, Parent};
use pvc_proto::v1::BackupDisk;

use super::BackupJobs;
use crate::hypervisor::ViewedDisk;
use crate::storage::pools::pool_named;
use crate::storage::stream::nbd_status::{self, Extents};
use crate::storage::stream::{Allocation, Device, Source};
use crate::storage::{Origin, StorageDriver, StorageError};

const CHUNK_BYTES: u64 = 1 << 20;
/// Less than this is read without asking the guest's QEMU for holes.
const FEW_CHANGES_BYTES: u64 = 1 << 30;
const VIEW_ENDED: &str = "the VM was migrated, stopped, resized or copied during the backup, or wrote more than fits on its host's system disk";

pub(super) struct Disk {
    pool: Arc<dyn StorageDriver>,
    origin: Origin,
    size: u64,
    view: Option<ViewedDisk>,
    /// With the marks that this host knows.
    pub marks: DiskOrigin,
}

/// What is read of a disk.
pub(super) struct Reading {
    pub ranges: Vec<Range<u64>>,
    /// One bit for each chunk. Empty: the disk has no parent.
    pub unchanged: Vec<u8>,
    /// Why all is read.
    pub doubt: Option<String>,
}

impl Disk {
    pub async fn find(
        jobs: &BackupJobs,
        guest: Option<Uid>,
        disk: &BackupDisk,
        marks: &DiskOrigin,
    ) -> Result<Self, String> {
        let pool: Name = disk.pool.parse().map_err(|_| "a bad pool")?;
        let pools = jobs.pools.when_complete().await;
        let pool = pool_named(&pools, &pool).cloned().map_err(|error| error.to_string())?;
        let volume = marks.volume_uid.parse().map_err(|_| "a volume without a uid")?;
        let snapshot = (!marks.snapshot.is_empty()).then(|| marks.snapshot.parse::<Name>());
        let (snapshot, mut marks, mut view) =
            (snapshot.transpose().map_err(|_| "a bad snapshot")?, marks.clone(), None);
        if marks.mark.is_empty() {
            let attached = pool.attach(volume).await.map_err(|error| error.to_string())?;
            match (attached.file(), &snapshot, guest.zip(jobs.hypervisor.views())) {
                (Some(file), Some(snapshot), Some((guest, views))) => {
                    view =
                        views.disk(guest, snapshot, volume, file).await.map_err(|error| error.to_string())?;
                    if let Some(view) = &view {
                        (marks.mark, marks.bases) =
                            (snapshot.to_string(), view.bases.iter().map(|it| it.0.clone()).collect());
                    }
                }
                (Some(_), None, _) => {
                    marks.mark = pool.stamp(volume).await.unwrap_or_default();
                    marks.bases =
                        Some(marks.mark.clone()).into_iter().filter(|mark| !mark.is_empty()).collect();
                }
                _ => {}
            }
        }
        Ok(Disk { pool, origin: Origin { volume, snapshot }, size: disk.size_bytes, view, marks })
    }

    pub fn has_view(&self) -> bool {
        self.view.is_some()
    }

    async fn changes(&self, base: &str) -> Result<Allocation, String> {
        if base == self.marks.mark {
            return Ok(Allocation::empty(self.size));
        }
        let changes = match &self.view {
            Some(view) => {
                let (_, context) =
                    view.bases.iter().find(|(name, _)| name == base).ok_or("its bitmap is gone")?;
                nbd_status::list(&view.socket, &view.export, Extents::Dirty(context))
                    .await
                    .map_err(|error| error.to_string())?
            }
            None => {
                let base = base.parse().map_err(|_| "a bad snapshot")?;
                self.pool.changes(&self.origin, &base, self.size).await.map_err(|error| error.to_string())?
            }
        };
        Some(changes).filter(|it| it.size() == self.size).ok_or_else(|| "it has another size".to_owned())
    }

    pub async fn plan(&self, parent: &Parent) -> Reading {
        let all = |unchanged, doubt| Reading {
            ranges: std::iter::once(0..self.size).collect(),
            unchanged,
            doubt: Some(doubt),
        };
        let changes = match parent.mark.as_str() {
            "" if self.marks.bases.iter().all(|base| *base == self.marks.mark) => {
                Err("its changes were not tracked".to_owned())
            }
            "" => Err("no intact backup has its earlier content".to_owned()),
            base => self.changes(base).await,
        };
        match changes.map(|changes| split(changes, parent.size_bytes)) {
            Err(why) => all(Vec::new(), why),
            Ok((_, unchanged)) if parent.is_audit => all(unchanged, "that is done monthly".to_owned()),
            Ok((ranges, unchanged)) => Reading { ranges, unchanged, doubt: None },
        }
    }

    pub async fn open(&self, reading: &Reading) -> Result<Source, String> {
        let source = match &self.view {
            None => self.pool.open(&self.origin).await,
            Some(view) => {
                let is_much = reading.ranges.iter().map(|it| it.end - it.start).sum::<u64>()
                    >= FEW_CHANGES_BYTES.min(self.size);
                // Without the list, the holes are read too.
                let allocation = if is_much { data_of(view).await } else { None };
                let fail = Arc::new(|error| StorageError::View(format!("{VIEW_ENDED} ({error})")));
                let device = Device::exported(&view.socket, &view.export, view.read_boundary, fail).await;
                device.map(|device| Source::new(device, allocation.filter(|it| it.size() == self.size)))
            }
        };
        match source {
            Ok(source) if source.size() == self.size => Ok(source),
            Ok(source) => Err(format!("it has {} bytes in its pool, not {}", source.size(), self.size)),
            Err(StorageError::NoSuchSnapshot { .. }) => Err(VIEW_ENDED.to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }
}

/// The order matters: old data is saved before the guest can discard it.
async fn data_of(view: &ViewedDisk) -> Option<Allocation> {
    let shown = nbd_status::list(&view.socket, &view.export, Extents::Data).await.ok()?;
    shown.union(&nbd_status::list(&view.socket, &view.saved, Extents::Data).await.ok()?)
}

/// The changes as ranges of whole chunks, and a bit for each other chunk.
fn split(mut changes: Allocation, parent_size: u64) -> (Vec<Range<u64>>, Vec<u8>) {
    let size = changes.size();
    if parent_size != size {
        changes.mark(parent_size.min(size).saturating_sub(1), size);
    }
    let mut unchanged = vec![u8::MAX; size.div_ceil(8 * CHUNK_BYTES) as usize];
    let mut ranges: Vec<Range<u64>> = Vec::new();
    while let Some(extent) = changes.next_extent(ranges.last().map_or(0, |last| last.end)) {
        let chunks = extent.start / CHUNK_BYTES..extent.end.div_ceil(CHUNK_BYTES);
        ranges.push(chunks.start * CHUNK_BYTES..size.min(chunks.end * CHUNK_BYTES));
        chunks.for_each(|chunk| unchanged[(chunk / 8) as usize] &= !(1 << (chunk % 8)));
    }
    (ranges, unchanged)
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn each_chunk_is_either_read_or_untouched() {
        for seed in 0..500 {
            let mut random = StdRng::seed_from_u64(seed);
            let size = random.random_range(1..40 * CHUNK_BYTES / 512) * 512;
            let parent_size = if random.random() { size } else { random.random_range(1..=size) };
            let writes: Vec<Range<u64>> = (0..seed % 5)
                .map(|_| random.random_range(0..size))
                .map(|at| at..at + 1 + at % (2 * CHUNK_BYTES))
                .collect();
            let mut changes = Allocation::empty(size);
            writes.iter().for_each(|write| changes.mark(write.start, write.end - write.start));
            let (ranges, unchanged) = split(changes, parent_size);
            for (chunk, start) in (0..size).step_by(CHUNK_BYTES as usize).enumerate() {
                let end = size.min(start + CHUNK_BYTES);
                let is_touched = writes.iter().any(|it| it.start < end && start < it.end)
                    || parent_size != size && end >= parent_size;
                assert_eq!(unchanged[chunk / 8] >> (chunk % 8) & 1 == 0, is_touched, "seed {seed}");
                assert_eq!(
                    ranges.iter().filter(|it| it.start <= start && end <= it.end).count(),
                    usize::from(is_touched)
                );
            }
        }
    }
}
