//! The monitor of a node that is being removed or replaced.
//!
//! What must never happen here: a node is removed while its monitor is in the quorum. `pvc-bootstrap leave` can't ask the cluster
//! after that and deletes the monitor, so the others may never have a majority again.

use std::time::Duration;

use pvc_model::node::NodeRole;
use pvc_model::{Name, Node, Rejection, World};
use serde::Deserialize;
use serde_json::json;
use tokio::time::timeout;

use super::{Ceph, CephControl};

const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Deserialize)]
struct Status {
    quorum_names: Vec<String>,
}

/// Removes the monitor of a former coordinator now, which the controller would do within seconds. Refuses if Ceph may need it.
pub(crate) async fn release_monitor(
    control: &dyn CephControl,
    world: &World,
    name: &Name,
) -> Result<(), Rejection> {
    let is_running = world.ceph().is_some_and(|ceph| ceph.is_own() && ceph.founder.is_none());
    let node = world.nodes.get(name).filter(|node| is_running && node.spec.role == NodeRole::Hypervisor);
    let Some((node, ceph)) = node.zip(Ceph::of(control, world)) else { return Ok(()) };
    let refuse = |detail: String| {
        Rejection::precondition("monitor-expendable", format!("node/{name}"), detail)
            .help("repair what `pvc storage status` shows, then try again")
    };
    let status = timeout(STATUS_TIMEOUT, ceph.ask::<Status>(json!({"prefix": "status"}))).await;
    let Ok(Ok(Status { quorum_names })) = status else {
        // A dead host stays removable, and so does one that has no part of Ceph.
        if !node.is_reachable() || node.status.facts.ceph.memory_mib == 0 {
            return Ok(());
        }
        return Err(refuse("Ceph does not answer, and may need a monitor on this host".to_owned()));
    };
    let is_in_quorum = |node: &Name| quorum_names.iter().any(|monitor| monitor == node.as_str());
    if !is_in_quorum(name) {
        // Ceph does not need it, so a failure is left to the controller.
        drop(timeout(STATUS_TIMEOUT, ceph.remove_monitor(name.as_str())).await);
        return Ok(());
    }
    let lacks_monitor =
        |other: &Node| other.spec.role == NodeRole::Coordinator && !is_in_quorum(&other.meta.name);
    if let Some(other) = world.nodes.values().find(|other| lacks_monitor(other)) {
        return Err(refuse(format!("Ceph needs its monitor until that of node {} answers", other.meta.name)));
    }
    let removed = ceph.remove_monitor(name.as_str()).await;
    removed.map_err(|error| refuse(format!("its monitor could not be removed: {error}")))
}
