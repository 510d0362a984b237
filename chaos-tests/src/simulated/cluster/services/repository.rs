//! The backup repositories, in memory. They never rot, and keep each backup until it is removed or its copy expires.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use pvc_node::storage::overlay::{Backing, socket_of};
use pvc_proto::internal::v1::RepositoryAccess;
use pvc_proto::v1::{Backup, CreateRepositoryRequest, RepositorySpec, S3Credentials};

use crate::simulated::storage::contents::{Contents, Version};

/// The one that a cluster is founded with.
pub const REPOSITORY: &str = "vault";
/// The one that users add, and copy the first one into. It is in S3.
pub const MIRROR: &str = "mirror";
/// The plan that backs up all VMs into the first one.
pub const PLAN: &str = "nightly";

#[derive(Clone)]
pub struct Stored {
    pub repository: String,
    pub backup: Backup,
    pub files: BTreeMap<String, Vec<u8>>,
    pub disks: Vec<Version>,
    /// The ID of the backup that this is a copy of.
    pub original: Option<String>,
}

/// A backup as users see it.
pub struct Listed {
    pub repository: String,
    pub backup: Backup,
}

/// Clones share them.
#[derive(Clone, Default)]
pub struct Repositories(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    added: u32,
    /// Of all repositories, by ID.
    backups: BTreeMap<String, Stored>,
    /// S3 keeps their versions.
    expired: Vec<Stored>,
}

pub fn create_request(name: &str) -> CreateRepositoryRequest {
    let secret = || "simulated".to_owned();
    let parent = if name == MIRROR { "https://s3.invalid" } else { "/mnt" };
    CreateRepositoryRequest {
        name: name.to_owned(),
        spec: Some(RepositorySpec { location: format!("{parent}/{name}"), ..Default::default() }),
        key: secret(),
        credentials: (name == MIRROR).then(|| S3Credentials { access_key: secret(), secret_key: secret() }),
        ..Default::default()
    }
}

/// The repository at the location that a job was given.
pub fn located(access: &RepositoryAccess) -> Option<&str> {
    access.spec.as_ref()?.location.rsplit('/').next()
}

pub fn repository_id(name: &str) -> String {
    format!("{:08x}", crc32c::crc32c(name.as_bytes())).repeat(8)
}

fn backing(id: &str, disk: usize) -> Backing {
    Backing { socket: socket_of(id), export: format!("disk{disk}") }
}

impl State {
    fn insert(&mut self, contents: &Contents, stored: Stored) {
        for (disk, version) in stored.disks.iter().enumerate() {
            contents.set_backup_disk(&backing(&stored.backup.id, disk), Some(*version));
        }
        self.backups.insert(stored.backup.id.clone(), stored);
    }
}

impl Repositories {
    /// The oldest first.
    pub fn all(&self) -> Vec<Listed> {
        let listed =
            |stored: &Stored| Listed { repository: stored.repository.clone(), backup: stored.backup.clone() };
        self.0.lock().backups.values().map(listed).collect()
    }

    /// The oldest first.
    pub fn list(&self, repository: &str) -> Vec<Backup> {
        self.all()
            .into_iter()
            .filter(|listed| listed.repository == repository)
            .map(|listed| listed.backup)
            .collect()
    }

    pub fn get(&self, repository: &str, id: &str) -> Option<Stored> {
        self.0.lock().backups.get(id).filter(|stored| stored.repository == repository).cloned()
    }

    /// It may have expired.
    pub fn copy_of(&self, repository: &str, original: &str) -> Option<Stored> {
        let is_copy = |stored: &&Stored| {
            stored.repository == repository && stored.original.as_deref() == Some(original)
        };
        let state = self.0.lock();
        state.backups.values().chain(&state.expired).find(is_copy).cloned()
    }

    /// Returns its ID.
    pub fn add(&self, contents: &Contents, mut stored: Stored) -> String {
        let mut state = self.0.lock();
        state.added += 1;
        let id = format!("{:08x}", state.added).repeat(8);
        stored.backup.id.clone_from(&id);
        state.insert(contents, stored);
        id
    }

    pub fn expire(&self, contents: &Contents, repository: &str, id: &str) {
        let stored = self.get(repository, id);
        self.remove(contents, repository, id);
        self.0.lock().expired.extend(stored);
    }

    pub fn undelete(&self, contents: &Contents) {
        let mut state = self.0.lock();
        for stored in std::mem::take(&mut state.expired) {
            state.insert(contents, stored);
        }
    }

    pub fn remove(&self, contents: &Contents, repository: &str, id: &str) {
        let Some(stored) = self.get(repository, id) else { return };
        self.0.lock().backups.remove(id);
        (0..stored.disks.len()).for_each(|disk| contents.set_backup_disk(&backing(id, disk), None));
    }
}
