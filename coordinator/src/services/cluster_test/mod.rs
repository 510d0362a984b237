//! `ClusterTestService`. The leader's work for its task is in [`controller`], and that of each step in the file of its name.

mod bmcs;
mod controller;
mod disks;
mod guest;
mod hosts;
mod links;
mod network;
mod run;
mod vms;

use pvc_model::cluster_test::{Step, rules};
use pvc_model::command::{ClusterTestCommand, test_scope};
use pvc_model::{Command, World};
use pvc_proto::convert::{self, FieldPath, wire_test_result};
use pvc_proto::v1;
use pvc_proto::v1::cluster_test_service_server::ClusterTestService;
use tonic::{Request, Response};

pub(super) use bmcs::read as read_bmc;
pub(super) use controller::ClusterTestRuns;

use super::objects::Reply;
use super::shared::{Shared, optional_name, refuse};

pub struct ClusterTests(pub Shared);

#[tonic::async_trait]
impl ClusterTestService for ClusterTests {
    async fn plan_cluster_test(
        &self,
        request: Request<v1::PlanClusterTestRequest>,
    ) -> Reply<v1::ClusterTestPlan> {
        let world = self.0.core.world();
        let requested =
            convert::test_scope(&FieldPath::new("request").field("scope"), request.get_ref().scope.as_ref());
        let scope = requested.and_then(|scope| test_scope(&world, &scope)).map_err(refuse)?;
        let planned = |step: &Step| v1::PlannedTestStep {
            step: v1::TestStep::from(*step).into(),
            description: step.description().to_owned(),
            seconds: step.seconds(&world) * scope.nodes.len() as u32,
            empties_nodes: step.empties_nodes(),
        };
        Ok(Response::new(v1::ClusterTestPlan {
            steps: scope.steps.iter().map(planned).collect(),
            nodes: scope.nodes.iter().map(ToString::to_string).collect(),
        }))
    }

    async fn test_cluster(&self, request: Request<v1::TestClusterRequest>) -> Reply<v1::Task> {
        let command = |request: v1::TestClusterRequest| {
            let scope =
                convert::test_scope(&FieldPath::new("request").field("scope"), request.scope.as_ref());
            Ok(Command::ClusterTest(ClusterTestCommand::Begin(scope.map_err(refuse)?)))
        };
        self.0.start(request, command).await
    }

    async fn get_cluster_test_report(
        &self,
        request: Request<v1::GetClusterTestReportRequest>,
    ) -> Reply<v1::ClusterTestReport> {
        let request = request.into_inner();
        let task = optional_name("task", "task", &request.task)?;
        Ok(Response::new(report(&self.0.world(request.consistency).await?, task.as_ref())))
    }
}

fn report(world: &World, task: Option<&pvc_model::Name>) -> v1::ClusterTestReport {
    let mut results = Vec::new();
    for (name, node) in &world.nodes {
        let own = node
            .status
            .test_results
            .iter()
            .filter(|(_, result)| task.is_none_or(|task| result.task == *task));
        results.extend(own.map(|(step, result)| v1::NodeTestResult {
            node: name.to_string(),
            result: Some(wire_test_result(*step, result)),
        }));
    }
    results.sort_by_key(|of_node| of_node.result.as_ref().map(|result| result.step));
    let advice = rules::fence_delay(world);
    v1::ClusterTestReport {
        results,
        recommended_fence_delay_seconds: advice.as_ref().map_or(0, |advice| advice.seconds),
        fence_delay_advice: advice.map(|advice| advice.reason).unwrap_or_default(),
    }
}
