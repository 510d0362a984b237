//! The .vmx file of ESXi, Workstation and Fusion.

use pvc_model::Rejection;
use pvc_proto::v1::{DiskBus, Firmware};

use crate::files::{Described, Files, base_name};
use crate::machine::{Disk, MIB, Machine, Topology, is_true};
use crate::settings::Settings;
use crate::{ending, unreadable};

/// In the order in which VMware's BIOS looks for a system.
const BUSES: [&str; 4] = ["ide", "scsi", "sata", "nvme"];
/// They describe the file, not the VM.
const OF_THE_FILE: [&str; 2] = [".encoding", "config.version"];
/// From this hardware version on, the firmware has SMBIOS 2.7.
const NEW_SMBIOS_FROM: u32 = 13;
/// VMware takes five NICs and eight disks.
const BOOT_ENTRIES_MAX: usize = 16;
/// They go with the controller.
const OF_A_CONTROLLER: [&str; 3] = ["virtualdev", "pcislotnumber", "saswwid"];

pub fn read(text: &str, files: &Files<'_>) -> Result<Machine, Rejection> {
    let mut vmx = Settings::of_lines(text, '=')?.map_values(unquote);
    let os = vmx.take("guestos").to_lowercase();
    if os.starts_with("arm-") {
        return Err(unreadable("it is a VM for ARM processors"));
    }
    // Longhorn is Windows Server 2008.
    let is_windows = os.starts_with("win") || os.starts_with("longhorn");
    let mut machine = Machine::new(&vmx.take("displayname"), is_windows);
    machine.set_description(&vmx.take("annotation"));
    let vcpus = vmx.take_number("numvcpus")?.unwrap_or(1);
    machine.set_vcpus(vcpus, vcpus, vmx.take_number("cpuid.corespersocket")?.map(Topology::of_cores));
    let mib = vmx
        .take_number::<u32>("memsize")?
        .ok_or_else(|| unreadable("it does not say how much memory the VM has"))?;
    machine.set_memory(u64::from(mib) * MIB);
    let (is_efi, is_secure) =
        (vmx.take("firmware").eq_ignore_ascii_case("efi"), vmx.take_flag("uefi.secureboot.enabled"));
    machine.set_firmware(firmware(is_efi, is_secure));
    if vmx.take_below("vtpm.").take_flag("present") {
        machine.set_tpm();
    }
    let version = vmx.take("virtualhw.version").parse().unwrap_or(0);
    let uuid = vmx.take("uuid.bios");
    read_identity(&mut machine, &uuid, version, &mut vmx);
    for bus in BUSES {
        read_bus(&mut machine, &mut vmx, bus, files)?;
    }
    read_nics(&mut machine, &mut vmx);
    read_boot_order(&mut machine, &mut vmx);
    for (word, what) in [("pcipassthru", "a PCI device of the host"), ("nvdimm", "persistent memory")] {
        for (_, label) in vmx.devices(word) {
            if vmx.take_below(&format!("{label}.")).take_flag("present") {
                machine.report.device(&label, what);
            }
        }
    }
    if !vmx.take("checkpoint.vmstate").is_empty() {
        machine.report.lost("suspended state", "the guest boots as after a power cut");
    }
    if let Some(name) = files.names().find(|name| ["lck", "vswp"].contains(&ending(name).as_str())) {
        machine.report.sign_of_life = Some(format!("{name} is there"));
    }
    machine
        .report
        .dropped_all("other settings", vmx.into_keys().filter(|key| !OF_THE_FILE.contains(&key.as_str())));
    Ok(machine)
}

pub fn firmware(is_efi: bool, is_secure: bool) -> Firmware {
    match (is_efi, is_secure) {
        (false, _) => Firmware::Bios,
        (true, false) => Firmware::Uefi,
        (true, true) => Firmware::SecureBoot,
    }
}

/// "|22" is a quotation mark.
fn unquote(value: &str) -> String {
    let text = value.strip_prefix('"').map_or(value, |rest| rest.split('"').next().unwrap_or_default());
    let (mut bytes, mut rest) = (Vec::new(), text.as_bytes());
    while let [first, tail @ ..] = rest {
        let escaped = tail.get(..2).filter(|_| *first == b'|').and_then(|digits| hex::decode(digits).ok());
        rest = &tail[if escaped.is_some() { 2 } else { 0 }..];
        bytes.push(escaped.map_or(*first, |byte| byte[0]));
    }
    String::from_utf8_lossy_owned(bytes)
}

/// Gives the guest the UUID and the serial number that it has seen. `uuid`: such as "56 4d 10 20 30 40 50 60-70 80 90 a0 b0 c0 d0 01".
pub fn read_identity(machine: &mut Machine, uuid: &str, hardware_version: u32, settings: &mut Settings) {
    if uuid.is_empty() {
        return;
    }
    let bytes =
        hex::decode(uuid.replace([' ', '-'], "")).ok().and_then(|bytes| <[u8; 16]>::try_from(bytes).ok());
    let Some(bytes) = bytes else { return machine.set_uuid(uuid) };
    let mut seen = bytes;
    let smbios = settings.take("acpi.smbiosversion2.7");
    // From SMBIOS 2.6 on, a guest reads the first three fields as little-endian. VMware does not turn them, and QEMU does.
    if hardware_version >= NEW_SMBIOS_FROM && (smbios.is_empty() || is_true(&smbios)) {
        [0..4, 4..6, 6..8].into_iter().for_each(|field| seen[field].reverse());
    }
    machine.set_uuid(&[0..4, 4..6, 6..8, 8..10, 10..16].map(|field| hex::encode(&seen[field])).join("-"));
    let spaced = |half: &[u8]| half.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(" ");
    let others = ["smbios.reflecthost", "serialnumber.reflecthost", "smbios.use12charserialnumber"];
    match (others.into_iter().find(|key| settings.take_flag(key)), settings.take("serialnumber")) {
        (Some(key), _) => machine.report.lost("SMBIOS", format_args!("the serial number that {key} gives")),
        (None, serial) if serial.is_empty() => {
            machine.set_smbios("serial", &format!("VMware-{}-{}", spaced(&bytes[..8]), spaced(&bytes[8..])));
        }
        (None, serial) => machine.set_smbios("serial", &serial),
    }
    machine.report.changed("SMBIOS", "the manufacturer and the product are QEMU's");
}

fn read_bus(
    machine: &mut Machine,
    vmx: &mut Settings,
    bus: &str,
    files: &Files<'_>,
) -> Result<(), Rejection> {
    let mut absent = Vec::new();
    for (numbers, label) in vmx.devices(bus) {
        let mut device = vmx.take_below(&format!("{label}."));
        if numbers.len() == 1 {
            if device.has("present") && !device.take_flag("present") {
                absent.push(numbers[0]);
            } else {
                read_controller(machine, &label, device);
            }
        } else if device.take_flag("present") && !absent.contains(&numbers[0]) {
            read_drive(machine, bus, &label, device, files)?;
        }
    }
    Ok(())
}

fn read_controller(machine: &mut Machine, label: &str, mut controller: Settings) {
    let sharing = controller.take("sharedbus");
    if !sharing.is_empty() && !sharing.eq_ignore_ascii_case("none") {
        machine
            .report
            .lost(label, format_args!("sharedBus={sharing}: no other VM shares the copies of its disks"));
    }
    machine
        .report
        .dropped_all(label, controller.into_keys().filter(|key| !OF_A_CONTROLLER.contains(&key.as_str())));
}

fn read_drive(
    machine: &mut Machine,
    bus: &str,
    label: &str,
    mut drive: Settings,
    files: &Files<'_>,
) -> Result<(), Rejection> {
    let (kind, file) = (drive.take("devicetype").to_lowercase(), drive.take("filename"));
    if kind.contains("cdrom") {
        let image = if kind == "cdrom-image" { base_name(&file) } else { "" };
        let is_disconnected = drive.has("startconnected") && !drive.take_flag("startconnected");
        match files.cd(&Described::of_cd(label, image), &mut machine.report) {
            Some(content) => machine.disks.push(Disk { is_disconnected, ..Disk::cd(label, content) }),
            None => machine.report.dropped(label, format_args!("a CD drive whose image is not here: {file}")),
        }
    } else if kind.contains("passthru") {
        machine.report.device(label, "a SCSI device of the host");
    } else {
        let content = files.disk(&Described::of_file(label, &file), &mut machine.report)?;
        let old_bus = Some(format!("VMware's {}", bus.to_uppercase()));
        machine.disks.push(Disk { old_bus, ..Disk::new(label, DiskBus::Sata, Some(content)) });
        machine.report.dropped_all(label, drive.into_pairs().filter(|pair| !pair.ends_with('=')));
    }
    Ok(())
}

fn read_nics(machine: &mut Machine, vmx: &mut Settings) {
    for (_, label) in vmx.devices("ethernet") {
        let mut nic = vmx.take_below(&format!("{label}."));
        if !nic.take_flag("present") {
            continue;
        }
        let mut macs = ["generatedaddress", "address"].map(|key| nic.take(key));
        if nic.take("addresstype").eq_ignore_ascii_case("static") {
            macs.reverse();
        }
        let networks = ["networkname", "dvs.portgroupid", "vnet", "connectiontype"].map(|key| nic.take(key));
        let first =
            |texts: &[String]| texts.iter().find(|text| !text.is_empty()).cloned().unwrap_or_default();
        let (connected, slot) = (nic.take("startconnected"), nic.take("pcislotnumber"));
        let added = machine.add_nic(&label, &first(&networks), &nic.take("virtualdev"), &first(&macs));
        added.settings.link_down = !connected.is_empty() && !is_true(&connected);
        added.guest_name = guest_name(&slot);
        machine.report.dropped_all(&label, nic.into_keys());
    }
}

/// `bios.bootOrder` has NICs and kinds of drives: "ethernet0,cdrom,hdd". `bios.hddOrder` says which disks come first.
fn read_boot_order(machine: &mut Machine, vmx: &mut Settings) {
    let entries = vmx.take("bios.bootorder").to_lowercase();
    let first_disks = vmx.take("bios.hddorder");
    let mut labels: Vec<String> = Vec::new();
    for entry in entries.split(',').take(BOOT_ENTRIES_MAX).map(str::trim).chain(["hdd"]) {
        let drives = machine.disks.iter().filter(|drive| match entry {
            "hdd" => !drive.settings.cdrom,
            "cdrom" => drive.settings.cdrom && !drive.is_disconnected,
            _ => false,
        });
        let named = if entry == "hdd" { first_disks.as_str() } else { entry };
        labels.extend(named.split(',').take(BOOT_ENTRIES_MAX).map(|label| label.trim().to_owned()));
        labels.extend(drives.map(|drive| drive.label.clone()));
    }
    machine.set_boot_order(&labels.iter().map(String::as_str).collect::<Vec<_>>());
    machine.boot_from_all_disks();
}

/// Linux names a NIC after VMware's number of its slot.
pub fn guest_name(slot: &str) -> Option<String> {
    slot.parse::<u16>().ok().map(|slot| format!("ens{slot}"))
}
