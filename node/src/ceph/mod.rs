//! Ceph on this host: how to reach it, the programs that PVC runs for it, and the disks that it stores data on.
//!
//! What must never happen here: a disk that holds something becomes an OSD unless a person said so; a restart of this daemon ends
//! an OSD or a monitor.

pub mod addresses;
pub mod admin_socket;
mod adopt;
mod client;
mod control;
mod crashes;
pub mod daemons;
mod files;
mod label;
mod layers;
mod manager;
pub mod memory;
mod monitor;
mod osd;
pub mod programs;
mod rados;
mod rebuild;
mod rekey;
mod service;
mod successor;
mod tool;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use pvc_identity::Secret;
use pvc_model::{Name, Uid};

pub use adopt::Adoption;
pub use control::CephCluster;
pub use files::{CLIENT, write as write_files};
pub use label::OsdDisk;
pub use monitor::{Monitor, read_keyring};
pub use osd::{OsdError, OsdOrder, Osds};

/// How this node reaches the cluster's Ceph.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CephAccess {
    pub fsid: Uid,
    /// PVC runs it.
    pub own: bool,
    pub monitors: Vec<String>,
    /// Where this host's programs of Ceph listen. None: where they did so far.
    pub address: Option<IpAddr>,
    /// These programs restart now, if their package was upgraded.
    pub restart: Option<pvc_model::ceph_upgrade::CephPart>,
    pub user: String,
    pub key: Secret,
    /// Only on coordinators of a cluster that PVC runs.
    pub admin: Option<CephAdmin>,
    pub pools: BTreeSet<Name>,
}

/// What a coordinator needs to run a monitor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CephAdmin {
    pub key: Secret,
    pub monitor_key: Secret,
    /// This node makes the first monitor.
    pub founds: bool,
    /// The first monitor has answered.
    pub begun: bool,
}

/// Where Ceph's files are on this host.
#[derive(Clone, Debug)]
pub struct Places {
    /// Configuration, keys, and the data of monitors and OSDs.
    pub dir: PathBuf,
    /// What must not survive a reboot.
    pub run: PathBuf,
}

impl Places {
    pub fn of(data_dir: &Path, run_dir: &Path) -> Self {
        Places { dir: data_dir.join("ceph"), run: run_dir.join("ceph") }
    }

    pub fn config(&self) -> PathBuf {
        self.dir.join("ceph.conf")
    }

    fn address_file(&self) -> PathBuf {
        self.dir.join("address")
    }

    /// Where this host's programs of Ceph listen. After a power failure they start before any coordinator can say so.
    pub fn address(&self, cluster_address: IpAddr) -> IpAddr {
        files::read_address(&self.address_file()).unwrap_or(cluster_address)
    }

    pub fn keyring(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}.keyring"))
    }

    /// The data of a monitor, a manager or an OSD: "mon.hv1".
    pub fn data(&self, daemon: &str) -> PathBuf {
        self.dir.join(daemon)
    }
}

/// Clears the disks of a host whose daemon has been stopped for good. Prints a warning for each that is missing.
#[allow(clippy::print_stdout, reason = "the installer shows it")]
pub async fn destroy_osds(config_path: &Path, cluster_id: &str) -> anyhow::Result<()> {
    anyhow::ensure!(!Path::new(pvc_host::daemon_config::PATH).exists(), "this host is still a node");
    let config = crate::daemon::config::read(config_path)?;
    anyhow::ensure!(config.cluster_id == cluster_id, "this host was in another cluster");
    for id in Osds::new(Places::of(&config.data_dir, &config.guard_dir)).remove_all().await? {
        println!("warning: the disk of osd.{id} was not found on {}, so it may still hold data", config.node);
    }
    Ok(())
}
