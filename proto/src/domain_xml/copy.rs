//! Adapts the document of a VM for a copy of that VM.
//!
//! What must never happen here: the copy keeps a disk that the original writes to, its UUID, or one of its MAC addresses.

use pvc_model::Rejection;
use pvc_model::vm::Mac;

use super::own::attachment_of;
use super::tree::{self, Element};
use crate::convert::FieldPath;
use crate::v1;

/// `at` is the path of the spec. `new_mac` draws an unused address.
pub fn adapt_copy(
    at: &FieldPath<'_>,
    spec: &mut v1::VmSpec,
    copy: &v1::VmCopy,
    mut new_mac: impl FnMut() -> Mac,
) -> Result<(), Rejection> {
    let at = at.field("raw_xml");
    let malformed = |error: &dyn std::fmt::Display| at.refuse("domain-xml", error);
    super::check_raw_xml(&spec.raw_xml).map_err(|error| malformed(&error))?;
    let mut domain = tree::parse(&spec.raw_xml).map_err(|error| malformed(&error))?;
    domain.drop_elements(|e| e.name() == "uuid");
    for table in domain.elements_mut().filter(|e| e.name() == "sysinfo").flat_map(Element::elements_mut) {
        table.drop_elements(|entry| entry.attribute("name") == Some("uuid"));
    }
    let devices = domain.find_or_add("devices");
    for device in devices.elements_mut() {
        match device.name() {
            "disk" => disk(&at, device, copy)?,
            "interface" => interface(device, &mut spec.nics, new_mac()),
            _ => {}
        }
    }
    devices.drop_elements(|e| e.name().is_empty());
    spec.raw_xml = tree::text_of(&domain).map_err(|error| malformed(&error))?;
    Ok(())
}

fn disk(at: &FieldPath<'_>, disk: &mut Element, copy: &v1::VmCopy) -> Result<(), Rejection> {
    let Some(source) = disk.find("source") else { return Ok(()) };
    if let Some(new) = source.attribute("volume").and_then(|old| copy.volumes.get(old)) {
        disk.replace(Element::new("source").with("volume", new));
        return Ok(());
    }
    let may_be_shared = disk.attribute("device") == Some("cdrom")
        || ["readonly", "shareable"].iter().any(|mark| disk.find(mark).is_some());
    if may_be_shared {
        return Ok(());
    }
    let detail = format!("line {}: this disk is not copied, so two VMs would write to it", disk.line());
    Err(at.refuse("copy-own-disks", detail).help("make it a volume: pvc storage volume import"))
}

/// The MAC address ties an interface to its NIC in the spec, so both get the same one. The guest finds it at the same PCI address.
fn interface(interface: &mut Element, nics: &mut [v1::Nic], mac: Mac) {
    let managed = attachment_of(interface);
    let bridge = interface.find("source").and_then(|source| source.attribute("bridge"));
    let is_same = |nic: &v1::Nic| match &managed {
        Some((network, bridge)) => (&nic.network, &nic.bridge) == (network, bridge),
        None => bridge == Some(&nic.bridge),
    };
    match nics.iter_mut().find(|nic| nic.mac.is_empty() && is_same(nic)) {
        Some(nic) => nic.mac = mac.to_string(),
        // The copy does not have this NIC.
        None if managed.is_some() => return *interface = Element::new(""),
        None => {}
    }
    interface.drop_elements(|e| e.name() == "target");
    interface.replace(Element::new("mac").with("address", mac.to_string()));
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORIGINAL: &str = "<domain type='kvm'><uuid>1b4e28ba-2fa1-41d2-883f-0016d3cca427</uuid><os/><devices>
        <disk type='volume'><source volume='a-root'/><target dev='vda'/></disk>
        <disk type='file' device='cdrom'><source file='/srv/tools.iso'/></disk>
        <interface type='bridge'><mac address='52:54:00:aa:aa:01'/><source bridge='vmbr1001'/><address slot='9'/></interface>
        <interface type='bridge'><mac address='52:54:00:aa:aa:02'/><source bridge='vmbr1002'/></interface>
        <interface type='user'><mac address='52:54:00:aa:aa:03'/></interface>
        </devices></domain>";

    fn copied(document: &str) -> Result<v1::VmSpec, Rejection> {
        let nics = vec![v1::Nic { network: "1001".into(), ..v1::Nic::default() }];
        let mut spec = v1::VmSpec { raw_xml: document.into(), nics, ..v1::VmSpec::default() };
        let copy = v1::VmCopy { volumes: [("a-root".into(), "b-root".into())].into() };
        let mut macs = (1..).map(|number| Mac([2, 0, 0, 0, 0, number]));
        adapt_copy(&FieldPath::new("vm/b"), &mut spec, &copy, || macs.next().unwrap()).map(|()| spec)
    }

    #[test]
    fn a_copy_keeps_its_hardware_and_nothing_of_the_originals_identity() {
        let v1::VmSpec { raw_xml, nics, .. } = copied(ORIGINAL).unwrap();
        assert_eq!(nics[0].mac, "02:00:00:00:00:01");
        for kept in ["b-root", "tools.iso", "slot", "02:00:00:00:00:01", "02:00:00:00:00:03"] {
            assert!(raw_xml.contains(kept), "{kept}: {raw_xml}");
        }
        for gone in ["a-root", "1b4e28ba", "aa:aa", "vmbr1002"] {
            assert!(!raw_xml.contains(gone), "{gone}: {raw_xml}");
        }
    }

    #[test]
    fn a_writable_disk_that_is_not_copied_is_refused() {
        for document in [ORIGINAL.replace("cdrom", "disk"), ORIGINAL.replace("a-root", "other")] {
            assert_eq!(copied(&document).unwrap_err().rule, "copy-own-disks");
        }
    }
}
