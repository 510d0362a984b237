//! The step hosts.

use std::collections::BTreeMap;

use futures::future::join_all;
use pvc_model::Name;
use pvc_model::cluster_test::rules::{self, Survey};
use pvc_model::cluster_test::{Findings, Step};
use pvc_proto::internal::v1::SurveyOrder;
use pvc_proto::internal::v1::host_measure_order::Order;

use super::run::{Problem, Run};

pub(super) async fn survey(run: &Run, node: &Name) -> Result<Survey, Problem> {
    Ok(run.order(node, Order::Survey(SurveyOrder {})).await?.survey.unwrap_or_default().into())
}

pub(super) async fn compare(run: &Run) {
    let nodes = run.nodes_for(Step::Hosts).await;
    let answers = join_all(Vec::from_iter(nodes.iter().map(|node| survey(run, &node.meta.name)))).await;
    let answered =
        nodes.iter().zip(&answers).filter_map(|(node, answer)| Some((node, answer.as_ref().ok()?)));
    let surveys: BTreeMap<Name, Survey> =
        answered.map(|(node, survey)| (node.meta.name.clone(), survey.clone())).collect();
    for (node, answer) in nodes.iter().zip(answers) {
        let findings =
            answer.map_or_else(Findings::from, |survey| rules::host(&run.world(), node, &survey, &surveys));
        run.record(&node.meta.name, Step::Hosts, findings).await;
    }
}
