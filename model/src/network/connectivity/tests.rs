//! What `network/tests/firewall/connectivity.rs` can't check with packets: VMs, their addresses, and unknown verdicts.

use super::Verdict::{Allowed, Blocked, Unknown};
use super::*;
use crate::change::Object;
use crate::network::acl::{Acl, AclRule, Action, Direction, Matches, Protocol};
use crate::network::lease::AddressLease;
use crate::network::translation::{OutsideAddress, Translation};
use crate::network::{Attachment, Managed, Network, NetworkKind, NetworkSpec, Reservation, Subnet};
use crate::testing::{Cluster, name};
use crate::time::Timestamp;
use crate::{Meta, Uid};

fn meta(name: Name) -> Meta {
    Meta { name, uid: Uid::from_random(1), revision: 1, created: Timestamp(1), updated: Timestamp(1) }
}

fn vni(number: u8) -> Vni {
    Vni::new(number.into()).unwrap()
}

/// 10.N.0.0/24 and fd0N::/64, with gateways.
fn put_network(c: &mut Cluster, number: u8, change: impl FnOnce(&mut Managed)) {
    let subnet = |prefix: String, length| Subnet {
        subnet: format!("{prefix}0/{length}").parse().unwrap(),
        gateway: format!("{prefix}1").parse().ok(),
        dhcp: None,
    };
    let mut managed = Managed {
        domain: format!("net{number}.example"),
        name_servers: Vec::new(),
        ntp_servers: Vec::new(),
        boot: None,
        ipv4: Some(subnet(format!("10.{number}.0."), 24)),
        ipv6: Some(subnet(format!("fd0{number}::"), 64)),
        reservations: Vec::new(),
        acl: Acl::default(),
        translation: Translation::default(),
        management: false,
    };
    change(&mut managed);
    let description = name(&format!("net{number}"));
    let spec = NetworkSpec { description, mtu: None, kind: NetworkKind::Managed(managed) };
    c.world.put(Object::Network(Network { meta: meta(vni(number).name()), vni: vni(number), spec }));
}

fn nic(network: u8, host: u8, addresses: &[&str]) -> Nic {
    Nic {
        mac: format!("52:54:00:00:0{network}:0{host}").parse().ok(),
        addresses: addresses.iter().map(|address| address.parse().unwrap()).collect(),
        ..Nic::new(Attachment::Network(vni(network)))
    }
}

fn set_nics(c: &mut Cluster, vm: &str, nics: Vec<Nic>) {
    let mut vm = c.vm(vm);
    vm.spec.nics = nics;
    c.world.put(Object::Vm(vm));
}

/// The coordinator has 192.0.2.0, the hypervisor 192.0.2.1. VM a runs in network 1, and b in network 2.
fn cluster() -> Cluster {
    let mut c = Cluster::of(&["hv1", "hv2"]);
    c.running("a", "hv1");
    c.running("b", "hv1");
    put_network(&mut c, 1, |_| {});
    put_network(&mut c, 2, |_| {});
    set_nics(&mut c, "a", vec![nic(1, 5, &["10.1.0.5", "fd01::5"])]);
    set_nics(&mut c, "b", vec![nic(2, 5, &["10.2.0.5", "fd02::5"])]);
    c
}

fn inbound(rule: &str, order: u32, matches: Matches) -> AclRule {
    AclRule { name: name(rule), direction: Direction::In, order, description: String::new(), matches }
}

fn all(protocol: Protocol, action: Action) -> Matches {
    Matches::Typed { protocol, sources: Vec::new(), destinations: Vec::new(), ports: Vec::new(), action }
}

fn ping(c: &Cluster, from: &str, to: &str) -> Result<Vec<Path>, Rejection> {
    let endpoint = |text: &str| text.parse().map_or_else(|_| Endpoint::Vm(name(text)), Endpoint::Address);
    check(&c.world, &endpoint(from), &endpoint(to), Service::Ping)
}

fn verdicts(c: &Cluster, from: &str, to: &str) -> Vec<Verdict> {
    ping(c, from, to).unwrap().iter().map(|path| Verdict::of(&path.steps)).collect()
}

fn texts(c: &Cluster, from: &str, to: &str) -> Vec<String> {
    ping(c, from, to).unwrap()[0].steps.iter().map(Step::to_string).collect()
}

#[test]
fn each_address_family_has_its_own_path() {
    let mut c = cluster();
    put_network(&mut c, 2, |net| {
        net.acl.rules = vec![inbound("quiet", 1, all(Protocol::Icmp, Action::Drop))]
    });
    assert_eq!(verdicts(&c, "a", "b"), [Blocked, Allowed]);
    assert_eq!(
        texts(&c, "a", "b"),
        ["no outbound rule of network net1 matches", "the inbound rule quiet of network net2 drops it"]
    );
    assert_eq!(ping(&c, "10.1.0.5", "fd02::5").unwrap_err().rule, "same-address-family");
}

#[test]
fn a_raw_rule_is_not_guessed() {
    let mut c = cluster();
    for (order, expected) in [(4, Unknown), (6, Allowed)] {
        let accept = inbound("open", 5, all(Protocol::Any, Action::Accept));
        put_network(&mut c, 2, |net| {
            net.acl.rules = vec![accept, inbound("raw", order, Matches::Raw("drop".into()))];
        });
        assert_eq!(verdicts(&c, "a", "10.2.0.5"), [expected]);
    }
}

#[test]
fn a_nic_in_the_destinations_network_is_preferred() {
    let mut c = cluster();
    put_network(&mut c, 2, |net| {
        net.acl.rules = vec![inbound("closed", 1, all(Protocol::Any, Action::Drop))]
    });
    set_nics(&mut c, "a", vec![nic(1, 5, &["10.1.0.5"]), nic(2, 6, &["10.2.0.6"])]);
    assert_eq!(verdicts(&c, "a", "10.2.0.5"), [Allowed]);
    assert_eq!(verdicts(&c, "a", "203.0.113.1"), [Allowed, Allowed]);
}

#[test]
fn leases_and_reservations_are_addresses_of_a_nic() {
    let mut c = cluster();
    let nic = nic(1, 5, &[]);
    let mac = nic.mac.unwrap();
    set_nics(&mut c, "a", vec![nic]);
    assert_eq!(verdicts(&c, "a", "10.2.0.5"), [Unknown]);
    assert_eq!(verdicts(&c, "a", "10.1.0.9"), [Allowed]);

    let reservation = Reservation { mac, ipv4: None, ipv6: "fd01::8".parse().ok(), hostname: name("a") };
    put_network(&mut c, 1, |net| net.reservations.push(reservation));
    let address = "10.1.0.100".parse().unwrap();
    c.world.put(Object::Lease(AddressLease {
        meta: meta(AddressLease::name(vni(1), address)),
        network: vni(1),
        address,
        mac: Some(mac),
        hostname: None,
        client_id: String::new(),
        iaid: None,
        expires: Timestamp(u64::MAX),
    }));
    let sources: Vec<_> = ping(&c, "a", "b").unwrap().iter().map(|path| path.source).collect();
    assert_eq!(sources, [Some(address), "fd01::8".parse().ok()]);
}

#[test]
fn a_vm_must_run_and_have_a_link() {
    let mut c = cluster();
    c.create("off");
    assert_eq!(ping(&c, "a", "off").unwrap_err().rule, "vm-has-nic");
    set_nics(&mut c, "off", vec![nic(1, 6, &["10.1.0.6"])]);
    assert_eq!(texts(&c, "a", "off"), ["vm/off is off"]);
    set_nics(&mut c, "b", vec![Nic { link_up: false, ..nic(2, 5, &["10.2.0.5"]) }]);
    assert_eq!(texts(&c, "b", "a"), ["the link of vm/b is down"]);
}

#[test]
fn a_network_with_nat_is_reached_by_its_external_ip() {
    let mut c = cluster();
    let external =
        OutsideAddress { address: "198.51.100.5".parse().unwrap(), to: "10.1.0.5".parse().unwrap() };
    put_network(&mut c, 1, |net| {
        net.translation = Translation { nat: true, forwards: Vec::new(), addresses: vec![external] };
    });
    assert_eq!(verdicts(&c, "203.0.113.1", "a"), [Unknown]);
    assert_eq!(verdicts(&c, "2001:db8::1", "a"), [Allowed]);
    assert_eq!(verdicts(&c, "203.0.113.1", "198.51.100.5"), [Allowed]);
}

#[test]
fn a_network_without_a_gateway_is_not_routed() {
    let mut c = cluster();
    put_network(&mut c, 2, |net| net.ipv4.as_mut().unwrap().gateway = None);
    assert_eq!(verdicts(&c, "a", "b"), [Blocked, Allowed]);
    assert_eq!(verdicts(&c, "b", "a"), [Blocked, Allowed]);
}

#[test]
fn what_the_cluster_does_not_know_is_unknown() {
    let c = cluster();
    assert_eq!(verdicts(&c, "a", "192.0.2.0"), [Blocked]);
    for (from, to) in [
        ("a", "192.0.2.1"),
        ("192.0.2.0", "a"),
        ("a", "224.0.0.1"),
        ("203.0.113.1", "203.0.113.2"),
        ("203.0.113.1", "192.0.2.0"),
    ] {
        assert_eq!(verdicts(&c, from, to), [Unknown], "{from} to {to}");
    }
}

#[test]
fn the_number_of_paths_is_limited() {
    let mut c = cluster();
    for (vm, network) in [("a", 1), ("b", 2)] {
        let addresses = (10..27).map(|host| IpAddr::from([10, network, 0, host])).collect();
        set_nics(&mut c, vm, vec![Nic { addresses, ..nic(network, 5, &[]) }]);
    }
    assert_eq!(ping(&c, "a", "b").unwrap_err().rule, "too-many");
}
