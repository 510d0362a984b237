//! With NUMA cells, libvirt ignores `<memory>`: the guest gets the sum of the cells and the memory devices.

use pvc_model::Rejection;
use pvc_model::vm::VmSpec;

use super::tree::{self, Element};

/// Refuses cells that give the guest other memory than the scheduler counts. What the `old` spec has already passes.
pub fn check_numa(subject: &str, old: Option<&VmSpec>, new: &VmSpec) -> Result<(), Rejection> {
    let Some(parts) = sizes(new) else { return Ok(()) };
    if old.is_some_and(|old| old.memory_mib == new.memory_mib && sizes(old).as_ref() == Some(&parts)) {
        return Ok(());
    }
    let total = parts.into_iter().try_fold(0_u64, |sum, size| sum.checked_add(size?));
    let detail = match total.map(|total| total.div_ceil(1 << 20)) {
        Some(mib) if mib == new.memory_mib => return Ok(()),
        Some(mib) => format!(
            "spec.raw_xml: its NUMA cells and memory devices have {mib} MiB, but the VM has {} MiB",
            new.memory_mib
        ),
        None => "spec.raw_xml: a NUMA cell or a memory device has no size in libvirt's units".to_owned(),
    };
    Err(Rejection::invalid("memory-of-cells", subject, detail)
        .help("give the VM as much memory as they have together; `pvc vm edit` changes both at once"))
}

/// The bytes of each cell and memory device, if they can be read. None: it has no cells.
fn sizes(spec: &VmSpec) -> Option<Vec<Option<u64>>> {
    let domain = tree::parse(&spec.raw_xml).ok()?;
    // libvirt skips an element in another namespace, so the first one may not be the one that counts.
    let cells = children(domain.find("cpu")?, "numa").flat_map(|numa| children(numa, "cell"));
    let mut sizes: Vec<_> = cells.map(|cell| size_bytes(cell.attribute("memory")?, cell)).collect();
    if sizes.is_empty() {
        return None;
    }
    for device in children(&domain, "devices").flat_map(|devices| children(devices, "memory")) {
        let size = device.find("target").and_then(|target| target.find("size"));
        sizes.push(size.and_then(|size| size_bytes(&size.own_text(), size)));
    }
    Some(sizes)
}

fn children<'a>(parent: &'a Element, name: &'static str) -> impl Iterator<Item = &'a Element> {
    parent.elements().filter(move |child| child.name() == name)
}

/// Applies the element's unit as libvirt does: the default is KiB, "k" and "KiB" are binary, "KB" is decimal.
pub fn size_bytes(count: &str, element: &Element) -> Option<u64> {
    let unit = element.attribute("unit").unwrap_or_default().to_ascii_lowercase();
    let factor: u64 = match unit.as_str() {
        "" => 1024,
        "b" | "byte" | "bytes" => 1,
        scaled => {
            let (prefix, rest) = scaled.split_at_checked(1)?;
            let base: u64 = match rest {
                "" | "ib" => 1024,
                "b" => 1000,
                _ => return None,
            };
            base.pow(u32::try_from("kmgtpe".find(prefix)?).ok()? + 1)
        }
    };
    count.trim().parse::<u64>().ok()?.checked_mul(factor)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(memory_mib: u64, cpu: &str, devices: &str) -> VmSpec {
        let mut spec = VmSpec::new(1, memory_mib);
        spec.raw_xml =
            format!("<domain type='kvm'><cpu>{cpu}</cpu><os/><devices>{devices}</devices></domain>");
        spec
    }

    #[test]
    fn cells_and_memory_devices_add_up_to_the_memory() {
        let two = "<numa><cell memory='524288'/><cell memory='1' unit='gib'/></numa>";
        let decimal = "<numa><cell memory='1' unit='GB'/></numa>";
        let hidden = "<numa xmlns='urn:a'/><numa><cell memory='2' unit='G'/></numa>";
        let dimm = "<memory model='dimm'><target><size unit='MiB'>512</size></target></memory>";
        for (mib, cpu, devices) in
            [(1536, two, ""), (2048, two, dimm), (954, decimal, ""), (2048, hidden, "")]
        {
            let passes = |mib| check_numa("vm/a", None, &spec(mib, cpu, devices)).is_ok();
            assert_eq!([mib - 1, mib, mib + 1].map(passes), [false, true, false], "{cpu}{devices}");
        }
        assert!(check_numa("vm/a", None, &spec(1024, "", dimm)).is_ok());
        assert!(check_numa("vm/a", None, &spec(1, "<numa><cell memory='1' unit='x'/></numa>", "")).is_err());
    }

    #[test]
    fn a_vm_with_wrong_cells_can_be_changed_otherwise() {
        let cells = "<numa><cell memory='1' unit='GiB'/></numa>";
        let old = spec(128, cells, "");
        let passes = |new: VmSpec| check_numa("vm/a", Some(&old), &new).is_ok();
        assert!(passes(spec(128, cells, "<video/>")) && passes(spec(1024, cells, "")));
        assert!(!passes(spec(256, cells, "")) && !passes(spec(128, &cells.replace('1', "2"), "")));
    }
}
