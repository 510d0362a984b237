//! The storage of guests' disks: one small interface and its drivers.
//!
//! A driver manages one pool. Volumes are identified by UID, never by name, so renaming one
//! does not concern the driver. Every request may be repeated with the same result. Each one takes effect completely or
//! not at all, so a host may die at any time. Two hosts never work on one volume at once, because the cluster assigns
//! it to one node, its worker.
//!
//! A driver never changes anything in its pool that it has not created or adopted. It creates nothing if the pool is not there.

pub mod across;
mod copy;
pub mod directory;
pub mod fake;
mod lock;
pub mod lvm;
mod marker;
pub mod overlay;
pub mod pools;
pub mod rbd;
pub mod stream;
pub mod thin;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use pvc_model::volume::VolumeSnapshot;
use pvc_model::{Name, Uid};
use tokio_util::sync::CancellationToken;

use across::NewVolume;
use overlay::Backing;
use stream::{Allocation, Source, Target};

/// How a hypervisor reaches a disk.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum DiskSource {
    /// A raw image in a file.
    RawFile { path: PathBuf },
    /// A raw image in a logical volume.
    Block { path: PathBuf },
    /// An image in Ceph.
    Rbd(RbdImage),
}

impl DiskSource {
    /// The UUIDs in its location. One of them is its volume's.
    pub fn uuids(&self) -> BTreeSet<Uid> {
        pvc_model::document::uuids(&match self {
            DiskSource::RawFile { path } | DiskSource::Block { path } => path.to_string_lossy(),
            DiskSource::Rbd(image) => image.name.as_str().into(),
        })
    }

    /// None: it is not in a file.
    pub fn file(&self) -> Option<&Path> {
        match self {
            DiskSource::RawFile { path } => Some(path),
            DiskSource::Block { .. } | DiskSource::Rbd(_) => None,
        }
    }
}

/// An image in Ceph, and how a hypervisor logs in. Two of the same name are the same image, however it is reached.
#[derive(Clone, Debug)]
pub struct RbdImage {
    /// "vms/UID".
    pub name: String,
    pub monitors: Vec<String>,
    pub user: String,
    /// The name under which the hypervisor has the key.
    pub secret: Uid,
}

impl PartialEq for RbdImage {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for RbdImage {}

impl std::hash::Hash for RbdImage {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

/// A volume that exists in the pool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredVolume {
    pub uid: Uid,
    pub size_bytes: u64,
    /// Sorted by name.
    pub snapshots: Vec<StoredSnapshot>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredSnapshot {
    pub name: Name,
    pub size_bytes: u64,
}

/// An image that others have created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignImage {
    pub name: String,
    pub size_bytes: u64,
    /// With the names that they get, and `adopted_as`.
    pub snapshots: Vec<VolumeSnapshot>,
}

/// The space of a pool, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Space {
    pub total_bytes: u64,
    pub free_bytes: u64,
}

/// The directory for files that must be unpacked or converted. Their names begin with `.UID.` and end with `.part`; the
/// driver deletes them with the volume.
pub struct Staging {
    pub directory: PathBuf,
    pub on_system_disk: bool,
}

/// The source of a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    pub volume: Uid,
    /// None: the volume's present content. Allowed only while nothing writes to it.
    pub snapshot: Option<Name>,
}

/// The same for all paths to a directory on this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DirectoryId {
    device: u64,
    inode: u64,
}

/// What proves that a directory without a marker is the pool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proof {
    /// One of these volumes of the cluster is in the directory.
    Holds(Vec<Uid>),
    /// The cluster has no volume in this pool yet, and has chosen this host to create the first one.
    New,
}

/// What a VM's firmware stores outside the VM's disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatePart {
    /// The UEFI variables. The hypervisor writes them directly in the pool, beside the VM's first disk.
    Variables,
    Tpm12,
    Tpm2,
}

impl StatePart {
    pub const ALL: [StatePart; 3] = [StatePart::Variables, StatePart::Tpm12, StatePart::Tpm2];

    /// The name contains the VM's UID, which no other VM ever gets.
    pub fn file_name(self, vm: Uid) -> String {
        format!("{vm}.{}", self.kind())
    }

    /// Where it is kept with a snapshot of the VM's first disk.
    pub fn snapshot_name(self, volume: Uid, snapshot: &Name) -> String {
        format!("{volume}@{snapshot}.{}", self.kind())
    }

    pub fn kind(self) -> &'static str {
        match self {
            StatePart::Variables => "nvram",
            StatePart::Tpm12 => "tpm12",
            StatePart::Tpm2 => "tpm2",
        }
    }
}

/// Percent, and perhaps a few words.
type Progress = dyn Fn(u8, &str) + Send + Sync;

/// How a long operation reports its progress, and how it can be cancelled.
#[derive(Clone)]
pub struct Work {
    /// Called from time to time, from any thread. Must not block.
    pub progress: Arc<Progress>,
    /// If this is cancelled, the operation soon ends with [`StorageError::Cancelled`].
    pub cancel: CancellationToken,
}

impl Work {
    /// Without progress reports and cancellation.
    pub fn unattended() -> Self {
        Work { progress: Arc::new(|_, _| {}), cancel: CancellationToken::new() }
    }

    /// Reports a position in bytes. `total` is 0 if it is unknown.
    pub fn report(&self, action: &str, done: u64, total: u64) {
        match (done * 100).checked_div(total) {
            Some(percent) => {
                (self.progress)(
                    percent.min(100) as u8,
                    &format!("{action}: {} of {} MiB", done >> 20, total >> 20),
                );
            }
            None => (self.progress)(0, &format!("{action}: {} MiB", done >> 20)),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    #[error("pool {pool} holds no volume {uid}")]
    NoSuchVolume { pool: Name, uid: Uid },
    #[error("volume {uid} in pool {pool} has no snapshot {snapshot}")]
    NoSuchSnapshot { pool: Name, uid: Uid, snapshot: Name },
    /// The unfinished file was deleted.
    #[error("pool {pool} is full: {need_bytes} bytes are needed, {free_bytes} are free")]
    Full { pool: Name, need_bytes: u64, free_bytes: u64 },
    #[error("{place} is too full for it: {} MiB are free, and {} MiB must stay free", free_bytes >> 20, reserved_bytes >> 20)]
    NoRoom { place: String, free_bytes: u64, reserved_bytes: u64 },
    /// A rollback has left the volume as it was.
    #[error("{0}")]
    NotBegun(Box<StorageError>),
    #[error("the data was written with CRC-32 {written}, but reads back with {read}")]
    Corrupt { written: String, read: String },
    /// The file that a new volume should be filled with.
    #[error("the file can't be used: {detail}")]
    BadFile { detail: String },
    #[error("{image}: {detail}")]
    Foreign { image: String, detail: String },
    /// A snapshot of a running guest's disks.
    #[error("the disks were not copied: {detail}")]
    NotCopied { detail: String },
    #[error("{0}")]
    View(String),
    #[error("cancelled")]
    Cancelled,
    /// This host can't use the pool at all.
    #[error("pool {pool} can't be used: {detail}")]
    PoolUnusable { pool: Name, detail: String },
    /// The same, because its directory has no marker.
    #[error("pool {pool} can't be used: {detail}")]
    Unmarked { pool: Name, detail: String },
    #[error("vm/{vm}: could not {action}: {source}")]
    Firmware {
        vm: Name,
        action: String,
        #[source]
        source: std::io::Error,
    },
    #[error("could not {action} in pool {pool}: {source}")]
    Io {
        pool: Name,
        action: String,
        #[source]
        source: std::io::Error,
    },
}

impl StorageError {
    /// Why this host can't use the pool at all. None: the error is about one request.
    pub fn pool_problem(&self) -> Option<&str> {
        match self {
            StorageError::PoolUnusable { detail, .. } | StorageError::Unmarked { detail, .. } => Some(detail),
            _ => None,
        }
    }

    /// The pool is too small, or its file system has no files of that size.
    pub fn is_lack_of_room(&self) -> bool {
        match self {
            StorageError::Io { source, .. } => source.kind() == std::io::ErrorKind::FileTooLarge,
            other => matches!(other, StorageError::Full { .. } | StorageError::NoRoom { .. }),
        }
    }
}

fn no_directory() -> StorageError {
    StorageError::NotCopied { detail: "their pool is not a directory".to_owned() }
}

fn no_images(image: &str) -> StorageError {
    StorageError::Foreign { image: image.to_owned(), detail: "its pool is not in Ceph".to_owned() }
}

/// Deletes unfinished files whose names begin with `prefix`. Errors are ignored.
pub(crate) fn remove_parts(directory: &Path, prefix: &str) {
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with(prefix) && name.ends_with(".part") {
            drop(std::fs::remove_file(entry.path()));
        }
    }
}

/// A pool of volumes.
#[async_trait]
pub trait StorageDriver: Send + Sync + 'static {
    /// Checks that the pool is there, and returns its identity, which is the same on every host. Empty: the pool is
    /// new, or the driver needs no identity. A pool without a marker gets one if the proof holds.
    async fn identify(&self, proof: &Proof) -> Result<String, StorageError>;

    /// Whether it certainly refuses all writes. A full pool is not read-only.
    async fn is_read_only(&self) -> bool {
        false
    }

    /// Whether nothing on this host shows that the pool has had a volume. It then refuses to be searched for firmware state. A pool
    /// that was not mounted since the daemon's start looks the same: see `Vm::former_tpm_places`.
    async fn is_new(&self) -> bool {
        self.identify(&Proof::Holds(Vec::new())).await.is_ok_and(|identity| identity.is_empty())
    }

    /// Two pools in one directory have the same files for firmware state. None: the pool is no directory.
    async fn directory_id(&self) -> Result<Option<DirectoryId>, StorageError> {
        Ok(None)
    }

    /// All complete volumes of the pool.
    async fn list(&self) -> Result<Vec<StoredVolume>, StorageError>;

    async fn space(&self) -> Result<Space, StorageError>;

    /// How long it takes until `space` shows a write.
    fn usage_lag(&self) -> Duration {
        Duration::ZERO
    }

    /// Creates an empty volume, which reads as zeroes. Returns its size. An existing volume is left unchanged.
    async fn create(&self, volume: Uid, size_bytes: u64) -> Result<u64, StorageError>;

    /// Creates a volume with the content of another one. It is at least as large as its origin. Returns its size. An
    /// existing volume is left unchanged.
    async fn clone_volume(
        &self,
        volume: Uid,
        origin: &Origin,
        size_bytes: u64,
        work: &Work,
    ) -> Result<u64, StorageError>;

    /// Deletes what an unfinished clone has left at its origin. Succeeds if there is nothing.
    async fn abandon_clone(&self, _volume: Uid, _origin: Uid) -> Result<(), StorageError> {
        Ok(())
    }

    /// The same as `clone_volume` for an origin in another pool.
    async fn clone_across(
        &self,
        from: &dyn StorageDriver,
        origin: &Origin,
        new: NewVolume<'_>,
        size_bytes: u64,
    ) -> Result<u64, StorageError> {
        across::fill(from.open(origin), new, size_bytes).await
    }

    /// Creates the volume of an instant restore. Returns its size.
    async fn create_overlay(&self, new: NewVolume<'_>, size_bytes: u64) -> Result<u64, StorageError> {
        overlay::create(new, size_bytes).await
    }

    /// Such a volume as its guest sees it, for the copy `new`.
    async fn open_overlay(
        &self,
        new: NewVolume<'_>,
        volume: Uid,
        backing: &Backing,
    ) -> Result<Source, StorageError> {
        overlay::open(new, volume, backing).await
    }

    /// Whether this host can read what lies below an overlay.
    async fn is_served(&self, backing: &Backing) -> bool {
        backing.is_served().await
    }

    /// Changes nothing. Fails if the image can't be adopted.
    async fn inspect(&self, image: &str) -> Result<ForeignImage, StorageError> {
        Err(no_images(image))
    }

    /// Makes the image this volume. Fails if it is open, or has changed since `inspect`; then call `release`.
    async fn adopt(&self, _volume: Uid, image: &ForeignImage) -> Result<(), StorageError> {
        Err(no_images(&image.name))
    }

    /// Undoes as much of `adopt` as was done. After [`StorageError::Foreign`], the volume is as before.
    async fn release(&self, _volume: Uid, image: &ForeignImage) -> Result<(), StorageError> {
        Err(no_images(&image.name))
    }

    /// None: volumes of this pool can only be made from raw files.
    fn staging(&self) -> Option<Staging> {
        None
    }

    /// Where this node, the `worker`, fills a new volume.
    async fn target(&self, volume: Uid, _worker: &Name) -> Result<Box<dyn Target>, StorageError> {
        Err(StorageError::BadFile { detail: format!("volume {volume} can't be filled with data") })
    }

    /// Deletes this host's own staged files, except those of these volumes. No other node can do that.
    async fn sweep(&self, _keep: &BTreeSet<Uid>) {}

    /// Grows a volume, and returns its real size: LVM rounds up, and a volume that is larger already stays so. The new part
    /// reads as zeroes. Allowed while a guest uses it; then inform the hypervisor afterwards.
    async fn resize(&self, volume: Uid, size_bytes: u64) -> Result<u64, StorageError>;

    /// Saves the volume's present content as a snapshot. An existing snapshot of that name is left unchanged. Allowed
    /// only while nothing writes to the volume.
    async fn snapshot(
        &self,
        volume: Uid,
        snapshot: &Name,
        work: &Work,
    ) -> Result<StoredSnapshot, StorageError>;

    /// Begins a snapshot of a volume that a guest writes to: an empty file of the same size, which the hypervisor fills.
    async fn begin_copy(&self, _volume: Uid, _snapshot: &Name) -> Result<PathBuf, StorageError> {
        Err(no_directory())
    }

    /// Makes the filled file the snapshot. An existing snapshot of that name is left unchanged.
    async fn end_copy(
        &self,
        _volume: Uid,
        _snapshot: &Name,
        _copy: &Path,
    ) -> Result<StoredSnapshot, StorageError> {
        Err(no_directory())
    }

    /// Gives the volume the content of one of its snapshots again, and at least this size. `id` belongs to this request
    /// alone. Allowed only while nothing uses the volume.
    async fn roll_back(
        &self,
        volume: Uid,
        snapshot: &Name,
        id: Uid,
        size_bytes: u64,
        work: &Work,
    ) -> Result<(), StorageError>;

    /// Also deletes what is left of an unfinished one. Succeeds if the snapshot does not exist.
    async fn delete_snapshot(&self, volume: Uid, snapshot: &Name) -> Result<(), StorageError>;

    /// Deletes a volume with all its snapshots. Succeeds if it does not exist.
    async fn delete(&self, volume: Uid) -> Result<(), StorageError>;

    /// Where this host's hypervisor finds the volume.
    async fn attach(&self, volume: Uid) -> Result<DiskSource, StorageError>;

    /// Where another host's hypervisor finds a volume that was just created in this local pool there.
    fn source_of_new(&self, _volume: Uid) -> Option<DiskSource> {
        None
    }

    /// How much room the volume's present content takes.
    async fn used_bytes(&self, volume: Uid) -> Result<u64, StorageError>;

    /// The content of a volume or a snapshot.
    async fn open(&self, origin: &Origin) -> Result<Source, StorageError>;

    /// Where the origin, which has this size, may differ from an earlier snapshot.
    async fn changes(&self, _origin: &Origin, _since: &Name, _size: u64) -> Result<Allocation, StorageError> {
        Err(StorageError::NotCopied { detail: "its pool does not list changes".to_owned() })
    }

    /// A text that differs after any write to the volume. Only while no guest has it. None: there is no such text.
    async fn stamp(&self, _volume: Uid) -> Option<String> {
        None
    }

    /// How QEMU's tools open the volume.
    async fn qemu_options(&self, volume: Uid) -> Result<serde_json::Value, StorageError> {
        match self.attach(volume).await? {
            DiskSource::RawFile { path } => Ok(serde_json::json!({"driver": "file", "filename": path})),
            DiskSource::Block { path } => Ok(serde_json::json!({"driver": "host_device", "filename": path})),
            DiskSource::Rbd(_) => Err(no_directory()),
        }
    }

    /// Whether another process uses the volume, so that no guest can be started with it yet. On network storage, it may
    /// be a process of a dead host.
    async fn is_locked(&self, _volume: Uid) -> Result<bool, StorageError> {
        Ok(false)
    }

    /// Whether this host's locks would stay after its death, so that its VMs could start nowhere else.
    async fn keeps_dead_locks(&self) -> Result<bool, StorageError> {
        Ok(false)
    }

    /// Makes certain that nobody else can write to the volume any more, because a guest starts with it here.
    async fn take_over(&self, _volume: Uid) -> Result<(), StorageError> {
        Ok(())
    }

    /// Whether a snapshot of the volume takes only a moment, so that its guest can be paused for it.
    async fn snapshots_at_once(&self, _volume: Uid) -> bool {
        false
    }

    /// [`StorageDriver::snapshot`] for such a volume. It fails rather than copy the data.
    async fn snapshot_at_once(&self, volume: Uid, snapshot: &Name) -> Result<StoredSnapshot, StorageError> {
        self.snapshot(volume, snapshot, &Work::unattended()).await
    }

    /// Whether the hypervisor can write a VM's UEFI variables directly in the pool.
    fn holds_variables(&self) -> bool {
        true
    }

    /// Which parts there are of what a VM's firmware remembers, in the order of [`StatePart::ALL`].
    async fn states(&self, vm: Uid) -> Result<Vec<StatePart>, StorageError> {
        let mut found = Vec::new();
        for part in StatePart::ALL {
            found.extend(self.state(vm, part).await?.map(|_| part));
        }
        Ok(found)
    }

    /// What a VM's firmware remembers; None: nothing yet.
    async fn state(&self, vm: Uid, part: StatePart) -> Result<Option<Vec<u8>>, StorageError>;

    /// What [`StorageDriver::save_state`] has saved. None: nothing.
    async fn snapshot_state(
        &self,
        volume: Uid,
        snapshot: &Name,
        part: StatePart,
    ) -> Result<Option<Vec<u8>>, StorageError>;

    /// Atomically replaces a part of the VM's firmware state.
    async fn keep_state(&self, vm: Uid, part: StatePart, content: Vec<u8>) -> Result<(), StorageError>;

    async fn keep_snapshot_state(
        &self,
        volume: Uid,
        snapshot: &Name,
        part: StatePart,
        content: Vec<u8>,
    ) -> Result<(), StorageError>;

    /// Saves the VM's firmware state, as the pool has it, with this snapshot of its first disk.
    async fn save_state(&self, vm: Uid, volume: Uid, snapshot: &Name) -> Result<(), StorageError> {
        for part in StatePart::ALL {
            if let Some(state) = self.state(vm, part).await? {
                self.keep_snapshot_state(volume, snapshot, part, state).await?;
            }
        }
        Ok(())
    }

    /// Gives the VM its firmware state of a snapshot again, and its memory for its next start. `id`: the request by which its
    /// disks go back.
    async fn restore_state(&self, vm: Uid, volume: Uid, snapshot: &Name, id: Uid)
    -> Result<(), StorageError>;

    /// The file for a guest's memory that belongs to this snapshot of its first disk. The hypervisor creates it.
    fn memory_file(&self, _volume: Uid, _snapshot: &Name) -> Result<PathBuf, StorageError> {
        Err(no_directory())
    }

    /// The memory with which the VM goes on when it is started. `disks`: all that the guest writes to. It is returned only once,
    /// and only if they still have the content that belongs to it: otherwise the guest would destroy its file systems.
    async fn take_memory(&self, _vm: Uid, _disks: &[DiskSource]) -> Result<Option<PathBuf>, StorageError> {
        Ok(None)
    }

    /// Deletes the VM's whole firmware state, and its memory. Succeeds if there is none.
    async fn delete_state(&self, vm: Uid) -> Result<(), StorageError>;
}
