//! Keeps live migration from corrupting the memory of a guest that runs without KVM on QEMU 7.2.
//!
//! When that QEMU collects the dirty pages of a RAM block, it leaves them writable in the emulated TLB. The guest's next
//! writes to them are not logged, and never reach the target. It does reset the TLB if the block's size is no multiple
//! of 256 KiB: see `cpu_physical_memory_sync_dirty_bitmap` in its source. libvirt rounds sizes to 1 MiB, so QEMU's own
//! arguments give the guest a block that is 8 KiB larger. They stay with it through migrations and memory snapshots.

use super::tree::Element;
use super::{RenderError, live};

/// In libvirt's notation. QEMU 10.0 of Debian 13 does not need the padding.
const REPAIRED_IN: u32 = 10_000_000;
/// QEMU rounds the size of RAM up to a multiple of this.
const PADDING_KIB: u64 = 8;
const BLOCK: &str = "pvc-padded-ram";
const ARGUMENTS: &str = "qemu:commandline";
const NAMESPACE: &str = "http://libvirt.org/schemas/domain/qemu/1.0";

/// The document with padded RAM, if the guest needs that on this version of QEMU.
pub fn with_padded_ram(text: &str, qemu_version: u32) -> Result<String, RenderError> {
    let root = live::parse(text)?;
    let is_affected = root.attribute("type") == Some("qemu") && qemu_version < REPAIRED_IN;
    let Some(mib) = plain_ram_mib(&root).filter(|_| is_affected) else { return Ok(text.to_owned()) };
    let size = format!("size={}k", mib * 1024 + PADDING_KIB);
    let object = format!("memory-backend-ram,id={BLOCK},{size}");
    let arguments = ["-object", &object, "-machine", &format!("memory-backend={BLOCK}"), "-m", &size]
        .into_iter()
        .map(|value| Element::new("qemu:arg").with("value", value))
        .fold(Element::new(ARGUMENTS), Element::child);
    live::write(&root.with("xmlns:qemu", NAMESPACE).child(arguments))
}

/// A running guest's document as libvirt writes it, without the padding. Only administrators may define a VM with
/// arguments for QEMU, and these fit only the present size.
pub fn without_padded_ram(text: &str) -> String {
    let unpadded = || {
        let (before, rest) = text.rsplit_once(&format!("<{ARGUMENTS}>"))?;
        let (arguments, after) = rest.split_once(&format!("</{ARGUMENTS}>"))?;
        let before = before.trim_end().replacen(&format!(" xmlns:qemu='{NAMESPACE}'"), "", 1);
        arguments.contains(BLOCK).then(|| before + after)
    };
    unpadded().unwrap_or_else(|| text.to_owned())
}

/// None: the user's XML lays the RAM out, or may do so with its own settings for QEMU.
fn plain_ram_mib(root: &Element) -> Option<u64> {
    let is_custom = ["maxMemory", "memoryBacking", "numatune"].iter().any(|name| root.find(name).is_some())
        || root.find("cpu").is_some_and(|cpu| cpu.find("numa").is_some())
        || root.attributes().any(|(_, value)| value == NAMESPACE)
        || root.elements().any(|element| element.attributes().any(|(_, value)| value == NAMESPACE));
    let memory =
        root.find("memory").filter(|memory| !is_custom && memory.attribute("unit") == Some("MiB"))?;
    memory.own_text().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEBIAN_12: u32 = 7_002_022;

    fn document(domain_type: &str, more: &str) -> String {
        format!(r#"<domain type="{domain_type}"><memory unit="MiB">128</memory>{more}</domain>"#)
    }

    #[test]
    fn only_plain_ram_of_an_emulated_guest_on_an_old_qemu_is_padded() {
        let padded = with_padded_ram(&document("qemu", ""), DEBIAN_12).unwrap();
        assert_eq!(padded.matches("size=131080k").count(), 2, "{padded}");
        let own_arguments = format!(r#"<q:commandline xmlns:q="{NAMESPACE}"/>"#);
        for (document, version) in [
            (document("kvm", ""), DEBIAN_12),
            (document("qemu", ""), 10_000_013),
            (document("qemu", "<memoryBacking><hugepages/></memoryBacking>"), DEBIAN_12),
            (document("qemu", "<cpu><numa/></cpu>"), DEBIAN_12),
            (document("qemu", &own_arguments), DEBIAN_12),
        ] {
            assert_eq!(with_padded_ram(&document, version).unwrap(), document);
        }
    }

    #[test]
    fn a_dump_loses_the_padding_and_keeps_the_users_arguments() {
        let dump = |argument: &str| {
            format!(
                "<domain type='qemu' xmlns:qemu='{NAMESPACE}'>\n  <name>a</name>\n  <qemu:commandline>\n    \
                 <qemu:arg value='{argument}'/>\n  </qemu:commandline>\n</domain>\n"
            )
        };
        let unpadded = without_padded_ram(&dump("memory-backend=pvc-padded-ram"));
        assert_eq!(unpadded, "<domain type='qemu'>\n  <name>a</name>\n</domain>\n");
        assert_eq!(without_padded_ram(&dump("-no-hpet")), dump("-no-hpet"));
    }
}
