//! Checks an administrator's order against this server, and chooses the disk. Each refusal says what helps.

use std::net::IpAddr;

use ipnet::IpNet;
use pvc_model::Name;
use pvc_proto::v1::InstallOrder;

use super::disk::Disk;

/// The sectors for which the image's partition table is made.
const SECTOR: u32 = 512;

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
    let address = wanted.parse::<IpNet>().ok().or_else(|| {
        let address: IpAddr = wanted.parse().ok()?;
        IpNet::new(address, present.prefix_len()).ok()
    });
    match address.filter(|address| present.contains(&address.addr())) {
        Some(address) => Ok(Future { node, address }),
        None => Err(format!("{wanted} is not an address in the cluster network, {}", present.trunc())),
    }
}

/// The disk that gets an image of this size: the named one, or the smallest that is empty and large enough. Larger ones are for data. `code` is for
/// the command that helps.
pub fn choose<'a>(
    disks: &'a [Disk],
    order: &InstallOrder,
    image: u64,
    code: &str,
) -> Result<&'a Disk, String> {
    let command = |disk: &Disk| {
        let wipe = if disk.used { " --wipe" } else { "" };
        format!("pvc node accept {code} --name {} --disk {}{wipe}", order.node, disk.name)
    };
    let fits = |disk: &&Disk| disk.size >= image && disk.sector == SECTOR;
    // What to do about it, with the disk that loses the least.
    let help = || {
        let best = disks.iter().filter(fits).min_by_key(|disk| disk.used);
        let Some(best) = best else { return "add a disk that is large enough".to_owned() };
        let lose = if best.used { "to overwrite what is on" } else { "to use" };
        format!("{lose} {}: {}", best.name, command(best))
    };
    let all = || match disks {
        [] => "the kernel finds no disk in this server".to_owned(),
        _ => format!("it has {}", disks.iter().map(describe).collect::<Vec<_>>().join(", ")),
    };
    let named = order.disk.trim().trim_start_matches("/dev/");
    if named.is_empty() {
        let smallest = disks.iter().filter(fits).filter(|disk| !disk.used).min_by_key(|disk| disk.size);
        return smallest.ok_or_else(|| {
            format!("this server has no empty disk of at least {}; {}; {}", size(image), all(), help())
        });
    }
    let Some(disk) = disks.iter().find(|disk| disk.name == named) else {
        return Err(format!("this server has no disk {named:?}; {}; {}", all(), help()));
    };
    if disk.size < image {
        let needed = size(image);
        return Err(format!("disk {} is too small for the image of {needed}; {}", describe(disk), help()));
    }
    if disk.sector != SECTOR {
        return Err(format!(
            "disk {named} has sectors of {} bytes, and the image needs {SECTOR}; {}",
            disk.sector,
            help()
        ));
    }
    if disk.used && !order.wipe {
        return Err(format!("disk {named} holds data; to overwrite it: {}", command(disk)));
    }
    Ok(disk)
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

    const IMAGE: u64 = 3 << 30;

    fn disk(name: &str, gigabytes: u64, used: bool) -> Disk {
        let (path, model) = (name.into(), String::new());
        Disk { name: name.to_owned(), path, size: gigabytes * 1_000_000_000, sector: 512, model, used }
    }

    fn order(disk: &str, wipe: bool) -> InstallOrder {
        InstallOrder { node: "hv4".to_owned(), disk: disk.to_owned(), wipe, ..Default::default() }
    }

    fn chosen(disks: &[Disk], disk: &str, wipe: bool) -> Result<String, String> {
        choose(disks, &order(disk, wipe), IMAGE, "k7qx-w2mb").map(|disk| disk.name.clone())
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
