//! A node's BMC (baseboard management controller). It can switch the host off when nothing else on it
//! answers. This module has its data and the rules for single values. The decisions are in `command::bmc`.
//!
//! If a BMC were connected to another host, a fence would switch off the wrong one. Therefore the BMC's
//! system GUID is compared with the node's system UUID when the BMC is set and at each check, as far as both
//! have one.

use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use crate::node::Node;

/// The port of IPMI over LAN (RMCP).
pub const PORT_DEFAULT: u16 = 623;
/// IPMI's limits for the name of a user and for a password.
pub const USER_BYTES_MAX: usize = 16;
pub const PASSWORD_BYTES_MAX: usize = 20;
const HOST_BYTES_MAX: usize = 253;
/// The address of a BMC that speaks Redfish begins with this.
pub const REDFISH: &str = "https://";
const REDFISH_PORT: u16 = 443;
/// The limit for the name of a user and for a password with Redfish.
pub const REDFISH_BYTES_MAX: usize = 255;
/// The path of a Redfish system begins with this.
const SYSTEMS: &str = "/redfish/v1/Systems/";
/// The longest timeouts that can be set.
pub const TIMEOUT_SECONDS_MAX: u32 = 300;
const REDFISH_ANSWER_SECONDS: u32 = 60;
/// For each packet. Over UDP, a dead BMC costs this time more than once.
const IPMI_ANSWER_SECONDS: u32 = 5;
const POWER_SECONDS: u32 = 60;

/// How to reach a node's BMC.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bmc {
    /// host:port or https://host:port, in the form that [`address`] returns.
    pub address: String,
    pub user: String,
    pub password: Sealed,
    pub adapter: BmcAdapter,
    /// The system GUID that the BMC reported when it was set, in the form that [`identity`] returns. Empty:
    /// it reports none.
    pub identity: String,
    /// An administrator has confirmed that the BMC belongs to this node, although their identities differ.
    pub trusted: bool,
    /// With Redfish: the SHA-256 hash of the public key in the BMC's certificate, in base64. No other server gets the password.
    pub tls_key: String,
    /// With Redfish: the path of the node's system. Empty: it is searched at each call.
    pub system: String,
    /// 0: the default of the protocol.
    pub answer_timeout_seconds: u32,
    /// 0: the default.
    pub power_timeout_seconds: u32,
}

/// What a user wants a node's BMC to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PowerOrder {
    On,
    Off,
    /// Off, and on again.
    Cycle,
}

/// The arguments of a task that changes a node's power.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PowerChange {
    pub order: PowerOrder,
    /// VMs on the node may lose their power.
    pub force: bool,
    /// The boot of the host that the user wants to end. A later one is never powered off.
    pub boot_id: String,
    /// The rule by which the task has failed. Empty: it has not.
    pub failed_rule: String,
}

impl PowerChange {
    /// Whether the task cuts the power at this stage.
    pub fn cuts_power(&self, stage: u32) -> bool {
        self.order != PowerOrder::On && stage == 0
    }

    /// Whether the node's host has booted since the request.
    pub fn has_booted_again(&self, node: &Node) -> bool {
        self.boot_id != node.status.facts.boot_id
    }
}

/// The program that talks to a BMC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum BmcAdapter {
    /// The built-in client, or ipmitool for BMCs that the built-in client can't talk to.
    #[default]
    Auto,
    /// The built-in client: RMCP+ with cipher suite 3, and IPMI 1.5.
    Native,
    /// The program ipmitool. It also supports cipher suite 17.
    Ipmitool,
    /// HTTPS instead of IPMI.
    Redfish,
}

/// An encrypted password that only coordinators can decrypt. It is never printed.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Sealed(pub Vec<u8>);

impl fmt::Debug for Sealed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}

/// Whether a BMC belongs to its node, judged by the identities that both report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wiring {
    /// Both report the same identity.
    Verified,
    /// One of them reports none or one that other hosts have too, or an administrator has confirmed that the BMC is this node's.
    NotVerified,
    /// They report different identities.
    Wrong,
}

impl Bmc {
    pub fn is_redfish(&self) -> bool {
        self.adapter == BmcAdapter::Redfish
    }

    /// How long the BMC may take for one answer.
    pub fn answer_timeout(&self) -> Duration {
        let default = if self.is_redfish() { REDFISH_ANSWER_SECONDS } else { IPMI_ANSWER_SECONDS };
        seconds_or(self.answer_timeout_seconds, default)
    }

    /// How long the power may take to change after an order.
    pub fn power_timeout(&self) -> Duration {
        seconds_or(self.power_timeout_seconds, POWER_SECONDS)
    }

    /// `found`: the identity that the BMC reports now, or reported when it was set.
    pub fn wiring(&self, found: &str, system_uuid: &str) -> Wiring {
        match wiring(found, system_uuid) {
            Wiring::Verified if is_placeholder(found) => Wiring::NotVerified,
            Wiring::Wrong if self.trusted => Wiring::NotVerified,
            wiring => wiring,
        }
    }
}

fn seconds_or(seconds: u32, default: u32) -> Duration {
    Duration::from_secs(u64::from(if seconds == 0 { default } else { seconds }))
}

/// The UUIDs that firmware has until its manufacturer sets one.
const PLACEHOLDERS: [u128; 2] =
    [0x03000200_0400_0500_0006_000700080009, 0x12345678_1234_5678_90ab_cddeefaabbcc];

pub(crate) fn is_placeholder(uuid: &str) -> bool {
    bytes(uuid).is_some_and(|told| PLACEHOLDERS.iter().any(|known| is_same(told, known.to_be_bytes())))
}

/// Compares a BMC's GUID with a host's UUID.
pub fn wiring(identity: &str, system_uuid: &str) -> Wiring {
    let Some(told) = bytes(identity) else { return Wiring::NotVerified };
    let Some(uuid) = bytes(system_uuid) else { return Wiring::NotVerified };
    if is_same(told, uuid) { Wiring::Verified } else { Wiring::Wrong }
}

/// Manufacturers send the bytes of the GUID in three orders: as the UUID is written (RFC 4122), as SMBIOS stores it (the
/// first three parts reversed), or as IPMI's text has it (all reversed). Any of them matches.
fn is_same(told: [u8; 16], uuid: [u8; 16]) -> bool {
    let mut smbios = uuid;
    smbios[..4].reverse();
    smbios[4..6].reverse();
    smbios[6..8].reverse();
    let mut reversed = uuid;
    reversed.reverse();
    [uuid, smbios, reversed].contains(&told)
}

/// Formats a GUID in the order in which the BMC sends its bytes. Returns an empty string for the values all
/// 00 and all FF, which identify nothing.
pub fn identity(guid: [u8; 16]) -> String {
    if is_blank(guid) {
        return String::new();
    }
    let hex: String = guid.iter().map(|byte| format!("{byte:02x}")).collect();
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}

fn is_blank(guid: [u8; 16]) -> bool {
    guid == [0; 16] || guid == [0xff; 16]
}

/// The 16 bytes of a UUID, with or without dashes. None: the text is not a UUID, or the UUID identifies
/// nothing.
fn bytes(text: &str) -> Option<[u8; 16]> {
    let mut bits = 0u128;
    let mut digits = 0;
    for byte in text.bytes().filter(|byte| *byte != b'-') {
        bits = bits << 4 | u128::from(char::from(byte).to_digit(16)?);
        digits += 1;
    }
    let bytes = bits.to_be_bytes();
    (digits == 32 && !is_blank(bytes)).then_some(bytes)
}

/// Normalizes `host[:port]` to one notation that always has a port. Otherwise, two notations of the same
/// address could pass for two BMCs. An IPv6 address with a port needs brackets. The text of an error
/// continues a sentence that begins with "the address".
pub fn address(text: &str) -> Result<String, &'static str> {
    with_port(text, PORT_DEFAULT)
}

/// Whether a user's text is the address of a BMC that speaks Redfish.
pub fn is_url(text: &str) -> bool {
    text.get(..REDFISH.len()).is_some_and(|scheme| scheme.eq_ignore_ascii_case(REDFISH))
}

/// Like [`address`], for Redfish. The scheme may be missing, and the path of the service's root or of a system may follow.
pub fn url(text: &str) -> Result<String, &'static str> {
    let rest = if is_url(text) { &text[REDFISH.len()..] } else { text }.trim_end_matches('/');
    if rest.contains("://") {
        return Err("must begin with https://");
    }
    let rest = rest.strip_suffix(system_path(rest).unwrap_or("/redfish/v1")).unwrap_or(rest);
    Ok(format!("{REDFISH}{}", with_port(rest, REDFISH_PORT)?))
}

/// The path of the system, if a user's Redfish address names one.
pub fn system_path(text: &str) -> Option<&str> {
    let text = text.trim_end_matches('/');
    let path = &text[text.find(SYSTEMS)?..];
    let id = &path[SYSTEMS.len()..];
    let is_plain = id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~:".contains(&byte));
    (is_plain && !id.starts_with('.') && path.len() <= REDFISH_BYTES_MAX).then_some(path)
}

fn with_port(text: &str, default: u16) -> Result<String, &'static str> {
    let (host, port) = match text.strip_prefix('[') {
        Some(rest) => match rest.split_once(']').ok_or("has a bracket that is not closed")? {
            (host, "") => (host, None),
            (host, port) => (host, Some(port.strip_prefix(':').ok_or("has other text after its bracket")?)),
        },
        None if text.parse::<Ipv6Addr>().is_ok() => (text, None),
        None => text.split_once(':').map_or((text, None), |(host, port)| (host, Some(port))),
    };
    let bracketed = text.starts_with('[');
    let port = match port.map(str::parse::<u16>) {
        None => default,
        Some(Ok(port)) if port > 0 => port,
        Some(_) => return Err("has an invalid port: it must be 1 to 65535"),
    };
    if let Ok(address) = host.parse::<Ipv6Addr>() {
        return Ok(format!("[{address}]:{port}"));
    }
    if bracketed {
        return Err("has brackets around something that is not an IPv6 address");
    }
    if let Ok(address) = host.parse::<Ipv4Addr>() {
        return Ok(format!("{address}:{port}"));
    }
    let label = |label: &str| {
        !label.is_empty()
            && label.len() <= 63
            && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    // "10.0.0" and "10.0.0.300" are mistyped addresses, not host names.
    let numeric = host.rsplit('.').next().is_some_and(|last| last.bytes().all(|b| b.is_ascii_digit()));
    if host.len() > HOST_BYTES_MAX || numeric || !host.split('.').all(label) {
        return Err("must be an IPv4 or IPv6 address or a host's name, and may have a port: 10.0.0.21:623");
    }
    Ok(format!("{}:{port}", host.to_ascii_lowercase()))
}

/// Splits an address that [`address`] has returned into host and port.
pub fn host_and_port(address: &str) -> (&str, u16) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    (host.trim_start_matches('[').trim_end_matches(']'), port.parse().unwrap_or(PORT_DEFAULT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_one_spelling() {
        for (text, canonical) in [
            ("10.0.0.21", "10.0.0.21:623"),
            ("10.0.0.21:6230", "10.0.0.21:6230"),
            ("BMC-1.Lab.example", "bmc-1.lab.example:623"),
            ("bmc1:623", "bmc1:623"),
            ("fd00::21", "[fd00::21]:623"),
            ("[fd00:0::21]:624", "[fd00::21]:624"),
            ("[fd00::21]", "[fd00::21]:623"),
        ] {
            assert_eq!(address(text).as_deref(), Ok(canonical), "{text}");
            assert_eq!(address(canonical).as_deref(), Ok(canonical), "again");
            let (host, port) = host_and_port(canonical);
            assert!(
                canonical.starts_with(['[', host.chars().next().unwrap()])
                    && canonical.ends_with(&port.to_string())
            );
            assert!(!host.contains(['[', ']']), "{host}");
        }
        for bad in [
            "",
            ":623",
            "10.0.0",
            "10.0.0.300",
            "10.0.0.1:",
            "10.0.0.1:0",
            "10.0.0.1:65536",
            "10.0.0.1:a",
            "a b",
            "-a",
            "a..b",
            "[10.0.0.1]:623",
            "[fd00::1",
            "[fd00::1]x",
            "bmc_1",
            "http://bmc",
            "a:1:2",
            "ä",
        ] {
            assert!(address(bad).is_err(), "{bad:?} is no address");
        }
    }

    #[test]
    fn a_url_has_one_spelling() {
        for text in ["bmc1", "HTTPS://BMC1/", "https://bmc1:443/redfish/v1/"] {
            assert_eq!(url(text).as_deref(), Ok("https://bmc1:443"), "{text}");
        }
        assert_eq!(url("https://[fd00::21]:8443").as_deref(), Ok("https://[fd00::21]:8443"));
        for bad in [
            "http://bmc1",
            "https://",
            "https://root@bmc1",
            "https://bmc1/other",
            "https://bmc1\n",
            "httpsä://b",
        ] {
            assert!(url(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn a_url_may_name_a_system() {
        let text = "https://bmc1/redfish/v1/Systems/System.Embedded.1/";
        assert_eq!(url(text).as_deref(), Ok("https://bmc1:443"));
        assert_eq!(system_path(text), Some("/redfish/v1/Systems/System.Embedded.1"));
        for id in ["", "..", "1/Bios", "1?a", "a b", "ä", &"1".repeat(255)] {
            let text = format!("https://bmc1/redfish/v1/Systems/{id}");
            assert!(system_path(&text).is_none() && url(&text).is_err(), "{id}");
        }
    }

    #[test]
    fn a_guid_in_any_makers_order_is_the_host() {
        let uuid = "00112233-4455-6677-8899-aabbccddeeff";
        for told in [
            uuid,
            "00112233445566778899AABBCCDDEEFF",
            "33221100-5544-7766-8899-aabbccddeeff",
            "ffeeddcc-bbaa-9988-7766-554433221100",
        ] {
            assert_eq!(wiring(told, uuid), Wiring::Verified, "{told}");
        }
        assert_eq!(wiring("00112233-4455-6677-8899-aabbccddeefe", uuid), Wiring::Wrong);
        assert_eq!(wiring("33221100-4455-6677-8899-aabbccddeeff", uuid), Wiring::Wrong);
    }

    #[test]
    fn what_says_nothing_verifies_nothing() {
        let uuid = "00112233-4455-6677-8899-aabbccddeeff";
        for nothing in ["", "Not Settable", "0", &"0".repeat(32), &"f".repeat(32), &"é".repeat(16)] {
            assert_eq!(wiring(nothing, uuid), Wiring::NotVerified, "{nothing}");
            assert_eq!(wiring(uuid, nothing), Wiring::NotVerified, "{nothing}");
        }
        assert_eq!(identity([0; 16]), "");
        assert_eq!(identity([0xff; 16]), "");
        assert_eq!(identity(*b"0123456789abcdef"), "30313233-3435-3637-3839-616263646566");
    }

    #[test]
    fn a_sealed_password_is_not_shown() {
        assert_eq!(format!("{:?}", Sealed(b"hunter2".to_vec())), "…");
    }
}
