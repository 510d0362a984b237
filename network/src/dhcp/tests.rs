use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use pvc_model::network::addresses::FixedAddress;
use pvc_model::network::host::HostPlan;
use pvc_model::network::lease::{AddressLease, LeaseReport};
use pvc_model::network::translation::{Forward, OutsideAddress, Transport};
use pvc_model::network::{DhcpRange, Managed, Network, NetworkKind, NetworkSpec, Reservation, Subnet, Vni};
use pvc_model::{Meta, Timestamp, name::Uid};

use super::advert::{advertisement, farewell};
use super::config::{Place, Rendered, full_ranges, render};
use super::events::{LeaseTable, events};
use super::former::Former;
use super::server::{Server, Wanted};
use super::wire::{Asked, Call, Change, Family, LeaseEvent};

fn subnet(net: &str, gateway: &str, range: Option<(&str, &str)>) -> Subnet {
    let range = range.map(|(first, last)| DhcpRange {
        first: first.parse().unwrap(),
        last: last.parse().unwrap(),
        lease_seconds: 600,
    });
    Subnet { subnet: net.parse().unwrap(), gateway: gateway.parse().ok(), dhcp: range }
}

fn network(vni: u32, ipv4: Option<Subnet>, ipv6: Option<Subnet>) -> Network {
    let managed = Managed {
        domain: "a.test".into(),
        name_servers: vec![],
        ntp_servers: vec!["10.0.0.9".parse().unwrap(), "fd00::9".parse().unwrap()],
        boot: None,
        ipv4,
        ipv6,
        reservations: vec![Reservation {
            mac: "52:54:00:00:00:01".parse().unwrap(),
            ipv4: "10.0.0.7".parse().ok(),
            ipv6: "fd00::7".parse().ok(),
            hostname: "db".parse().unwrap(),
        }],
        acl: Default::default(),
        translation: Default::default(),
        management: false,
    };
    let vni = Vni::new(vni).unwrap();
    let meta = Meta {
        name: vni.name(),
        uid: Uid::from_random(1),
        revision: 1,
        created: Timestamp(0),
        updated: Timestamp(0),
    };
    let spec =
        NetworkSpec { description: "a".parse().unwrap(), mtu: None, kind: NetworkKind::Managed(managed) };
    Network { meta, vni, spec }
}

fn plan(networks: Vec<Network>) -> HostPlan {
    HostPlan { cluster: 7, networks: networks.into_iter().map(Arc::new).collect(), ..HostPlan::default() }
}

fn rendered(family: Family, plan: &HostPlan) -> Rendered {
    let mtus = HashMap::from([("vmbr5".to_owned(), 1450)]);
    let (hosts_dir, script) = (Path::new("/h"), Path::new("/s"));
    render(family, plan, &Place { hosts_dir, script, user: None, mtus: &mtus })
}

fn lines(rendered: &Rendered, begin: &str) -> Vec<String> {
    rendered.conf.lines().filter(|line| line.starts_with(begin)).map(str::to_owned).collect()
}

#[test]
fn a_network_of_both_families_is_told_to_both_servers() {
    let v4 = subnet("10.0.0.0/24", "10.0.0.1", Some(("10.0.0.100", "10.0.0.199")));
    let v6 = subnet("fd00::/64", "fd00::1", Some(("fd00::100", "fd00::1ff")));
    let plan = plan(vec![network(5, Some(v4), Some(v6))]);
    let four = rendered(Family::V4, &plan);
    assert_eq!(lines(&four, "dhcp-range"), ["dhcp-range=set:n5,10.0.0.100,10.0.0.199,255.255.255.0,600"]);
    assert_eq!(
        lines(&four, "dhcp-option"),
        [
            "dhcp-option=tag:n5,option:router,10.0.0.1",
            "dhcp-option=tag:n5,option:dns-server,10.0.0.1",
            "dhcp-option=tag:n5,option:ntp-server,10.0.0.9",
            "dhcp-option=tag:n5,option:mtu,1450",
        ]
    );
    assert_eq!(four.hosts["5-525400000001"], "52:54:00:00:00:01,10.0.0.7,db.a.test\n");
    let six = rendered(Family::V6, &plan);
    assert_eq!(
        lines(&six, "dhcp-range"),
        [
            "dhcp-range=tag:!known,set:n5,fd00::100,fd00::1ff,64,600",
            "dhcp-range=set:n5,fd00::100,static,64,600"
        ]
    );
    assert_eq!(
        lines(&six, "dhcp-option"),
        [
            "dhcp-option=tag:n5,option6:dns-server,[fd00::1]",
            "dhcp-option=tag:n5,option6:ntp-server,[fd00::9]",
            "dhcp-option=tag:n5,option6:domain-search,a.test",
        ]
    );
    assert_eq!(six.hosts["5-525400000001"], "52:54:00:00:00:01,[fd00::7],db.a.test\n");
}

#[test]
fn ipv6_is_served_as_its_prefix_allows() {
    let of = |net: &str, gateway: &str, range: Option<(&str, &str)>| {
        let rendered = rendered(Family::V6, &plan(vec![network(6, None, Some(subnet(net, gateway, range)))]));
        (lines(&rendered, "dhcp-range").join(";"), rendered.complaints.len())
    };
    let slaac = "dhcp-range=set:n6,fd00:0:0:1::,static,64,172800";
    assert_eq!(of("fd00:0:0:1::/64", "fd00:0:0:1::1", None), (slaac.into(), 0));
    assert_eq!(of("fd00::/48", "fd00:0:0:1::1", None), (slaac.into(), 0));
    assert_eq!(of("fd00::/112", "fd00::1", None), ("dhcp-range=set:n6,fd00::,static,112,172800".into(), 0));
    let range = Some(("fd00::10", "fd00::20"));
    for (net, prefix) in [("fd00::/48", 64), ("fd00::/112", 112)] {
        let ranges = format!(
            "dhcp-range=tag:!known,set:n6,fd00::10,fd00::20,{prefix},600;dhcp-range=set:n6,fd00::10,static,{prefix},600"
        );
        assert_eq!(of(net, "fd00::1", range), (ranges, 0));
    }
    assert_eq!(of("fd00::/48", "fd00:0:0:1::1", range), (String::new(), 1), "the gateway is in another /64");
    assert_eq!(of("fd00::/64", "none", range), (String::new(), 0), "nobody is there to serve it");
}

#[tokio::test]
async fn a_range_that_cannot_be_served_does_not_block_a_hand_over() {
    let dir = tempfile::tempdir().unwrap();
    let apart = subnet("fd00::/48", "fd00:0:0:1::1", Some(("fd00::10", "fd00::20")));
    let plan = plan(vec![network(6, None, Some(apart))]);
    let mut server = Server::new(Family::V6, dir.path());
    let done = server.reconcile(&plan, Wanted::Prepared, Path::new("/s"), &HashMap::new()).await;
    assert_eq!(done, Ok(Vec::new()));
    assert!(server.unserved[0].starts_with("network 6: "), "{:?}", server.unserved);
}

/// Without a range, only clients with a reservation are served. Others get no answer.
#[test]
fn reservations_need_no_range() {
    let mut net = network(5, Some(subnet("10.0.0.0/24", "10.0.0.1", None)), None);
    let four = rendered(Family::V4, &plan(vec![net.clone()]));
    assert_eq!(lines(&four, "dhcp-range"), ["dhcp-range=set:n5,10.0.0.0,static,255.255.255.0,172800"]);
    assert_eq!(lines(&four, "dhcp-ignore="), ["dhcp-ignore=tag:vmbr5,tag:!known"]);
    if let NetworkKind::Managed(managed) = &mut net.spec.kind {
        managed.reservations.clear();
    }
    assert_eq!(rendered(Family::V4, &plan(vec![net])).networks, 0);
}

/// The store keeps up to 4,000 leases per network. One address of each family is reserved, so 1,999 of each remain.
#[test]
fn no_more_is_lent_than_is_kept() {
    let v4 = subnet("10.0.0.0/16", "10.0.0.1", Some(("10.0.1.0", "10.0.255.199")));
    let v6 = subnet("fd00::/64", "fd00::1", Some(("fd00::1:0", "fd00::ffff:ffff:ffff")));
    let plan = plan(vec![network(5, Some(v4), Some(v6))]);
    let four = lines(&rendered(Family::V4, &plan), "dhcp-range");
    assert_eq!(four, ["dhcp-range=set:n5,10.0.1.0,10.0.8.206,255.255.0.0,600"]);
    let six = lines(&rendered(Family::V6, &plan), "dhcp-range");
    assert_eq!(six[0], "dhcp-range=tag:!known,set:n5,fd00::1:0,fd00::1:7ce,64,600");
}

#[test]
fn a_network_that_cannot_be_written_down_harms_no_other() {
    let v4 = || Some(subnet("10.0.0.0/24", "10.0.0.1", Some(("10.0.0.100", "10.0.0.199"))));
    let mut bad = network(7, v4(), None);
    if let NetworkKind::Managed(managed) = &mut bad.spec.kind {
        managed.domain = "a.test\nuser=root".into();
    }
    let rendered = rendered(Family::V4, &plan(vec![bad, network(8, v4(), None)]));
    assert_eq!((rendered.networks, rendered.complaints.len()), (1, 1));
    assert!(!rendered.conf.contains("user=root"));
    assert_eq!(lines(&rendered, "interface"), ["interface=vmbr8"]);
}

/// The options of a message: type and content.
fn options(message: &[u8]) -> BTreeMap<u8, Vec<u8>> {
    let mut options = BTreeMap::new();
    let mut rest = &message[16..];
    while let [kind, units, ..] = rest {
        let (option, more) = rest.split_at(usize::from(*units) * 8);
        options.insert(*kind, option[2..].to_vec());
        rest = more;
    }
    options
}

#[test]
fn routers_say_how_guests_get_their_addresses() {
    let of = |net: &str, gateway: &str, range: Option<(&str, &str)>| {
        let network = network(6, None, Some(subnet(net, gateway, range)));
        advertisement(&network, [2, 0, 0, 0, 0, 9], 1450, &[])
    };
    let range = Some(("fd00::100", "fd00::1ff"));
    let message = of("fd00::/64", "fd00::1", range).unwrap();
    // The kernel adds the checksum. Addresses come from DHCPv6. The router is valid for 9000 seconds.
    assert_eq!(message[..8], [134, 0, 0, 0, 64, 0xc0, 0x23, 0x28]);
    let told = options(&message);
    assert_eq!(told[&1], [2, 0, 0, 0, 0, 9]);
    assert_eq!(told[&5], [0, 0, 0, 0, 5, 170], "the MTU");
    assert_eq!(told[&3][..2], [64, 0x80], "on the link, not for addresses of their own");
    assert_eq!(told[&25][6..], "fd00::1".parse::<std::net::Ipv6Addr>().unwrap().octets());
    assert_eq!(told[&31][6..], *b"\x01a\x04test\0");

    let alone = of("fd00::/48", "fd00:0:0:5::1", None).unwrap();
    assert_eq!(alone[5], 0xc0, "one has a reservation: it must ask");
    let mut nobody = network(6, None, Some(subnet("fd00::/64", "fd00::1", None)));
    if let NetworkKind::Managed(managed) = &mut nobody.spec.kind {
        managed.reservations.clear();
    }
    assert_eq!(advertisement(&nobody, [2, 0, 0, 0, 0, 9], 1450, &[]).unwrap()[5], 0x40);
    let prefix = &options(&alone)[&3];
    assert_eq!(prefix[..2], [64, 0xc0]);
    assert_eq!(prefix[14..22], [0xfd, 0, 0, 0, 0, 0, 0, 5], "the /64 that the gateway is in");
    // The prefix is too long for that.
    assert_eq!(options(&of("fd00::/112", "fd00::1", None).unwrap())[&3][..2], [112, 0x80]);
    assert_eq!(of("fd00::/64", "none", range), None);
}

#[test]
fn what_is_not_true_any_more_is_taken_back() {
    let of = |net: &str, gateway: &str| {
        let network = network(6, None, Some(subnet(net, gateway, None)));
        advertisement(&network, [2, 0, 0, 0, 0, 9], 1450, &[]).unwrap()
    };
    let (old, new) = (of("fd00::/64", "fd00::1"), of("fd01::/64", "fd01::1"));
    let withdrawal = super::advert::withdrawal;
    assert_eq!(withdrawal(&old, Some(&old)), None);
    let changed = withdrawal(&old, Some(&new)).unwrap();
    assert_eq!(changed[..16], new[..16], "it is still a router");
    let told = options(&changed);
    // The prefix and its DNS server are withdrawn. The domain is unchanged.
    assert_eq!(told.keys().copied().collect::<Vec<_>>(), [3, 25]);
    assert_eq!((&told[&3][2..10], &told[&3][14..16]), (&[0; 8][..], &[0xfd, 0][..]));
    assert_eq!(told[&25][2..6], [0; 4]);
    let gone = withdrawal(&old, None).unwrap();
    assert_eq!(gone[6..8], [0; 2], "no router");
    assert_eq!(options(&gone).keys().copied().collect::<Vec<_>>(), [3, 25, 31]);
    // If only the MTU changes, nothing is withdrawn.
    let mut mtu = network(6, None, Some(subnet("fd00::/64", "fd00::1", None)));
    mtu.spec.mtu = Some(1300);
    let mtu = advertisement(&mtu, [2, 0, 0, 0, 0, 9], 1450, &[]).unwrap();
    assert_eq!(withdrawal(&old, Some(&mtu)), None);
}

/// The prefixes of a message: the beginning, the flags, and whether it is valid.
fn prefixes(message: &[u8]) -> Vec<(String, u8, bool)> {
    let mut found = Vec::new();
    let mut rest = &message[16..];
    while let [kind, units, ..] = rest {
        let (option, more) = rest.split_at(usize::from(*units) * 8);
        if *kind == 3 {
            let address = std::net::Ipv6Addr::from(<[u8; 16]>::try_from(&option[16..]).unwrap());
            found.push((address.to_string(), option[3], option[4..12] != [0; 8]));
        }
        rest = more;
    }
    found
}

#[test]
fn former_prefixes_are_taken_back_for_as_long_as_guests_may_go_by_them() {
    const DAY: u64 = 86_400_000;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("state/prefixes.json");
    let of = |net: &str, range| {
        let subnet = subnet(&format!("{net}::/64"), &format!("{net}::1"), range);
        plan(vec![network(6, None, Some(subnet))])
    };
    let said = |former: &Former, plan: &HostPlan| {
        let former = former.of(plan.networks[0].vni);
        prefixes(&advertisement(&plan.networks[0], [2, 0, 0, 0, 0, 9], 1450, &former).unwrap())
    };
    let told = |net: &str, uses, holds| (format!("{net}::"), uses, holds);

    let mut former = Former::new(file.clone());
    let (old, new) = (of("fd00", None), of("fd01", None));
    former.note(&old, Timestamp(DAY)).unwrap();
    assert_eq!(said(&former, &old), [told("fd00", 0xc0, true)]);
    // The prefix changes while the daemon is not running.
    let mut former = Former::new(file);
    former.note(&new, Timestamp(2 * DAY)).unwrap();
    assert_eq!(said(&former, &new), [told("fd00", 0xc0, false), told("fd01", 0xc0, true)]);
    assert_eq!(prefixes(&farewell(&former.of(Vni::new(6).unwrap()))), [told("fd00", 0xc0, false)]);

    // The same prefix, now with DHCPv6: it stays on the link, but guests must not make their own addresses any more.
    let lent = of("fd01", Some(("fd01::100", "fd01::1ff")));
    former.note(&lent, Timestamp(3 * DAY)).unwrap();
    let both = [told("fd01", 0x40, false), told("fd00", 0xc0, false), told("fd01", 0x80, true)];
    assert_eq!(said(&former, &lent), both);
    // It is changed back, so none of its uses has ended. The oldest prefixes are forgotten.
    former.note(&new, Timestamp(9 * DAY)).unwrap();
    assert_eq!(said(&former, &new), [told("fd01", 0xc0, true)]);
}

fn call(args: &[&str], env: &[(&str, &str)]) -> Call {
    let env = env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    Call { args: args.iter().map(|arg| (*arg).to_owned()).collect(), env }
}

fn network_of(address: IpAddr) -> Option<Vni> {
    let ours = ["10.0.0.0/24", "fd00::/64"]
        .iter()
        .any(|net| net.parse::<ipnet::IpNet>().unwrap().contains(&address));
    ours.then(|| Vni::new(5).unwrap())
}

const V4_ENV: [(&str, &str); 3] = [
    ("DNSMASQ_INTERFACE", "vmbr5"),
    ("DNSMASQ_CLIENT_ID", "01:52:54:00:00:00:01"),
    ("DNSMASQ_LEASE_EXPIRES", "2000000000"),
];

#[test]
fn calls_are_believed_as_far_as_they_parse() {
    let good = ["dhcp4", "add", "52:54:00:00:00:01", "10.0.0.7", "Web1"];
    let Ok(Asked::Event { event, partial: false }) = call(&good, &V4_ENV).parse(network_of) else { panic!() };
    assert_eq!(event.change, Change::Add);
    assert_eq!(event.lease.hostname, "web1".parse().ok());
    assert_eq!(event.lease.expires, Timestamp(2_000_000_000_000));
    assert_eq!(call(&["dhcp6", "init"], &[]).parse(network_of), Ok(Asked::Init(Family::V6)));
    // An invalid host name is ignored.
    let Ok(Asked::Event { event, .. }) =
        call(&["dhcp4", "old", good[2], good[3], "a_b"], &V4_ENV).parse(network_of)
    else {
        panic!()
    };
    assert_eq!(event.lease.hostname, None);

    let elsewhere = [("DNSMASQ_INTERFACE", "vmbr6"), V4_ENV[2]];
    let strange_id = [V4_ENV[0], ("DNSMASQ_CLIENT_ID", "01:5\n"), V4_ENV[2]];
    let six = ["dhcp6", "add", "00:03:00:01:52:54:00:00:00:01", "fd00::7", ""];
    for (args, env) in [
        (&["dhcp4"][..], &V4_ENV[..]),
        (&["dhcp5", "add", good[2], good[3]], &V4_ENV),
        (&["dhcp4", "tftp", good[2], good[3]], &V4_ENV),
        (&["dhcp4", "add", good[2]], &V4_ENV),
        (&["dhcp4", "add", "06-52:54:00:00:00:01", good[3]], &V4_ENV),
        (&["dhcp4", "add", good[2], "10.9.0.7"], &V4_ENV),
        (&["dhcp4", "add", good[2], "fd00::7"], &V4_ENV),
        (&good, &elsewhere),
        (&good, &strange_id),
        (&good, &V4_ENV[..2]),
        (&six, &V4_ENV),
        (&["dhcp6", "add", "not a duid", "fd00::7"], &[("DNSMASQ_IAID", "1"), V4_ENV[2]]),
    ] {
        assert!(call(args, env).parse(network_of).is_err(), "{args:?} {env:?}");
    }
}

fn stored(lent: &LeaseReport) -> Arc<AddressLease> {
    let meta = Meta {
        name: AddressLease::name(lent.network, lent.address),
        uid: Uid::from_random(2),
        revision: 2,
        created: Timestamp(0),
        updated: Timestamp(0),
    };
    Arc::new(AddressLease::of(meta, lent))
}

fn event(change: Change, host: u8) -> LeaseEvent {
    let lease = LeaseReport {
        network: Vni::new(5).unwrap(),
        address: IpAddr::from([10, 0, 0, host]),
        mac: format!("52:54:00:00:00:{host:02}").parse().ok(),
        hostname: "web".parse().ok(),
        client_id: format!("01:52:54:00:00:00:{host:02}"),
        iaid: None,
        expires: Timestamp(2_000_000_000_000),
    };
    LeaseEvent { change, lease }
}

/// The table reports each change once, keeps leases that are not stored yet, and returns leases that were removed.
#[test]
fn the_book_goes_by_the_plan_and_by_what_is_on_its_way_there() {
    let mut table = LeaseTable::default();
    let v4 = || Some(subnet("10.0.0.0/24", "10.0.0.1", Some(("10.0.0.2", "10.0.0.99"))));
    let mut plan = plan(vec![network(5, v4(), None)]);
    let now = Timestamp(1_000_000_000_000);
    let line = |host: u8| {
        format!("2000000000 52:54:00:00:00:{host:02} 10.0.0.{host} web 01:52:54:00:00:00:{host:02}\n")
    };
    assert!(table.plan(&plan, "00".into(), now).is_empty());
    assert_eq!(table.report(event(Change::Add, 10), false), Some(event(Change::Add, 10)));
    assert_eq!(table.init(Family::V4, now), line(10), "on its way");
    assert_eq!(table.init(Family::V6, now), "duid 00\n");

    // A plan that is older than the report removes nothing.
    assert!(table.plan(&plan, "00".into(), now).is_empty());
    assert_eq!(table.init(Family::V4, now), line(10));
    plan.leases = vec![stored(&event(Change::Add, 10).lease), stored(&event(Change::Add, 11).lease)];
    assert_eq!(
        table.plan(&plan, "00".into(), now),
        [event(Change::Add, 11).lease],
        "no server has reported it"
    );
    assert_eq!(table.init(Family::V4, now), line(10) + &line(11));

    // A lease that is already stored is not reported again, even if dnsmasq has forgotten the client's identifier.
    assert_eq!(table.report(event(Change::Old, 10), false), None);
    let mut partial = event(Change::Old, 10);
    partial.lease.client_id.clear();
    assert_eq!(table.report(partial.clone(), true), None);
    assert!(table.report(partial, false).is_some(), "and this client has none now");
    assert!(table.report(event(Change::Old, 10), false).is_none());

    // The lease has ended, but the plan does not show that yet.
    assert!(table.report(event(Change::Del, 10), false).is_some());
    assert!(table.plan(&plan, "00".into(), now).is_empty());
    assert_eq!(table.init(Family::V4, now), line(11));

    // A user has removed a lease, so the servers must forget it. They already know about leases that were released or
    // have expired.
    plan.leases.clear();
    let removed = table.plan(&plan, "00".into(), now);
    assert_eq!(removed, [event(Change::Add, 11).lease]);
    assert_eq!(table.init(Family::V4, now), "");
    plan.leases = vec![stored(&event(Change::Add, 12).lease)];
    table.plan(&plan, "00".into(), now);
    assert_eq!(table.init(Family::V4, Timestamp(2_000_000_000_000)), "", "over");
    plan.leases.clear();
    assert!(table.plan(&plan, "00".into(), Timestamp(2_000_000_000_000)).is_empty());

    // Another host was the primary in between. It may have given out addresses that were not stored.
    assert!(table.report(event(Change::Add, 13), false).is_some());
    assert_eq!(table.init(Family::V4, now), line(13));
    plan.epoch += 2;
    table.plan(&plan, "00".into(), now);
    assert_eq!(table.init(Family::V4, now), "");
}

fn with_range(last: &str) -> HostPlan {
    plan(vec![network(5, Some(subnet("10.0.0.0/24", "10.0.0.1", Some(("10.0.0.6", last)))), None)])
}

#[test]
fn a_renewal_that_is_not_stored_does_not_hide_a_removal() {
    let now = Timestamp(0);
    let empty = with_range("10.0.0.99");
    let lease = event(Change::Add, 10).lease;
    let leased = HostPlan { leases: vec![stored(&lease)], ..empty.clone() };
    let mut renewal = event(Change::Old, 10);
    renewal.lease.expires = lease.expires.plus_seconds(5);

    let mut table = LeaseTable::default();
    table.plan(&leased, "00".into(), now);
    assert!(table.report(renewal.clone(), false).is_some());
    assert_eq!(table.plan(&empty, "00".into(), now), [lease]);
    assert_eq!(table.init(Family::V4, now), "");

    // The guest has released the address and leased it again, and the plan shows only the first step.
    table.plan(&leased, "00".into(), now);
    table.report(event(Change::Del, 10), false);
    table.report(renewal, false);
    assert!(table.plan(&empty, "00".into(), now).is_empty());
    assert!(table.init(Family::V4, now).contains("10.0.0.10"));
}

#[tokio::test(start_paused = true)]
async fn a_lease_that_the_cluster_keeps_returns_to_the_server() {
    let now = Timestamp(0);
    let leases = [10, 11, 12].map(|host| event(Change::Add, host).lease);
    let plan = HostPlan { leases: leases.iter().map(stored).collect(), ..with_range("10.0.0.99") };
    let mut moved = event(Change::Old, 11);
    moved.lease.mac = leases[0].mac;
    let mut renewal = event(Change::Old, 12);
    renewal.lease.expires = renewal.lease.expires.plus_seconds(5);

    let mut table = LeaseTable::default();
    table.plan(&plan, "00".into(), now);
    for told in [event(Change::Del, 10), moved, renewal] {
        table.report(told, false);
    }
    assert!(table.plan(&plan, "00".into(), now).is_empty(), "the reports may still be stored");
    tokio::time::advance(std::time::Duration::from_secs(61)).await;
    assert_eq!(table.plan(&plan, "00".into(), now), leases[..2]);
    assert!(table.plan(&plan, "00".into(), now).is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_kept_lease_returns_soon_after_the_leaders_answer() {
    let now = Timestamp(0);
    let leases = [10, 11].map(|host| event(Change::Add, host).lease);
    let plan = HostPlan { leases: leases.iter().map(stored).collect(), ..with_range("10.0.0.99") };
    let mut moved = event(Change::Add, 11);
    moved.lease.mac = leases[0].mac;
    let ended = [event(Change::Del, 10), event(Change::Del, 11)];

    let table = Arc::new(Mutex::new(LeaseTable::default()));
    let (_tell, told) = events(Arc::clone(&table));
    let returning = || table.lock().plan(&plan, "00".into(), now);
    returning();
    for change in ended.iter().chain([&moved]) {
        table.lock().report(change.clone(), false);
    }
    told.decided(ended);
    assert!(returning().is_empty(), "the plan may be older than the answer");
    tokio::time::advance(std::time::Duration::from_secs(4)).await;
    assert_eq!(returning(), leases[..1], "the leader has not heard of the other one's new NIC yet");
}

#[test]
fn a_restored_lease_restarts_the_server_and_a_new_daemon_does_not() {
    let now = Timestamp(0);
    let [old, restored] = [10, 11].map(|host| event(Change::Add, host).lease);
    let mut plan = HostPlan { leases: vec![stored(&old)], ..with_range("10.0.0.99") };
    let mut table = LeaseTable::default();
    assert!(table.plan(&plan, "00".into(), now).is_empty());
    plan.leases.push(stored(&restored));
    assert_eq!(table.plan(&plan, "00".into(), now), [restored]);
    assert!(table.plan(&plan, "00".into(), now).is_empty());
}

#[test]
fn a_range_without_a_free_address_is_a_warning() {
    // 10.0.0.7 is reserved.
    let mut plan = with_range("10.0.0.8");
    plan.leases.push(stored(&event(Change::Add, 6).lease));
    assert!(full_ranges(&plan, Timestamp(0)).is_empty());
    let last = event(Change::Add, 8).lease;
    plan.leases.push(stored(&last));
    assert_eq!(full_ranges(&plan, Timestamp(0)).len(), 1);
    assert!(full_ranges(&plan, last.expires).is_empty());
}

#[test]
fn guests_that_dhcpv6_cannot_tell_apart_are_told_of() {
    let mut table = LeaseTable::default();
    let v6 = Some(subnet("fd00::/64", "fd00::1", Some(("fd00::100", "fd00::1ff"))));
    table.plan(&plan(vec![network(5, None, v6)]), "00".into(), Timestamp(0));
    let asks = |mac: &str, iaid: Option<&str>| {
        let mut event = event(Change::Add, 10);
        event.lease.address = "fd00::100".parse().unwrap();
        (event.lease.mac, event.lease.iaid) = (mac.parse().ok(), iaid.map(str::to_owned));
        event.lease.client_id = "00:02:00:00:ab:11".into();
        event
    };
    for _ in 0..2 {
        table.report(asks("52:54:00:00:00:01", Some("7")), false);
        assert_eq!(table.complaint(), None);
    }
    table.report(asks("52:54:00:00:00:02", Some("7")), false);
    let told = table.complaint().unwrap();
    assert!(
        told.contains("52:54:00:00:00:01 and 52:54:00:00:00:02") && told.contains("pvc network dhcp add"),
        "{told}"
    );
}

#[test]
fn a_call_crosses_the_socket_as_it_is() {
    let call = Call {
        args: vec!["dhcp4".into(), "a \"b\"\n".into()],
        env: BTreeMap::from([("A".into(), "ü".into())]),
    };
    let line = serde_json::to_string(&call).unwrap();
    assert!(!line.contains('\n'));
    assert_eq!(serde_json::from_str::<Call>(&line).unwrap(), call);
}

#[test]
fn fixed_addresses_are_reserved_for_nobody() {
    let v4 = subnet("10.0.0.0/24", "10.0.0.1", Some(("10.0.0.2", "10.0.0.199")));
    let v6 = subnet("fd00::/64", "fd00::1", Some(("fd00::100", "fd00::1ff")));
    let mut plan = plan(vec![network(5, Some(v4), Some(v6))]);
    let mac = "52:54:00:00:00:02".parse().unwrap();
    let fixed = |address: &str| FixedAddress {
        network: Vni::new(5).unwrap(),
        address: address.parse().unwrap(),
        mac,
    };
    plan.fixed_addresses = ["10.0.0.7", "10.0.0.100", "fd00::100"].map(fixed).into();
    let excluded = |family| {
        Vec::from_iter(rendered(family, &plan).hosts.into_values().filter(|line| line.starts_with("id:")))
    };
    assert_eq!(excluded(Family::V4), ["id:fixed-5-0a000064,10.0.0.100\n"], "the other one has a reservation");
    assert_eq!(excluded(Family::V6), ["id:fixed-5-fd000000000000000000000000000100,[fd00::100]\n"]);
}

/// The range is 10.0.0.6 to 10.0.0.9, and 10.0.0.7 is reserved. The external IP leads to 10.0.0.9.
fn with_forwards(hosts: &[u8]) -> HostPlan {
    let mut plan = with_range("10.0.0.9");
    let NetworkKind::Managed(managed) = &mut Arc::make_mut(&mut plan.networks[0]).spec.kind else {
        panic!("a managed network")
    };
    for host in hosts {
        managed.translation.forwards.push(Forward {
            name: format!("to-{host}").parse().unwrap(),
            protocol: Transport::Tcp,
            address: None,
            port: u16::from(*host),
            to: [10, 0, 0, *host].into(),
            to_port: 22,
        });
    }
    let outside = OutsideAddress { address: [192, 0, 2, 50].into(), to: [10, 0, 0, 9].into() };
    managed.translation.addresses.push(outside);
    plan
}

#[test]
fn a_forwarded_address_goes_only_to_the_nic_that_has_leased_it() {
    let hosts = |plan: &HostPlan| Vec::from_iter(rendered(Family::V4, plan).hosts.into_values());
    let reserved = "52:54:00:00:00:01,10.0.0.7,db.a.test\n";
    let unused = "id:fixed-5-0a000008,10.0.0.8\n";
    let external = "id:fixed-5-0a000009,10.0.0.9\n";
    let mut plan = with_forwards(&[7, 8, 200]);
    assert_eq!(hosts(&plan), [reserved, unused, external]);

    let lease = event(Change::Add, 8).lease;
    plan.leases = vec![stored(&lease)];
    assert_eq!(hosts(&plan), [reserved, "52:54:00:00:00:08,10.0.0.8\n", external]);

    let mac = "52:54:00:00:00:02".parse().unwrap();
    plan.fixed_addresses = vec![FixedAddress { network: lease.network, address: lease.address, mac }];
    assert_eq!(hosts(&plan), [reserved, unused, external], "another NIC has it as a fixed address");

    plan.fixed_addresses.clear();
    plan.leases = vec![stored(&LeaseReport { mac: "52:54:00:00:00:01".parse().ok(), ..lease })];
    assert_eq!(hosts(&plan), [reserved, unused, external], "its NIC has another reservation");
}

#[test]
fn forwarded_addresses_can_fill_a_range() {
    assert!(full_ranges(&with_forwards(&[6]), Timestamp(0)).is_empty());
    assert_eq!(full_ranges(&with_forwards(&[6, 8]), Timestamp(0)).len(), 1);
}
