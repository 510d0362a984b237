//! `pvc network forward|address`: how guests are reached from outside without a route.

use pvc_proto::v1::{
    AddForwardRequest, AddOutsideAddressRequest, Forward, ForwardProtocol, OutsideAddress,
    RemoveForwardRequest, RemoveOutsideAddressRequest,
};

use super::network::{done, get};
use crate::args::network_translation::{AddressCommand, ForwardCommand, TransportWord};
use crate::call::request_id;
use crate::context::Context;
use crate::failure::Failure;
use crate::show;

pub async fn forward(cx: &mut Context<'_>, command: ForwardCommand) -> Result<(), Failure> {
    match command {
        ForwardCommand::Add { network, name, port, to: (to, to_port), protocol, address, expected } => {
            let protocol = match protocol {
                TransportWord::Tcp => ForwardProtocol::Tcp,
                TransportWord::Udp => ForwardProtocol::Udp,
            };
            let forward = Forward {
                name: name.clone(),
                protocol: protocol.into(),
                address: address.map(|address| address.to_string()).unwrap_or_default(),
                port: port.into(),
                to: to.to_string(),
                to_port: to_port.unwrap_or(port).into(),
            };
            let what =
                format!("port forward {name} added: {}", show::network_translation::forward_line(&forward));
            let request = AddForwardRequest {
                network,
                forward: Some(forward),
                expected_revision: expected.expected_revision,
                request_id: request_id(),
            };
            let reply = cx.call(request).await?;
            done(cx, &reply, &what)
        }
        ForwardCommand::Remove { network, name, expected } => {
            let request = RemoveForwardRequest {
                network,
                forward: name.clone(),
                expected_revision: expected.expected_revision,
                request_id: request_id(),
            };
            let reply = cx.call(request).await?;
            done(cx, &reply, &format!("port forward {name} removed"))
        }
        ForwardCommand::List { network } => {
            let network = get(cx, &network).await?;
            let names = || network.forwards.iter().map(|one| one.name.clone()).collect();
            cx.reply(&network, |colour| show::network_translation::forwards(&network, colour), names)
        }
    }
}

pub async fn address(cx: &mut Context<'_>, command: AddressCommand) -> Result<(), Failure> {
    match command {
        AddressCommand::Add { network, address, to, expected } => {
            let outside_address = OutsideAddress { address: address.to_string(), to: to.to_string() };
            let request = AddOutsideAddressRequest {
                network,
                outside_address: Some(outside_address),
                expected_revision: expected.expected_revision,
                request_id: request_id(),
            };
            let reply = cx.call(request).await?;
            done(cx, &reply, &format!("{address} belongs to {to} now"))
        }
        AddressCommand::Remove { network, address, expected } => {
            let request = RemoveOutsideAddressRequest {
                network,
                address: address.to_string(),
                expected_revision: expected.expected_revision,
                request_id: request_id(),
            };
            let reply = cx.call(request).await?;
            done(cx, &reply, &format!("external IP {address} removed"))
        }
        AddressCommand::List { network } => {
            let network = get(cx, &network).await?;
            let names = || network.outside_addresses.iter().map(|one| one.address.clone()).collect();
            cx.reply(&network, |colour| show::network_translation::addresses(&network, colour), names)
        }
    }
}
