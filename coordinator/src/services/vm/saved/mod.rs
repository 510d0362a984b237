//! `SavedVmService`: exports and imports of whole VMs.

pub(in crate::services) mod descriptor;
mod foreign;
mod images;
pub(in crate::services) mod plan;

use futures::{StreamExt as _, stream};
use pvc_client::content::Checksum;
use pvc_model::command::{exported_vm, imported_vm, stored_snapshot, task_snapshot};
use pvc_model::task::{TaskFile, TaskKind};
use pvc_model::written::clip;
use pvc_model::{Command, Name, Rejection, Task, Vm, Volume, World};
use pvc_proto::internal::v1::HostFirmwareRequest;
use pvc_proto::v1;
use pvc_proto::v1::saved_vm_service_server::SavedVmService;
use tonic::{Code, Request, Response, Status};

use self::descriptor::Descriptor;
use super::host::{fresh, host};
use super::vm;
use crate::services::answers::Answers;
use crate::services::caller::{Caller, Identified};
use crate::services::hosts::in_time;
use crate::services::objects::Reply;
use crate::services::shared::{Shared, name, refuse};
use crate::services::storage::volume_download::{self, no_reader, readers};
use crate::status;

/// The endings of the files with firmware state.
pub(in crate::services) const FIRMWARE_KINDS: [&str; 3] = ["nvram", "tpm12", "tpm2"];
const FIRMWARE_BYTES_MAX: usize = 2 << 20;

pub struct SavedVms(pub Shared);

#[tonic::async_trait]
impl SavedVmService for SavedVms {
    async fn export_vm(&self, request: Request<v1::ExportVmRequest>) -> Reply<v1::Task> {
        self.0.start(request, |request| Ok(Command::ExportVm { name: vm(&request.name)? })).await
    }

    type DownloadExportFileStream = Answers<v1::VolumePiece>;

    async fn download_export_file(
        &self,
        request: Request<v1::DownloadExportFileRequest>,
    ) -> Reply<Self::DownloadExportFileStream> {
        let (caller, request) = (Identified::of(&request)?, request.into_inner());
        let world = fresh(&self.0).await?;
        let task = world.task(&name("task", "task", &request.task)?).map_err(refuse)?;
        let vm = exported_vm(&world, task).and_then(|vm| caller.vm(&world, &vm.meta.name)).map_err(refuse)?;
        let file = file_of(task, &request.file)?;
        let has_snapshot = matches!(task.kind, TaskKind::VmExport { off_at: None, .. });
        let snapshot =
            |volume: &Volume| (has_snapshot && !volume.spec.image).then(|| task_snapshot(&task.meta.name));
        let pieces = match &file.volume {
            Some((volume, _)) => {
                let snapshot = snapshot(world.volume(volume).map_err(refuse)?).map(|name| name.to_string());
                let (name, snapshot) = (volume.to_string(), snapshot.unwrap_or_default());
                volume_download::read(
                    &self.0,
                    &caller,
                    v1::DownloadVolumeRequest { name, snapshot, offset: request.offset },
                )
                .await?
            }
            None => {
                let (disk, mut read) = firmware_request(&world, vm, &file.name)?;
                if let Some(snapshot) = snapshot(disk) {
                    read.snapshot = stored_snapshot(disk, &snapshot).map_err(refuse)?.to_string();
                }
                pieces_of(self.firmware(&world, disk, read).await?, request.offset)
            }
        };
        let (shared, task) = (self.0.clone(), task.meta.name.clone());
        Ok(Response::new(pieces.inspect(move |_| shared.renew_transfer(&task)).boxed()))
    }

    async fn finish_export(&self, request: Request<v1::FinishExportRequest>) -> Reply<v1::ExportDescriptor> {
        let (caller, request) = (Caller::of(&request)?, request.into_inner());
        let name = name("task", "task", &request.task)?;
        let world = fresh(&self.0).await?;
        let task = world.task(&name).map_err(refuse)?;
        let files =
            request.files.iter().filter(|saved| saved.size_bytes > 0).map(|saved| saved_file(task, saved));
        let mut files = files.collect::<Result<Vec<_>, _>>()?;
        // Without its size, an import would take a part of a disk for the whole.
        for disk in task.kind.files().iter().filter(|file| file.volume.is_some()) {
            if files.iter().all(|saved| saved.name != disk.name) {
                files.push(disk.clone());
            }
        }
        // A repeated request gets the descriptor again.
        let committed =
            self.0.submit(&caller, Command::FinishExport { task: name }, &request.request_id).await?;
        let vm = committed.world.vm_by_uid(task.subject.uid());
        let vm = vm.ok_or_else(|| refuse(Rejection::not_found(task.subject.to_string())))?;
        let networks = descriptor::SavedNetwork::of_vm(&committed.world, vm);
        let content = Descriptor { networks, ..Descriptor::of(vm, files) }
            .write()
            .map_err(|error| status::internal(&error))?;
        let saved_as = task.subject.to_string().replace("vm/", "");
        Ok(Response::new(v1::ExportDescriptor { name: format!("{saved_as}.yaml"), content }))
    }

    async fn import_vm(&self, request: Request<v1::ImportVmRequest>) -> Reply<v1::Task> {
        let (caller, world) = (Caller::of(&request)?, fresh(&self.0).await?);
        let images = images::inspect(&self.0, &world, &caller, request.get_ref()).await?;
        let command = |request: v1::ImportVmRequest| {
            let planned = plan::plan(&self.0, &world, &caller, &request, &images)?;
            planned.require_listed(&request)?;
            planned.command()
        };
        self.0.start(request, |request| command(request).map_err(refuse)).await
    }

    async fn plan_vm_import(&self, request: Request<v1::PlanVmImportRequest>) -> Reply<v1::VmImportPlan> {
        let (caller, world) = (Caller::of(&request)?, fresh(&self.0).await?);
        let request = request.into_inner().request.unwrap_or_default();
        let images = images::inspect(&self.0, &world, &caller, &request).await?;
        let mut planned = plan::plan(&self.0, &world, &caller, &request, &images).map_err(refuse)?;
        if let Ok(command) = planned.command() {
            planned.report.obstacles.extend(self.0.check(&caller, &world, &command).err());
        }
        Ok(Response::new(planned.into_view(&world)))
    }

    async fn upload_firmware_file(&self, request: Request<v1::UploadFirmwareFileRequest>) -> Reply<v1::Task> {
        let (caller, request) = (Caller::of(&request)?, request.into_inner());
        let name = name("task", "task", &request.task)?;
        let world = fresh(&self.0).await?;
        let task = world.task(&name).map_err(refuse)?;
        let file = file_of(task, &request.file)?;
        let invalid =
            |rule, detail: String| Err(refuse(Rejection::invalid(rule, task.subject.to_string(), detail)));
        if let Some((volume, _)) = &file.volume {
            return invalid(
                "firmware-file",
                format!("{} is a disk: upload it to volume {volume}", file.name),
            );
        }
        if request.data.is_empty() || request.data.len() > FIRMWARE_BYTES_MAX {
            return invalid(
                "firmware-file",
                format!("data: 1 to {FIRMWARE_BYTES_MAX} bytes, not {}", request.data.len()),
            );
        }
        if let Some(detail) = file.difference(request.data.len() as u64, &crc32(&request.data)) {
            return invalid("file-as-exported", detail);
        }
        // The VM may run by now.
        if file.arrived {
            return Ok(Response::new(self.0.show_task(task)));
        }
        let vm = imported_vm(&world, task).and_then(|vm| caller.vm(&world, &vm.meta.name)).map_err(refuse)?;
        let (disk, write) = firmware_request(&world, vm, &file.name)?;
        self.firmware(&world, disk, HostFirmwareRequest { data: request.data, ..write }).await?;
        let command = Command::FirmwareArrived { task: name, file: request.file };
        Ok(Response::new(self.0.reply_task(&self.0.submit(&caller, command, &request.request_id).await?)?))
    }
}

impl SavedVms {
    /// Lets a node with the disk's pool write the request's data. Without data, it reads.
    pub(in crate::services) async fn firmware(
        &self,
        world: &World,
        disk: &Volume,
        request: HostFirmwareRequest,
    ) -> Result<Vec<u8>, Status> {
        let call = async |node: &Name| {
            let mut host = host(&self.0, world, node).await?;
            match request.data.is_empty() && !request.clear {
                true => in_time(node, host.read_firmware(request.clone())).await,
                false => in_time(node, host.write_firmware(request.clone())).await,
            }
        };
        let mut failure = None;
        for node in readers(world, disk).cloned().collect::<Vec<_>>() {
            match call(&node).await {
                Err(status) if status.code() == Code::Unavailable => failure = failure.or(Some(status)),
                answer => return Ok(answer?.data),
            }
        }
        Err(failure.unwrap_or_else(|| no_reader(disk)))
    }
}

fn file_of<'t>(task: &'t Task, name: &str) -> Result<&'t TaskFile, Status> {
    let subject = || format!("task/{}/{}", task.meta.name, clip(name, 80));
    let found = task.kind.files().iter().find(|file| file.name == name);
    found.ok_or_else(|| refuse(Rejection::not_found(subject()).help("the task's `files` lists them")))
}

fn saved_file(task: &Task, saved: &v1::TaskFile) -> Result<TaskFile, Status> {
    let file = file_of(task, &saved.name)?;
    let is_sum = saved.crc32.len() == 8 && saved.crc32.bytes().all(|digit| digit.is_ascii_hexdigit());
    let problem = (!is_sum).then(|| format!("{}: crc32 must be eight hexadecimal digits", file.name));
    match problem.or_else(|| file.difference(saved.size_bytes, "")) {
        Some(detail) => Err(refuse(Rejection::invalid("file-as-exported", task.subject.to_string(), detail))),
        None => {
            Ok(TaskFile { size_bytes: saved.size_bytes, crc32: saved.crc32.to_lowercase(), ..file.clone() })
        }
    }
}

/// The disk beside which the firmware's state is, and the request for this file.
pub(in crate::services) fn firmware_request<'w>(
    world: &'w World,
    vm: &Vm,
    file: &str,
) -> Result<(&'w Volume, HostFirmwareRequest), Status> {
    let first = vm.spec.firmware_disk().ok_or_else(|| status::internal("firmware state without a disk"))?;
    let disk = world.volume(&first.volume).map_err(refuse)?;
    let request = HostFirmwareRequest {
        pool: disk.spec.pool.to_string(),
        vm_uid: vm.uid().to_string(),
        kind: file.rsplit('.').next().unwrap_or_default().to_owned(),
        volume_uid: disk.meta.uid.to_string(),
        ..HostFirmwareRequest::default()
    };
    Ok((disk, request))
}

fn crc32(data: &[u8]) -> String {
    let mut sum = Checksum::default();
    sum.add(0, data);
    sum.crc32()
}

/// A small file in the form of a volume's download.
fn pieces_of(data: Vec<u8>, offset: u64) -> Answers<v1::VolumePiece> {
    let (size_bytes, crc32) = (data.len() as u64, crc32(&data));
    let (offset, empty) = (offset.min(size_bytes), v1::VolumePiece::default);
    let first = v1::VolumePiece { size_bytes, offset, ..empty() };
    let rest = (offset < size_bytes).then(|| v1::VolumePiece {
        offset,
        data: data[offset as usize..].to_vec().into(),
        ..empty()
    });
    let last = v1::VolumePiece { offset: size_bytes, crc32, ..empty() };
    stream::iter([first].into_iter().chain(rest).chain([last]).map(Ok)).boxed()
}
