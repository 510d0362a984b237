//! Decides whether a VM's own XML gives its guest other storage than its volumes.
//!
//! What must never happen here: an unknown element counts as harmless. Ceph's proof would start a second writer.

use quick_xml::Reader;
use quick_xml::events::{BytesStart, Event};

use crate::vm::{Vm, VmSpec};
use crate::written::clip;

const TARGET_CHARS_MAX: usize = 32;

/// Devices through which no guest writes to a disk.
const HARMLESS: [&str; 21] = [
    "emulator",
    "controller",
    "interface",
    "serial",
    "parallel",
    "console",
    "channel",
    "graphics",
    "video",
    "audio",
    "sound",
    "input",
    "hub",
    "memballoon",
    "panic",
    "iommu",
    "watchdog",
    "rng",
    "tpm",
    "vsock",
    "redirfilter",
];

impl Vm {
    /// Whether it is certain that the guest writes to nothing but the volumes of its spec.
    pub fn writes_only_to_volumes(&self) -> bool {
        let is_current = self.spec_generation == 1
            || self.is_proven_off()
            || self.current_observation().is_some_and(|seen| seen.spec_generation == self.spec_generation);
        // A guest that was started before a change still has the disks of the earlier XML.
        if self.spec.raw_xml.is_empty() {
            return is_current || !self.running_settings.contains_key("XML");
        }
        is_current && names_only_volumes(&self.spec) == Some(true)
    }
}

impl VmSpec {
    /// The writable disks of its own XML that are not its volumes, each by its target, such as "vdb". No backup has them.
    pub fn foreign_disks(&self) -> Vec<String> {
        let foreign = self.xml_disks().into_iter().filter(XmlDisk::is_foreign_and_writable);
        foreign
            .map(|disk| clip(disk.target.as_deref().unwrap_or("a disk"), TARGET_CHARS_MAX).into_owned())
            .collect()
    }

    /// The volumes whose writes its own XML leaves in the host's cache.
    pub(crate) fn volumes_cached_by_xml(&self) -> Vec<String> {
        let cached = self.xml_disks().into_iter().filter(|disk| disk.caches_writes && !disk.is_read_only);
        cached.filter_map(|disk| disk.volume).collect()
    }

    fn xml_disks(&self) -> Vec<XmlDisk> {
        let mut reader = Reader::from_str(&self.raw_xml);
        let mut path = Vec::<String>::new();
        let mut disk = XmlDisk::default();
        let mut disks = Vec::new();
        while let Some(event) = reader.read_event().ok().filter(|event| *event != Event::Eof) {
            if let Event::Start(element) | Event::Empty(element) = &event {
                path.push(element.name().as_ref().to_owned());
                disk.read(self, &path, element);
            }
            if let Event::End(_) | Event::Empty(_) = event {
                if is_in(&path, "devices", "disk") {
                    disks.push(std::mem::take(&mut disk));
                }
                path.pop();
            }
        }
        disks
    }
}

/// What is known so far of the `<disk>` that is being read.
#[derive(Default)]
struct XmlDisk {
    is_volume: bool,
    is_read_only: bool,
    is_foreign: bool,
    caches_writes: bool,
    volume: Option<String>,
    target: Option<String>,
}

impl XmlDisk {
    fn read(&mut self, spec: &VmSpec, path: &[String], element: &BytesStart<'_>) {
        match path.iter().skip(1).map(String::as_str).collect::<Vec<_>>()[..] {
            ["devices", "disk"] => {
                *self = XmlDisk {
                    is_volume: attribute(element, "type").as_deref() == Some("volume"),
                    is_read_only: attribute(element, "device").as_deref() == Some("cdrom"),
                    ..XmlDisk::default()
                };
            }
            ["devices", "disk", "readonly"] => self.is_read_only = true,
            ["devices", "disk", "target"] => self.target = attribute(element, "dev"),
            ["devices", "disk", "driver"] => {
                self.caches_writes |= attribute(element, "cache")
                    .is_some_and(|mode| !matches!(mode.as_str(), "none" | "directsync" | "writethrough"));
            }
            ["devices", "disk", "source"] => {
                let volume = attribute(element, "volume")
                    .filter(|_| self.is_volume && attribute(element, "pool").is_none());
                self.volume.clone_from(&volume);
                self.is_foreign |= !volume
                    .is_some_and(|volume| spec.disks.iter().any(|disk| disk.volume == *volume.as_str()));
            }
            _ => {}
        }
    }

    fn is_foreign_and_writable(&self) -> bool {
        self.is_foreign && !self.is_read_only
    }
}

fn is_in(path: &[String], parent: &str, name: &str) -> bool {
    path.len() == 3 && path[1] == parent && path[2] == name
}

fn attribute(element: &BytesStart<'_>, key: &str) -> Option<String> {
    Some(element.try_get_attribute(key).ok()??.value.into_owned())
}

/// None: the XML is not well-formed.
fn names_only_volumes(spec: &VmSpec) -> Option<bool> {
    let (mut reader, mut path) = (Reader::from_str(&spec.raw_xml), Vec::<String>::new());
    loop {
        let event = reader.read_event().ok()?;
        if let Event::Start(element) | Event::Empty(element) = &event {
            path.push(element.name().as_ref().to_owned());
            match path.iter().skip(1).map(String::as_str).collect::<Vec<_>>()[..] {
                // Arguments for QEMU.
                [extension] if extension.contains(':') || attribute(element, "xmlns").is_some() => {
                    return Some(false);
                }
                ["os", "nvram", _] | ["devices", "tpm", "backend", "source"] => return Some(false),
                ["os", "loader"] if attribute(element, "readonly").as_deref() == Some("no") => {
                    return Some(false);
                }
                ["devices", device] if device != "disk" && !HARMLESS.contains(&device) => return Some(false),
                _ => {}
            }
        }
        match event {
            Event::Eof => return Some(path.is_empty() && spec.foreign_disks().is_empty()),
            // The path of UEFI variables.
            Event::Text(text) if text.trim().is_empty() => {}
            Event::Text(_) | Event::CData(_) | Event::GeneralRef(_) if is_in(&path, "os", "nvram") => {
                return Some(false);
            }
            Event::End(_) | Event::Empty(_) => drop(path.pop()),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vm::Disk;

    fn is_harmless(os: &str, devices: &str, rest: &str) -> bool {
        let raw_xml = format!(
            "<domain><metadata><a:b/></metadata><os>{os}</os><devices><rng/>{devices}</devices>{rest}</domain>"
        );
        let disks = vec![Disk::new("root".parse().unwrap(), "vms".parse().unwrap())];
        names_only_volumes(&VmSpec { raw_xml, disks, ..VmSpec::new(1, 64) }) == Some(true)
    }

    #[test]
    fn writable_disks_that_are_no_volumes_are_named() {
        let raw_xml = "<domain><devices>\
            <disk type='volume'><source volume='root'/><target dev='vda'/></disk>\
            <disk type='file'><target dev='vdb'/><source file='/nfs/a'/></disk>\
            <disk device='cdrom'><source file='/a.iso'/><target dev='sda'/></disk>\
            <disk type='block' device='lun'><source dev='/dev/sdx'/><target dev='sdb'/></disk>\
            </devices></domain>";
        let disks = vec![Disk::new("root".parse().unwrap(), "vms".parse().unwrap())];
        assert_eq!(
            VmSpec { raw_xml: raw_xml.to_owned(), disks, ..VmSpec::new(1, 64) }.foreign_disks(),
            ["vdb", "sdb"]
        );
    }

    #[test]
    fn only_volumes_and_read_only_disks_are_harmless() {
        let root = "<disk type='volume'><source volume='root'/></disk>";
        let read_only =
            "<disk device='cdrom'><source file='/a'/></disk><disk><source file='/b'/><readonly/></disk>";
        assert!(is_harmless("<nvram template='/t'> </nvram>", &format!("{read_only}{root}"), ""));
        for device in [
            "<disk type='file'><source file='/nfs/a'/></disk>",
            "<disk type='file'><source volume='root' file='/nfs/a'/></disk>",
            "<disk type='network'><source protocol='rbd' name='vms/other'/></disk>",
            "<disk type='volume'><source pool='nfs' volume='root'/></disk>",
            "<disk type='volume'><source volume='other'/></disk>",
            "<hostdev/>",
            "<filesystem/>",
            "<memory model='nvdimm'/>",
            "<future/>",
            "<disk>",
        ] {
            assert!(!is_harmless("", &format!("{read_only}{device}{root}"), ""), "{device}");
        }
        assert!(!is_harmless("<nvram>/nfs/a</nvram>", root, ""));
        assert!(!is_harmless("", root, "<qemu:commandline/>"));
    }
}
