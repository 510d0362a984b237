//! The storage pools of this node: the directories of its configuration, and the cluster's pools, which come and go.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use pvc_model::pool::PoolKind;
use pvc_model::{Name, Pool, Uid};
use tokio::sync::watch;

use super::directory::DirectoryStorage;
use super::rbd::RbdStorage;
use super::thin::ThinStorage;
use super::{StorageDriver, StorageError};
use crate::ceph::{CephAccess, Places};

const ASSIGNMENTS_TIMEOUT: Duration = Duration::from_secs(30);

/// Storage pools of this node, by name.
pub type Pools = BTreeMap<Name, Arc<dyn StorageDriver>>;

pub fn pool_named<'a>(pools: &'a Pools, name: &Name) -> Result<&'a Arc<dyn StorageDriver>, StorageError> {
    pools.get(name).ok_or_else(|| StorageError::PoolUnusable {
        pool: name.clone(),
        detail: "it is not configured on this node".to_owned(),
    })
}

/// Where this host keeps files for its pools.
#[derive(Clone)]
pub struct HostPlaces {
    pub ceph: Places,
    pub local: PathBuf,
}

/// Clones share it.
#[derive(Clone)]
pub struct PoolSet {
    configured: Arc<Pools>,
    /// None: this host is simulated, and has only the configured pools.
    places: Option<HostPlaces>,
    /// The drivers of added pools. They stay, because they remember which directory they have seen.
    added: Arc<Mutex<BTreeMap<Uid, Arc<dyn StorageDriver>>>>,
    now: Arc<RwLock<Arc<Pools>>>,
    /// Whether `now` has the cluster's pools.
    is_complete: watch::Sender<bool>,
    /// The logins of Ceph's drivers. Work keeps the one that it has begun with, and so does an open image.
    logins: Arc<Mutex<Vec<Weak<CephAccess>>>>,
}

impl PoolSet {
    pub fn new(configured: Pools, places: Option<HostPlaces>) -> Self {
        let configured = Arc::new(configured);
        let now = Arc::new(RwLock::new(configured.clone()));
        let is_complete = watch::Sender::new(places.is_none());
        PoolSet { configured, places, added: Arc::default(), now, is_complete, logins: Arc::default() }
    }

    /// All pools at this moment.
    pub fn now(&self) -> Arc<Pools> {
        self.now.read().clone()
    }

    /// For the calls of coordinators. A new daemon gets them before its first assignments, which bring the cluster's pools.
    pub async fn when_complete(&self) -> Arc<Pools> {
        let mut is_complete = self.is_complete.subscribe();
        drop(
            tokio::time::timeout(ASSIGNMENTS_TIMEOUT, is_complete.wait_for(|is_complete| *is_complete)).await,
        );
        self.now()
    }

    /// Whether anything in this daemon still works as another user of Ceph, such as a backup or a download.
    pub fn has_other_ceph_user(&self, user: &str) -> bool {
        self.logins.lock().iter().filter_map(Weak::upgrade).any(|access| access.user != user)
    }

    /// Takes over which pools the cluster has for this node.
    pub fn follow(&self, ceph: Option<&CephAccess>, added: &[Pool]) {
        let Some(places) = &self.places else { return };
        let mut pools = Pools::clone(&self.configured);
        if let Some(access) = ceph.cloned().map(Arc::new) {
            for pool in &access.pools {
                pools.insert(
                    pool.clone(),
                    Arc::new(RbdStorage::new(pool.clone(), access.clone(), &places.ceph)),
                );
            }
            let mut logins = self.logins.lock();
            logins.retain(|login| login.strong_count() > 0);
            logins.push(Arc::downgrade(&access));
        }
        let mut drivers = self.added.lock();
        drivers.retain(|uid, _| added.iter().any(|pool| pool.meta.uid == *uid));
        for pool in added {
            let driver = drivers.entry(pool.meta.uid).or_insert_with(|| driver(pool, places));
            pools.insert(pool.meta.name.clone(), driver.clone());
        }
        *self.now.write() = Arc::new(pools);
        self.is_complete.send_replace(true);
    }
}

fn driver(pool: &Pool, places: &HostPlaces) -> Arc<dyn StorageDriver> {
    let (name, path) = (pool.meta.name.clone(), &pool.spec.path);
    let own = places.local.join(pool.meta.uid.to_string());
    match pool.spec.kind {
        PoolKind::Directory => Arc::new(DirectoryStorage::new(name, path.into())),
        PoolKind::LocalDirectory => Arc::new(DirectoryStorage::local(name, path.into(), own)),
        PoolKind::LvmThin => Arc::new(ThinStorage::new(name, path, own)),
    }
}

#[cfg(test)]
mod tests {
    use pvc_identity::Secret;

    use super::*;

    fn vms() -> Name {
        "vms".parse().expect("a name")
    }

    fn pools_in(path: &std::path::Path) -> PoolSet {
        PoolSet::new(Pools::new(), Some(HostPlaces { ceph: Places::of(path, path), local: path.to_owned() }))
    }

    fn access(user: &str) -> CephAccess {
        CephAccess {
            fsid: Uid::from_random(1),
            own: true,
            monitors: Vec::new(),
            address: None,
            restart: None,
            user: user.to_owned(),
            key: Secret::new("a key"),
            admin: None,
            pools: [vms()].into(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_waits_for_the_pools_of_a_new_daemon() {
        let directory = tempfile::tempdir().expect("a directory");
        let pools = pools_in(directory.path());
        assert!(pools.when_complete().await.is_empty(), "it does not wait for ever");
        let assignments = async {
            tokio::time::sleep(Duration::from_secs(5)).await;
            pools.follow(Some(&access("pvc")), &[]);
        };
        let (found, ()) = tokio::join!(pools.when_complete(), assignments);
        assert!(found.contains_key(&vms()));
    }

    #[test]
    fn an_earlier_user_of_ceph_counts_until_its_work_has_ended() {
        let directory = tempfile::tempdir().expect("a directory");
        let pools = pools_in(directory.path());
        pools.follow(Some(&access("old")), &[]);
        let of_a_backup = pools.now()[&vms()].clone();
        pools.follow(Some(&access("new")), &[]);
        assert!(pools.has_other_ceph_user("new"));
        drop(of_a_backup);
        assert!(!pools.has_other_ceph_user("new"));
    }
}
