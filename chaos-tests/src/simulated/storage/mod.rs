//! The pools of a simulated cluster, and what their volumes contain. The storage network can be cut for single hosts.

pub mod contents;
mod driver;
pub mod guest_disks;
mod images;
mod target;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pvc_model::{Name, Uid};
use pvc_node::storage::fake::FakeStorage;
use pvc_node::storage::pools::Pools;
use pvc_node::storage::{DiskSource, RbdImage};

use self::contents::Contents;
use self::driver::HostPool;
use self::guest_disks::Copies;
use self::target::Part;
use super::net::Place;
use super::{CEPH_POOL, LOCAL_POOL, POOL, SECOND_POOL};

const POOL_BYTES: u64 = 1 << 40;
/// The ID of the simulated Ceph.
pub const FSID: u128 = 0xce;
pub const MONITOR: &str = "192.0.2.1";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Cut {
    /// Requests fail at once.
    Failing,
    Hanging,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PoolKind {
    Directory,
    Ceph,
    /// This host's directory of a local pool.
    Local(Place),
}

#[derive(Clone)]
pub struct SimPool {
    pub kind: PoolKind,
    /// Has the volumes and snapshots without their contents, and the faults.
    pub inner: FakeStorage,
}

impl SimPool {
    fn new(name: &str, kind: PoolKind) -> SimPool {
        SimPool { kind, inner: FakeStorage::new(name.parse().expect("a name"), POOL_BYTES) }
    }

    fn is_at(&self, place: Place) -> bool {
        !matches!(self.kind, PoolKind::Local(holder) if holder != place)
    }

    /// Where a guest finds a volume.
    pub fn source(&self, volume: Uid) -> DiskSource {
        match self.kind {
            PoolKind::Directory | PoolKind::Local(_) => FakeStorage::source(&self.inner.name(), volume),
            PoolKind::Ceph => DiskSource::Rbd(RbdImage {
                name: format!("{}/{volume}", self.inner.name()),
                monitors: vec![MONITOR.to_owned()],
                user: "pvc".to_owned(),
                secret: Uid::from_random(FSID),
            }),
        }
    }

    /// How long a copy of a volume takes.
    fn copy_time(&self) -> Duration {
        let mut time = Duration::ZERO;
        self.inner.faults(|faults| time = faults.copy);
        time
    }
}

/// The volume that a guest reaches there.
pub fn volume_of(source: &DiskSource) -> Option<Uid> {
    source.uuids().pop_first()
}

/// Clones share it.
#[derive(Clone)]
pub struct Storage {
    pub contents: Contents,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    pools: Vec<SimPool>,
    cuts: BTreeMap<Place, Cut>,
    /// Volumes that are being filled.
    parts: BTreeMap<Uid, Part>,
    /// The sockets of the backups that each host serves.
    served: BTreeMap<Place, BTreeSet<PathBuf>>,
    copies: Copies,
}

impl Default for Storage {
    /// Two directories that all hosts share.
    fn default() -> Storage {
        let pools = [POOL, SECOND_POOL].map(|name| SimPool::new(name, PoolKind::Directory)).into();
        Storage {
            contents: Contents::default(),
            state: Arc::new(Mutex::new(State { pools, ..State::default() })),
        }
    }
}

impl Storage {
    /// Adds a pool in Ceph, and a local one on each of these hosts.
    pub fn add_other_kinds(&self, hosts: impl Iterator<Item = Place>) {
        let pools = &mut self.state.lock().pools;
        pools.push(SimPool::new(CEPH_POOL, PoolKind::Ceph));
        pools.extend(hosts.map(|host| SimPool::new(LOCAL_POOL, PoolKind::Local(host))));
    }

    /// The default pool is the first.
    pub fn pools(&self) -> Vec<SimPool> {
        self.state.lock().pools.clone()
    }

    pub fn pools_at(&self, place: Place) -> Vec<SimPool> {
        self.state.lock().pools.iter().filter(|pool| pool.is_at(place)).cloned().collect()
    }

    /// The drivers of a host's daemon.
    pub fn drivers(&self, here: Place) -> Pools {
        let mut drivers = Pools::new();
        for pool in self.pools_at(here) {
            drivers.insert(pool.inner.name(), Arc::new(HostPool { pool, here, storage: self.clone() }));
        }
        drivers
    }

    /// The pools of the hosts' configuration.
    pub fn directories(&self) -> BTreeMap<Name, String> {
        let shared = self.pools().into_iter().filter(|pool| pool.kind == PoolKind::Directory);
        shared.map(|pool| (pool.inner.name(), format!("/fake/{}", pool.inner.name()))).collect()
    }

    pub fn cut(&self, place: Place, cut: Option<Cut>) {
        let cuts = &mut self.state.lock().cuts;
        match cut {
            Some(cut) => cuts.insert(place, cut),
            None => cuts.remove(&place),
        };
    }

    pub fn serve(&self, place: Place, socket: PathBuf) {
        self.state.lock().served.entry(place).or_default().insert(socket);
    }

    /// The servers of backups outlive the daemon, but not its host.
    pub fn power_off(&self, place: Place) {
        self.state.lock().served.remove(&place);
    }
}
