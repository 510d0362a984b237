//! The disks and CD-ROM drives of a running guest, in libvirt's XML.

use std::path::Path;

use pvc_model::Uid;
use pvc_model::vm::{DiskBus, IoLimits};

use super::drives::{Drives, drive_of, scsi_controller};
use super::tree::Element;
use super::typed::{self, TargetNames};
use super::{RenderError, live};
use crate::hypervisor::{CephTarget, DiskCopy, LiveDisk, ResolvedDisk};
use crate::storage::{DiskSource, RbdImage};

/// The disks of a domain, given its live document.
pub fn disks(document: &str) -> Result<Vec<LiveDisk>, RenderError> {
    let root = live::parse(document)?;
    let devices = root.find("devices").into_iter().flat_map(Element::elements);
    Ok(devices.filter(|e| e.name() == "disk").filter_map(read).collect())
}

fn read(disk: &Element) -> Option<LiveDisk> {
    Some(LiveDisk {
        target: disk.find("target")?.attribute("dev")?.to_owned(),
        source: disk.find("source").and_then(source),
        cdrom: disk.attribute("device") == Some("cdrom"),
    })
}

fn source(source: &Element) -> Option<DiskSource> {
    if let Some(file) = source.attribute("file") {
        return Some(DiskSource::RawFile { path: file.into() });
    }
    if let Some(device) = source.attribute("dev") {
        return Some(DiskSource::Block { path: device.into() });
    }
    let name = source.attribute("name").filter(|_| source.attribute("protocol") == Some("rbd"))?;
    let hosts = source.elements().filter(|element| element.name() == "host");
    let auth = source.find("auth");
    let secret = auth.and_then(|auth| auth.find("secret")?.attribute("uuid")?.parse().ok());
    Some(DiskSource::Rbd(RbdImage {
        name: name.to_owned(),
        monitors: hosts.filter_map(|host| host.attribute("name").map(str::to_owned)).collect(),
        user: auth.and_then(|auth| auth.attribute("username")).unwrap_or_default().to_owned(),
        secret: secret.unwrap_or_else(|| Uid::from_random(0)),
    }))
}

/// The devices to attach for another disk: the disk, and before it the controllers that it needs.
pub fn new_disk(document: &str, disk: &ResolvedDisk) -> Result<Vec<String>, RenderError> {
    let root = live::parse(document)?;
    let devices: Vec<&Element> = root.find("devices").into_iter().flat_map(Element::elements).collect();
    let is_taken = |name: &str| {
        let names = devices.iter().filter_map(|device| device.find("target")?.attribute("dev"));
        names.into_iter().any(|taken| taken == name)
    };
    let mut names = TargetNames::default();
    let target = names.next(disk.bus, is_taken);
    let is_scsi = |e: &&Element| e.name() == "controller" && e.attribute("type") == Some("scsi");
    let mut new = Vec::new();
    // A guest that was started without such a thread gets none later.
    let io_thread = root.find("iothreads").is_some_and(|threads| threads.own_text() != "0");
    let mut element = typed::disk(disk, &target, io_thread);
    let mut drives = Drives::new(devices.iter().copied().filter_map(drive_of));
    drives.place(&mut element, disk.bus, disk.drive_address, names.last_index());
    for index in devices.iter().copied().filter(is_scsi).count()..drives.controllers(DiskBus::Scsi) {
        new.push(live::write(&scsi_controller(index, io_thread))?);
    }
    new.push(live::write(&element)?);
    Ok(new)
}

/// The disk with this source, as libvirt shows it. None: the guest does not have it.
pub fn disk_as_it_is(document: &str, source: &DiskSource) -> Result<Option<String>, RenderError> {
    find(document, source)?.map(|(_, disk)| live::write(&disk)).transpose()
}

/// The name in the guest, and the element, of the disk with this source.
fn find(document: &str, source: &DiskSource) -> Result<Option<(String, Element)>, RenderError> {
    let root = live::parse(document)?;
    let devices = root.find("devices").into_iter().flat_map(Element::elements);
    let mut disks = devices.filter(|e| e.name() == "disk").filter_map(|e| Some((read(e)?, e)));
    let found = disks.find(|(disk, _)| disk.source.as_ref() == Some(source));
    Ok(found.map(|(disk, element)| (disk.target, element.clone())))
}

/// The disk's name in the guest, and its limits.
pub fn disk_limits(document: &str, source: &DiskSource) -> Result<Option<(String, IoLimits)>, RenderError> {
    Ok(find(document, source)?.map(|(target, disk)| {
        let text = |name| {
            disk.find("iotune").and_then(|it| it.find(name)).map(Element::own_text).unwrap_or_default()
        };
        let limits = IoLimits {
            operations_per_second: text("total_iops_sec").parse().unwrap_or(0),
            bytes_per_second: text("total_bytes_sec").parse().unwrap_or(0),
        };
        (target, limits)
    }))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MirrorJob {
    None,
    Running,
    /// The copy is complete, and gets every new write.
    Ready,
}

/// The disk's name in the guest, and the state of its mirror.
pub fn mirror_job(document: &str, source: &DiskSource) -> Result<Option<(String, MirrorJob)>, RenderError> {
    Ok(find(document, source)?.map(|(target, disk)| match disk.find("mirror") {
        None => (target, MirrorJob::None),
        Some(mirror) if mirror.attribute("ready") == Some("yes") => (target, MirrorJob::Ready),
        Some(_) => (target, MirrorJob::Running),
    }))
}

/// The names in the guest of all disks that have a mirror.
pub fn mirrored_targets(document: &str) -> Result<Vec<String>, RenderError> {
    let mut root = live::parse(document)?;
    let disks = root.find_or_add("devices").elements_mut().filter(|device| device.name() == "disk");
    Ok(disks
        .filter(|disk| disk.find("mirror").is_some())
        .filter_map(|disk| Some(read(disk)?.target))
        .collect())
}

/// The disk's name in the guest, if an admin's XML makes QEMU decrypt it. The guest then sees other and fewer bytes than the volume has.
pub fn encrypted_target(document: &str, source: &DiskSource) -> Result<Option<String>, RenderError> {
    let Some((target, disk)) = find(document, source)? else { return Ok(None) };
    let encryption = disk.find("encryption").or_else(|| disk.find("source")?.find("encryption"));
    Ok(encryption.map(|_| target))
}

/// What a disk is mirrored to. libvirt gives it the disk's cache mode.
pub fn mirror_target(source: &DiskSource) -> Result<String, RenderError> {
    let mut disk = Element::new("disk");
    typed::locate(&mut disk, source);
    live::write(&disk)
}

/// The document for the target of a migration, where these disks are at other places. Also returns their names in the guest.
pub fn with_copies(
    document: &str,
    copies: &[(DiskSource, DiskSource)],
) -> Result<(String, Vec<String>), RenderError> {
    let mut root = live::parse(document)?;
    let mut targets = Vec::new();
    for (here, there) in copies {
        let disks = root.find_or_add("devices").elements_mut().filter(|device| device.name() == "disk");
        let mut disks = disks.filter_map(|disk| Some((read(disk)?, disk)));
        // If it were left out, its blank copy would take its place.
        let (found, disk) =
            disks.find(|(found, _)| found.source.as_ref() == Some(here)).ok_or(RenderError::NotAttached)?;
        typed::locate(disk, there);
        targets.push(found.target);
    }
    Ok((live::write(&root)?, targets))
}

/// The document for the target of a migration, with the present user and monitors of Ceph.
pub fn with_ceph(document: &str, ceph: Option<&CephTarget>) -> Result<String, RenderError> {
    let Some(ceph) = ceph else { return Ok(document.to_owned()) };
    let mut root = live::parse(document)?;
    for disk in root.find_or_add("devices").elements_mut().filter(|device| device.name() == "disk") {
        let Some(mut element) = disk.find("source").cloned() else { continue };
        if matches!(source(&element), Some(DiskSource::Rbd(image)) if image.secret == ceph.secret) {
            element.find_or_add("auth").set("username", &*ceph.user);
            element.drop_elements(|child| child.name() == "host");
            let hosts = ceph.monitors.iter().map(|monitor| typed::monitor_element(monitor));
            disk.replace(hosts.fold(element, Element::child));
        }
    }
    live::write(&root)
}

/// What libvirt is to copy, given the domain's document.
pub fn backup(document: &str, copies: &[DiskCopy]) -> Result<String, RenderError> {
    let present = disks(document)?;
    let is_absent = |copy: &&DiskCopy| present.iter().all(|disk| disk.source.as_ref() != Some(&copy.disk));
    if let Some(file) = copies.iter().filter(is_absent).find_map(|copy| copy.disk.file()) {
        return Err(RenderError::NotPlugged { file: file.display().to_string() });
    }
    for copy in copies {
        if let Some(target) = encrypted_target(document, &copy.disk)? {
            return Err(RenderError::Encrypted { target });
        }
    }
    let mut list = Element::new("disks");
    for disk in present {
        let copy = copies.iter().find(|copy| disk.source.as_ref() == Some(&copy.disk));
        let element = Element::new("disk").with("name", disk.target);
        list = list.child(match copy {
            None => element.with("backup", "no"),
            Some(copy) => element
                .with("backup", "yes")
                .with("type", "file")
                .child(
                    Element::new("driver")
                        .with("type", if copy.qcow2_bytes.is_some() { "qcow2" } else { "raw" }),
                )
                .child(Element::new("target").with("file", copy.to.to_string_lossy())),
        });
    }
    live::write(&Element::new("domainbackup").with("mode", "push").child(list))
}

/// The drive with another CD, or without one. None: there is no such drive.
pub fn drive_with_cd(
    document: &str,
    drive: &str,
    cd: Option<&DiskSource>,
) -> Result<Option<String>, RenderError> {
    let root = live::parse(document)?;
    let mut devices = root.find("devices").into_iter().flat_map(Element::elements);
    let is_it = |e: &&Element| e.find("target").is_some_and(|target| target.attribute("dev") == Some(drive));
    let Some(found) = devices.find(|e| e.name() == "disk" && is_it(e)) else { return Ok(None) };
    let bus = found.find("target").and_then(|target| target.attribute("bus")).unwrap_or("scsi");
    let path = cd.and_then(DiskSource::file);
    let mut changed = typed::cd(path.unwrap_or(Path::new("")), bus, drive);
    // Otherwise libvirt derives the address from the drive's name.
    changed = found.find("address").cloned().into_iter().fold(changed, Element::child);
    match cd {
        None => changed.drop_elements(|e| e.name() == "source"),
        Some(cd) if path.is_none() => typed::locate(&mut changed, cd),
        Some(_) => {}
    }
    // libvirt refuses other modes than the drive has, and these depend on the pool of its first CD.
    let driver = changed.find_or_add("driver");
    driver.drop_attribute("cache");
    driver.drop_attribute("io");
    live::write(&changed).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_the_guest_lacks_is_not_left_out_of_a_copy() {
        let document =
            "<domain><devices><disk><source file='/pool/a'/><target dev='vda'/></disk></devices></domain>";
        let copy = |path: &str| DiskCopy {
            disk: DiskSource::RawFile { path: path.into() },
            to: "/pool/copy".into(),
            qcow2_bytes: None,
        };
        backup(document, &[copy("/pool/a")]).unwrap();
        let refused = backup(document, &[copy("/pool/a"), copy("/pool/b")]);
        assert!(matches!(refused, Err(RenderError::NotPlugged { file }) if file == "/pool/b"));
        for encrypted in
            ["'/pool/a'><encryption format='luks'/></source>", "'/pool/a'/><encryption format='luks'/>"]
        {
            let refused = backup(&document.replace("'/pool/a'/>", encrypted), &[copy("/pool/a")]);
            assert!(matches!(refused, Err(RenderError::Encrypted { .. })));
        }
    }
}
