//! Fits a written image to disks that it was not made for: those with sectors of 4 KiB, and the two of a RAID 1.
//!
//! The RAID has its metadata at the end of the root partition. So the file system begins where it does in the image, and the boot
//! loaders read it from either disk.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use pvc_process::{Cmd, CmdError};
use rustix::fs::{MemfdFlags, memfd_create};

use super::disk::{Disk, DiskError, END, Target};
use crate::system_disk::{self, EFI, EFI_LABEL, MIB, SECTOR, fat_files, fat_volume, length};

/// Such disks must be this much larger than the image.
pub const SPARE_BYTES: u64 = 2 * MIB;
const TOOL_TIMEOUT: Duration = Duration::from_secs(120);
const ARRAY: &str = "/dev/md127";

/// Whether the image does not boot from these disks as it is.
pub fn is_needed(disks: &[&Disk]) -> bool {
    disks.len() > 1 || disks.iter().any(|disk| u64::from(disk.sector) != SECTOR)
}

/// The disks still do not boot afterwards: their partition tables are written last.
pub async fn fit(disks: &[&Disk], targets: &mut [Target]) -> Result<(), DiskError> {
    let root = system_disk::root(disks.iter().map(|disk| disk.size).min().unwrap_or_default());
    let is_raid = disks.len() > 1;
    for (disk, target) in disks.iter().zip(targets) {
        let failed = |source| DiskError::Write(disk.name.clone(), source);
        let (first, last) = table(disk, root.clone(), is_raid).map_err(failed)?;
        target.replace_table(&first, &last);
        // An earlier RAID may have left its metadata there.
        target.empty(root.end - MIB..root.end)?;
        if u64::from(disk.sector) != SECTOR {
            let files = fat_files(target.read(&EFI)?).map_err(failed)?;
            target.write(
                EFI.start,
                &fat_volume(EFI_LABEL, &EFI, disk.sector.into(), &files).map_err(failed)?,
            )?;
        }
        target.sync()?;
    }
    if is_raid { create_raid(disks, &root).await.map_err(DiskError::Raid) } else { Ok(()) }
}

/// Both ends of the disk, with its partition table.
fn table(disk: &Disk, root: Range<u64>, is_raid: bool) -> io::Result<(Vec<u8>, Vec<u8>)> {
    let mut sparse = File::from(memfd_create("table", MemfdFlags::CLOEXEC)?);
    sparse.set_len(disk.size)?;
    system_disk::write_table(&mut sparse, disk.sector.into(), root, is_raid)?;
    let (mut first, mut last) = (vec![0; END as usize], vec![0; END as usize]);
    sparse.read_exact_at(&mut first, 0)?;
    sparse.read_exact_at(&mut last, disk.size - END)?;
    Ok((first, last))
}

/// The kernel knows no partitions yet, so loop devices stand in for them. The host synchronises the rest of the disks later.
async fn create_raid(disks: &[&Disk], root: &Range<u64>) -> Result<(), CmdError> {
    let mut members = Vec::new();
    let created = async {
        for disk in disks {
            let place = [format!("--offset={}", root.start), format!("--sizelimit={}", length(root))];
            let attach = Cmd::new("losetup").args(["--find", "--show"]).args(place).arg(&disk.path);
            members.push(attach.run(TOOL_TIMEOUT).await?.stdout_text().trim().to_owned());
        }
        let create = Cmd::new("mdadm").args(["--create", ARRAY, "--run", "--level=1", "--raid-devices=2"]);
        let create = create.args(["--metadata=1.0", "--bitmap=internal", "--homehost=any", "--name=root"]);
        create.args(&members).run(TOOL_TIMEOUT).await?;
        // udev examines the new array, which can't be stopped meanwhile.
        Cmd::new("udevadm").arg("settle").run(TOOL_TIMEOUT).await?;
        Cmd::new("mdadm").args(["--stop", ARRAY]).run(TOOL_TIMEOUT).await
    };
    let created = created.await;
    for member in members {
        Cmd::new("losetup").arg("--detach").arg(member).run(TOOL_TIMEOUT).await?;
    }
    created.map(drop)
}

#[cfg(test)]
mod tests {
    use gpt::GptConfig;
    use gpt::disk::LogicalBlockSize;

    use super::*;

    #[tokio::test]
    async fn a_disk_with_large_sectors_gets_its_own_table_and_efi_partition() {
        let folder = tempfile::tempdir().unwrap();
        let (image, size) = (100 * MIB, (3 << 40) + 4096);
        let disk = Disk { path: folder.path().join("disk"), sector: 4096, ..Disk::example("nvme0n1", size) };
        let file = File::create_new(&disk.path).unwrap();
        file.set_len(size).unwrap();
        let root = system_disk::root(size);
        file.write_all_at(b"an old RAID", root.end - 8192).unwrap();
        let files = vec![("EFI/BOOT/BOOTX64.EFI".to_owned(), vec![7; 900_000])];
        let mut targets = [Target::open(&disk, false, image).unwrap()];
        targets[0].write(0, b"boot code").unwrap();
        targets[0].write(EFI.start, &fat_volume(EFI_LABEL, &EFI, SECTOR, &files).unwrap()).unwrap();

        fit(&[&disk], &mut targets).await.unwrap();
        assert!(!super::super::disk::is_used(&disk.path, size).unwrap(), "it can't boot yet");
        let efi = targets[0].read(&EFI).unwrap();
        assert_eq!(efi[11..13], 4096u16.to_le_bytes(), "the sector size of the file system");
        assert_eq!(fat_files(efi).unwrap(), files);
        assert_eq!(targets[0].read(&(root.end - MIB..root.end)).unwrap(), vec![0; MIB as usize]);
        let [target] = targets;
        target.finish().unwrap();

        let config = GptConfig::new().logical_block_size(LogicalBlockSize::Lb4096).only_valid_headers(true);
        let table = config.open(&disk.path).unwrap();
        let place =
            |number| table.partitions().get(&number).map(|it| it.first_lba * 4096..(it.last_lba + 1) * 4096);
        assert_eq!((place(1), place(system_disk::EFI_NUMBER)), (Some(root), Some(EFI)));
        let mut code = [0; 9];
        file.read_exact_at(&mut code, 0).unwrap();
        assert_eq!(&code, b"boot code");
    }
}
