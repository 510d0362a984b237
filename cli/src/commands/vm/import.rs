//! `pvc vm import`: sends the files of an exported directory or of an OVA file to the task that imports them.

use futures::future;
use pvc_proto::v1::{ImportVmRequest, Task, UploadFirmwareFileRequest};

use super::get;
use crate::args::vm_copy;
use crate::call::request_id;
use crate::context::Context;
use crate::failure::Failure;
use crate::saved_vm::SavedVm;
use crate::show::words::name;
use crate::{download, follow, spec, upload};

const FIRMWARE_BYTES_MAX: u64 = 2 << 20;

pub async fn run(cx: &mut Context<'_>, import: vm_copy::Import) -> Result<(), Failure> {
    let vm_copy::Import { source, nics, name: new_name, pool } = import;
    let saved = SavedVm::open(&source)?;
    let nics = nics.iter().map(|nic| spec::nic::nic(nic)).collect::<Result<_, _>>()?;
    let request = ImportVmRequest {
        name: new_name.unwrap_or_default(),
        pool,
        nics,
        request_id: request_id(),
        ..saved.request()
    };
    let task = cx.call(request).await?;
    let id = name(task.meta.as_ref());
    match send(cx, &task, &saved).await {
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
    cx.done(&vm, vm_name, format!("vm/{vm_name} imported from {}{hint}", source.display()))
}

/// Returns when the task has ended.
async fn send(cx: &mut Context<'_>, task: &Task, saved: &SavedVm) -> Result<(), Failure> {
    let missing: Vec<_> = task.files.iter().filter(|file| !file.arrived).collect();
    let sources = missing.iter().map(|file| saved.source(file)).collect::<Result<Vec<_>, _>>()?;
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
