//! This host's part of the client networks. A plan is made from the node's view, the parts of `pvc-network` apply it,
//! and their problems are reported to the leader.
//!
//! It is separate from the agent, so that a slow hypervisor never delays the moment when gateways must move. When the
//! daemon stops, everything stays as it is: guests' traffic does not need the daemon.
//!
//! What must never happen here: changing the host before there is a view of the cluster; giving out addresses based on
//! a view that the lease does not cover.

mod inspector;
mod leases;
mod plan;
mod probes;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use pvc_model::Name;
use pvc_model::network::host::{GatewayRole, HostPlan};
use pvc_model::node::NetworkHealth;
use pvc_network::reconcile::Health;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until};

use crate::agent::SharedView;
use crate::agent::lease::Lease;
pub use inspector::NetworkInspector;
pub use leases::LeaseReporter;
use plan::KnownNics;
pub use plan::host_plan;
pub use probes::Probes;

const OBSTACLES_INTERVAL: Duration = Duration::from_secs(30);
/// Minimum time between two reports of problems or repairs, so that a part that keeps failing and recovering does not
/// fill the log.
const TELL_EVERY: Duration = Duration::from_secs(2);

/// In a hand-over the old primary keeps the gateways for this long after it has heard of the new one. So guests'
/// packets always reach one of the two. The new primary announces itself again after this time.
const OVERLAP: Duration = Duration::from_millis(400);

/// The input of the plan.
pub struct Deps {
    pub me: Name,
    /// The cluster's ID as a number.
    pub cluster: u128,
    pub lease: Lease,
    pub view: SharedView,
    /// The daemon stops, so this host must give up the outside addresses.
    pub stopping: watch::Receiver<bool>,
}

/// The newest plan. None before the node has got its first view.
pub type SharedPlan = watch::Receiver<Option<Arc<HostPlan>>>;

/// Makes a new plan whenever something relevant changes, as long as the future runs.
pub fn planner(deps: Deps) -> (SharedPlan, impl Future<Output = ()>) {
    let (plans, plan) = watch::channel(None);
    (plan, make_plans(deps, plans))
}

async fn make_plans(mut deps: Deps, plans: watch::Sender<Option<Arc<HostPlan>>>) {
    let mut was = GatewayRole::default();
    let mut leaving: Option<Instant> = None;
    let mut nics = KnownNics::default();
    loop {
        let view = deps.view.borrow_and_update().clone();
        let until = deps.lease.covered_until(view.revision);
        if view.node.is_some() {
            let blocked_nics = nics.follow(&deps.me, &view);
            let mut plan = host_plan(&deps.me, deps.cluster, &view, until.is_some(), blocked_nics);
            plan.holds_outside &= !*deps.stopping.borrow_and_update();
            // A primary that was replaced because its lease had expired is cut off already, and gives up the gateways
            // at once.
            let handed_over = was == GatewayRole::Primary
                && plan.gateway_role == GatewayRole::Standby
                && deps.lease.is_valid();
            leaving = if handed_over { Some(Instant::now() + OVERLAP) } else { leaving };
            leaving =
                leaving.filter(|until| plan.gateway_role == GatewayRole::Standby && Instant::now() < *until);
            was = plan.gateway_role;
            if leaving.is_some() {
                plan.gateway_role = GatewayRole::Leaving;
            }
            plans.send_if_modified(|known| {
                // The revision rises with every change in the cluster. A new revision alone is no new plan.
                let changed = !known.as_deref().is_some_and(|known| same(known, &plan));
                if changed {
                    *known = Some(Arc::new(plan));
                }
                changed
            });
        }
        // The gateway role also changes when the lease expires or becomes valid again, although the view stays the same.
        let look = until.unwrap_or_else(|| Instant::now() + Duration::from_millis(250));
        let look = leaving.map_or(look, |leaving| leaving.min(look));
        tokio::select! {
            changed = deps.view.changed() => {
                if changed.is_err() {
                    return;
                }
            }
            Ok(()) = deps.stopping.changed() => {}
            () = sleep_until(look) => {}
        }
    }
}

fn same(known: &HostPlan, new: &HostPlan) -> bool {
    let HostPlan {
        revision: _,
        cluster,
        epoch,
        floating,
        holds_outside,
        gateway_role,
        fabric,
        coordinators,
        api,
        hypervisors,
        host_addresses,
        networks,
        leases,
        fixed_addresses,
        ports,
        blocked_nics,
    } = known;
    (cluster, epoch, gateway_role) == (&new.cluster, &new.epoch, &new.gateway_role)
        && (floating, holds_outside, api) == (&new.floating, &new.holds_outside, &new.api)
        && (fabric, coordinators, hypervisors) == (&new.fabric, &new.coordinators, &new.hypervisors)
        && *host_addresses == new.host_addresses
        && *blocked_nics == new.blocked_nics
        && *fixed_addresses == new.fixed_addresses
        && (networks, leases, ports) == (&new.networks, &new.leases, &new.ports)
}

/// Reports problems and repairs of the host's networks to the leader, at most once per [`TELL_EVERY`].
pub async fn report_health(
    mut health: watch::Receiver<Health>,
    mut obstacles: watch::Receiver<Obstacles>,
    mut probed: watch::Receiver<NetworkHealth>,
    told: watch::Sender<NetworkHealth>,
) {
    loop {
        let mut network_health =
            network_health(&health.borrow_and_update(), probed.borrow_and_update().clone());
        network_health.problems.extend(obstacles.borrow_and_update().clone());
        told.send_if_modified(|known| std::mem::replace(known, network_health.clone()) != network_health);
        tokio::time::sleep(TELL_EVERY).await;
        tokio::select! {
            changed = health.changed() => if changed.is_err() { return },
            Ok(()) = obstacles.changed() => {}
            Ok(()) = probed.changed() => {}
        }
    }
}

pub type Obstacles = BTreeMap<String, String>;

/// Looks for problems of the site at intervals.
pub async fn find_obstacles(me: Name, plan: SharedPlan, found: watch::Sender<Obstacles>) {
    loop {
        tokio::time::sleep(OBSTACLES_INTERVAL).await;
        let plan = plan.borrow().clone();
        let now = match plan {
            Some(plan) => pvc_network::obstacles::find(&me, &plan).await,
            None => Obstacles::new(),
        };
        found.send_if_modified(|known| std::mem::replace(known, now.clone()) != now);
    }
}

/// Publishes the host's own addresses. `changed`: the kernel has announced a change of devices or addresses.
pub async fn find_addresses(
    site: pvc_network::Site,
    mut plan: SharedPlan,
    floating: crate::primary::Record,
    changed: Arc<Notify>,
    found: watch::Sender<Option<Vec<IpAddr>>>,
) {
    while let Ok(Some(now)) = plan.wait_for(Option::is_some).await.map(|plan| plan.clone()) {
        // A former floating address leaves the device before it leaves the record.
        let held = floating.read().ok().flatten().map(|held| held.address.address);
        match pvc_network::own_addresses(&now, &site).await {
            Ok(mut own) => {
                own.retain(|address| Some(*address) != held);
                found.send_if_modified(|known| known.replace(own) != *known);
            }
            Err(error) => tracing::warn!(%error, "could not read this host's addresses"),
        }
        drop(now);
        drop(tokio::time::timeout(OBSTACLES_INTERVAL, changed.notified()).await);
        // Addresses that move with the primary are gone or in the plan by then.
        tokio::time::sleep(TELL_EVERY).await;
    }
}

fn network_health(health: &Health, probed: NetworkHealth) -> NetworkHealth {
    let problems = health.parts.iter().filter(|(_, part)| !part.problem.is_empty());
    NetworkHealth {
        problems: problems
            .map(|(name, part)| ((*name).to_owned(), part.problem.clone()))
            .chain(probed.problems)
            .collect(),
        repairs: health.repairs,
        last_repair: health.last_repair.clone(),
        ..probed
    }
}
