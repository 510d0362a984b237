//! The step links. Heartbeats show only what happens to the cluster network, so the others are tested while each port is down.

use std::time::Duration;

use futures::future::{join, join_all};
use pvc_model::cluster_test::{Findings, Step, rules};
use pvc_model::command::TestWork;
use pvc_model::fence::HostLiveness;
use pvc_model::{Name, Node};
use pvc_proto::internal::v1::host_measure_order::Order;
use tokio::time::sleep;

use super::hosts::survey;
use super::network::{client_networks, peer_of};
use super::run::{Problem, Run};
use crate::core::LeaderContext as _;

const FLAP_TIMEOUT: Duration = Duration::from_secs(240);
/// The bond has changed its port by then. The port is down for 10 s.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(3);

/// A node without bonds is not emptied.
pub(super) async fn find_bonds(run: &Run, node: &Name) {
    let findings = match survey(run, node).await {
        Ok(survey) if survey.bond_ports.is_empty() => Findings::skipped("it has no bond with several ports"),
        Ok(_) => return run.insist(TestWork::HasBonds(node.clone())).await,
        Err(problem) => problem.into(),
    };
    run.record(node, Step::Links, findings).await;
}

pub(super) async fn flap_ports(run: &Run, node: &Name) {
    let mut found = Findings::default();
    if let Err(problem) = flap_each(run, node, &mut found).await {
        found.add(problem.into());
    }
    run.record(node, Step::Links, found).await;
}

/// Ends at the first port that fails.
async fn flap_each(run: &Run, name: &Name, found: &mut Findings) -> Result<(), Problem> {
    let node = run.world().node(name)?.clone();
    let survey = survey(run, name).await?;
    let answering = answering_networks(run, &node).await;
    for port in &survey.bond_ports {
        let flap = run.order_within(FLAP_TIMEOUT, name, Order::FlapPort(port.clone()));
        let ((flapped, meanwhile), silence) =
            run.with_silence(&[name], join(flap, other_networks(run, &node, &answering))).await;
        // A long silence may break the connection, and must be recorded all the more.
        let judged = rules::port(&run.world(), port, silence);
        if survey.cluster_ports.contains(port) && flapped.is_ok() || !judged.problems.is_empty() {
            found.add(judged);
        }
        flapped?;
        found
            .problems
            .extend(meanwhile.problems.iter().map(|problem| format!("while {port} was down: {problem}")));
        found.notes.extend(meanwhile.notes);
        found.notes.dedup();
        if !found.problems.is_empty() {
            break;
        }
    }
    found.notes.push(format!("host networks probed: {}", answering.join(", ")));
    Ok(())
}

async fn other_networks(run: &Run, node: &Node, before: &[String]) -> Findings {
    sleep(FAILOVER_TIMEOUT).await;
    let frames = async {
        let Some(peer) = peer_of(run, &node.meta.name) else {
            return Findings::failed("no other node is reachable");
        };
        client_networks(run, node, &peer).await.unwrap_or_else(|problem| problem.of("client networks"))
    };
    let (answering, mut found) = join(answering_networks(run, node), frames).await;
    let lost = before.iter().filter(|network| !answering.contains(network));
    found.problems.extend(lost.map(|network| format!("it does not answer in the {network} network")));
    found
}

/// The hosts' networks in which the leader reaches the node.
async fn answering_networks(run: &Run, node: &Node) -> Vec<String> {
    let answers = async |(network, address): (String, String)| {
        (run.shared.core.probe().probe(&address).await == HostLiveness::Answers).then_some(network)
    };
    join_all(Vec::from_iter(run.world().doors(node).into_iter().map(answers)))
        .await
        .into_iter()
        .flatten()
        .collect()
}
