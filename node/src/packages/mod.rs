//! This host's Debian packages: their versions, and the orders of the leader to install them or to reboot.
//!
//! ```text
//! pvcd ── keeps the order, starts a unit ─▶ pvc-packages-7.service: pvcd install-packages ─▶ apt-get ─▶ keeps the result
//!  ▲                                                                                           │
//!  └────────────────── the new pvcd reads both files ◀── the package restarts pvcd ────────────┘
//! ```
//! What must never happen here: an order is carried out twice, or after one with a higher number.

mod apt;
mod earlier;
mod install;
mod kernel;
mod orders;
mod renewal;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use pvc_model::upgrade::{DAEMON, HostPackages, LOCAL_SOURCE, LOOK_TIMEOUT, PackageOrder};
use pvc_process::{Cmd, RealRunner, Runner};
use tokio::sync::Mutex;
use tokio::time::Instant;

pub use install::carry_out;
pub use orders::OrderError;

/// The package waits until the daemon has started, so this is enough for one that works.
const STARTS_WITHIN: Duration = Duration::from_secs(5);

/// Where everything is on this host. Tests have their own places.
#[derive(Clone, Debug)]
pub struct Places {
    /// The directory with the last order and its result.
    pub state: PathBuf,
    /// The daemon's program, which also carries out orders.
    pub program: PathBuf,
    /// The directory with apt's programs. None: they are in `PATH`.
    pub tools: Option<PathBuf>,
    /// The root directory.
    pub root: PathBuf,
    /// Whether systemd has started this daemon. Then it is the host's own, and not one of a local cluster.
    pub is_service: bool,
    /// How soon the new daemon must run after its package was installed.
    pub starts_within: Duration,
    pub runner: Arc<dyn Runner>,
}

impl Places {
    /// The places of this host. `state`: the directory for the last order.
    pub fn of_host(state: PathBuf) -> Self {
        Places {
            state,
            program: crate::daemon::system::own_program(),
            tools: None,
            root: "/".into(),
            // systemd sets it for each service.
            is_service: crate::daemon::system::is_service(),
            starts_within: STARTS_WITHIN,
            runner: Arc::new(RealRunner),
        }
    }

    fn tool(&self, name: &str) -> Cmd {
        match &self.tools {
            Some(directory) => Cmd::new(directory.join(name)),
            None => Cmd::new(name),
        }
    }

    fn path(&self, path: &str) -> PathBuf {
        self.root.join(path.trim_start_matches('/'))
    }
}

/// Clones share the state.
#[derive(Clone)]
pub struct Packages(Arc<Shared>);

struct Shared {
    places: Places,
    /// Held while an order is accepted, so that each one is accepted once.
    accepting: Mutex<()>,
    /// When the package lists were last loaded, and why that failed.
    refreshed: Mutex<Option<(Instant, String)>>,
}

impl Packages {
    pub fn new(places: Places) -> Self {
        Packages(Arc::new(Shared { places, accepting: Mutex::default(), refreshed: Mutex::default() }))
    }

    /// What the leader gets to know. `refresh`: look for updates first.
    pub async fn look(&self, refresh: bool) -> HostPackages {
        let requested = Instant::now();
        let deadline = requested + LOOK_TIMEOUT;
        let places = &self.0.places;
        let mut host = HostPackages {
            reboot_due: kernel::reboot_due(places),
            old_daemon: is_replaced(Path::new("/proc/self/exe")),
            boot: orders::boot(places),
            can_build: renewal::can_build(places),
            ..HostPackages::default()
        };
        {
            let _accepting = self.0.accepting.lock().await;
            host.order = orders::last(places).await;
        }
        if !places.is_service || !places.path("run/systemd/system").exists() {
            host.problem =
                "its pvcd was not started by systemd, so packages can't be installed while it restarts"
                    .into();
            return host;
        }
        match apt::installed(places).await {
            Ok(installed) => host.installed = installed,
            Err(error) => host.problem = error.to_string(),
        }
        if host.problem.is_empty() && !host.installed.contains_key(DAEMON) {
            host.problem = "its pvcd was not installed from a Debian package".to_owned();
        }
        if refresh && host.problem.is_empty() {
            host.stale = self.refresh(requested).await;
            let found = async {
                host.offered = apt::offered(places, &host.installed, deadline).await?;
                host.updates = apt::updates(places, &host.installed, deadline).await?;
                Ok::<(), apt::AptError>(())
            };
            if let Err(error) = found.await {
                host.problem = error.to_string();
            }
        }
        host
    }

    /// Removes the local apt source if it offers this version. Otherwise the next `apt-get upgrade` would install it again.
    pub async fn withdraw(&self, version: &str) {
        let places = &self.0.places;
        if !places.is_service || !apt::has_local_copy(places, version).await {
            return;
        }
        match tokio::fs::remove_file(places.path(LOCAL_SOURCE)).await {
            Ok(()) => {
                tracing::info!(version, "removed the local apt source, because its version is rolled back")
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => tracing::warn!(%error, "could not remove {LOCAL_SOURCE}"),
        }
    }

    /// Loads the package lists, unless a load has ended since the request. Returns why that failed; the old lists are used then.
    async fn refresh(&self, requested: Instant) -> String {
        let mut refreshed = self.0.refreshed.lock().await;
        if let Some((at, failed)) = &*refreshed
            && *at > requested
        {
            return failed.clone();
        }
        let failed = match apt::refresh(&self.0.places).await {
            Ok(()) => String::new(),
            Err(error) => format!("its package lists may be old: {error}"),
        };
        *refreshed = Some((Instant::now(), failed.clone()));
        failed
    }

    /// Accepts an order and begins to carry it out.
    pub async fn order(&self, order: &PackageOrder) -> Result<(), OrderError> {
        let _accepting = self.0.accepting.lock().await;
        orders::accept(&self.0.places, order).await
    }
}

/// Whether the file of the running program was replaced or removed.
fn is_replaced(program: &Path) -> bool {
    std::fs::read_link(program).is_ok_and(|path| path.to_string_lossy().ends_with(" (deleted)"))
}
