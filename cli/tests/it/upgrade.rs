//! Tests `pvc cluster upgrade`.

use pvc_proto::v1::task_service_server::TaskServiceServer;
use pvc_proto::v1::{
    Fault, ListFaultsRequest, ListFaultsResponse, Meta, PlanUpgradeRequest, UpgradeCandidate, UpgradePlan,
};
use tonic::body::Body;
use tonic::server::Grpc;
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;
use tower::service_fn;

use crate::coordinator::{OneTask, serve_with};
use crate::home::Home;
use crate::partial::{Answer, Methods, Partial};

const STOPPED: &str = "the upgrade has stopped: apt has failed on hv2";
const HELP: &str = "pvc cluster upgrade --continue, --rollback or --cancel";
const STALE: &str = "its package lists may be old: the mirror does not answer";

/// A cluster whose upgrade has stopped. It only lists its faults.
#[derive(Clone)]
struct StoppedUpgrade;

impl Methods for StoppedUpgrade {
    const SERVICE: &'static str = "pvc.v1.ClusterService";

    fn call(&mut self, request: http::Request<Body>) -> Answer {
        let list = service_fn(|_: Request<ListFaultsRequest>| {
            let fault = Fault {
                meta: Some(Meta { name: "upgrade-stopped".to_owned(), ..Meta::default() }),
                message: STOPPED.to_owned(),
                help: HELP.to_owned(),
                ..Fault::default()
            };
            let reply = ListFaultsResponse { faults: vec![fault], revision: 1 };
            std::future::ready(Ok::<_, Status>(Response::new(reply)))
        });
        Box::pin(async move {
            match request.uri().path().rsplit('/').next() {
                Some("ListFaults") => Ok(Grpc::new(ProstCodec::default()).unary(list, request).await),
                _ => Ok(Status::unimplemented("not played here").into_http()),
            }
        })
    }
}

/// A cluster whose host could not load its package lists. It only plans an upgrade.
#[derive(Clone)]
struct StaleLists;

impl Methods for StaleLists {
    const SERVICE: &'static str = "pvc.v1.ClusterService";

    fn call(&mut self, request: http::Request<Body>) -> Answer {
        let plan = service_fn(|_: Request<PlanUpgradeRequest>| {
            let node = UpgradeCandidate {
                node: "hv1".to_owned(),
                installed: "1".to_owned(),
                available: "1".to_owned(),
                problem: STALE.to_owned(),
                ..UpgradeCandidate::default()
            };
            let reply = UpgradePlan { nodes: vec![node], ..UpgradePlan::default() };
            std::future::ready(Ok::<_, Status>(Response::new(reply)))
        });
        Box::pin(async move {
            match request.uri().path().rsplit('/').next() {
                Some("PlanUpgrade") => Ok(Grpc::new(ProstCodec::default()).unary(plan, request).await),
                _ => Ok(Status::unimplemented("not played here").into_http()),
            }
        })
    }
}

#[tokio::test]
async fn old_package_lists_are_named_if_nothing_seems_due() {
    let home = Home::new();
    let tasks = TaskServiceServer::new(OneTask::default());
    let server = tonic::transport::Server::builder().add_service(tasks).add_service(Partial(StaleLists));
    home.connect(&serve_with(&home, server).await).await;

    let ran = home.pvc(&["-y", "cluster", "upgrade", "--all-packages"]).await;
    assert!(ran.out.contains("nothing to do"), "{ran:?}");
    assert!(ran.err.contains(&format!("warning: node/hv1: {STALE}")), "{ran:?}");
}

#[tokio::test]
async fn a_stopped_upgrade_keeps_its_packages() {
    let home = Home::new();
    let tasks = TaskServiceServer::new(OneTask::default());
    let server = tonic::transport::Server::builder().add_service(tasks).add_service(Partial(StoppedUpgrade));
    home.connect(&serve_with(&home, server).await).await;
    let packages = home.path("packages");
    std::fs::create_dir(&packages).unwrap();

    let ran = home.pvc(&["-y", "cluster", "upgrade", "--packages", packages.to_str().unwrap()]).await;
    assert_eq!(ran.exit, 4, "{ran:?}");
    for told in [STOPPED, "[upgrade-open]", HELP] {
        assert!(ran.err.contains(told), "{told}: {ran:?}");
    }
}

#[tokio::test]
async fn hosts_are_refused_where_no_packages_are_copied() {
    let home = Home::new();
    for action in ["--check", "--continue", "--rollback", "--cancel"] {
        let ran = home.pvc(&["cluster", "upgrade", "--hosts", "hv2", action]).await;
        assert!(ran.exit == 2 && ran.err.contains("cannot be used with"), "{action}: {ran:?}");
    }
}
