//! Converts a [`GuestSpec`] into libvirt's domain XML, and reads back the few facts that PVC has written into it. Pure.
//!
//! The XML is generated from the typed spec, or from the user's own XML, of which PVC changes only what it must (see
//! `raw`). This module does not model the whole schema of libvirt.

mod disk;
mod drives;
mod emulation;
mod firmware;
mod live;
mod machine;
mod memory;
mod nic;
mod pci;
mod raw;
mod releases;
mod secret;
#[cfg(test)]
mod tests;
mod typed;

use pvc_model::Name;
use pvc_proto::domain_xml::tree;

use super::{GuestSpec, Stamp, VirtType};

pub use disk::{
    MirrorJob, backup, disk_as_it_is, disk_limits, disks, drive_with_cd, encrypted_target, mirror_job,
    mirror_target, mirrored_targets, new_disk, with_ceph, with_copies,
};
pub use emulation::{with_padded_ram, without_padded_ram};
pub use firmware::has_unshared_variables;
pub use live::{
    boot_files, disk_labels, has_file_disk, machines, read_stamp, with_domain_type, with_stamp,
    without_cpu_check, without_dynamic_labels,
};
pub use memory::{memory_snapshot, restored};
pub use nic::{nic, nic_as_it_is, nic_with_port, nics};
pub use pci::{LivePci, pci_addresses};
pub use releases::{Edit, has_checked_multicore_cpu, has_implicit_itco, with_edits, without_scsi_io_threads};
pub use secret::secret;

pub use pvc_proto::domain_xml::METADATA_NAMESPACE;

/// The prefix of that namespace in the XML.
pub const METADATA_PREFIX: &str = "pvc";

#[derive(Debug, thiserror::Error)]
pub enum RenderError {
    #[error("its own XML: {0}")]
    RawXml(#[from] pvc_proto::domain_xml::RawXmlError),
    #[error(
        "its own XML names volume {volume:?} in a <disk type='volume'>, which is not among the VM's disks; \
         add it to the spec's disks with `pvc vm modify`"
    )]
    UnknownVolume { volume: String },
    #[error("disk {volume} is not attached: the VM has {want} disks, and {have} of them are attached")]
    MissingDisk { volume: Name, want: usize, have: usize },
    #[error("the guest had a disk that the VM has no more: {file}")]
    DiskGone { file: String },
    #[error("a local disk of the VM is not attached to the guest yet")]
    NotAttached,
    #[error(
        "the guest does not have the disk {file}; if its hot-plug has failed, remove the disk or restart the VM"
    )]
    NotPlugged { file: String },
    #[error("QEMU would decrypt the disk {target} as it copies it; shut the VM down first")]
    Encrypted { target: String },
    #[error("one of its settings has a NUL character")]
    Nul,
    #[error("could not write the document: {0}")]
    Write(#[from] std::io::Error),
}

/// The domain XML that starts this guest.
pub fn render(spec: &GuestSpec) -> Result<String, RenderError> {
    for (index, disk) in spec.spec.disks.iter().enumerate() {
        let attached = spec.disks.get(index).is_some_and(|d| d.volume == disk.volume);
        if !attached {
            let (volume, want, have) = (disk.volume.clone(), spec.spec.disks.len(), spec.disks.len());
            return Err(RenderError::MissingDisk { volume, want, have });
        }
    }
    let document = if spec.spec.raw_xml.is_empty() { typed::render(spec)? } else { raw::render(spec)? };
    // The binding of libvirt would panic, which ends the daemon.
    if document.contains('\0') { Err(RenderError::Nul) } else { Ok(document) }
}

/// The element with a stamp, in the form that libvirt's set-metadata call needs. libvirt adds the prefix itself.
pub fn stamp_element(stamp: Stamp) -> String {
    let Stamp { epoch, boot_generation, spec_generation } = stamp;
    format!(
        "<vm xmlns=\"{METADATA_NAMESPACE}\" epoch=\"{epoch}\" boot=\"{boot_generation}\" \
         spec=\"{spec_generation}\"/>"
    )
}

fn domain_type(virt_type: VirtType) -> &'static str {
    match virt_type {
        VirtType::Kvm => "kvm",
        VirtType::Qemu => "qemu",
    }
}
