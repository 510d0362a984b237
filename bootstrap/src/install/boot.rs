//! The settings that a server got when it booted from the network. The kernel's command line contains them:
//!
//! ```text
//! pvc.server=10.0.0.11:7741 pvc.pin=… pvc.mac=52:54:00:12:34:56 pvc.address=10.0.0.50/24 pvc.router=10.0.0.1 pvc.dns=10.0.0.1
//! pvc.time=1797000000
//! ```

use std::net::IpAddr;

use ipnet::{IpNet, ip_mask_to_prefix};
use pvc_client::coordinator_address;
use pvc_identity::CaPin;
use pvc_model::vm::Mac;
use pvc_proto::convert::parse_subnet;

/// The settings of the boot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Boot {
    /// The coordinator that serves new hosts, host:port.
    pub server: String,
    /// The CA of the cluster. Nothing is sent to anybody else.
    pub pin: CaPin,
    /// The network device that the server has booted from.
    pub mac: Mac,
    pub address: IpNet,
    pub router: Option<IpAddr>,
    pub dns: Vec<IpAddr>,
    /// The time in seconds since 1970, as the coordinator knew it.
    pub time: Option<u64>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum BootError {
    #[error(
        "the kernel's command line has no {0}: this command only runs on servers that have booted from a \
         cluster's network. To make this host a node, use pvc-bootstrap join"
    )]
    Missing(&'static str),
    #[error("the kernel's command line has {key}={value}: {why}")]
    Wrong { key: &'static str, value: String, why: String },
}

impl Boot {
    /// Reads the kernel's command line.
    pub fn read(command_line: &str) -> Result<Self, BootError> {
        let find = |key: &'static str| {
            let value = |word: &'_ str| Some(word.strip_prefix(key)?.strip_prefix('=')?.to_owned());
            // The kernel also takes the last one.
            command_line.split_whitespace().filter_map(value).next_back().filter(|value| !value.is_empty())
        };
        Ok(Boot {
            server: needed("pvc.server", &find, |value| coordinator_address(value).map_err(text))?,
            pin: needed("pvc.pin", &find, |value| value.parse().map_err(text))?,
            mac: needed("pvc.mac", &find, |value| value.parse().map_err(text))?,
            address: needed("pvc.address", &find, network)?,
            router: addresses("pvc.router", &find)?.first().copied(),
            dns: addresses("pvc.dns", &find)?,
            time: find("pvc.time").and_then(|time| time.parse().ok()),
        })
    }
}

fn text(error: impl std::error::Error) -> String {
    error.to_string()
}

fn needed<T>(
    key: &'static str,
    find: &impl Fn(&'static str) -> Option<String>,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Result<T, BootError> {
    let value = find(key).ok_or(BootError::Missing(key))?;
    parse(&value).map_err(|why| BootError::Wrong { key, value, why })
}

/// A list of addresses, which may be empty.
fn addresses(
    key: &'static str,
    find: &impl Fn(&'static str) -> Option<String>,
) -> Result<Vec<IpAddr>, BootError> {
    let value = find(key).unwrap_or_default();
    let parts = value.split(',').filter(|part| !part.is_empty());
    let parsed: Result<_, _> = parts.map(str::parse).collect();
    parsed.map_err(|error: std::net::AddrParseError| BootError::Wrong { key, value, why: text(error) })
}

/// An address with its network: 10.0.0.50/24, or 10.0.0.50/255.255.255.0 as boot programs know it.
fn network(value: &str) -> Result<IpNet, String> {
    let mask = |value: &str| {
        let (address, mask) = value.split_once('/')?;
        IpNet::new(address.parse().ok()?, ip_mask_to_prefix(mask.parse().ok()?).ok()?).ok()
    };
    let read = parse_subnet(value).ok().or_else(|| mask(value));
    read.ok_or_else(|| "it must be an address with the length of its prefix, as in 10.0.0.50/24".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINE: &str = "BOOT_IMAGE=vmlinuz console=ttyS0 pvc.server=10.0.0.11 pvc.mac=52-54-00-12-34-56 \
        pvc.address=10.0.0.50/255.255.255.0 pvc.router= pvc.dns=10.0.0.1,10.0.0.2 pvc.pin=";

    fn line() -> String {
        format!("{LINE}{}\n", "A".repeat(43))
    }

    #[test]
    fn the_command_line_is_understood_as_boot_programs_write_it() {
        let boot = Boot::read(&line()).unwrap();
        assert_eq!(boot.server, "10.0.0.11:7741");
        assert_eq!((boot.mac.to_string().as_str(), boot.router), ("52:54:00:12:34:56", None));
        assert_eq!((boot.address.to_string().as_str(), boot.dns.len()), ("10.0.0.50/24", 2));
        let last = Boot::read(&format!("{} pvc.router=10.0.0.1 pvc.address=10.0.0.51/25", line())).unwrap();
        assert_eq!((last.address.to_string().as_str(), last.router.is_some()), ("10.0.0.51/25", true));
    }

    #[test]
    fn what_is_missing_or_wrong_is_named() {
        let why = |line: &str| Boot::read(line).unwrap_err().to_string();
        assert!(why("root=/dev/sda1 quiet").contains("no pvc.server"), "{}", why("quiet"));
        for (word, says) in [
            ("pvc.address=10.0.0.50", "10.0.0.50/24"),
            ("pvc.address=10.0.0.50/33", "pvc.address=10.0.0.50/33"),
            ("pvc.mac=52:54", "Ethernet address"),
            ("pvc.pin=abc", "43 characters"),
            ("pvc.dns=10.0.0.1,dns", "pvc.dns=10.0.0.1,dns"),
            ("pvc.server=http://x", "HOST:PORT"),
        ] {
            let why = why(&format!("{} {word}", line()));
            assert!(why.contains(says), "{why}");
        }
    }
}
