//! Generates the FRRouting configuration of a host. It depends on the cluster's members, the upstream routers and the
//! subnets. Which host has the gateways does not matter, so a hand-over need not wait for changed route maps.
//!
//! ```text
//!              eBGP, BFD: announces client subnets; accepts all routes but those to internal networks
//!   routers ◀──────────────▶ coordinators ◀──── iBGP, EVPN, BFD: full mesh ────▶ coordinators
//!                                  ▲ route reflectors
//!                                  └── iBGP, EVPN, BFD ──▶ hypervisors
//! ```
//! The host with a subnet's gateway announces the subnet, because it is directly connected. The other coordinators
//! learn it from there, announce it too with a worse metric, and forward the packets that they get. The text has the
//! same format as `show running-config`, so that a comparison finds only real differences.

use std::fmt::Write;
use std::net::IpAddr;

use ipnet::IpNet;
use pvc_model::Name;
use pvc_model::network::fabric::Peer;
use pvc_model::network::host::{GatewayRole, HostPlan};

use super::bfd::Watching;
use crate::Site;

/// The first line of a file that PVC has written.
pub(super) const MARK: &str =
    "! Written by pvcd; it is written anew when it differs. Settings of your own belong in ";

/// The name of the BFD profile of all neighbours.
pub(super) const BFD_PROFILE: &str = "pvc";
/// Milliseconds between two BFD packets. After three missing packets the link counts as dead.
const BFD_INTERVAL: u32 = 250;
/// The maximum number of paths to one destination that are used at the same time.
const WAYS_MAX: u32 = 8;
/// The BGP community of routes that were learned from another coordinator. It is removed before they are announced
/// outside the cluster.
const PASSED_ON: &str = "65500:2";
/// The metrics (MED) for external routers: of a subnet whose gateway is on this host, of one whose gateway is on
/// another host, and of one whose gateway is on this host while it is cut off.
const METRIC_HERE: u32 = 0;
const METRIC_PASSED_ON: u32 = 100;
const METRIC_CUT_OFF: u32 = 200;
/// The local preference of the route to a gateway on this host, for the other coordinators. The default is 100.
const PREFERENCE_HERE: u32 = 200;
const PREFERENCE_CUT_OFF: u32 = 50;
/// The first sequence number for networks in lists. Each network has a fixed number, so that no entry moves when
/// another one is removed. Lower numbers are used for PVC's general entries.
const SEQUENCE_FIRST: u32 = 100;

/// The device that has this host's address in the cluster network.
#[derive(Clone, Copy)]
pub(super) struct ClusterLink {
    pub(super) subnet: IpNet,
    /// Whether it has any IPv6 address. A link-local one is enough.
    pub(super) has_ipv6: bool,
}

/// `watching`: if `bfd` depends on the sessions, it is not part of this text.
pub(super) fn render(site: &Site, plan: &HostPlan, link: ClusterLink, watching: Watching) -> String {
    let mut text = format!("{MARK}{}\nfrr defaults traditional\n!\n", site.frr_snippets_dir.display());
    // Delay the evaluation of changed route maps by up to one second, so that fewer intermediate states are announced.
    line(&mut text, "bgp route-map delay-timer 1");
    if plan.gateway_role.is_coordinator() {
        lists(&mut text, plan, link.subnet);
        maps(&mut text, plan.gateway_role);
    }
    router(&mut text, site, plan, link, watching);
    let _ = write!(
        text,
        "!\nbfd\n profile {BFD_PROFILE}\n  transmit-interval {BFD_INTERVAL}\n  receive-interval {BFD_INTERVAL}\n exit\n !\nexit\n"
    );
    text
}

fn line(text: &mut String, line: &str) {
    text.push_str(line);
    text.push('\n');
}

/// Writes the prefix lists. PVC-CLIENTS: the subnets that coordinators announce to each other. PVC-ANNOUNCED: those that
/// they announce to routers. PVC-INSIDE: networks for which routes from outside are refused.
fn lists(text: &mut String, plan: &HostPlan, cluster: IpNet) {
    for (family, not_outside) in [
        ("ip", ["127.0.0.0/8 le 32", "169.254.0.0/16 le 32", "224.0.0.0/3 le 32"]),
        ("ipv6", ["::1/128", "fe80::/10 le 128", "ff00::/8 le 128"]),
    ] {
        let of_family = |net: &IpNet| matches!(net, IpNet::V4(_)) == (family == "ip");
        let most = if family == "ip" { 32 } else { 128 };
        line(text, "!");
        for network in &plan.networks {
            let Some(managed) = network.managed() else { continue };
            for subnet in managed.subnets().map(|subnet| subnet.subnet).filter(of_family) {
                let sequence = SEQUENCE_FIRST + network.vni.get();
                line(text, &format!("{family} prefix-list PVC-CLIENTS seq {sequence} permit {subnet}"));
                // With source NAT, the outside knows only the addresses of the primary.
                if subnet.addr().is_ipv6() || !managed.translation.nat {
                    line(text, &format!("{family} prefix-list PVC-ANNOUNCED seq {sequence} permit {subnet}"));
                }
                let longer = longer(subnet, most);
                line(
                    text,
                    &format!("{family} prefix-list PVC-INSIDE seq {sequence} permit {subnet}{longer}"),
                );
            }
        }
        // FRRouting treats a missing list as one that permits everything, so the list must always exist.
        for list in ["PVC-CLIENTS", "PVC-ANNOUNCED"] {
            line(text, &format!("{family} prefix-list {list} seq {} deny any", u32::MAX));
        }
        for (sequence, net) in (1..).zip(not_outside) {
            line(text, &format!("{family} prefix-list PVC-INSIDE seq {sequence} permit {net}"));
        }
        if of_family(&cluster) {
            let longer = longer(cluster, most);
            line(text, &format!("{family} prefix-list PVC-INSIDE seq 10 permit {cluster}{longer}"));
        }
    }
    line(text, "!");
    line(text, &format!("bgp community-list standard PVC-PASSED-ON seq 5 permit {PASSED_ON}"));
}

/// The suffix that also matches all smaller networks within this one.
fn longer(net: IpNet, most: u8) -> String {
    if net.prefix_len() < most { format!(" le {most}") } else { String::new() }
}

fn maps(text: &mut String, gateway_role: GatewayRole) {
    let (metric, preference) = match gateway_role {
        GatewayRole::CutOff => (METRIC_CUT_OFF, PREFERENCE_CUT_OFF),
        _ => (METRIC_HERE, PREFERENCE_HERE),
    };
    let clients = ["ip", "ipv6"].map(|family| format!("match {family} address prefix-list PVC-CLIENTS"));
    let inside = ["ip", "ipv6"].map(|family| format!("match {family} address prefix-list PVC-INSIDE"));
    let [v4, v6] = &clients;
    map(text, "PVC-CONNECTED permit 10", &[v4]);
    map(text, "PVC-CONNECTED permit 20", &[v6]);
    map(text, "PVC-FROM-COORDINATOR permit 10", &[&format!("set community {PASSED_ON} additive")]);
    let preference = format!("set local-preference {preference}");
    map(text, "PVC-TO-COORDINATOR permit 10", &[v4, &preference]);
    map(text, "PVC-TO-COORDINATOR permit 20", &[v6, &preference]);
    map(text, "PVC-TO-COORDINATOR permit 30", &[]);
    map(text, "PVC-FROM-UPSTREAM deny 10", &[&inside[0]]);
    map(text, "PVC-FROM-UPSTREAM deny 20", &[&inside[1]]);
    map(text, "PVC-FROM-UPSTREAM permit 30", &[]);
    let [v4, v6] = ["ip", "ipv6"].map(|family| format!("match {family} address prefix-list PVC-ANNOUNCED"));
    let passed_on = format!("set metric {METRIC_PASSED_ON}");
    let taken_off = "set comm-list PVC-PASSED-ON delete";
    for (sequence, clients) in [(10, &v4), (20, &v6)] {
        let name = format!("PVC-TO-UPSTREAM permit {sequence}");
        map(text, &name, &["match community PVC-PASSED-ON", clients, taken_off, &passed_on]);
    }
    let here = format!("set metric {metric}");
    map(text, "PVC-TO-UPSTREAM permit 30", &[&v4, &here]);
    map(text, "PVC-TO-UPSTREAM permit 40", &[&v6, &here]);
}

fn map(text: &mut String, name: &str, lines: &[&str]) {
    let _ = writeln!(text, "!\nroute-map {name}");
    for within in lines {
        line(text, &format!(" {within}"));
    }
    line(text, "exit");
}

fn router(text: &mut String, site: &Site, plan: &HostPlan, link: ClusterLink, watching: Watching) {
    let coordinator = plan.gateway_role.is_coordinator();
    let _ = writeln!(text, "!\nrouter bgp {}", plan.fabric.asn);
    let mut put = |lines: &[String]| lines.iter().for_each(|within| line(text, &format!(" {within}")));
    put(&[
        format!("bgp router-id {}", site.address),
        "no bgp default ipv4-unicast".to_owned(),
        "bgp bestpath as-path multipath-relax".to_owned(),
        "timers bgp 3 9".to_owned(),
    ]);
    put(&group(site, "PVC-COORDINATOR", watching, "timers connect 1"));
    put(&members(site, "PVC-COORDINATOR", &plan.coordinators));
    if coordinator {
        // The hypervisors open the connections, so coordinators don't try to reach a hypervisor that is off.
        put(&group(site, "PVC-HYPERVISOR", watching, "passive"));
        // Each hypervisor is listed by address, instead of a range for the whole cluster network. FRRouting 8.4.4
        // forgets a neighbour from a range if its link fails before BFD monitors it. Also, no other host can pretend to
        // be a hypervisor.
        put(&members(site, "PVC-HYPERVISOR", &plan.hypervisors));
    }
    let upstream: &[Peer] = if coordinator { &plan.fabric.peers } else { &[] };
    upstream.iter().for_each(|peer| put(&peer_lines(peer, watching)));
    if coordinator {
        let routers = || upstream.iter().map(|peer| peer.address);
        unicast(text, "ipv4", true, routers().filter(IpAddr::is_ipv4));
        // FRRouting 10 refuses a whole session, EVPN included, if it has no next hop for the session's IPv6 routes.
        unicast(text, "ipv6", link.has_ipv6, routers().filter(IpAddr::is_ipv6));
    }
    evpn(text, coordinator);
    line(text, "exit");
}

fn group(site: &Site, name: &str, watching: Watching, more: &str) -> Vec<String> {
    let mut lines = vec!["peer-group".to_owned(), "remote-as internal".to_owned()];
    lines.extend(bfd(watching == Watching::Always));
    // The device may have several addresses, such as the cluster's floating address. The others expect the host's own.
    lines.push(format!("update-source {}", site.address));
    lines.extend(["advertisement-interval 0", more].map(str::to_owned));
    lines.into_iter().map(|what| format!("neighbor {name} {what}")).collect()
}

fn bfd(wanted: bool) -> impl Iterator<Item = String> {
    ["bfd".to_owned(), format!("bfd profile {BFD_PROFILE}")].into_iter().filter(move |_| wanted)
}

fn members(site: &Site, group: &str, hosts: &[(Name, IpAddr)]) -> Vec<String> {
    let others = hosts.iter().filter(|(_, address)| *address != site.address);
    others
        .flat_map(|(name, address)| {
            [format!("peer-group {group}"), format!("description {name}")]
                .map(|what| format!("neighbor {address} {what}"))
        })
        .collect()
}

fn peer_lines(peer: &Peer, watching: Watching) -> Vec<String> {
    let mut lines = vec![format!("remote-as {}", peer.asn), format!("description {}", peer.name)];
    lines.extend(bfd(peer.bfd && watching == Watching::Always));
    lines.extend(["advertisement-interval 0", "timers connect 1"].map(str::to_owned));
    lines.into_iter().map(|line| format!("neighbor {} {line}", peer.address)).collect()
}

fn unicast(text: &mut String, family: &str, with_coordinators: bool, upstream: impl Iterator<Item = IpAddr>) {
    let _ = writeln!(text, " !\n address-family {family} unicast");
    let mut put = |within: &str| line(text, &format!("  {within}"));
    put("redistribute connected route-map PVC-CONNECTED");
    if with_coordinators {
        put("neighbor PVC-COORDINATOR activate");
    }
    for what in ["next-hop-self", "route-map PVC-FROM-COORDINATOR in", "route-map PVC-TO-COORDINATOR out"] {
        put(&format!("neighbor PVC-COORDINATOR {what}"));
    }
    for peer in upstream {
        for what in ["activate", "route-map PVC-FROM-UPSTREAM in", "route-map PVC-TO-UPSTREAM out"] {
            put(&format!("neighbor {peer} {what}"));
        }
    }
    put(&format!("maximum-paths {WAYS_MAX}"));
    line(text, " exit-address-family");
}

fn evpn(text: &mut String, coordinator: bool) {
    line(text, " !\n address-family l2vpn evpn\n  neighbor PVC-COORDINATOR activate");
    if coordinator {
        line(text, "  neighbor PVC-HYPERVISOR activate\n  neighbor PVC-HYPERVISOR route-reflector-client");
    }
    line(text, "  advertise-all-vni");
    if coordinator {
        // Otherwise no other host knows where the gateway's MAC address is, and packets to it are flooded.
        line(text, "  advertise-svi-ip");
    }
    line(text, " exit-address-family");
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};
    use std::sync::Arc;

    use pvc_model::network::fabric::Fabric;
    use pvc_model::network::{Managed, Network, NetworkKind, NetworkSpec, Subnet, Vni};
    use pvc_model::{Meta, Name, Timestamp, Uid};

    use super::*;

    fn name(text: &str) -> Name {
        text.parse().expect("a name")
    }

    fn site() -> Site {
        Site {
            node: name("hv1"),
            address: "10.255.0.1".parse().expect("an address"),
            cluster_device: "eth0".to_owned(),
            upstream_device: None,
            storage_device: None,
            bridge_device: None,
            state_dir: PathBuf::new(),
            run_dir: PathBuf::new(),
            frr_dir: PathBuf::new(),
            frr_run_dir: PathBuf::new(),
            frr_snippets_dir: "/etc/pvc/frr.conf.d".into(),
            program: PathBuf::new(),
        }
    }

    fn network(number: u32, subnets: [&str; 2]) -> Arc<Network> {
        let [ipv4, ipv6] = subnets.map(|subnet| {
            Some(Subnet { subnet: subnet.parse().expect("a subnet"), gateway: None, dhcp: None })
        });
        let vni = Vni::new(number).expect("a number");
        let managed = Managed {
            domain: "a.test".to_owned(),
            name_servers: vec![],
            ntp_servers: vec![],
            boot: None,
            ipv4,
            ipv6,
            reservations: vec![],
            acl: Default::default(),
            translation: Default::default(),
            management: false,
        };
        let spec = NetworkSpec { description: name("a"), mtu: None, kind: NetworkKind::Managed(managed) };
        let (uid, never) = (Uid::from_random(1), Timestamp(0));
        let meta = Meta { name: vni.name(), uid, revision: 0, created: never, updated: never };
        Arc::new(Network { meta, vni, spec })
    }

    fn plan(gateway_role: GatewayRole) -> HostPlan {
        let at = |number: u8| IpAddr::from([10, 255, 0, number]);
        let peer = |label: &str, address: &str, bfd| Peer {
            name: name(label),
            address: address.parse().expect("an address"),
            asn: 64_999,
            bfd,
        };
        HostPlan {
            gateway_role,
            fabric: Fabric {
                peers: vec![peer("router1", "10.254.0.254", true), peer("router2", "fd54::254", false)],
                ..Fabric::default()
            },
            coordinators: vec![(name("hv1"), at(1)), (name("hv2"), at(2)), (name("hv3"), at(3))],
            hypervisors: vec![(name("hv4"), at(4))],
            networks: vec![network(1001, ["10.100.0.0/24", "fd00:100::/64"])],
            ..HostPlan::default()
        }
    }

    fn rendered(gateway_role: GatewayRole) -> String {
        rendered_for(gateway_role, Watching::Always)
    }

    fn rendered_for(gateway_role: GatewayRole, watching: Watching) -> String {
        let mut site = site();
        if gateway_role == GatewayRole::Hypervisor {
            site.address = "10.255.0.4".parse().expect("an address");
        }
        render(&site, &plan(gateway_role), link(true), watching)
    }

    fn link(has_ipv6: bool) -> ClusterLink {
        ClusterLink { subnet: "10.255.0.0/24".parse().expect("a network"), has_ipv6 }
    }

    #[test]
    fn without_an_ipv6_address_coordinators_exchange_no_ipv6_routes() {
        let with = "PVC-CONNECTED\n  neighbor PVC-COORDINATOR activate\n";
        let expected = rendered(GatewayRole::Primary);
        let (before, ipv6) = expected.split_once("address-family ipv6").expect("a family");
        let expected = format!("{before}address-family ipv6{}", ipv6.replacen(with, "PVC-CONNECTED\n", 1));
        assert_ne!(expected, rendered(GatewayRole::Primary));
        assert_eq!(render(&site(), &plan(GatewayRole::Primary), link(false), Watching::Always), expected);
    }

    /// `UPDATE_GOLDENS=1` writes the expected files again.
    #[test]
    fn a_configuration_is_as_it_was_looked_over() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/frr/testdata");
        for (gateway_role, file) in
            [(GatewayRole::Primary, "coordinator.conf"), (GatewayRole::Hypervisor, "hypervisor.conf")]
        {
            let (path, text) = (dir.join(file), rendered(gateway_role));
            if std::env::var_os("UPDATE_GOLDENS").is_some() {
                std::fs::write(&path, &text).expect("a file");
            }
            assert_eq!(text, std::fs::read_to_string(&path).expect("a file"), "{file}");
        }
    }

    #[test]
    fn a_hand_over_changes_nothing_and_being_cut_off_only_the_preference() {
        assert_eq!(rendered(GatewayRole::Primary), rendered(GatewayRole::Standby));
        assert_eq!(rendered(GatewayRole::Primary), rendered(GatewayRole::Ready));
        let (before, after) = (rendered(GatewayRole::Primary), rendered(GatewayRole::CutOff));
        let changed: Vec<&str> = after
            .lines()
            .zip(before.lines())
            .filter(|(after, before)| after != before)
            .map(|(after, _)| after)
            .collect();
        let preference = " set local-preference 50";
        assert_eq!(changed, [preference, preference, " set metric 200", " set metric 200"]);
    }

    #[test]
    fn where_bfd_comes_and_goes_no_neighbour_is_configured_with_it() {
        for gateway_role in [GatewayRole::Primary, GatewayRole::Hypervisor] {
            let always = rendered(gateway_role);
            let without: Vec<&str> =
                always.lines().filter(|line| !(line.contains("neighbor") && line.contains(" bfd"))).collect();
            assert!(without.len() < always.lines().count());
            let comes_and_goes = rendered_for(gateway_role, Watching::WhileEstablished);
            assert_eq!(comes_and_goes.lines().collect::<Vec<_>>(), without);
        }
    }

    #[test]
    fn frrouting_understands_it() {
        if !Path::new("/usr/bin/vtysh").exists() {
            pvc_process::skip_test("FRRouting is not installed (scripts/install-deps.sh test)");
            return;
        }
        for gateway_role in [GatewayRole::Primary, GatewayRole::CutOff, GatewayRole::Hypervisor] {
            let dir = tempfile::tempdir().expect("a directory");
            let path = dir.path().join("frr.conf");
            std::fs::write(&path, rendered(gateway_role)).expect("a file");
            let checked = pvc_process::Cmd::new("vtysh").args(["-C", "-f"]).arg(&path);
            checked.run_blocking(std::time::Duration::from_secs(30)).expect("it is understood");
        }
    }
}
