//! Stands in for a host's probe of its tunnel to the primary. All simulated guests count as behind the primary's gateway.

use std::time::Duration;

use pvc_model::network::probe::Probe;
use pvc_model::node::NetworkHealth;
use pvc_node::agent::SharedView;
use tokio::sync::watch;

use crate::simulated::net::{Net, Place};

const INTERVAL: Duration = Duration::from_secs(5);
const FAILURES_MIN: u32 = 4;

/// Runs until it is dropped.
pub(super) async fn probe(net: Net, here: Place, view: SharedView, health: watch::Sender<NetworkHealth>) {
    let mut failures = 0;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let primary = view.borrow().primary.as_ref().and_then(|primary| Place::of_node(&primary.node));
        failures = if primary.is_none_or(|primary| net.joined(here, primary)) { 0 } else { failures + 1 };
        let problem = (failures >= FAILURES_MIN)
            .then(|| (Probe::Tunnel.as_str().to_owned(), "the primary's gateway does not answer".to_owned()));
        let found = NetworkHealth { problems: problem.into_iter().collect(), ..NetworkHealth::default() };
        health.send_if_modified(|known| std::mem::replace(known, found.clone()) != found);
    }
}
