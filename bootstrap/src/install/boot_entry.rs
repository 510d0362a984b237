//! Puts the system disks first in the boot order of UEFI firmware.

use std::time::Duration;

use pvc_process::{Cmd, CmdError};

use super::disk::Disk;
use crate::system_disk::EFI_NUMBER;

const LABEL: &str = "PVC system disk";
const LOADER: &str = r"\EFI\BOOT\BOOTX64.EFI";
const TIMEOUT: Duration = Duration::from_secs(60);

/// Replaces the entries of an earlier installation.
pub async fn create(disks: &[&Disk]) -> Result<(), CmdError> {
    let manager = || Cmd::new("efibootmgr");
    for number in own_entries(&manager().run(TIMEOUT).await?.stdout_text()) {
        manager().args(["--delete-bootnum", "--bootnum", number]).run(TIMEOUT).await?;
    }
    // Each new entry becomes the first.
    for (index, disk) in disks.iter().enumerate().rev() {
        let create = manager().args(["--create", "--loader", LOADER, "--part", &EFI_NUMBER.to_string()]);
        create
            .args(["--label", &format!("{LABEL} {}", index + 1), "--disk"])
            .arg(&disk.path)
            .run(TIMEOUT)
            .await?;
    }
    Ok(())
}

/// Their numbers, from lines such as "Boot0003* PVC system disk 1".
fn own_entries(listing: &str) -> impl Iterator<Item = &str> {
    let entries = listing.lines().filter_map(|line| line.strip_prefix("Boot")?.split_at_checked(4));
    entries
        .filter(|(_, rest)| rest.trim_start_matches(['*', ' ']).starts_with(LABEL))
        .map(|(number, _)| number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_of_other_systems_stay() {
        let listing = "BootOrder: 0003,0001\nBoot0001* debian\nBoot0003* PVC system disk 1\tHD(3,GPT)\n\
            Boot000A  PVC system disk 2\nBoot0004* Not a PVC system disk\n";
        assert_eq!(Vec::from_iter(own_entries(listing)), ["0003", "000A"]);
    }
}
