//! What only a VM's host can answer: its console, its log and its XML. Requests are forwarded to that host's
//! own service. If no host can answer, the request is refused here with a helpful message.

use std::time::Duration;

use prost::Message as _;
use pvc_model::change::Collection;
use pvc_model::phase::{VmPhase, vm_phase};
use pvc_model::{Name, Rejection, Role, Uid, Vm, World};
use pvc_proto::convert::{FieldPath, ssh_keys};
use pvc_proto::domain_xml;
use pvc_proto::internal::v1::host_service_client::HostServiceClient;
use pvc_proto::internal::v1::{HostDumpVmRequest, HostGuestRequest, HostPasswordRequest, HostVmLogRequest};
use pvc_proto::v1;
use pvc_proto::wire::hide_secrets;
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use crate::peers::Line;
use crate::services::answers::{Answers, answers};
use crate::services::caller::Identified;
use crate::services::hosts::{in_time, log_lines, relay};
use crate::services::shared::{Shared, name, refuse};
use crate::status;

/// How long a console client may take until it names its VM.
const HELLO_PATIENCE: Duration = Duration::from_secs(10);
/// How many hosts are asked to describe a VM that is off before the request fails.
const DUMP_HOSTS_MAX: usize = 3;
const PASSWORD_BYTES_MAX: usize = 256;
/// What a VM that is off does not have.
const AGENT: &str = "guest agent to ask";

/// The XML of the running guest, or the XML with which a host would start the VM. Includes the VM's spec.
pub(in crate::services) async fn dump(
    shared: &Shared,
    caller: &Identified,
    vm: &Name,
) -> Result<v1::DumpVmResponse, Status> {
    let world = fresh(shared).await?;
    let vm = world.vm(vm).map_err(refuse)?;
    let volumes = vm.spec.disks.iter().filter_map(|disk| world.volumes.get(&disk.volume));
    let request = HostDumpVmRequest {
        uid: vm.uid().to_string(),
        vm: Some((&**vm).into()),
        volumes: volumes.map(|volume| (&**volume).into()).collect(),
        check: false,
    };
    let mut failure = None;
    for node in describers(&world, vm) {
        match dump_by(shared, &world, &node, request.clone()).await {
            Err(status) if status.code() == tonic::Code::Unavailable => failure = failure.or(Some(status)),
            answer => {
                let answer = answer?;
                let mut spec = v1::VmSpec::from(&vm.spec);
                let is_hidden = world.has_strict_roles()
                    && (caller.role == Some(Role::Viewer) || caller.vm(&world, &vm.meta.name).is_err());
                if is_hidden {
                    let bytes = hide_secrets("pvc.v1.VmSpec", &spec.encode_to_vec(), true);
                    spec = v1::VmSpec::decode(&bytes[..])
                        .map_err(|error| status::internal(&error.to_string()))?;
                }
                let xml = domain_xml::print(&answer.xml, &spec);
                return Ok(v1::DumpVmResponse { xml, ..answer });
            }
        }
    }
    let detail = "no host that could describe it is reachable";
    Err(failure.unwrap_or_else(|| status::unreachable(&vm.subject(), detail)))
}

/// The hosts to ask, best first. A guest that may be running can only be described by its own host.
fn describers(world: &World, vm: &Vm) -> Vec<Name> {
    let placed = vm.placement.as_ref().map(|placement| placement.node.clone());
    if !vm.is_proven_off() {
        return placed.into_iter().collect();
    }
    let heard = |node: &Name| world.nodes.get(node).is_some_and(|node| node.is_reachable());
    let mut hosts = Vec::new();
    for node in placed.iter().chain(&vm.spec.home).chain(world.nodes.keys()) {
        if heard(node) && !hosts.contains(node) {
            hosts.push(node.clone());
        }
    }
    hosts.truncate(DUMP_HOSTS_MAX);
    hosts
}

pub(in crate::services) async fn dump_by(
    shared: &Shared,
    world: &World,
    node: &Name,
    request: HostDumpVmRequest,
) -> Result<v1::DumpVmResponse, Status> {
    let mut host = host(shared, world, node).await?;
    in_time(node, host.dump_vm(request)).await
}

/// The log of the serial console, from the host on which the VM was last started.
pub(in crate::services) async fn log(
    shared: &Shared,
    caller: &Identified,
    vm: &Name,
    lines: u32,
    follow: bool,
) -> Result<Answers<v1::LogChunk>, Status> {
    let lines = log_lines(lines)?;
    let world = fresh(shared).await?;
    let vm = caller.vm(&world, vm).map_err(refuse)?;
    let is_viewer = caller.role == Some(Role::Viewer);
    if is_viewer && world.has_strict_roles() {
        return Err(log_denied(&vm.subject()));
    }
    let Some(node) = ran_on(vm) else {
        let detail = "it has never been started, so its console has said nothing";
        let help = format!("pvc vm start {}", vm.meta.name);
        return Err(refuse(Rejection::precondition("vm-has-run", vm.subject(), detail).help(help)));
    };
    let mut host = host(shared, &world, node).await?;
    let request = HostVmLogRequest { uid: vm.uid().to_string(), lines, follow };
    let stream = in_time(node, host.tail_vm_log(request)).await?;
    let chunks = until_cut_off(shared, relay(shared, node, stream), None);
    let chunks = if follow { until_moved(shared, vm.uid(), node.clone(), chunks) } else { chunks };
    Ok(if is_viewer { until_strict_roles(shared, vm.subject(), chunks) } else { chunks })
}

/// Without a quorum, this coordinator would not learn that the caller's access was revoked. `input` ends with the output.
fn until_cut_off<T: Send + 'static>(
    shared: &Shared,
    mut output: Answers<T>,
    input: Option<DropGuard>,
) -> Answers<T> {
    let closing = &shared.closing;
    let shared = shared.clone();
    answers(closing, move |sink| async move {
        let _input = input;
        let forward = async move {
            while let Some(answer) = output.next().await {
                sink.send(answer?).await?;
            }
            Ok::<(), Status>(())
        };
        tokio::select! {
            biased;
            status = shared.quorum.lost(&shared) => Err(status),
            end = forward => end,
        }
    })
}

/// Ends a log when its VM runs on another host, because no more would be written into it.
fn until_moved(
    shared: &Shared,
    uid: Uid,
    node: Name,
    mut chunks: Answers<v1::LogChunk>,
) -> Answers<v1::LogChunk> {
    let core = shared.core.clone();
    answers(&shared.closing, move |sink| async move {
        let mut vms = core.changes_of(Collection::Vms);
        loop {
            refuse_moved(&core.world(), uid, &node).map_err(refuse)?;
            let chunk = tokio::select! {
                biased;
                chunk = chunks.next() => chunk,
                Ok(()) = vms.changed() => continue,
            };
            let Some(chunk) = chunk.transpose()? else { return Ok(()) };
            sink.send(chunk).await?;
        }
    })
}

fn refuse_moved(world: &World, uid: Uid, node: &Name) -> Result<(), Rejection> {
    let Some(vm) = world.vm_by_uid(uid).filter(|vm| vm.should_run()) else { return Ok(()) };
    let Some(other) = ran_on(vm).filter(|other| *other != node) else { return Ok(()) };
    let detail = format!("it has moved to {other}, which has its further output");
    Err(Rejection::precondition("vm-stays", vm.subject(), detail)
        .help(format!("pvc vm log {} --follow", vm.meta.name)))
}

/// Ends a viewer's log as soon as strict roles are turned on.
fn until_strict_roles(
    shared: &Shared,
    subject: String,
    mut chunks: Answers<v1::LogChunk>,
) -> Answers<v1::LogChunk> {
    let core = shared.core.clone();
    answers(&shared.closing, move |sink| async move {
        let mut settings = core.changes_of(Collection::Cluster);
        while !core.world().has_strict_roles() {
            let chunk = tokio::select! {
                biased;
                Ok(()) = settings.changed() => continue,
                chunk = chunks.next() => chunk,
            };
            let Some(chunk) = chunk.transpose()? else { return Ok(()) };
            sink.send(chunk).await?;
        }
        Err(log_denied(&subject))
    })
}

fn log_denied(subject: &str) -> Status {
    let detail = "with strict roles, the log of a console needs the role operator";
    status::denied("strict-roles", subject, detail, "ask an admin")
}

/// The host with the VM's console log: where the VM runs, or where it last ran as far as known. None if it
/// has never run.
fn ran_on(vm: &Vm) -> Option<&Name> {
    let placed = vm.placement.as_ref().filter(|_| vm.boot_generation > 0).map(|p| &p.node)?;
    // A VM that was moved while it was off has no log yet on its new host.
    let seen = vm.observed.as_ref().map(|observed| &observed.node);
    Some(seen.filter(|_| !vm.should_run()).unwrap_or(placed))
}

/// What a client is connected with.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::services) enum Device {
    Console,
    Screen,
}

/// The serial console or the screen, in both directions. The client's first message names the VM.
pub(in crate::services) async fn connect(
    shared: &Shared,
    caller: &Identified,
    device: Device,
    mut input: Streaming<v1::ConsoleInput>,
) -> Result<Answers<v1::ConsoleOutput>, Status> {
    let hello = tokio::select! {
        () = shared.closing.cancelled() => return Err(status::stopping()),
        hello = timeout(HELLO_PATIENCE, input.message()) => hello,
    };
    let Some(first) = hello.unwrap_or(Ok(None))? else {
        let detail = "vm: the first message must name the VM";
        return Err(refuse(Rejection::invalid("must-be-set", "request", detail)));
    };
    let world = fresh(shared).await?;
    let vm = caller.vm(&world, &name("vm", "vm", &first.vm)?).map_err(refuse)?;
    let what = if device == Device::Console { "console" } else { "screen" };
    let node = runs_on(&world, vm, what)?;
    if device == Device::Screen && !vm.spec.screen {
        let help = format!("pvc vm modify {} --field no_screen=false, and restart it", vm.meta.name);
        return Err(refuse(
            Rejection::precondition("vm-has-screen", vm.subject(), "it has no screen").help(help),
        ));
    }
    let mut host = host(shared, &world, node).await?;
    let first = v1::ConsoleInput { vm: vm.uid().to_string(), data: first.data };
    // An error from the client ends only the input. The stream of answers ends with the call.
    let typed = input.map_while(|input| Some(v1::ConsoleInput { vm: String::new(), ..input.ok()? }));
    let ended = CancellationToken::new();
    let typed = futures::StreamExt::take_until(typed, ended.clone().cancelled_owned());
    let typed = tokio_stream::once(first).chain(typed);
    let stream = match device {
        Device::Console => in_time(node, host.console(typed)).await?,
        Device::Screen => in_time(node, host.screen(typed)).await?,
    };
    Ok(until_cut_off(shared, relay(shared, node, stream), Some(ended.drop_guard())))
}

/// The host on which the guest runs now.
fn runs_on<'a>(world: &World, vm: &'a Vm, what: &str) -> Result<&'a Name, Status> {
    let (phase, reason) = vm_phase(world, vm);
    let refused = |detail: String, help: String| {
        Err(refuse(Rejection::precondition("vm-must-run", vm.subject(), detail).help(help)))
    };
    let name = &vm.meta.name;
    let why = if reason.is_empty() { String::new() } else { format!(" ({reason})") };
    match (phase, &vm.placement) {
        (VmPhase::Unknown, Some(placement)) => {
            Err(status::unreachable(&format!("node/{}", placement.node), "it is unreachable; it runs the VM"))
        }
        (
            VmPhase::Running
            | VmPhase::Blocked
            | VmPhase::Starting
            | VmPhase::ShuttingDown
            | VmPhase::Migrating,
            Some(placement),
        ) => Ok(&placement.node),
        (VmPhase::Failed, _) => {
            refused(format!("it has failed{why}, so it has no {what}"), format!("pvc vm start {name}"))
        }
        (VmPhase::Pending | VmPhase::Backoff, _) => {
            refused(format!("it does not run yet{why}, so it has no {what}"), format!("pvc vm info {name}"))
        }
        _ => refused(format!("it is off, so it has no {what}"), format!("pvc vm start {name}")),
    }
}

/// What the operating system in the VM says about itself.
pub(in crate::services) async fn ask_guest(shared: &Shared, vm: &Name) -> Result<v1::VmGuest, Status> {
    let world = fresh(shared).await?;
    let vm = world.vm(vm).map_err(refuse)?;
    let node = runs_on(&world, vm, AGENT)?;
    let mut host = host(shared, &world, node).await?;
    in_time(node, host.ask_guest(HostGuestRequest { uid: vm.uid().to_string() })).await
}

pub(in crate::services) async fn set_password(
    shared: &Shared,
    caller: &Identified,
    asked: v1::SetVmPasswordRequest,
) -> Result<v1::SetVmPasswordResponse, Status> {
    let vm = name("vm", "name", &asked.name)?;
    let bad = |text: &str| text.is_empty() || text.len() > PASSWORD_BYTES_MAX || text.contains(['\0', '\n']);
    if bad(&asked.user) || bad(&asked.password) {
        let detail = format!("user and password: one line each, 1 to {PASSWORD_BYTES_MAX} bytes");
        return Err(refuse(Rejection::invalid("one-line", format!("vm/{vm}"), detail)));
    }
    let world = fresh(shared).await?;
    let vm = caller.vm(&world, &vm).map_err(refuse)?;
    let node = runs_on(&world, vm, AGENT)?;
    let mut host = host(shared, &world, node).await?;
    let request =
        HostPasswordRequest { uid: vm.uid().to_string(), user: asked.user, password: asked.password };
    in_time(node, host.set_guest_password(request)).await
}

pub(in crate::services) async fn change_ssh_keys(
    shared: &Shared,
    caller: &Identified,
    asked: v1::ChangeVmSshKeysRequest,
) -> Result<v1::VmSshKeys, Status> {
    let world = fresh(shared).await?;
    let vm = caller.vm(&world, &name("vm", "name", &asked.name)?).map_err(refuse)?;
    let subject = vm.subject();
    let keys = |field, keys| ssh_keys(&FieldPath::new(&subject), field, keys).map_err(refuse);
    let (add, remove) = (keys("add", &asked.add)?, keys("remove", &asked.remove)?);
    for (index, key) in add.iter().enumerate() {
        pvc_proto::convert::check_new_ssh_key(&FieldPath::new(&subject).item("add", index), key)
            .map_err(refuse)?;
    }
    let request = v1::ChangeVmSshKeysRequest { name: vm.uid().to_string(), user: asked.user, add, remove };
    let node = runs_on(&world, vm, AGENT)?;
    in_time(node, host(shared, &world, node).await?.change_guest_ssh_keys(request)).await
}

/// The cloud-init data of a VM: the files of its seed disk.
pub(in crate::services) async fn seed(
    shared: &Shared,
    caller: &Identified,
    vm: &Name,
) -> Result<v1::VmSeed, Status> {
    let world = fresh(shared).await?;
    let vm = if world.has_strict_roles() { caller.vm(&world, vm) } else { world.vm(vm).map(AsRef::as_ref) }
        .map_err(refuse)?;
    let network = |vni: pvc_model::network::Vni| world.networks.get(&vni.name()).map(|network| &**network);
    let seed = pvc_seed::of_vm(vm, network).map_err(|error| status::internal(&error.to_string()))?;
    let Some(seed) = seed else {
        let help = format!("pvc vm modify {} --field cloud_init.user=NAME gives it one", vm.meta.name);
        return Err(refuse(
            Rejection::precondition("vm-has-seed", vm.subject(), "it has no seed disk").help(help),
        ));
    };
    Ok(v1::VmSeed {
        meta_data: seed.meta_data,
        user_data: seed.user_data,
        network_config: seed.network_config.unwrap_or_default(),
        vendor_data: seed.vendor_data.unwrap_or_default(),
    })
}

pub(in crate::services) async fn fresh(shared: &Shared) -> Result<World, Status> {
    shared.world(v1::Consistency::Linearizable.into()).await
}

pub(in crate::services) async fn host(
    shared: &Shared,
    world: &World,
    node: &Name,
) -> Result<HostServiceClient<Channel>, Status> {
    host_on(shared, Line::Users, world, node).await
}

pub(in crate::services) async fn host_on(
    shared: &Shared,
    line: Line,
    world: &World,
    node: &Name,
) -> Result<HostServiceClient<Channel>, Status> {
    shared.hosts.host_on(line, node, &Shared::node_address(world, node)?).await
}
