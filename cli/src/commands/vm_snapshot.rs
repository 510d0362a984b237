//! `pvc vm snapshot`.

use pvc_proto::v1::{
    CreateVmSnapshotRequest, DeleteVmSnapshotRequest, RenameVmSnapshotRequest, RollBackVmRequest, Vm,
    VmPhase, VolumeSnapshot,
};

use super::{vm, volume};
use crate::args::vm_copy::SnapshotCommand;
use crate::call::request_id;
use crate::context::Context;
use crate::failure::Failure;
use crate::follow;
use crate::show;

pub async fn run(cx: &mut Context<'_>, command: SnapshotCommand) -> Result<(), Failure> {
    let (task, wait) = match command {
        SnapshotCommand::Add { vm, snapshot, memory, wait } => {
            let request = CreateVmSnapshotRequest { vm, snapshot, memory, request_id: request_id() };
            (cx.call(request).await?, wait)
        }
        SnapshotCommand::RollBack { vm, snapshot, wait } => {
            let subject = format!("vm/{vm}");
            cx.confirm(&subject, &format!("the present content of all disks of {subject} is lost"))?;
            (cx.call(RollBackVmRequest { vm, snapshot, request_id: request_id() }).await?, wait)
        }
        SnapshotCommand::Remove { vm, snapshot, wait } => {
            cx.confirm(
                &format!("vm/{vm}@{snapshot}"),
                &format!("snapshot {snapshot} of vm/{vm} is deleted"),
            )?;
            let request = DeleteVmSnapshotRequest { vm, snapshot, request_id: request_id() };
            (cx.call(request).await?, wait)
        }
        SnapshotCommand::Rename { vm, snapshot, new_name } => {
            let sentence = format!("snapshot {snapshot} of vm/{vm} is now {new_name}");
            let request =
                RenameVmSnapshotRequest { vm: vm.clone(), snapshot, new_name, request_id: request_id() };
            let renamed = cx.call(request).await?;
            return cx.done(&renamed, &vm, sentence);
        }
        SnapshotCommand::List { vm } => return list(cx, vm).await,
    };
    follow::finish(cx, task, wait).await
}

/// A snapshot of a running VM, for the time in which something is copied from it. None: it needs none.
pub async fn for_a_copy(cx: &mut Context<'_>, name: &str, vm: &Vm) -> Result<Option<String>, Failure> {
    let has_disk = vm.spec.iter().flat_map(|spec| &spec.disks).any(|disk| !disk.cdrom);
    if !has_disk || show::vm::phase(vm) == VmPhase::Stopped {
        return Ok(None);
    }
    let request_id = request_id();
    let snapshot = format!("copy-{}", request_id.get(..8).unwrap_or(&request_id));
    let (vm, memory) = (name.to_owned(), false);
    let task =
        cx.call(CreateVmSnapshotRequest { vm, snapshot: snapshot.clone(), memory, request_id }).await?;
    follow::succeeded(cx, task).await?;
    Ok(Some(snapshot))
}

/// Deletes it. A failure is only told, because the copy is complete.
pub async fn after_a_copy(cx: &mut Context<'_>, vm: &str, snapshot: Option<String>) {
    let Some(snapshot) = snapshot else { return };
    let request =
        DeleteVmSnapshotRequest { vm: vm.to_owned(), snapshot: snapshot.clone(), request_id: request_id() };
    if let Err(failure) = cx.call(request).await {
        let why = failure.detail;
        cx.io.note(format!("snapshot {snapshot} of vm/{vm} was made for the copy, and stays: {why}"));
    }
}

/// The snapshots that all disks have.
async fn list(cx: &mut Context<'_>, name: String) -> Result<(), Failure> {
    let reply = vm::get(cx, &name).await?;
    let mut common: Option<Vec<VolumeSnapshot>> = None;
    for disk in reply.spec.clone().unwrap_or_default().disks.iter().filter(|disk| !disk.cdrom) {
        let volume = volume::get(cx, &disk.volume).await?;
        if volume.spec.is_some_and(|spec| spec.image) {
            continue;
        }
        let mut snapshots = volume.status.unwrap_or_default().snapshots;
        if let Some(before) = common {
            snapshots = before.into_iter().filter_map(|one| both(one, &snapshots)).collect();
        }
        common = Some(snapshots);
    }
    let snapshots = common.unwrap_or_default();
    let names = || snapshots.iter().map(|snapshot| snapshot.name.clone()).collect();
    cx.reply(&snapshots, |colour| show::volume::snapshots(&snapshots, colour), names)
}

fn both(one: VolumeSnapshot, others: &[VolumeSnapshot]) -> Option<VolumeSnapshot> {
    let other = others.iter().find(|other| other.name == one.name)?;
    Some(VolumeSnapshot {
        size_bytes: one.size_bytes + other.size_bytes,
        ready: one.ready && other.ready,
        deleting: one.deleting || other.deleting,
        memory: one.memory || other.memory,
        ..one
    })
}
