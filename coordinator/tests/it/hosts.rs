//! Fake hosts, which answer over connections in memory.

use std::collections::BTreeSet;
use std::io;
use std::pin::Pin;

use async_trait::async_trait;
use futures::{Stream, StreamExt};
use hyper_util::rt::TokioIo;
use parking_lot::RwLock;
use pvc_coordinator::services::hosts::Hosts;
use pvc_coordinator::services::{NewHostImage, Sink};
use pvc_model::Name;
use pvc_proto::internal::v1 as wire;
use pvc_proto::internal::v1::host_service_client::HostServiceClient;
use pvc_proto::internal::v1::host_service_server::{HostService, HostServiceServer};
use pvc_proto::internal::v1::{
    HostDevicesRequest, HostDownloadRequest, HostDropOsdRequest, HostDumpVmRequest, HostFirmware,
    HostFirmwareRequest, HostGuestRequest, HostNetworkRequest, HostOsdRequest, HostOsdResponse,
    HostPackageOrder, HostPackageOrderResponse, HostPackages, HostPackagesRequest, HostPasswordRequest,
    HostPools, HostPoolsRequest, HostUploadRequest, HostUsage, HostUsageRequest, HostVmLogRequest,
    HostVolumeRequest, HostVolumeUsage, ImagePiece, InspectImageRequest, InspectedImage,
};
use pvc_proto::v1;
use tokio::io::DuplexStream;
use tonic::service::RoutesBuilder;
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Request, Response, Status, Streaming};

use super::cluster::name;

/// A coordinator without an image for new hosts.
pub struct NoImage;

#[async_trait]
impl NewHostImage for NoImage {
    async fn send(&self, _: Sink<ImagePiece>) -> Result<(), Status> {
        Err(Status::failed_precondition("there is none"))
    }
}

/// All hosts of a cluster.
#[derive(Default)]
pub struct FakeHosts {
    /// Hosts to which no connection is possible.
    pub down: RwLock<BTreeSet<Name>>,
    /// Hosts that accept a connection but never answer.
    pub mute: RwLock<BTreeSet<Name>>,
    /// The MAC addresses that all hosts report as being on another host.
    pub macs: RwLock<Vec<String>>,
    /// The guests that hosts know: "node/uid".
    pub guests: RwLock<BTreeSet<String>>,
    /// Hosts that refuse every VM.
    pub unfit: RwLock<BTreeSet<Name>>,
}

#[async_trait]
impl Hosts for FakeHosts {
    async fn host(&self, node: &Name, _: &str) -> Result<HostServiceClient<Channel>, Status> {
        if self.down.read().contains(node) {
            return Ok(HostServiceClient::new(broken()));
        }
        let guests = self.guests.read().clone();
        let mute = self.mute.read().contains(node);
        let macs = self.macs.read().clone();
        let unfit = self.unfit.read().contains(node);
        let host = FakeHost { node: node.clone(), guests, mute, macs, unfit };
        let mut routes = RoutesBuilder::default();
        routes.add_service(HostServiceServer::new(host));
        Ok(HostServiceClient::new(serve(routes)))
    }
}

/// Serves the routes over a connection in memory.
pub fn serve(routes: RoutesBuilder) -> Channel {
    let (ours, theirs) = tokio::io::duplex(1 << 16);
    let server = Server::builder().add_routes(routes.routes());
    let incoming = tokio_stream::once(Ok::<_, io::Error>(theirs)).chain(futures::stream::pending());
    tokio::spawn(server.serve_with_incoming(incoming));
    let mut once = Some(ours);
    let connect = move |_: http::Uri| {
        let stream = once.take().map(TokioIo::new).ok_or(io::ErrorKind::ConnectionRefused);
        async move { stream.map_err(io::Error::from) }
    };
    Endpoint::from_static("http://memory").connect_with_connector_lazy(tower::service_fn(connect))
}

fn broken() -> Channel {
    let connect = |_: http::Uri| async {
        Err::<TokioIo<DuplexStream>, _>(io::Error::from(io::ErrorKind::ConnectionRefused))
    };
    Endpoint::from_static("http://memory").connect_with_connector_lazy(tower::service_fn(connect))
}

struct FakeHost {
    node: Name,
    guests: BTreeSet<String>,
    mute: bool,
    macs: Vec<String>,
    unfit: bool,
}

type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

fn chunk(text: String) -> Result<v1::LogChunk, Status> {
    Ok(v1::LogChunk { data: text.into_bytes() })
}

fn log(text: String, follow: bool) -> Answers<v1::LogChunk> {
    let lines = futures::stream::iter([chunk(text)]);
    if follow { Box::pin(lines.chain(futures::stream::pending())) } else { Box::pin(lines) }
}

#[tonic::async_trait]
impl HostService for FakeHost {
    type TailVmLogStream = Answers<v1::LogChunk>;

    async fn tail_vm_log(
        &self,
        request: Request<HostVmLogRequest>,
    ) -> Result<Response<Self::TailVmLogStream>, Status> {
        let HostVmLogRequest { uid, lines, follow } = request.into_inner();
        Ok(Response::new(log(format!("{lines} lines of {uid} on {}", self.node), follow)))
    }

    async fn inspect_image(
        &self,
        _: Request<InspectImageRequest>,
    ) -> Result<Response<InspectedImage>, Status> {
        Err(Status::unimplemented("no pools"))
    }

    async fn read_firmware(&self, _: Request<HostFirmwareRequest>) -> Result<Response<HostFirmware>, Status> {
        Err(Status::unimplemented("no pools"))
    }

    async fn write_firmware(
        &self,
        _: Request<HostFirmwareRequest>,
    ) -> Result<Response<HostFirmware>, Status> {
        Err(Status::unimplemented("no pools"))
    }

    type RunBackupJobStream = Answers<pvc_proto::internal::v1::JobOutput>;

    async fn run_backup_job(
        &self,
        _: Request<tonic::Streaming<pvc_proto::internal::v1::JobInput>>,
    ) -> Result<Response<Self::RunBackupJobStream>, Status> {
        Err(Status::unimplemented("no repositories"))
    }

    type TailNodeLogStream = Answers<v1::LogChunk>;

    async fn tail_node_log(
        &self,
        request: Request<v1::TailNodeLogRequest>,
    ) -> Result<Response<Self::TailNodeLogStream>, Status> {
        let v1::TailNodeLogRequest { name: node, lines, follow } = request.into_inner();
        assert_eq!(name(&node), self.node);
        Ok(Response::new(log(format!("{lines} lines of {node}"), follow)))
    }

    type ConsoleStream = Answers<v1::ConsoleOutput>;

    /// Sends the VM and the node, and then all input in capitals. Ctrl-D ends the stream.
    async fn console(
        &self,
        request: Request<Streaming<v1::ConsoleInput>>,
    ) -> Result<Response<Self::ConsoleStream>, Status> {
        let mut input = request.into_inner();
        let first = input.message().await?.expect("a first message");
        let hello = format!("{} on {}: ", first.vm, self.node).into_bytes();
        let hello = v1::ConsoleOutput { data: [hello, first.data].concat() };
        let typed = input.take_while(|input| {
            let ends = input.as_ref().is_ok_and(|input| input.data == b"\x04");
            async move { !ends }
        });
        let echo = typed.map(|input| {
            let input = input?;
            assert!(input.vm.is_empty(), "the VM is named once");
            Ok(v1::ConsoleOutput { data: input.data.to_ascii_uppercase() })
        });
        Ok(Response::new(Box::pin(tokio_stream::once(Ok(hello)).chain(echo))))
    }

    type ScreenStream = Answers<v1::ConsoleOutput>;

    async fn screen(
        &self,
        request: Request<Streaming<v1::ConsoleInput>>,
    ) -> Result<Response<Self::ScreenStream>, Status> {
        self.console(request).await
    }

    /// Has what it was sent before `offset`.
    async fn upload_volume(
        &self,
        request: Request<HostUploadRequest>,
    ) -> Result<Response<v1::UploadVolumeResponse>, Status> {
        let piece = request.into_inner();
        let received_bytes = piece.offset + piece.data.len() as u64;
        Ok(Response::new(v1::UploadVolumeResponse { received_bytes, ..Default::default() }))
    }

    type DownloadVolumeStream = Answers<v1::VolumePiece>;

    /// Every volume holds its own address.
    async fn download_volume(
        &self,
        request: Request<HostDownloadRequest>,
    ) -> Result<Response<Self::DownloadVolumeStream>, Status> {
        let HostDownloadRequest { pool, uid, snapshot, .. } = request.into_inner();
        let data = format!("{pool}/{uid}@{snapshot}").into();
        let piece = v1::VolumePiece { data, ..Default::default() };
        Ok(Response::new(Box::pin(tokio_stream::once(Ok(piece)))))
    }

    async fn ask_guest(&self, request: Request<HostGuestRequest>) -> Result<Response<v1::VmGuest>, Status> {
        let host_name = format!("{} on {}", request.into_inner().uid, self.node);
        Ok(Response::new(v1::VmGuest { host_name, ..v1::VmGuest::default() }))
    }

    async fn set_guest_password(
        &self,
        _: Request<HostPasswordRequest>,
    ) -> Result<Response<v1::SetVmPasswordResponse>, Status> {
        Ok(Response::new(v1::SetVmPasswordResponse {}))
    }

    async fn change_guest_ssh_keys(
        &self,
        request: Request<v1::ChangeVmSshKeysRequest>,
    ) -> Result<Response<v1::VmSshKeys>, Status> {
        Ok(Response::new(v1::VmSshKeys { keys: request.into_inner().add }))
    }

    async fn dump_vm(
        &self,
        request: Request<HostDumpVmRequest>,
    ) -> Result<Response<v1::DumpVmResponse>, Status> {
        let HostDumpVmRequest { uid, vm, volumes, check } = request.into_inner();
        if check && self.unfit {
            let (rule, why) = ("hypervisor-takes-it", "Unknown CPU model Nonsense");
            let code = tonic::Code::FailedPrecondition;
            return Err(pvc_coordinator::status::of(code, rule, "hypervisor", why, "", None));
        }
        let vm = vm.expect("the VM comes with the request");
        let named = vm.meta.expect("with what it is");
        assert_eq!(named.uid, uid);
        let volumes: Vec<String> = volumes.into_iter().filter_map(|volume| Some(volume.meta?.name)).collect();
        let live = self.guests.contains(&format!("{}/{uid}", self.node));
        let xml = format!("{} with {volumes:?} by {}", named.name, self.node);
        Ok(Response::new(v1::DumpVmResponse { xml, live }))
    }

    async fn look_at_devices(
        &self,
        _: Request<HostDevicesRequest>,
    ) -> Result<Response<v1::NodeDevices>, Status> {
        Err(Status::unimplemented("as an older version"))
    }

    async fn make_osd(&self, _: Request<HostOsdRequest>) -> Result<Response<HostOsdResponse>, Status> {
        Err(Status::unimplemented("as an older version"))
    }

    async fn locate_osd(
        &self,
        _: Request<v1::LocateOsdRequest>,
    ) -> Result<Response<HostOsdResponse>, Status> {
        Err(Status::unimplemented("as an older version"))
    }

    async fn describe_host(
        &self,
        _: Request<pvc_proto::internal::v1::HostDescriptionRequest>,
    ) -> Result<Response<pvc_proto::internal::v1::HostDescription>, Status> {
        Err(Status::unimplemented("as an older version"))
    }

    async fn measure_usage(&self, _: Request<HostUsageRequest>) -> Result<Response<HostUsage>, Status> {
        Err(Status::unimplemented("as an older version"))
    }

    async fn measure_pools(&self, _: Request<HostPoolsRequest>) -> Result<Response<HostPools>, Status> {
        Err(Status::unimplemented("as an older version"))
    }

    async fn measure_volume(
        &self,
        _: Request<HostVolumeRequest>,
    ) -> Result<Response<HostVolumeUsage>, Status> {
        Err(Status::unimplemented("as an older version"))
    }

    async fn inspect_ceph(
        &self,
        _: Request<wire::InspectCephRequest>,
    ) -> Result<Response<wire::HostCeph>, Status> {
        Err(Status::unimplemented("as an older version"))
    }

    async fn adopt_osd(
        &self,
        _: Request<wire::AdoptOsdRequest>,
    ) -> Result<Response<wire::AdoptOsdResponse>, Status> {
        Err(Status::unimplemented("as an older version"))
    }

    async fn collect_osd_maps(
        &self,
        _: Request<wire::CollectOsdMapsRequest>,
    ) -> Result<Response<wire::CollectedOsdMaps>, Status> {
        Err(Status::unimplemented("as an older version"))
    }

    async fn read_osd_maps(
        &self,
        _: Request<wire::ReadOsdMapsRequest>,
    ) -> Result<Response<wire::OsdMapsPiece>, Status> {
        Err(Status::unimplemented("as an older version"))
    }

    async fn rebuild_monitor(
        &self,
        _: Request<wire::OsdMapsPiece>,
    ) -> Result<Response<wire::RebuildMonitorResponse>, Status> {
        Err(Status::unimplemented("as an older version"))
    }

    async fn drop_osd(&self, _: Request<HostDropOsdRequest>) -> Result<Response<HostOsdResponse>, Status> {
        Err(Status::unimplemented("as an older version"))
    }

    async fn look_at_packages(
        &self,
        _: Request<HostPackagesRequest>,
    ) -> Result<Response<HostPackages>, Status> {
        Err(Status::unimplemented("as an older version"))
    }

    async fn try_layout(
        &self,
        _: Request<pvc_proto::internal::v1::HostLayoutOrder>,
    ) -> Result<Response<pvc_proto::internal::v1::HostLayoutReport>, Status> {
        Err(Status::unimplemented("as an older version"))
    }

    async fn measure(
        &self,
        _: Request<pvc_proto::internal::v1::HostMeasureOrder>,
    ) -> Result<Response<pvc_proto::internal::v1::HostMeasurement>, Status> {
        Err(Status::unimplemented("as an older version"))
    }

    async fn switch_address(
        &self,
        _: Request<pvc_proto::internal::v1::HostAddressOrder>,
    ) -> Result<Response<pvc_proto::internal::v1::HostAddressResponse>, Status> {
        Err(Status::unimplemented("as an older version"))
    }

    async fn order_packages(
        &self,
        _: Request<HostPackageOrder>,
    ) -> Result<Response<HostPackageOrderResponse>, Status> {
        Err(Status::unimplemented("as an older version"))
    }

    /// Reports the configured MAC addresses as being on another host.
    async fn look_at_network(
        &self,
        request: Request<HostNetworkRequest>,
    ) -> Result<Response<v1::HostNetworkState>, Status> {
        if self.mute {
            std::future::pending::<()>().await;
        }
        let vni = request.into_inner().vni;
        let macs = self.macs.iter().map(|mac| v1::NetworkMac {
            mac: mac.clone(),
            host: "192.0.2.9".into(),
            ..Default::default()
        });
        Ok(Response::new(v1::HostNetworkState {
            node: self.node.to_string(),
            gateways: vec![format!("10.{vni}.0.1")],
            macs: macs.collect(),
            ..Default::default()
        }))
    }
}
