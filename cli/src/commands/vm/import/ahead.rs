//! The runs of an import that is copied ahead. No failure cancels its task, because the copy may have taken days.
//!
//! What must never happen here: a disk is completed while the source may have run since another one was read.

use std::time::Duration;

use pvc_proto::v1::{GetVolumeRequest, Task, VmImportPlan, VolumePhase};
use tokio::time::sleep;

use super::files::{Opened, finish, has_disks, is_disk};
use crate::call::Session;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::follow;
use crate::show::words::name;
use crate::upload::blocks::{BlockUpload, Pass};

const CONFIRM_EVERY: Duration = Duration::from_secs(3);
/// A node that fails loses blocks, so a disk may need another pass.
const REPEATED_PASSES_MAX: u32 = 3;

struct Disk<'a> {
    opened: &'a Opened<'a>,
    upload: BlockUpload<'a>,
    pass: Pass,
}

/// Returns the disks after one pass over each.
async fn compare<'a>(cx: &mut Context<'_>, files: &'a [Opened<'a>]) -> Result<Vec<Disk<'a>>, Failure> {
    let mut disks = Vec::new();
    for opened in files.iter().filter(|opened| is_disk(opened.file)) {
        let upload =
            BlockUpload::new(cx.session()?, &opened.file.volume, &opened.file.volume_uid, &opened.source);
        let pass = upload.pass(cx).await?;
        upload.flush().await?;
        disks.push(Disk { opened, upload, pass });
    }
    Ok(disks)
}

fn sent_bytes(disks: &[Disk<'_>]) -> u64 {
    disks.iter().map(|disk| disk.pass.sent_bytes).sum()
}

/// Returns how many bytes were sent: after one pass in a run ahead, and otherwise when the task has succeeded.
pub(super) async fn run(
    cx: &mut Context<'_>,
    task: &Task,
    plan: &VmImportPlan,
    files: &[Opened<'_>],
    is_ahead: bool,
) -> Result<u64, Failure> {
    let session = cx.session()?;
    let watch = async {
        loop {
            sleep(CONFIRM_EVERY).await;
            if let Some(failure) = failed_volume(&session, plan).await {
                return failure;
            }
        }
    };
    let run = async { if is_ahead { copy(cx, files).await } else { complete(cx, task, files).await } };
    tokio::select! {
        sent = run => match sent {
            Err(failure) if failure.exit != Exit::Unreachable => Err(failed_volume(&session, plan).await.unwrap_or(failure)),
            sent => sent,
        },
        failure = watch => Err(failure),
        _ = tokio::signal::ctrl_c() => Err(Failure::new(Exit::Interrupted, &task.subject, "the import was interrupted")),
    }
}

/// The task outlives it, so that the other disks keep their copies.
async fn failed_volume(session: &Session, plan: &VmImportPlan) -> Option<Failure> {
    for disk in plan.spec.iter().flat_map(|spec| &spec.disks) {
        let request = GetVolumeRequest { name: disk.volume.clone(), ..GetVolumeRequest::default() };
        let status = session.call(request).await.ok().and_then(|volume| volume.status);
        if let Some(status) = status.filter(|status| status.phase() == VolumePhase::Failed) {
            let failure = Failure::new(Exit::TaskFailed, format!("volume/{}", disk.volume), status.reason);
            return Some(
                failure
                    .rule("task-failed")
                    .help("the next run sends this disk again; the others keep their copies"),
            );
        }
    }
    None
}

async fn copy(cx: &mut Context<'_>, files: &[Opened<'_>]) -> Result<u64, Failure> {
    let disks = compare(cx, files).await?;
    let Some(disk) = disks.iter().find(|disk| disk.pass.was_complete) else { return Ok(sent_bytes(&disks)) };
    let subject = format!("volume/{}", disk.opened.file.volume);
    let failure =
        Failure::new(Exit::Conflict, subject, "its node still completes it for an earlier final run");
    Err(failure
        .rule("volume-busy")
        .help("repeat the command when `pvc storage volume list` shows it as ready"))
}

async fn complete(cx: &mut Context<'_>, task: &Task, files: &[Opened<'_>]) -> Result<u64, Failure> {
    let mut disks = compare(cx, files).await?;
    let mut sent_bytes = sent_bytes(&disks);
    // These are only compared. That must be done before the last disk ends the task.
    disks.sort_by_key(|disk| !disk.pass.was_complete);
    for _ in 0..=REPEATED_PASSES_MAX {
        disks.iter().try_for_each(|disk| disk.opened.source.require_intact(disk.pass.checksum))?;
        let Some(index) = verified(cx, task, &disks).await? else {
            return finish(cx, task, files).await.map(|()| sent_bytes);
        };
        let disk = &mut disks[index];
        let again = disk.upload.pass(cx).await?;
        if again.checksum != disk.pass.checksum {
            return Err(disk.opened.source.changed());
        }
        sent_bytes += again.sent_bytes;
    }
    Err(Failure::new(
        Exit::Other,
        &task.subject,
        "a disk reads back with other data than was sent, again and again",
    ))
}

/// Completes the disks, and waits until the nodes have verified them or the task has ended. Otherwise returns the one that differs.
async fn verified(cx: &mut Context<'_>, task: &Task, disks: &[Disk<'_>]) -> Result<Option<usize>, Failure> {
    for (index, disk) in disks.iter().enumerate() {
        if !disk.upload.complete(disk.pass.checksum).await? {
            return Ok(Some(index));
        }
    }
    tokio::select! {
        followed = follow::until(cx, name(task.meta.as_ref()), has_disks) => followed.map(|_| None),
        index = differing(disks) => Ok(Some(index)),
    }
}

/// The task reports all else that goes wrong.
async fn differing(disks: &[Disk<'_>]) -> usize {
    loop {
        sleep(CONFIRM_EVERY).await;
        for (index, disk) in disks.iter().enumerate() {
            if disk.upload.complete(disk.pass.checksum).await == Ok(false) {
                return index;
            }
        }
    }
}
