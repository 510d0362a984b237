//! Saves the memory of a guest in a file, and lets the guest go on from there.

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::path::Path;
use std::time::Duration;

use pvc_model::Uid;
use serde_json::json;
use virt::domain::Domain;
use virt::domain_snapshot::DomainSnapshot;
use virt::sys;

use super::connection::Connection;
use super::threads::CallError;
use super::{disks, qmp, size};
use crate::hypervisor::{GuestSpec, HypervisorError, xml};

/// For writing or reading the memory of a guest.
pub(super) const TIMEOUT: Duration = Duration::from_secs(900);

/// The file begins with libvirt's `virQEMUSaveHeader`. The domain's XML, a cookie and 64 KiB of zeros for changes follow.
const HEADER_BYTES: usize = 92;
const MAGIC: &[u8] = b"LibvirtQemudSave";
const VERSION: usize = 2;
const VERSION_AT: usize = 16;
const DATA_LENGTH_AT: usize = 20;
const COOKIE_OFFSET_AT: usize = 32;

/// The guest must stand still, and does so afterwards.
pub(super) fn save(domain: &Domain, uid: Uid, file: &Path) -> Result<(), CallError> {
    let render = |source| CallError::Said(HypervisorError::Render { uid, source });
    let wanted = xml::memory_snapshot(&domain.get_xml_desc(0)?, file).map_err(render)?;
    super::ownership::reclaim_disks(domain)?;
    DomainSnapshot::create_xml(domain, &wanted, sys::VIR_DOMAIN_SNAPSHOT_CREATE_NO_METADATA)?;
    // The source of a migration may have finished only now.
    super::ownership::reclaim_disks(domain)?;
    // The disks are inactive until the guest resumes, and QEMU 10 refuses to copy such disks. Older ones lack this command, and
    // copy them. Any other failure shows when the copy begins.
    drop(qmp::call(domain, "blockdev-set-active", json!({"active": true})));
    Ok(())
}

/// The devices are those of then. The agent brings them up to date while the guest runs, like those of any guest.
pub(super) fn restore(connection: &Connection, spec: &GuestSpec, file: &Path) -> Result<(), CallError> {
    if let Err(error) = set_name(file, spec.name.as_str()) {
        tracing::warn!(vm = %spec.name, %error, "could not set the VM's name in its saved memory");
    }
    let path = file.to_string_lossy();
    let saved = Domain::save_image_get_xml_desc(connection, &path, sys::VIR_DOMAIN_SAVE_IMAGE_XML_SECURE)?;
    let render = |source| CallError::Said(HypervisorError::Render { uid: spec.uid, source });
    let document = xml::restored(&saved, spec).map_err(render)?;
    Domain::domain_restore_flags(connection, &path, Some(&document), sys::VIR_DOMAIN_SAVE_RUNNING)?;
    let domain = super::find(connection, spec.uid)?;
    // The guest runs, so its start has not failed.
    if let Err(error) = announce_sizes(&domain, spec) {
        let error = match error {
            CallError::Libvirt(error) => error.to_string(),
            CallError::Said(error) => error.to_string(),
        };
        tracing::warn!(vm = %spec.name, %error, "could not tell the resumed guest the sizes of its disks");
    }
    size::set_clock(&domain);
    Ok(())
}

/// A disk may have grown since the memory was saved. QEMU notifies the guest of every resize, also to the same size.
fn announce_sizes(domain: &Domain, spec: &GuestSpec) -> Result<(), CallError> {
    let live = disks::list(domain, spec.uid)?;
    for disk in spec.disks.iter().filter(|disk| !disk.cdrom && !disk.read_only) {
        let Some(found) = live.iter().find(|live| live.source.as_ref() == Some(&disk.source)) else {
            continue;
        };
        let size_bytes = domain.get_block_info(&found.target, 0)?.capacity;
        domain.block_resize(&found.target, size_bytes, sys::VIR_DOMAIN_BLOCK_RESIZE_BYTES)?;
    }
    Ok(())
}

/// libvirt restores a guest only with the name in the file, and has no call to change it. The former name can't stay, because
/// another VM may have it by now. A file of another format is left alone.
fn set_name(path: &Path, name: &str) -> io::Result<()> {
    let mut file = File::open(path)?;
    let mut header = [0; HEADER_BYTES];
    file.read_exact(&mut header)?;
    let field = |at: usize| u32::from_ne_bytes(std::array::from_fn(|index| header[at + index])) as usize;
    if !header.starts_with(MAGIC) || field(VERSION_AT) != VERSION {
        return Ok(());
    }
    let mut data = String::new();
    file.take(field(DATA_LENGTH_AT) as u64).read_to_string(&mut data)?;
    let Some((before, rest)) = data.split_once("<name>") else { return Ok(()) };
    let Some((former, after)) = rest.split_once("</name>") else { return Ok(()) };
    let mut renamed = format!("{before}<name>{name}</name>{}\0", after.trim_end_matches('\0')).into_bytes();
    if former == name || renamed.len() > data.len() {
        return Ok(());
    }
    renamed.resize(data.len(), 0);
    // 0: there is no cookie.
    if field(COOKIE_OFFSET_AT) > former.len() {
        let offset = (field(COOKIE_OFFSET_AT) - former.len() + name.len()) as u32;
        header[COOKIE_OFFSET_AT..COOKIE_OFFSET_AT + 4].copy_from_slice(&offset.to_ne_bytes());
    }
    let mut file = OpenOptions::new().write(true).open(path)?;
    file.write_all(&[header.as_slice(), renamed.as_slice()].concat())?;
    file.sync_data()
}

#[cfg(test)]
mod tests {
    use super::set_name;

    fn saved(name: &str, version: u32) -> Vec<u8> {
        let xml = format!("<domain type='kvm'>\n  <name>{name}</name>\n</domain>\n\0");
        let mut file = b"LibvirtQemudSave".to_vec();
        file.extend([version, 300, 0, 0, xml.len() as u32].into_iter().flat_map(u32::to_ne_bytes));
        file.resize(92, 0);
        file.extend_from_slice(xml.as_bytes());
        file.extend_from_slice(b"<cookie/>\0");
        file.resize(92 + 300, 0);
        file.extend_from_slice(b"QEVM\xff");
        file
    }

    #[test]
    fn saved_memory_gets_the_name_of_its_renamed_vm() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (name, version, expected) in
            [("a", 2, "a"), ("a-longer-name", 2, "a-longer-name"), ("a", 3, "web")]
        {
            std::fs::write(file.path(), saved("web", version)).unwrap();
            set_name(file.path(), name).unwrap();
            assert_eq!(std::fs::read(file.path()).unwrap(), saved(expected, version));
        }
    }
}
