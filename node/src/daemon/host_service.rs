//! `HostService` provides what only this host knows: its log, the consoles, serial logs and XML of its guests, and the
//! state of its networks. Only coordinators can call it; the auth layer ensures that. Nothing here starts, ends or changes a
//! guest.

mod firmware;
mod transfers;

use std::sync::Arc;

use parking_lot::Mutex;
use pvc_model::{Uid, Vm, Volume};
use pvc_proto::convert::{FieldPath, package_order, vni, wire_host_packages};
use pvc_proto::internal::v1 as wire;
use pvc_proto::internal::v1::host_service_server::HostService;
use pvc_proto::internal::v1::{
    HostDevicesRequest, HostDownloadRequest, HostDropOsdRequest, HostDumpVmRequest, HostFirmware,
    HostFirmwareRequest, HostGuestRequest, HostNetworkRequest, HostOsdRequest, HostOsdResponse,
    HostPackageOrder, HostPackageOrderResponse, HostPackages, HostPackagesRequest, HostPasswordRequest,
    HostPools, HostPoolsRequest, HostUploadRequest, HostUsage, HostUsageRequest, HostVmLogRequest,
    HostVolumeRequest, HostVolumeUsage, InspectImageRequest, InspectedImage,
};
use pvc_proto::v1::{
    ChangeVmSshKeysRequest, ConsoleInput, ConsoleOutput, DumpVmResponse, HostNetworkState, LocateOsdRequest,
    LogChunk, NodeDevices, SetVmPasswordResponse, TailNodeLogRequest, UploadVolumeResponse, VmGuest,
    VmSshKeys, VolumePiece,
};
use tokio_util::sync::CancellationToken;
use tonic::{Code, Request, Response, Status, Streaming};

use super::HostSettings;
use super::guest_agent::SshKeysError;
use super::guest_stream::connected;
use super::host_ceph;
use super::logs::LogTail;
use super::serial_log::SerialLog;
use super::{guest_agent, host_storage};
use crate::agent::SharedView;
use crate::ceph::Osds;
use crate::hypervisor::{GuestNic, GuestSpec, Hypervisor, HypervisorError, ResolvedDisk, Stamp, VirtType};
use crate::images::Uploads;
use crate::network::NetworkInspector;
use crate::packages::Packages;
use crate::storage::DiskSource;
use crate::storage::pools::PoolSet;
use pvc_coordinator::services::hosts::Transfers as _;
use pvc_coordinator::services::{Answers, answers};
use pvc_coordinator::status;

/// Maximum number of old log lines that are sent first.
const LINES_MAX: u32 = 10_000;

/// The view of the present agent. None before the first one has started.
#[derive(Clone, Default)]
pub struct AgentView(Arc<Mutex<Option<SharedView>>>);

impl AgentView {
    pub fn show(&self, view: SharedView) {
        *self.0.lock() = Some(view);
    }

    /// A volume that concerns this node now.
    fn volume(&self, uid: Uid) -> Option<Volume> {
        let view = self.0.lock().as_ref()?.borrow().clone();
        view.volumes().find(|volume| volume.meta.uid == uid).cloned()
    }

    /// The refusal of a request about a running guest.
    fn failed(&self, error: &HypervisorError) -> Status {
        let HypervisorError::NoSuchGuest { uid } = error else { return failed(error) };
        let view = self.0.lock().as_ref().map(|view| view.borrow().clone());
        let Some(vm) = view.as_ref().and_then(|view| view.vms.get(uid)) else { return failed(error) };
        let help = format!("pvc vm info {}", vm.meta.name);
        status::of(Code::NotFound, "guest-here", &vm.subject(), &error.to_string(), &help, None)
    }

    /// The number of VMs that concern this node now.
    pub fn vms(&self) -> usize {
        self.0.lock().as_ref().map_or(0, |view| view.borrow().vms.len())
    }
}

/// The service for coordinators. Clones are cheap.
#[derive(Clone)]
pub struct HostCalls(Arc<Deps>);

/// What the service depends on.
pub struct Deps {
    pub hypervisor: Arc<dyn Hypervisor>,
    pub meter: super::usage::Meter,
    pub config_path: std::path::PathBuf,
    pub pools: PoolSet,
    pub osds: Arc<Osds>,
    pub settings: HostSettings,
    pub tail: LogTail,
    pub inspector: NetworkInspector,
    pub packages: Packages,
    pub layouts: crate::layout::Layouts,
    pub measurer: crate::measure::Measurer,
    pub view: AgentView,
    pub uploads: Arc<Uploads>,
    pub backups: crate::backup::BackupJobs,
    pub closing: CancellationToken,
}

impl HostCalls {
    pub fn new(deps: Deps) -> Self {
        HostCalls(Arc::new(deps))
    }

    /// The guest that this host would start for the VM.
    async fn would_be(&self, request: &HostDumpVmRequest) -> Result<GuestSpec, Status> {
        let refuse = |rejection| status::rejected(&rejection);
        let wire = request.vm.as_ref().ok_or_else(|| no_guest(&request.uid))?;
        let vm = Vm::try_from(wire).map_err(refuse)?;
        let volumes = request.volumes.iter().map(Volume::try_from).collect::<Result<Vec<_>, _>>();
        let volumes = volumes.map_err(refuse)?;
        let mut disks = Vec::new();
        for disk in &vm.spec.disks {
            let missing = |detail: String| {
                let help = format!("see `pvc storage volume info {}`", disk.volume);
                status::of(Code::FailedPrecondition, "volume-there", &vm.subject(), &detail, &help, None)
            };
            let volume = volumes.iter().find(|volume| volume.meta.name == disk.volume);
            let volume = volume.ok_or_else(|| missing(format!("volume {} does not exist", disk.volume)))?;
            let pools = self.0.pools.when_complete().await;
            let pool = pools.get(&volume.spec.pool);
            let pool = pool.ok_or_else(|| {
                missing(format!("node {} has no pool {}", self.0.settings.node, volume.spec.pool))
            })?;
            let source = match pool.attach(volume.meta.uid).await {
                // When a new VM is checked, its volumes may not exist yet. The hypervisor does not open them for the
                // check.
                Err(_) if request.check => {
                    DiskSource::RawFile { path: format!("/{}.raw", volume.meta.uid).into() }
                }
                source => source.map_err(|error| missing(error.to_string()))?,
            };
            disks.push(ResolvedDisk::of(disk, volume, source));
        }
        let settings = &self.0.settings.agent;
        let (spec, cpu_flags) = vm.start_spec(settings.virt_type == VirtType::Kvm);
        Ok(GuestSpec {
            uid: vm.uid(),
            name: vm.meta.name.clone(),
            stamp: Stamp {
                epoch: vm.placement.as_ref().map_or(0, |placement| placement.epoch),
                boot_generation: vm.boot_generation,
                spec_generation: vm.spec_generation,
            },
            spec,
            cpu_flags,
            disks,
            nics: vm.spec.nics.iter().filter_map(|nic| GuestNic::of(nic, &vm.spec, None)).collect(),
            seed: settings.seed(&vm),
            console_log: settings.console_log(vm.uid()),
            virt_type: settings.virt_type,
            machine_type: vm.machine_type.clone(),
        })
    }
}

pub(super) fn uid(text: &str) -> Result<Uid, Status> {
    FieldPath::new("vm").field("uid").uid(text).map_err(|rejection| status::rejected(&rejection))
}

fn no_guest(uid: &str) -> Status {
    status::of(Code::NotFound, "guest-here", &format!("guest/{uid}"), "it is not on this host", "", None)
}

fn failed(error: &HypervisorError) -> Status {
    let (code, rule) = match error {
        HypervisorError::NoSuchGuest { .. } => (Code::NotFound, "guest-here"),
        HypervisorError::ConsoleBusy { .. } | HypervisorError::AlreadyHere { .. } => {
            (Code::FailedPrecondition, "console-free")
        }
        HypervisorError::Render { .. } => (Code::FailedPrecondition, "vm-describable"),
        HypervisorError::Unfit { .. } => (Code::FailedPrecondition, "hypervisor-takes-it"),
        HypervisorError::Refused { .. } | HypervisorError::KeepsVcpus => {
            (Code::FailedPrecondition, "hypervisor-willing")
        }
        HypervisorError::Unreachable { .. } | HypervisorError::Deadline { .. } => {
            (Code::Unavailable, "hypervisor-answers")
        }
    };
    status::of(code, rule, "hypervisor", &error.to_string(), "see `pvc node info`", None)
}

/// The guest may have no agent, or one that refuses.
fn no_agent(view: &AgentView, error: &HypervisorError) -> Status {
    let HypervisorError::Refused { detail, .. } = error else { return view.failed(error) };
    let help = "the package qemu-guest-agent must run in the VM";
    status::of(Code::FailedPrecondition, "agent-answers", "guest", detail, help, None)
}

fn unreadable(error: &std::io::Error) -> Status {
    status::unreachable("log", &format!("it can't be read: {error}"))
}

#[tonic::async_trait]
impl HostService for HostCalls {
    type TailVmLogStream = Answers<LogChunk>;

    async fn tail_vm_log(
        &self,
        request: Request<HostVmLogRequest>,
    ) -> Result<Response<Self::TailVmLogStream>, Status> {
        let request = request.into_inner();
        let path = self.0.settings.agent.console_log(uid(&request.uid)?);
        let lines = request.lines.min(LINES_MAX) as usize;
        let mut log = SerialLog::open(path, lines).await.map_err(|error| unreadable(&error))?;
        Ok(Response::new(answers(&self.0.closing, move |sink| async move {
            loop {
                let data = if request.follow { log.follow().await } else { log.read().await };
                let data = data.map_err(|error| unreadable(&error))?;
                if data.is_empty() {
                    return Ok(());
                }
                sink.send(LogChunk { data }).await?;
            }
        })))
    }

    type TailNodeLogStream = Answers<LogChunk>;

    async fn tail_node_log(
        &self,
        request: Request<TailNodeLogRequest>,
    ) -> Result<Response<Self::TailNodeLogStream>, Status> {
        let request = request.into_inner();
        let tail = self.0.tail.clone();
        Ok(Response::new(answers(&self.0.closing, move |sink| async move {
            let (mut data, mut after) = tail.last(request.lines.min(LINES_MAX) as usize);
            loop {
                if !data.is_empty() {
                    sink.send(LogChunk { data }).await?;
                }
                if !request.follow {
                    return Ok(());
                }
                (data, after) = tail.next(after).await;
            }
        })))
    }

    type ConsoleStream = Answers<ConsoleOutput>;

    async fn console(
        &self,
        request: Request<Streaming<ConsoleInput>>,
    ) -> Result<Response<Self::ConsoleStream>, Status> {
        let mut typed = request.into_inner();
        let first = typed.message().await?;
        let first = first.ok_or_else(|| Status::invalid_argument("the first message must name the guest"))?;
        let guest = uid(&first.vm)?;
        // The latest caller gets the console: a session that was left open somewhere must not block it.
        let console =
            self.0.hypervisor.console(guest, true).await.map_err(|error| self.0.view.failed(&error))?;
        Ok(Response::new(connected(&self.0.closing, console, first.data, typed)))
    }

    type ScreenStream = Answers<ConsoleOutput>;

    async fn screen(
        &self,
        request: Request<Streaming<ConsoleInput>>,
    ) -> Result<Response<Self::ScreenStream>, Status> {
        let mut sent = request.into_inner();
        let first = sent.message().await?;
        let first = first.ok_or_else(|| Status::invalid_argument("the first message must name the guest"))?;
        let screen =
            self.0.hypervisor.screen(uid(&first.vm)?).await.map_err(|error| self.0.view.failed(&error))?;
        Ok(Response::new(connected(&self.0.closing, screen, first.data, sent)))
    }

    async fn upload_volume(
        &self,
        request: Request<HostUploadRequest>,
    ) -> Result<Response<UploadVolumeResponse>, Status> {
        self.upload(request.into_inner()).await
    }

    async fn inspect_image(
        &self,
        request: Request<InspectImageRequest>,
    ) -> Result<Response<InspectedImage>, Status> {
        self.inspected_image(request.get_ref()).await.map(Response::new)
    }

    async fn read_firmware(
        &self,
        request: Request<HostFirmwareRequest>,
    ) -> Result<Response<HostFirmware>, Status> {
        Ok(Response::new(HostFirmware {
            data: firmware::read(&*self.0.pools.when_complete().await, request.get_ref()).await?,
        }))
    }

    async fn write_firmware(
        &self,
        request: Request<HostFirmwareRequest>,
    ) -> Result<Response<HostFirmware>, Status> {
        firmware::write(&*self.0.pools.when_complete().await, request.into_inner()).await?;
        Ok(Response::new(HostFirmware::default()))
    }

    type RunBackupJobStream = Answers<wire::JobOutput>;

    async fn run_backup_job(
        &self,
        request: Request<Streaming<wire::JobInput>>,
    ) -> Result<Response<Self::RunBackupJobStream>, Status> {
        self.backup_job(request.into_inner()).await.map(Response::new)
    }

    type DownloadVolumeStream = Answers<VolumePiece>;

    async fn download_volume(
        &self,
        request: Request<HostDownloadRequest>,
    ) -> Result<Response<Self::DownloadVolumeStream>, Status> {
        self.download(request.into_inner()).await
    }

    async fn ask_guest(&self, request: Request<HostGuestRequest>) -> Result<Response<VmGuest>, Status> {
        let guest = uid(&request.into_inner().uid)?;
        let said = guest_agent::ask(&*self.0.hypervisor, guest).await;
        said.map(Response::new).map_err(|error| no_agent(&self.0.view, &error))
    }

    async fn set_guest_password(
        &self,
        request: Request<HostPasswordRequest>,
    ) -> Result<Response<SetVmPasswordResponse>, Status> {
        let HostPasswordRequest { uid: guest, user, password } = request.into_inner();
        let set = guest_agent::set_password(&*self.0.hypervisor, uid(&guest)?, &user, &password).await;
        set.map(|()| Response::new(SetVmPasswordResponse {})).map_err(|error| no_agent(&self.0.view, &error))
    }

    async fn change_guest_ssh_keys(
        &self,
        request: Request<ChangeVmSshKeysRequest>,
    ) -> Result<Response<VmSshKeys>, Status> {
        let request = request.into_inner();
        match guest_agent::change_ssh_keys(&*self.0.hypervisor, uid(&request.name)?, &request).await {
            Ok(keys) => Ok(Response::new(VmSshKeys { keys })),
            Err(SshKeysError::Agent(error)) => Err(no_agent(&self.0.view, &error)),
            Err(error @ SshKeysError::NotRemoved { .. }) => {
                let help = "delete that line from the user's .ssh/authorized_keys in the VM";
                Err(status::of(
                    Code::FailedPrecondition,
                    "ssh-key-removed",
                    "guest",
                    &error.to_string(),
                    help,
                    None,
                ))
            }
        }
    }

    async fn dump_vm(&self, request: Request<HostDumpVmRequest>) -> Result<Response<DumpVmResponse>, Status> {
        let request = request.into_inner();
        let hypervisor = &self.0.hypervisor;
        if request.check {
            let guest = self.would_be(&request).await?;
            hypervisor.fits(&guest).await.map_err(|error| failed(&error))?;
            return Ok(Response::new(DumpVmResponse::default()));
        }
        match hypervisor.xml(uid(&request.uid)?).await {
            Ok(xml) => Ok(Response::new(DumpVmResponse { xml, live: true })),
            Err(HypervisorError::NoSuchGuest { .. }) => {
                let guest = self.would_be(&request).await?;
                let xml = hypervisor.render(&guest).map_err(|error| failed(&error))?;
                Ok(Response::new(DumpVmResponse { xml, live: false }))
            }
            Err(error) => Err(failed(&error)),
        }
    }

    async fn look_at_packages(
        &self,
        request: Request<HostPackagesRequest>,
    ) -> Result<Response<HostPackages>, Status> {
        let HostPackagesRequest { refresh, rejected_version } = request.into_inner();
        if !rejected_version.is_empty() {
            self.0.packages.withdraw(&rejected_version).await;
        }
        let host = self.0.packages.look(refresh).await;
        Ok(Response::new(wire_host_packages(&host)))
    }

    async fn order_packages(
        &self,
        request: Request<HostPackageOrder>,
    ) -> Result<Response<HostPackageOrderResponse>, Status> {
        let order = package_order(request.get_ref());
        let packages = self.0.packages.clone();
        // It continues even if the caller disconnects.
        let accepted = tokio::spawn(async move { packages.order(&order).await }).await;
        match accepted {
            Ok(Ok(())) => Ok(Response::new(HostPackageOrderResponse {})),
            Ok(Err(error)) => {
                let (rule, help) = ("order-acceptable", "see `pvc cluster upgrade --check`");
                Err(status::of(
                    Code::FailedPrecondition,
                    rule,
                    status::THIS_HOST,
                    &error.to_string(),
                    help,
                    None,
                ))
            }
            Err(_) => Err(status::stopping()),
        }
    }

    async fn try_layout(
        &self,
        request: Request<wire::HostLayoutOrder>,
    ) -> Result<Response<wire::HostLayoutReport>, Status> {
        // An order is accepted as a whole, also if the caller disconnects.
        let host = self.0.clone();
        let report = tokio::spawn(async move { host.layouts.follow(request.into_inner()).await });
        report
            .await
            .map_err(|_| status::stopping())?
            .map(Response::new)
            .map_err(|error| status::internal(&format!("{error:#}")))
    }

    async fn measure(
        &self,
        request: Request<wire::HostMeasureOrder>,
    ) -> Result<Response<wire::HostMeasurement>, Status> {
        let order =
            request.into_inner().order.ok_or_else(|| Status::unimplemented("an unknown measurement"))?;
        self.0.measurer.carry_out(order).await.map(Response::new).map_err(|error| {
            let subject = format!("node/{}", self.0.settings.node);
            status::of(Code::FailedPrecondition, "measurable", &subject, &format!("{error:#}"), "", None)
        })
    }

    async fn switch_address(
        &self,
        request: Request<wire::HostAddressOrder>,
    ) -> Result<Response<wire::HostAddressResponse>, Status> {
        let address =
            request.get_ref().address.parse().map_err(|_| status::internal("that is no address"))?;
        self.0
            .layouts
            .switch_address(address)
            .await
            .map_err(|error| status::internal(&format!("{error:#}")))?;
        tracing::info!(%address, "restarting at another address");
        super::system::restart();
        Ok(Response::new(wire::HostAddressResponse {}))
    }

    async fn look_at_devices(&self, _: Request<HostDevicesRequest>) -> Result<Response<NodeDevices>, Status> {
        host_storage::devices(&self.0.osds).await.map(Response::new)
    }

    async fn make_osd(&self, request: Request<HostOsdRequest>) -> Result<Response<HostOsdResponse>, Status> {
        host_storage::make_osd(self.0.osds.clone(), request.into_inner()).await.map(Response::new)
    }

    async fn inspect_ceph(
        &self,
        request: Request<wire::InspectCephRequest>,
    ) -> Result<Response<wire::HostCeph>, Status> {
        host_ceph::inspect(&self.0.osds, &self.0.settings, request.into_inner()).await.map(Response::new)
    }

    async fn adopt_osd(
        &self,
        request: Request<wire::AdoptOsdRequest>,
    ) -> Result<Response<wire::AdoptOsdResponse>, Status> {
        host_ceph::adopt(self.0.osds.clone(), request.into_inner()).await.map(Response::new)
    }

    async fn collect_osd_maps(
        &self,
        request: Request<wire::CollectOsdMapsRequest>,
    ) -> Result<Response<wire::CollectedOsdMaps>, Status> {
        host_ceph::collect(self.0.osds.clone(), request.into_inner()).await.map(Response::new)
    }

    async fn read_osd_maps(
        &self,
        request: Request<wire::ReadOsdMapsRequest>,
    ) -> Result<Response<wire::OsdMapsPiece>, Status> {
        let offset = request.into_inner().offset;
        Ok(Response::new(wire::OsdMapsPiece { offset, data: self.0.osds.read_maps(offset)? }))
    }

    async fn rebuild_monitor(
        &self,
        request: Request<wire::OsdMapsPiece>,
    ) -> Result<Response<wire::RebuildMonitorResponse>, Status> {
        host_ceph::rebuild(self.0.osds.clone(), &self.0.settings, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn drop_osd(
        &self,
        request: Request<HostDropOsdRequest>,
    ) -> Result<Response<HostOsdResponse>, Status> {
        let id = request.into_inner().id;
        self.0.osds.remove(id).await?;
        Ok(Response::new(HostOsdResponse { id }))
    }

    async fn locate_osd(
        &self,
        request: Request<LocateOsdRequest>,
    ) -> Result<Response<HostOsdResponse>, Status> {
        let LocateOsdRequest { id, on } = request.into_inner();
        self.0.osds.locate(id, on).await?;
        Ok(Response::new(HostOsdResponse { id }))
    }

    async fn measure_usage(&self, _: Request<HostUsageRequest>) -> Result<Response<HostUsage>, Status> {
        Ok(Response::new(self.0.meter.read(&*self.0.hypervisor).await))
    }

    async fn describe_host(
        &self,
        _: Request<wire::HostDescriptionRequest>,
    ) -> Result<Response<wire::HostDescription>, Status> {
        Ok(Response::new(super::description::describe(&self.0.config_path).await))
    }

    async fn measure_pools(&self, _: Request<HostPoolsRequest>) -> Result<Response<HostPools>, Status> {
        Ok(Response::new(host_storage::pools(&self.0.pools.now(), &self.0.osds).await))
    }

    async fn measure_volume(
        &self,
        request: Request<HostVolumeRequest>,
    ) -> Result<Response<HostVolumeUsage>, Status> {
        host_storage::usage(&self.0.pools.now(), request.into_inner()).await.map(Response::new)
    }

    async fn look_at_network(
        &self,
        request: Request<HostNetworkRequest>,
    ) -> Result<Response<HostNetworkState>, Status> {
        let number = vni(&FieldPath::new("network").field("vni"), request.into_inner().vni);
        let number = number.map_err(|rejection| status::rejected(&rejection))?;
        Ok(Response::new(self.0.inspector.look(number).await))
    }
}

#[cfg(test)]
mod tests {
    use pvc_model::Command;
    use pvc_model::vm::VmSpec;
    use tokio::sync::watch;

    use super::{AgentView, Arc, HypervisorError, no_agent};
    use crate::agent::tests::leader::Leader;
    use crate::agent::tests::name;
    use crate::agent::view::NodeView;

    #[tokio::test]
    async fn a_missing_guest_is_named_by_its_vm() {
        let leader = Leader::new();
        leader.enrol(&name("hv1"));
        leader
            .submit(Command::CreateVm { name: name("web"), spec: VmSpec::new(1, 128) })
            .expect("it is valid");
        let vm = Arc::clone(&leader.world().vms[&name("web")]);
        let uid = vm.uid();
        let mut known = NodeView::default();
        known.vms.insert(uid, vm);
        let view = AgentView::default();
        view.show(watch::channel(Arc::new(known)).1);

        let refusal = no_agent(&view, &HypervisorError::NoSuchGuest { uid });
        let message = refusal.message();
        assert!(message.starts_with("vm/web: ") && message.contains("has stopped"), "{message}");
        assert!(!message.contains(&uid.to_string()), "{message}");
    }
}
