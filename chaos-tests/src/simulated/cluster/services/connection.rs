//! gRPC from a coordinator to a host's daemon, over the simulated network. Each call has a connection of its own.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use async_trait::async_trait;
use futures::{StreamExt as _, TryFutureExt as _, stream};
use hyper_util::rt::TokioIo;
use prost::Message;
use pvc_coordinator::services::answers;
use pvc_coordinator::services::hosts::Hosts;
use pvc_coordinator::status;
use pvc_model::Name;
use pvc_proto::internal::v1::host_service_client::HostServiceClient;
use pvc_proto::internal::v1::{
    AdoptOsdRequest, AdoptOsdResponse, HostCeph, HostDropOsdRequest, HostMeasureOrder, HostMeasurement,
    HostOsdResponse, HostSurvey, InspectCephRequest, JobInput, JobOutput,
};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream, duplex, split};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::server::Grpc;
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;
use tower::service_fn;

use super::DaemonEnd;
use super::backup_jobs::BackupHost;
use crate::simulated::cluster::context::{CONNECTIONS_END, SimContext};
use crate::simulated::cluster::systems;
use crate::simulated::net::{Net, Place};

const BUFFER_BYTES: usize = 1 << 16;
/// Delay before a lost message is sent again, as with TCP.
const SEND_AGAIN: Duration = Duration::from_millis(300);

pub(super) struct SimHosts {
    pub sim: SimContext,
    pub here: Place,
    pub gone: CancellationToken,
}

#[async_trait]
impl Hosts for SimHosts {
    async fn host(&self, node: &Name, _: &str) -> Result<HostServiceClient<Channel>, Status> {
        let daemon = Place::of_node(node).and_then(|place| self.sim.services.daemon(place));
        let daemon =
            daemon.ok_or_else(|| status::unreachable(&format!("node/{node}"), "connection refused"))?;
        let (client, near_end) = duplex(BUFFER_BYTES);
        let (server, far_end) = duplex(BUFFER_BYTES);
        let wire = Wire { net: self.sim.net.clone(), here: self.here, daemon: daemon.clone() };
        tokio::spawn(self.gone.clone().run_until_cancelled_owned(wire.run(near_end, far_end)));
        let host = BackupHost { sim: self.sim.clone(), daemon };
        let service = service_fn(move |request| serve(host.clone(), request));
        // The connection goes on by itself when the listener has ended.
        tokio::spawn(
            Server::builder().serve_with_incoming(service, stream::iter([io::Result::Ok(server)]).boxed()),
        );
        let mut client = Some(TokioIo::new(client));
        let connect =
            move |_| std::future::ready(client.take().ok_or(io::Error::from(io::ErrorKind::ConnectionReset)));
        let channel =
            Endpoint::from_static("http://simulated").connect_with_connector_lazy(service_fn(connect));
        Ok(HostServiceClient::new(channel))
    }
}

/// Simulated hosts have only the methods for backup jobs, for layouts, for OSDs and for the test of their links.
async fn serve(host: BackupHost, request: http::Request<Body>) -> Result<http::Response<Body>, Infallible> {
    let place = host.daemon.place;
    let osds = host.sim.osds.clone();
    Ok(match request.uri().path().rsplit('/').next().unwrap_or_default() {
        "Measure" => unary(request, measure).await,
        "TryLayout" => {
            unary(request, async move |order| Ok(systems::try_layout(&host.sim, place, order))).await
        }
        "InspectCeph" => {
            let inspect = async move |asked: InspectCephRequest| {
                Ok(HostCeph { disks: osds.inspect(place, &asked.devices).await, ..HostCeph::default() })
            };
            unary(request, inspect).await
        }
        "MakeOsd" => {
            let make = async move |order| {
                // It continues if the caller disconnects.
                let making = host.daemon.pause.hold(async move { osds.make(place, order).await });
                let made = tokio::spawn(host.daemon.gone.run_until_cancelled_owned(making)).await;
                let id = made.ok().flatten().ok_or_else(status::stopping)??;
                Ok(HostOsdResponse { id })
            };
            unary(request, make).await
        }
        "AdoptOsd" => {
            let adopt = async move |asked: AdoptOsdRequest| {
                osds.adopt(place, &asked.disk.unwrap_or_default()).await.map(|()| AdoptOsdResponse::default())
            };
            unary(request, adopt).await
        }
        "DropOsd" => {
            let clear = async move |asked: HostDropOsdRequest| {
                host.daemon.pause.hold(async move { osds.clear(place, asked.id) }).await;
                Ok(HostOsdResponse::default())
            };
            unary(request, clear).await
        }
        "RunBackupJob" => run_backup_job(host, request).await,
        _ => Status::unimplemented("a simulated host").into_http(),
    })
}

async fn unary<Asked, Answer, Work>(
    request: http::Request<Body>,
    method: impl FnOnce(Asked) -> Work + Send + 'static,
) -> http::Response<Body>
where
    Asked: Message + Default + 'static,
    Answer: Message + 'static,
    Work: Future<Output = Result<Answer, Status>> + Send,
{
    let mut method = Some(method);
    let service = service_fn(move |request: Request<Asked>| {
        method.take().expect("it is called once")(request.into_inner()).map_ok(Response::new)
    });
    Grpc::new(ProstCodec::<Answer, Asked>::default()).unary(service, request).await
}

async fn run_backup_job(host: BackupHost, request: http::Request<Body>) -> http::Response<Body> {
    let method = service_fn(move |request: Request<Streaming<JobInput>>| {
        let host = host.clone();
        let gone = host.daemon.gone.clone();
        let pause = host.daemon.pause.clone();
        let outputs = answers(&gone, move |sink| pause.hold(host.run(request.into_inner(), sink)));
        std::future::ready(Ok(Response::new(outputs)))
    });
    Grpc::new(ProstCodec::<JobOutput, JobInput>::default()).streaming(method, request).await
}

/// Each host has a bond that loses no message while its port is down.
async fn measure(_: HostMeasureOrder) -> Result<HostMeasurement, Status> {
    let survey = HostSurvey { bond_ports: vec!["eth0".to_owned()], ..HostSurvey::default() };
    Ok(HostMeasurement { survey: Some(survey), ..HostMeasurement::default() })
}

struct Wire {
    net: Net,
    here: Place,
    daemon: DaemonEnd,
}

impl Wire {
    /// Returns when the connection is closed or broken.
    async fn run(self, near_end: DuplexStream, far_end: DuplexStream) {
        let (from_client, to_client) = split(near_end);
        let (from_server, to_server) = split(far_end);
        let there = self.daemon.place;
        tokio::select! {
            biased;
            () = self.daemon.gone.cancelled() => {}
            () = self.pass_on(from_client, to_server, self.here, there) => {}
            () = self.pass_on(from_server, to_client, there, self.here) => {}
        }
    }

    async fn pass_on(
        &self,
        mut input: impl AsyncRead + Unpin,
        mut output: impl AsyncWrite + Unpin,
        from: Place,
        to: Place,
    ) {
        let mut buffer = vec![0; BUFFER_BYTES];
        while let Ok(length @ 1..) = input.read(&mut buffer).await {
            let since = Instant::now();
            while from != to && !self.net.carry(from, to).await {
                if since.elapsed() > CONNECTIONS_END {
                    return;
                }
                tokio::time::sleep(SEND_AGAIN).await;
            }
            if output.write_all(&buffer[..length]).await.is_err() {
                return;
            }
        }
    }
}
