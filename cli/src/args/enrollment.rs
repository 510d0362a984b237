//! `pvc node enroll`, `pending`, `accept`, `expect` and `forget`: how bare servers become nodes.

use std::net::Ipv4Addr;
use std::str::FromStr;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::{Watch, parse_duration};

#[derive(Debug, Subcommand)]
pub enum EnrollmentCommand {
    /// Let new servers boot from the network and become nodes, for some time. Needs an image: pvc-bootstrap image
    Enroll(Enroll),
    /// List the servers that wait to be accepted, are expected, or are being installed
    Pending(PendingList),
    /// Accept a server that waits: the cluster installs it, and it becomes a hypervisor
    Accept {
        /// The code on the server's screen
        code: String,
        #[command(flatten)]
        order: Order,
    },
    /// Accept a server before it is powered on. It is recognised by its MAC address, so use this only where nobody else
    /// can use that address
    Expect {
        /// MAC address of the network device that it boots from
        #[arg(long)]
        mac: String,
        #[command(flatten)]
        order: Order,
    },
    /// Forget a server that waits, is expected or is being installed. It can't join any more
    Forget {
        /// Its code or MAC address
        name: String,
    },
}

#[derive(Debug, Args)]
pub struct Enroll {
    /// How long, up to 7d
    #[arg(long = "for", value_parser = parse_duration, value_name = "TIME", default_value = "1h")]
    pub lifetime: Duration,
    /// Free addresses in the cluster network. New nodes keep them [default: those of the last time]
    #[arg(long, value_name = "FIRST-LAST")]
    pub addresses: Option<AddressRange>,
    /// Coordinator that serves the new servers [default: any with an image]
    #[arg(long, value_name = "NODE")]
    pub on: Option<String>,
    /// End it now
    #[arg(long, conflicts_with_all = ["lifetime", "addresses", "on"])]
    pub stop: bool,
    /// Show whether and how it is open, and change nothing
    #[arg(long, conflicts_with_all = ["lifetime", "addresses", "on", "stop"])]
    pub show: bool,
}

#[derive(Debug, Args)]
pub struct Order {
    /// Name of the new node
    #[arg(long = "name", value_name = "NAME")]
    pub node: String,
    /// Disk for the operating system, by name or serial number. Two become a RAID 1: sda,sdb [default: the smallest empty one]
    #[arg(long)]
    pub disk: Option<String>,
    /// Overwrite the disk although it holds data
    #[arg(long, requires = "disk")]
    pub wipe: bool,
    /// Address in the cluster network [default: one of the addresses for new nodes]
    #[arg(long)]
    pub address: Option<Ipv4Addr>,
}

#[derive(Clone, Debug, Default, Args)]
pub struct PendingList {
    /// Regular expression to search for in the names
    pub limit: Option<String>,
    #[command(flatten)]
    pub watch: Watch,
}

/// Two addresses with a hyphen between them, or one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AddressRange {
    pub first: Ipv4Addr,
    pub last: Ipv4Addr,
}

impl FromStr for AddressRange {
    type Err = String;

    /// The second address may leave out what it has in common with the first: 10.0.0.50-59.
    fn from_str(text: &str) -> Result<Self, String> {
        let refused = || format!("{text:?} is no range of IPv4 addresses, as in 10.0.0.50-10.0.0.59");
        let (first, last) = text.split_once(['-', '–']).unwrap_or((text, text));
        let (first, last) = (first.trim(), last.trim());
        let begin: Ipv4Addr = first.parse().map_err(|_| refused())?;
        let missing = 3_usize.checked_sub(last.matches('.').count()).ok_or_else(refused)?;
        let common: String = first.split_inclusive('.').take(missing).collect();
        let end = format!("{common}{last}").parse().map_err(|_| refused())?;
        Ok(AddressRange { first: begin, last: end })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_understood_as_people_write_it() {
        let range = AddressRange { first: Ipv4Addr::new(10, 0, 0, 50), last: Ipv4Addr::new(10, 0, 0, 59) };
        for text in ["10.0.0.50-10.0.0.59", "10.0.0.50 - 10.0.0.59", "10.0.0.50-59", "10.0.0.50–0.59"] {
            assert_eq!(text.parse(), Ok(range), "{text}");
        }
        let one = AddressRange { last: range.first, ..range };
        assert_eq!("10.0.0.50".parse(), Ok(one));
        for text in
            ["", "-", "10.0.0.50-", "10.0.0.0/24", "10.0.0.50-300", "10.0.0.50-1.2.3.4.5", "fd00::1-fd00::9"]
        {
            assert!(text.parse::<AddressRange>().is_err(), "{text}");
        }
    }
}
