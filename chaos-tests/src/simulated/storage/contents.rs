//! What volumes, snapshots and backups really contain. A number stands for all the bytes of a disk.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use pvc_model::{Name, Uid};
use pvc_node::storage::overlay::Backing;

/// Each write makes a new one, and a copy keeps it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version(u64);

impl Version {
    pub const BLANK: Version = Version(0);
    /// Half written, or not there at all.
    pub const GARBAGE: Version = Version(u64::MAX);
    /// An overlay without writes of its own.
    pub const TRANSPARENT: Version = Version(u64::MAX - 1);

    /// The first bytes of a disk with this content. The rest are zeroes.
    pub fn to_head(self) -> Vec<u8> {
        self.0.to_le_bytes().into()
    }

    pub fn of_head(head: &[u8]) -> Version {
        head.first_chunk().map_or(Version::BLANK, |bytes| Version(u64::from_le_bytes(*bytes)))
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Version::BLANK => f.write_str("zeroes"),
            Version::GARBAGE => f.write_str("garbage"),
            Version::TRANSPARENT => f.write_str("an overlay without its backup"),
            Version(number) => write!(f, "version {number}"),
        }
    }
}

/// An image in Ceph that is no volume.
#[derive(Clone, Copy)]
pub struct Image {
    pub version: Version,
    pub size_bytes: u64,
}

/// Clones share them.
#[derive(Clone, Default)]
pub struct Contents(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    last: u64,
    volumes: BTreeMap<Uid, Stored>,
    images: BTreeMap<String, Image>,
    /// By the names under which hosts serve them.
    backup_disks: BTreeMap<String, Version>,
}

#[derive(Default)]
struct Stored {
    version: Version,
    snapshots: BTreeMap<Name, Version>,
}

fn key(backing: &Backing) -> String {
    format!("{}/{}", backing.socket.display(), backing.export)
}

impl Contents {
    pub fn new_version(&self) -> Version {
        let mut state = self.0.lock();
        state.last += 1;
        Version(state.last)
    }

    /// Of the volume, or of its snapshot with this name in the pool.
    pub fn read(&self, volume: Uid, snapshot: Option<&Name>) -> Version {
        let state = self.0.lock();
        let found = state.volumes.get(&volume).and_then(|stored| match snapshot {
            None => Some(stored.version),
            Some(snapshot) => stored.snapshots.get(snapshot).copied(),
        });
        found.unwrap_or(Version::GARBAGE)
    }

    /// What a guest sees.
    pub fn read_through(&self, volume: Uid, backing: Option<&Backing>) -> Version {
        let own = self.read(volume, None);
        match backing.filter(|_| own == Version::TRANSPARENT) {
            Some(backing) => {
                self.0.lock().backup_disks.get(&key(backing)).copied().unwrap_or(Version::GARBAGE)
            }
            None => own,
        }
    }

    /// Does nothing if the volume does not exist.
    pub fn write(&self, volume: Uid, version: Version) {
        self.0.lock().volumes.entry(volume).and_modify(|stored| stored.version = version);
    }

    /// An existing volume stays as it is.
    pub fn create(&self, volume: Uid, version: Version) {
        self.0.lock().volumes.entry(volume).or_insert_with(|| Stored { version, ..Stored::default() });
    }

    pub fn delete(&self, volume: Uid) {
        self.0.lock().volumes.remove(&volume);
    }

    /// An existing snapshot stays as it is.
    pub fn create_snapshot(&self, volume: Uid, snapshot: &Name, version: Version) {
        if let Some(stored) = self.0.lock().volumes.get_mut(&volume) {
            stored.snapshots.entry(snapshot.clone()).or_insert(version);
        }
    }

    pub fn delete_snapshot(&self, volume: Uid, snapshot: &Name) {
        if let Some(stored) = self.0.lock().volumes.get_mut(&volume) {
            stored.snapshots.remove(snapshot);
        }
    }

    pub fn image(&self, name: &str) -> Option<Image> {
        self.0.lock().images.get(name).copied()
    }

    pub fn image_names(&self) -> Vec<String> {
        self.0.lock().images.keys().cloned().collect()
    }

    pub fn add_image(&self, name: &str, image: Image) {
        self.0.lock().images.insert(name.to_owned(), image);
    }

    /// Does nothing if the image does not exist.
    pub fn adopt(&self, name: &str, volume: Uid) {
        let image = self.0.lock().images.remove(name);
        if let Some(image) = image {
            self.create(volume, image.version);
        }
    }

    /// Does nothing if the volume does not exist.
    pub fn release(&self, volume: Uid, name: &str, size_bytes: u64) {
        let stored = self.0.lock().volumes.remove(&volume);
        if let Some(stored) = stored {
            self.add_image(name, Image { version: stored.version, size_bytes });
        }
    }

    /// None: its backup was removed.
    pub fn set_backup_disk(&self, disk: &Backing, version: Option<Version>) {
        let disks = &mut self.0.lock().backup_disks;
        match version {
            Some(version) => disks.insert(key(disk), version),
            None => disks.remove(&key(disk)),
        };
    }
}
