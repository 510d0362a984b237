//! `pvc vm export`: saves the files of an export task in a directory.

use std::collections::BTreeMap;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use pvc_client::content::Checksum;
use pvc_proto::v1::{
    CancelTaskRequest, DownloadExportFileRequest, ExportVmRequest, FinishExportRequest, Task, TaskFile,
};

use super::get;
use crate::args::vm_copy;
use crate::call::request_id;
use crate::context::Context;
use crate::download::{self, Origin};
use crate::failure::Failure;
use crate::follow;
use crate::show::words::name;

pub async fn run(cx: &mut Context<'_>, export: vm_copy::Export) -> Result<(), Failure> {
    let vm_copy::Export { vm, folder } = export;
    let exported = get(cx, &vm).await?;
    // It marks the directory of an interrupted export, and has the name of its task.
    let mark = download::part_of(&folder.join(format!("{vm}.yaml")));
    let is_new = !mark.exists();
    if is_new {
        // The disks and the TPM's state have the guest's secrets.
        std::fs::DirBuilder::new()
            .mode(0o700)
            .create(&folder)
            .and_then(|()| std::fs::write(&mark, ""))
            .map_err(|error| unusable(&folder, &error))?;
    }
    let _lock = lock(&folder).map_err(|error| unusable(&folder, &error))?;
    if !is_new {
        cancel_earlier(cx, &mark).await;
    }
    // Reading the files may take longer than the task would wait for a download.
    let mut earlier = BTreeMap::new();
    for disk in exported.spec.as_ref().map_or(&[][..], |spec| &spec.disks[..]) {
        let file = format!("{}.raw", disk.volume);
        let sum = download::read_earlier(&folder.join(&file)).await?;
        earlier.insert(file, sum);
    }
    let saved = async {
        let task = cx.call(ExportVmRequest { name: vm.clone(), request_id: request_id() }).await?;
        drop(std::fs::write(&mark, name(task.meta.as_ref())));
        match save(cx, &task, &folder, &mark, &earlier).await {
            Ok(()) => follow::succeeded_with(cx, task).await,
            Err(failure) => Err(follow::cancelled(cx, name(task.meta.as_ref()), failure).await),
        }
    };
    let left_out = saved.await.inspect_err(|failure| {
        if is_new && mark.exists() && !download::can_resume(failure) {
            // Half a VM is of no use. What can't be deleted now is only in the way.
            drop(std::fs::remove_dir_all(&folder));
        }
    })?;
    if !left_out.is_empty() {
        cx.io.note(format!("warning: {left_out}"));
    }
    cx.done(&exported, &vm, format!("vm/{vm} saved in {}", folder.display()))
}

/// Keeps another command from taking this export for an interrupted one, and cancelling it.
fn lock(folder: &Path) -> std::io::Result<std::fs::File> {
    download::locked(std::fs::File::open(folder)?)
}

/// The task of a killed client would keep its snapshot until its timeout. It may have ended long ago.
async fn cancel_earlier(cx: &mut Context<'_>, mark: &Path) {
    let name = std::fs::read_to_string(mark).unwrap_or_default();
    if let Ok(task) = cx.call(CancelTaskRequest { name, ..Default::default() }).await {
        drop(follow::succeeded(cx, task).await);
    }
}

fn unusable(folder: &Path, error: &std::io::Error) -> Failure {
    Failure::usage(folder.display().to_string(), error.to_string())
        .rule("folder-must-be-new")
        .help("name a directory that does not exist, in one that you may write to")
}

async fn save(
    cx: &mut Context<'_>,
    task: &Task,
    folder: &Path,
    mark: &Path,
    earlier: &BTreeMap<String, Checksum>,
) -> Result<(), Failure> {
    let (id, failed) = (name(task.meta.as_ref()), |error| unusable(folder, &error));
    let path_of = |file: &str| folder.join(Path::new(file).file_name().unwrap_or_default());
    follow::until_stage(cx, id, "download").await?;
    let mut files = Vec::new();
    for file in &task.files {
        let path = path_of(&file.name);
        // The VM may have run since an interrupted export, so files that were complete are compared again.
        if path.exists() {
            std::fs::rename(&path, download::part_of(&path)).map_err(failed)?;
        }
        let request = DownloadExportFileRequest { task: id.to_owned(), file: file.name.clone(), offset: 0 };
        let begun = earlier.get(&file.name).copied().unwrap_or_default();
        let sum = download::save(cx, Origin::Export(request), &path, begun).await?;
        if sum.bytes == 0 {
            std::fs::remove_file(&path).map_err(failed)?;
        }
        files.push(TaskFile { size_bytes: sum.bytes, crc32: sum.crc32(), ..file.clone() });
    }
    let descriptor =
        cx.call(FinishExportRequest { task: id.to_owned(), files, request_id: request_id() }).await?;
    let written =
        std::fs::write(mark, descriptor.content).and_then(|()| std::fs::File::open(mark)?.sync_all());
    written.and_then(|()| std::fs::rename(mark, path_of(&descriptor.name))).map_err(failed)?;
    download::sync_name(mark).map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_has_one_export_at_a_time() {
        let folder = tempfile::tempdir().unwrap();
        let _first = lock(folder.path()).unwrap();
        assert!(lock(folder.path()).unwrap_err().to_string().contains("another command"));
    }
}
