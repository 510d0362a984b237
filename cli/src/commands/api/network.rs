//! The management network of the API VMs, and the port forward that leads to them.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use pvc_proto::v1::{
    AddForwardRequest, CreateNetworkRequest, Forward, ForwardProtocol, ManagedNetwork, Network, NetworkSpec,
    RemoveForwardRequest, Subnet,
};

use super::NAME;
use super::found::Found;
use crate::call::request_id;
use crate::context::Context;
use crate::failure::{Exit, Failure};

pub const HTTPS: u32 = 443;
/// Where `pvc-api` listens. It is also the network's number, if that is free.
pub const PORT: u32 = 7370;
/// From the range for benchmarks (RFC 2544), which sites rarely use.
const SUBNET: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(198, 19, 255, 0), 29);

/// The first four addresses of the subnet.
#[derive(Clone, Copy)]
pub struct Addresses {
    pub subnet: Ipv4Net,
    pub router: Ipv4Addr,
    pub shared: Ipv4Addr,
    pub vms: [Ipv4Addr; 2],
}

impl Addresses {
    pub fn within(subnet: Ipv4Net) -> Option<Addresses> {
        let mut hosts = subnet.hosts();
        Some(Addresses {
            subnet,
            router: hosts.next()?,
            shared: hosts.next()?,
            vms: [hosts.next()?, hosts.next()?],
        })
    }

    /// None: it is no network of API VMs.
    pub fn of(network: &Network) -> Option<Addresses> {
        let managed = network
            .spec
            .as_ref()?
            .managed
            .as_ref()
            .filter(|managed| managed.management && managed.domain == domain())?;
        Addresses::within(managed.ipv4.as_ref()?.subnet.parse().ok()?)
    }
}

fn domain() -> String {
    format!("{NAME}.internal")
}

/// Creates the network, unless it exists.
pub async fn provide(
    cx: &mut Context<'_>,
    found: &Found,
    subnet: Option<Ipv4Net>,
) -> Result<Addresses, Failure> {
    let subject = format!("network/{NAME}");
    if let Some(old) = found.network.as_ref().and_then(Addresses::of) {
        if subnet.is_some_and(|subnet| subnet != old.subnet) {
            let detail = format!("--subnet: it has {}, which can't be changed", old.subnet);
            return Err(Failure::usage(subject, detail).help("pvc api remove, and deploy again"));
        }
        return Ok(old);
    }
    let addresses = Addresses::within(subnet.unwrap_or(SUBNET))
        .ok_or_else(|| Failure::usage(&subject, "--subnet: it is too small; the smallest is a /29"))?;
    let managed = ManagedNetwork {
        domain: domain(),
        ipv4: Some(Subnet {
            subnet: addresses.subnet.to_string(),
            gateway: addresses.router.to_string(),
            dhcp: None,
        }),
        // So the subnet is not announced to the site's routers.
        nat: true,
        management: true,
        ..ManagedNetwork::default()
    };
    let spec =
        Some(NetworkSpec { description: NAME.to_owned(), managed: Some(managed), ..NetworkSpec::default() });
    let mut vni = PORT;
    let network = loop {
        match cx.call(CreateNetworkRequest { vni, spec: spec.clone(), request_id: request_id() }).await {
            Err(taken) if taken.rule == "vni-taken" => vni += 1,
            created => break created?,
        }
    };
    // An older coordinator ignores the fields that keep operators out.
    Addresses::of(&network).ok_or_else(|| {
        let old = Failure::new(Exit::Refused, subject, "the cluster is too old for management networks");
        old.help(format!("pvc network remove {NAME}; then upgrade all nodes"))
    })
}

/// Adds the port forward, unless it exists, and returns its name. `address`: None for the floating address.
pub async fn open(
    cx: &mut Context<'_>,
    address: Option<Ipv4Addr>,
    port: u32,
    to: Ipv4Addr,
) -> Result<String, Failure> {
    let address = address.map(|address| address.to_string()).unwrap_or_default();
    let name = forward_name(&address, port);
    let forward = Some(Forward {
        name: name.clone(),
        protocol: ForwardProtocol::Tcp.into(),
        address,
        port,
        to: to.to_string(),
        to_port: PORT,
    });
    cx.call(AddForwardRequest {
        network: NAME.to_owned(),
        forward,
        expected_revision: 0,
        request_id: request_id(),
    })
    .await?;
    Ok(name)
}

/// An empty address is the floating one.
fn forward_name(address: &str, port: u32) -> String {
    format!("web-{}-{port}", if address.is_empty() { "floating" } else { address }.replace('.', "-"))
}

/// Whether `open` has made it.
pub fn is_own(forward: &Forward) -> bool {
    forward.name == forward_name(&forward.address, forward.port)
}

pub async fn close(cx: &mut Context<'_>, forward: &str) -> Result<(), Failure> {
    let (network, forward) = (NAME.to_owned(), forward.to_owned());
    cx.call(RemoveForwardRequest { network, forward, expected_revision: 0, request_id: request_id() })
        .await
        .map(drop)
}

pub fn url(dns: &[String], address: Ipv4Addr, port: u32) -> String {
    let host = dns.first().cloned().unwrap_or_else(|| address.to_string());
    if port == HTTPS { format!("https://{host}") } else { format!("https://{host}:{port}") }
}
