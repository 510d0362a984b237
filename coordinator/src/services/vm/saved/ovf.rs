//! The description of a VM in the Open Virtualization Format 1 and 2, as VMware and VirtualBox write it.

use pvc_proto::domain_xml::tree::{self, Element};
use pvc_proto::v1::{Firmware, VmSpec};

/// Limits how deep the document can be.
const TAGS_MAX: usize = 10_000;
/// Leaves room for "-disk10" in the names of volumes.
const NAME_CHARS_MAX: usize = 50;
/// Values of `ResourceType`.
const PROCESSOR: &str = "3";
const MEMORY: &str = "4";
const DISK: &str = "17";
const MIB: u64 = 1 << 20;

#[derive(Debug, PartialEq)]
pub struct Machine {
    pub name: String,
    /// Without disks and NICs.
    pub spec: VmSpec,
    pub disks: Vec<Content>,
}

#[derive(Debug, PartialEq)]
pub enum Content {
    /// The name of a file beside the descriptor.
    File(String),
    Blank {
        bytes: u64,
    },
}

pub fn read(text: &str) -> Result<Machine, String> {
    if text.matches('<').count() > TAGS_MAX {
        return Err(format!("its description has more than {TAGS_MAX} tags"));
    }
    let root = tree::parse(text).map_err(|error| format!("its description is no XML: {error}"))?;
    let systems = all(&root, "VirtualSystem");
    let [system] = systems[..] else {
        return Err(format!("it describes {} VMs, and must describe one", systems.len()));
    };
    let items = [all(system, "Item"), all(system, "StorageItem")].concat();
    let of_kind = |kind| items.iter().copied().filter(move |item| value(item, "ResourceType") == kind);
    let quantity = |item| value(item, "VirtualQuantity");
    let vcpus = of_kind(PROCESSOR).next().and_then(|item| quantity(item).parse().ok());
    let memory =
        of_kind(MEMORY).next().and_then(|item| bytes(&quantity(item), &value(item, "AllocationUnits")));
    let spec = VmSpec {
        vcpus: vcpus.ok_or("it does not say how many processors the VM has")?,
        memory_mib: memory.ok_or("it does not say how much memory the VM has")?.div_ceil(MIB),
        firmware: firmware(system).into(),
        os: if is_windows(system) { "windows" } else { "linux" }.to_owned(),
        ..VmSpec::default()
    };
    let disks =
        of_kind(DISK).map(|item| disk(&root, &value(item, "HostResource"))).collect::<Result<_, _>>()?;
    Ok(Machine { name: name(system), spec, disks })
}

/// The SHA-256 of a file, from the manifest. Empty: it has none.
pub fn sha256(manifest: &str, name: &str) -> String {
    let sum = |line: &str| {
        let (file, sum) = line.strip_prefix("SHA256")?.rsplit_once('=')?;
        (file.trim() == format!("({name})")).then(|| sum.trim().to_lowercase())
    };
    manifest.lines().find_map(sum).unwrap_or_default()
}

/// `resource`: "ovf:/disk/vmdisk1".
fn disk(root: &Element, resource: &str) -> Result<Content, String> {
    let with = |kind, key, id: &str| all(root, kind).into_iter().find(|one| attribute(one, key) == id);
    let missing = || format!("it does not describe the disk {resource:?}");
    let disk = with("Disk", "diskId", resource.rsplit('/').next().unwrap_or_default()).ok_or_else(missing)?;
    let content = match attribute(disk, "fileRef") {
        "" => bytes(attribute(disk, "capacity"), attribute(disk, "capacityAllocationUnits"))
            .map(|bytes| Content::Blank { bytes }),
        id => with("File", "id", id).map(|file| Content::File(attribute(file, "href").to_owned())),
    };
    content.ok_or_else(missing)
}

/// `units`: "byte * 2^20" or "MegaBytes".
fn bytes(number: &str, units: &str) -> Option<u64> {
    let power = match units.to_lowercase().replace(' ', "").as_str() {
        "" | "byte" | "bytes" => 0,
        "kilobytes" | "kb" => 10,
        "megabytes" | "mb" => 20,
        "gigabytes" | "gb" => 30,
        other => other.strip_prefix("byte*2^")?.parse().ok()?,
    };
    number.trim().parse::<u64>().ok()?.checked_mul(2_u64.checked_pow(power)?)
}

fn firmware(system: &Element) -> Firmware {
    let settings = all(system, "Config");
    let vmware = |key, value| {
        settings.iter().any(|one| attribute(one, "key") == key && attribute(one, "value") == value)
    };
    let virtual_box = all(system, "Firmware").iter().any(|one| attribute(one, "type").starts_with("EFI"));
    if vmware("bootOptions.efiSecureBootEnabled", "true") {
        Firmware::SecureBoot
    } else if vmware("firmware", "efi") || virtual_box {
        Firmware::Uefi
    } else {
        Firmware::Bios
    }
}

fn is_windows(system: &Element) -> bool {
    all(system, "OperatingSystemSection").into_iter().any(|section| {
        let words = [
            attribute(section, "osType").to_owned(),
            value(section, "Description"),
            value(section, "OSType"),
        ];
        words.concat().to_lowercase().contains("windows")
    })
}

/// "my-server-2-0" for "My Server 2.0".
fn name(system: &Element) -> String {
    let given = Some(value(system, "Name")).filter(|name| !name.is_empty());
    let given = given.unwrap_or_else(|| attribute(system, "id").to_owned());
    let short = given.chars().take(NAME_CHARS_MAX).collect::<String>().to_ascii_lowercase();
    let words: Vec<&str> =
        short.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).collect();
    if words.is_empty() { "imported".to_owned() } else { words.join("-") }
}

/// Programs choose the prefixes of namespaces freely.
fn is_called(qualified: &str, name: &str) -> bool {
    qualified.rsplit(':').next() == Some(name)
}

/// All elements of this name at any depth, in the document's order.
fn all<'e>(root: &'e Element, name: &str) -> Vec<&'e Element> {
    let (mut found, mut waiting) = (Vec::new(), vec![root]);
    while let Some(element) = waiting.pop() {
        found.extend(is_called(element.name(), name).then_some(element));
        let first = waiting.len();
        waiting.extend(element.elements());
        waiting[first..].reverse();
    }
    found
}

/// The text of a child. Empty: there is none.
fn value(element: &Element, child: &str) -> String {
    let found = element.elements().find(|one| is_called(one.name(), child));
    found.map(|one| one.own_text().trim().to_owned()).unwrap_or_default()
}

fn attribute<'e>(element: &'e Element, key: &str) -> &'e str {
    element.attributes().find(|(name, _)| is_called(name, key)).map_or("", |(_, value)| value)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    const EXAMPLE: &str = include_str!("../../../../../cli/tests/appliance.ovf");

    #[test]
    fn both_dialects_give_the_same_vm() {
        let machine = read(EXAMPLE).unwrap();
        assert_eq!(
            (machine.name.as_str(), machine.spec.vcpus, machine.spec.memory_mib),
            ("mail-server-2-0", 2, 256)
        );
        assert_eq!((machine.spec.firmware(), machine.spec.os.as_str()), (Firmware::Uefi, "linux"));
        assert_eq!(
            machine.disks,
            [Content::File("system.vmdk".to_owned()), Content::Blank { bytes: 8 * MIB }]
        );
        let virtual_box = EXAMPLE
            .replace(">byte * 2^20<", ">MegaBytes<")
            .replace("ovf:/disk/", "/disk/")
            .replace("rasd:", "sasd:")
            .replace(r#"<vmw:Config vmw:key="firmware" vmw:value="efi"/>"#, r#"<Firmware type="EFI"/>"#);
        assert_eq!(read(&virtual_box).unwrap(), machine);
        assert_eq!(read(&EXAMPLE.replace("debian12_64", "windows2019srv_64")).unwrap().spec.os, "windows");
    }

    #[test]
    fn refusals_name_the_cause() {
        for (text, cause) in [
            (EXAMPLE.replace("disk/first", "disk/other"), "does not describe the disk"),
            (EXAMPLE.replace(">byte * 2^20<", ">byte * 2^200<"), "how much memory"),
            (EXAMPLE.replace("</Envelope>", "<VirtualSystem/></Envelope>"), "2 VMs"),
            ("<a>".repeat(100_000), "tags"),
        ] {
            assert!(read(&text).unwrap_err().contains(cause), "{cause}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(7), failure_persistence: None, ..Default::default() })]

        #[test]
        fn any_title_and_any_damage_give_a_valid_name_or_a_refusal(
            title in "[^<&]{0,80}", at in 0..EXAMPLE.len(), damage in "\\PC{0,4}",
        ) {
            let text = format!("{}{damage}{}", &EXAMPLE[..at], &EXAMPLE[at..]).replace("Mail Server 2.0", &title);
            if let Ok(machine) = read(&text) {
                let volume = format!("{}-disk10", machine.name);
                prop_assert!(volume.parse::<pvc_model::Name>().is_ok(), "{}", volume);
            }
        }
    }
}
