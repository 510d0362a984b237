//! The step VMs: the test's guest migrates from each node to the next one. After a failure, a new guest starts on the next node.

use std::time::Duration;

use pvc_model::cluster_test::{Figure, Findings, Step, Unit};
use pvc_model::command::TestWork;
use pvc_model::vm::MigrationMethod;
use pvc_model::volume::{Import, VolumeSpec};
use pvc_model::{Command, Name, Node, World};
use pvc_proto::convert::{FieldPath, vm_spec};
use pvc_proto::internal::v1::{HostUploadRequest, HostVmLogRequest};
use pvc_proto::v1;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use super::guest::{self, Output};
use super::run::{POLL_INTERVAL, Problem, Run, next_in_ring};
use crate::peers::Line;
use crate::services::hosts::{in_time, transfers};
use crate::services::shared::Shared;

const GUEST_TIMEOUT: Duration = Duration::from_secs(60);
const LOG_LINES: u32 = 3;

pub(super) async fn migrate_round(run: &Run) {
    // Where the guest runs, and its last round there.
    let mut running: Option<(Name, u32)> = None;
    let pool = run.chosen_pools().into_iter().max_by_key(|pool| {
        let world = run.world();
        (ring(&world, pool).len(), !world.is_local_pool(pool), *pool == world.default_pool())
    });
    for node in run.nodes_for(Step::Vms).await {
        let name = &node.meta.name;
        let findings = match &pool {
            _ if !holds_for(run, name, Node::is_reachable) => Findings::failed("it is unreachable"),
            _ if is_vm_stranded(run) => Findings::skipped("the test's VM is on an unreachable node"),
            None => Findings::skipped("the cluster has no pool"),
            Some(_) if !node.status.facts.machines.iter().any(|machine| machine.starts_with("pc-")) => {
                Findings::skipped("the test's VM needs an x86 host")
            }
            Some(pool) if !ring(&run.world(), pool).contains(name) => {
                Findings::skipped(format!("it takes no VMs in pool {pool}"))
            }
            Some(pool) => legs(run, pool, name, &mut running).await,
        };
        run.record(name, Step::Vms, findings).await;
    }
}

/// From the node, and also to it if no other node's leg ends there.
async fn legs(run: &Run, pool: &Name, node: &Name, running: &mut Option<(Name, u32)>) -> Findings {
    let mut found = leg_unless_lost(run, pool, node, running).await;
    let ring = ring(&run.world(), pool);
    if let Some(sender) = run.untested_sender(&ring, node).filter(|_| found.problems.is_empty()) {
        let problems = leg_unless_lost(run, pool, sender, running).await.problems;
        found.problems.extend(problems.iter().map(|problem| format!("from {sender}: {problem}")));
    }
    found
}

async fn leg_unless_lost(run: &Run, pool: &Name, node: &Name, running: &mut Option<(Name, u32)>) -> Findings {
    tokio::select! {
        biased;
        found = leg(run, pool, node, running) => found.unwrap_or_else(Findings::from),
        () = until_lost(run, node) => Findings::failed("it has become unreachable"),
    }
}

fn holds_for(run: &Run, node: &Name, condition: fn(&Node) -> bool) -> bool {
    run.world().nodes.get(node).is_some_and(|node| condition(node))
}

/// Whether the test's VM can't be removed before a node is fenced or back.
fn is_vm_stranded(run: &Run) -> bool {
    let world = run.world();
    let vm = world.vms.get(&run.test.scratch_name()).filter(|vm| !vm.is_proven_off());
    let placement = vm.and_then(|vm| vm.placement.as_ref());
    placement.is_some_and(|placement| !holds_for(run, &placement.node, Node::is_reachable))
}

/// The VM is not recovered, so its task on a dead host would not end.
async fn until_lost(run: &Run, node: &Name) {
    let mut heard = Instant::now();
    while heard.elapsed() < GUEST_TIMEOUT && !holds_for(run, node, Node::is_fenced) {
        sleep(POLL_INTERVAL).await;
        if holds_for(run, node, Node::is_reachable) {
            heard = Instant::now();
        }
    }
}

fn ring(world: &World, pool: &Name) -> Vec<Name> {
    let takes_vms =
        |name: &&Name| world.nodes[*name].spec.schedulable && !world.nodes[*name].spec.maintenance;
    world.nodes_with_pool(pool).filter(takes_vms).cloned().collect()
}

async fn leg(
    run: &Run,
    pool: &Name,
    node: &Name,
    running: &mut Option<(Name, u32)>,
) -> Result<Findings, Problem> {
    let round = match running.take() {
        Some((on, round)) if on == *node => round,
        Some(_) | None => start(run, pool, node).await?,
    };
    let mut found = Findings::default();
    let ring = ring(&run.world(), pool);
    let Some(to) = next_in_ring(&ring, node) else {
        found.notes.push("the VM ran, but there is no node to migrate to".to_owned());
        return Ok(found);
    };
    let name = run.test.scratch_name();
    let migrate = async {
        let method = Some(MigrationMethod::Live);
        let task = run.start(Command::MoveVm { name, node: Some(to.clone()), method }).await?;
        let task = run.succeeded(&task).await?;
        *running = Some((to.clone(), watch(run, to, round).await?));
        Ok::<_, Problem>(task)
    };
    let task = migrate.await.map_err(|problem| Problem(format!("on the way to {to}: {problem}")))?;
    let millis = task.ended.unwrap_or(task.started).millis_since(task.started);
    found.figures.push(Figure::new(format!("to {to}"), "migration", millis, Unit::Milliseconds));
    Ok(found)
}

/// Returns the guest's last round.
async fn start(run: &Run, pool: &Name, node: &Name) -> Result<u32, Problem> {
    let name = run.test.scratch_name();
    let import = Some(Box::new(Import { raw: true, ..Import::default() }));
    let task = run.renew_volume(VolumeSpec { import, ..VolumeSpec::new(pool.clone(), 0) }, node).await?;
    upload(run).await?;
    run.succeeded(&task).await?;
    let disk = v1::Disk { volume: name.to_string(), bus: v1::DiskBus::Virtio.into(), ..v1::Disk::default() };
    let wire = v1::VmSpec {
        vcpus: 1,
        memory_mib: guest::MEMORY_MIB,
        disks: vec![disk],
        no_screen: true,
        admin_only: true,
        recover: Some(false),
        restart: Some(v1::RestartPolicy { max_restarts: Some(0) }),
        ..v1::VmSpec::default()
    };
    let spec = vm_spec(&FieldPath::new("spec"), &wire)?;
    run.submit(run.command(TestWork::CreateVm(Box::new(spec)))).await?;
    run.succeeded(&run.start(Command::StartVm { name, node: Some(node.clone()) }).await?).await?;
    watch(run, node, 0).await
}

async fn upload(run: &Run) -> Result<(), Problem> {
    let deadline = Instant::now() + GUEST_TIMEOUT;
    loop {
        let world = run.world();
        let volume = world.volume(&run.test.scratch_name())?;
        let disk = guest::disk();
        let piece = HostUploadRequest {
            uid: volume.meta.uid.to_string(),
            file_bytes: disk.len() as u64,
            data: disk.into(),
            last: true,
            ..HostUploadRequest::default()
        };
        let sent = match &volume.status.worker {
            Some(worker) => {
                in_time(worker, transfers(&run.shared, &world, worker, Line::Uploads).await?.upload(piece))
                    .await
            }
            None => Err(Status::unavailable("no node can create the VM's disk")),
        };
        match sent {
            // The worker may not know the volume yet.
            Err(status) if status.code() == Code::Unavailable && Instant::now() < deadline => {
                sleep(POLL_INTERVAL).await
            }
            sent => return Ok(sent.map(drop)?),
        }
    }
}

/// Waits until the guest has checked all its blocks on this node, after the round `since`. Returns its last round.
async fn watch(run: &Run, node: &Name, since: u32) -> Result<u32, Problem> {
    let deadline = Instant::now() + GUEST_TIMEOUT;
    let mut first = None;
    while Instant::now() < deadline {
        match guest::last_output(&console(run, node).await?) {
            Some(Output::Failure(what)) => return Err(Problem(format!("the VM reports on {node}: {what}"))),
            // The log still has the rounds of an earlier stay on this node.
            Some(Output::Round(round)) if round > since && round > *first.get_or_insert(round) => {
                return Ok(round);
            }
            Some(Output::Round(_)) | None => sleep(POLL_INTERVAL).await,
        }
    }
    Err(Problem(format!("the VM has made no progress on {node} for {} s", GUEST_TIMEOUT.as_secs())))
}

async fn console(run: &Run, node: &Name) -> Result<String, Problem> {
    let world = run.world();
    let uid = world.vm(&run.test.scratch_name())?.uid().to_string();
    let mut host = run.shared.hosts.host(node, &Shared::node_address(&world, node)?).await?;
    let read = async {
        let mut log =
            host.tail_vm_log(HostVmLogRequest { uid, lines: LOG_LINES, follow: false }).await?.into_inner();
        let mut text = Vec::new();
        while let Some(chunk) = log.message().await? {
            text.extend_from_slice(&chunk.data);
        }
        Ok(tonic::Response::new(text))
    };
    Ok(String::from_utf8_lossy(&in_time(node, read).await?).into_owned())
}
