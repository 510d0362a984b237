//! Checks of the services that PVC needs, and of those that have its ports.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use super::{Check, Level};
use crate::daemon_config::PORT;
use crate::found::frr_state;
use crate::found::services::FRR_MARK;
use crate::tool;

const LIMIT: Duration = Duration::from_secs(15);
const UNITS: [&str; 2] = ["libvirtd.service", "libvirtd-tls.socket"];
const FRR_CONFIG: &str = "/etc/frr/frr.conf";
/// How the lines begin that Debian's file has, or that `vtysh` saves without any setting.
const FRR_DEFAULTS: [&str; 12] = [
    "#",
    "!",
    "log ",
    "frr ",
    "hostname ",
    "domainname",
    "service ",
    "no ip forwarding",
    "no ipv6 forwarding",
    "line vty",
    "exit",
    "end",
];

/// A port that PVC needs, and the programs that may have it already.
struct Port {
    number: u16,
    what: &'static str,
    may: &'static [&'static str],
    /// Without it, the host can't join. Otherwise only a part does not work.
    needed: bool,
}

const PORTS: [Port; 3] = [
    Port { number: PORT, what: "pvcd", may: &["pvcd"], needed: true },
    Port { number: 16514, what: "live migration", may: &["libvirtd", "systemd", "virtproxyd"], needed: true },
    // The steps stop Debian's own service of PowerDNS. PVC's dnsmasq listens only on the bridges of client networks.
    Port { number: 53, what: "DNS of client networks", may: &["pdns_server"], needed: false },
];

/// Whether systemd can start libvirtd with a socket for other hosts.
pub async fn libvirt() -> Option<Check> {
    const NAME: &str = "libvirt";
    if !Path::new("/run/systemd/system").exists() {
        return None;
    }
    for unit in UNITS {
        let state = tool::run("systemctl", &["show", "--property=LoadState", "--value", unit], LIMIT).await;
        let state = state.unwrap_or_default();
        match state.trim() {
            "loaded" => {}
            "masked" => {
                let says = format!("{unit} is masked, so it can't start");
                return Some(Check::new(NAME, Level::Error, says).help(format!("`systemctl unmask {unit}`")));
            }
            _ => {
                let says = format!("there is no {unit}");
                let help = "`apt-get install libvirt-daemon-system`";
                return Some(Check::new(NAME, Level::Error, says).help(help));
            }
        }
    }
    let listens = tool::run("systemctl", &["is-active", UNITS[1]], LIMIT).await.is_ok();
    Some(match listens {
        true => Check::ok(NAME, "it listens for other hosts"),
        false => Check::new(NAME, Level::Todo, "its socket for other hosts gets enabled"),
    })
}

/// The Python PVC's daemon would manage the same guests, bridges and firewall, also after the next boot.
pub async fn python_pvc() -> Option<Check> {
    let show = ["show", "--property=ActiveState,UnitFileState", "--value", "pvcnoded.service"];
    let states = tool::run("systemctl", &show, LIMIT).await.ok()?;
    let state = states.lines().find(|state| ["active", "activating", "enabled"].contains(state))?;
    let help =
        "flush the node there, then `systemctl disable --now pvcnoded`; see python-pvc.md in the manual";
    Some(Check::new("Python PVC", Level::Error, format!("its pvcnoded is {state}")).help(help))
}

pub fn frr() -> Check {
    const NAME: &str = "FRRouting";
    match frr_state() {
        None => {
            Check::new(NAME, Level::Warning, "not installed, so client networks do not work on this host")
                .help("`apt-get install frr`, then run this again")
        }
        Some(true) => Check::ok(NAME, "it has BGP and BFD"),
        Some(false) => Check::new(NAME, Level::Todo, "BGP and BFD get enabled in /etc/frr/daemons"),
    }
}

/// pvcd replaces the file. FRRouting keeps the earlier settings until it restarts, so their loss would show only then.
pub fn frr_settings() -> Option<Check> {
    judge_frr_settings(&std::fs::read_to_string(FRR_CONFIG).ok()?)
}

fn judge_frr_settings(config: &str) -> Option<Check> {
    if config.starts_with(FRR_MARK) {
        return None;
    }
    let is_own = |line: &str| !line.is_empty() && !FRR_DEFAULTS.iter().any(|usual| line.starts_with(*usual));
    let number = config.lines().map(str::trim).position(is_own)? + 1;
    let says = format!("PVC replaces {FRR_CONFIG}, which has settings of yours from line {number} on");
    Some(Check::new("FRRouting", Level::Warning, says).help("copy them to /etc/pvc/frr.conf.d/own.conf"))
}

/// Whether another program has a port of PVC.
pub async fn ports(address: Option<IpAddr>) -> Vec<Check> {
    match tool::run("ss", &["-Hlntup"], LIMIT).await {
        Ok(listening) => judge_ports(&listening, address),
        Err(error) => {
            vec![Check::new("ports", Level::Warning, format!("they could not be looked at: {error}"))]
        }
    }
}

fn judge_ports(listening: &str, address: Option<IpAddr>) -> Vec<Check> {
    let mut found = Vec::new();
    for port in PORTS {
        let others: Vec<String> = listening
            .lines()
            .filter(|line| takes(line, port.number, address))
            .filter_map(program)
            .filter(|program| !port.may.contains(&program.as_str()))
            .collect();
        let Some(other) = others.first() else { continue };
        let says = format!("{other} has port {}, which {} needs", port.number, port.what);
        let level = if port.needed { Level::Error } else { Level::Warning };
        found.push(Check::new("ports", level, says).help(format!(
            "stop it, or let it listen on another address; `ss -lntup 'sport = {}'` shows it",
            port.number
        )));
    }
    if found.is_empty() {
        found.push(Check::ok("ports", "no other program has 53, 7741 or 16514"));
    }
    found
}

/// Whether this line of `ss` is a socket with the port, on all addresses or on the host's own.
fn takes(line: &str, port: u16, address: Option<IpAddr>) -> bool {
    let local = line.split_whitespace().nth(4);
    let Some((host, number)) = local.and_then(|local| local.rsplit_once(':')) else { return false };
    let host = host.trim_matches(['[', ']']);
    number == port.to_string()
        && (matches!(host, "*" | "0.0.0.0" | "::")
            || host.parse::<IpAddr>().is_ok_and(|host| Some(host) == address))
}

/// The name in `users:(("NAME",pid=1,fd=2))`. Without root, `ss` does not tell.
fn program(line: &str) -> Option<String> {
    let (_, rest) = line.split_once("((\"")?;
    rest.split('"').next().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    // Output of iproute2 6.1.
    const LISTENING: &str = r#"udp UNCONN 0 0 127.0.0.53%lo:53 0.0.0.0:* users:(("systemd-resolve",pid=1,fd=13))
udp UNCONN 0 0 192.168.122.1:53 0.0.0.0:* users:(("dnsmasq",pid=9,fd=5))
tcp LISTEN 0 4096 *:16514 *:* users:(("libvirtd",pid=2,fd=3),("systemd",pid=1,fd=40))
tcp LISTEN 0 4096 10.0.0.11:7741 0.0.0.0:* users:(("pvcd",pid=2,fd=3))
"#;

    fn found(listening: &str) -> Vec<Check> {
        judge_ports(listening, "10.0.0.11".parse().ok())
    }

    #[test]
    fn only_foreign_programs_in_the_way_are_reported() {
        assert!(found(LISTENING).iter().all(|check| check.level == Level::Ok), "{:?}", found(LISTENING));
        let more = format!(
            "{LISTENING}udp UNCONN 0 0 [::]:53 [::]:* users:((\"named\",pid=7,fd=1))\n\
             tcp LISTEN 0 9 10.0.0.11:7741 0.0.0.0:* users:((\"java\",pid=7,fd=1))\n"
        );
        let found = found(&more);
        let levels: Vec<Level> = found.iter().map(|check| check.level).collect();
        assert_eq!(levels, [Level::Error, Level::Warning]);
        assert!(found[0].says.starts_with("java has port 7741") && found[1].says.starts_with("named"));
    }

    #[test]
    fn own_settings_of_frrouting_are_a_warning() {
        let debian = "# default to using syslog\n\nlog syslog informational\n";
        assert_eq!(judge_frr_settings(debian), None);
        let own = judge_frr_settings(&format!("{debian}ip route 10.77.0.0/24 10.0.0.1\n")).unwrap();
        assert!(own.level == Level::Warning && own.says.ends_with("from line 4 on"), "{own:?}");
        assert_eq!(judge_frr_settings(&format!("{FRR_MARK}\nrouter bgp 65500\n")), None);
    }

    #[test]
    fn a_dnsmasq_on_all_addresses_is_not_pvc_s() {
        let found = found(r#"udp UNCONN 0 0 0.0.0.0:53 0.0.0.0:* users:(("dnsmasq",pid=3309,fd=4))"#);
        assert!(found[0].level == Level::Warning && found[0].says.starts_with("dnsmasq has"), "{found:?}");
    }
}
