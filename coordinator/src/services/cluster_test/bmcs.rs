//! The step BMCs: any coordinator may lead when a host dies, so each one must reach the BMCs of all other hosts. Nothing is switched.

use std::time::Duration;

use pvc_model::cluster_test::rules::{self, BmcReadings};
use pvc_model::cluster_test::{Findings, Step};
use pvc_model::node::NodeRole;
use pvc_model::{Name, Node};
use pvc_proto::internal::v1::{PeerBmcReadings, PeerBmcRequest};
use tokio::time::Instant;
use tonic::Status;

use super::run::{Problem, Run};
use crate::core::power::{BmcAccess, PowerError, PowerState};
use crate::services::hosts::in_time_of;
use crate::services::peer::peer;
use crate::services::shared::{Shared, name, refuse};

const READINGS: usize = 10;

pub(super) async fn ask_all(run: &Run) {
    let world = run.world();
    let mut coordinators = Vec::from_iter(world.nodes.values());
    coordinators.retain(|node| node.spec.role == NodeRole::Coordinator);
    for node in run.test.nodes_due(&world, Step::Bmcs) {
        let Some(access) = BmcAccess::of(node) else {
            run.record(&node.meta.name, Step::Bmcs, Findings::skipped("it has no BMC")).await;
            continue;
        };
        let mut found = Findings::default();
        // One after the other: a BMC has few sessions.
        for asker in &coordinators {
            let from = &asker.meta.name;
            found.add(match ask(&run.shared, asker, &access).await {
                Ok(read) => rules::bmc(&world, node, &access.bmc, from, &read),
                // No host fences itself, and none reaches a BMC that shares its port.
                Err(problem) if *from == node.meta.name && coordinators.len() > 1 => Findings {
                    notes: vec![format!("from its own host, which no fence needs: {problem}")],
                    ..Findings::default()
                },
                Err(problem) => problem.of(&format!("from {from}")),
            });
        }
        found.problems.dedup();
        found.notes.dedup();
        run.record(&node.meta.name, Step::Bmcs, found).await;
    }
}

async fn ask(shared: &Shared, asker: &Node, access: &BmcAccess) -> Result<BmcReadings, Problem> {
    if !asker.is_reachable() {
        return Err(Problem("that coordinator is unreachable".to_owned()));
    }
    let request = PeerBmcRequest { node: access.node.to_string() };
    let timeout = access.read_limit() * (READINGS as u32 + 1);
    let answer = if asker.meta.name == shared.node {
        read(shared, &request).await?
    } else {
        in_time_of(timeout, &asker.meta.name, peer(shared, asker)?.read_bmc(request)).await?
    };
    let PeerBmcReadings { problem, identity, reads_on, median_ms } = answer;
    if !problem.is_empty() {
        return Err(Problem(problem));
    }
    Ok(BmcReadings { identity, reads_on, median: Duration::from_millis(median_ms) })
}

/// This coordinator's part.
pub(in crate::services) async fn read(
    shared: &Shared,
    request: &PeerBmcRequest,
) -> Result<PeerBmcReadings, Status> {
    let node: Name = name("node", "node", &request.node)?;
    let access = BmcAccess::of(shared.core.world().node(&node).map_err(refuse)?);
    let failed = |problem: String| PeerBmcReadings { problem, ..PeerBmcReadings::default() };
    let Some(access) = access else { return Ok(failed("its BMC was removed".to_owned())) };
    Ok(readings(shared, &access).await.unwrap_or_else(|error| failed(error.to_string())))
}

/// Ends at the first failure, because a BMC locks a user whose password is wrong too often.
async fn readings(shared: &Shared, access: &BmcAccess) -> Result<PeerBmcReadings, PowerError> {
    let power = shared.core.power();
    let identity = power.inspect(access).await?.identity;
    let mut reads_on = true;
    let mut times = Vec::new();
    for _ in 0..READINGS {
        let began = Instant::now();
        reads_on &= power.status(access).await? == PowerState::On;
        times.push(began.elapsed());
    }
    times.sort();
    Ok(PeerBmcReadings {
        problem: String::new(),
        identity,
        reads_on,
        median_ms: times[READINGS / 2].as_millis() as u64,
    })
}
