//! The port forwards and the outside addresses of a managed network.

use std::net::Ipv4Addr;

use super::edit::{change, managed};
use crate::Revision;
use crate::change::Changes;
use crate::context::Context;
use crate::name::Name;
use crate::network::Network;
use crate::network::check_translation::floating;
use crate::network::translation::{Forward, OutsideAddress, Translation};
use crate::rejection::{Rejection, RejectionKind};
use crate::world::World;

pub(super) fn add_forward(
    world: &World,
    network: &Name,
    forward: &Forward,
    expected: Revision,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let floating = floating(world);
    // A forward of the floating address follows that address when it changes.
    let address = forward.address.filter(|address| Some(*address) != floating);
    if address.is_none() && floating.is_none() {
        let detail =
            format!("port forward {} needs an address, and the cluster has no floating one", forward.name);
        return Err(Rejection::precondition("forward-address", world.network(network)?.subject(), detail)
            .help(
                "pvc cluster set --floating-address 10.0.0.9/24 --floating-device eth0, or use --address",
            ));
    }
    let forward = Forward { address, ..forward.clone() };
    change(world, network, expected, &format!("add port forward {} to", forward.name), context, |network| {
        let forwards = &mut translation(network)?.forwards;
        // If the request is repeated, there is nothing to do.
        if !forwards.contains(&forward) {
            forwards.push(forward);
            forwards.sort_by(|a, b| a.name.cmp(&b.name));
        }
        Ok(())
    })
}

pub(super) fn remove_forward(
    world: &World,
    network: &Name,
    forward: &Name,
    expected: Revision,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    change(world, network, expected, &format!("remove port forward {forward} of"), context, |network| {
        let forwards = &mut translation(network)?.forwards;
        let before = forwards.len();
        forwards.retain(|one| one.name != *forward);
        if forwards.len() == before {
            return Err(missing(network, format!("it has no port forward {forward}"), "forward"));
        }
        Ok(())
    })
}

pub(super) fn add_outside_address(
    world: &World,
    network: &Name,
    mapping: &OutsideAddress,
    expected: Revision,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let verb = format!("give {} the external IP {} in", mapping.to, mapping.address);
    change(world, network, expected, &verb, context, |network| {
        let addresses = &mut translation(network)?.addresses;
        if !addresses.contains(mapping) {
            addresses.push(mapping.clone());
            addresses.sort_by_key(|one| one.address);
        }
        Ok(())
    })
}

pub(super) fn remove_outside_address(
    world: &World,
    network: &Name,
    address: Ipv4Addr,
    expected: Revision,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    change(world, network, expected, &format!("remove the external IP {address} of"), context, |network| {
        let addresses = &mut translation(network)?.addresses;
        let before = addresses.len();
        addresses.retain(|one| one.address != address);
        if addresses.len() == before {
            return Err(missing(network, format!("it has no external IP {address}"), "address"));
        }
        Ok(())
    })
}

fn translation(network: &mut Network) -> Result<&mut Translation, Rejection> {
    managed(network, "address translation").map(|managed| &mut managed.translation)
}

fn missing(network: &Network, detail: String, what: &str) -> Rejection {
    Rejection::new(RejectionKind::NotFound, "must-exist", network.subject(), detail)
        .help(format!("pvc network {what} list {}", network.vni))
}
