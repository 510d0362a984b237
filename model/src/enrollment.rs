//! Enrollment: bare servers boot from the network and become nodes. An administrator opens it for some time, and
//! accepts each server.

use std::net::Ipv4Addr;

use crate::Meta;
use crate::mac::Mac;
use crate::name::Name;
use crate::node::{Node, NodeRole};
use crate::time::Timestamp;
use crate::world::World;

/// How many servers can wait or be installed at the same time.
pub const NEW_HOSTS_MAX: usize = 500;
/// How many addresses an enrollment can have.
pub const ADDRESSES_MAX: u32 = 1024;

/// When servers may become nodes, and which addresses they get.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Enrollment {
    pub until: Timestamp,
    pub first: Ipv4Addr,
    pub last: Ipv4Addr,
    /// The coordinator that should serve them. None: any with an image.
    pub node: Option<Name>,
}

/// Where a new host is on its way to becoming a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NewHostState {
    /// It waits to be accepted.
    Waiting,
    /// It was accepted in advance, and has not booted from the network yet.
    Expected,
    /// It was accepted, and its disk is being written.
    Installing,
    /// Its disk is written. It boots from it and joins.
    Installed,
    /// It can't be installed.
    Failed,
}

/// A server that wants to become a node, or is expected. It is forgotten when it has joined.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewHost {
    /// The name is the code on the server's screen. For an expected server, it is the MAC address.
    pub meta: Meta,
    pub state: NewHostState,
    /// None: it has not reported itself yet.
    pub hardware: Option<Hardware>,
    /// None: it was not accepted yet.
    pub order: Option<InstallOrder>,
    /// Why it can't be installed. Empty: it can.
    pub problem: String,
    /// SHA-256 of its public key, in hex. Empty: it has not reported itself yet.
    pub key_hash: String,
}

/// The hardware, as the server reports it. Nothing here is proven.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hardware {
    pub model: String,
    pub serial: String,
    pub system_uuid: String,
    /// The network device that it has booted from.
    pub mac: Mac,
    pub address: Ipv4Addr,
    pub cpus: u32,
    pub memory_mib: u64,
    pub disks: Vec<HostDisk>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostDisk {
    pub name: String,
    pub size_bytes: u64,
    pub model: String,
    pub serial: String,
    /// It holds data.
    pub used: bool,
}

/// The names or serial numbers in an order's `disk`. People also write the path of a device.
pub fn named_disks(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(|disk| disk.trim().trim_start_matches("/dev/")).filter(|disk| !disk.is_empty())
}

/// The one disk that has this name, or else this serial number. `identify` gives a disk's name and serial number.
pub fn find_disk<'a, D>(disks: &'a [D], named: &str, identify: fn(&D) -> (&str, &str)) -> Option<&'a D> {
    let mut by_serial = disks.iter().filter(|disk| identify(disk).1.eq_ignore_ascii_case(named));
    // The namespaces of an NVMe drive share its serial number.
    let by_serial = by_serial.next().filter(|_| by_serial.next().is_none());
    disks.iter().find(|disk| identify(disk).0 == named).or(by_serial)
}

/// What an administrator has decided about a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InstallOrder {
    pub node: Name,
    /// The disk for the operating system, or the two of a RAID 1: see [`named_disks`]. None: the smallest empty one that is large
    /// enough.
    pub disk: Option<String>,
    /// The disk may be overwritten although it holds data.
    pub wipe: bool,
    /// None: the address that it got while booting.
    pub address: Option<Ipv4Addr>,
    /// Who has accepted it: "admin/root".
    pub accepted_by: String,
}

impl NewHost {
    /// The name of a server that is expected by its MAC address.
    pub fn expected_name(mac: Mac) -> Name {
        mac.to_string().replace(':', "-").parse().expect("digits and hyphens are a name")
    }

    /// The address that it has or gets.
    pub fn address(&self) -> Option<Ipv4Addr> {
        let ordered = self.order.as_ref().and_then(|order| order.address);
        ordered.or_else(|| self.hardware.as_ref().map(|hardware| hardware.address))
    }
}

impl World {
    /// The enrollment, open or not. None: there was never one, or it was closed.
    pub fn enrollment(&self) -> Option<&Enrollment> {
        self.cluster.as_ref()?.status.enrollment.as_ref()
    }

    /// The enrollment, if it is open.
    pub fn open_enrollment(&self, now: Timestamp) -> Option<&Enrollment> {
        self.enrollment().filter(|enrollment| now < enrollment.until)
    }

    /// The coordinator that serves new hosts now. If it dies, the next one with an image does.
    pub fn enrollment_server(&self, now: Timestamp) -> Option<&Name> {
        let enrollment = self.open_enrollment(now)?;
        let able = |node: &&Node| {
            let has_image = !node.status.facts.new_host_image.is_empty();
            node.spec.role == NodeRole::Coordinator && node.is_reachable() && has_image
        };
        let wanted = enrollment.node.as_ref().and_then(|name| self.nodes.get(name)).map(|node| &**node);
        let any = || self.nodes.values().map(|node| &**node).find(able);
        wanted.filter(able).or_else(any).map(|node| &node.meta.name)
    }
}
