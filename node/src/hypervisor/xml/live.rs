//! Reads a guest's live XML, and what PVC has written into it.

use super::tree::{self, Element};
use super::{METADATA_NAMESPACE, METADATA_PREFIX, RenderError, typed};
use crate::hypervisor::Stamp;

/// The stamp in a domain's metadata, given the domain's document or the metadata element alone.
/// None: the guest is not one of PVC's.
pub fn read_stamp(text: &str) -> Option<Stamp> {
    let root = tree::parse(text).ok()?;
    let element = match root.name() {
        "domain" => root.find("metadata")?.elements().find(|e| is_stamp(e))?,
        _ => &root,
    };
    let number = |key: &str| element.attribute(key)?.parse().ok();
    Some(Stamp {
        epoch: number("epoch")?,
        boot_generation: number("boot")?,
        spec_generation: number("spec")?,
    })
}

/// Whether the guest has a disk in a file or device. libvirt never treats such a disk as shared.
pub fn has_file_disk(text: &str) -> bool {
    let Ok(root) = tree::parse(text) else { return false };
    root.find("devices").is_some_and(|devices| {
        devices
            .elements()
            .any(|e| e.name() == "disk" && matches!(e.attribute("type"), Some("file" | "block")))
    })
}

/// The files that libvirt gives to a running guest's QEMU for writing.
pub struct DiskLabels {
    pub user: u32,
    pub group: u32,
    pub files: Vec<String>,
}

/// None: libvirt changes no owners for this guest.
pub fn disk_labels(text: &str) -> Option<DiskLabels> {
    let root = tree::parse(text).ok()?;
    let label = root.elements().find(|element| {
        element.name() == "seclabel"
            && element.attribute("model") == Some("dac")
            && element.attribute("relabel") == Some("yes")
    })?;
    let owner = label.find("imagelabel")?.own_text();
    let (user, group) = owner.split_once(':')?;
    let disks = root.find("devices")?.elements().filter(|element| element.name() == "disk");
    let sources = disks.filter(|disk| disk.find("readonly").is_none()).filter_map(|disk| disk.find("source"));
    let files = sources
        .filter(|source| source.find("seclabel").is_none())
        .filter_map(|source| source.attribute("file"));
    // QEMU opens the UEFI variables like a disk.
    let variables = root.find("os").and_then(|os| os.find("nvram")).map(Element::own_text);
    Some(DiskLabels {
        user: user.parse().ok()?,
        group: group.parse().ok()?,
        files: files.map(str::to_owned).chain(variables).collect(),
    })
}

/// The files that the domain needs on the host for booting, each with its kind.
pub fn boot_files(text: &str) -> Vec<(&'static str, String)> {
    let Ok(root) = tree::parse(text) else { return Vec::new() };
    let Some(os) = root.find("os") else { return Vec::new() };
    let file = |name| Some((name, os.find(name)?.own_text())).filter(|(_, path)| !path.is_empty());
    ["kernel", "initrd"].into_iter().filter_map(file).collect()
}

/// The versioned x86-64 machine types in libvirt's capabilities.
pub fn machines(capabilities: &str) -> Vec<String> {
    let Ok(root) = tree::parse(capabilities) else { return Vec::new() };
    let arches = root.elements().filter(|e| e.name() == "guest").filter_map(|guest| guest.find("arch"));
    let types = arches.filter(|arch| arch.attribute("name") == Some("x86_64")).flat_map(Element::elements);
    let names = types.filter(|e| e.name() == "machine").map(Element::own_text);
    let versioned = |name: &String| ["pc-i440fx-", "pc-q35-"].iter().any(|family| name.starts_with(family));
    names.filter(versioned).collect()
}

/// The domain's XML with another stamp; the rest is unchanged.
pub fn with_stamp(text: &str, stamp: Stamp) -> Result<String, RenderError> {
    let mut root = parse(text)?;
    let metadata = root.find_or_add("metadata");
    metadata.drop_elements(is_stamp);
    *metadata = metadata.clone().child(typed::stamp(stamp));
    write(&root)
}

/// The target of a migration makes its own security labels. With the source's, it would need the same security drivers.
pub fn without_dynamic_labels(text: &str) -> Result<String, RenderError> {
    let mut root = parse(text)?;
    root.drop_elements(|element| {
        element.name() == "seclabel" && element.attribute("type") == Some("dynamic")
    });
    write(&root)
}

/// For a CPU model that QEMU calls usable. libvirt 9.0 would compare the host with its own definition, which for Skylake to Icelake
/// demands MPX. Later Xeons lack that. After the start, libvirt records the real features, and checks them in migrations.
pub fn without_cpu_check(text: &str) -> Result<String, RenderError> {
    let mut root = parse(text)?;
    root.find_or_add("cpu").set("check", "none");
    write(&root)
}

/// The domain's XML with another `type`; the rest is unchanged.
pub fn with_domain_type(text: &str, domain_type: &str) -> Result<String, RenderError> {
    write(&parse(text)?.with("type", domain_type))
}

/// libvirt keeps our prefix in the whole document, but may drop it when it returns only the element.
fn is_stamp(element: &Element) -> bool {
    element.attribute("xmlns") == Some(METADATA_NAMESPACE)
        || element.name().strip_prefix(METADATA_PREFIX) == Some(":vm")
}

pub(super) fn parse(text: &str) -> Result<Element, RenderError> {
    Ok(tree::parse(text).map_err(|e| std::io::Error::other(e.to_string()))?)
}

pub(super) fn write(root: &Element) -> Result<String, RenderError> {
    Ok(tree::text_of(root)?)
}
