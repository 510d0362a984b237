//! Reads the VMs of other hypervisors. A reader turns a descriptor into a `Machine`; `place` fits that into this cluster.
//!
//! What must never happen here: a file is opened, or a setting is left out without a line in the report.

mod advice;
pub mod archive;
pub mod checksums;
mod files;
pub mod header;
mod libvirt;
mod machine;
mod ovf;
mod place;
mod proxmox;
pub mod python;
mod report;
mod settings;
mod survey;
mod vmdk;
mod vmx;
mod xml;

use pvc_model::Rejection;
use pvc_model::written::clip;
use pvc_proto::v1::ImportVmRequest;

pub use files::{IMAGES_MAX, Images, Role, Upload};
pub use libvirt::DomainFiles;
pub use place::{Cluster, Placed};
pub use report::Report;
pub use survey::{Names, Survey};
pub use vmdk::{is_child, is_named_below, is_vmdk_snapshot};

/// The endings of descriptors' names.
pub const DESCRIPTORS: [&str; 4] = ["ovf", "vmx", "conf", "xml"];
/// The names by which a request gives the files with the firmware's state. The plan says if it can't use one.
pub const FIRMWARE_LABELS: [&str; 3] = ["efidisk0", "tpmstate0", "nvram"];
/// The name of the plan's line which says that the VM was running.
pub const RUNNING_SOURCE: &str = "source";
/// For a descriptor, and for all small files of a request together.
pub const TEXT_BYTES_MAX: usize = 3 << 20;
/// A vmdk file up to this size may only describe a disk.
pub const VMDK_DESCRIPTOR_BYTES_MAX: u64 = 128 << 10;
pub const FILES_MAX: usize = 4096;

/// In lower case.
pub fn ending(file: &str) -> String {
    file.rsplit_once('.').map(|(_, ending)| ending.to_lowercase()).unwrap_or_default()
}

/// Fails if the descriptor can't be understood. What the user can repair is in the report's obstacles.
pub fn plan(request: &ImportVmRequest, cluster: &Cluster<'_>, images: &Images) -> Result<Placed, Rejection> {
    let about = |refusal: Rejection| Rejection {
        subject: clip(&request.descriptor_name, 120).into_owned(),
        ..refusal
    };
    let files = files::Files::of(request, images).map_err(about)?;
    let mut machine = read(request, &files).map_err(about)?;
    files.report_unused(&mut machine.report);
    let mut placed = place::place(machine, request, cluster);
    placed.report.obstacles = placed.report.obstacles.into_iter().map(about).collect();
    Ok(placed)
}

fn read(request: &ImportVmRequest, files: &files::Files<'_>) -> Result<machine::Machine, Rejection> {
    let text = files.descriptor(request)?;
    let kind = ending(&request.descriptor_name);
    if kind != "ovf" && !(request.vm.is_empty() && request.size.is_empty()) {
        return Err(Rejection::invalid(
            "choice-exists",
            "",
            "only an OVF has several VMs or sizes to choose from",
        ));
    }
    match kind.as_str() {
        "ovf" => ovf::read(&text, files, &request.vm, &request.size),
        "vmx" => vmx::read(&text, files),
        "conf" => proxmox::read(&text, files),
        "xml" => libvirt::read(&text, Some(files)),
        "json" => Err(python::export::refusal(&text)),
        _ => Err(Rejection::invalid(
            "descriptor-kind",
            "",
            "its name must end in .yaml, .ovf, .vmx, .conf or .xml",
        )),
    }
}

/// The subject is added by [`plan`].
fn unreadable(detail: impl Into<String>) -> Rejection {
    Rejection::invalid("descriptor-readable", "", detail)
}

fn has_parent(disk: &str) -> Rejection {
    Rejection::invalid(
        "disk-without-parent",
        "",
        format!("the disk {disk:?} has only the changes since a snapshot"),
    )
    .help("delete the VM's snapshots where it comes from, or make the disk whole with `qemu-img convert`")
}
