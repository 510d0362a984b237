//! DHCP leases: which guest has which address now. They are stored, so that the next primary leases the same
//! addresses.

use std::net::IpAddr;

use super::Vni;
use crate::Meta;
use crate::mac::Mac;
use crate::name::Name;
use crate::time::Timestamp;

/// An address that DHCP has leased. Its name consists of network and address, so that the same address can't
/// be leased twice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddressLease {
    pub meta: Meta,
    pub network: Vni,
    pub address: IpAddr,
    /// None: a DHCPv6 client did not send its MAC.
    pub mac: Option<Mac>,
    /// The hostname that the client sent, as a DNS label in lower case. None: it sent none, or it is not a
    /// DNS label.
    pub hostname: Option<Name>,
    /// With DHCPv4 the client identifier, with DHCPv6 the client's DUID, as hexadecimal pairs separated by
    /// ':'. Empty: none.
    pub client_id: String,
    /// With DHCPv6 the identity association (RFC 8415 section 4.2). A leading 'T' means that the address is
    /// temporary.
    pub iaid: Option<String>,
    pub expires: Timestamp,
}

/// A lease as the primary's DHCP server reports it: a [`AddressLease`] without metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseReport {
    pub network: Vni,
    pub address: IpAddr,
    pub mac: Option<Mac>,
    pub hostname: Option<Name>,
    pub client_id: String,
    pub iaid: Option<String>,
    pub expires: Timestamp,
}

impl From<&AddressLease> for LeaseReport {
    fn from(lease: &AddressLease) -> Self {
        LeaseReport {
            network: lease.network,
            address: lease.address,
            mac: lease.mac,
            hostname: lease.hostname.clone(),
            client_id: lease.client_id.clone(),
            iaid: lease.iaid.clone(),
            expires: lease.expires,
        }
    }
}

impl AddressLease {
    /// Adds metadata to a reported lease.
    pub fn of(meta: Meta, report: &LeaseReport) -> AddressLease {
        let LeaseReport { network, address, mac, hostname, client_id, iaid, expires } = report.clone();
        AddressLease { meta, network, address, mac, hostname, client_id, iaid, expires }
    }

    /// The lease from a backup, as if it were renewed now. Its guest may have renewed it since, and the spoof check would block that
    /// guest when the saved lease ends.
    pub(crate) fn renewed(&self, now: Timestamp) -> AddressLease {
        let seconds = self.expires.millis_since(self.meta.updated) / 1000;
        let mut lease = AddressLease { expires: self.expires.max(now.plus_seconds(seconds)), ..self.clone() };
        lease.meta.updated = now;
        lease
    }

    /// The name of the lease for `address` in the store.
    pub fn name(network: Vni, address: IpAddr) -> Name {
        match address {
            IpAddr::V4(v4) => Name::of_numbers(format_args!("{network}-{:08x}", v4.to_bits())),
            IpAddr::V6(v6) => Name::of_numbers(format_args!("{network}-{:032x}", v6.to_bits())),
        }
    }
}
