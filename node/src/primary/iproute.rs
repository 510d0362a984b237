//! The real adapter: manages addresses with iproute2's `ip`, and announces them like the gateways' addresses.

use std::net::IpAddr;
use std::time::Duration;

use async_trait::async_trait;
use pvc_model::primary::{Device, Floating};
use pvc_network::announce::{Announcer, Speaker};
use pvc_process::{Cmd, CmdError, Output};
use serde::Deserialize;

use super::addresses::{AddressError, Addresses, Link};

/// The kernel usually answers at once, but not on a host that is out of memory.
const DEADLINE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, Default)]
pub struct IpRoute;

#[derive(Deserialize)]
struct Shown {
    ifindex: u32,
    #[serde(default)]
    flags: Vec<String>,
    #[serde(default)]
    address: String,
    #[serde(default)]
    addr_info: Vec<ShownAddress>,
}

#[derive(Deserialize)]
struct ShownAddress {
    local: Option<IpAddr>,
}

async fn ip(args: &[&str]) -> Result<Output, CmdError> {
    Cmd::new("ip").args(args).run(DEADLINE).await
}

/// By default, the kernel removes a subnet's later addresses with its first one. The host's own is a later one after a late lease of
/// DHCP, or a restart of its network.
fn keep_later_addresses(device: &Device) {
    let setting = format!("/proc/sys/net/ipv4/conf/{device}/promote_secondaries");
    if let Err(error) = std::fs::write(&setting, "1") {
        tracing::debug!(%error, setting, "could not change a setting of the kernel");
    }
}

/// Parses the output of `ip -json address show dev DEVICE`.
fn link(device: &Device, json: &str) -> Result<Link, AddressError> {
    let shown: Vec<Shown> =
        serde_json::from_str(json).map_err(|error| AddressError::Unreadable(error.to_string()))?;
    // Some versions print empty objects for devices that they leave out. That does not happen when one device is named.
    let shown = shown.into_iter().next().ok_or_else(|| AddressError::NoDevice(device.clone()))?;
    Ok(Link {
        index: shown.ifindex,
        // A tunnel has no MAC address, and no neighbours to which the address must be announced.
        mac: mac(&shown.address).unwrap_or_default(),
        up: shown.flags.iter().any(|flag| flag == "UP"),
        addresses: shown.addr_info.into_iter().filter_map(|address| address.local).collect(),
    })
}

fn mac(text: &str) -> Option<[u8; 6]> {
    let bytes: Option<Vec<u8>> = text.split(':').map(|part| u8::from_str_radix(part, 16).ok()).collect();
    bytes?.try_into().ok()
}

#[async_trait]
impl Addresses for IpRoute {
    async fn locate(&self, floating: &Floating) -> Option<Device> {
        pvc_network::probe::floating::device_name(floating).await?.parse().ok()
    }

    async fn look(&self, device: &Device) -> Result<Link, AddressError> {
        match ip(&["-json", "address", "show", "dev", device.as_str()]).await {
            Ok(shown) => link(device, &shown.stdout_text()),
            Err(error) if error.to_string().contains("does not exist") => {
                Err(AddressError::NoDevice(device.clone()))
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn add(&self, floating: &Floating) -> Result<(), AddressError> {
        keep_later_addresses(&floating.device);
        let address = floating.address.to_string();
        let mut args = vec!["address", "replace", &address, "dev", floating.device.as_str()];
        if floating.address.address.is_ipv6() {
            // Without duplicate address detection, which takes a second. With a preferred lifetime of 0 the host does
            // not use the address as the source of its own connections.
            args.extend(["nodad", "valid_lft", "forever", "preferred_lft", "0"]);
        }
        ip(&args).await?;
        Ok(())
    }

    async fn remove(&self, floating: &Floating) -> Result<(), AddressError> {
        // An earlier release may have added it.
        keep_later_addresses(&floating.device);
        let address = floating.address.to_string();
        let removed = ip(&["address", "del", &address, "dev", floating.device.as_str()]).await;
        let Err(error) = removed else { return Ok(()) };
        match self.look(&floating.device).await {
            Err(AddressError::NoDevice(_)) => Ok(()),
            Ok(link) if !link.addresses.contains(&floating.address.address) => Ok(()),
            _ => Err(error.into()),
        }
    }

    async fn announce(&self, floating: &Floating, link: &Link) -> Result<(), AddressError> {
        let announced = Announcer::open().and_then(|announcer| {
            announcer.announce(Speaker::Host, link.index, link.mac, floating.address.address)
        });
        announced.map_err(AddressError::Announce)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_ip_says_is_read() {
        let device: Device = "br0".parse().expect("a device");
        let json = r#"[{"ifindex":3,"ifname":"br0","flags":["BROADCAST","MULTICAST","UP","LOWER_UP"],"mtu":1500,
            "operstate":"UP","link_type":"ether","address":"52:54:00:12:34:5f","broadcast":"ff:ff:ff:ff:ff:ff",
            "addr_info":[{"family":"inet","local":"10.0.0.2","prefixlen":24,"scope":"global"},
            {"family":"inet6","local":"fe80::1","prefixlen":64,"scope":"link"}]}]"#;
        let seen = link(&device, json).expect("read");
        assert_eq!((seen.index, seen.up, seen.mac), (3, true, [0x52, 0x54, 0, 0x12, 0x34, 0x5f]));
        assert_eq!(seen.addresses, ["10.0.0.2".parse::<IpAddr>().unwrap(), "fe80::1".parse().unwrap()]);
        assert!(matches!(link(&device, "[]"), Err(AddressError::NoDevice(_))));
        assert!(matches!(link(&device, "nonsense"), Err(AddressError::Unreadable(_))));
    }
}
