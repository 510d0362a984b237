//! Finds a BMC that reads "off" for a host that runs, before a fence believes it.

use std::time::Duration;

use super::super::coordinator::Coordinator;
use super::{BmcAccess, PowerState};

/// A node sends at least two heartbeats in this time.
const LISTENING_TIME: Duration = Duration::from_millis(1500);

/// `reading`: what the BMC has just answered. It is asked once more, because the host may have been powered on since.
pub async fn is_contradicted(leader: &Coordinator, access: &BmcAccess, reading: PowerState) -> bool {
    reading == PowerState::Off
        && goes_on(leader, access).await
        && reads_off(leader, access).await
        && goes_on(leader, access).await
}

async fn reads_off(leader: &Coordinator, access: &BmcAccess) -> bool {
    let enrolled = &access.bmc.identity;
    let found = leader.inspect_bmc(access).await;
    found.is_ok_and(|found| {
        found.power == PowerState::Off && (enrolled.is_empty() || found.identity == *enrolled)
    })
}

/// Whether the node's heartbeats come now, and still after those in flight have arrived.
async fn goes_on(leader: &Coordinator, access: &BmcAccess) -> bool {
    let is_heard = || leader.heartbeats().heard_ago(&access.node).is_some_and(|ago| ago <= LISTENING_TIME);
    if !is_heard() {
        return false;
    }
    tokio::time::sleep(leader.grace() + LISTENING_TIME).await;
    is_heard()
}
