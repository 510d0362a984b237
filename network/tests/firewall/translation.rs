//! Address translation with real packets: who guests are to the outside, and how they are reached from there.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};

use pvc_model::network::fabric::Peer;
use pvc_model::network::host::{GatewayRole, HostPlan};
use pvc_model::network::translation::Translation;
use pvc_network::Site;

use crate::lab::{NEVER, Ns, SOON};
use crate::plans::{address, forward, managed, name, outside_address, rule, site};
use crate::routing::Lab;

/// Tells everybody who connects from which address and port that came.
fn greet(ns: &Ns, at: &str) {
    let at: SocketAddr = at.parse().expect("an address");
    let listener = ns.run(move || TcpListener::bind(at)).expect("a listener");
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let peer = stream.peer_addr().map(|peer| peer.to_string()).unwrap_or_default();
            let _ = stream.write_all(peer.as_bytes());
        }
    });
}

/// The address from which a connection seems to come, and its port. None: there is no connection.
fn seen_as(ns: &Ns, at: &str) -> Option<(String, u16)> {
    let to: SocketAddr = at.parse().expect("an address");
    ns.run(move || {
        let mut stream = TcpStream::connect_timeout(&to, SOON).ok()?;
        stream.set_read_timeout(Some(SOON)).ok()?;
        let mut text = String::new();
        stream.read_to_string(&mut text).ok()?;
        let seen: SocketAddr = text.parse().ok()?;
        Some((seen.ip().to_string(), seen.port()))
    })
}

fn source(ns: &Ns, at: &str) -> String {
    seen_as(ns, at).map_or("nobody".to_owned(), |(address, _)| address)
}

fn plan(first: Translation) -> HostPlan {
    let mut plan = Lab::plan(&[], &[]);
    let mut network = (*plan.networks[0]).clone();
    managed(&mut network).translation = first;
    plan.networks[0] = network.into();
    plan.floating = Some(address("192.0.2.9"));
    plan
}

#[test]
fn guests_of_a_hidden_network_are_the_host_to_the_outside() {
    let Some(lab) = Lab::new() else { return };
    greet(&lab.outside, "0.0.0.0:80");
    greet(&lab.second, "0.0.0.0:80");
    greet(&lab.other, "0.0.0.0:80");
    let mut plan = plan(Translation { nat: true, ..Translation::default() });
    let mut host = lab.host.firewall(site());
    host.reconcile(&plan);
    assert_eq!(source(&lab.first, "192.0.2.2:80"), "192.0.2.1");
    assert!(lab.first.pings("192.0.2.2", SOON));
    assert_eq!(source(&lab.second, "192.0.2.2:80"), "10.2.0.7", "another network has no NAT");
    assert_eq!(source(&lab.first, "10.2.0.7:80"), "10.1.0.7", "client networks know each other");

    // NFS servers let everybody in who comes from a host's address with a low port.
    let low = lab.first.run(|| {
        let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None)?;
        socket.bind(&"10.1.0.7:700".parse::<SocketAddr>().expect("an address").into())?;
        socket.connect(&"192.0.2.2:80".parse::<SocketAddr>().expect("an address").into())?;
        let mut text = String::new();
        TcpStream::from(socket).read_to_string(&mut text).map(|_| text)
    });
    let low: SocketAddr = low.expect("a connection").parse().expect("an address");
    assert!(low.ip() == address("192.0.2.1") && low.port() >= 1024, "{low}");

    // Hypervisors trust the coordinators' addresses.
    plan.hypervisors = vec![(name("hv4"), address("192.0.2.2"))];
    host.reconcile(&plan);
    assert!(lab.first.connects("192.0.2.2:80", NEVER).is_none());
    assert_eq!(source(&lab.second, "192.0.2.2:80"), "10.2.0.7", "others come with their own address");
    plan.hypervisors.clear();

    // So does the site's firewall in front of the BMCs.
    plan.host_addresses.bmcs.insert(address("192.0.2.2"));
    host.reconcile(&plan);
    assert!(lab.first.connects("192.0.2.2:80", NEVER).is_none());
    assert_eq!(source(&lab.second, "192.0.2.2:80"), "10.2.0.7");
    plan.host_addresses.bmcs.clear();

    // If the way out leads through another coordinator, that one translates.
    lab.other.ip(&["addr add 198.51.100.1/32 dev lo"]);
    lab.host.ip(&["route add 198.51.100.0/24 via 10.255.0.2"]);
    host.reconcile(&plan);
    assert_eq!(source(&lab.first, "198.51.100.1:80"), "10.1.0.7");
    plan.coordinators.pop();
    host.reconcile(&plan);
    assert_eq!(source(&lab.first, "198.51.100.1:80"), "10.255.0.1");
}

#[test]
fn guests_are_reached_by_ports_and_addresses_outside() {
    let Some(lab) = Lab::new() else { return };
    greet(&lab.first, "0.0.0.0:8443");
    greet(&lab.outside, "0.0.0.0:80");
    lab.host.ip(&["addr add 192.0.2.9/24 dev upstream0", "addr add 192.0.2.50/32 dev upstream0"]);
    // The host itself listens there too.
    lab.host.listen("0.0.0.0:443");
    let translation = Translation {
        nat: false,
        forwards: vec![forward("tcp -:443 to 10.1.0.7:8443")],
        addresses: vec![outside_address("192.0.2.50", "10.1.0.7")],
    };
    let mut plan = plan(translation);
    let mut host = lab.host.firewall(site());
    host.reconcile(&plan);
    assert_eq!(source(&lab.outside, "192.0.2.9:443"), "192.0.2.2");
    assert_eq!(source(&lab.outside, "192.0.2.50:8443"), "192.0.2.2");
    assert_eq!(source(&lab.first, "192.0.2.2:80"), "192.0.2.50");
    assert!(lab.outside.pings("192.0.2.50", SOON));
    // By the same addresses, the guest reaches itself, and its neighbours and other networks reach it.
    let neighbour = lab.host.guest("vmbr1001", crate::plans::mac(3));
    neighbour.ip(&["addr add 10.1.0.8/24 dev eth0", "route add default via 10.1.0.1"]);
    for (guest, seen) in [(&lab.first, "10.1.0.1"), (&neighbour, "10.1.0.1"), (&lab.second, "10.2.0.7")] {
        assert_eq!(source(guest, "192.0.2.9:443"), seen);
        assert_eq!(source(guest, "192.0.2.50:8443"), seen);
    }
    // So does the primary, whose daemon may need a mail server or a sign-on provider there.
    assert_eq!(source(&lab.host, "192.0.2.9:443"), "10.1.0.1");
    assert_eq!(source(&lab.host, "192.0.2.50:8443"), "10.1.0.1");
    assert!(lab.host.connects("192.0.2.1:443", SOON).is_some(), "its other addresses are its own");

    // The users' rules see the guest, not the address outside.
    let mut network = (*plan.networks[0]).clone();
    managed(&mut network).acl.rules = vec![rule("in 1 tcp 8443 from 192.0.2.0/24 to 10.1.0.7/32 drop")];
    plan.networks[0] = network.into();
    host.reconcile(&plan);
    assert!(lab.outside.connects("192.0.2.9:443", NEVER).is_none());
    assert!(lab.outside.connects("192.0.2.50:8443", NEVER).is_none());

    // What is meant for the host that has the address now is not translated by an earlier one.
    lab.host.ip(&["addr del 192.0.2.50/32 dev upstream0"]);
    lab.outside.ip(&["addr add 192.0.2.50/32 dev eth0"]);
    assert_eq!(source(&lab.second, "192.0.2.50:80"), "10.2.0.7");
    assert_eq!(source(&lab.host, "192.0.2.50:80"), "192.0.2.1");

    host.reconcile(&Lab::plan(&[], &[]));
    assert!(lab.outside.connects("192.0.2.9:443", SOON).is_some(), "without the forward, the host answers");
}

#[test]
fn a_connection_survives_a_hand_over_by_each_way_in() {
    let Some(lab) = Lab::new() else { return };
    lab.host.ip(&["addr add 192.0.2.9/24 dev upstream0", "addr add 192.0.2.50/32 dev upstream0"]);
    let forwards = vec![forward("tcp -:443 to 10.1.0.7:8443"), forward("tcp -:444 to 10.1.0.7:8443")];
    let addresses = vec![outside_address("192.0.2.50", "10.1.0.7")];
    let mut host = lab.host.firewall(site());
    host.reconcile(&plan(Translation { nat: true, forwards, addresses }));
    let listener = lab.first.run(|| TcpListener::bind("0.0.0.0:8443")).expect("a listener");
    for way in ["192.0.2.50:8443", "192.0.2.9:443", "192.0.2.9:444"] {
        let mut client = lab.outside.run(move || TcpStream::connect(way)).expect("a connection");
        client.set_read_timeout(Some(SOON)).expect("a time");
        let (mut server, _) = listener.accept().expect("a connection");
        lab.host.program("conntrack", "--flush").expect("the host forgets its connections");
        for _ in 0..2 {
            server.write_all(b"!").expect(way);
            client.read_exact(&mut [0]).expect(way);
        }
    }
}

fn udp_socket(ns: &Ns, at: &'static str) -> UdpSocket {
    let socket = ns.run(move || UdpSocket::bind(at)).expect("a socket");
    socket.set_read_timeout(Some(SOON)).expect("a time");
    socket
}

/// Sends a datagram. Returns the address from which it seems to come, if it arrives.
fn udp_source(sender: &UdpSocket, to: &str, receiver: &UdpSocket) -> Option<String> {
    sender.send_to(b"!", to).expect("it is sent");
    receiver.recv_from(&mut [0; 8]).ok().map(|(_, from)| from.ip().to_string())
}

#[test]
fn a_udp_peer_that_keeps_sending_follows_each_change_of_a_translation() {
    let Some(lab) = Lab::new() else { return };
    lab.host.ip(&["addr add 192.0.2.9/24 dev upstream0", "addr add 192.0.2.50/32 dev upstream0"]);
    let neighbour = lab.host.guest("vmbr1001", crate::plans::mac(3));
    neighbour.ip(&["addr add 10.1.0.8/24 dev eth0", "route add default via 10.1.0.1"]);
    let peer = udp_socket(&lab.outside, "0.0.0.0:5000");
    let mut host = lab.host.firewall(site());
    for (ns, guest) in [(&lab.first, "10.1.0.7"), (&neighbour, "10.1.0.8")] {
        let forwards = vec![forward(&format!("udp -:51820 to {guest}:51820"))];
        let addresses = vec![outside_address("192.0.2.50", guest)];
        host.reconcile(&plan(Translation { nat: false, forwards, addresses }));
        let server = udp_socket(ns, "0.0.0.0:51820");
        for to in ["192.0.2.9:51820", "192.0.2.50:51820"] {
            assert_eq!(udp_source(&peer, to, &server).as_deref(), Some("192.0.2.2"), "{to} to {guest}");
        }
    }
    let client = udp_socket(&lab.first, "0.0.0.0:6000");
    for (nat, seen) in [(false, "10.1.0.7"), (true, "192.0.2.1"), (false, "10.1.0.7")] {
        host.reconcile(&plan(Translation { nat, ..Translation::default() }));
        assert_eq!(udp_source(&client, "192.0.2.2:5000", &peer).as_deref(), Some(seen));
    }
    assert_eq!(host.complaint(), "");
}

#[test]
fn udp_flows_that_began_while_the_host_lacked_an_outside_address_get_their_translation() {
    let Some(lab) = Lab::new() else { return };
    let addresses = vec![outside_address("192.0.2.50", "10.1.0.7")];
    let plan = plan(Translation { nat: true, addresses, ..Translation::default() });
    let mut host = lab.host.firewall(site());
    host.reconcile(&plan);
    let server = udp_socket(&lab.first, "0.0.0.0:5000");
    let client = udp_socket(&lab.second, "0.0.0.0:6000");
    client.send_to(b"!", "192.0.2.50:5000").expect("it is sent");
    lab.host.ip(&["addr add 192.0.2.50/32 dev upstream0"]);
    host.reconcile(&plan);
    assert!(udp_source(&client, "192.0.2.50:5000", &server).is_some());

    let peer = udp_socket(&lab.outside, "0.0.0.0:7000");
    for (gateway_role, seen) in [(GatewayRole::CutOff, "192.0.2.1"), (plan.gateway_role, "192.0.2.50")] {
        host.reconcile(&HostPlan { gateway_role, ..plan.clone() });
        assert_eq!(udp_source(&server, "192.0.2.2:7000", &peer).as_deref(), Some(seen));
    }
    assert_eq!(host.complaint(), "");
}

#[test]
fn a_udp_flow_that_went_through_another_coordinator_is_translated_when_the_way_is_back() {
    let Some(lab) = Lab::new() else { return };
    let mut plan = plan(Translation { nat: true, ..Translation::default() });
    let mut host = lab.host.firewall(site());
    host.reconcile(&plan);
    let client = udp_socket(&lab.first, "0.0.0.0:6000");
    for (way, router, seen) in
        [(&lab.other, "10.255.0.2", "10.1.0.7"), (&lab.outside, "192.0.2.2", "192.0.2.1")]
    {
        way.ip(&["addr add 198.51.100.1/32 dev lo"]);
        lab.host.ip(&[&format!("route replace 198.51.100.0/24 via {router}")]);
        host.reconcile(&plan);
        let server = udp_socket(way, "0.0.0.0:5000");
        assert_eq!(udp_source(&client, "198.51.100.1:5000", &server).as_deref(), Some(seen));
        plan.fabric.peers =
            vec![Peer { name: name("router"), address: address("192.0.2.2"), asn: 64999, bfd: false }];
    }
}

#[test]
fn a_restart_ends_only_the_udp_flows_whose_translation_has_changed_meanwhile() {
    let Some(lab) = Lab::new() else { return };
    lab.host.ip(&["addr add 192.0.2.9/24 dev upstream0"]);
    let run_dir = tempfile::tempdir().expect("a directory");
    let start_with = |port: u16| {
        let mut host = lab.host.firewall(Site { run_dir: run_dir.path().join("network"), ..site() });
        let forwards = vec![forward(&format!("udp -:51820 to 10.1.0.7:{port}"))];
        host.reconcile(&plan(Translation { forwards, ..Translation::default() }));
        assert_eq!(host.complaint(), "");
    };
    let is_tracked = || {
        let table = lab.host.run(|| std::fs::read_to_string("/proc/thread-self/net/nf_conntrack"));
        table.expect("the table").contains("dport=51820")
    };
    let peer = udp_socket(&lab.outside, "0.0.0.0:5000");
    for (port, at) in [(7001, "0.0.0.0:7001"), (7002, "0.0.0.0:7002")] {
        let server = udp_socket(&lab.first, at);
        start_with(port);
        assert_eq!(udp_source(&peer, "192.0.2.9:51820", &server).as_deref(), Some("192.0.2.2"), "{at}");
        start_with(port);
        assert!(is_tracked(), "nothing has changed");
    }
}

#[test]
fn a_packet_of_no_connection_does_not_leave_a_hidden_network() {
    // Without a request it belongs to no connection, like a late FIN or RST.
    const ECHO_REPLY: [u8; 8] = [0, 0, 0xff, 0xff, 0, 0, 0, 0];
    let Some(lab) = Lab::new() else { return };
    let icmp = |ns: &Ns| {
        let raw = socket2::Type::from(libc::SOCK_RAW);
        let open = move || socket2::Socket::new(socket2::Domain::IPV4, raw, Some(socket2::Protocol::ICMPV4));
        UdpSocket::from(ns.run(open).expect("a socket"))
    };
    let guest = icmp(&lab.first);
    let outside = icmp(&lab.outside);
    let mut host = lab.host.firewall(site());
    for (nat, patience) in [(false, SOON), (true, NEVER)] {
        host.reconcile(&plan(Translation { nat, ..Translation::default() }));
        guest.send_to(&ECHO_REPLY, "192.0.2.2:0").expect("it is sent");
        outside.set_read_timeout(Some(patience)).expect("a time");
        assert_eq!(outside.recv(&mut [0; 64]).is_ok(), !nat);
    }
}
