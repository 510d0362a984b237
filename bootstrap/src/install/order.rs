//! Checks an administrator's order against this server, and chooses the disk. Each refusal says what helps.

use std::net::IpAddr;

use ipnet::IpNet;
use pvc_model::Name;
use pvc_model::enrollment::{find_disk, named_disks};
use pvc_proto::convert::parse_subnet;
use pvc_proto::v1::InstallOrder;

use super::disk::Disk;
use super::fit;
use crate::system_disk::SECTOR;

/// Who this server becomes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Future {
    pub node: Name,
    /// Its address, with the length of the network's prefix.
    pub address: IpNet,
}

/// Reads the name and the address. `present` is the address that the server has now.
pub fn future(order: &InstallOrder, present: IpNet) -> Result<Future, String> {
    let node =
        order.node.parse().map_err(|error| format!("{:?} can't be a node's name: {error}", order.node))?;
    let wanted = order.address.trim();
    if wanted.is_empty() {
        return Ok(Future { node, address: present });
    }
    let address = parse_subnet::<IpNet>(wanted).ok().or_else(|| {
        let address: IpAddr = wanted.parse().ok()?;
        IpNet::new(address, present.prefix_len()).ok()
    });
    match address.filter(|address| present.contains(&address.addr())) {
        Some(address) => Ok(Future { node, address }),
        None => Err(format!("{wanted} is not an address in the cluster network, {}", present.trunc())),
    }
}

/// What decides which disks get the image.
pub struct Wanted<'a> {
    pub order: &'a InstallOrder,
    /// Its size.
    pub image: u64,
    pub has_uefi: bool,
    /// For the command that helps.
    pub code: &'a str,
}

impl Wanted<'_> {
    /// The disks that get the image.
    pub fn choose<'a>(&self, disks: &'a [Disk]) -> Result<Vec<&'a Disk>, String> {
        let chosen = self.candidates(disks)?;
        // Both systems would have the same labels, and perhaps the same UUIDs.
        let earlier: Vec<&Disk> = disks.iter().filter(|disk| disk.has_system).collect();
        match earlier.iter().find(|old| chosen.iter().all(|disk| disk.name != old.name)) {
            Some(old) => Err(format!(
                "disk {} has an earlier system of PVC, which might start instead; take it out, or overwrite it: {}",
                old.name,
                self.command(&earlier)
            )),
            None => Ok(chosen),
        }
    }

    /// The named disks, or the smallest that is empty and large enough. Larger ones are for data.
    fn candidates<'a>(&self, disks: &'a [Disk]) -> Result<Vec<&'a Disk>, String> {
        let usable = || disks.iter().filter(|disk| self.unfit(&[disk]).is_none());
        // What to do about it, with the disk that loses the least.
        let help = || {
            let Some(best) = usable().min_by_key(|disk| disk.used) else {
                return "add a disk that is large enough".to_owned();
            };
            let lose = if best.used { "to overwrite what is on" } else { "to use" };
            format!("{lose} {}: {}", best.name, self.command(&[best]))
        };
        let all = || match disks {
            [] => "the kernel finds no disk in this server".to_owned(),
            _ => format!("it has {}", disks.iter().map(describe).collect::<Vec<_>>().join(", ")),
        };
        let find = |named| {
            find_disk(disks, named, |disk| (&disk.name, &disk.serial))
                .ok_or_else(|| format!("this server has no disk {named:?}; {}; {}", all(), help()))
        };
        let named = named_disks(&self.order.disk).map(find).collect::<Result<Vec<_>, _>>()?;
        if named.is_empty() {
            let smallest = usable().filter(|disk| !disk.used).min_by_key(|disk| disk.size);
            return smallest.map(|disk| vec![disk]).ok_or_else(|| {
                format!(
                    "this server has no empty disk of at least {}; {}; {}",
                    size(self.image),
                    all(),
                    help()
                )
            });
        }
        if let Some(why) = self.unfit(&named) {
            return Err(format!("{why}; {}", help()));
        }
        match named.iter().find(|disk| disk.used && !self.order.wipe) {
            Some(used) => {
                Err(format!("disk {} holds data; to overwrite it: {}", used.name, self.command(&named)))
            }
            None => Ok(named),
        }
    }

    /// Why the image would not boot from these disks.
    fn unfit(&self, disks: &[&Disk]) -> Option<String> {
        let needed = self.image + if fit::is_needed(disks) { fit::SPARE_BYTES } else { 0 };
        if let Some(small) = disks.iter().find(|disk| disk.size < needed) {
            return Some(format!("disk {} is too small for the image of {}", describe(small), size(needed)));
        }
        let boots = |disk: &Disk| u64::from(disk.sector) == SECTOR || (disk.sector == 4096 && self.has_uefi);
        if let Some(odd) = disks.iter().find(|disk| !boots(disk)) {
            let (name, sector) = (&odd.name, odd.sector);
            return Some(format!(
                "disk {name} has sectors of {sector} bytes; a BIOS needs 512, and UEFI 512 or 4096"
            ));
        }
        match disks {
            [one, other] if one.name == other.name => Some(format!("disk {} is named twice", one.name)),
            [one, other] if one.sector != other.sector => {
                Some(format!("the disks {} and {} have sectors of different sizes", one.name, other.name))
            }
            _ => None,
        }
    }

    fn command(&self, disks: &[&Disk]) -> String {
        let wipe = if disks.iter().any(|disk| disk.used) { " --wipe" } else { "" };
        let names = Vec::from_iter(disks.iter().map(|disk| disk.name.as_str())).join(",");
        format!("pvc node accept {} --name {} --disk {names}{wipe}", self.code, self.order.node)
    }
}

/// "sda (480 GB, holds data)".
fn describe(disk: &Disk) -> String {
    format!("{} ({}, {})", disk.name, size(disk.size), if disk.used { "holds data" } else { "empty" })
}

/// A size as it is printed on disks.
pub fn size(bytes: u64) -> String {
    match bytes / 1_000_000 {
        0..10_000 => format!("{} MB", bytes.div_ceil(1_000_000)),
        megabytes => format!("{} GB", megabytes / 1000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::system_disk::{is_system_disk, root, write_table};

    const IMAGE: u64 = 3 << 30;

    fn disk(name: &str, gigabytes: u64, used: bool) -> Disk {
        Disk { used, ..Disk::example(name, gigabytes * 1_000_000_000) }
    }

    fn order(disk: &str, wipe: bool) -> InstallOrder {
        InstallOrder { node: "hv4".to_owned(), disk: disk.to_owned(), wipe, ..Default::default() }
    }

    fn chosen(disks: &[Disk], disk: &str, wipe: bool) -> Result<String, String> {
        chosen_by_firmware(disks, disk, wipe, false)
    }

    fn chosen_by_firmware(disks: &[Disk], disk: &str, wipe: bool, has_uefi: bool) -> Result<String, String> {
        let chosen =
            Wanted { order: &order(disk, wipe), image: IMAGE, has_uefi, code: "k7qx-w2mb" }.choose(disks)?;
        Ok(Vec::from_iter(chosen.iter().map(|disk| disk.name.as_str())).join(" "))
    }

    #[test]
    fn a_mirror_needs_two_different_disks_that_may_be_overwritten() {
        let large_sectors = Disk { sector: 4096, ..disk("nvme0n1", 240, false) };
        let disks = [disk("sda", 480, false), disk("sdb", 500, true), large_sectors];
        let chosen = |named, wipe| chosen_by_firmware(&disks, named, wipe, true);
        assert_eq!(chosen("", false).unwrap(), "nvme0n1");
        assert_eq!(chosen(" sn-SDB , /dev/sda", true).unwrap(), "sdb sda");
        for (named, says) in [
            (
                "sda,sdb",
                "disk sdb holds data; to overwrite it: pvc node accept k7qx-w2mb --name hv4 --disk sda,sdb --wipe",
            ),
            ("sda,SN-sda", "disk sda is named twice"),
            ("sda,nvme0n1", "sectors of different sizes"),
        ] {
            let why = chosen(named, false).unwrap_err();
            assert!(why.contains(says), "{why}");
        }
        let twins = [disk("sda", 480, false), Disk { serial: "SN-sda".into(), ..disk("sdb", 480, false) }];
        assert!(chosen_by_firmware(&twins, "SN-sda", true, true).is_err(), "the serial number is ambiguous");
    }

    #[test]
    fn the_smallest_empty_disk_that_is_large_enough_is_taken() {
        let disks = [
            disk("nvme0n1", 4000, false),
            disk("sda", 480, true),
            disk("sdb", 2, false),
            disk("sdc", 480, false),
        ];
        assert_eq!(chosen(&disks, "", false).unwrap(), "sdc");
        assert_eq!(chosen(&disks, "", true).unwrap(), "sdc", "a wipe without a disk's name wipes nothing");
        assert_eq!(chosen(&disks, "/dev/sda", true).unwrap(), "sda");
    }

    #[test]
    fn no_earlier_system_stays_beside_the_new_one() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(IMAGE).unwrap();
        assert!(!is_system_disk(file.path(), SECTOR));
        write_table(file.as_file_mut(), SECTOR, root(IMAGE), false).unwrap();
        let old = Disk { has_system: is_system_disk(file.path(), SECTOR), ..disk("sda", 480, true) };
        let disks = [old, disk("sdb", 480, false)];
        for named in ["", "sdb"] {
            let why = chosen(&disks, named, true).unwrap_err();
            assert!(why.contains("sda has an earlier system") && why.ends_with("--disk sda --wipe"), "{why}");
        }
        assert_eq!(chosen(&disks, "sda", true).unwrap(), "sda");
        assert_eq!(chosen(&disks, "sda,sdb", true).unwrap(), "sda sdb");
    }

    #[test]
    fn a_refusal_names_the_disks_and_the_command_that_helps() {
        let disks = [disk("sda", 480, true), disk("sdb", 2, false)];
        let wipes = "pvc node accept k7qx-w2mb --name hv4 --disk sda --wipe";
        for (name, wipe, says) in [
            (
                "",
                true,
                "no empty disk of at least 3222 MB; it has sda (480 GB, holds data), sdb (2000 MB, empty)",
            ),
            ("sda", false, "disk sda holds data"),
            ("sdb", false, "sdb (2000 MB, empty) is too small"),
            ("sdz", true, "no disk \"sdz\""),
        ] {
            let why = chosen(&disks, name, wipe).unwrap_err();
            assert!(why.contains(says) && why.ends_with(wipes), "{why}");
        }
        let why = chosen(&[], "", false).unwrap_err();
        assert!(why.contains("finds no disk") && why.ends_with("add a disk that is large enough"), "{why}");
        let odd = Disk { sector: 4096, ..disk("sda", 480, false) };
        let why = chosen(&[odd], "sda", false).unwrap_err();
        assert!(why.contains("sectors of 4096 bytes"), "{why}");
    }

    #[test]
    fn the_address_is_the_present_one_or_one_beside_it() {
        let present: IpNet = "10.0.0.50/24".parse().unwrap();
        let address = |wanted: &str| {
            let order = InstallOrder { address: wanted.to_owned(), ..order("", false) };
            future(&order, present).map(|future| future.address.to_string())
        };
        assert_eq!(address("").unwrap(), "10.0.0.50/24");
        assert_eq!(address("10.0.0.60").unwrap(), "10.0.0.60/24");
        assert_eq!(address("10.0.0.60/24").unwrap(), "10.0.0.60/24");
        for wrong in ["10.0.1.60", "hv4", "fd00::1"] {
            let why = address(wrong).unwrap_err();
            assert!(why.contains("not an address in the cluster network, 10.0.0.0/24"), "{why}");
        }
        let nameless = InstallOrder { node: "HV 4".to_owned(), ..order("", false) };
        assert!(future(&nameless, present).unwrap_err().contains("can't be a node's name"));
    }
}
