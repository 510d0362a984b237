//! What guests' NICs may send. Frames are sent from one NIC, and the tests check whether they arrive at another one on
//! the same bridge.

use std::net::{Ipv4Addr, Ipv6Addr};

use pvc_model::network::host::{GatewayRole, HostPlan};
use pvc_model::network::{Attachment, HostNetwork};
use pvc_model::vm::Mac;

use crate::frames::{ALL_NODES, Frame};
use crate::lab::{Ns, Tap};
use crate::plans::{address, lease, mac, managed, network, plan, port, reservation, site, subnet};

const GUEST: u8 = 1;
const WITNESS: u8 = 2;
const BRIDGE: &str = "vmbr1001";

/// A guest's NIC, and a second one that receives the frames that pass.
struct Lab {
    host: Ns,
    guest: Tap,
    witness: Tap,
}

impl Lab {
    fn new() -> Option<Lab> {
        let host = Ns::new()?;
        host.bridge(BRIDGE);
        let (guest, witness) = (host.tap(BRIDGE, mac(GUEST)), host.tap(BRIDGE, mac(WITNESS)));
        Some(Lab { host, guest, witness })
    }

    fn apply(&self, plan: &HostPlan) {
        self.host.firewall(site()).reconcile(plan);
    }

    fn passes(&self, frame: &Frame) -> bool {
        self.guest.reaches(&self.witness, frame)
    }

    fn from4(&self, source: &str) -> bool {
        self.passes(&Frame::udp4(mac(GUEST), (v4(source), 4000), (Ipv4Addr::BROADCAST, 4000)))
    }

    fn arp(&self, address: &str) -> bool {
        self.passes(&Frame::arp_reply(mac(GUEST), mac(GUEST), v4(address)))
    }

    fn from6(&self, source: &str) -> bool {
        self.passes(&Frame::udp6(mac(GUEST), (v6(source), 4000), (ALL_NODES, 4000)))
    }

    fn advertises(&self, target: &str) -> bool {
        self.passes(&Frame::neighbour_advertisement(mac(GUEST), v6("fe80::1:1"), v6(target)))
    }
}

fn v4(text: &str) -> Ipv4Addr {
    text.parse().expect("an IPv4 address")
}

fn v6(text: &str) -> Ipv6Addr {
    text.parse().expect("an IPv6 address")
}

/// A plan with one guest in a network with these subnets, and with the guest's leases.
fn with_guest(ipv4: Option<(&str, bool)>, ipv6: Option<(&str, bool)>, lent: &[&str]) -> HostPlan {
    let of = |family: Option<(&str, bool)>| family.map(|(text, dhcp)| subnet(text, dhcp));
    let mut plan = plan(GatewayRole::Hypervisor, vec![network(1001, of(ipv4), of(ipv6))]);
    plan.leases = lent.iter().map(|address| lease(1001, Some(mac(GUEST)), address)).collect();
    plan.ports.push(port(1001, mac(GUEST)));
    plan
}

#[test]
fn a_nic_sends_from_its_own_mac_only() {
    let Some(lab) = Lab::new() else { return };
    let stranger = Mac([0x52, 0x54, 0, 0, 9, 9]);
    let frames = [
        Frame::udp4(stranger, (v4("10.1.0.7"), 4000), (Ipv4Addr::BROADCAST, 4000)),
        Frame::announcement(stranger),
        Frame::arp_reply(mac(GUEST), stranger, v4("10.1.0.7")),
        Frame::arp_reply(stranger, mac(GUEST), v4("10.1.0.7")),
    ];
    assert!(frames.iter().all(|frame| lab.passes(frame)), "without the firewall all goes through");
    lab.apply(&with_guest(Some(("10.1.0.0/24", true)), None, &["10.1.0.7"]));
    for frame in &frames {
        assert!(!lab.passes(frame), "{frame:?}");
    }
    // The bridge does not learn the sender of a dropped frame.
    let unheard = Mac([0x52, 0x54, 0, 0, 9, 8]);
    assert!(!lab.passes(&Frame::announcement(unheard)));
    let learnt = lab.host.program("bridge", "fdb show").expect("the bridge tells");
    assert!(learnt.contains(&stranger.to_string()) && !learnt.contains(&unheard.to_string()), "{learnt}");
}

#[test]
fn a_blocked_nic_sends_nothing() {
    let Some(lab) = Lab::new() else { return };
    let wanted = with_guest(Some(("10.1.0.0/24", true)), None, &["10.1.0.7"]);
    let moved = HostPlan { blocked_nics: vec![mac(GUEST)], ..wanted.clone() };
    let removed = HostPlan { ports: Vec::new(), ..moved.clone() };
    let frame = Frame::udp4(mac(GUEST), (v4("10.1.0.7"), 4000), (Ipv4Addr::BROADCAST, 4000));
    for blocked in [moved, removed] {
        lab.apply(&blocked);
        lab.guest.send(&frame);
        // The frame that ends a check is blocked too. This plan lets only that one pass, so any other is from before.
        lab.apply(&with_guest(Some(("10.1.0.0/24", true)), None, &[]));
        assert!(!lab.passes(&frame));
        lab.apply(&wanted);
        assert!(lab.passes(&frame));
    }
}

#[test]
fn with_dhcp_a_guest_has_what_it_was_lent() {
    let Some(lab) = Lab::new() else { return };
    let mut plan = with_guest(Some(("10.1.0.0/24", true)), None, &["10.1.0.7"]);
    plan.leases.push(lease(1001, Some(mac(9)), "10.1.0.8"));
    lab.apply(&plan);
    assert!(lab.from4("10.1.0.7") && lab.arp("10.1.0.7"), "its own");
    for others in ["10.1.0.8", "10.1.0.9", "10.1.0.1", "192.0.2.1"] {
        assert!(!lab.from4(others) && !lab.arp(others), "{others}");
    }
    // What a guest sends to get an address.
    let to_server = (Ipv4Addr::BROADCAST, 67);
    assert!(lab.passes(&Frame::dhcp(mac(GUEST), Ipv4Addr::UNSPECIFIED, mac(GUEST))));
    assert!(lab.passes(&Frame::arp_probe(mac(GUEST), v4("10.1.0.9"))));
    assert!(!lab.passes(&Frame::udp4(mac(GUEST), (Ipv4Addr::UNSPECIFIED, 4000), to_server)));
    // In a network with only an IPv4 subnet, the only IPv6 addresses that are allowed are link-local ones.
    assert!(lab.from6("fe80::1:1") && !lab.from6("2001:db8:1::5"));
    // Frames whose content can't be checked, such as those with a VLAN tag, are not allowed either.
    assert!(!lab.passes(&Frame::ethernet(mac(GUEST), 0x8100, &[0, 1, 8, 0])));
}

#[test]
fn a_guest_sends_dhcp_for_its_own_mac_only() {
    let Some(lab) = Lab::new() else { return };
    lab.apply(&with_guest(Some(("10.1.0.0/24", true)), None, &["10.1.0.7"]));
    for source in [Ipv4Addr::UNSPECIFIED, v4("10.1.0.7")] {
        assert!(lab.passes(&Frame::dhcp(mac(GUEST), source, mac(GUEST))), "{source}");
        assert!(!lab.passes(&Frame::dhcp(mac(GUEST), source, mac(9))), "{source}");
    }
}

#[test]
fn a_new_lease_opens_its_address_and_an_old_one_closes_it() {
    let Some(lab) = Lab::new() else { return };
    let mut host = lab.host.firewall(site());
    let plan = |lent: &[&str]| with_guest(Some(("10.1.0.0/24", true)), None, lent);
    host.reconcile(&plan(&["10.1.0.7"]));
    let said = host.reconcile(&plan(&["10.1.0.7", "10.1.0.8"]));
    assert_eq!(said, ["changed bridge pvc: owned4"]);
    assert!(lab.from4("10.1.0.7") && lab.from4("10.1.0.8"));
    host.reconcile(&plan(&["10.1.0.8"]));
    assert!(!lab.from4("10.1.0.7") && lab.from4("10.1.0.8"));
    // Addresses that are reserved for the NIC, or set for it in the VM.
    let mut more = plan(&[]);
    let mut network = (*more.networks[0]).clone();
    managed(&mut network).reservations.push(reservation(mac(GUEST), "10.1.0.20"));
    more.networks = vec![network.into()];
    more.ports[0].addresses = vec![address("10.1.0.30"), address("10.1.0.1"), address("2001:db8::30")];
    host.reconcile(&more);
    assert!(lab.from4("10.1.0.20") && lab.from4("10.1.0.30") && lab.from6("2001:db8::30"));
    assert!(!lab.from4("10.1.0.1") && !lab.arp("10.1.0.1"), "the gateway is never to be had");
}

#[test]
fn without_dhcp_a_guest_has_what_is_nobody_elses_in_the_subnet() {
    let Some(lab) = Lab::new() else { return };
    let mut plan = with_guest(Some(("10.1.0.0/24", false)), Some(("2001:db8:1::/64", false)), &[]);
    let mut network = (*plan.networks[0]).clone();
    let mut kept = reservation(mac(9), "10.1.0.9");
    kept.ipv6 = Some(v6("2001:db8:1::9"));
    managed(&mut network).reservations.push(kept);
    plan.networks = vec![network.into()];
    lab.apply(&plan);
    assert!(lab.from4("10.1.0.50") && lab.arp("10.1.0.50"));
    for others in ["10.1.0.1", "10.1.0.9", "10.2.0.50"] {
        assert!(!lab.from4(others) && !lab.arp(others), "{others}");
    }
    assert!(lab.from6("2001:db8:1::abcd") && lab.advertises("2001:db8:1::abcd"));
    for others in ["2001:db8:1::1", "2001:db8:1::9", "2001:db8:2::abcd", "fe80::1"] {
        assert!(!lab.from6(others) && !lab.advertises(others), "{others}");
    }
    assert!(lab.passes(&Frame::duplicate_detection(mac(GUEST), v6("2001:db8:1::abcd"))));
}

#[test]
fn with_dhcpv6_a_guest_has_what_it_was_lent() {
    let Some(lab) = Lab::new() else { return };
    let mut plan = with_guest(None, Some(("2001:db8:1::/64", true)), &["2001:db8:1::7"]);
    plan.leases.push(lease(1001, Some(mac(9)), "2001:db8:1::8"));
    lab.apply(&plan);
    assert!(lab.from6("2001:db8:1::7") && lab.advertises("2001:db8:1::7"));
    assert!(lab.from6("fe80::1:1") && lab.advertises("fe80::1:1"));
    for others in ["2001:db8:1::8", "2001:db8:1::9", "2001:db8:1::1", "fe80::1"] {
        assert!(!lab.from6(others) && !lab.advertises(others), "{others}");
    }
    // An address that is leased to a client with an unknown MAC address may be used by any guest.
    plan.leases.push(lease(1001, None, "2001:db8:1::a"));
    lab.apply(&plan);
    assert!(lab.from6("2001:db8:1::a") && lab.advertises("2001:db8:1::a"));
    assert!(!lab.from4("10.1.0.7"), "there is no IPv4 in it");
}

#[test]
fn a_guest_is_no_server_and_no_router() {
    let Some(lab) = Lab::new() else { return };
    let frames = [
        Frame::udp4(mac(GUEST), (v4("10.1.0.7"), 67), (Ipv4Addr::BROADCAST, 68)),
        Frame::udp6(mac(GUEST), (v6("fe80::1:1"), 547), (ALL_NODES, 546)),
        Frame::router_advertisement(mac(GUEST), v6("fe80::1:1")),
    ];
    let mut plan = with_guest(Some(("10.1.0.0/24", true)), Some(("2001:db8:1::/64", false)), &["10.1.0.7"]);
    lab.apply(&plan);
    for frame in &frames {
        assert!(!lab.passes(frame), "{frame:?}");
    }
    // In a network without subnets guests choose their own addresses, but these frames are still blocked.
    let bare = with_guest(None, None, &[]);
    lab.apply(&bare);
    assert!(lab.from4("192.0.2.77") && lab.arp("192.0.2.77") && lab.from6("2001:db8:9::1"));
    assert!(lab.advertises("2001:db8:9::1") && !lab.passes(&frames[0]) && !lab.passes(&frames[2]));
    // A guest that must act as a router needs a NIC without this check.
    plan.ports[0].spoof_check = false;
    lab.apply(&plan);
    assert!(frames.iter().all(|frame| lab.passes(frame)) && lab.from4("10.1.0.1"));
}

#[test]
fn a_guests_own_addresses_allow_no_forbidden_frame() {
    let Some(lab) = Lab::new() else { return };
    let (own_v4, own_v6) = (v4("10.1.0.7"), v6("2001:db8:1::7"));
    let plain_v4 = Frame::udp4(mac(GUEST), (own_v4, 4000), (Ipv4Addr::BROADCAST, 4000));
    let plain_v6 = Frame::udp6(mac(GUEST), (own_v6, 4000), (ALL_NODES, 4000));
    let forbidden = [
        plain_v4.clone().tagged(7),
        plain_v6.clone().tagged(7),
        Frame::udp6(mac(9), (own_v6, 4000), (ALL_NODES, 4000)),
        Frame::udp6(mac(GUEST), (own_v6, 547), (ALL_NODES, 546)),
        Frame::router_advertisement(mac(GUEST), own_v6),
        Frame::neighbour_advertisement(mac(GUEST), own_v6, v6("2001:db8:1::8")),
    ];
    assert!(forbidden.iter().all(|frame| lab.passes(frame)), "without the firewall all goes through");
    let leases = ["10.1.0.7", "2001:db8:1::7"];
    lab.apply(&with_guest(Some(("10.1.0.0/24", true)), Some(("2001:db8:1::/64", true)), &leases));
    for state in ["as written", "listed and loaded again"] {
        assert!(lab.passes(&plain_v4) && lab.passes(&plain_v6), "{state}");
        for frame in &forbidden {
            assert!(!lab.passes(frame), "{state}: {frame:?}");
        }
        let listed = lab.host.program("nft", "list ruleset").expect("nft lists it");
        lab.host.nft(&format!("flush ruleset\n{listed}"));
    }
}

#[test]
fn outside_of_managed_networks_the_mac_is_looked_at() {
    let Some(lab) = Lab::new() else { return };
    let stranger = Mac([0x52, 0x54, 0, 0, 9, 9]);
    let mut plan = plan(GatewayRole::Hypervisor, Vec::new());
    plan.ports.push(port(1001, mac(GUEST)));
    for attachment in [Attachment::Host(HostNetwork::Upstream), plan.ports[0].attachment.clone()] {
        plan.ports[0].attachment = attachment;
        lab.apply(&plan);
        assert!(lab.from4("203.0.113.5") && lab.arp("203.0.113.5") && lab.from6("2001:db8::5"));
        assert!(lab.passes(&Frame::router_advertisement(mac(GUEST), v6("fe80::1:1"))));
        assert!(!lab.passes(&Frame::udp4(stranger, (v4("203.0.113.5"), 4000), (Ipv4Addr::BROADCAST, 4000))));
        assert!(!lab.passes(&Frame::arp_reply(mac(GUEST), stranger, v4("203.0.113.5"))));
    }
    plan.ports[0].addresses = vec![address("203.0.113.5")];
    lab.apply(&plan);
    assert!(lab.from4("203.0.113.5") && lab.arp("203.0.113.5"));
    assert!(!lab.from4("203.0.113.6") && !lab.arp("203.0.113.6") && !lab.from6("2001:db8::5"));
}

#[test]
fn outside_of_managed_networks_a_guest_sends_no_vxlan_as_a_host() {
    let Some(lab) = Lab::new() else { return };
    let udp = |source, port| Frame::udp4(mac(GUEST), (v4(source), 4000), (v4("10.255.0.1"), port));
    let mut plan = plan(GatewayRole::Hypervisor, Vec::new());
    plan.hypervisors = vec![(crate::plans::name("hv4"), address("10.255.0.4"))];
    plan.ports.push(port(1001, mac(GUEST)));
    plan.ports[0].attachment = Attachment::Host(HostNetwork::Upstream);
    for spoof_check in [true, false] {
        plan.ports[0].spoof_check = spoof_check;
        lab.apply(&plan);
        for host in ["10.255.0.2", "10.255.0.4"] {
            let forged = udp(host, 4789);
            assert!(!lab.passes(&forged), "{host} {spoof_check}");
            assert!(!lab.passes(&forged.clone().tagged(7)), "{host} {spoof_check}");
            assert!(!lab.passes(&forged.tagged(0).tagged(0).tagged(7)), "{host} {spoof_check}");
        }
        let own = udp("10.255.0.77", 4789);
        assert!(lab.passes(&own) && lab.passes(&own.tagged(7).tagged(8)), "a tunnel of the guest");
    }
    plan.ports[0].spoof_check = true;
    plan.ports[0].addresses = vec![address("10.255.0.4")];
    lab.apply(&plan);
    assert!(lab.passes(&udp("10.255.0.4", 4000)));
    assert!(!lab.passes(&udp("10.255.0.4", 4789)), "also if the VM was given that address");

    // A cluster of guests may have the addresses of this one.
    let mut nested = with_guest(None, None, &[]);
    nested.ports[0].spoof_check = false;
    lab.apply(&nested);
    assert!(lab.passes(&udp("10.255.0.2", 4789)));
}
