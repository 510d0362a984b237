//! Compares the verdicts of `CheckConnectivity` with real packets: from each machine of the lab to each address, for
//! each service.

use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use pvc_model::network::connectivity::{Host, Service, Topology, Verdict};
use pvc_model::network::host::HostPlan;
use pvc_model::network::translation::Translation;
use pvc_model::node::NodeRole;
use pvc_process::Cmd;

use crate::lab::{NEVER, Ns, SOON};
use crate::plans::{address, forward, mac, managed, name, outside_address, rule, site};
use crate::routing::Lab;

const API: u16 = 7741;
const SERVICES: [Service; 8] = [
    Service::Ping,
    Service::Tcp(53),
    Service::Tcp(80),
    Service::Tcp(443),
    Service::Tcp(API),
    Service::Udp(53),
    Service::Udp(123),
    Service::Udp(443),
];
/// The upstream address of the coordinator that is not the primary.
const OTHER_UPSTREAM: &str = "192.0.2.4";
const FLOATING: &str = "192.0.2.9";
const EXTERNAL_IP: &str = "192.0.2.50";
const FORWARDED: &str = "192.0.2.60";

/// Lets a machine answer all services at these addresses, so that only the firewall can block them.
fn serve(machine: &Ns, addresses: &[&str]) {
    for text in addresses {
        for service in SERVICES {
            let at = |port| SocketAddr::new(address(text), port).to_string();
            match service {
                Service::Tcp(port) => machine.listen(&at(port)),
                Service::Udp(port) => machine.echo(&at(port)),
                Service::Ping | Service::Sctp(_) => {}
            }
        }
    }
}

/// Sends from the namespace of the calling thread.
fn is_answered(to: IpAddr, service: Service, timeout: Duration) -> bool {
    match service {
        Service::Ping => {
            let seconds = timeout.as_secs_f32().to_string();
            let ping = Cmd::new("ping").args(["-n", "-c", "1", "-W", &seconds, &to.to_string()]);
            ping.run_blocking(SOON * 2).is_ok()
        }
        Service::Tcp(port) => TcpStream::connect_timeout(&(to, port).into(), timeout).is_ok(),
        Service::Udp(port) => {
            let socket =
                UdpSocket::bind(if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).expect("a socket");
            socket.set_read_timeout(Some(timeout)).expect("a timeout");
            socket.connect((to, port)).is_ok()
                && socket.send(b"?").is_ok()
                && socket.recv(&mut [0; 8]).is_ok()
        }
        Service::Sctp(_) => unreachable!("the lab has no SCTP"),
    }
}

/// The lab's host is the primary, and has the other addresses of the lab.
fn topology(plan: &HostPlan) -> Topology {
    let host = |role, ip: IpAddr| {
        let is_primary = ip == site().address;
        let others = match role {
            _ if is_primary => &["192.0.2.1", "2001:db8:f::1"][..],
            NodeRole::Coordinator => &[OTHER_UPSTREAM],
            NodeRole::Hypervisor => &[],
        };
        let other_addresses: Vec<_> = others.iter().map(|text| address(text)).collect();
        Host {
            role,
            is_primary,
            api: (ip, API).into(),
            closed_addresses: other_addresses.clone(),
            other_addresses,
        }
    };
    let coordinators = plan.coordinators.iter().map(|(_, ip)| host(NodeRole::Coordinator, *ip));
    let hypervisors = plan.hypervisors.iter().map(|(_, ip)| host(NodeRole::Hypervisor, *ip));
    Topology {
        networks: plan.networks.clone(),
        floating: plan.floating,
        hosts: coordinators.chain(hypervisors).collect(),
    }
}

/// Applies the plan, and tries every connection whose verdict is known.
fn compare(mut plan: HostPlan) {
    let Some(lab) = Lab::new() else { return };
    plan.floating = Some(address(FLOATING));
    plan.api = plan.coordinators.iter().map(|(_, ip)| (*ip, API).into()).collect();
    plan.hypervisors = vec![(name("hv3"), address("192.0.2.3"))];
    let neighbour = lab.host.guest("vmbr1001", mac(3));
    neighbour.ip(&["addr add 10.1.0.8/24 dev eth0", "route add default via 10.1.0.1"]);
    lab.outside.ip(&["addr add 192.0.2.3/24 dev eth0"]);

    let mut of_host =
        vec!["10.1.0.1", "10.2.0.1", "2001:db8:1::1", "10.255.0.1", "192.0.2.1", "2001:db8:f::1", FLOATING];
    let is_translated = |managed: &pvc_model::network::Managed| managed.translation.held().next().is_some();
    if plan.networks.iter().filter_map(|network| network.managed()).any(is_translated) {
        of_host.extend([EXTERNAL_IP, FORWARDED]);
    }
    for text in of_host.iter().skip_while(|text| **text != FLOATING) {
        lab.host.ip(&[&format!("addr add {text}/32 dev upstream0")]);
    }
    let senders: [(&Ns, &[&str]); 4] = [
        (&lab.first, &["10.1.0.7", "2001:db8:1::7"]),
        (&neighbour, &["10.1.0.8"]),
        (&lab.second, &["10.2.0.7"]),
        (&lab.outside, &["192.0.2.2", "2001:db8:f::2"]),
    ];
    let hosts: [(&Ns, &[&str]); 3] = [
        (&lab.host, &of_host),
        (&lab.other, &["10.255.0.2"]),
        (&lab.outside, &["192.0.2.3", OTHER_UPSTREAM]),
    ];
    lab.outside.ip(&[&format!("addr add {OTHER_UPSTREAM}/32 dev lo")]);
    plan.host_addresses.closed.insert(address(OTHER_UPSTREAM));
    let mut destinations = Vec::new();
    for (machine, addresses) in senders.iter().chain(&hosts) {
        serve(machine, addresses);
        destinations.extend(addresses.iter().map(|text| address(text)));
    }
    lab.host.firewall(site()).reconcile(&plan);
    lab.other.firewall(site()).reconcile(&plan);

    let topology = topology(&plan);
    let (mut verdicts, mut differences) = (Vec::new(), Vec::new());
    for (machine, sources) in senders {
        for source in sources.iter().map(|text| address(text)) {
            let reachable =
                destinations.iter().filter(|to| to.is_ipv4() == source.is_ipv4() && **to != source);
            let cases: Vec<_> = reachable
                .flat_map(|to| SERVICES.map(|service| (*to, service, topology.trace(source, *to, service))))
                .filter(|(.., steps)| Verdict::of(steps) != Verdict::Unknown)
                .collect();
            verdicts.extend(cases.iter().map(|(.., steps)| Verdict::of(steps)));
            // New threads inherit the namespace. They wait for their timeouts at the same time.
            differences.extend(machine.run(move || {
                let probe = |(to, service, steps): (IpAddr, Service, Vec<_>)| {
                    std::thread::spawn(move || {
                        let is_allowed = Verdict::of(&steps) == Verdict::Allowed;
                        let is_answered = is_answered(to, service, if is_allowed { SOON } else { NEVER });
                        (is_answered != is_allowed)
                            .then(|| format!("{source} to {to}, {service:?}: {steps:?}"))
                    })
                };
                let probes: Vec<_> = cases.into_iter().map(probe).collect();
                probes.into_iter().filter_map(|probe| probe.join().expect("no panic")).collect::<Vec<_>>()
            }));
        }
    }
    assert!(differences.is_empty(), "packets contradict these verdicts:\n{}", differences.join("\n"));
    for verdict in [Verdict::Allowed, Verdict::Blocked] {
        let count = verdicts.iter().filter(|one| **one == verdict).count();
        assert!(count >= 50, "only {count} connections were {verdict:?}");
    }
}

fn plan(first: &[&str], second: &[&str]) -> HostPlan {
    let rules = |texts: &[&str]| texts.iter().map(|text| rule(text)).collect::<Vec<_>>();
    Lab::plan(&rules(first), &rules(second))
}

fn translation(nat: bool) -> Translation {
    Translation {
        nat,
        forwards: vec![
            forward("tcp -:443 to 10.1.0.7:80"),
            forward(&format!("udp {FORWARDED}:443 to 10.1.0.8:53")),
            forward(&format!("tcp {FORWARDED}:80 to 10.1.0.8:443")),
        ],
        addresses: vec![outside_address(EXTERNAL_IP, "10.1.0.7")],
    }
}

#[test]
fn firewall_rules_and_gateways() {
    let first = [
        "in 1 tcp 50-90 from 10.2.0.0/24 accept",
        "in 2 icmpv6 drop",
        "in 3 any from 10.2.0.7/32 to 10.1.0.8/32 reject",
        "in 4 tcp 80,443 drop",
        "out 1 udp 53 to 2001:db8:f::/64 drop",
        "out 2 icmp to 0.0.0.0/0 reject",
    ];
    let mut plan = plan(&first, &["in 2 any drop", "in 1 udp 100-500 accept", "out 1 tcp 53 reject"]);
    managed(Arc::make_mut(&mut plan.networks[0])).ntp_servers.push(address("10.1.0.1"));
    compare(plan);
}

#[test]
fn nat_port_forwards_and_external_ips() {
    let mut plan = plan(&["in 1 tcp 443 drop", "out 1 udp 53 drop"], &["out 1 tcp 80 to 10.1.0.7/32 drop"]);
    managed(Arc::make_mut(&mut plan.networks[0])).translation = translation(true);
    compare(plan);
}

#[test]
fn a_management_network() {
    for outbound in [&[][..], &["out 1 tcp 7741 drop"]] {
        let mut plan = plan(outbound, &[]);
        let first = managed(Arc::make_mut(&mut plan.networks[0]));
        (first.management, first.translation) = (true, translation(false));
        compare(plan);
    }
}
