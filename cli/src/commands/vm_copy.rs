//! `pvc vm clone` and `export`: whole VMs with their disks.

use std::collections::BTreeSet;
use std::path::Path;

use pvc_proto::v1::{CloneVmRequest, CreateVmRequest, Disk, Vm, VmCopy, VmSpec};

use super::vm::get;
use super::vm_snapshot;
use crate::args::vm_copy;
use crate::call::request_id;
use crate::context::Context;
use crate::download;
use crate::failure::Failure;
use crate::follow;
use crate::spec;

pub async fn clone(cx: &mut Context<'_>, clone: vm_copy::Clone) -> Result<(), Failure> {
    let vm_copy::Clone { vm, new_name, start, nics, wait } = clone;
    let nics = nics.iter().map(|nic| spec::nic::nic(nic)).collect::<Result<_, _>>()?;
    let request = CloneVmRequest {
        name: vm.clone(),
        new_name: new_name.clone(),
        start,
        nics,
        request_id: request_id(),
    };
    let task = cx.call(request).await?;
    if start || wait.no_wait {
        return follow::finish(cx, task, wait).await;
    }
    follow::succeeded(cx, task).await?;
    let clone = get(cx, &new_name).await?;
    cx.done(&clone, &new_name, format!("vm/{new_name} cloned from vm/{vm}"))
}

/// The name for a copy of a volume: "web2-root" for "web1-root".
pub(super) fn renamed(volume: &str, vm: &str, new_vm: &str) -> String {
    match volume.strip_prefix(vm) {
        Some(rest) if rest.is_empty() || rest.starts_with('-') => format!("{new_vm}{rest}"),
        _ => format!("{new_vm}-{volume}"),
    }
}

/// The names of the volumes in a copy of the VM.
pub(super) fn new_names(vm_spec: &VmSpec, vm: &str, new_vm: &str) -> VmCopy {
    VmCopy { volumes: volumes(vm_spec).iter().map(|old| (old.clone(), renamed(old, vm, new_vm))).collect() }
}

/// Two VMs can't have the same addresses. The cluster chooses new MAC addresses.
pub(super) fn forget_addresses(vm_spec: &mut VmSpec) {
    for nic in &mut vm_spec.nics {
        nic.mac.clear();
        nic.addresses.clear();
    }
}

pub(super) async fn create(
    cx: &mut Context<'_>,
    name: &str,
    vm_spec: VmSpec,
    copy: Option<VmCopy>,
) -> Result<Vm, Failure> {
    let request = CreateVmRequest {
        name: name.to_owned(),
        spec: Some(vm_spec),
        copy,
        request_id: request_id(),
        ..CreateVmRequest::default()
    };
    cx.call(request).await
}

/// The names of the VM's volumes, without its CDs.
pub(super) fn volumes(vm_spec: &VmSpec) -> BTreeSet<String> {
    vm_spec.disks.iter().filter(|disk| !disk.cdrom).map(|disk| disk.volume.clone()).collect()
}

pub(super) fn image_file(volume: &str) -> String {
    format!("{volume}.raw")
}

pub async fn export(cx: &mut Context<'_>, export: vm_copy::Export) -> Result<(), Failure> {
    let vm_copy::Export { vm, folder } = export;
    let shown = folder.display().to_string();
    let refuse = |error: std::io::Error| Failure::usage(&shown, error.to_string()).rule("folder-must-be-new");
    let exported = get(cx, &vm).await?;
    let mut vm_spec = exported.spec.clone().unwrap_or_default();
    let yaml = folder.join(format!("{vm}.yaml"));
    let is_new = begin_folder(&folder, &yaml, &vm_spec).map_err(refuse)?;
    let checksums = save_disks(cx, &exported, &folder).await.inspect_err(|failure| {
        if is_new && !download::can_resume(failure) {
            // Half a VM is of no use. What can't be deleted now is only in the way.
            drop(std::fs::remove_dir_all(&folder));
        }
    })?;
    // These are of this cluster, or of the time when the disks were made.
    vm_spec.home.clear();
    vm_spec.node_limit.clear();
    for disk in &mut vm_spec.disks {
        let (image, image_snapshot, pool) = Default::default();
        *disk = Disk { image, image_snapshot, pool, create_bytes: 0, ..disk.clone() };
    }
    let part = download::part_of(&yaml);
    std::fs::write(&part, checksums + &spec::written::yaml(&vm_spec)?).map_err(refuse)?;
    std::fs::rename(part, yaml).map_err(refuse)?;
    cx.done(&exported, &vm, format!("vm/{vm} saved in {shown}"))
}

/// Makes the folder, or continues that of an interrupted export: it has the spec's part. Returns whether it is new.
fn begin_folder(folder: &Path, yaml: &Path, vm_spec: &VmSpec) -> std::io::Result<bool> {
    let mark = download::part_of(yaml);
    if !mark.exists() {
        std::fs::create_dir(folder)?;
        return std::fs::write(mark, "").map(|()| true);
    }
    // The VM may have run since, so disks that were complete are compared again.
    for file in
        volumes(vm_spec).iter().map(|volume| folder.join(image_file(volume))).filter(|file| file.exists())
    {
        std::fs::rename(&file, download::part_of(&file))?;
    }
    Ok(false)
}

/// The size and the CRC-32 of a disk, from the comments in an exported spec. Older exports have none.
pub(super) fn exported_checksum<'a>(yaml: &'a str, file: &str) -> Option<(u64, &'a str)> {
    let start = format!("# {file}: ");
    let (bytes, crc32) =
        yaml.lines().find_map(|line| line.strip_prefix(&start)?.split_once(" bytes, CRC-32 "))?;
    Some((bytes.parse().ok()?, crc32.trim()))
}

/// Returns the comments for [`exported_checksum`]. A file of their own could be missing in a half-copied folder.
async fn save_disks(cx: &mut Context<'_>, vm: &Vm, folder: &Path) -> Result<String, Failure> {
    let name = vm.meta.clone().unwrap_or_default().name;
    let snapshot = vm_snapshot::for_a_copy(cx, &name, vm).await?;
    let save = async {
        let mut comments = String::new();
        for volume in volumes(&vm.spec.clone().unwrap_or_default()) {
            let file = image_file(&volume);
            let sum =
                download::save(cx, &volume, snapshot.as_deref().unwrap_or_default(), &folder.join(&file))
                    .await?;
            comments += &format!("# {file}: {} bytes, CRC-32 {}\n", sum.bytes, sum.crc32());
        }
        Ok(comments)
    };
    let saved = save.await;
    vm_snapshot::after_a_copy(cx, &name, snapshot).await;
    saved
}

#[cfg(test)]
mod tests {
    use super::renamed;

    #[test]
    fn volumes_are_called_after_their_vm() {
        assert_eq!(renamed("web1-root", "web1", "web2"), "web2-root");
        assert_eq!(renamed("web1", "web1", "web2"), "web2");
        assert_eq!(renamed("web10", "web1", "web2"), "web2-web10");
        assert_eq!(renamed("data", "web1", "web2"), "web2-data");
    }
}
