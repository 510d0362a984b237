//! Address translation in managed networks: how guests with IPv4 addresses reach the outside, and are reached from
//! there, without a router that knows their subnet. The primary translates. IPv6 is always routed.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use crate::name::Name;

/// The largest number of port forwards, and of outside addresses, in one network.
pub const TRANSLATIONS_MAX: usize = 256;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Translation {
    /// Guests reach addresses outside the client networks with an address of the primary (source NAT).
    pub nat: bool,
    /// Sorted by name.
    pub forwards: Vec<Forward>,
    /// Sorted by address.
    pub addresses: Vec<OutsideAddress>,
}

/// A port outside that leads to a port of a guest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forward {
    /// Unique in its network.
    pub name: Name,
    pub protocol: Transport,
    /// None: the cluster's floating address.
    pub address: Option<Ipv4Addr>,
    pub port: u16,
    pub to: Ipv4Addr,
    pub to_port: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Transport {
    Tcp,
    Udp,
}

impl Transport {
    pub fn as_str(self) -> &'static str {
        match self {
            Transport::Tcp => "tcp",
            Transport::Udp => "udp",
        }
    }
}

/// An address outside that belongs to one guest, in both directions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutsideAddress {
    pub address: Ipv4Addr,
    pub to: Ipv4Addr,
}

impl Translation {
    /// All addresses that the primary must have for this network, besides the floating one.
    pub fn held(&self) -> impl Iterator<Item = Ipv4Addr> {
        let forwards = self.forwards.iter().filter_map(|forward| forward.address);
        self.addresses.iter().map(|one| one.address).chain(forwards)
    }

    /// The addresses of guests that port forwards and external IPs lead to.
    pub fn targets(&self) -> impl Iterator<Item = IpAddr> {
        let forwards = self.forwards.iter().map(|forward| forward.to);
        self.addresses.iter().map(|one| one.to).chain(forwards).map(IpAddr::V4)
    }
}

/// "tcp port 443 of 192.0.2.60 to 10.1.0.10:8443".
impl fmt::Display for Forward {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} port {} of ", self.protocol.as_str(), self.port)?;
        match self.address {
            Some(address) => write!(f, "{address}")?,
            None => f.write_str("the floating address")?,
        }
        write!(f, " to {}:{}", self.to, self.to_port)
    }
}
