//! Takes a port of a bond down and up again.
//!
//! What must never happen here: a bond loses its last link; a port stays down; a bond stays on a port that does not work.

use std::time::Duration;

use pvc_model::network::host::HostPlan;
use pvc_process::{Cmd, CmdError};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use crate::Site;
use crate::probe::links::{self, ActivePort, Links};

const DOWN_FOR: Duration = Duration::from_secs(10);
const LINK_TIMEOUT: Duration = Duration::from_secs(60);
/// A switch may drop packets only once the bond uses the port again.
const WATCH_FOR: Duration = Duration::from_secs(10);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A new leader may ask for one port while another is down.
static ONE_AT_A_TIME: Mutex<()> = Mutex::const_new(());

#[derive(Debug, thiserror::Error)]
pub enum FlapError {
    #[error("{0} is not in a bond whose ports all have a link, so it stays up")]
    NotRedundant(String),
    #[error("{0} has no link {seconds} s after it was brought up", seconds = LINK_TIMEOUT.as_secs())]
    StaysDown(String),
    #[error(transparent)]
    Command(#[from] CmdError),
}

/// The ports of the bonds that the cluster uses, and that have more than one.
pub async fn ports(site: &Site, plan: &HostPlan) -> Vec<String> {
    Links::of_host().bond_ports(&links::in_use(site, plan).await)
}

/// Those of them that carry the cluster network.
pub fn cluster_ports(site: &Site) -> Vec<String> {
    Links::of_host().bond_ports(&[site.cluster_device.clone()].into())
}

/// This daemon may die meanwhile, so systemd runs `ip` too.
async fn ip_later(after: Duration, words: &[&str]) -> Result<(), CmdError> {
    let timer = Cmd::new("systemd-run").args(["--collect", "--timer-property=AccuracySec=1s"]);
    timer
        .arg(format!("--on-active={}", after.as_secs()))
        .arg("ip")
        .args(words)
        .run(COMMAND_TIMEOUT)
        .await
        .map(drop)
}

/// Do not drop the future: the port would stay down until the timer brings it up.
pub async fn flap(port: &str) -> Result<(), FlapError> {
    let _alone = ONE_AT_A_TIME.lock().await;
    let links = Links::of_host();
    if !links.is_redundant(port) {
        return Err(FlapError::NotRedundant(port.to_owned()));
    }
    let set = |state| ["link", "set", "dev", port, state];
    let active = links.active_beside(port).filter(|active| active.port == port);
    let select = active
        .as_ref()
        .map(|ActivePort { bond, port }| ["link", "set", "dev", bond, "type", "bond", "active_slave", port]);
    ip_later(DOWN_FOR * 2, &set("up")).await?;
    if let Some(select) = &select {
        ip_later(DOWN_FOR * 2 + LINK_TIMEOUT, select).await?;
    }
    Cmd::new("ip").args(set("down")).run(COMMAND_TIMEOUT).await?;
    sleep(DOWN_FOR).await;
    Cmd::new("ip").args(set("up")).run(COMMAND_TIMEOUT).await?;
    let deadline = Instant::now() + LINK_TIMEOUT;
    while !links.is_redundant(port) {
        if Instant::now() > deadline {
            return Err(FlapError::StaysDown(port.to_owned()));
        }
        sleep(POLL_INTERVAL).await;
    }
    if let Some(select) = select {
        Cmd::new("ip").args(select).run(COMMAND_TIMEOUT).await?;
    }
    sleep(WATCH_FOR).await;
    Ok(())
}
