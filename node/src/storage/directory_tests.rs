use std::os::unix::fs::{FileExt, MetadataExt};

use super::*;
use crate::storage::lock::tests::lock_as_qemu;

const MIB: u64 = 1 << 20;

pub(super) fn pool() -> (tempfile::TempDir, DirectoryStorage) {
    let directory = tempfile::tempdir().expect("a directory");
    let pool = seen_by_a_host(directory.path());
    pool.look(&Proof::New).expect("a new pool");
    (directory, pool)
}

fn seen_by_a_host(directory: &Path) -> DirectoryStorage {
    DirectoryStorage::new("shared".parse().expect("a name"), directory.to_path_buf())
}

pub(super) fn uid(number: u128) -> Uid {
    Uid::from_random(number)
}

fn names(directory: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(directory).expect("listed");
    let mut names: Vec<_> =
        entries.map(|e| e.expect("an entry").file_name().to_string_lossy().into_owned()).collect();
    names.retain(|name| name != ".pvc-pool-shared");
    names.sort();
    names
}

#[tokio::test]
async fn made_grown_and_deleted_and_each_twice() {
    let (directory, pool) = pool();
    for _ in 0..2 {
        assert_eq!(pool.create(uid(1), 8 * MIB).await.expect("made"), 8 * MIB);
    }
    let file = std::fs::metadata(pool.volume_path(uid(1))).expect("there");
    assert_eq!((file.len(), file.blocks()), (8 * MIB, 0), "blank and sparse");
    for _ in 0..2 {
        assert_eq!(pool.resize(uid(1), 16 * MIB).await.expect("grown"), 16 * MIB);
    }
    assert_eq!(pool.resize(uid(1), MIB).await.expect("it never shrinks"), 16 * MIB);
    for _ in 0..2 {
        pool.delete(uid(1)).await.expect("gone");
    }
    assert!(names(directory.path()).is_empty());
    assert!(matches!(pool.attach(uid(1)).await, Err(StorageError::NoSuchVolume { .. })));
}

#[tokio::test]
async fn copies_hold_what_was_written_and_keep_the_holes() {
    let (_directory, pool) = pool();
    pool.create(uid(1), 64 * MIB).await.expect("made");
    let file = OpenOptions::new().write(true).open(pool.volume_path(uid(1))).expect("opened");
    file.write_all_at(b"before", 40 * MIB).expect("written");
    let name: Name = "s1".parse().expect("a name");
    pool.snapshot(uid(1), &name, &Work::unattended()).await.expect("taken");
    file.write_all_at(b"after!", 40 * MIB).expect("written");
    let origin = Origin { volume: uid(1), snapshot: Some(name.clone()) };
    let size = pool.clone_volume(uid(2), &origin, 80 * MIB, &Work::unattended()).await.expect("cloned");
    assert_eq!(size, 80 * MIB);
    let mut found = [0; 6];
    let copy = File::open(pool.volume_path(uid(2))).expect("opened");
    copy.read_exact_at(&mut found, 40 * MIB).expect("read");
    assert_eq!(&found, b"before");
    let blocks = copy.metadata().expect("there").blocks();
    assert!(blocks * 512 <= 2 * MIB, "{blocks} blocks for one chunk of data");
    let listed = pool.list().await.expect("listed");
    let first = listed.iter().find(|v| v.uid == uid(1)).expect("the first");
    assert_eq!(first.snapshots, [StoredSnapshot { name, size_bytes: 64 * MIB }]);
    pool.delete(uid(1)).await.expect("gone, with its snapshot");
    assert_eq!(pool.list().await.expect("listed").len(), 1);
}

#[tokio::test]
async fn what_is_called_off_or_was_cut_short_leaves_nothing() {
    let (directory, pool) = pool();
    pool.create(uid(1), 8 * MIB).await.expect("made");
    let work = Work::unattended();
    work.cancel.cancel();
    let origin = Origin { volume: uid(1), snapshot: None };
    assert!(matches!(pool.clone_volume(uid(2), &origin, 0, &work).await, Err(StorageError::Cancelled)));
    assert_eq!(names(directory.path()), [format!("{}.raw", uid(1))]);
    // A host died during the copy. The unfinished file is not a volume, and the copy starts again.
    std::fs::write(pool.part_path(&pool.volume_path(uid(2))), b"half").expect("written");
    assert_eq!(pool.list().await.expect("listed").len(), 1);
    pool.clone_volume(uid(2), &origin, 0, &Work::unattended()).await.expect("cloned");
    assert_eq!(names(directory.path()).len(), 2);
}

/// A pool may have no room for both.
#[tokio::test]
async fn an_interrupted_copy_is_removed_before_the_next_one_begins() {
    let (directory, pool) = pool();
    let first: Name = "first".parse().expect("a name");
    let second: Name = "second".parse().expect("a name");
    pool.create(uid(1), 8 * MIB).await.expect("made");
    pool.snapshot(uid(1), &first, &Work::unattended()).await.expect("taken");
    let rolled_back = directory.path().join(format!("{}.{}.raw", uid(1), uid(90)));
    let origin = Origin { volume: uid(1), snapshot: None };
    let copy = async |number, work: &Work| match number {
        0 => pool.clone_volume(uid(2), &origin, 0, work).await.is_ok(),
        1 => pool.snapshot(uid(1), &second, work).await.is_ok(),
        _ => pool.roll_back(uid(1), &first, uid(91), 0, work).await.is_ok(),
    };
    for (number, finished) in
        [pool.volume_path(uid(2)), pool.snapshot_path(uid(1), &second), rolled_back].iter().enumerate()
    {
        let part = pool.part_path(finished);
        std::fs::write(&part, b"half").expect("written");
        let given_up = Work::unattended();
        given_up.cancel.cancel();
        assert!(!copy(number, &given_up).await && part.exists(), "it may be that of a successor");
        let progress = Arc::new(move |_, _: &str| assert!(!part.exists(), "both need room"));
        assert!(copy(number, &Work { progress, ..Work::unattended() }).await);
    }
}

/// The cluster has given a host up, but the host continues its work. Meanwhile another host has created or deleted the
/// volume.
#[tokio::test]
async fn a_late_host_replaces_nothing_and_brings_nothing_back() {
    let (directory, pool) = pool();
    pool.create(uid(1), 8 * MIB).await.expect("made");
    let origin = pool.volume_path(uid(1));
    let late = |number, meanwhile: &dyn Fn(&Path)| {
        let target = pool.volume_path(uid(number));
        let made = pool.make(&target, MIB, |file| {
            file.set_len(MIB)?;
            meanwhile(&target);
            Ok(())
        });
        (target, made)
    };
    let faster = |target: &Path| assert!(std::fs::copy(&origin, target).is_ok(), "made by another host");
    let (target, made) = late(2, &faster);
    assert_eq!(made.expect("it is there"), 8 * MIB);
    assert_eq!(std::fs::metadata(target).expect("there").len(), 8 * MIB);
    let gone = |_: &Path| pool.remove_parts(&format!(".{}", uid(3)));
    let (target, made) = late(3, &gone);
    assert!(made.is_err() && !target.exists(), "a deleted volume stays deleted");
    assert_eq!(names(directory.path()).len(), 2);
}

#[tokio::test]
async fn what_is_not_ours_is_left_alone() {
    let (directory, pool) = pool();
    for name in ["vmlinuz", "notes.raw", "x@y.raw"] {
        std::fs::write(directory.path().join(name), b"mine").expect("written");
    }
    pool.create(uid(1), MIB).await.expect("made");
    pool.delete(uid(1)).await.expect("gone");
    assert!(pool.list().await.expect("listed").is_empty());
    assert_eq!(names(directory.path()), ["notes.raw", "vmlinuz", "x@y.raw"]);
}

#[tokio::test]
async fn a_missing_directory_and_a_missing_origin_are_named() {
    let pool = DirectoryStorage::new("shared".parse().expect("a name"), "/nonexistent/pool".into());
    let error = pool.create(uid(1), MIB).await.expect_err("unusable").to_string();
    assert!(error.starts_with("pool shared can't be used: /nonexistent/pool"), "{error}");
    let (_directory, pool) = self::pool();
    let origin = Origin { volume: uid(7), snapshot: None };
    let error = pool.clone_volume(uid(1), &origin, 0, &Work::unattended()).await.expect_err("no origin");
    assert!(matches!(error, StorageError::NoSuchVolume { .. }), "{error}");
    assert!(pool.space().await.expect("measured").total_bytes > 0);
}

/// Like on a host where the share is not mounted, or no longer mounted.
#[tokio::test]
async fn nothing_is_made_in_an_empty_mount_point() {
    let (share, pool) = pool();
    let identity = pool.identify(&Proof::Holds(vec![])).await.expect("there");
    pool.create(uid(1), MIB).await.expect("made");
    let mount_point = tempfile::tempdir().expect("a directory");
    let other = seen_by_a_host(mount_point.path());
    let known = Proof::Holds(vec![uid(1)]);
    assert_eq!(other.identify(&Proof::Holds(vec![])).await.expect("nobody can say"), "");
    for refused in [
        other.identify(&known).await.map(drop),
        other.create(uid(2), MIB).await.map(drop),
        other.attach(uid(1)).await.map(drop),
        other.delete(uid(1)).await,
    ] {
        let error = refused.expect_err("it is not the pool");
        assert!(matches!(error, StorageError::Unmarked { .. }), "{error}");
        assert!(error.to_string().ends_with("the shared directory is not mounted there"), "{error}");
    }
    assert_eq!(std::fs::read_dir(mount_point.path()).expect("listed").count(), 0);
    // The pool is unmounted after the daemon has used it. The empty directory must not count as a new pool.
    let marker = share.path().join(".pvc-pool-shared");
    let kept = std::fs::read(&marker).expect("read");
    std::fs::remove_file(&marker).expect("removed");
    std::fs::rename(pool.volume_path(uid(1)), mount_point.path().join("away")).expect("away");
    assert!(pool.identify(&Proof::New).await.is_err());
    std::fs::write(&marker, kept).expect("back");
    assert_eq!(pool.identify(&known).await.expect("back"), identity);
}

/// Pools of the first version have no marker.
#[tokio::test]
async fn a_pool_without_a_marker_gets_one_where_a_volume_of_the_cluster_is() {
    let directory = tempfile::tempdir().expect("a directory");
    std::fs::write(directory.path().join(format!("{}.raw", uid(1))), b"old").expect("written");
    let hosts: Vec<_> = (0..8).map(|_| seen_by_a_host(directory.path())).collect();
    assert!(hosts[0].create(uid(2), MIB).await.is_err(), "that alone shows nothing");
    let known = Proof::Holds(vec![uid(3), uid(1)]);
    let all = futures::future::join_all(hosts.iter().map(|host| host.identify(&known))).await;
    let seen: Vec<String> = all.into_iter().map(|identity| identity.expect("marked")).collect();
    assert!(!seen[0].is_empty() && seen.iter().all(|identity| *identity == seen[0]), "{seen:?}");
    hosts[1].create(uid(2), MIB).await.expect("made");
}

#[tokio::test]
async fn another_pool_in_its_place_is_not_used() {
    let (directory, pool) = pool();
    let (other, _) = self::pool();
    std::fs::copy(other.path().join(".pvc-pool-shared"), directory.path().join(".pvc-pool-shared"))
        .expect("mounted over it");
    let error = pool.create(uid(1), MIB).await.expect_err("another pool").to_string();
    assert!(error.contains("another pool than before is mounted"), "{error}");
    assert_eq!(names(directory.path()).len(), 0);
}

#[tokio::test]
async fn a_volume_that_another_host_writes_is_locked() {
    let (_directory, pool) = pool();
    pool.create(uid(1), MIB).await.expect("made");
    assert!(!pool.is_locked(uid(1)).await.expect("asked"));
    let guest = File::open(pool.volume_path(uid(1))).expect("opened");
    lock_as_qemu(&guest, 101);
    assert!(pool.is_locked(uid(1)).await.expect("asked"));
    drop(guest);
    assert!(!pool.is_locked(uid(1)).await.expect("asked"));
}

#[tokio::test]
async fn back_to_a_snapshot_and_a_late_host_changes_nothing() {
    let (directory, pool) = pool();
    let work = Work::unattended();
    let content = async || {
        let source = pool.attach(uid(1)).await.expect("there");
        let path = source.file().expect("a file");
        let mut text = [0; 5];
        File::open(path).and_then(|file| file.read_exact_at(&mut text, 0)).expect("read");
        String::from_utf8(text.to_vec()).expect("text")
    };
    let write = async |text: &str| {
        let source = pool.attach(uid(1)).await.expect("there");
        let path = source.file().expect("a file");
        let file = OpenOptions::new().write(true).open(path).expect("opened");
        file.write_all_at(text.as_bytes(), 0).expect("written");
    };
    pool.create(uid(1), MIB).await.expect("made");
    let [first, second] = ["first", "second"].map(|name| name.parse::<Name>().expect("a name"));
    write("one  ").await;
    pool.snapshot(uid(1), &first, &work).await.expect("taken");
    write("two  ").await;
    pool.snapshot(uid(1), &second, &work).await.expect("taken");
    write("three").await;
    for _ in 0..2 {
        pool.roll_back(uid(1), &first, uid(91), 2 * MIB, &work).await.expect("back");
        assert_eq!(content().await, "one  ");
    }
    write("four ").await;
    // A host that has slept since then repeats what it was told: to make the volume, and to go back.
    assert_eq!(pool.create(uid(1), MIB).await.expect("there"), 2 * MIB);
    pool.roll_back(uid(1), &first, uid(91), 2 * MIB, &work).await.expect("done already");
    assert_eq!(content().await, "four ");
    pool.roll_back(uid(1), &second, uid(92), 2 * MIB, &work).await.expect("forth");
    pool.roll_back(uid(1), &first, uid(91), 2 * MIB, &work).await.expect("done long ago");
    assert_eq!(content().await, "two  ");
    pool.resize(uid(1), 4 * MIB).await.expect("grown");
    let listed = pool.list().await.expect("listed");
    assert_eq!((listed.len(), listed[0].size_bytes, listed[0].snapshots.len()), (1, 4 * MIB, 2));
    let images = names(directory.path()).into_iter().filter(|name| name.ends_with(".raw")).count();
    assert_eq!(images, 3, "one content and two snapshots");
    pool.delete(uid(1)).await.expect("gone");
    assert_eq!(names(directory.path()), Vec::<String>::new());
}

#[tokio::test]
async fn a_rollback_to_an_unreadable_snapshot_has_not_begun() {
    let (directory, pool) = pool();
    let snapshot: Name = "old".parse().expect("a name");
    pool.create(uid(1), MIB).await.expect("made");
    let before = pool.attach(uid(1)).await.expect("its file");
    // Nobody can open a socket.
    let socket = directory.path().join("socket");
    drop(std::os::unix::net::UnixListener::bind(&socket).expect("a socket"));
    std::fs::rename(socket, pool.snapshot_path(uid(1), &snapshot)).expect("renamed");
    let error =
        pool.roll_back(uid(1), &snapshot, uid(91), MIB, &Work::unattended()).await.expect_err("unreadable");
    assert!(matches!(error, StorageError::NotBegun(_)), "{error:?}");
    assert_eq!(pool.attach(uid(1)).await.expect("its file"), before);
}

#[tokio::test]
async fn a_copy_that_the_hypervisor_fills_becomes_a_snapshot_or_leaves_nothing() {
    let (directory, pool) = pool();
    pool.create(uid(1), 8 * MIB).await.expect("made");
    let snapshot: Name = "live".parse().expect("a name");
    let given_up = pool.begin_copy(uid(1), &snapshot).await.expect("begun");
    assert_eq!(std::fs::metadata(given_up).expect("there").len(), 8 * MIB);
    pool.delete_snapshot(uid(1), &snapshot).await.expect("gone");
    assert_eq!(names(directory.path()).len(), 1);

    let copy = pool.begin_copy(uid(1), &snapshot).await.expect("begun");
    let file = OpenOptions::new().write(true).open(&copy).expect("opened");
    file.write_all_at(b"live", 4 * MIB).expect("written");
    let taken = pool.end_copy(uid(1), &snapshot, &copy).await.expect("taken");
    assert_eq!((taken.size_bytes, names(directory.path()).len()), (8 * MIB, 2));
    let mut content = [0; 4];
    let file = File::open(pool.snapshot_path(uid(1), &snapshot)).expect("opened");
    file.read_exact_at(&mut content, 4 * MIB).expect("read");
    assert_eq!(&content, b"live");
}
