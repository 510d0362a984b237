//! Rewrites a running guest's XML for the libvirt and QEMU of another Debian release.
//!
//! An edit must never change the guest's hardware, nor switch a check of libvirt off.

use super::tree::Element;
use super::{RenderError, live};

/// A change of the documents that prepare the target of a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Edit {
    /// A guest with several vCPUs in a socket sees the CPU flag `ht`, and `cmp_legacy` unless its vendor is Intel. QEMU 10
    /// reports them to libvirt, and QEMU 7 sets them silently.
    AddHt,
    AddCmpLegacy,
    DropHt,
    DropCmpLegacy,
    /// Every q35 chipset has the watchdog iTCO. libvirt 11 lists it, and libvirt 9.0 does not know it.
    DropItco,
}

impl Edit {
    pub const ALL: [Edit; 5] =
        [Edit::AddHt, Edit::AddCmpLegacy, Edit::DropHt, Edit::DropCmpLegacy, Edit::DropItco];

    /// During an upgrade, the daemon passes it to a relay of the next release.
    pub fn name(self) -> &'static str {
        match self {
            Edit::AddHt => "add-ht",
            Edit::AddCmpLegacy => "add-cmp-legacy",
            Edit::DropHt => "drop-ht",
            Edit::DropCmpLegacy => "drop-cmp-legacy",
            Edit::DropItco => "drop-itco",
        }
    }
}

/// `text`: a domain's XML, or libvirt's migration cookie. The CPU that counts can be in either.
pub fn with_edits(text: &str, edits: &[Edit]) -> Result<String, RenderError> {
    let mut root = live::parse(text)?;
    for edit in edits {
        match edit {
            Edit::AddHt => set_flag(&mut root, "ht", true),
            Edit::AddCmpLegacy => set_flag(&mut root, "cmp_legacy", true),
            Edit::DropHt => set_flag(&mut root, "ht", false),
            Edit::DropCmpLegacy => set_flag(&mut root, "cmp_legacy", false),
            Edit::DropItco => {
                if let Some(devices) = root.elements_mut().find(|element| element.name() == "devices") {
                    devices.drop_elements(is_itco);
                }
            }
        }
    }
    live::write(&root)
}

/// Whether a running guest has several vCPUs in a socket, and the target of a migration would compare its CPU flags.
pub fn has_checked_multicore_cpu(text: &str) -> bool {
    let Ok(root) = live::parse(text) else { return false };
    let topology = root.find("cpu").filter(|cpu| is_checked_cpu(cpu)).and_then(|cpu| cpu.find("topology"));
    let has_several =
        |key: &str| topology.and_then(|topology| topology.attribute(key)).is_some_and(|count| count != "1");
    has_several("cores") || has_several("threads")
}

/// Whether iTCO is listed beside another watchdog, whose action libvirt has given it. Alone, it is one that the user has asked for.
pub fn has_implicit_itco(text: &str) -> bool {
    let Ok(root) = live::parse(text) else { return false };
    let Some(devices) = root.find("devices") else { return false };
    devices.elements().any(is_itco)
        && devices.elements().any(|device| device.name() == "watchdog" && !is_itco(device))
}

fn is_itco(device: &Element) -> bool {
    device.name() == "watchdog" && device.attribute("model") == Some("itco")
}

/// The XML with SCSI controllers that run in QEMU's main thread. `copied`: the targets of the disks that the migration copies.
/// None: none of them is a SCSI disk, or no SCSI controller has an I/O thread.
pub fn without_scsi_io_threads(text: &str, copied: &[String]) -> Result<Option<String>, RenderError> {
    let mut root = live::parse(text)?;
    let devices = root.find_or_add("devices");
    let copies_scsi = devices.elements().filter_map(|device| device.find("target")).any(|target| {
        target.attribute("bus") == Some("scsi")
            && copied.iter().any(|name| target.attribute("dev") == Some(name.as_str()))
    });
    let is_scsi =
        |device: &Element| device.name() == "controller" && device.attribute("type") == Some("scsi");
    let mut is_changed = false;
    for controller in devices.elements_mut().filter(|device| copies_scsi && is_scsi(device)) {
        if controller.find("driver").is_some_and(|driver| driver.attribute("iothread").is_some()) {
            let driver = controller.find_or_add("driver");
            driver.drop_attribute("iothread");
            // To libvirt, an empty driver is other hardware. An I/O thread has implied this setting.
            driver.set("ioeventfd", "on");
            is_changed = true;
        }
    }
    is_changed.then(|| live::write(&root)).transpose()
}

/// It has all flags that QEMU has reported. Any other `<cpu>` is only what was asked for at the start.
fn is_checked_cpu(element: &Element) -> bool {
    element.name() == "cpu" && element.attribute("check") == Some("full")
}

/// No CPU model of libvirt has these flags, so one that is not listed is off.
fn set_flag(root: &mut Element, flag: &str, is_reported: bool) {
    let Some(cpu) = root.elements_mut().find(|element| is_checked_cpu(element)) else { return };
    cpu.drop_elements(|element| element.name() == "feature" && element.attribute("name") == Some(flag));
    if is_reported {
        *cpu = cpu.clone().child(Element::new("feature").with("policy", "require").with("name", flag));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AES: &str = r#"<feature policy="require" name="aes"/>"#;
    const HT: &str = r#"<feature policy="require" name="ht"/>"#;
    const CMP_LEGACY: &str = r#"<feature policy="require" name="cmp_legacy"/>"#;

    fn document(root: &str, check: &str, content: &str) -> String {
        format!(r#"<{root}><name>a</name><cpu mode="custom" check="{check}">{content}</cpu></{root}>"#)
    }

    #[test]
    fn the_target_gets_the_topology_flags_that_its_qemu_reports() {
        for root in ["domain", "qemu-migration"] {
            let old = document(root, "full", AES);
            let new = document(root, "full", &[AES, HT, CMP_LEGACY].concat());
            assert_eq!(with_edits(&old, &[Edit::AddHt, Edit::AddCmpLegacy]).unwrap(), new);
            assert_eq!(with_edits(&new, &[Edit::DropHt, Edit::DropCmpLegacy]).unwrap(), old);
        }
    }

    #[test]
    fn a_topology_flag_that_is_listed_already_is_replaced() {
        let listed = [r#"<feature policy="disable" name="ht"/>"#, CMP_LEGACY].concat();
        let edited = with_edits(&document("domain", "full", &listed), &[Edit::AddHt, Edit::AddCmpLegacy]);
        assert_eq!(edited.unwrap(), document("domain", "full", &[HT, CMP_LEGACY].concat()));
    }

    #[test]
    fn the_cpu_that_was_asked_for_gets_no_topology_flags() {
        let requested = document("domain", "partial", AES);
        for text in [requested.as_str(), "<qemu-migration><name>a</name></qemu-migration>"] {
            assert_eq!(with_edits(text, &[Edit::AddHt, Edit::AddCmpLegacy]).unwrap(), text);
        }
    }

    #[test]
    fn an_old_target_gets_only_the_watchdog_that_was_asked_for() {
        let own = r#"<watchdog model="i6300esb" action="poweroff"/>"#;
        let itco = r#"<watchdog model="itco" action="poweroff"/>"#;
        let with = |watchdogs: &str| format!("<domain><devices>{watchdogs}</devices></domain>");
        let both = with(&[own, itco].concat());
        assert!(has_implicit_itco(&both));
        assert!(!has_implicit_itco(&with(own)) && !has_implicit_itco(&with(itco)));
        assert_eq!(with_edits(&both, &[Edit::DropItco]).unwrap(), with(own));
        assert_eq!(with_edits("<qemu-migration/>", &[Edit::DropItco]).unwrap(), "<qemu-migration/>");
    }

    #[test]
    fn a_scsi_controller_loses_its_io_thread_only_if_a_scsi_disk_is_copied() {
        let with = |driver: &str| {
            let virtio = r#"<disk><driver iothread="1"/><target dev="vda" bus="virtio"/></disk>"#;
            let scsi = r#"<disk><target dev="sda" bus="scsi"/></disk>"#;
            let controller = format!(r#"<controller type="scsi">{driver}</controller>"#);
            format!("<domain><devices>{virtio}{scsi}{controller}</devices></domain>")
        };
        let copy = |text: &str, disk: &str| without_scsi_io_threads(text, &[disk.to_owned()]).unwrap();
        let threaded = with(r#"<driver iothread="1"/>"#);
        let plain = with(r#"<driver ioeventfd="on"/>"#);
        assert_eq!(copy(&threaded, "vda"), None);
        assert_eq!(copy(&with(""), "sda"), None);
        assert_eq!(copy(&plain, "sda"), None);
        assert_eq!(copy(&threaded, "sda"), Some(plain));
    }

    #[test]
    fn only_a_checked_socket_with_several_vcpus_has_topology_flags() {
        for (check, topology, expected) in [
            ("full", r#"<topology sockets="1" cores="2" threads="1"/>"#, true),
            ("full", r#"<topology sockets="2" cores="1" threads="2"/>"#, true),
            ("full", r#"<topology sockets="2" cores="1" threads="1"/>"#, false),
            ("full", "", false),
            ("none", r#"<topology sockets="1" cores="2" threads="1"/>"#, false),
        ] {
            let text = document("domain", check, topology);
            assert_eq!(has_checked_multicore_cpu(&text), expected, "{text}");
        }
    }
}
