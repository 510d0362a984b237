//! A confirmation holds only for the VM or the volume that its question was about.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use pvc_proto::v1::{
    DeleteVmRequest, GetVmRequest, GetVolumeRequest, ListRulesRequest, ListRulesResponse, Meta, Task, Vm,
    Volume,
};
use tonic::body::Body;
use tonic::server::Grpc;
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;
use tower::service_fn;

use crate::coordinator::serve_with;
use crate::home::Home;
use crate::partial::{Answer, Methods, Partial};

const CONFLICT: i32 = 9;
const VMS: usize = 0;
const VOLUMES: usize = 1;
const RULES: usize = 2;

/// A service of a cluster in which another object has got the name after each read. It counts the reads.
#[derive(Clone)]
struct Replacing<const INDEX: usize>(Arc<AtomicU64>);

impl<const INDEX: usize> Methods for Replacing<INDEX> {
    const SERVICE: &'static str = ["pvc.v1.VmService", "pvc.v1.VolumeService", "pvc.v1.RuleService"][INDEX];

    fn call(&mut self, request: http::Request<Body>) -> Answer {
        let method = request.uri().path().rsplit('/').next().unwrap().to_owned();
        let revision = 1 + self.0.fetch_add(u64::from(method.starts_with("GetV")), Ordering::Relaxed);
        let meta = move || Some(Meta { uid: format!("uid-{revision}"), revision, ..Meta::default() });
        let vm = service_fn(move |_: Request<GetVmRequest>| {
            std::future::ready(Ok::<_, Status>(Response::new(Vm { meta: meta(), ..Vm::default() })))
        });
        let volume = service_fn(move |_: Request<GetVolumeRequest>| {
            std::future::ready(Ok::<_, Status>(Response::new(Volume { meta: meta(), ..Volume::default() })))
        });
        let rules = service_fn(|_: Request<ListRulesRequest>| {
            std::future::ready(Ok::<_, Status>(Response::new(ListRulesResponse::default())))
        });
        let delete = service_fn(move |request: Request<DeleteVmRequest>| {
            let is_stale = (1..revision).contains(&request.get_ref().expected_revision);
            let status = if is_stale { Status::aborted("changed") } else { Status::unimplemented("removed") };
            std::future::ready(Err::<Response<Task>, _>(status))
        });
        Box::pin(async move {
            match method.as_str() {
                "GetVm" => Ok(Grpc::new(ProstCodec::default()).unary(vm, request).await),
                "GetVolume" => Ok(Grpc::new(ProstCodec::default()).unary(volume, request).await),
                "ListRules" => Ok(Grpc::new(ProstCodec::default()).unary(rules, request).await),
                "DeleteVm" => Ok(Grpc::new(ProstCodec::default()).unary(delete, request).await),
                _ => Ok(Status::unimplemented("not played here").into_http()),
            }
        })
    }
}

#[tokio::test]
async fn a_namesake_loses_no_data_by_an_earlier_question() {
    let home = Home::new();
    let server = tonic::transport::Server::builder()
        .add_service(Partial(Replacing::<VMS>(Arc::default())))
        .add_service(Partial(Replacing::<VOLUMES>(Arc::default())))
        .add_service(Partial(Replacing::<RULES>(Arc::default())));
    home.connect(&serve_with(&home, server).await).await;
    for line in [
        "vm remove web1",
        "vm undefine web1",
        "vm snapshot rollback web1 old",
        "vm snapshot remove web1 old",
        "storage volume remove data",
        "storage volume snapshot rollback data old",
        "storage volume snapshot remove data old",
    ] {
        let ran = home.pvc_asking(&Vec::from_iter(line.split(' ')), "y").await;
        assert_eq!(ran.exit, CONFLICT, "{line}: {ran:?}");
    }
}
