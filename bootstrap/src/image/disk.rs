//! Writes the disk: a partition table, boot loaders for both kinds of firmware, and the file system with the root folder. It
//! needs neither a loop device nor mounts.

use std::fs::{File, OpenOptions};
use std::io::{self, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use pvc_process::Cmd;
use uuid::Uuid;

use super::boot::BiosCore;
use super::{HOUR, ImageError, PATH};
use crate::durable_file::FileError;
use crate::system_disk::{self, BOOT_CODE, EFI, EFI_LABEL, GRUB, SECTOR, SEED, length};

/// The size before the root file system grows. Only used parts take space, and are sent to new hosts.
pub(super) const HOST_BYTES: u64 = 8 << 30;
pub(super) const VM_BYTES: u64 = 2 << 30;
/// The signed GRUB looks for its menu in the EFI partition. This one leads it to the root file system.
pub(super) const EFI_MENU: &str = "boot/grub/efi.cfg";

/// Where GRUB's boot sector keeps the place of the program that it loads.
const PLACE_IN_SECTOR: std::ops::Range<usize> = 0x5C..0x64;
/// The instruction that checks the number of the drive. Some BIOSes give a wrong one, so GRUB's own installer also removes it.
const DRIVE_CHECK: std::ops::Range<usize> = 0x66..0x68;
const NO_OPERATION: [u8; 2] = [0x90, 0x90];
/// Where the first sector of the program keeps the place of the others.
const PLACE_IN_PROGRAM: std::ops::Range<usize> = 0x1F4..0x1FC;

/// Where the installer writes the seed of a host.
pub(super) struct Places {
    pub(super) seed_offset: u64,
    pub(super) seed_bytes: u64,
}

/// Makes the disk with `root` as its root file system.
pub(super) async fn make(
    path: &Path,
    root: &Path,
    filesystem: &Uuid,
    core: &BiosCore,
    bytes: u64,
) -> Result<Places, ImageError> {
    let create = || {
        let file = OpenOptions::new().read(true).write(true).create_new(true).open(path)?;
        file.set_len(bytes)?;
        Ok(file)
    };
    let mut file = create().map_err(|source| FileError::new("create", path, source))?;
    let failed = |what| move |source| ImageError::Disk { what, source };
    let partition = system_disk::root(bytes);
    system_disk::write_table(&mut file, SECTOR, partition.clone(), false)
        .map_err(failed("write the partition table"))?;
    write_grub(&file, core).map_err(failed("write GRUB for a BIOS"))?;
    let efi = efi_partition(root).map_err(failed("make the EFI partition"))?;
    write_used(&file, EFI.start, &efi).map_err(failed("write the EFI partition"))?;

    let kib = length(&partition) / 1024;
    let make = Cmd::new("mke2fs").args(["-q", "-F", "-t", "ext4", "-m", "1", "-L", "pvc-root"]);
    // GRUB of Debian 12 can't read the two features, which newer versions of mke2fs choose.
    let make = make.args(["-O", "^metadata_csum_seed,^orphan_file", "-U", &filesystem.to_string()]);
    let make = make.args(["-E", &format!("offset={},lazy_itable_init=0", partition.start), "-d"]).arg(root);
    make.arg(path).arg(format!("{kib}k")).env("PATH", PATH).run(HOUR).await?;
    file.sync_all().map_err(failed("write the disk"))?;
    Ok(Places { seed_offset: SEED.start, seed_bytes: length(&SEED) })
}

/// Does what grub-install does for a BIOS, which needs a real disk.
fn write_grub(file: &File, core: &BiosCore) -> io::Result<()> {
    let (mut sector, mut program) = (core.sector.clone(), core.program.clone());
    if sector.len() < BOOT_CODE
        || program.len() < PLACE_IN_PROGRAM.end
        || program.len() as u64 > length(&GRUB)
    {
        return Err(io::Error::other("GRUB has unusual sizes"));
    }
    let first = GRUB.start / SECTOR;
    sector[PLACE_IN_SECTOR].copy_from_slice(&first.to_le_bytes());
    sector[DRIVE_CHECK].copy_from_slice(&NO_OPERATION);
    program[PLACE_IN_PROGRAM].copy_from_slice(&(first + 1).to_le_bytes());
    file.write_all_at(&sector[..BOOT_CODE], 0)?;
    file.write_all_at(&program, GRUB.start)
}

/// The EFI partition with Debian's signed programs, in the default path that all firmware tries (EFI/BOOT).
fn efi_partition(root: &Path) -> io::Result<Vec<u8>> {
    let files = [
        ("EFI/BOOT/BOOTX64.EFI", "usr/lib/shim/shimx64.efi.signed"),
        ("EFI/BOOT/grubx64.efi", "usr/lib/grub/x86_64-efi-signed/grubx64.efi.signed"),
        ("EFI/debian/grub.cfg", EFI_MENU),
    ];
    let files = files.into_iter().map(|(to, from)| Ok((to.to_owned(), std::fs::read(root.join(from))?)));
    system_disk::fat_volume(EFI_LABEL, &EFI, SECTOR, &files.collect::<io::Result<_>>()?)
}

/// Writes only the parts that are not empty, so that the file stays sparse.
fn write_used(mut file: &File, offset: u64, bytes: &[u8]) -> io::Result<()> {
    for (part, at) in bytes.chunks(4096).zip((offset..).step_by(4096)) {
        if part.iter().any(|byte| *byte != 0) {
            file.seek(SeekFrom::Start(at))?;
            file.write_all(part)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::{Cursor, Read as _};

    use fatfs::{FatType, FileSystem, FsOptions};
    use gpt::GptConfig;

    use super::*;
    use crate::system_disk::MIB;

    /// A root folder with stand-ins for the boot loaders.
    fn root() -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in [
            ("usr/lib/shim/shimx64.efi.signed", "shim"),
            ("usr/lib/grub/x86_64-efi-signed/grubx64.efi.signed", "grub"),
            (EFI_MENU, "menu"),
        ] {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        root
    }

    #[tokio::test]
    async fn the_disk_has_what_each_firmware_looks_for() {
        let root = root();
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("disk.img");
        let core = BiosCore { sector: vec![7; 512], program: vec![9; 40_000] };
        let places = make(&path, root.path(), &Uuid::from_u128(5), &core, HOST_BYTES).await.unwrap();

        let table = GptConfig::new().open(&path).unwrap();
        let partitions: Vec<_> =
            table.partitions().values().filter(|partition| partition.is_used()).collect();
        let names: Vec<&str> = partitions.iter().map(|partition| partition.name.as_str()).collect();
        assert_eq!(names, ["root", "grub", "efi", "seed"]);
        assert!(
            partitions[1..].iter().all(|other| other.first_lba < partitions[0].first_lba),
            "root is last"
        );
        assert_eq!(places.seed_offset, partitions[3].first_lba * SECTOR);

        let file = File::open(&path).unwrap();
        let read = |offset: u64| {
            let mut bytes = [0; 512];
            file.read_exact_at(&mut bytes, offset).unwrap();
            bytes
        };
        let place = |bytes: &[u8]| u64::from_le_bytes(bytes.try_into().unwrap());
        assert_eq!(place(&read(0)[PLACE_IN_SECTOR]), GRUB.start / SECTOR);
        assert_eq!(read(0)[510..], [0x55, 0xAA], "the table keeps its mark");
        assert_eq!(place(&read(GRUB.start)[PLACE_IN_PROGRAM]), GRUB.start / SECTOR + 1);
        // The superblock of ext4 is 1024 bytes after the beginning, and has its mark at 0x38.
        assert_eq!(read(SEED.end + 1024)[0x38..0x3A], [0x53, 0xEF]);

        let used =
            fs::metadata(&path).map(|found| std::os::unix::fs::MetadataExt::blocks(&found) * 512).unwrap();
        // The journal is reserved, but empty.
        assert!(used < 80 * MIB, "{used} bytes are used");
    }

    #[test]
    fn the_efi_partition_has_the_signed_programs() {
        let mut bytes = efi_partition(root().path()).unwrap();
        let volume = FileSystem::new(Cursor::new(&mut bytes), FsOptions::new()).unwrap();
        let read = |name: &str| {
            let mut text = String::new();
            volume.root_dir().open_file(name).unwrap().read_to_string(&mut text).unwrap();
            text
        };
        assert_eq!(
            (read("EFI/BOOT/BOOTX64.EFI"), read("EFI/BOOT/grubx64.efi")),
            ("shim".into(), "grub".into())
        );
        assert_eq!(read("EFI/debian/grub.cfg"), "menu");
        assert_eq!(volume.fat_type(), FatType::Fat32);
    }
}
