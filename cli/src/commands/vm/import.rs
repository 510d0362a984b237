//! `pvc vm import`: sends the files of a saved VM to the task that imports them.

use futures::future;
use pvc_proto::v1::{ImportVmRequest, PlanVmImportRequest, Task, UploadFirmwareFileRequest, VmImportPlan};

use super::get;
use crate::args::vm_copy;
use crate::call::request_id;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::saved_vm::SavedVm;
use crate::show::words::name;
use crate::{download, follow, show, spec, upload};

const FIRMWARE_BYTES_MAX: u64 = 2 << 20;

pub async fn run(cx: &mut Context<'_>, import: vm_copy::Import) -> Result<(), Failure> {
    let mut saved = SavedVm::open(&import.source)?;
    let request = with_options(saved.request()?, &import)?;
    let plan = cx.call(PlanVmImportRequest { request: Some(request.clone()) }).await?;
    if import.dry_run {
        cx.reply(&plan, |colour| show::import::plan(&plan, colour), || vec![plan.name.clone()])?;
        return if plan.obstacles.is_empty() { Ok(()) } else { Err(Failure::only_exit(Exit::Refused)) };
    }
    let task = cx.call(request).await?;
    let id = name(task.meta.as_ref());
    match send(cx, &task, &plan, &mut saved).await {
        Ok(()) => {}
        Err(failure) if failure.rule == "same-file" => {
            return Err(
                failure.help(format!("the first files continue the import; pvc task cancel {id} ends it"))
            );
        }
        Err(failure) if download::can_resume(&failure) => {
            return Err(
                failure.help(format!("the same command continues the import; pvc task cancel {id} ends it"))
            );
        }
        Err(failure) => return Err(follow::cancelled(cx, id, failure).await),
    }
    let vm_name = task.subject.trim_start_matches("vm/");
    let vm = get(cx, vm_name).await?;
    let has_nic = vm.spec.as_ref().is_some_and(|spec| !spec.nics.is_empty());
    let hint = if has_nic { "" } else { "; it has no NIC yet: pvc vm network add" };
    if !cx.global.quiet {
        show::import::notes(&plan).for_each(|note| cx.io.note(note));
    }
    cx.done(&vm, vm_name, format!("vm/{vm_name} imported from {}{hint}", import.source.display()))
}

fn with_options(mut request: ImportVmRequest, import: &vm_copy::Import) -> Result<ImportVmRequest, Failure> {
    for pool in &import.pools {
        match pool.rsplit_once('=') {
            Some((old, new)) => drop(request.pools.insert(old.to_owned(), new.to_owned())),
            None => request.pool.clone_from(pool),
        }
    }
    Ok(ImportVmRequest {
        networks: crate::commands::cluster_import::pairs("--network", &import.networks)?,
        name: import.name.clone().unwrap_or_default(),
        nics: import.nics.iter().map(|nic| spec::nic::nic(nic)).collect::<Result<_, _>>()?,
        vm: import.vm.clone().unwrap_or_default(),
        size: import.size.clone().unwrap_or_default(),
        drop_devices: import.drop_devices,
        request_id: request_id(),
        ..request
    })
}

/// Returns when the task has ended.
async fn send(
    cx: &mut Context<'_>,
    task: &Task,
    plan: &VmImportPlan,
    saved: &mut SavedVm,
) -> Result<(), Failure> {
    let missing: Vec<_> = task.files.iter().filter(|file| !file.arrived).collect();
    let mut sources = Vec::new();
    for file in &missing {
        let parts =
            plan.files.iter().find(|planned| planned.name == file.name).map(|planned| &planned.parts[..]);
        sources.push(saved.source(&file.name, parts.unwrap_or_default())?.exported_with(&file.crc32));
    }
    let mut uploads = Vec::new();
    for (file, source) in missing.iter().zip(&sources) {
        if file.volume.is_empty() {
            let (task, file) = (name(task.meta.as_ref()).to_owned(), file.name.clone());
            let data = source.read_all(FIRMWARE_BYTES_MAX)?;
            cx.call(UploadFirmwareFileRequest { task, file, data, request_id: request_id() }).await?;
        } else {
            uploads.push(Box::pin(
                upload::send(cx, &file.volume, file.volume_uid.clone(), source).await?.stand_by(),
            ));
        }
    }
    let stand_by = async {
        if uploads.is_empty() { future::pending().await } else { future::select_all(uploads).await.0 }
    };
    tokio::select! {
        ended = follow::succeeded(cx, task.clone()) => ended,
        failure = stand_by => Err(failure),
    }
}
