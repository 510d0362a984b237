//! What is accepted in documents, and what moves from them into the spec.

use super::*;

const GOOD: &str = "<?xml version='1.0'?>\n<!-- mine -->\n<domain type='kvm'>\n  <os><type>hvm</type></os>\n  \
                    <devices><disk/></devices>\n</domain>\n";

fn check(text: &str, error: &str) {
    match check_raw_xml(text) {
        Ok(()) => panic!("taken: {text}"),
        Err(e) => assert_eq!(e.to_string(), error, "{text}"),
    }
}

#[test]
fn a_domain_is_taken() {
    assert_eq!(check_raw_xml(GOOD), Ok(()));
    assert_eq!(check_raw_xml(&GOOD.replace("hvm", "&#104;v&amp;m")), Ok(()));
    let two_disks = GOOD.replace("<disk/>", "<disk/><disk/>");
    assert_eq!(check_raw_xml(&two_disks), Ok(()));
}

#[test]
fn garbage_is_refused_with_its_place() {
    check("", "the document is empty; a libvirt domain begins with <domain type='…'>");
    check(
        "hello",
        "the domain XML is not well-formed at line 1, column 1: text stands where <domain> must begin",
    );
    check(
        "<domain type='kvm'>\n  <os>\n </devices>\n</domain>",
        "the domain XML is not well-formed at line 3, column 2: expected `</os>`, but `</devices>` was found",
    );
    check(
        "<domain type='kvm'>\n  <os",
        "the domain XML is not well-formed at line 2, column 3: tag not closed: `>` not found before end of \
         input",
    );
    check(
        "<domain type='kvm'>\n<os/>",
        "the domain XML is not well-formed at line 2, column 6: the document ends before </domain>",
    );
}

#[test]
fn what_is_no_guest_is_refused() {
    check("<network/>", "the document's root is <network>; a libvirt domain begins with <domain type='…'>");
    check("<domain><os/><devices/></domain>", "<domain> lacks its attribute type (kvm or qemu)");
    check("<domain type='kvm'/>", "<domain> has no <os>; a guest can't be started without it");
    check(
        "<domain type='kvm'><os/></domain>",
        "<domain> has no <devices>; a guest can't be started without it",
    );
    check(&format!("{GOOD}<domain/>"), "line 7, column 1: something follows the end of <domain>");
    check(&format!("{GOOD}x"), "line 7, column 1: something follows the end of <domain>");
    check(&GOOD.replace("<devices>", "<os/><devices>"), "line 5, column 3: a second <os> in <domain>");
}

#[test]
fn tricks_of_xml_are_refused() {
    check(
        "<!DOCTYPE domain [<!ENTITY a 'aaaa'>]><domain/>",
        "line 1, column 1: a document type declaration (<!DOCTYPE>) is not taken",
    );
    check(
        &GOOD.replace("hvm", "&lol;"),
        "line 4, column 13: the entity &lol; is not known; only &lt; &gt; &amp; &quot; &apos; and character \
         references are taken",
    );
    assert!(matches!(
        check_raw_xml(&GOOD.replace("<disk/>", "<disk a='&lol;'/>")),
        Err(RawXmlError::Malformed { line: 5, .. })
    ));
    assert!(matches!(
        check_raw_xml(&GOOD.replace("<disk/>", "<disk a='1' a='2'/>")),
        Err(RawXmlError::Malformed { line: 5, .. })
    ));
    check(
        &GOOD.replace("hvm", "h\0m"),
        "the domain XML is not well-formed at line 4, column 14: it has a NUL character",
    );
    let deep = format!("<domain type='kvm'>{}{}</domain>", "<a>".repeat(64), "</a>".repeat(64));
    assert!(matches!(check_raw_xml(&deep), Err(RawXmlError::TooDeep { .. })));
    let long = GOOD.replace("mine", &"x".repeat(RAW_XML_BYTES_MAX));
    assert!(matches!(check_raw_xml(&long), Err(RawXmlError::TooLong { .. })));
}

mod taking {
    use pvc_model::{Name, Rejection, Uid};

    use super::super::{Taken, XmlContext, print, take};
    use crate::convert::FieldPath;
    use crate::v1;

    const D1: &str = "1b4e28ba-2fa1-41d2-883f-0016d3cca427";
    const VM: &str = "a64b5202-51f3-49a2-a721-000000000001";

    /// The cluster has volume d1 and node hv1, whose pool is at /srv/vms.
    fn read(spec: &mut v1::VmSpec) -> Result<Taken, Rejection> {
        let volume = |uid: Uid| -> Option<Name> { (uid.to_string() == D1).then(|| "d1".parse().unwrap()) };
        let context = XmlContext {
            volume: &volume,
            is_volume: &|name| name == "d1",
            is_node: &|name| name == "hv1",
            pools: vec!["/srv/vms".to_owned()],
        };
        take(&FieldPath::new("vm/x").field("spec"), spec, &context)
    }

    fn document(os: &str, devices: &str) -> v1::VmSpec {
        let raw_xml = format!(
            "<domain type='kvm'><uuid>{VM}</uuid><memory>1</memory><os><type>hvm</type>{os}</os>\n<devices>{devices}</devices></domain>"
        );
        v1::VmSpec { vcpus: 1, memory_mib: 64, raw_xml, ..v1::VmSpec::default() }
    }

    #[track_caller]
    fn taken(os: &str, devices: &str) -> (v1::VmSpec, Taken) {
        let mut spec = document(os, devices);
        let taken = read(&mut spec).unwrap_or_else(|refusal| panic!("{devices}: {refusal}"));
        (spec, taken)
    }

    #[track_caller]
    fn refused(devices: &str) -> String {
        match read(&mut document("", devices)) {
            Ok(_) => panic!("taken: {devices}"),
            Err(refusal) => format!("{} [{}]", refusal.detail, refusal.rule),
        }
    }

    #[test]
    fn a_volumes_file_becomes_a_disk_of_the_spec() {
        let disk = |source: &str| {
            format!("<disk {source}<target dev='sda' bus='scsi'/><readonly/><boot order='1'/></disk>")
        };
        for source in [
            format!("type='file'><source file='/srv/vms/{D1}.raw' index='1'/><backingStore/>"),
            "type='volume'><source pool='default' volume='d1'/>".to_owned(),
            format!("type='block'><source dev='/dev/vg/pvc-{D1}'/>"),
            format!(
                "type='network'><driver cache='writeback'/><source protocol='rbd' name='vms/{D1}'><host name='a'/></source>"
            ),
        ] {
            let (spec, taken) = taken("", &disk(&source));
            assert!(!spec.raw_xml.contains("writeback"), "{}", spec.raw_xml);
            assert_eq!((spec.disks[0].volume.as_str(), spec.disks[0].read_only), ("d1", true));
            assert_eq!(spec.disks[0].bus, v1::DiskBus::Scsi as i32);
            assert!(!spec.raw_xml.contains(D1), "{}", spec.raw_xml);
            for kept in ["<source volume=\"d1\"/>", "dev=\"sda\"", "<boot order=\"1\"/>"] {
                assert!(spec.raw_xml.contains(kept), "{kept}: {}", spec.raw_xml);
            }
            assert_eq!(taken, Taken { uid: Some(VM.parse().unwrap()), needs_admin: vec![] });
        }
    }

    #[test]
    fn an_edited_dump_loses_the_seed_of_its_vm() {
        let seed =
            format!("<disk type='file' device='cdrom'><source file='/run/pvc/seeds/{VM}.iso'/></disk>");
        let metadata = "<metadata><pvc:vm xmlns:pvc='urn:x'/></metadata><os>";
        let printed = v1::VmSpec { cloud_init: Some(Default::default()), ..v1::VmSpec::default() };
        let mut spec = document("", &seed);
        spec.raw_xml = print(&spec.raw_xml.replace("<os>", metadata), &printed).replace("hvm", "linux");
        assert_eq!(read(&mut spec).unwrap().needs_admin, [""; 0]);
        assert!(spec.cloud_init.is_some() && spec.raw_xml.contains("linux"), "{spec:?}");
        assert!(!spec.raw_xml.contains("seeds"), "{}", spec.raw_xml);
    }

    /// An element with an argument or a variable for the emulator.
    fn emulators(kind: &str, value: &str) -> String {
        let namespace = "http://libvirt.org/schemas/domain/qemu/1.0";
        format!("<q:commandline xmlns:q='{namespace}'><q:{kind} name='x' value='{value}'/></q:commandline>")
    }

    #[test]
    fn other_uses_of_a_pools_files_are_refused() {
        let at = "spec.raw_xml: line 2:";
        let file = |path: &str| format!("<disk type='file'><source file='{path}'/></disk>");
        let own = file(&format!("/srv/vms/{D1}.raw"));
        assert_eq!(
            refused(&file("/srv/vms/mine.img")),
            format!(
                "{at} <source> names /srv/vms/mine.img, where PVC keeps its volumes; only disks that are volumes may do so [volume-as-disk]"
            )
        );
        assert_eq!(refused(&own.repeat(2)), format!("{at} volume d1 is given twice as a disk [disk-once]"));
        assert_eq!(
            refused("<disk type='volume'><source volume='d9'/></disk>"),
            format!("{at} there is no volume \"d9\" [volume-must-exist]")
        );
        for bad in [
            own.replace("</disk>", "<shareable/></disk>"),
            own.replace("</disk>", "<backingStore type='file'><source file='/x'/></backingStore></disk>"),
            format!("<serial type='pty'/><serial type='file'><source path='/srv/vms/{D1}.raw'/></serial>"),
            format!("<disk type='file'><source file='/srv/vms/{D1}@daily.raw'/></disk>"),
            "<filesystem type='mount'><source dir='/srv'/><target dir='x'/></filesystem>".to_owned(),
            emulators("arg", "file=/srv/vms/mine.img,if=none"),
            emulators("arg", "file=srv/vms/mine.img"),
            emulators("arg", "{&quot;filename&quot;:&quot;/srv/vms/mine.img&quot;}"),
            emulators("arg", "local,path=/srv,id=all"),
            emulators("env", &format!("DISK=/srv/vms/{D1}.nvram")),
        ] {
            assert!(refused(&bad).ends_with("[volume-as-disk]"), "{bad}");
        }
        for initrd in ["/srv/vms/boot/initrd,/srv/vms/mine.img", "/srv/vms/.zfs/../mine.img"] {
            let refusal = read(&mut document(&format!("<initrd>{initrd}</initrd>"), "")).unwrap_err();
            assert_eq!(refusal.rule, "volume-as-disk", "{initrd}");
        }
        let free = emulators("arg", "file=/srv/vms/iso/mine.img,if=none") + &emulators("env", "HOME=/root");
        assert_eq!(taken("", &free).1.needs_admin.len(), 2);
    }

    #[test]
    fn nics_on_the_clusters_networks_become_the_specs() {
        let nic = |bridge: &str, last: u8, rest: &str| {
            format!(
                "<interface type='bridge'><mac address='52:54:00:00:00:0{last}'/><source bridge='{bridge}'/>{rest}\
                 <model type='virtio'/><address type='pci' slot='0x0{last}'/></interface>"
            )
        };
        let rates = "<link state='down'/><bandwidth><inbound average='1000'/></bandwidth>";
        let devices = [
            nic("vmbr1001", 1, rates),
            nic("brupstream", 2, ""),
            nic("br0", 3, "<target dev='nic525400000003'/>"),
            nic("br0", 4, "<target dev='vnet7'/>"),
            "<interface type='bridge'><source bridge='vmbr1001'/></interface>".to_owned(),
        ];
        let (spec, taken) = taken("", &devices.concat());
        let seen: Vec<_> = spec.nics.iter().map(|nic| (nic.network.as_str(), nic.bridge.as_str())).collect();
        assert_eq!(seen, [("1001", ""), ("upstream", ""), ("", "br0"), ("1001", "")]);
        assert!(spec.nics[0].link_down && spec.nics[3].mac.is_empty());
        assert_eq!(spec.nics[0].rate_in.map(|rate| rate.average_kbit), Some(8000));
        assert_eq!(
            spec.raw_xml.matches("<interface").count(),
            4,
            "one without an address is the spec's alone"
        );
        assert!(spec.raw_xml.contains("slot=\"0x01\""), "{}", spec.raw_xml);
        assert_eq!(taken.needs_admin, [""; 0]);
        let pcnet = nic("vmbr1001", 1, "").replace("virtio", "pcnet");
        assert!(refused(&pcnet).ends_with("not \"pcnet\" [nic-model]"));
    }

    #[test]
    fn what_is_the_hosts_needs_an_admin() {
        let disk = "<disk type='file'><driver type='raw'/><source file='/root/secret.img'/><target dev='vda'/></disk>";
        assert_eq!(taken("", disk).1.needs_admin, ["line 2: <source file='/root/secret.img'>"]);
        let first = "<serial type='file'><source path='/ignored'/></serial>";
        for devices in [
            "<disk type='block'><source dev='/dev/sda'/></disk>",
            "<disk type='network'><source protocol='nbd' name='x'/></disk>",
            "<disk type='file' device='cdrom'><source file='/etc/pvc/ca/root.key'/></disk>",
            "<disk type='file' device='cdrom'><driver type='qcow2'/><source file='/srv/vms/iso/a.iso'/></disk>",
            "<disk type='file' device='cdrom'><source file='/srv/vms/.zfs/snapshot/x/1b4e28ba-2fa1-41d2-883f-0016d3cca427.raw'/></disk>",
            "<disk type='file' device='cdrom'><source file='/srv/vms/old/a64b5202-51f3-49a2-a721-000000000001.tpm2'/></disk>",
            "<disk type='volume'><source volume='d1'/><encryption format='luks'/></disk>",
            "<disk type='volume'><source volume='d1'/><source file='/etc/passwd'/></disk>",
            "<disk type='file' device='cdrom'><driver type='raw'/><driver type='qcow2'/><source file='/srv/vms/iso/a.iso'/></disk>",
            "<filesystem type='mount'><source dir='/etc'/><target dir='x'/></filesystem>",
            "<hostdev mode='subsystem' type='usb'/>",
            "<interface type='user'/>",
            "<interface type='direct'><source dev='eth0'/></interface>",
            "<interface type='bridge'><source bridge='br0'/><script path='/bin/x'/></interface>",
            "<interface type='bridge'><source bridge='br0'/><rom file='/etc/shadow'/></interface>",
            "<channel type='unix'><source mode='bind' path='/run/libvirt/libvirt-sock'/></channel>",
            "<parallel type='tcp'><source host='127.0.0.1' service='22'/></parallel>",
            "<parallel type='pty'><log file='/var/log/x'/></parallel>",
            "<graphics type='vnc' socket='/x'/>",
            "<graphics type='vnc' autoport='yes' listen='0.0.0.0'/>",
            "<graphics type='spice' port='22'/>",
            "<rng><backend model='random'>/dev/sda</backend></rng>",
            "<rng><backend model='egd' type='tcp'/></rng>",
            "<tpm><backend type='passthrough'><device path='/dev/tpm0'/></backend></tpm>",
            "<input type='evdev'><source dev='/dev/input/event0'/></input>",
            "<emulator>/tmp/mine</emulator>",
            "<video><model type='virtio'><acceleration rendernode='/dev/dri/renderD128'/></model></video>",
            "<disk type='block'><source xmlns:xmlnsa='urn:a' xmlnsa:dev='/dev/sda'/></disk>",
            "<disk type='volume'><source volume='d1'/><readonly xmlns='urn:a'/></disk>",
            "<interface type='bridge'><source xmlns='urn:a' bridge='br0'/><source bridge='vmbr1001'/></interface>",
            "<interface><model type='virtio'/></interface>",
            "<channel type='unix'><target type='virtio' name='../x'/></channel>",
            "<interface type='bridge'><source bridge='vmbr1001:0'/></interface>",
            "<graphics type='vnc' keymap='/etc/passwd'/>",
            "<shmem name='x'/>",
            "<what-libvirt-learns-next/>",
        ] {
            let needed = taken("", &format!("{first}{devices}")).1.needs_admin;
            assert!(!needed.is_empty(), "{devices}");
        }
        for os in [
            "<kernel>/etc/pvc/ca/root.key</kernel>",
            "<initrd>/etc/&#112;asswd</initrd>",
            "<initrd>/srv/vms/boot/<x/>../../../etc/passwd</initrd>",
            "<kernel>/srv/vms/boot/../../../etc/passwd</kernel>",
            "<initrd>/srv/vms/boot/initrd,/etc/passwd</initrd>",
            "<initrd>/srv/vms/../../etc/passwd /../../srv/vms/boot/initrd</initrd>",
            "<loader readonly='yes' type='pflash'>/usr/share/OVMF/../../../etc/passwd</loader>",
            "<loader type='pflash'>/x.fd</loader>",
            "<nvram>/etc/passwd</nvram>",
            "<acpi><table type='slic'>/x</table></acpi>",
            "<smbios mode='host'/>",
        ] {
            assert!(!taken(os, "").1.needs_admin.is_empty(), "{os}");
        }
        let mut qemu = document("", "");
        let commandline =
            "<qemu:commandline xmlns:qemu='http://libvirt.org/schemas/domain/qemu/1.0'/></domain>";
        qemu.raw_xml = qemu.raw_xml.replace("</domain>", commandline);
        assert_eq!(read(&mut qemu).unwrap().needs_admin, ["line 2: <qemu:commandline>"]);
    }

    #[test]
    fn operators_get_the_rest() {
        let os = "<kernel>/srv/vms/boot/vmlinuz</kernel><initrd>/srv/vms/boot/initrd</initrd><cmdline>a=/srv/vms/b</cmdline>";
        let cd = "<disk type='file' device='cdrom'><source file='/srv/vms/iso/debian.iso'/><target dev='sda'/><readonly/></disk>";
        assert_eq!(taken(os, cd).1.needs_admin, [""; 0]);
        let uefi = "<loader readonly='yes' type='pflash'>/usr/share/OVMF/OVMF_CODE_4M.fd</loader>\
                    <nvram template='/usr/share/OVMF/OVMF_VARS_4M.fd'>/var/lib/libvirt/qemu/nvram/x_VARS.fd</nvram>";
        assert_eq!(taken(uefi, "").1.needs_admin, [""; 0]);
        let mut windows = v1::VmSpec { raw_xml: WINDOWS.to_owned(), ..v1::VmSpec::default() };
        assert_eq!(read(&mut windows).unwrap().needs_admin, [""; 0]);
    }

    /// The XML that libvirt shows for a running guest.
    const LIVE: &str = "<domain type='kvm' id='7'><name>a</name><uuid>a64b5202-51f3-49a2-a721-000000000001</uuid>
  <metadata><pvc:vm xmlns:pvc='urn:parallelvirtualcluster:vm:1' epoch='3' boot='1' spec='2'/></metadata>
  <memory unit='KiB'>65536</memory><vcpu placement='static'>1</vcpu>
  <resource><partition>/machine</partition></resource>
  <os><type arch='x86_64' machine='pc-q35-7.2'>hvm</type></os>
  <devices><emulator>/usr/bin/qemu-system-x86_64</emulator>
    <disk type='file' device='disk'><driver name='qemu' type='raw' cache='none'/>
      <source file='/srv/vms/1b4e28ba-2fa1-41d2-883f-0016d3cca427.raw' index='1'/><backingStore/>
      <target dev='vda' bus='virtio'/><alias name='virtio-disk0'/></disk>
    <interface type='bridge'><mac address='52:54:00:00:00:01'/><source bridge='vmbr1001' portid='1'/>
      <target dev='nic525400000001'/><model type='virtio'/><alias name='net0'/></interface>
    <serial type='pty'><source path='/dev/pts/3'/><log file='/var/log/pvc/a.log' append='on'/><target port='0'/></serial>
    <console type='pty' tty='/dev/pts/3'><source path='/dev/pts/3'/></console>
    <channel type='unix'><source mode='bind' path='/run/libvirt/qemu/channel/7-a/org.qemu.guest_agent.0'/>
      <target type='virtio' name='org.qemu.guest_agent.0' state='disconnected'/></channel>
  </devices>
  <seclabel type='dynamic' model='dac' relabel='yes'/></domain>";

    fn spec_of_live() -> v1::VmSpec {
        let disk = v1::Disk { volume: "d1".into(), create_bytes: 1 << 30, ..v1::Disk::default() };
        let nic = v1::Nic {
            network: "1001".into(),
            mac: "52:54:00:00:00:01".into(),
            model: "virtio".into(),
            trusted: true,
            ..v1::Nic::default()
        };
        v1::VmSpec {
            vcpus: 1,
            memory_mib: 64,
            disks: vec![disk],
            nics: vec![nic],
            tags: vec!["web".into()],
            node_limit: vec!["hv1".into()],
            home: "hv9".into(),
            machine: "q35".into(),
            priority: Some(7),
            ..v1::VmSpec::default()
        }
    }

    #[test]
    fn a_dump_defined_again_is_the_same_vm() {
        let spec = spec_of_live();
        let mut again =
            v1::VmSpec { vcpus: 1, memory_mib: 64, raw_xml: print(LIVE, &spec), ..v1::VmSpec::default() };
        let taken = read(&mut again).expect("taken");
        assert_eq!(taken, Taken { uid: Some(VM.parse().unwrap()), needs_admin: vec![] });
        let mut expected = spec.clone();
        expected.disks[0].create_bytes = 0;
        expected.home.clear();
        assert_eq!(again, expected, "node hv9 is not in this cluster");
        // White space and line ends do not count as changes.
        let crlf = print(LIVE, &spec).replace('\n', "\r\n");
        let mut again = v1::VmSpec { vcpus: 1, memory_mib: 64, raw_xml: crlf, ..v1::VmSpec::default() };
        read(&mut again).expect("taken");
        assert_eq!(again, expected);
    }

    #[test]
    fn a_dump_that_was_changed_is_a_document_with_the_specs_settings() {
        let printed = print(LIVE, &spec_of_live()).replace("cache=\"none\"", "cache=\"writeback\"");
        for text in [printed.as_str(), LIVE] {
            let mut again =
                v1::VmSpec { vcpus: 1, memory_mib: 64, raw_xml: text.to_owned(), ..v1::VmSpec::default() };
            let taken = read(&mut again).expect("taken");
            assert_eq!(taken.needs_admin, [""; 0], "{text}");
            assert_eq!((again.disks[0].volume.as_str(), again.disks[0].create_bytes), ("d1", 0));
            assert_eq!((again.nics[0].network.as_str(), again.machine.as_str()), ("1001", "q35"));
            let with_spec = text != LIVE;
            assert_eq!(
                (again.nics[0].trusted, again.tags.len(), again.priority.is_some()),
                (with_spec, usize::from(with_spec), with_spec)
            );
            for gone in
                ["/dev/pts", "portid", "dynamic", "guest_agent.0\"/>\n", "pvc:", D1, "emulator", "net0"]
            {
                assert!(!again.raw_xml.contains(gone), "{gone}: {}", again.raw_xml);
            }
        }
        assert_eq!(print("no XML", &spec_of_live()), "no XML");
    }

    #[test]
    fn a_changed_dump_keeps_the_names_of_its_nics() {
        let mut spec = spec_of_live();
        spec.nics[0].name = "front".into();
        let raw_xml = print(LIVE, &spec).replace("cache=\"none\"", "cache=\"writeback\"");
        let mut again = v1::VmSpec { vcpus: 1, memory_mib: 64, raw_xml, ..v1::VmSpec::default() };
        read(&mut again).expect("taken");
        assert!(!again.raw_xml.is_empty());
        assert_eq!(again.nics[0].name, "front");
    }

    #[test]
    fn a_changed_dump_has_its_machine_only_in_the_document() {
        let windows = v1::VmSpec {
            firmware: v1::Firmware::Uefi.into(),
            tpm: Some(true),
            os: "windows".into(),
            max_vcpus: 4,
            max_memory_mib: 128,
            boot_order: vec!["disk".into()],
            io_thread: true,
            sockets: 2,
            threads: 2,
            watchdog: true,
            smbios: Some(Default::default()),
            pci_addresses: [("dmi-bridge".into(), "00:1e.0".into())].into(),
            ..spec_of_live()
        };
        let defined = |printed: &v1::VmSpec| {
            let raw_xml = print(LIVE, printed).replace("cache=\"none\"", "cache=\"directsync\"");
            let mut again = v1::VmSpec { raw_xml, ..v1::VmSpec::default() };
            read(&mut again).expect("taken");
            again
        };
        assert_eq!(defined(&windows), defined(&spec_of_live()));
    }

    #[test]
    fn a_disk_that_the_guest_can_write_to_is_writable_in_the_spec() {
        for (device, mark, is_writable) in
            [("disk", "", true), ("disk", "<readonly/>", false), ("cdrom", "", false)]
        {
            let disk = format!("<disk type='volume' device='{device}'><source volume='d1'/>{mark}</disk>");
            let mut spec = document("", &disk);
            spec.disks =
                vec![v1::Disk { volume: "d1".into(), read_only: true, cdrom: true, ..v1::Disk::default() }];
            read(&mut spec).expect("taken");
            assert_eq!(spec.disks[0].read_only, !is_writable, "{disk}");
            assert_eq!(spec.disks[0].cdrom, device == "cdrom", "{disk}");
        }
    }

    #[test]
    fn a_cd_that_becomes_a_read_only_disk_is_one_in_the_spec() {
        let mut spec =
            document("", "<disk type='volume' device='disk'><source volume='d1'/><readonly/></disk>");
        spec.disks = vec![v1::Disk { volume: "d1".into(), cdrom: true, ..v1::Disk::default() }];
        read(&mut spec).expect("taken");
        assert!(spec.disks[0].read_only && !spec.disks[0].cdrom, "{spec:?}");
    }

    #[test]
    fn a_cd_drive_stays_one_in_the_spec() {
        for mark in ["", "<readonly/>"] {
            let drive = format!("<disk type='volume' device='cdrom'><source volume='d1'/>{mark}</disk>");
            let (spec, _) = taken("", &drive);
            assert!(spec.disks[0].cdrom && spec.disks[0].read_only, "{drive}");
        }
        let (spec, _) =
            taken("", "<disk type='volume' device='disk'><source volume='d1'/><readonly/></disk>");
        assert!(!spec.disks[0].cdrom);
    }

    const WINDOWS: &str = include_str!("../../testdata/windows.xml");
}
