//! The networks that hosts use beside the cluster network.

use ipnet::IpNet;
use pvc_model::Rejection;
use pvc_model::host_networks::{HostAddresses, HostPeer};

use super::network::{address, ip};
use super::refuse::FieldPath;
use super::vm_spec::each;
use crate::internal::v1 as wire;

/// Empty text is no subnet. A host's address with its prefix length stands for its subnet.
pub fn optional_subnet(at: &FieldPath<'_>, text: &str) -> Result<Option<IpNet>, Rejection> {
    let text = text.trim();
    (!text.is_empty())
        .then(|| Ok(address::<IpNet>(at, text, "a subnet such as 10.0.20.0/24")?.trunc()))
        .transpose()
}

impl From<&HostAddresses> for wire::HostAddresses {
    fn from(addresses: &HostAddresses) -> Self {
        let peer = |HostPeer { network, node, address }: &HostPeer| wire::HostPeer {
            network: network.clone(),
            node: node.to_string(),
            address: address.to_string(),
        };
        wire::HostAddresses {
            peers: addresses.peers.iter().map(peer).collect(),
            closed: addresses.closed.iter().map(ToString::to_string).collect(),
            bmcs: addresses.bmcs.iter().map(ToString::to_string).collect(),
        }
    }
}

pub fn host_addresses(at: &FieldPath<'_>, wire: &wire::HostAddresses) -> Result<HostAddresses, Rejection> {
    let peer = |index, peer: &wire::HostPeer| {
        let at = at.item("peers", index);
        Ok(HostPeer {
            network: peer.network.clone(),
            node: at.name(&peer.node)?,
            address: ip(&at, &peer.address)?,
        })
    };
    Ok(HostAddresses {
        peers: each(&wire.peers, peer)?,
        closed: each(&wire.closed, |index, text| ip(&at.item("closed", index), text))?,
        bmcs: each(&wire.bmcs, |index, text| ip(&at.item("bmcs", index), text))?,
    })
}
