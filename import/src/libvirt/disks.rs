//! The disks of a libvirt domain. Their files are beside the XML, under the last part of their paths; or they stay in Ceph.

use std::collections::BTreeSet;

use pvc_model::drive::DriveAddress;
use pvc_model::{Rejection, vm};
use pvc_proto::v1::DiskBus;

use super::boot_place;
use super::buses::Buses;
use crate::files::{Described, Files, Listed, base_name};
use crate::header::Format;
use crate::machine::{Disk, Machine};
use crate::xml::{self, Element, attribute, attribute_of, child, children, value};
use crate::{has_parent, unreadable};

const DISKS_MAX: usize = 256;
/// The copy of a device or of an image in Ceph may have got one.
const ENDINGS: [&str; 4] = ["", ".raw", ".img", ".qcow2"];
const READ: [&str; 21] = [
    "@type",
    "@device",
    "source@file",
    "source@dev",
    "source@name",
    "source@protocol",
    "source@pool",
    "source@volume",
    "source@index",
    "target@dev",
    "target@bus",
    "blockio@logical_block_size",
    "driver",
    "address",
    "serial",
    "readonly",
    "boot",
    "alias",
    "backingStore",
    "iotune",
    "auth",
];

/// The files that an import of a domain would look for.
pub struct DomainFiles {
    pub name: String,
    /// For each disk that is no CD, the names that its file may have. The first that exists counts.
    pub disks: Vec<Vec<String>>,
}

impl DomainFiles {
    /// None: the text describes no domain.
    pub fn read(text: &str) -> Option<Self> {
        let domain = xml::parse(text).ok().filter(|root| xml::kind(root) == "domain")?;
        let disks = children(child(&domain, "devices")?, "disk")
            .filter(|disk| matches!(attribute(disk, "device"), "" | "disk"))
            .map(|disk| ENDINGS.map(|ending| format!("{}{ending}", base_name(path_of(disk)))).to_vec())
            .collect();
        Some(DomainFiles { name: value(&domain, "name"), disks })
    }
}

/// Returns the places in the boot order, with the labels.
pub(super) fn read(
    machine: &mut Machine,
    devices: &Element,
    pci: &Buses,
    files: Option<&Files<'_>>,
) -> Result<Vec<(u32, String)>, Rejection> {
    let mut elements: Vec<&Element> = children(devices, "disk").collect();
    if elements.len() > DISKS_MAX {
        return Err(unreadable(format!("its VM has more than {DISKS_MAX} disks")));
    }
    // libvirt's own order: buses as they first appear, and the disks of one by their names.
    let buses: Vec<&str> = elements.iter().map(|disk| bus_of(disk)).collect();
    elements.sort_by_key(|disk| (buses.iter().position(|bus| *bus == bus_of(disk)), index_of(disk)));
    let (mut booted, mut names) = (Vec::new(), BTreeSet::new());
    for element in elements {
        let (label, path) = (attribute_of(element, "target", "dev"), path_of(element));
        let name = files.map_or_else(|| path.to_owned(), |files| files.first_of(base_name(path), &ENDINGS));
        match (attribute(element, "device"), files) {
            ("cdrom", Some(files))
                if let Some(content) = files.cd(&described_cd(element, &name), &mut machine.report) =>
            {
                refuse_filtered(element, label)?;
                machine.disks.push(Disk::cd(label, content));
            }
            ("cdrom", _) if path.is_empty() => machine.report.dropped(label, "an empty CD drive"),
            ("cdrom", _) => {
                machine.report.dropped(label, format_args!("a CD drive whose image is not here: {path}"))
            }
            ("floppy", _) => machine.report.dropped(label, "a floppy drive"),
            ("lun", _) => machine.report.device(label, "a SCSI device of the host"),
            _ if path.starts_with("/dev/shm/vhostmd") => machine.report.dropped(label, "the host's metrics"),
            (_, None) if attribute_of(element, "source", "protocol") != "rbd" => {
                machine.report.device(label, "a disk outside Ceph")
            }
            (_, None) if !names.insert(name.clone()) => {
                return Err(unreadable(format!("two of its disks have the image {name:?}")));
            }
            _ => read_disk(machine, element, devices, pci, &name, files)?,
        }
        booted.extend(boot_place(element).map(|place| (place, label.to_owned())));
    }
    Ok(booted)
}

fn path_of(disk: &Element) -> &str {
    let paths = ["file", "dev", "name", "volume"].map(|key| attribute_of(disk, "source", key));
    paths.into_iter().find(|path| !path.is_empty()).unwrap_or_default()
}

fn described_cd<'a>(element: &'a Element, name: &'a str) -> Described<'a> {
    let cd = Described::of_cd(attribute_of(element, "target", "dev"), name);
    let format = match attribute_of(element, "driver", "type") {
        "" => cd.format,
        named => Format::named(named),
    };
    Described { original: base_name(path_of(element)), format, ..cd }
}

/// Refuses encryption and slices: the guest then sees other bytes than the file has, and the file's header does not show it.
fn refuse_filtered(element: &Element, label: &str) -> Result<(), Rejection> {
    if !xml::all(element, "encryption").is_empty() {
        return Err(unreadable(format!("the disk {label:?} is encrypted by QEMU")));
    }
    if child(element, "source").is_some_and(|source| !xml::all(source, "slice").is_empty()) {
        return Err(unreadable(format!("the disk {label:?} is only a slice of its file"))
            .help("copy that part to a file of its own with `dd`, and remove <slices> from the descriptor"));
    }
    Ok(())
}

fn bus_of(disk: &Element) -> &str {
    match (attribute_of(disk, "target", "bus"), attribute_of(disk, "target", "dev").get(..2)) {
        ("", Some("vd")) => "virtio",
        ("", Some("sd")) => "scsi",
        ("", _) => "ide",
        (bus, _) => bus,
    }
}

/// 0 for "sda", 26 for "sdaa".
fn index_of(disk: &Element) -> u32 {
    let letters = attribute_of(disk, "target", "dev").bytes().skip(2).take(3).filter(u8::is_ascii_lowercase);
    letters.fold(0, |index, letter| index * 26 + u32::from(letter - b'a') + 1).saturating_sub(1)
}

fn read_disk(
    machine: &mut Machine,
    element: &Element,
    devices: &Element,
    pci: &Buses,
    name: &str,
    files: Option<&Files<'_>>,
) -> Result<(), Rejection> {
    let (label, path, old_bus) = (attribute_of(element, "target", "dev"), path_of(element), bus_of(element));
    let format = attribute_of(element, "driver", "type");
    // A file of another name was converted.
    let is_as_named = files.is_none_or(|files| name == base_name(path) && !files.is_given(label));
    if is_as_named
        && format != "raw"
        && child(element, "backingStore").is_some_and(|store| child(store, "source").is_some())
    {
        return Err(has_parent(label));
    }
    let given = files.filter(|files| !files.is_ahead).and_then(|files| files.given(label));
    let is_below = |file: &Listed<'_>| {
        let mut stores = xml::all(element, "backingStore").into_iter();
        base_name(file.name) != base_name(path)
            && stores.any(|store| base_name(path_of(store)) == base_name(file.name))
    };
    if let Some(file) = given.filter(is_below) {
        let detail = format!("{} lacks the writes since a snapshot, which are in {path}", file.name);
        machine.report.obstacle("disk-current", detail, "make one image of both with `qemu-img convert`");
    }
    refuse_filtered(element, label)?;
    let is_raw = format == "raw" || format.is_empty() && attribute(element, "type") != "file";
    let kept_bus = match old_bus {
        "virtio" => Some(DiskBus::Virtio),
        "scsi" if is_on_virtio_scsi(element, devices) => Some(DiskBus::Scsi),
        "sata" => Some(DiskBus::Sata),
        _ => None,
    };
    let bus = kept_bus.unwrap_or(DiskBus::Sata);
    if files.is_none()
        && (!is_raw || child(element, "source").is_some_and(|source| child(source, "snapshot").is_some()))
    {
        return Err(unreadable(format!("the disk {label:?} is not a raw image, or is a snapshot")));
    }
    let format = if is_raw { Some(Format::Raw) } else { Format::named(format) };
    let described = Described { original: base_name(path), format, ..Described::of_file(label, name) };
    let content = files.map(|files| files.disk(&described, &mut machine.report)).transpose()?;
    let mut disk = Disk::new(label, bus, content);
    disk.old_bus = kept_bus.is_none().then(|| old_bus.to_owned());
    disk.image = files.is_none().then(|| base_name(path).to_owned());
    let directory = path.strip_suffix(base_name(path)).unwrap_or_default().trim_end_matches('/');
    disk.storage = Some(attribute_of(element, "source", "pool"))
        .filter(|pool| !pool.is_empty())
        .unwrap_or(directory)
        .to_owned();
    match value(element, "serial") {
        serial if !serial.is_empty() => machine.set_serial(&mut disk, &serial),
        _ if bus == DiskBus::Scsi => machine.set_serial(&mut disk, &scsi_alias(element)),
        _ if matches!(old_bus, "sata" | "ide") => {
            let serial = ata_serial(machine, element);
            machine.set_serial(&mut disk, &serial);
        }
        _ => {}
    }
    if bus == DiskBus::Virtio {
        disk.settings.pci_address = pci.address(element, true).unwrap_or_default();
    } else if kept_bus.is_some() {
        read_drive_address(machine, &mut disk, element);
    }
    disk.settings.read_only = child(element, "readonly").is_some() && bus != DiskBus::Sata;
    machine.report.sector_size(label, attribute_of(element, "blockio", "logical_block_size"));
    let mut others = xml::unread(element, &READ);
    for limit in children(element, "iotune").flat_map(Element::elements) {
        match (xml::kind(limit), limit.own_text().parse::<u64>()) {
            ("total_bytes_sec", Ok(bytes)) => disk.settings.max_bytes_per_second = bytes,
            ("total_iops_sec", Ok(count)) => {
                disk.settings.max_iops = u32::try_from(count).unwrap_or(u32::MAX)
            }
            (kind, _) => others.push(kind.to_owned()),
        }
    }
    machine.report.dropped_all(label, others);
    read_driver(machine, &mut disk, element);
    machine.disks.push(disk);
    Ok(())
}

/// libvirt gives a controller that the XML lacks the model of an earlier one.
fn is_on_virtio_scsi(disk: &Element, devices: &Element) -> bool {
    let [own, ..] = drive_address(disk);
    let controllers: Vec<&Element> = children(devices, "controller")
        .filter(|controller| attribute(controller, "type") == "scsi")
        .collect();
    let is_virtio = |controller: &Element| attribute(controller, "model").starts_with("virtio");
    match controllers.iter().find(|controller| attribute(controller, "index") == own.to_string()) {
        Some(controller) => is_virtio(controller),
        None => controllers.into_iter().any(is_virtio),
    }
}

/// Every disk here has `discard='unmap'`.
fn read_driver(machine: &mut Machine, disk: &mut Disk, element: &Element) {
    let mut others = Vec::new();
    for (key, value) in child(element, "driver").into_iter().flat_map(Element::attributes) {
        match (key, value) {
            ("name" | "type", _) | ("discard", "unmap") => {}
            ("cache", "none") => value.clone_into(&mut disk.settings.cache),
            _ => others.push(format!("{key}={value}")),
        }
    }
    machine.report.dropped_all(&disk.label, others);
}

/// Controller, bus, target and unit.
fn drive_address(disk: &Element) -> [u32; 4] {
    if let Some(address) = child(disk, "address") {
        return ["controller", "bus", "target", "unit"]
            .map(|key| attribute(address, key).parse().unwrap_or(0));
    }
    let bus = if bus_of(disk) == "sata" { vm::DiskBus::Sata } else { vm::DiskBus::Scsi };
    let DriveAddress { controller, unit } = DriveAddress::of_index(bus, index_of(disk) as usize);
    [controller.into(), 0, 0, unit.into()]
}

fn read_drive_address(machine: &mut Machine, disk: &mut Disk, element: &Element) {
    match drive_address(element) {
        [controller, 0, 0, unit] => machine.set_drive_address(disk, controller, unit),
        [_, bus, target, _] => {
            machine
                .report
                .changed(&disk.label, format_args!("channel 0 and target 0, instead of {bus} and {target}"));
        }
    }
}

/// What a SCSI disk without a serial number is called in /dev/disk/by-id.
fn scsi_alias(disk: &Element) -> String {
    let [controller, bus, target, unit] = drive_address(disk);
    format!("drive-scsi{controller}-{bus}-{target}-{unit}")
}

/// QEMU counts two drives for each IDE channel and each SATA port. i440fx has two channels.
fn ata_serial(machine: &Machine, disk: &Element) -> String {
    let [controller, _, _, unit] = drive_address(disk).map(u64::from);
    let first = if machine.spec.machine == "pc" { 5 } else { 1 };
    let number = match bus_of(disk) {
        "ide" => 1 + u64::from(index_of(disk)),
        _ => first + 2 * (6 * controller + unit),
    };
    format!("QM{number:05}")
}
