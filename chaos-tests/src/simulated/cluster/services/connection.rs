//! gRPC from a coordinator to a host's daemon, over the simulated network. Each call has a connection of its own.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use async_trait::async_trait;
use futures::{StreamExt as _, stream};
use hyper_util::rt::TokioIo;
use pvc_coordinator::services::answers;
use pvc_coordinator::services::hosts::Hosts;
use pvc_coordinator::status;
use pvc_model::Name;
use pvc_proto::internal::v1::host_service_client::HostServiceClient;
use pvc_proto::internal::v1::{
    HostLayoutOrder, HostLayoutReport, HostMeasureOrder, HostMeasurement, HostSurvey, JobInput, JobOutput,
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

/// Simulated hosts have only the methods for backup jobs, for layouts and for the test of their links.
async fn serve(host: BackupHost, request: http::Request<Body>) -> Result<http::Response<Body>, Infallible> {
    if request.uri().path().ends_with("/Measure") {
        let mut grpc = Grpc::new(ProstCodec::<HostMeasurement, HostMeasureOrder>::default());
        return Ok(grpc.unary(service_fn(measure), request).await);
    }
    if request.uri().path().ends_with("/TryLayout") {
        let method = service_fn(move |order: Request<HostLayoutOrder>| {
            let report = systems::try_layout(&host.sim, host.daemon.place, order.into_inner());
            std::future::ready(Ok(Response::new(report)))
        });
        return Ok(Grpc::new(ProstCodec::<HostLayoutReport, HostLayoutOrder>::default())
            .unary(method, request)
            .await);
    }
    if !request.uri().path().ends_with("/RunBackupJob") {
        return Ok(Status::unimplemented("a simulated host").into_http());
    }
    let method = service_fn(move |request: Request<Streaming<JobInput>>| {
        let host = host.clone();
        let gone = host.daemon.gone.clone();
        let pause = host.daemon.pause.clone();
        let outputs = answers(&gone, move |sink| pause.hold(host.run(request.into_inner(), sink)));
        std::future::ready(Ok(Response::new(outputs)))
    });
    Ok(Grpc::new(ProstCodec::<JobOutput, JobInput>::default()).streaming(method, request).await)
}

/// Each host has a bond that loses no message while its port is down.
async fn measure(_: Request<HostMeasureOrder>) -> Result<Response<HostMeasurement>, Status> {
    let survey = HostSurvey { bond_ports: vec!["eth0".to_owned()], ..HostSurvey::default() };
    Ok(Response::new(HostMeasurement { survey: Some(survey), ..HostMeasurement::default() }))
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
