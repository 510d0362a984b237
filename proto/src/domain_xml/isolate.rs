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

fn is_harmless(device: &Element) -> bool {
    let has = |child, key, value| device.find(child).is_some_and(|it| it.attribute(key) == Some(value));
    match device.name() {
        "emulator" | "controller" | "video" | "memballoon" | "panic" | "iommu" => true,
        "disk" => {
            device.attribute("type") == Some("volume")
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
    use super::*;

    #[test]
    fn nothing_leads_out() {
        let document = "<domain xmlns:q='http://libvirt.org/schemas/domain/qemu/1.0'><devices>
            <disk type='volume'><source volume='root'/></disk>
            <disk type='block'><source dev='/dev/out'/><shareable/></disk>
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
}
