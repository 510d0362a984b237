//! The demo's VM: its spec, and how it is started, whatever state an earlier demo has left it in.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context as _, bail};
use pvc_client::{CallError, Client, request_id};
use pvc_proto::v1::{
    CreateVmRequest, DirectBoot, Disk, GetVmRequest, Nic, StartVmRequest, Task, TaskState, Vm, VmPhase,
    VmSpec,
};
use tokio::time::Instant;
use tonic::Code;

use super::console;
use super::ping::Pings;
use super::say::{Teller, seconds};
use crate::enrolment::POOL;
use crate::guest;
use crate::host_view::SHARED_DIR;
use crate::plan::AddressPlan;
use crate::wiring::VM_BRIDGE;

/// Name of the VM.
pub const NAME: &str = "demo1";
/// Folder with the VM's kernel, in the folder that all hosts share.
pub const BOOT_DIR: &str = "guest";

const DISK: &str = "demo1-data";
const DISK_BYTES: u64 = 64 << 20;
const MEMORY_MIB: u64 = 128;
/// Time limit for a boot with pure emulation on a small, busy machine.
const BOOT_LIMIT: Duration = Duration::from_secs(120);

/// Time from the start command to the guest's first console line and first ping answer. Zero if it was already running.
#[derive(Debug, Clone, Copy)]
pub struct Boot {
    pub first_line: Duration,
    pub first_answer: Duration,
}

/// The VM's address, which its kernel gets on the command line.
pub fn address(addresses: AddressPlan) -> Ipv4Addr {
    addresses.guest(1)
}

fn spec(address: Ipv4Addr) -> VmSpec {
    let at = |name: &str| format!("{SHARED_DIR}/{BOOT_DIR}/{name}");
    VmSpec {
        vcpus: 1,
        memory_mib: MEMORY_MIB,
        disks: vec![Disk {
            volume: DISK.to_owned(),
            create_bytes: DISK_BYTES,
            pool: POOL.to_owned(),
            ..Disk::default()
        }],
        nics: vec![Nic { bridge: VM_BRIDGE.to_owned(), ..Nic::default() }],
        tags: vec!["demo".to_owned()],
        boot: Some(DirectBoot {
            kernel: at(guest::KERNEL),
            initrd: at(guest::INITRAMFS),
            cmdline: format!(
                "console=ttyS0 quiet pvc.name={NAME} pvc.ip={address}/{}",
                AddressPlan::PREFIX_LEN
            ),
        }),
        ..VmSpec::default()
    }
}

/// Fetches the VM. `None` if it does not exist.
pub async fn get(client: &Client) -> Result<Option<Vm>, CallError> {
    let request = GetVmRequest { name: NAME.to_owned(), ..GetVmRequest::default() };
    match client.vms().get_vm(request).await {
        Ok(vm) => Ok(Some(vm.into_inner())),
        Err(status) if status.code() == Code::NotFound => Ok(None),
        Err(status) => Err(status.into()),
    }
}

/// Fetches the VM, which must exist, and the node where it is placed.
pub async fn placed(client: &Client) -> anyhow::Result<(Vm, String)> {
    let vm = get(client).await?.context("the VM is gone: somebody has removed it")?;
    let node =
        vm.status.as_ref().and_then(|status| status.placement.as_ref()).map(|place| place.node.clone());
    Ok((vm, node.context("the VM has no node")?))
}

/// Defines the VM unless it exists.
pub async fn define(client: &Client, tell: &Teller, address: Ipv4Addr) -> anyhow::Result<()> {
    if get(client).await?.is_some() {
        tell.line(&format!("{NAME} was already defined by an earlier demo"));
        return Ok(());
    }
    let spec = spec(address);
    let boot = spec.boot.as_ref().expect("the demo boots a kernel");
    let memory = format!("{MEMORY_MIB}M");
    let nic = format!("bridge={VM_BRIDGE}");
    let disk = format!("{DISK}:{}M,pool={POOL}", DISK_BYTES >> 20);
    let words = ["vm", "define", NAME, "--vcpus", "1", "--memory", &memory, "--disk", &disk, "--nic", &nic];
    let boot = ["--kernel", &boot.kernel, "--initrd", &boot.initrd, "--cmdline", &boot.cmdline];
    tell.pvc(&[&words[..], &boot, &["--tag", "demo"]].concat());
    let request = CreateVmRequest {
        name: NAME.to_owned(),
        spec: Some(spec.clone()),
        request_id: request_id(),
        ..CreateVmRequest::default()
    };
    client.vms().create_vm(request).await.map_err(CallError::from)?;
    Ok(())
}

/// Starts the VM unless it runs, and waits for its first console line and its first ping answer.
pub async fn start(client: &Client, tell: &Teller, address: Ipv4Addr) -> anyhow::Result<Option<Boot>> {
    let vm = get(client).await?.context("the VM is gone: somebody has removed it")?;
    // An interrupted demo may have left a running task.
    if !vm.task.is_empty() {
        tell.line(&format!("waiting for task {}, which is running", vm.task));
        follow(client, tell, &vm.task).await?;
    }
    let (running, started) = (is_running(client).await?, Instant::now());
    let mut first_line = Duration::ZERO;
    let boots = console::boots(client, NAME).await.unwrap_or(0);
    if !running {
        tell.pvc(&["vm", "start", NAME]);
        let request =
            StartVmRequest { name: NAME.to_owned(), request_id: request_id(), ..StartVmRequest::default() };
        let task = client.vms().start_vm(request).await.map_err(CallError::from)?.into_inner();
        let task = name_of(&task);
        // The first console line may appear before the task ends.
        let ended = async { succeed(follow(client, tell, &task).await?).map(drop) };
        let spoken = async {
            console::wait_for_boot(client, NAME, boots, started + BOOT_LIMIT).await?;
            Ok(started.elapsed())
        };
        (_, first_line) = tokio::try_join!(ended, spoken)?;
    }
    let pings = Pings::start(address).context("could not open a socket for pings")?;
    if !pings.answered_within(BOOT_LIMIT).await {
        bail!("the guest does not answer pings at {address}; `pvc vm log {NAME}` shows its console");
    }
    let (_, node) = placed(client).await?;
    if running {
        tell.line(&format!("it is already running on {node}, and answers at {address}"));
        return Ok(None);
    }
    let first_answer = started.elapsed();
    tell.line(&format!(
        "it runs on {node}: first line on its console after {}, first answer to a ping after {}",
        seconds(first_line),
        seconds(first_answer)
    ));
    Ok(Some(Boot { first_line, first_answer }))
}

async fn is_running(client: &Client) -> anyhow::Result<bool> {
    let vm = get(client).await?.context("the VM is gone: somebody has removed it")?;
    Ok(vm.status.is_some_and(|status| status.phase() == VmPhase::Running))
}

/// A task's name.
pub fn name_of(task: &Task) -> String {
    task.meta.as_ref().map(|meta| meta.name.clone()).unwrap_or_default()
}

/// Follows a task until it ends, and prints each stage once.
pub async fn follow(client: &Client, tell: &Teller, task: &str) -> Result<Task, CallError> {
    let mut told = String::new();
    client
        .follow_task(task, |task| {
            if task.state() != TaskState::Running {
                return;
            }
            let extra = [task.progress.as_str(), task.message.as_str()];
            let extra = extra.into_iter().filter(|text| !text.is_empty()).collect::<Vec<_>>().join("; ");
            let line = [task.stage.as_str(), &extra].join(if extra.is_empty() { "" } else { ": " });
            if line != told {
                tell.line(&format!("… {line}"));
                told = line;
            }
        })
        .await
}

/// Returns an error unless the task has succeeded.
pub fn succeed(task: Task) -> anyhow::Result<Task> {
    match task.state() {
        TaskState::Succeeded => Ok(task),
        _ => {
            bail!("task {} ({}) failed: {}", name_of(&task), task.title(), task.message)
        }
    }
}
