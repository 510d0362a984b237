//! Users can't delay or crowd out the cluster's own commands.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use futures::{FutureExt as _, poll};
use pvc_coordinator::core::controllers::ACTOR;
use pvc_coordinator::core::{QUEUE_COMMANDS_MAX, SubmitError};
use pvc_model::Command;
use pvc_model::node::Reachability;
use tokio::task::unconstrained;

use super::cluster::{COMMAND_COST, Cluster, name};
use super::commit_pipeline::token;

#[tokio::test(start_paused = true)]
async fn a_silent_node_goes_before_a_full_queue_of_users() {
    let cluster = Cluster::three().await;
    let (_, leader) = cluster.leader().await;
    COMMAND_COST.set(Duration::from_millis(1));
    let mut users: Vec<_> = (0..QUEUE_COMMANDS_MAX)
        .map(|i| leader.submit(token(&format!("t{i}")), "admin/a", None).boxed())
        .collect();
    for user in &mut users {
        assert!(poll!(unconstrained(user)).is_pending());
    }
    let refused = leader.submit(token("more"), "admin/a", None).now_or_never();
    assert_eq!(refused.map(|result| result.err()), Some(Some(SubmitError::Busy)));

    let silent = Command::SetReachability { node: name("hv3"), reachability: Reachability::Unreachable };
    let silent = leader.submit(silent, ACTOR, None).await.expect("committed");
    assert_eq!(silent.world.nodes[&name("hv3")].status.reachability, Reachability::Unreachable);
    assert!(silent.world.tokens.len() < 5, "its batch has ended after 5 ms");
    assert!(join_all(users).await.iter().all(Result::is_ok));
    assert_eq!(leader.pipeline_stats().longest_decision_us.load(Ordering::Relaxed), 1000);
}

#[tokio::test(start_paused = true)]
async fn users_are_refused_at_once_behind_a_backlog() {
    let cluster = Cluster::three().await;
    let (id, leader) = cluster.leader().await;
    let _others: Vec<_> =
        cluster.coordinators.keys().filter(|other| **other != id).map(|other| cluster.cut(*other)).collect();
    for i in 0..100 {
        let leader = leader.clone();
        tokio::spawn(async move { leader.submit(token(&format!("t{i}")), "admin/a", None).await });
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let is_busy = |actor| {
        matches!(leader.submit(token("more"), actor, None).now_or_never(), Some(Err(SubmitError::Busy)))
    };
    assert!(!is_busy("admin/a"));
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(is_busy("admin/a") && !is_busy("node/hv2"));
}
