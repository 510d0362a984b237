//! Finds firewalls between the hosts, before a cluster waits for what they drop.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use futures::future::join_all;
use ipnet::IpNet;
use pvc_model::written::listed;

use super::findings::Findings;
use super::host::Host;
use super::ssh::Input;

/// pvcd, libvirt, and the first of QEMU's.
const PORTS: [u16; 3] = [pvc_client::PORT, 16514, 49152];
const BGP_PORT: u16 = 179;
const MONITOR_PORT: u16 = 3300;
const FIRST_OSD_PORT: u16 = 6800;

/// What the hosts need of a network.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Needs {
    pub subnet: IpNet,
    /// So many of the first hosts.
    pub coordinators: usize,
    pub has_ceph: bool,
}

impl Needs {
    /// `from` and `to` are positions among the hosts.
    fn ports(self, from: usize, to: usize) -> impl Iterator<Item = u16> {
        let further = [
            (BGP_PORT, from.min(to) < self.coordinators),
            (MONITOR_PORT, self.has_ceph && to < self.coordinators),
            (FIRST_OSD_PORT, self.has_ceph),
        ];
        PORTS.into_iter().chain(further.into_iter().filter_map(|(port, is_needed)| is_needed.then_some(port)))
    }
}

/// Each host probes all others.
pub async fn check(findings: &mut Findings, hosts: &[Host], needs: Needs) {
    let subnet = needs.subnet;
    let address = |host: &Host| host.survey.address_in(subnet).map(|own| own.address);
    let probe = async |(from, host): (usize, &Host)| {
        if !host.survey.can_inspect() {
            return Ok(String::new());
        }
        let mut targets = Vec::new();
        for (to, other) in hosts.iter().enumerate().filter(|(to, _)| *to != from) {
            let target = |port| Some(SocketAddr::new(address(other)?, port).to_string());
            targets.extend(needs.ports(from, to).filter_map(target));
        }
        let words: Vec<&str> =
            ["pvc-bootstrap", "blocked"].into_iter().chain(targets.iter().map(String::as_str)).collect();
        host.ssh.run(&words, Input::None).await
    };
    let mut blocked: BTreeMap<IpAddr, Blocked<'_>> = BTreeMap::new();
    for (host, printed) in hosts.iter().zip(join_all(hosts.iter().enumerate().map(probe)).await) {
        for target in findings
            .take(printed)
            .unwrap_or_default()
            .lines()
            .filter_map(|line| line.parse::<SocketAddr>().ok())
        {
            let entry = blocked.entry(target.ip()).or_default();
            entry.ports.insert(target.port());
            entry.from.insert(host.name());
        }
    }
    for host in hosts {
        let Some(Blocked { ports, from }) = address(host).and_then(|own| blocked.get(&own)) else { continue };
        let problem = format!("a firewall drops TCP {} from {}", listed(ports), listed(from));
        findings.add(
            host.name(),
            problem,
            format!("let the hosts reach each other, with ufw: `ufw allow from {subnet}`"),
        );
    }
}

#[derive(Default)]
struct Blocked<'h> {
    ports: BTreeSet<u16>,
    from: BTreeSet<&'h str>,
}
