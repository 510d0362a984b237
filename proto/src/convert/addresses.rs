//! The addresses of NICs.

use pvc_model::network::addresses::{self, FixedAddress};
use pvc_model::{Rejection, Vm, World};

use super::network::vni;
use super::refuse::FieldPath;
use crate::internal::v1 as wire;
use crate::v1;

pub fn wire_fixed_addresses(all: &[FixedAddress]) -> wire::FixedAddresses {
    let convert = |fixed: &FixedAddress| wire::FixedAddress {
        network: fixed.network.get(),
        address: fixed.address.to_string(),
        mac: fixed.mac.to_string(),
    };
    wire::FixedAddresses { addresses: all.iter().map(convert).collect() }
}

pub fn fixed_addresses(
    at: &FieldPath<'_>,
    wire: &wire::FixedAddresses,
) -> Result<Vec<FixedAddress>, Rejection> {
    let convert = |fixed: &wire::FixedAddress| {
        Ok(FixedAddress {
            network: vni(&at.field("network"), fixed.network)?,
            address: at.field("address").present(fixed.address.parse().ok())?,
            mac: at.field("mac").present(fixed.mac.parse().ok())?,
        })
    };
    wire.addresses.iter().map(convert).collect()
}

pub(super) fn of_vm(world: &World, vm: &Vm) -> Vec<v1::NicAddress> {
    let mut all = Vec::new();
    for nic in &vm.spec.nics {
        all.extend(addresses::of_nic(world, nic).into_iter().map(|held| v1::NicAddress {
            mac: nic.mac.map(|mac| mac.to_string()).unwrap_or_default(),
            address: held.address.to_string(),
            source: held.source.as_str().to_owned(),
            shared_with: addresses::shared_with(world, nic, held).iter().map(ToString::to_string).collect(),
        }));
    }
    all
}
