//! What the daemon gives its agent.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use pvc_host::daemon_config::STARTS_AT_ONCE;
use pvc_model::node::NetworkHealth;
use pvc_model::{Meta, Name, Uid, Vm};
use tokio::sync::watch;

use super::heartbeat::{HeartbeatRunner, LoadSource};
use super::incarnation::Incarnation;
use super::lease::Lease;
use super::link::CoordinatorLink;
use super::{firmware, seeds};
use crate::ceph;
use crate::enrollment::StoredImage;
use crate::hypervisor::{Hypervisor, VirtType};
use crate::images::Uploads;
use crate::storage::pools::PoolSet;

/// The console log of a VM that is not on this node is deleted this long after its last line. Until then it may explain a failure.
const CONSOLE_LOG_RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);

/// What the agent depends on.
pub struct Deps {
    pub me: Name,
    pub link: Arc<dyn CoordinatorLink>,
    pub hypervisor: Arc<dyn Hypervisor>,
    pub pools: PoolSet,
    pub load: Arc<dyn LoadSource>,
    pub beat: Arc<dyn HeartbeatRunner>,
    pub lease: Lease,
    /// The cluster's incarnation. Coordinators of a lower one are ignored.
    pub incarnation: Incarnation,
    pub settings: Settings,
    /// Announces that the file for a volume has arrived.
    pub uploads: Arc<Uploads>,
    /// The health of this host's part of the client networks.
    pub network_health: watch::Receiver<NetworkHealth>,
    /// The host's own addresses. None: not known yet.
    pub addresses: watch::Receiver<Option<Vec<IpAddr>>>,
    /// Creates the request IDs of reports.
    pub request_id: Arc<dyn Fn() -> String + Send + Sync>,
}

#[derive(Clone, Debug)]
pub struct Settings {
    pub virt_type: VirtType,
    /// The directory for the guests' serial logs: `<dir>/<uid>.log`.
    pub console_dir: PathBuf,
    /// The directory for the guests' seed disks: `<dir>/<uid>.iso`. It is the same on all hosts.
    pub seeds_dir: PathBuf,
    /// How many guests are started at the same time. Those of the highest priority come first.
    pub starts_at_once: usize,
    /// The IP address at which the hypervisors of other hosts reach this one's.
    pub migration_address: String,
    pub version: String,
    pub kernel: String,
    pub boot_id: String,
    /// The UUID that the mainboard reports. Empty: it reports none.
    pub system_uuid: String,
    /// This host's addresses on networks other than the cluster's.
    pub networks: BTreeMap<Name, IpAddr>,
    /// The directories of its storage pools.
    pub pool_directories: BTreeMap<Name, String>,
    /// None: this host is no coordinator.
    pub new_host_image: Option<StoredImage>,
    pub firmware: firmware::Places,
    /// None: this host is simulated.
    pub ceph: Option<ceph::Places>,
    /// None: the default.
    pub reserved_memory_mib: Option<u64>,
    pub image_proxy: Option<String>,
}

impl Settings {
    /// The settings of a simulated host.
    pub fn simulated(migration_address: impl Into<String>) -> Self {
        Settings {
            virt_type: VirtType::Qemu,
            console_dir: "/console".into(),
            seeds_dir: "/simulated/seeds".into(),
            starts_at_once: STARTS_AT_ONCE,
            migration_address: migration_address.into(),
            version: "simulated".to_owned(),
            kernel: "simulated".to_owned(),
            boot_id: String::new(),
            system_uuid: String::new(),
            networks: BTreeMap::new(),
            pool_directories: BTreeMap::new(),
            new_host_image: None,
            ceph: None,
            reserved_memory_mib: None,
            image_proxy: None,
            firmware: firmware::Places {
                tpms: "/simulated/swtpm".into(),
                variables: "/simulated/nvram".into(),
            },
        }
    }

    pub fn console_log(&self, vm: Uid) -> PathBuf {
        self.console_dir.join(format!("{vm}.log"))
    }

    /// A restored VM keeps its uid. What an earlier VM has logged under it must not pass the checks of this one's boot.
    pub(super) fn remove_earlier_console_log(&self, vm: &Meta) {
        let log = self.console_log(vm.uid);
        let created = UNIX_EPOCH + Duration::from_millis(vm.created.0);
        if log.metadata().and_then(|file| file.modified()).is_ok_and(|written| written < created) {
            drop(std::fs::remove_file(log));
        }
    }

    /// Includes the older parts, which libvirt names `<uid>.log.0` and so on.
    pub(super) fn remove_old_console_logs(&self, is_known: impl Fn(Uid) -> bool) {
        let Ok(entries) = std::fs::read_dir(&self.console_dir) else { return };
        for entry in entries.flatten() {
            let name = entry.file_name();
            let vm = name.to_str().and_then(|name| name.split_once(".log")?.0.parse::<Uid>().ok());
            let age = entry.metadata().ok().and_then(|file| file.modified().ok()?.elapsed().ok());
            if vm.is_some_and(|vm| !is_known(vm)) && age.is_some_and(|age| age > CONSOLE_LOG_RETENTION) {
                drop(std::fs::remove_file(entry.path()));
            }
        }
    }

    /// The VM's seed disk, if it has one.
    pub fn seed(&self, vm: &Vm) -> Option<PathBuf> {
        vm.spec.cloud_init.is_some().then(|| seeds::path(&self.seeds_dir, vm.uid()))
    }
}

#[cfg(test)]
mod tests {
    use pvc_model::Timestamp;

    use super::*;

    #[test]
    fn only_the_console_log_of_an_earlier_vm_with_the_uid_is_removed() {
        let folder = tempfile::tempdir().unwrap();
        let settings = Settings { console_dir: folder.path().to_owned(), ..Settings::simulated("") };
        let uid = Uid::from_random(1);
        let log = settings.console_log(uid);
        std::fs::File::create(&log).unwrap().set_modified(UNIX_EPOCH + Duration::from_secs(20)).unwrap();
        let stays = |created: Timestamp| {
            let vm = Meta { name: "web".parse().unwrap(), uid, revision: 1, created, updated: created };
            settings.remove_earlier_console_log(&vm);
            log.exists()
        };
        assert!(stays(Timestamp(10_000)));
        assert!(!stays(Timestamp(30_000)));
    }
}
