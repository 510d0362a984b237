//! Adapts the document of a VM's copy for a restore test.
//!
//! What must never happen here: the guest can reach a network, or anything of the host that the original uses.

use pvc_model::Rejection;

use super::tree::{self, Element};
use crate::convert::FieldPath;

const AGENT: &str = "org.qemu.guest_agent.0";

/// Keeps only the devices that are known to be harmless. `at` is the path of the spec.
pub fn isolate(at: &FieldPath<'_>, document: &str) -> Result<String, Rejection> {
    let malformed = |error: &dyn std::fmt::Display| at.field("raw_xml").refuse("domain-xml", error);
    let mut domain = tree::parse(document).map_err(|error| malformed(&error))?;
    domain.drop_elements(|element| element.name().ends_with(":commandline"));
    if let Some(os) = domain.elements_mut().find(|element| element.name() == "os") {
        os.drop_elements(|element| element.name() == "nvram" && !element.own_text().is_empty());
    }
    let devices = domain.find_or_add("devices");
    devices.drop_elements(|device| !is_harmless(device));
    for channel in devices.elements_mut().filter(|device| device.name() == "channel") {
        channel.drop_elements(|element| element.name() == "source");
    }
    tree::text_of(&domain).map_err(|error| malformed(&error))
}

/// Comes before the copy is made, which refuses a disk that two VMs would write to. No backup has such a disk.
pub fn drop_foreign_disks(at: &FieldPath<'_>, document: &str) -> Result<String, Rejection> {
    let malformed = |error: &dyn std::fmt::Display| at.field("raw_xml").refuse("domain-xml", error);
    let mut domain = tree::parse(document).map_err(|error| malformed(&error))?;
    domain.find_or_add("devices").drop_elements(|device| device.name() == "disk" && !is_harmless(device));
    tree::text_of(&domain).map_err(|error| malformed(&error))
}

fn is_harmless(device: &Element) -> bool {
    let has = |child, key, value| device.find(child).is_some_and(|it| it.attribute(key) == Some(value));
    match device.name() {
        "emulator" | "controller" | "video" | "memballoon" | "panic" | "iommu" => true,
        "disk" => {
            // With a pool, the volume is libvirt's.
            let has_pool = device.find("source").is_some_and(|source| source.attribute("pool").is_some());
            device.attribute("type") == Some("volume") && !has_pool
                || device.attribute("device") == Some("cdrom")
                || device.find("readonly").is_some()
        }
        "channel" => device.attribute("type") == Some("unix") && has("target", "name", AGENT),
        "rng" => has("backend", "model", "random") || has("backend", "model", "builtin"),
        "tpm" => has("backend", "type", "emulator"),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use pvc_model::vm::Mac;

    use super::*;
    use crate::domain_xml::adapt_copy;
    use crate::v1;

    #[test]
    fn nothing_leads_out() {
        let document = "<domain xmlns:q='http://libvirt.org/schemas/domain/qemu/1.0'><devices>
            <disk type='volume'><source volume='root'/></disk>
            <disk type='block'><source dev='/dev/out'/><shareable/></disk>
            <disk type='volume'><source pool='out' volume='data'/><shareable/></disk>
            <interface type='direct'><source dev='out'/></interface>
            <hostdev type='pci' alias='out'/><filesystem><source dir='/out'/></filesystem>
            <channel type='unix'><source path='/out'/><target name='org.qemu.guest_agent.0'/></channel>
            </devices><q:commandline><q:arg value='out'/></q:commandline></domain>";
        let isolated = isolate(&FieldPath::new("vm/a"), document).unwrap();
        assert!(
            !isolated.contains("out") && isolated.contains("root") && isolated.contains(AGENT),
            "{isolated}"
        );
    }

    #[test]
    fn a_test_is_copied_without_the_foreign_disks_of_its_original() {
        let document = "<domain type='kvm'><os/><devices>
            <disk type='volume'><source volume='a-root'/><target dev='vda'/></disk>
            <disk type='block'><source dev='/dev/foreign'/><target dev='vdb'/></disk>
            <disk type='volume'><source pool='foreign' volume='data'/><target dev='vdc'/></disk>
            <disk type='file'><source file='/srv/tools'/><target dev='vdd'/><readonly/></disk>
            </devices></domain>";
        let at = FieldPath::new("vm/b");
        let raw_xml = drop_foreign_disks(&at, document).unwrap();
        let mut spec = v1::VmSpec { raw_xml, ..v1::VmSpec::default() };
        let copy = v1::VmCopy { volumes: [("a-root".into(), "b-root".into())].into() };
        adapt_copy(&at, &mut spec, &copy, || Mac([2, 0, 0, 0, 0, 1])).unwrap();
        let kept = ["b-root", "foreign", "tools"].map(|text| spec.raw_xml.contains(text));
        assert_eq!(kept, [true, false, true], "{}", spec.raw_xml);
    }
}
