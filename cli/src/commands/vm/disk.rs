//! `pvc vm disk` and `pvc vm cd`.

use pvc_proto::v1::{Disk, DiskChange, ListTasksRequest, Task, UpdateVmRequest, Vm};

use super::edit::{send, when};
use super::get;
use crate::args::vm_disk::{CdCommand, DiskCommand};
use crate::commands::storage::volume;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::{follow, show, spec};

pub async fn disk(cx: &mut Context<'_>, command: DiskCommand) -> Result<(), Failure> {
    match command {
        DiskCommand::List { vm } => {
            let reply = get(cx, &vm).await?;
            let vm_spec = reply.spec.clone().unwrap_or_default();
            let lines = show::vm::disks(&vm_spec).iter().map(|line| format!("{line}\n")).collect();
            cx.reply(&reply, |_| lines, || vm_spec.disks.iter().map(|disk| disk.volume.clone()).collect())
        }
        DiskCommand::Add { vm, disk, expected } => {
            let disk = spec::flags::disk(&disk)?;
            let sentence = format!("vm/{vm}: disk {} attached", disk.volume);
            change(
                cx,
                UpdateVmRequest { add_disks: vec![disk], ..of(vm, expected.expected_revision) },
                sentence,
            )
            .await
        }
        DiskCommand::Modify { vm, volume, bus, expected } => {
            let sentence = format!("vm/{vm}: disk {volume} modified");
            let change_disks = vec![DiskChange { volume, bus: bus.into() }];
            change(cx, UpdateVmRequest { change_disks, ..of(vm, expected.expected_revision) }, sentence).await
        }
        DiskCommand::Remove { vm, volume, expected } => {
            let sentence = format!(
                "vm/{vm}: disk {volume} removed; the volume stays, and is free once no running guest holds it"
            );
            let request =
                UpdateVmRequest { remove_disks: vec![volume], ..of(vm, expected.expected_revision) };
            change(cx, request, sentence).await
        }
    }
}

pub async fn cd(cx: &mut Context<'_>, command: CdCommand) -> Result<(), Failure> {
    match command {
        CdCommand::Insert { vm, image } => {
            let sentence = format!("vm/{vm}: CD {image} inserted");
            let cd = Disk { volume: image, cdrom: true, read_only: true, ..Disk::default() };
            change(cx, UpdateVmRequest { add_disks: vec![cd], ..of(vm, 0) }, sentence).await
        }
        CdCommand::Eject { vm, image } => {
            let what = image.as_ref().map_or("all CDs".to_owned(), |image| format!("CD {image}"));
            let sentence = format!("vm/{vm}: {what} ejected");
            let (eject_all_cds, eject_cds) = (image.is_none(), Vec::from_iter(image));
            change(cx, UpdateVmRequest { eject_all_cds, eject_cds, ..of(vm, 0) }, sentence).await
        }
    }
}

fn of(name: String, expected_revision: u64) -> UpdateVmRequest {
    UpdateVmRequest { name, expected_revision, ..UpdateVmRequest::default() }
}

async fn change(cx: &mut Context<'_>, request: UpdateVmRequest, sentence: String) -> Result<(), Failure> {
    let (name, vm) = (&request.name, send(cx, request.clone()).await?);
    let disks = vm.spec.as_ref().map_or(&[][..], |spec| &spec.disks);
    let has = |volume: &String| disks.iter().any(|disk| disk.volume == *volume);
    let is_changed =
        |change: &DiskChange| disks.iter().any(|disk| disk.volume == change.volume && disk.bus == change.bus);
    // An older leader ignores these fields.
    if !request.add_disks.iter().all(|disk| has(&disk.volume))
        || request.remove_disks.iter().chain(&request.eject_cds).any(has)
        || !request.change_disks.iter().all(is_changed)
        || request.eject_all_cds && disks.iter().any(|disk| disk.cdrom)
    {
        let detail = "the leader has an older version, and has not changed its disks";
        return Err(Failure::new(Exit::Other, format!("vm/{name}"), detail).help("finish the upgrade first"));
    }
    note_existing(cx, &vm, &request.add_disks).await;
    for disk in &request.add_disks {
        let Some(task) = hot_plug(cx, name, &vm, disk).await? else { continue };
        // Others' volumes may take hours.
        if disk.create_bytes == 0 && disk.image.is_empty() {
            let task = crate::show::words::name(task.meta.as_ref());
            let sentence =
                format!("vm/{name} gets {} when that is ready: pvc task watch {task}", disk.volume);
            return cx.done(&vm, name, sentence);
        }
        follow::succeeded(cx, task).await?;
    }
    // A removal never waits for a restart.
    let pending = if request.remove_disks.is_empty() { when(name, &vm) } else { String::new() };
    cx.done(&vm, name, sentence + &pending)
}

/// A disk with a size is blank only if no volume had its name. `vm` is the answer to the change that has added `disks`.
pub(super) async fn note_existing(cx: &mut Context<'_>, vm: &Vm, disks: &[Disk]) {
    if !cx.is_for_people() || cx.global.quiet {
        return;
    }
    let changed = vm.meta.as_ref().and_then(|meta| meta.update_time);
    for disk in disks.iter().filter(|disk| disk.create_bytes > 0 && disk.image.is_empty()) {
        let found = volume::get(cx, &disk.volume).await.ok().and_then(|found| found.meta);
        if found.is_some_and(|meta| meta.create_time != changed) {
            let name = &disk.volume;
            cx.io.note(format!(
                "note: volume/{name} exists already, so the disk is not blank: it has that data"
            ));
        }
    }
}

/// A running VM gets a volume that is not ready by a task, which the change of `vm` has started.
async fn hot_plug(cx: &mut Context<'_>, name: &str, vm: &Vm, disk: &Disk) -> Result<Option<Task>, Failure> {
    let changed = vm.meta.as_ref().and_then(|meta| meta.update_time);
    let request = ListTasksRequest { subject: format!("vm/{name}"), ..ListTasksRequest::default() };
    let task = cx.call(request).await?.tasks.into_iter().find(|task| {
        task.kind == "vm.attach-disk"
            && task.arguments.get("volume") == Some(&disk.volume)
            && task.start_time == changed
    });
    Ok(task)
}
