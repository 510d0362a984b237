//! Carries out an order to install packages. This runs as `pvcd install-packages`, in a systemd unit of its own.

use super::{Places, earlier};
use std::time::Duration;

use pvc_model::upgrade::{Builds, DAEMON, Versions};
use tokio::time::{Instant, sleep};

use super::apt::{self, AptError};
use super::orders::{self, Accepted, OrderError};

const ANSWERS_WITHIN: Duration = Duration::from_secs(5);
const LOOK_AGAIN: Duration = Duration::from_millis(300);
/// So many times in a row, because a daemon may end right after its start.
const SEEN_RUNNING: u32 = 4;

/// Installs what the last accepted order says, and keeps the result for the daemon.
pub async fn carry_out(places: &Places) -> Result<(), OrderError> {
    let Some(order) = orders::accepted(places)?.filter(|order| !order.reboot) else {
        tracing::info!("there is no order to install packages");
        return Ok(());
    };
    let failed = match install(places, &order).await {
        Ok(()) => String::new(),
        Err(error) => error.to_string(),
    };
    if failed.is_empty() {
        tracing::info!(order = order.number, "all packages are installed");
    } else {
        tracing::error!(order = order.number, reason = failed, "the packages could not be installed");
    }
    orders::end(places, order.number, failed)
}

async fn install(places: &Places, order: &Accepted) -> Result<(), AptError> {
    let renewed = Builds { api_vms: order.renew_api_vms, host_image: order.renew_host_image };
    if renewed.any() {
        return super::renewal::renew(places, renewed).await;
    }
    // dpkg does not wait for its lock. apt-get does, and it fails if something is left to repair.
    if let Err(error) = apt::repair(places).await {
        tracing::warn!(%error, "dpkg has not finished earlier installations");
    }
    if !order.install.is_empty() {
        tracing::info!(packages = apt::listed(&order.install), "installing");
        // Going back must not replace what it installs.
        let mut replaced = order.earlier.clone();
        replaced.retain(|package, old| {
            order
                .install
                .get(package)
                .is_some_and(|new| new != old && earlier::find(places, package, new).is_none())
        });
        earlier::keep(places, &replaced).await?;
        // apt may also fail after it has replaced the daemon.
        let installed = apt::install(places, &order.install).await;
        if order.install.contains_key(DAEMON) && !runs(places).await {
            return Err(go_back(places, order).await);
        }
        installed?;
    }
    if order.all {
        tracing::info!("installing the updates of all packages");
        apt::upgrade(places).await?;
    }
    Ok(())
}

/// Whether the daemon runs, and keeps running for a moment.
async fn runs(places: &Places) -> bool {
    let until = Instant::now() + places.starts_within;
    let mut seen = 0;
    while seen < SEEN_RUNNING {
        if Instant::now() > until {
            return false;
        }
        let asked = places.tool("systemctl").args(["is-active", "pvcd.service"]).accept_codes([0, 3, 4]);
        let answer = places.runner.run(asked, ANSWERS_WITHIN).await;
        let active = answer.is_ok_and(|output| output.stdout_text().trim() == "active");
        seen = if active { seen + 1 } else { 0 };
        sleep(LOOK_AGAIN).await;
    }
    true
}

/// Installs the packages again that worked before.
async fn go_back(places: &Places, order: &Accepted) -> AptError {
    let version = order.install.get(DAEMON).cloned().unwrap_or_default();
    tracing::error!(version, "the new daemon does not run: installing the earlier one");
    let replaced = order.earlier.iter().filter(|(package, _)| order.install.contains_key(*package));
    let earlier: Versions = replaced.map(|(package, version)| (package.clone(), version.clone())).collect();
    let back = match apt::install(places, &earlier).await {
        Ok(()) => format!("the earlier version is installed again: {}", apt::listed(&earlier)),
        Err(error) => format!("the earlier version could not be installed again: {error}"),
    };
    AptError::Failed(format!("pvcd {version} does not run on this host (journalctl -u pvcd). {back}"))
}
