//! Copies between two directories, interrupted and disturbed.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};
use pvc_model::{Name, Uid};
use tempfile::TempDir;

use super::{Allocation, Room, Writer};
use crate::storage::across::NewVolume;
use crate::storage::directory::DirectoryStorage;
use crate::storage::{Origin, Proof, Space, StorageDriver as _, StorageError, Work};

const TIB: u64 = 1 << 40;
const PLACES: [u64; 3] = [0, TIB / 2 + 1, TIB - 4];

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

/// A copy of a sparse terabyte, which hv1 has interrupted after its first piece.
struct Interrupted {
    pools: [(DirectoryStorage, TempDir); 2],
    origin: Origin,
    /// The file as hv1 has it open.
    part: File,
}

impl Interrupted {
    async fn new() -> Self {
        let pools = [(); 2].map(|()| {
            let directory = tempfile::tempdir().unwrap();
            (DirectoryStorage::new(name("pool"), directory.path().to_owned()), directory)
        });
        for (pool, _) in &pools {
            pool.identify(&Proof::New).await.unwrap();
        }
        let [(from, here), (to, there)] = &pools;
        let origin = Origin { volume: Uid::from_random(1), snapshot: None };
        let file = File::create(here.path().join(format!("{}.raw", origin.volume))).unwrap();
        PLACES.iter().for_each(|place| file.write_all_at(b"data", *place).unwrap());
        let (offset, data) = from.open(&origin).await.unwrap().next().await.unwrap().unwrap();
        let mut writer = Writer::new(to.target(origin.volume, &name("hv1")).await.unwrap(), "copy");
        writer.write(offset, data).await.unwrap();
        writer.pause().await.unwrap();
        let part = there.path().join(format!(".{}.volume.hv1.data.part", origin.volume));
        Interrupted { part: File::options().write(true).open(part).unwrap(), pools, origin }
    }

    /// Returns the number of pieces that were copied.
    async fn repeat_on(&self, worker: &str) -> Result<usize, StorageError> {
        let pieces = Arc::new(Mutex::new(0));
        let count = pieces.clone();
        let progress = move |_, text: &str| *count.lock() += usize::from(text.starts_with("copying"));
        let work = &Work { progress: Arc::new(progress), ..Work::unattended() };
        let [(from, _), (driver, _)] = &self.pools;
        let new =
            NewVolume { pool: &name("pool"), driver, uid: self.origin.volume, worker: &name(worker), work };
        assert_eq!(new.driver.clone_across(from, &self.origin, new, 2 * TIB).await?, 2 * TIB);
        Ok(*pieces.lock())
    }

    fn files(&self) -> Vec<PathBuf> {
        let files = fs::read_dir(&self.pools[1].1).unwrap().map(|entry| entry.unwrap().path());
        files.filter(|path| !path.ends_with(".pvc-pool-pool")).collect()
    }

    fn is_complete(&self) {
        let [path] = &self.files()[..] else { panic!("{:?}", self.files()) };
        let (file, mut found) = (File::open(path).unwrap(), [0; 4]);
        for place in PLACES {
            file.read_exact_at(&mut found, place).unwrap();
            assert_eq!(&found, b"data");
        }
        assert!(file.metadata().unwrap().blocks() < 2048);
    }
}

#[tokio::test]
async fn the_same_node_resumes() {
    let copy = Interrupted::new().await;
    assert_eq!(copy.repeat_on("hv1").await.unwrap(), 2);
    assert_eq!(copy.repeat_on("hv1").await.unwrap(), 0);
    copy.is_complete();
}

#[tokio::test]
async fn a_late_write_of_another_node_misses_the_volume() {
    let copy = Interrupted::new().await;
    assert_eq!(copy.repeat_on("hv2").await.unwrap(), 3);
    copy.part.write_all_at(b"late", 0).unwrap();
    copy.is_complete();
}

#[tokio::test]
async fn a_damaged_copy_is_not_published() {
    for place in [1, TIB / 4] {
        let copy = Interrupted::new().await;
        copy.part.write_all_at(b"!", place).unwrap();
        let result = copy.repeat_on("hv1").await;
        assert!(matches!(result, Err(StorageError::Corrupt { .. })), "{result:?}");
        assert!(copy.files().is_empty());
    }
}

#[test]
fn copies_that_do_not_see_each_other_fill_no_pool() {
    for copies in 1..=4 {
        let mut space = Space { total_bytes: TIB, free_bytes: 20_000 << 20 };
        let room = |space| Room { lag: Duration::from_secs(15), ..Room::in_pool(&name("vms"), space) };
        while let Ok(share_bytes) = room(space).require(1) {
            space.free_bytes = space.free_bytes.saturating_sub(copies * share_bytes);
        }
        assert!((1..=512 << 20).contains(&space.free_bytes), "{copies} copies: {space:?}");
    }
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(7), failure_persistence: None, ..Config::default() })]

    #[test]
    fn an_allocation_has_what_was_marked_and_little_more(
        size in 1..40_u64 << 20,
        marks in proptest::collection::vec((0..40_u64 << 20, 1..5_u64 << 20), 0..6),
    ) {
        let mut allocation = Allocation::empty(size);
        let marks: Vec<_> = marks.into_iter().filter(|(offset, _)| *offset < size).collect();
        marks.iter().for_each(|(offset, length)| allocation.mark(*offset, *length));
        let extents: Vec<_> = std::iter::successors(allocation.next_extent(0), |last| allocation.next_extent(last.end)).collect();
        for (offset, length) in &marks {
            prop_assert!(extents.iter().any(|one| one.start <= *offset && one.end >= size.min(offset + length)));
        }
        let most: u64 = marks.iter().map(|(_, length)| length + (128 << 10)).sum();
        prop_assert!(extents.iter().map(|one| one.end - one.start).sum::<u64>() <= most.min(size));
    }
}
