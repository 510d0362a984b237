//! Compares a layout with what the host has: which devices it takes over, which routes stay, and what is lost. Pure.
//!
//! What must never happen here: a plan that can't be undone.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use anyhow::{anyhow, bail, ensure};
use pvc_host::daemon_config::DaemonConfig;
use pvc_model::Name;
use pvc_model::layout::{self, DeviceKind, HostDevice, Layout};
use pvc_proto::convert::{self, FieldPath};

use super::Order;
use super::survey::{Device, Route, Survey};

const DEFAULT: &str = "default";

#[derive(Debug)]
pub(super) struct Takeover {
    /// With the present names of the NICs.
    pub layout: Layout,
    pub devices: Vec<HostDevice>,
    /// The present devices that are reset or deleted.
    pub replaced: Vec<Device>,
    /// By NIC. One that has none is found by its name.
    pub permanent_macs: BTreeMap<String, String>,
    pub routes: Vec<Route>,
    pub losses: Vec<String>,
    /// The device that the host waits for when it boots.
    pub main_device: String,
    pub name_servers: Vec<IpAddr>,
    pub search_domains: Vec<String>,
    /// Changes of the daemon's configuration.
    pub settings: Vec<(&'static str, Option<String>)>,
}

impl Takeover {
    pub fn plan(order: &Order, config: &DaemonConfig, survey: &Survey) -> anyhow::Result<Takeover> {
        let node: Name = config.node.parse()?;
        let layout = with_present_names(convert::layout(&FieldPath::new("layout"), &order.layout)?, survey)?;
        layout::check(&layout)?;
        let devices = layout.devices(&node);
        let replaced = replaced(&devices, survey)?;
        let has = |address: IpAddr| {
            devices.iter().flat_map(|device| &device.addresses).any(|own| own.addr() == address)
        };
        let mut losses = Vec::new();
        for (device, old) in
            replaced.iter().flat_map(|device| device.addresses().map(move |old| (&device.ifname, old)))
        {
            let (address, prefix) = (old.local, old.prefixlen);
            ensure!(
                has(address) || !order.in_use.contains(&address),
                "it would lose {address} on {device}, which the cluster uses"
            );
            if old.dynamic && has(address) {
                losses.push(format!("its DHCP lease, and keeps {address}: reserve that in the DHCP server"));
            }
            // The others move with the primary.
            losses.extend(
                (!has(address) && !old.secondary && prefix != 32)
                    .then(|| format!("{address}/{prefix} on {device}")),
            );
        }
        let routes = routes(&layout, &replaced, survey, &mut losses)?;
        ensure!(
            !order.witnesses.is_empty() || !routes.is_empty(),
            "neither another node nor a gateway is in the layout's networks, so nothing could prove that it works"
        );
        let nics = replaced.iter().filter(|device| device.kind().is_empty());
        let main = layout.network_with(config.listen.ip()).unwrap_or(&layout.networks[0]);
        Ok(Takeover {
            permanent_macs: nics
                .map(|nic| (nic.ifname.clone(), nic.permaddr.as_ref().unwrap_or(&nic.address).clone()))
                .collect(),
            main_device: layout.device_of(main),
            name_servers: survey.name_servers.clone(),
            search_domains: survey.search_domains.clone(),
            settings: settings(&layout, config, &replaced),
            layout,
            devices,
            replaced,
            routes,
            losses,
        })
    }
}

fn with_present_names(mut layout: Layout, survey: &Survey) -> anyhow::Result<Layout> {
    let present = |name: &String| {
        let nic = survey.device(name).filter(|device| device.is_nic());
        nic.map(|nic| nic.ifname.clone()).ok_or_else(|| {
            let nics: Vec<&str> =
                survey.devices.iter().filter(|it| it.is_nic()).map(|it| it.ifname.as_str()).collect();
            anyhow!("it has no NIC {name}, only {}", nics.join(", "))
        })
    };
    for link in &mut layout.links {
        link.ports = link.ports.iter().map(present).collect::<Result<_, _>>()?;
        if link.ports.is_empty() {
            let name = present(&link.name)?;
            let users =
                layout.networks.iter_mut().map(|network| &mut network.link).chain([&mut layout.bridged_link]);
            users.filter(|user| **user == link.name).for_each(|user| user.clone_from(&name));
            link.name = name;
        }
    }
    Ok(layout)
}

/// The layout's NICs, and all that is connected to them. pvcd makes the devices of client networks again by itself.
fn replaced(devices: &[HostDevice], survey: &Survey) -> anyhow::Result<Vec<Device>> {
    let candidates =
        || survey.devices.iter().filter(|it| !it.ifalias.starts_with("pvc network ") && it.kind() != "tun");
    let mut names: BTreeSet<&String> =
        devices.iter().map(|device| &device.name).chain(&survey.of_layout).collect();
    let mut known = 0;
    while std::mem::replace(&mut known, names.len()) != names.len() {
        for device in candidates() {
            if device
                .master
                .iter()
                .chain(device.parent())
                .chain([&device.ifname])
                .any(|name| names.contains(name))
            {
                names.extend(device.master.iter().chain([&device.ifname]));
            }
        }
    }
    let replaced: Vec<Device> =
        candidates().filter(|device| names.contains(&device.ifname)).cloned().collect();
    for device in replaced.iter().filter(|device| !device.is_nic()) {
        let name = &device.ifname;
        ensure!(
            survey.of_ifupdown.contains(name) || survey.of_networkd.contains(name),
            "neither ifupdown nor systemd-networkd has made {name}, so it could not be restored"
        );
    }
    let is_made = |device: &&HostDevice| device.kind != DeviceKind::Nic;
    if let Some(taken) =
        devices.iter().filter(is_made).find(|it| survey.device(&it.name).is_some_and(Device::is_nic))
    {
        bail!("{} is the name of a NIC", taken.name);
    }
    Ok(replaced)
}

/// The layout's gateways, and the present routes whose gateways are in its networks.
fn routes(
    layout: &Layout,
    replaced: &[Device],
    survey: &Survey,
    losses: &mut Vec<String>,
) -> anyhow::Result<Vec<Route>> {
    let default = |network: &layout::Segment| {
        Some(Route {
            dst: DEFAULT.to_owned(),
            gateway: network.gateway?,
            dev: layout.device_of(network),
            metric: None,
            weight: None,
        })
    };
    let given: Vec<Route> = layout.networks.iter().filter_map(default).collect();
    let mut routes = given.clone();
    for old in &survey.routes {
        let (gateway, is_default) = (old.gateway, old.dst == DEFAULT);
        let new = given.iter().find(|new| is_default && new.gateway.is_ipv4() == gateway.is_ipv4());
        if replaced.iter().all(|device| device.ifname != old.dev) {
            ensure!(new.is_none(), "it has a default route on {}, which is not in the layout", old.dev);
            let is_replaced = |path: &Route| replaced.iter().any(|device| device.ifname == path.dev);
            ensure!(
                !survey.routes.iter().any(|path| path.is_beside(old) && is_replaced(path)),
                "its route to {} also has a path on {}, which is not in the layout",
                old.dst,
                old.dev
            );
            continue;
        }
        match (new, layout.network_with(gateway)) {
            (Some(new), _) if new.gateway == gateway => {}
            (None, Some(network)) => routes.push(Route { dev: layout.device_of(network), ..old.clone() }),
            (None, None) if is_default => {
                bail!("it would lose its default route via {gateway}: add that network, or another gateway")
            }
            _ => losses.push(format!("the route to {} via {gateway}", old.dst)),
        }
    }
    for old in &survey.other_routes {
        if old.dev.as_ref().is_none_or(|dev| replaced.iter().any(|device| device.ifname == *dev)) {
            losses.push(old.described.clone());
        }
    }
    Ok(routes)
}

fn settings(
    layout: &Layout,
    config: &DaemonConfig,
    replaced: &[Device],
) -> Vec<(&'static str, Option<String>)> {
    let replaced = |name: &String| replaced.iter().find(|device| device.names().any(|own| own == name));
    // A configured device that is replaced: the one that has its subnet now.
    let successor = |configured: &Option<String>| match configured.as_ref().and_then(replaced) {
        Some(old) => {
            old.addresses().find_map(|old| layout.network_with(old.local)).map(|it| layout.device_of(it))
        }
        None => configured.clone(),
    };
    let named = |name| layout.network(name).map(|network| layout.device_of(network));
    let old = &config.network;
    let bond = layout
        .links
        .iter()
        .find(|link| link.ports.iter().any(|port| Some(port) == old.bridge_device.as_ref()));
    let bridged = Some(layout.bridged_link.clone()).filter(|link| !link.is_empty());
    vec![
        ("network.cluster_device", old.cluster_device.clone().filter(|name| replaced(name).is_none())),
        ("network.upstream_device", named(layout::UPSTREAM).or_else(|| successor(&old.upstream_device))),
        ("network.storage_device", named(layout::STORAGE).or_else(|| successor(&old.storage_device))),
        (
            "network.bridge_device",
            bridged.or(bond.map(|bond| bond.name.clone())).or(old.bridge_device.clone()),
        ),
    ]
}

#[cfg(test)]
mod tests;
