//! The items of an OVF's hardware. One device may have several, for different sizes of the VM.

use std::collections::BTreeMap;

use pvc_model::Rejection;

use crate::machine::Machine;
use crate::settings::Settings;
use crate::unreadable;
use crate::xml::{self, Element, attribute};

/// Values of `ResourceType`.
pub const PROCESSOR: u32 = 3;
pub const MEMORY: u32 = 4;
pub const NIC: u32 = 10;
pub const CDS: [u32; 2] = [15, 16];
/// XenServer writes its disks as storage extents, which is 19.
pub const DISKS: [u32; 4] = [17, 19, 31, 32];
const CONTROLLERS: [u32; 3] = [5, 6, 20];
const TPM: u32 = 34;
const ITEMS_MAX: usize = 1024;

pub struct Item {
    /// By their names in lower case, with VMware's own keys.
    values: BTreeMap<String, String>,
    /// It is not for all sizes.
    pub is_of_size: bool,
}

fn is_config(element: &Element) -> bool {
    matches!(xml::kind(element), "Config" | "ExtraConfig")
}

/// VMware's settings of the whole VM.
pub fn configs(hardware: &Element) -> Settings {
    let mut settings = Settings::default();
    hardware
        .elements()
        .filter(|it| is_config(it))
        .for_each(|it| settings.set(attribute(it, "key"), attribute(it, "value")));
    settings
}

pub fn of_size(hardware: &Element, size: &str) -> Result<Vec<Item>, Rejection> {
    let (mut items, mut count) = (Vec::<Item>::new(), 0);
    for element in hardware.elements().filter(|element| xml::kind(element).ends_with("Item")) {
        let sizes = attribute(element, "configuration");
        let is_bound = matches!(attribute(element, "bound"), "min" | "max");
        if is_bound || !sizes.is_empty() && !sizes.split_whitespace().any(|one| one == size) {
            continue;
        }
        let pair = |child: &Element| match is_config(child) {
            true => (attribute(child, "key").to_lowercase(), attribute(child, "value").to_owned()),
            false => (xml::kind(child).to_lowercase(), child.own_text()),
        };
        let item = Item { values: element.elements().map(pair).collect(), is_of_size: !sizes.is_empty() };
        match items.iter_mut().find(|earlier| item.refines(earlier)) {
            Some(earlier) => earlier.values.extend(item.values),
            None => items.push(item),
        }
        count += 1;
        if count > ITEMS_MAX {
            return Err(unreadable(format!("its VM has more than {ITEMS_MAX} devices")));
        }
    }
    Ok(items)
}

impl Item {
    /// Empty: it has none.
    pub fn value(&self, name: &str) -> &str {
        self.values.get(&name.to_lowercase()).map_or("", String::as_str)
    }

    pub fn kind(&self) -> u32 {
        self.value("ResourceType").parse().unwrap_or(0)
    }

    pub fn id(&self) -> &str {
        self.value("InstanceID")
    }

    pub fn label(&self) -> String {
        let name = ["ElementName", "Caption", "Description", "HostResource"]
            .into_iter()
            .map(|key| self.value(key))
            .find(|name| !name.is_empty());
        name.map_or_else(|| format!("item {}", self.id()).trim().to_owned(), str::to_owned)
    }

    /// Some programs give different devices one number. So only items of sizes are joined.
    fn refines(&self, earlier: &Item) -> bool {
        (self.is_of_size || earlier.is_of_size)
            && !self.id().is_empty()
            && self.id() == earlier.id()
            && [0, earlier.kind()].contains(&self.kind())
    }

    fn has_subtype(&self, part: &str) -> bool {
        self.value("ResourceSubType").to_lowercase().contains(part)
    }

    pub fn is_of_the_host(&self) -> bool {
        self.has_subtype("pci.passthrough")
            || self.has_subtype("sriov")
            || self.has_subtype("scsi.passthrough")
    }

    /// Reports it, unless another part of the reader does.
    pub fn report_other(&self, machine: &mut Machine) {
        let (kind, label) = (self.kind(), self.label());
        match kind {
            _ if self.is_of_the_host() => machine.report.device(&label, "a device of the host"),
            _ if self.has_subtype("nvdimm.device") => machine.report.device(&label, "persistent memory"),
            _ if kind == TPM || self.has_subtype("vtpm") || self.value("Device") == "tpm" => {
                machine.set_tpm()
            }
            PROCESSOR | MEMORY | NIC => {}
            _ if CDS.contains(&kind) || DISKS.contains(&kind) => {}
            // oVirt names its devices, and has numbers of its own for them.
            _ if !self.value("Device").is_empty() => machine.report.dropped(&label, self.value("Device")),
            _ if CONTROLLERS.contains(&kind) && self.value("HostResource").is_empty() => {
                machine.report.changed(&label, "its disks get another controller");
            }
            _ => {
                let what = [self.value("ResourceSubType"), self.value("HostResource")].join(" ");
                machine.report.dropped(&label, format!("a device of type {kind} {}", what.trim()).trim_end());
            }
        }
    }
}

/// `units`: "byte * 2^20", "byte * 10^6" or "MegaBytes".
pub fn bytes(number: &str, units: &str) -> Option<u64> {
    let power = |text: &str| {
        let (base, exponent) = text.split_once('^').unwrap_or((text, "1"));
        base.parse::<u64>().ok()?.checked_pow(exponent.parse().ok()?)
    };
    let factor = match units.to_lowercase().replace(' ', "").trim_end_matches('s') {
        "" | "byte" => 1,
        "kilobyte" | "kb" | "kib" => 1 << 10,
        "megabyte" | "mb" | "mib" => 1 << 20,
        "gigabyte" | "gb" | "gib" => 1 << 30,
        "terabyte" | "tb" | "tib" => 1 << 40,
        other => power(other.strip_prefix("byte*").or_else(|| other.strip_prefix("bytes*"))?)?,
    };
    number.trim().parse::<u64>().ok()?.checked_mul(factor)
}
