//! What a daemon does before its host shuts down: it reports the shutdown to the leader, and waits until the VMs have
//! left the host according to the node's policy. The agent moves or stops them meanwhile, like at any other time.
//!
//! What must never happen here: ending a guest; delaying the shutdown without a limit.

use std::sync::Arc;
use std::time::Duration;

use pvc_model::leaving::{Leaving, OnShutdown};
use pvc_model::{Name, Revision};
use pvc_process::Cmd;
use tokio::time::{Instant, sleep, timeout};

use crate::agent::SharedView;
use crate::agent::lease::Lease;
use crate::agent::link::{CoordinatorLink, LinkError};
use crate::agent::view::NodeView;

/// How long the shutdown is delayed at most. systemd forces a reboot half an hour after it was requested.
pub const HOLD_UP: Duration = Duration::from_secs(900);
/// If no leader has been reachable for this long, the daemon stops waiting.
const LEADERLESS: Duration = Duration::from_secs(60);
const AGAIN: Duration = Duration::from_secs(1);
/// The other coordinators need the quorum to get their orders, and the client to see the end of the task.
pub const POWER_OFF_DELAY: Duration = Duration::from_secs(3);
const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(60);

/// What `leave` depends on.
pub struct Deps {
    pub me: Name,
    pub link: Arc<dyn CoordinatorLink>,
    pub lease: Lease,
    pub view: SharedView,
    pub within: Duration,
}

/// The result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Left {
    /// No guest runs here, and none will be started.
    Empty,
    /// The guests end with the host, as the policy says.
    Kept,
    /// There was not enough time for all guests. The remaining ones end with the host, and are recovered when the node
    /// is fenced.
    NotInTime,
    /// No leader accepted the report, or the leader became unreachable.
    Unheard(String),
}

/// Reports the shutdown and waits. Always returns within a bounded time.
pub async fn leave(mut deps: Deps) -> Left {
    let until = Instant::now() + deps.within;
    // In a shutdown of the cluster, there may be no leader any more.
    if let Some(leaving) = order_to_power_off(&deps.view.borrow()) {
        return over(leaving).unwrap_or(Left::NotInTime);
    }
    let mut announced: Option<Revision> = None;
    let mut heard = Instant::now();
    loop {
        let view = deps.view.borrow_and_update().clone();
        let leaving = view.node.as_ref().and_then(|node| node.status.leaving.as_ref());
        // The cancellation of a shutdown of the cluster makes the cluster forget this one too.
        if announced.is_none_or(|revision| leaving.is_none() && view.revision > revision) {
            match announce(&deps, until).await {
                Ok(revision) => announced = Some(revision),
                Err(why) => return Left::Unheard(why),
            }
            heard = Instant::now();
        } else if let Some(left) = leaving.and_then(over) {
            return left;
        }
        let now = Instant::now();
        if deps.lease.is_valid() {
            heard = now;
        }
        if now - heard >= LEADERLESS {
            return Left::Unheard(format!("no leader has answered for {} s", LEADERLESS.as_secs()));
        }
        if now >= until {
            return Left::NotInTime;
        }
        if let Ok(Err(_)) = timeout(AGAIN.min(until - now), deps.view.changed()).await {
            // The agent has ended, so nothing will change. Wait for the time limit.
            sleep(AGAIN).await;
        }
    }
}

pub fn order_to_power_off(view: &NodeView) -> Option<&Leaving> {
    let leaving = view.node.as_ref()?.status.leaving.as_ref();
    leaving.filter(|leaving| leaving.power_off && leaving.session == view.session)
}

/// Powers the host off when a shutdown of the cluster orders that.
pub async fn power_off_when_ordered(mut view: SharedView, is_service: bool) {
    if view.wait_for(|view| order_to_power_off(view).is_some()).await.is_err() {
        return;
    }
    if !is_service {
        return tracing::error!(
            "the cluster shuts down, but this host stays on: systemd has not started this daemon"
        );
    }
    tracing::warn!("the cluster shuts down; powering this host off");
    sleep(POWER_OFF_DELAY).await;
    if let Err(error) =
        Cmd::new("systemctl").args(["poweroff", "--check-inhibitors=no"]).run(SYSTEMCTL_TIMEOUT).await
    {
        tracing::error!(%error, "could not power this host off");
    }
}

fn over(leaving: &Leaving) -> Option<Left> {
    match (leaving.empty, leaving.policy) {
        (true, _) => Some(Left::Empty),
        (false, OnShutdown::Keep) => Some(Left::Kept),
        (false, OnShutdown::Move | OnShutdown::Stop) => None,
    }
}

async fn announce(deps: &Deps, until: Instant) -> Result<Revision, String> {
    let since = Instant::now();
    let within_seconds = until.saturating_duration_since(since).as_secs_f64().round() as u32;
    loop {
        let session = deps.view.borrow().session;
        let said = match session {
            0 => Err(LinkError::Unavailable("this daemon has not connected to the cluster yet".to_owned())),
            _ => deps.link.leave_node(&deps.me, session, within_seconds).await,
        };
        match said {
            Ok(revision) => return Ok(revision),
            Err(refused @ LinkError::Rejected(_)) => return Err(refused.to_string()),
            Err(error) if since.elapsed() >= LEADERLESS => return Err(error.to_string()),
            Err(error) => tracing::debug!(
                %error,
                "could not tell the leader yet that this host is shutting down"
            ),
        }
        sleep(AGAIN).await;
    }
}
