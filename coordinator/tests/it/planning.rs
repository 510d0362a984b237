//! `PlanningService`.

use pvc_coordinator::services::Planning;
use pvc_proto::v1::planning_service_server::PlanningService;
use pvc_proto::v1::vm_service_server::VmService;
use pvc_proto::v1::{self, ConnectivityReason, ConnectivityVerdict, FitOutcome, PlacementObstacle};
use tonic::Code;

use super::test_api::{TestApi, admin, refused};

#[tokio::test(start_paused = true)]
async fn placement_is_described_by_fields() {
    let api = TestApi::open().await;
    api.define("a", &[]).await;
    api.silence("hv3").await;
    let request = v1::ExplainVmRequest { name: "a".into(), consistency: 0 };
    let findings = api.vms().await.explain_vm(admin(request)).await.unwrap().into_inner().findings;
    let obstacles: Vec<_> = findings.into_iter().filter_map(|one| Some(one.reason?.obstacle())).collect();
    assert_eq!(obstacles, [PlacementObstacle::None, PlacementObstacle::None, PlacementObstacle::Unreachable]);

    let planning = Planning(api.leading().await);
    let fit = |name: &str| planning.plan_fit(admin(v1::PlanFitRequest { name: name.into(), consistency: 0 }));
    let plan = fit("a").await.unwrap().into_inner();
    assert_eq!((plan.outcome(), plan.node.as_str()), (FitOutcome::Fits, "hv1"));
    assert_eq!(refused(fit("b").await).0, Code::NotFound);
}

#[tokio::test(start_paused = true)]
async fn connectivity_is_described_by_fields() {
    let api = TestApi::open().await;
    let request = v1::CheckConnectivityRequest {
        source: "203.0.113.1".into(),
        destination: "224.0.0.1".into(),
        ..Default::default()
    };
    let reply = Planning(api.leading().await).check_connectivity(admin(request)).await.unwrap().into_inner();
    let (path, step) = (&reply.paths[0], &reply.paths[0].steps[0]);
    assert_eq!((path.verdict(), path.source_address.as_str()), (ConnectivityVerdict::Unknown, "203.0.113.1"));
    assert_eq!((step.reason(), step.address.as_str()), (ConnectivityReason::NotRoutable, "224.0.0.1"));
}
