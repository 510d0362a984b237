//! `pvc-local down`: removes all parts of a cluster, whatever state it is in, with or without a state file.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use pvc_bootstrap::tool::{self, ToolError};
use pvc_host::durable_file::FileError;

use crate::bmc::{self, BmcError};
use crate::connection::{self, LocalConnectionError};
use crate::lock::Lock;
use crate::mountpoints;
use crate::names::{ClusterName, HostName};
use crate::power::{self, PowerError};
use crate::processes::{self, Process};
use crate::state::{ClusterDir, DEFAULT_ROOT, StateError};
use crate::{router, web, wiring};

const DIE_LIMIT: Duration = Duration::from_secs(20);

/// Why a cluster could not be removed.
#[derive(Debug, thiserror::Error)]
pub enum DownError {
    #[error(transparent)]
    Power(#[from] PowerError),
    #[error("{count} processes in the cluster's namespaces survived SIGKILL, the first is {first}")]
    Undead { count: usize, first: String },
    #[error(transparent)]
    Bmc(#[from] BmcError),
    #[error(transparent)]
    State(#[from] StateError),
    #[error(transparent)]
    Tool(#[from] ToolError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(
        "everything was removed except its connection; run the same command again when the cause is repaired"
    )]
    Connection(#[from] LocalConnectionError),
}

/// What `down` has removed.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Removed {
    pub hosts: usize,
    pub namespaces: usize,
    /// Files from which a connection to the cluster was removed.
    pub connections: Vec<PathBuf>,
}

/// Removes the cluster. All parts are found by the cluster's name. Can be repeated at any time.
pub async fn down(dir: &ClusterDir) -> Result<Removed, DownError> {
    let lock = dir.lock().await?;
    let cluster = dir.name();
    let mut removed = Removed::default();
    web::stop(dir).await;
    // Stop the BMCs first, so that they cannot switch a host on again.
    bmc::kill_all(dir).await?;
    for (host, init) in processes::inits(cluster) {
        wiring::silence(cluster, host).await?;
        power::end(host, &init).await?;
        removed.hosts += 1;
    }
    let machine = Lock::machine().await?;
    for namespace in own_namespaces(cluster) {
        end_guests_of(&namespace).await?;
        removed.namespaces += 1;
        if let Some(host) = host_of(cluster, &namespace) {
            wiring::unplug(cluster, host).await?;
        }
    }
    wiring::unplug_router(cluster).await?;
    router::remove_folder(cluster)?;
    wiring::remove_hub(cluster).await?;
    mountpoints::release()?;
    drop(machine);
    removed.connections = connection::remove(dir)?;
    remove_state(dir)?;
    drop(lock);
    Ok(removed)
}

fn own_namespaces(cluster: &ClusterName) -> Vec<String> {
    let mut own: Vec<String> = wiring::namespaces()
        .into_iter()
        .filter(|namespace| namespace.starts_with(&cluster.prefix()))
        .collect();
    own.sort();
    own
}

fn host_of(cluster: &ClusterName, namespace: &str) -> Option<HostName> {
    namespace.strip_prefix(&cluster.prefix())?.parse().ok()
}

/// Kills processes that were started in a namespace from outside, such as a ping in the hub.
async fn end_guests_of(namespace: &str) -> Result<(), DownError> {
    // If the creation of a namespace was interrupted, only an empty file exists, which `ip` refuses.
    let Ok(text) = tool::ip(&["netns", "pids", namespace]).await else {
        return Ok(());
    };
    let guests: Vec<Process> = text
        .split_ascii_whitespace()
        .filter_map(|pid| Process::read(pid.parse().ok()?))
        .filter(|guest| u32::try_from(guest.pid) != Ok(std::process::id()))
        .collect();
    for guest in &guests {
        guest.signal(libc::SIGKILL);
    }
    let left = processes::wait_gone(guests, DIE_LIMIT).await;
    match left.first() {
        None => Ok(()),
        Some(first) => {
            Err(DownError::Undead { count: left.len(), first: format!("{} (pid {})", first.name, first.pid) })
        }
    }
}

fn remove_state(dir: &ClusterDir) -> Result<(), FileError> {
    let path = dir.path();
    fs::remove_dir_all(&path).map_err(|source| FileError::new("remove", &path, source))?;
    // Remove the default folder if no other cluster uses it. Keep a folder that the user has chosen.
    if dir.root() == std::path::Path::new(DEFAULT_ROOT) {
        let _ = fs::remove_dir(dir.root());
    }
    Ok(())
}
