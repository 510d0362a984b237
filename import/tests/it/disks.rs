//! A disk is not trusted by its name: its size, its header and its descriptor must agree.

use proptest::prelude::*;
use pvc_import::header::{self, Header, Prefixed};
use pvc_import::{Role, Survey};
use pvc_proto::v1::ImportResult::{Changed, Dropped};

use crate::source::{MIB, Source, reports, seeded};

const DISK: u64 = 8 * MIB;
/// An image of that disk.
const IMAGE: u64 = 393_216;

fn head(fields: &[(usize, &[u8])]) -> Vec<u8> {
    let mut head = vec![0; header::HEAD_BYTES];
    for (offset, bytes) in fields {
        head[*offset..offset + bytes.len()].copy_from_slice(bytes);
    }
    head
}

fn qcow2(size_bytes: u64, more: &[(usize, &[u8])]) -> Vec<u8> {
    head(&[&[(0, &b"QFI\xfb\0\0\0\x03"[..]), (24, &size_bytes.to_be_bytes())], more].concat())
}

fn prefixed(size_bytes: u64, head: &[u8]) -> Vec<u8> {
    [&size_bytes.to_le_bytes(), &head[..head.len() - 8]].concat()
}

fn conf(volume: &str) -> Source {
    Source::new("7.conf", format!("memory: 64\nscsi0: {volume},size=8M\n"))
}

fn domain(format: &str) -> Source {
    let disk = format!(
        "<disk type='file'><driver type='{format}'/><source file='/a.img'/><target dev='vda'/></disk>"
    );
    Source::new("a.xml", format!("<domain><memory>65536</memory><os/><devices>{disk}</devices></domain>"))
}

fn vmx(files: [&str; 2]) -> Source {
    let disk = |unit: usize| {
        format!("scsi0:{unit}.present = \"TRUE\"\nscsi0:{unit}.fileName = \"{}\"\n", files[unit])
    };
    let text = format!("memSize = \"64\"\n{}{}", disk(0), disk(1));
    Source::new("db.vmx", text).small("db.vmdk", flat(DISK)).file("db-flat.vmdk", DISK)
}

fn flat(size_bytes: u64) -> String {
    format!("createType=\"vmfs\"\nRW {} VMFS \"db-flat.vmdk\"\n", size_bytes / 512)
}

#[track_caller]
fn sends(source: &Source, is_raw: bool, range: std::ops::Range<u64>) {
    let placed = source.plan();
    let upload = &placed.uploads[0].0;
    assert_eq!(
        (upload.raw, upload.parts[0].offset..upload.parts[0].offset + upload.size_bytes()),
        (is_raw, range)
    );
}

#[test]
fn the_size_that_pvesm_writes_before_a_disk_is_left_out() {
    let volume = |file_bytes, head: Vec<u8>| conf("lvm:disk").head("disk.raw", file_bytes, head);
    sends(&volume(DISK + 8, prefixed(DISK, &head(&[]))), true, 8..DISK + 8);
    sends(&volume(DISK + 8, prefixed(DISK, &qcow2(DISK, &[]))), true, 8..DISK + 8);
    sends(&volume(IMAGE + 8, prefixed(DISK, &qcow2(DISK, &[]))), false, 8..IMAGE + 8);
    sends(&volume(DISK, prefixed(DISK, &qcow2(DISK, &[]))), true, 0..DISK);
    volume(MIB + 8, prefixed(DISK, &head(&[]))).is_refused("but 1048576 bytes follow");
    volume(1008, prefixed(DISK, &head(&[]))).is_refused("but 1000 bytes follow");
    volume(MIB + 8, prefixed(MIB, &head(&[]))).is_refused("but scsi0 has 8388608");
    conf("lvm:disk").file("disk.raw", DISK + 8).is_refused("has 8388616 bytes");
    domain("raw").file("a.img", DISK + 8).is_refused("as a file of `pvesm export`");
}

#[test]
fn a_file_of_pvesm_that_is_cut_at_a_whole_block_is_refused() {
    let bootable = prefixed(DISK, &head(&[(510, b"\x55\xaa")]));
    domain("raw").head("a.img", MIB, prefixed(DISK, &head(&[]))).is_refused("but 1048568 bytes follow");
    conf("lvm:disk").head("disk.raw", DISK, bootable).is_refused("but 8388600 bytes follow");
}

#[test]
fn a_raw_disk_has_its_stated_size_or_that_of_whole_extents() {
    conf("lvm:disk").head("disk", 2 * DISK, head(&[])).is_refused("has 16777216 bytes");
    sends(&conf("lvm:disk").edit("8M", "5M").head("disk", DISK, head(&[])), true, 0..DISK);
}

#[test]
fn an_image_is_recognised_under_the_name_of_a_raw_disk() {
    for file_bytes in [IMAGE, DISK, DISK + 4 * MIB] {
        sends(&conf("san:disk.qcow2").head("disk.raw", file_bytes, qcow2(DISK, &[])), false, 0..file_bytes);
    }
    sends(&conf("lvm:disk").head("disk.raw", IMAGE, qcow2(DISK, &[])), false, 0..IMAGE);
    conf("san:disk.qcow2").head("disk.qcow2", IMAGE, qcow2(MIB, &[])).is_refused("but scsi0 has 8388608");
    domain("raw")
        .head("a.img", IMAGE, qcow2(DISK, &[]))
        .is_refused("is a qcow2 image, but vda is a raw disk");
}

#[test]
fn a_fixed_vhd_of_libvirt_is_left_to_the_node() {
    sends(&domain("vpc").head("a.img", DISK + 512, head(&[(510, b"\x55\xaa")])), false, 0..DISK + 512);
}

#[test]
fn a_dynamic_vhd_has_its_stated_size_or_that_of_whole_cylinders() {
    let vhd = |size_bytes: u64| {
        let footer = head(&[(0, b"conectix"), (48, &size_bytes.to_be_bytes()), (63, b"\x03")]);
        conf("nfs:a.vhd").head("a.vhd", IMAGE, footer)
    };
    for size_bytes in [DISK, 241 * 4 * 17 * 512] {
        sends(&vhd(size_bytes), false, 0..IMAGE);
    }
    for size_bytes in [MIB, 2 * DISK] {
        vhd(size_bytes).is_refused("but scsi0 has 8388608");
    }
}

#[test]
fn a_header_that_a_guest_has_written_stays_data() {
    for source in [conf("lvm:a.img"), domain("raw")] {
        let source = source.head("a.img", DISK, qcow2(DISK, &[(15, b"\x68")]));
        sends(&source, true, 0..DISK);
        reports(&source.plan(), Changed, &["begins like a qcow2 image"]);
    }
}

#[test]
fn what_is_no_whole_disk_is_refused_by_its_header() {
    let vmdk = |descriptor: &[u8]| head(&[(0, b"KDMV"), (13, b"\x40"), (28, b"\x01"), (512, descriptor)]);
    for (head, cause) in [
        (qcow2(DISK, &[(15, b"\x68")]), "only the changes"),
        (qcow2(DISK, &[(35, b"\x02")]), "encrypted"),
        (qcow2(DISK, &[(7, b"\x01"), (32, b"\x0c\x09")]), "version 1"),
        (qcow2(DISK, &[(79, b"\x04")]), "only a part"),
        (vmdk(b"parentCID=0badcafe"), "only the changes"),
        (vmdk(b""), "only a part"),
        (head(&[(0, b"COWD")]), "only the changes"),
        (head(&[(0, b"conectix"), (63, b"\x04")]), "only the changes"),
        (head(&[]), "is no qcow2 image"),
    ] {
        domain("qcow2").head("a.img", IMAGE, head).is_refused(cause);
    }
    sends(&conf("nfs:a.vmdk").head("a.vmdk", IMAGE, vmdk(b"parentCID=ffffffff")), false, 0..IMAGE);
    domain("raw").head("a.img", 1234, head(&[(0, b"\x28\xb5\x2f\xfd")])).is_refused("a zstd file");
    conf("zfs:a").head("a", IMAGE, head(&[(8, b"\xac\xcb\xba\xf5\x02")])).is_refused("zfs send");
}

#[test]
fn a_copy_without_a_stated_size_must_look_like_a_raw_disk() {
    let copy = |size_bytes, magic: &[u8]| {
        domain("raw").head("vda/copy", size_bytes, head(&[(0, magic)])).given("vda", "vda/copy")
    };
    sends(&copy(DISK, b""), true, 0..DISK);
    copy(3_000_001, b"").is_refused("no whole sectors");
    copy(IMAGE, b"QED\0").is_refused("a QED image");
    copy(IMAGE, b"\x04\x22\x4d\x18").is_refused("an lz4 file");
}

#[test]
fn two_disks_never_share_an_extent() {
    let renamed = |size_bytes| vmx(["db.vmdk", "db_1.vmdk"]).small("db_1.vmdk", flat(size_bytes));
    renamed(DISK).is_refused("scsi0:0 and scsi0:1, have the file \"db-flat.vmdk\"");
    renamed(MIB).is_refused("8388608 bytes, not 1048576 as db_1.vmdk says");
    vmx(["db.vmdk", "db.vmdk"]).is_refused("two of its disks");
}

#[test]
fn a_given_disk_has_its_extents_in_its_own_directory() {
    let source = vmx(["db.vmdk", "/vmfs/volumes/ds2/db/db.vmdk"]);
    assert!(source.try_plan().unwrap().report.obstacles[0].help.contains("--disk 'scsi0:1=PATH'"));
    let source = source.small("scsi0:1/db.vmdk", flat(MIB)).given("SCSI0:1", "scsi0:1/db.vmdk");
    source.is_refused("\"scsi0:1/db-flat.vmdk\" is missing");
    let source = source.file("scsi0:1/db-flat.vmdk", MIB);
    let uploads = source.plan().uploads;
    assert_eq!(uploads[1].0.parts[0].file, "scsi0:1/db-flat.vmdk");
    assert_ne!(uploads[0].0.name, uploads[1].0.name);
    source.clone().file("scsi0:1/other", MIB).edit("\"db.vmdk", "\"scsi0:1%2Fother").is_refused("is missing");
    source.file("scsi1/a", MIB).given("scsi1", "scsi1/a").is_refused("no disk \"scsi1\"; it has \"scsi0:0\"");
}

#[test]
fn an_ovf_states_the_size_of_a_file_that_it_was_not_shipped_with() {
    let source = crate::ovf::example().edit("diskId=\"d2\"", "diskId=\"d2\" ovf:capacity=\"8388608\"");
    let source = source.head("DATA.vmdk", IMAGE, qcow2(MIB, &[]));
    reports(&source.plan(), Changed, &["DATA.vmdk has 1048576 bytes"]);
    source.edit("data.vmdk\"", "data.vmdk\" ovf:size=\"7\"").is_refused("DATA.vmdk has 1048576 bytes");
}

#[test]
fn a_disk_of_an_ovf_without_a_header_is_refused_if_it_is_cut() {
    for (name, whole) in [("a.img", DISK), ("a.vhd", DISK + 512)] {
        let source = |stated: u64, found: u64| {
            crate::ovf::example()
                .edit("diskId=\"d1\"", &format!("diskId=\"d1\" ovf:capacity=\"{DISK}\""))
                .edit("root%20disk.vmdk\"", &format!("{name}\" ovf:size=\"{stated}\""))
                .head(name, found, head(&[]))
        };
        source(whole, MIB).is_refused("has 1048576 bytes, but");
        reports(&source(MIB, MIB).plan(), Changed, &["has 1048576 bytes, but"]);
        // Some tools state the allocated size of a file, or the size of all disks together.
        for stated in [whole, MIB, 9 * DISK] {
            sends(&source(stated, whole), whole == DISK, 0..whole);
        }
    }
}

/// A raw disk in four chunks, of which these are there.
fn in_chunks(present: &[u64]) -> Source {
    let source = crate::ovf::example()
        .edit("diskId=\"d1\"", &format!("diskId=\"d1\" ovf:capacity=\"{DISK}\""))
        .edit("root%20disk.vmdk\"", &format!("a%20b.raw\" ovf:chunkSize=\"{}\"", 2 * MIB));
    present
        .iter()
        .fold(source, |source, index| source.head(&format!("a b.raw.{index:09}"), 2 * MIB, head(&[])))
}

#[test]
fn a_disk_in_chunks_needs_all_of_them() {
    let manifest = |index: u64| format!("SHA1(a b.raw.{index:09})= {}\n", "1".repeat(40));
    in_chunks(&[0, 1, 2]).small("vm.mf", manifest(3)).is_refused("end after 6291456 bytes");
    in_chunks(&[0, 3]).is_refused("end after 2097152 bytes");
    in_chunks(&[0, 1, 2]).is_refused("has 6291456 bytes, but");
    // The manifest ends with this chunk, so it is the capacity that is wrong.
    reports(&in_chunks(&[0, 1, 2]).small("vm.mf", manifest(2)).plan(), Changed, &["has 6291456 bytes, but"]);
}

#[test]
fn chunks_are_examined_as_one_file() {
    let source = in_chunks(&[0, 1, 2, 3]);
    sends(&source, true, 0..DISK);
    assert!(Survey::of(&source.0).heads.contains_key("a b.raw.000000000"));
    let image = in_chunks(&[]).edit("a%20b.raw", "a.qcow2");
    sends(&image.clone().head("a.qcow2.000000000", IMAGE, qcow2(DISK, &[])), false, 0..IMAGE);
    image.head("a.qcow2.000000000", IMAGE, qcow2(DISK, &[(15, b"\x68")])).is_refused("only the changes");
}

#[test]
fn a_disk_of_an_ovf_need_not_have_whole_mib() {
    for capacity in [DISK + 512, DISK + 500] {
        let stated = format!("diskId=\"d2\" ovf:capacity=\"{capacity}\"");
        let source = crate::ovf::example().edit("diskId=\"d2\"", &stated);
        for found in [DISK + 512, DISK + MIB] {
            let stale = source.clone().edit("data.vmdk\"", "data.vmdk\" ovf:size=\"7\"");
            stale.head("DATA.vmdk", IMAGE, qcow2(found, &[])).plan();
            let given = source.clone().head("d2/data.qcow2", IMAGE, qcow2(found, &[]));
            given.given("ovf:/disk/d2", "d2/data.qcow2").plan();
        }
    }
}

#[test]
fn compressed_files_of_an_ovf_are_left_to_the_node() {
    for (reference, name) in
        [("a%20b.vmdk.gz\"", "a b.vmdk.gz"), ("a.raw\" ovf:compression=\"gzip\"", "a.raw")]
    {
        let source = crate::ovf::example().edit("root%20disk.vmdk\"", reference);
        sends(&source.head(name, 1234, head(&[(0, b"\x1f\x8b\x08")])), false, 0..1234);
    }
}

#[test]
fn a_vmdk_with_large_sectors_needs_consent() {
    let source = vmx(["db.vmdk", "data.raw"]).file("data.raw", MIB);
    source
        .small("db.vmdk", flat(DISK) + "ddb.logicalSectorSize = \"4096\"")
        .is_refused("sectors of 4096 bytes");
}

#[test]
fn a_descriptor_is_checked_alone_if_no_file_is_listed() {
    let placed = vmx(["db.vmdk", "/ds2/db.vmdk"]).with(|request| request.files.clear()).plan();
    reports(&placed, Changed, &["checked alone", "/ds2/db.vmdk needs --disk"]);
    assert_eq!(placed.spec.disks.len(), 2);
}

#[test]
fn signs_of_a_running_source_come_first() {
    let vmx = vmx(["db.vmdk", "data.raw"]).file("data.raw", MIB);
    let domain = domain("raw").file("a.img", MIB);
    for (source, runs) in [
        (vmx.clone().file("db.vmx.lck", 0), true),
        (vmx.clone().file("db-1f2e.vswp", MIB), true),
        (domain.clone().edit("<domain>", "<domain id='7'>"), true),
        (domain.edit("<domain>", "<domain id='-1'>"), false),
        (vmx, false),
    ] {
        assert_eq!(source.plan().report.settings[0].detail.contains("was running"), runs);
    }
}

#[test]
fn the_firmwares_state_is_known_by_its_header() {
    let source = conf("lvm:disk").file("disk", DISK).edit(
        "memory: 64",
        "bios: ovmf\nefidisk0: nfs:7/efi.qcow2,efitype=4m\ntpmstate0: lvm:tpm,version=v2.0",
    );
    let store = |length: u32| head(&[(0, b"nilmptws\x01"), (12, &[192]), (16, &length.to_le_bytes())]);
    let source = source.head("efi.qcow2", 540_672, head(&[(40, b"_FVH")]));
    let source = source.head("tpm", 4 * MIB + 8, prefixed(4 * MIB, &store(5000)));
    let uploads = source.plan().uploads;
    let sent =
        uploads[1..].iter().map(|(upload, _)| (&*upload.name, upload.parts[0].offset, upload.size_bytes()));
    assert_eq!(Vec::from_iter(sent), [("efi.qcow2.nvram", 0, 540_672), ("tpm.tpm2", 200, 5000)]);
    let roles = Vec::from_iter(Survey::of(&source.0).heads.into_values());
    assert_eq!(roles, [Role::Disk, Role::Variables, Role::TpmState]);
    reports(&source.clone().head("efi.qcow2", MIB, qcow2(540_672, &[])).plan(), Dropped, &["UEFI variables"]);
    for unusable in [source.clone().head("tpm", 4096, store(5000)), source.edit("v2.0", "v1.2")] {
        reports(&unusable.plan(), Changed, &["a new, empty TPM"]);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, ..seeded() })]

    /// Nothing panics, a plan stays within its files, and a raw disk of the stated size is sent as it is.
    #[test]
    fn any_head_gives_a_sound_plan(
        magic in prop::sample::select(vec![&b"QFI\xfb"[..], b"KDMV", b"conectix", b"nilmptws\x01", b"\0\0\x80\0\0\0\0\0", b""]),
        rest in prop::collection::vec(prop_oneof![Just(0), any::<u8>()], 0..600),
        file_bytes in prop_oneof![Just(DISK), Just(DISK + 8), 1..2000_u64],
    ) {
        let head = [magic, &rest].concat();
        let source = conf("lvm:disk").edit("memory: 64", "tpmstate0: lvm:tpm,version=v2.0");
        let placed = source.head("disk", file_bytes, head.clone()).head("tpm", file_bytes, head.clone()).try_plan().unwrap();
        for part in placed.uploads.iter().flat_map(|(upload, _)| &upload.parts) {
            prop_assert!(part.offset + part.size_bytes <= file_bytes || !placed.report.obstacles.is_empty());
        }
        if file_bytes == DISK {
            prop_assert!(placed.report.obstacles.is_empty() && placed.uploads[0].0.raw);
            prop_assert_eq!(placed.uploads[0].0.size_bytes(), DISK);
        }
        if header::prefixed(&head, file_bytes) == Ok(Some(Prefixed::Image)) {
            prop_assert!(Header::of(&head[8..]).is_some());
        }
    }
}

#[test]
fn the_image_of_a_cd_is_examined_like_a_disk() {
    let cd = |format: &str| domain(format).edit("<disk ", "<disk device='cdrom' ").edit("vda", "sda");
    let of_proxmox =
        |volume: &str| Source::new("7.conf", format!("memory: 64\nide2: {volume},media=cdrom\n"));
    let drive =
        "sata0:0.present = \"TRUE\"\nsata0:0.deviceType = \"cdrom-image\"\nsata0:0.fileName = \"a.iso\"\n";
    let of_vmware = Source::new("db.vmx", format!("memSize = \"64\"\n{drive}"));
    for (source, name) in [
        (cd("qcow2"), "a.img"),
        (of_proxmox("nfs:7/a.qcow2"), "a.qcow2"),
        (of_proxmox("lvm:a,format=qcow2"), "a"),
    ] {
        assert!(Survey::of(&source.clone().file(name, IMAGE).0).heads.contains_key(name));
        sends(&source.clone().file(name, IMAGE), false, 0..IMAGE);
        sends(&source.clone().head(name, IMAGE, qcow2(DISK, &[])), false, 0..IMAGE);
        source.head(name, IMAGE, qcow2(DISK, &[(15, b"\x68")])).is_refused("only the changes");
    }
    for (source, name) in
        [(cd("raw"), "a.img"), (of_proxmox("local:iso/a.iso"), "a.iso"), (of_vmware, "a.iso")]
    {
        sends(&source.clone().file(name, IMAGE), true, 0..IMAGE);
        sends(&source.clone().head(name, IMAGE, head(&[])), true, 0..IMAGE);
        source.clone().head(name, IMAGE, qcow2(DISK, &[])).is_refused("is a qcow2 image");
        source.head(name, IMAGE, head(&[(0, b"\x1f\x8b\x08")])).is_refused("is a gzip file");
    }
    let given = |name: &str, data: Vec<u8>| cd("qcow2").head(name, IMAGE, data).given("sda", name);
    sends(&given("sda/seed.iso", head(&[])), true, 0..IMAGE);
    given("sda/seed.iso.gz", head(&[(0, b"\x1f\x8b\x08")])).is_refused("is a gzip file");
}
