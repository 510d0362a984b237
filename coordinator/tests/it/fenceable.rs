//! The status and the plan for failures consider whether a node can be fenced.

use pvc_coordinator::services::Usages;
use pvc_model::Command;
use pvc_proto::v1::cluster_service_server::ClusterService;
use pvc_proto::v1::usage_service_server::UsageService;
use pvc_proto::v1::{self, FenceBlocker};

use super::test_api::{TestApi, admin};

#[tokio::test(start_paused = true)]
async fn the_vms_of_a_node_that_cannot_be_fenced_would_wait() {
    let api = TestApi::open().await;
    let status = async || {
        api.info().await.get_cluster_status(admin(v1::GetClusterStatusRequest {})).await.unwrap().into_inner()
    };
    let of_hv1 = async || {
        let plan = Usages(api.leading().await).plan_failures(admin(v1::PlanFailuresRequest {})).await;
        let failure = plan.unwrap().into_inner().nodes.remove(0);
        (failure.blocker(), failure.waiting.len())
    };
    assert!(status().await.healthy, "no VM depends on a fence");
    api.define("a", &[]).await;
    api.run("a", "hv1").await;
    assert_eq!(of_hv1().await, (FenceBlocker::NoBmc, 1));
    let status = status().await;
    assert!(!status.healthy && status.problems[0].contains("pvc node bmc set hv1"), "{:?}", status.problems);

    api.leading().await.core.submit(Command::Disarm { reason: String::new() }, "test", None).await.unwrap();
    assert_eq!(of_hv1().await, (FenceBlocker::Disarmed, 1));
    api.silence("hv3").await;
    assert_eq!(of_hv1().await, (FenceBlocker::Quorum, 1));
}
