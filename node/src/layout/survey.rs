//! The host's present devices and routes, and which program has set them up.

use std::collections::BTreeSet;
use std::net::IpAddr;

use pvc_process::Cmd;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{COMMAND_TIMEOUT, ifupdown, networkd};

#[derive(Clone, Debug, Default)]
pub(super) struct Survey {
    pub devices: Vec<Device>,
    /// Those over a gateway that somebody has configured.
    pub routes: Vec<Route>,
    /// Configured routes that no layout takes over.
    pub other_routes: Vec<OtherRoute>,
    /// What ifupdown has brought up, in that order.
    pub of_ifupdown: Vec<String>,
    pub of_networkd: BTreeSet<String>,
    /// The devices of the layout that the host has.
    pub of_layout: BTreeSet<String>,
    pub name_servers: Vec<IpAddr>,
    pub search_domains: Vec<String>,
}

/// As `ip -json -details address` prints it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Device {
    pub ifindex: u32,
    pub ifname: String,
    pub altnames: Vec<String>,
    pub ifalias: String,
    pub flags: Vec<String>,
    pub mtu: u32,
    pub master: Option<String>,
    pub link: Option<String>,
    pub address: String,
    /// Only if it differs from `address`.
    pub permaddr: Option<String>,
    pub linkinfo: serde_json::Value,
    pub addr_info: Vec<Address>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Address {
    pub local: IpAddr,
    pub prefixlen: u8,
    pub scope: String,
    #[serde(default)]
    pub secondary: bool,
    #[serde(default)]
    pub dynamic: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Route {
    /// A subnet, or "default".
    pub dst: String,
    pub gateway: IpAddr,
    pub dev: String,
    pub metric: Option<u32>,
    /// Only if it is one of the paths of a multipath route.
    pub weight: Option<u32>,
}

/// A route without a gateway, or in another table than the main one.
#[derive(Clone, Debug)]
pub(super) struct OtherRoute {
    pub described: String,
    /// None: it discards packets. systemd-networkd removes such routes, whichever devices it has.
    pub dev: Option<String>,
}

impl OtherRoute {
    /// Like [`Route::paths`]. What DHCP adds without a gateway belongs to its address.
    pub fn paths(shown: &serde_json::Value) -> Vec<OtherRoute> {
        if !matches!(shown["protocol"].as_str(), None | Some("boot" | "static"))
            || !Route::paths(shown).is_empty()
        {
            return Vec::new();
        }
        let discards =
            matches!(shown["type"].as_str(), Some("blackhole" | "unreachable" | "prohibit" | "throw"));
        let path = |hop: &serde_json::Value| {
            let dev = hop["dev"].as_str().filter(|_| !discards);
            let parts = [("to", shown["dst"].as_str()), ("on", dev), ("in table", shown["table"].as_str())];
            let words = parts.into_iter().filter_map(|(word, value)| Some(format!("{word} {}", value?)));
            OtherRoute {
                described: format!("the route {}", Vec::from_iter(words).join(" ")),
                dev: dev.map(str::to_owned),
            }
        };
        shown["nexthops"]
            .as_array()
            .map_or(std::slice::from_ref(shown), Vec::as_slice)
            .iter()
            .map(path)
            .collect()
    }
}

impl Route {
    /// The paths of a route as `ip -json route` prints it. None, unless somebody has configured it in the main table.
    pub fn paths(shown: &serde_json::Value) -> Vec<Route> {
        if !matches!(shown["protocol"].as_str(), None | Some("boot" | "static" | "dhcp"))
            || shown["table"].is_string()
        {
            return Vec::new();
        }
        let path = |hop: &serde_json::Value| {
            let mut hop = hop.as_object()?.clone();
            hop.extend(["dst", "metric"].map(|key| (key.to_owned(), shown[key].clone())));
            serde_json::from_value::<Route>(hop.into()).ok()
        };
        let hops = shown["nexthops"].as_array().map_or(std::slice::from_ref(shown), Vec::as_slice);
        hops.iter().filter_map(path).collect()
    }

    /// Whether both are paths of one multipath route.
    pub fn is_beside(&self, other: &Route) -> bool {
        self.weight.is_some()
            && other.weight.is_some()
            && self.dst == other.dst
            && self.metric == other.metric
            && self.gateway.is_ipv4() == other.gateway.is_ipv4()
    }

    /// Also for a default route, whose family no single gateway shows if it has several paths.
    pub fn subnet(&self) -> &str {
        match self.dst.as_str() {
            "default" if self.gateway.is_ipv4() => "0.0.0.0/0",
            "default" => "::/0",
            subnet => subnet,
        }
    }
}

impl Device {
    /// Empty: it is hardware.
    pub fn kind(&self) -> &str {
        self.linkinfo["info_kind"].as_str().unwrap_or_default()
    }

    /// The NICs of a container are veth devices.
    pub fn is_nic(&self) -> bool {
        matches!(self.kind(), "" | "veth") && self.ifname != "lo"
    }

    /// The device of which it is a VLAN, or something like that.
    pub fn parent(&self) -> Option<&String> {
        self.link.as_ref().filter(|_| !self.is_nic())
    }

    pub fn names(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.ifname).chain(&self.altnames)
    }

    /// Without those that IPv6 makes by itself.
    pub fn addresses(&self) -> impl Iterator<Item = &Address> {
        self.addr_info.iter().filter(|it| it.scope == "global" && !(it.dynamic && it.local.is_ipv6()))
    }
}

impl Survey {
    pub async fn take() -> anyhow::Result<Survey> {
        let devices: Vec<Device> = ip(&["-details", "address", "show"]).await?;
        let mut routes = Vec::new();
        let mut other_routes = Vec::new();
        for family in ["-4", "-6"] {
            let all: Vec<serde_json::Value> = ip(&[family, "route", "show", "table", "all"]).await?;
            routes.extend(all.iter().flat_map(Route::paths));
            other_routes.extend(all.iter().flat_map(OtherRoute::paths));
        }
        let managed = devices.iter().filter(|device| networkd::manages(device.ifindex));
        let mut name_servers = pvc_network::dns::outside::host_resolvers();
        name_servers.retain(|server| !server.is_loopback());
        Ok(Survey {
            of_networkd: managed.map(|device| device.ifname.clone()).collect(),
            of_ifupdown: ifupdown::devices().await,
            of_layout: networkd::kept_devices(),
            devices,
            routes,
            other_routes,
            name_servers,
            search_domains: super::resolver::search_domains(),
        })
    }

    /// The policy rules that somebody has added, in words. systemd-networkd removes all that its own files do not have.
    pub async fn rules(&self) -> Vec<String> {
        let has_ipv6 =
            self.devices.iter().flat_map(|device| &device.addr_info).any(|address| address.local.is_ipv6());
        let mut rules = Vec::new();
        for family in std::iter::once("-4").chain(has_ipv6.then_some("-6")) {
            match ip::<serde_json::Value>(&["-details", family, "rule", "show"]).await {
                Ok(all) => {
                    let added = all.iter().filter(|rule| rule["protocol"] != "kernel");
                    rules
                        .extend(added.map(|rule| format!("rule {} of `ip {family} rule`", rule["priority"])));
                }
                Err(error) => rules.push(format!("any policy rules, which can't be listed: {error}")),
            }
        }
        rules
    }

    pub fn device(&self, name: &str) -> Option<&Device> {
        self.devices.iter().find(|device| device.names().any(|own| own == name))
    }
}

pub(super) async fn ip<T: DeserializeOwned>(words: &[&str]) -> anyhow::Result<Vec<T>> {
    let output =
        Cmd::new("ip").arg("-json").args(words).output_bytes_max(64 << 20).run(COMMAND_TIMEOUT).await?;
    let text = output.stdout_text();
    // Some versions print nothing for an empty list.
    Ok(if text.trim().is_empty() { Vec::new() } else { serde_json::from_str(&text)? })
}
