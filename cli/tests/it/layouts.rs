//! Tests `pvc node network`, with a simulated coordinator for which only hv1 can take a layout.

use pvc_proto::v1::layout_service_server::{LayoutService, LayoutServiceServer};
use pvc_proto::v1::{
    ApplyLayoutRequest, ChangeNodeAddressesRequest, LayoutPlan, NodeLayoutPlan, PlanLayoutRequest, Task,
};
use tonic::{Request, Response, Status};

use crate::coordinator::serve_with;
use crate::home::Home;

struct Plans;

#[tonic::async_trait]
impl LayoutService for Plans {
    async fn plan_layout(&self, request: Request<PlanLayoutRequest>) -> Result<Response<LayoutPlan>, Status> {
        let plan = |node: String| {
            let problem = if node == "hv1" { "" } else { "it has no NIC eno1" };
            NodeLayoutPlan { node, problem: problem.to_owned(), ..NodeLayoutPlan::default() }
        };
        Ok(Response::new(LayoutPlan { nodes: request.into_inner().nodes.into_iter().map(plan).collect() }))
    }

    async fn apply_layout(&self, _: Request<ApplyLayoutRequest>) -> Result<Response<Task>, Status> {
        Err(Status::internal("not a dry run"))
    }

    async fn change_node_addresses(
        &self,
        _: Request<ChangeNodeAddressesRequest>,
    ) -> Result<Response<Task>, Status> {
        Err(Status::internal("not a dry run"))
    }
}

#[tokio::test]
async fn a_dry_run_fails_if_a_host_cannot_take_the_layout() {
    let home = Home::new();
    let server = tonic::transport::Server::builder().add_service(LayoutServiceServer::new(Plans));
    home.connect(&serve_with(&home, server).await).await;
    let file = home.write("site.yaml", "links:\n  - {name: eno1}\n");
    let ran = home.pvc(&["node", "network", "apply", &file, "--dry-run", "--node", "hv1"]).await;
    assert_eq!(ran.exit, 0, "{ran:?}");
    let ran = home.pvc(&["node", "network", "apply", &file, "--dry-run", "--node", "hv1,hv2"]).await;
    assert_eq!(ran.exit, 4, "{ran:?}");
    assert!(ran.out.contains("not possible: it has no NIC eno1"), "{ran:?}");
}
