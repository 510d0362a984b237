//! What the wizard finds on this host, to offer it as defaults. Reads only.

use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use pvc_host::mounts::{self, Mount};
use serde::{Deserialize, Serialize};

use crate::tool;

/// A BMC that is busy answers slowly.
const BMC_LIMIT: Duration = Duration::from_secs(10);
const IPMI_DEVICES: [&str; 3] = ["/dev/ipmi0", "/dev/ipmi/0", "/dev/ipmidev/0"];
/// Beginnings of the names of devices that programs create for guests and containers.
const FOR_GUESTS: [&str; 9] = ["virbr", "vnet", "tap", "docker", "veth", "cni", "podman", "lxc", "vxlan"];
/// The beginning of the alias of each device of a client network.
const OWN_ALIAS: &str = "pvc network ";

/// An address of this host that may be the one in the cluster network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Place {
    pub address: IpAddr,
    pub prefix: u8,
    pub mtu: u32,
    pub device: String,
    /// The default route leads through this device.
    pub default_route: bool,
    /// The device's MAC, if the address has a lifetime, as those from DHCP have.
    #[serde(skip)]
    pub dynamic_for: Option<String>,
}

/// The BMC of this host, as it describes itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct FoundBmc {
    pub address: IpAddr,
    /// A user who may switch the host off. `None`: the BMC names none.
    pub user: Option<String>,
}

#[derive(Debug, Clone, Default)]
pub struct Survey {
    pub hostname: String,
    /// The most likely one first.
    pub places: Vec<Place>,
    /// The devices that can carry networks.
    pub devices: Vec<String>,
    /// The device of the default route.
    pub default_device: Option<String>,
    pub mounts: Vec<Mount>,
    pub bmc: Option<FoundBmc>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Link {
    ifname: String,
    ifalias: String,
    /// Its MAC.
    address: String,
    mtu: u32,
    addr_info: Vec<Address>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Address {
    local: Option<IpAddr>,
    prefixlen: u8,
    scope: String,
    dynamic: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Route {
    dev: String,
}

impl Survey {
    pub async fn take() -> anyhow::Result<Self> {
        let links = tool::ip(&["-j", "-details", "address", "show", "up"]).await?;
        let routes = tool::ip(&["-j", "route", "show", "default"]).await?;
        let mut survey = Survey {
            hostname: hostname()?,
            mounts: mounts::read().context("/proc/self/mounts")?,
            bmc: bmc().await,
            ..Survey::default()
        };
        survey.take_networks(&links, &routes).context("the output of `ip` could not be read")?;
        Ok(survey)
    }

    fn take_networks(&mut self, links: &str, routes: &str) -> serde_json::Result<()> {
        let links: Vec<Link> = serde_json::from_str(links)?;
        // iproute2 prints nothing at all if there is no route.
        let routes: Vec<Route> =
            if routes.trim().is_empty() { vec![] } else { serde_json::from_str(routes)? };
        self.default_device = routes.into_iter().map(|route| route.dev).find(|device| !device.is_empty());
        for link in links {
            if matches!(link.ifname.as_str(), "" | "lo")
                || is_for_guests(&link.ifname)
                || link.ifalias.starts_with(OWN_ALIAS)
            {
                continue;
            }
            let default_route = self.default_device.as_ref() == Some(&link.ifname);
            let global = link.addr_info.iter().filter(|address| address.scope == "global");
            self.places.extend(global.filter_map(|found| {
                Some(Place {
                    address: found.local?,
                    prefix: found.prefixlen,
                    mtu: link.mtu,
                    device: link.ifname.clone(),
                    default_route,
                    dynamic_for: found.dynamic.then(|| link.address.clone()),
                })
            }));
            self.devices.push(link.ifname);
        }
        // The cluster network should be private, and the overlays need IPv4.
        self.places.sort_by_key(|place| {
            let private = matches!(place.address, IpAddr::V4(address) if address.is_private());
            (!private, place.address.is_ipv6(), !place.default_route)
        });
        Ok(())
    }

    /// The device that has this address.
    pub fn device_of(&self, address: IpAddr) -> Option<&str> {
        self.places.iter().find(|place| place.address == address).map(|place| place.device.as_str())
    }
}

fn is_for_guests(device: &str) -> bool {
    // Docker's own bridges are called `br-` and the beginning of a hash.
    let of_docker =
        |rest: &str| rest.len() == 12 && rest.chars().all(|c| c.is_ascii_digit() || ('a'..='f').contains(&c));
    FOR_GUESTS.iter().any(|prefix| device.starts_with(prefix))
        || device.strip_prefix("br-").is_some_and(of_docker)
}

/// The name of this host.
pub fn hostname() -> anyhow::Result<String> {
    let name = fs::read_to_string("/proc/sys/kernel/hostname");
    Ok(name.context("could not read the host's name; use --node")?.trim().to_owned())
}

/// Asks this host's own BMC for its address, through the kernel's driver.
async fn bmc() -> Option<FoundBmc> {
    if !IPMI_DEVICES.iter().any(|device| Path::new(device).exists()) {
        return None;
    }
    let lan = tool::run("ipmitool", &["lan", "print"], BMC_LIMIT).await.ok()?;
    let address = bmc_address(&lan)?;
    let users = tool::run("ipmitool", &["user", "list"], BMC_LIMIT).await.unwrap_or_default();
    Some(FoundBmc { address, user: bmc_user(&users) })
}

fn bmc_address(lan: &str) -> Option<IpAddr> {
    let (_, address) =
        lan.lines().filter_map(|line| line.split_once(':')).find(|(key, _)| key.trim() == "IP Address")?;
    address.trim().parse().ok().filter(|address: &IpAddr| !address.is_unspecified())
}

/// The first user who may switch the power.
fn bmc_user(list: &str) -> Option<String> {
    list.lines().find_map(|line| {
        let mut words = line.split_whitespace();
        let (number, name) = (words.next()?, words.next()?);
        number.parse::<u8>().ok()?;
        let may = line.trim_end().ends_with("ADMINISTRATOR") || line.trim_end().ends_with("OPERATOR");
        // A user without a name has the next column, true or false, in its place.
        (may && !matches!(name, "true" | "false")).then(|| name.to_owned())
    })
}

#[cfg(test)]
pub mod tests {
    use super::*;

    const LINKS: &str = r#"[{"ifname":"lo","addr_info":[{"local":"127.0.0.1","scope":"host"}]},
        {"ifname":"eth0","address":"52:54:00:00:00:05","addr_info":[{"local":"203.0.113.5","scope":"global","dynamic":true},{"local":"fe80::1","scope":"link"}]},
        {},{"ifname":"eth1","addr_info":[{"local":"fd00::5","scope":"global"},{"local":"10.0.0.11","scope":"global"}]},
        {"ifname":"virbr0","addr_info":[{"local":"192.168.122.1","scope":"global"}]},
        {"ifname":"br-0123456789ab","addr_info":[{"local":"172.18.0.1","scope":"global"}]},
        {"ifname":"eth2","addr_info":[]}]"#;

    /// A host with an address towards the internet and one in a private network.
    pub fn survey() -> Survey {
        let mut survey = Survey { hostname: "hv1".to_owned(), ..Survey::default() };
        survey.take_networks(LINKS, r#"[{"dst":"default","gateway":"203.0.113.1","dev":"eth0"}]"#).unwrap();
        survey
    }

    #[test]
    fn an_address_from_dhcp_needs_a_reservation() {
        let mut survey = Survey::default();
        survey.take_networks(LINKS, "").unwrap();
        let found = Vec::from_iter(survey.places.iter().filter_map(crate::checks::dynamic_address));
        assert_eq!(Vec::from_iter(found.iter().map(|check| check.address)), ["203.0.113.5".parse().ok()]);
        assert!(found[0].help.contains("52:54:00:00:00:05"), "{found:?}");
    }

    #[test]
    fn a_private_address_comes_first_and_devices_of_guests_are_left_out() {
        let survey = survey();
        let addresses: Vec<String> = survey.places.iter().map(|place| place.address.to_string()).collect();
        assert_eq!(addresses, ["10.0.0.11", "203.0.113.5", "fd00::5"]);
        assert_eq!(survey.devices, ["eth0", "eth1", "eth2"]);
        assert_eq!(survey.default_device.as_deref(), Some("eth0"));
        assert_eq!(survey.device_of("10.0.0.11".parse().unwrap()), Some("eth1"));
        let mut alone = Survey::default();
        alone.take_networks("[]", "").unwrap();
        assert!(alone.places.is_empty() && alone.default_device.is_none());
    }

    #[test]
    fn a_bridge_of_the_site_is_offered_and_one_of_a_client_network_is_not() {
        let links = r#"[{"ifname":"vmbr0","addr_info":[{"local":"10.0.0.11","scope":"global"}]},
            {"ifname":"vmbr1001","ifalias":"pvc network 1001","addr_info":[{"local":"10.1.0.1","scope":"global"}]}]"#;
        let mut survey = Survey::default();
        survey.take_networks(links, "").unwrap();
        assert_eq!((survey.places.len(), survey.devices), (1, vec!["vmbr0".to_owned()]));
    }

    // The output of ipmitool 1.8.19 for a BMC of which only the second user has a name.
    #[test]
    fn the_bmc_s_address_and_its_administrator_are_read() {
        let lan = "Set in Progress         : Set Complete\nIP Address Source       : Static Address\n\
                   IP Address              : 10.0.0.21\nSubnet Mask             : 255.255.255.0\n";
        assert_eq!(bmc_address(lan), "10.0.0.21".parse().ok());
        assert_eq!(bmc_address(&lan.replace("10.0.0.21", "0.0.0.0")), None);
        let users = "ID  Name\t     Callin  Link Auth\tIPMI Msg   Channel Priv Limit\n\
                     1                    true    false      false      NO ACCESS\n\
                     2   ADMIN            true    false      true       ADMINISTRATOR\n\
                     3                    true    false      false      ADMINISTRATOR\n";
        assert_eq!(bmc_user(users).as_deref(), Some("ADMIN"));
        assert_eq!(bmc_user("1                    true    false      false      ADMINISTRATOR\n"), None);
    }
}
