//! Finds the parts of a document that the cluster manages: disks that are volumes, and NICs on its networks.
//! They become part of the spec, so that volumes are protected and NICs are served as usual. The document
//! keeps only how the guest sees them: target, address, boot order, cache.

use pvc_model::network::host::port_device;
use pvc_model::network::{HostNetwork, Vni};
use pvc_model::vm::Mac;
use pvc_model::{Name, Rejection, Uid};

use super::files::{Place, XmlContext};
use super::tree::Element;
use crate::convert::FieldPath;
use crate::v1;

pub(super) fn disks(
    at: &FieldPath<'_>,
    devices: &mut Element,
    spec: &mut v1::VmSpec,
    context: &XmlContext<'_>,
) -> Result<(), Rejection> {
    let mut named: Vec<Name> = Vec::new();
    for disk in devices.elements_mut().filter(|e| e.name() == "disk") {
        let line = disk.line();
        let refuse = |rule, detail: String| at.refuse(rule, format!("line {line}: {detail}"));
        let Some(volume) = volume_of(disk, spec, context).map_err(|detail| {
            refuse("volume-must-exist", detail)
                .help("name the disk with it: --disk VOLUME:SIZE, or make the volume first")
        })?
        else {
            continue;
        };
        if named.contains(&volume) {
            return Err(refuse("disk-once", format!("volume {volume} is given twice as a disk")));
        }
        for unsafe_part in ["shareable", "transient", "backingStore", "mirror"] {
            if disk.find(unsafe_part).is_some() {
                let detail = format!(
                    "<{unsafe_part}> can't be with volume {volume}: its VM alone writes to it, and it alone"
                );
                return Err(refuse("volume-as-disk", detail));
            }
        }
        // Volumes are always raw, even if the document's disk had another format.
        disk.keep_first("driver");
        let is_in_ceph = disk.attribute("type") == Some("network");
        if let Some(driver) = disk.elements_mut().find(|e| e.name() == "driver") {
            driver.set("type", "raw");
            // Ceph's mode is not safe for a clone in a shared directory.
            if is_in_ceph {
                driver.drop_attribute("cache");
            }
        }
        disk.set("type", "volume");
        disk.replace(Element::new("source").with("volume", volume.as_str()));
        let cdrom = disk.attribute("device") == Some("cdrom");
        let read_only = cdrom || disk.find("readonly").is_some();
        if !spec.disks.iter().any(|known| volume == *known.volume.as_str()) {
            let bus = match disk.find("target").and_then(|target| target.attribute("bus")) {
                Some("scsi") => v1::DiskBus::Scsi,
                Some("sata" | "ide") => v1::DiskBus::Sata,
                _ => v1::DiskBus::Virtio,
            };
            spec.disks.push(v1::Disk {
                volume: volume.to_string(),
                bus: bus.into(),
                read_only,
                cdrom,
                ..v1::Disk::default()
            });
        }
        // The guest gets what the document says. The rules, such as that nobody writes to an image, look at the spec.
        if !cdrom {
            for known in spec.disks.iter_mut().filter(|known| volume == *known.volume.as_str()) {
                known.read_only = read_only && (known.read_only || known.cdrom);
                known.cdrom = false;
            }
        }
        named.push(volume);
    }
    Ok(())
}

/// None: the disk is not a volume.
fn volume_of(disk: &Element, spec: &v1::VmSpec, context: &XmlContext<'_>) -> Result<Option<Name>, String> {
    let Some(source) = disk.find("source") else { return Ok(None) };
    if let Some(volume) = uid_in_ceph_or_lvm(source).and_then(context.volume) {
        return Ok(Some(volume));
    }
    if disk.attribute("type") != Some("volume") {
        let path = source.attribute("file").or_else(|| source.attribute("dev"));
        return Ok(match path.map(|path| context.place(path)) {
            Some(Place::Volume(volume)) => Some(volume),
            _ => None,
        });
    }
    let text = source.attribute("volume").unwrap_or_default();
    let there = (context.is_volume)(text) || spec.disks.iter().any(|disk| disk.volume == text);
    match text.parse() {
        Ok(volume) if there => Ok(Some(volume)),
        _ => Err(format!("there is no volume {text:?}")),
    }
}

/// A volume is "POOL/UID" in Ceph, and "/dev/GROUP/pvc-UID" in LVM.
fn uid_in_ceph_or_lvm(source: &Element) -> Option<Uid> {
    let uid = match source.attribute("protocol") {
        Some("rbd") => source.attribute("name")?.rsplit_once('/')?.1,
        _ => source.attribute("dev")?.rsplit_once("/pvc-")?.1,
    };
    uid.parse().ok()
}

/// Removes cloud-init's seed from a dump. The host adds it at each start.
pub(super) fn drop_seed(devices: &mut Element) {
    let seed_of = |disk: &Element| {
        let (_, file) = disk.find("source")?.attribute("file")?.rsplit_once("/seeds/")?;
        file.strip_suffix(".iso")?.parse::<Uid>().ok()
    };
    devices.drop_elements(|device| device.name() == "disk" && seed_of(device).is_some());
}

pub(super) fn nics(
    at: &FieldPath<'_>,
    devices: &mut Element,
    spec: &mut v1::VmSpec,
) -> Result<(), Rejection> {
    for interface in devices.elements_mut().filter(|e| e.name() == "interface") {
        let Some((network, bridge)) = attachment_of(interface) else { continue };
        let attribute = |child: &str, key: &str| interface.find(child)?.attribute(key).map(str::to_owned);
        let model = attribute("model", "type").unwrap_or_else(|| "virtio".to_owned());
        if !pvc_model::nic::NicModel::ALL.iter().any(|known| known.as_str() == model) {
            let detail = format!(
                "line {}: a NIC on one of the cluster's networks is virtio, e1000e, e1000, vmxnet3 or rtl8139, not {model:?}",
                interface.line()
            );
            return Err(at.refuse("nic-model", detail));
        }
        let mac = attribute("mac", "address").unwrap_or_default();
        let known = spec.nics.iter().any(|nic| !mac.is_empty() && nic.mac.eq_ignore_ascii_case(&mac));
        if !known {
            spec.nics.push(v1::Nic {
                bridge,
                network,
                mac: mac.clone(),
                model,
                link_down: attribute("link", "state").as_deref() == Some("down"),
                rate_in: rate(interface, "inbound"),
                rate_out: rate(interface, "outbound"),
                ..v1::Nic::default()
            });
        }
        // What is now in the spec is written into the document again at each start.
        let kept = ["mac", "source", "model", "address", "boot", "driver", "acpi"];
        interface.drop_elements(|e| !kept.contains(&e.name()));
        if mac.is_empty() {
            *interface = Element::new("");
        }
    }
    devices.drop_elements(|e| e.name().is_empty());
    Ok(())
}

/// Network and bridge of a NIC that PVC manages; one of them is empty. None: the NIC stays in the document.
pub(super) fn attachment_of(interface: &Element) -> Option<(String, String)> {
    let bridge = interface
        .find("source")?
        .attribute("bridge")
        .filter(|_| interface.attribute("type") == Some("bridge"))?;
    let hosts = HostNetwork::ALL.into_iter().find(|network| network.bridge() == bridge);
    if let Some(network) =
        Vni::of_bridge(bridge).map(|vni| vni.to_string()).or(hosts.map(|n| n.as_str().to_owned()))
    {
        return Some((network, String::new()));
    }
    // The NIC is on a bridge of the site. It is PVC's if the document is a dump of a VM whose spec had this
    // NIC.
    let mac: Mac = interface.find("mac")?.attribute("address")?.parse().ok()?;
    let device = interface.find("target")?.attribute("dev")?;
    (device == port_device(mac)).then(|| (String::new(), bridge.to_owned()))
}

/// libvirt uses kB/s.
fn rate(interface: &Element, direction: &str) -> Option<v1::NicRate> {
    let limit = interface.find("bandwidth")?.find(direction)?;
    let number = |key: &str| limit.attribute(key).and_then(|text| text.parse::<u32>().ok()).unwrap_or(0);
    Some(v1::NicRate {
        average_kbit: number("average").saturating_mul(8),
        peak_kbit: number("peak").saturating_mul(8),
        burst_kib: number("burst"),
    })
}

/// Refuses every other use of a pool's files, and of directories that contain them.
pub(super) fn refuse_pool_files(
    at: &FieldPath<'_>,
    element: &Element,
    context: &XmlContext<'_>,
) -> Result<(), Rejection> {
    if matches!(element.name(), "metadata" | "title" | "description" | "cmdline") {
        return Ok(());
    }
    let text = element.own_text();
    if matches!(element.name(), "kernel" | "initrd") && context.is_shared_boot_file(&text) {
        return Ok(());
    }
    let (line, name) = (element.line(), element.name());
    let emulators = is_emulators(element);
    for value in element.attributes().map(|(_, value)| value).chain([text.as_str()]) {
        if let Some(file) = named(value, emulators, |path| names_pool_file(context, path)) {
            let detail = format!(
                "line {line}: <{name}> names {file}, where PVC keeps its volumes; only disks that are volumes may do so"
            );
            return Err(at.refuse("volume-as-disk", detail).help(
                "make it a volume, or move the file to another directory; directories below the pool's directory are free",
            ));
        }
    }
    let shared =
        element.attribute("dir").filter(|directory| context.holds_pool(directory)).map(str::to_owned);
    let values = element.attributes().map(|(_, value)| value).filter(|_| emulators);
    let shared =
        shared.or_else(|| values.into_iter().find_map(|v| named(v, true, |path| context.holds_pool(path))));
    if let Some(directory) = shared {
        let detail = format!("line {line}: <{name}> shares {directory}, and with it the volumes of all VMs");
        return Err(at.refuse("volume-as-disk", detail).help("share a directory that holds no storage pool"));
    }
    element.elements().try_for_each(|child| refuse_pool_files(at, child, context))
}

fn names_pool_file(context: &XmlContext<'_>, path: &str) -> bool {
    matches!(context.place(path), Place::Volume(_) | Place::Pool)
}

/// Whether the element is an argument or a variable for the emulator, as in `<qemu:commandline>`. The
/// document chooses the prefix, so only the local name is compared.
fn is_emulators(element: &Element) -> bool {
    let name = element.name();
    matches!(name.rsplit_once(':').map_or(name, |(_, name)| name), "arg" | "env")
}

/// Finds the first path in `value` for which `holds` is true: the value itself, or a part of it, such as in
/// `file=/srv/vms/x,if=none`. The emulator's working directory is `/`, so its arguments may omit the first
/// slash.
fn named(value: &str, emulators: bool, holds: impl Fn(&str) -> bool) -> Option<String> {
    if holds(value) {
        return Some(value.to_owned());
    }
    let ends = |c: char| c.is_whitespace() || ",;=:|\"'{}[]()".contains(c);
    let mut parts = value.split(ends).filter(|part| part.contains('/')).map(|part| match part {
        relative if emulators && !relative.starts_with('/') => format!("/{relative}"),
        part => part.to_owned(),
    });
    parts.find(|part| holds(part))
}

#[cfg(test)]
mod tests {
    use super::named;

    #[test]
    fn paths_are_found_in_longer_values() {
        let found = |value: &str, emulators| named(value, emulators, |path| path == "/p/a.img");
        for value in [
            "/p/a.img",
            "file=/p/a.img,if=none",
            "if=none,file.filename=/p/a.img",
            "file:/p/a.img",
            "{\"driver\":\"file\",\"filename\":\"/p/a.img\"}",
            "/boot/a,/p/a.img",
            "see /p/a.img",
        ] {
            assert_eq!(found(value, false).as_deref(), Some("/p/a.img"), "{value}");
        }
        assert_eq!((found("p/a.img", false), found("p/a.img", true).is_some()), (None, true));
        assert_eq!(
            (found("/p/a.img2", true), found("", true), found("x=/q/p/a.img", true)),
            (None, None, None)
        );
    }
}
