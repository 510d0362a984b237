//! Finds firewalls between the hosts, before a cluster waits for what they drop.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use futures::future::join_all;
use ipnet::IpNet;
use pvc_model::written::listed;
use pvc_proto::v1::{Node, NodeRole, Reachability};

use super::findings::Findings;
use super::host::Host;
use super::ssh::Input;
use crate::failure::Failure;
use crate::show::words::name;

/// pvcd, libvirt, and the last of QEMU's. A migration may be waiting for its connection at the first one.
const PORTS: [u16; 3] = [pvc_client::PORT, 16514, 49215];
const BGP_PORT: u16 = 179;
const MONITOR_PORT: u16 = 3300;
const FIRST_OSD_PORT: u16 = 6800;
/// Each probe holds two open files.
const NODES_MAX: usize = 32;

/// What the hosts need of a network.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Needs {
    pub subnet: IpNet,
    /// So many of the first hosts.
    pub coordinators: usize,
    pub has_ceph: bool,
}

/// The way from one host to another.
#[derive(Clone, Copy)]
struct Route {
    from_coordinator: bool,
    to_coordinator: bool,
    has_ceph: bool,
}

impl Route {
    fn ports(self) -> impl Iterator<Item = u16> {
        let further = [
            (BGP_PORT, self.from_coordinator || self.to_coordinator),
            (MONITOR_PORT, self.has_ceph && self.to_coordinator),
            (FIRST_OSD_PORT, self.has_ceph),
        ];
        PORTS.into_iter().chain(further.into_iter().filter_map(|(port, is_needed)| is_needed.then_some(port)))
    }
}

/// Those of the targets that a firewall hides from the host.
async fn blocked_for(host: &Host, targets: &[SocketAddr]) -> Result<Vec<SocketAddr>, Failure> {
    if !host.survey.can_inspect() {
        return Ok(Vec::new());
    }
    let targets: Vec<String> = targets.iter().map(SocketAddr::to_string).collect();
    let words: Vec<&str> =
        ["pvc-bootstrap", "blocked"].into_iter().chain(targets.iter().map(String::as_str)).collect();
    let printed = host.ssh.run(&words, Input::None).await?;
    Ok(printed.lines().filter_map(|line| line.parse().ok()).collect())
}

/// Each host probes all others.
pub async fn check(findings: &mut Findings, hosts: &[Host], needs: Needs) {
    let subnet = needs.subnet;
    let address = |host: &Host| host.survey.address_in(subnet).map(|own| own.address);
    let probe = async |(from, host): (usize, &Host)| {
        let mut targets = Vec::new();
        for (to, other) in hosts.iter().enumerate().filter(|(to, _)| *to != from) {
            let route = Route {
                from_coordinator: from < needs.coordinators,
                to_coordinator: to < needs.coordinators,
                has_ceph: needs.has_ceph,
            };
            targets.extend(route.ports().filter_map(|port| Some(SocketAddr::new(address(other)?, port))));
        }
        blocked_for(host, &targets).await
    };
    let mut blocked: BTreeMap<IpAddr, Blocked<'_>> = BTreeMap::new();
    for (host, found) in hosts.iter().zip(join_all(hosts.iter().enumerate().map(probe)).await) {
        for target in findings.take(found).unwrap_or_default() {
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

/// What a further host needs of the cluster's nodes.
#[derive(Clone, Copy)]
pub struct Joining {
    pub is_coordinator: bool,
    /// In the cluster network.
    pub has_ceph: bool,
}

/// One port of a node.
struct Target<'n> {
    node: &'n str,
    address: SocketAddr,
}

impl Joining {
    /// Coordinators come first.
    fn targets(self, nodes: &[Node]) -> Vec<Target<'_>> {
        let is_coordinator =
            |node: &Node| node.spec.as_ref().is_some_and(|spec| spec.role() == NodeRole::Coordinator);
        let mut nodes: Vec<&Node> = nodes.iter().collect();
        nodes.sort_by_key(|node| !is_coordinator(node));
        let mut targets = Vec::new();
        for node in nodes.into_iter().take(NODES_MAX) {
            let status =
                node.status.as_ref().filter(|status| status.reachability() == Reachability::Reachable);
            let Some(own) = status.and_then(|status| status.address.parse::<SocketAddr>().ok()) else {
                continue;
            };
            let route = Route {
                from_coordinator: self.is_coordinator,
                to_coordinator: is_coordinator(node),
                has_ceph: self.has_ceph,
            };
            let node = name(node.meta.as_ref());
            targets
                .extend(route.ports().map(|port| Target { node, address: SocketAddr::new(own.ip(), port) }));
        }
        targets
    }

    /// Only the host probes: this machine may have no ssh to the nodes.
    pub async fn check(self, findings: &mut Findings, host: &Host, nodes: &[Node]) {
        let targets = self.targets(nodes);
        let addresses: Vec<SocketAddr> = targets.iter().map(|target| target.address).collect();
        let blocked = findings.take(blocked_for(host, &addresses).await).unwrap_or_default();
        let mut by_node: BTreeMap<&str, BTreeSet<u16>> = BTreeMap::new();
        for target in targets.iter().filter(|target| blocked.contains(&target.address)) {
            by_node.entry(target.node).or_default().insert(target.address.port());
        }
        for (node, ports) in &by_node {
            let problem = format!("a firewall drops TCP {} from {}", listed(ports), host.name());
            findings.add(node, problem, "let the new host in, with ufw: `ufw allow from ADDRESS`");
        }
    }
}

#[cfg(test)]
mod tests {
    use pvc_proto::v1::{NodeSpec, NodeStatus};

    use super::*;

    #[test]
    fn a_further_host_probes_the_nodes_that_answer() {
        let node = |number: u8, role: NodeRole, reachability: Reachability| Node {
            spec: Some(NodeSpec { role: role.into(), ..NodeSpec::default() }),
            status: Some(NodeStatus {
                address: format!("10.0.0.{number}:7741"),
                reachability: reachability.into(),
                ..NodeStatus::default()
            }),
            ..Node::default()
        };
        let nodes = [
            node(4, NodeRole::Hypervisor, Reachability::Reachable),
            node(1, NodeRole::Coordinator, Reachability::Reachable),
            node(2, NodeRole::Coordinator, Reachability::Unreachable),
        ];
        let targets = Joining { is_coordinator: false, has_ceph: true }.targets(&nodes);
        let ports = |address: &str| -> Vec<u16> {
            let own = targets.iter().filter(|target| target.address.ip().to_string() == address);
            own.map(|target| target.address.port()).collect()
        };
        assert_eq!(ports("10.0.0.1"), [7741, 16514, 49215, 179, 3300, 6800]);
        assert_eq!(ports("10.0.0.4"), [7741, 16514, 49215, 6800]);
        assert!(ports("10.0.0.2").is_empty());
    }
}
