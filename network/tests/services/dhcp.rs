//! Tests with dnsmasq, its script, and real DHCP clients in guests.

use std::time::Duration;

use pvc_model::network::Reservation;
use pvc_model::network::addresses::FixedAddress;
use pvc_model::network::host::GatewayRole;
use pvc_network::dhcp::{Change, Dhcp, Events, LeaseEvent};
use tokio::time::timeout;

use crate::lab::{LONG, address, change, in_lab, network, plan, reservation, settle, stored, until};
use crate::routers::routes6;

async fn next(events: &mut Events) -> LeaseEvent {
    timeout(LONG, events.next()).await.expect("a report of a DHCP server").expect("the part is there").1
}

async fn nothing(events: &mut Events) {
    let heard = timeout(Duration::from_millis(1500), events.next()).await;
    assert!(heard.is_err(), "nothing was to be reported: {heard:?}");
}

/// A lease is reported from the guest through the script into the plan. The next primary gives out the same address.
#[test]
fn leases_outlive_the_primary() {
    in_lab(|lab| async move {
        let net = network(1001);
        lab.bridge(&net).await;
        lab.gateways(&net).await;
        let guest = lab.guest(&net, "web1", "52:54:00:00:00:01").await;
        let mut plan = plan(GatewayRole::Primary, &[&net]);

        let (mut first, mut events) = Dhcp::new(&lab.site("hv1", "127.0.0.1"));
        settle(&mut first, &plan).await;
        let told = guest.dhcp4(None).await.unwrap();
        let four = next(&mut events).await;
        assert_eq!((four.change, four.lease.address.to_string()), (Change::Add, told["ip"].clone()));
        assert_eq!(four.lease.mac, "52:54:00:00:00:01".parse().ok());
        assert_eq!(four.lease.hostname.as_ref().map(|name| name.as_str()), Some("web1"));
        assert_eq!(told["router"], "10.4.1.1");
        assert_eq!(told["dns"], "10.4.1.1");
        assert_eq!(told["domain"], "net1001.test");
        assert_eq!(told["mtu"], "1450", "what the bridge takes");
        assert_eq!(told["lease"], "3600");

        let told6 = guest.dhcp6().await.unwrap();
        let six = next(&mut events).await;
        assert_eq!(
            (six.change, six.lease.address.to_string()),
            (Change::Add, told6["new_ip6_address"].clone())
        );
        assert_eq!(six.lease.mac, four.lease.mac, "of DHCPv6 too");
        assert!(six.lease.iaid.is_some() && !six.lease.client_id.is_empty());
        assert!(told6["new_dhcp6_name_servers"].contains("fd00:3e9::1"), "{told6:?}");
        let server = told6["new_dhcp6_server_id"].clone();

        // The guest finds its router by advertisements, and makes no address of its own.
        let route = routes6(&guest).await;
        assert!(route.contains("default via fe80::") && route.contains("mtu 1450"), "{route}");
        assert!(!guest.addresses6().await.contains("fd00:"), "not by itself");

        // The leases are stored, and the first primary dies. The stored addresses are replaced with ones that no server
        // would choose by itself, because a server derives its choice from the MAC address.
        let mut leases = [four.lease.clone(), six.lease.clone()];
        leases[0].address = address("10.4.1.177");
        leases[1].address = address("fd00:3e9::177");
        plan.leases = leases.iter().map(|lease| stored(lease, 20)).collect();
        plan.revision = 20;
        for process in first.processes().into_iter().flatten() {
            process.stop(Duration::ZERO).await.unwrap();
        }
        drop(first);
        let (mut second, mut events) = Dhcp::new(&lab.site("hv2", "127.0.0.1"));
        settle(&mut second, &plan).await;
        nothing(&mut events).await;
        assert_eq!(guest.dhcp4(None).await.unwrap()["ip"], "10.4.1.177");
        let told6 = guest.dhcp6().await.unwrap();
        assert_eq!(told6["new_ip6_address"], "fd00:3e9::177");
        assert_eq!(told6["new_dhcp6_server_id"], server, "it is the same server to the guest");
        // No other guest gets this address, even if it asks for it.
        let other = lab.guest(&net, "thief", "52:54:00:00:00:02").await;
        assert_ne!(other.dhcp4(Some("10.4.1.177")).await.unwrap()["ip"], "10.4.1.177");

        // A lease that was reported, but is not in a plan yet, is still known after a restart of the server.
        let mut lent = None;
        while lent.is_none() {
            let event = next(&mut events).await;
            lent = (event.lease.mac == "52:54:00:00:00:02".parse().ok()).then_some(event.lease.address);
        }
        let before = second.processes()[0].unwrap();
        before.stop(Duration::ZERO).await.unwrap();
        let mut done = settle(&mut second, &plan).await;
        done.retain(|word| word.contains("dhcp4"));
        assert_eq!(done, ["started dhcp4 for 1 networks"]);
        let third = lab.guest(&net, "other", "52:54:00:00:00:03").await;
        let wished = lent.unwrap().to_string();
        assert_ne!(third.dhcp4(Some(&wished)).await.unwrap()["ip"], wished);
    });
}

#[test]
fn reservations_are_lent_changed_and_taken_back() {
    in_lab(|lab| async move {
        let net = network(1002);
        let mac = "52:54:00:00:00:11";
        let reserved =
            |ip: &str| change(&net, |managed| managed.reservations = vec![reservation(mac, ip, "db")]);
        lab.bridge(&net).await;
        lab.gateways(&net).await;
        let guest = lab.guest(&net, "db1", mac).await;
        let (mut dhcp, mut events) = Dhcp::new(&lab.site("hv1", "127.0.0.1"));
        let mut primary = plan(GatewayRole::Primary, &[&reserved("10.4.2.33")]);
        settle(&mut dhcp, &primary).await;
        let told = guest.dhcp4(None).await.unwrap();
        assert_eq!((told["ip"].as_str(), told["hostname"].as_str()), ("10.4.2.33", "db"));
        let event = next(&mut events).await;
        assert_eq!(
            event.lease.hostname.as_ref().map(|name| name.as_str()),
            Some("db"),
            "not as it calls itself"
        );
        primary.leases = vec![stored(&event.lease, 20)];

        // The reserved address changes, and the lease of the old one is removed.
        primary.networks = plan(GatewayRole::Primary, &[&reserved("10.4.2.34")]).networks;
        primary.leases.clear();
        settle(&mut dhcp, &primary).await;
        until_lent(&guest, "10.4.2.34").await;

        // The reservation is removed.
        primary.networks = plan(GatewayRole::Primary, &[&net]).networks;
        primary.leases.clear();
        let before = dhcp.processes()[0];
        let done = settle(&mut dhcp, &primary).await;
        assert_eq!(done, ["changed dhcp4's reservations"]);
        assert_eq!(dhcp.processes()[0], before, "a reservation needs no restart");
    });
}

/// Some host names are keywords of dnsmasq.
#[test]
fn a_reserved_name_is_a_name_whatever_it_looks_like() {
    in_lab(|lab| async move {
        let reserved = (1..).zip(["ignore", "100", "3d", "infinite"]);
        let reserved = reserved.map(|(number, name)| {
            (format!("52:54:00:00:05:{number:02x}"), format!("10.4.5.{}", 30 + number), name)
        });
        let reserved: Vec<(String, String, &str)> = reserved.collect();
        let net = change(&network(1005), |managed| {
            managed.reservations =
                reserved.iter().map(|(mac, ip, name)| reservation(mac, ip, name)).collect();
        });
        lab.bridge(&net).await;
        lab.gateways(&net).await;
        let (mut dhcp, mut events) = Dhcp::new(&lab.site("hv1", "127.0.0.1"));
        settle(&mut dhcp, &plan(GatewayRole::Primary, &[&net])).await;
        for (number, (mac, ip, name)) in (1..).zip(&reserved) {
            let guest = lab.guest(&net, &format!("g{number}"), mac).await;
            let told = guest.dhcp4(None).await.unwrap();
            assert_eq!([&told["ip"], &told["hostname"], &told["lease"]], [ip.as_str(), name, "3600"]);
            let lent = next(&mut events).await.lease;
            assert_eq!(lent.hostname.as_ref().map(|name| name.as_str()), Some(*name));
        }
    });
}

/// Two guests with copied disks send the same identifier.
#[test]
fn a_nic_is_known_by_its_address_and_not_by_what_its_guest_says() {
    in_lab(|lab| async move {
        let net = network(1006);
        lab.bridge(&net).await;
        lab.gateways(&net).await;
        let (mut dhcp, _events) = Dhcp::new(&lab.site("hv1", "127.0.0.1"));
        settle(&mut dhcp, &plan(GatewayRole::Primary, &[&net])).await;
        let same = ["-x", "0x3d:ff00000001000200000a0b0c0d"];
        let mut lent = Vec::new();
        for (label, mac) in [("one", "52:54:00:00:06:01"), ("two", "52:54:00:00:06:02")] {
            let guest = lab.guest(&net, label, mac).await;
            lent.push(guest.dhcp4_with(&same).await.unwrap()["ip"].clone());
            // The same NIC gets the same address, whatever identifier it sends.
            assert_eq!(guest.dhcp4(None).await.unwrap()["ip"], lent[lent.len() - 1]);
        }
        assert_ne!(lent[0], lent[1]);
    });
}

/// DHCPv6 can't tell such guests apart; what is reserved goes by the MAC all the same.
#[test]
fn guests_of_one_disk_have_an_ipv6_address_each_if_it_is_reserved() {
    const SAME: &str = "\\000\\002\\000\\000\\253\\021\\001\\002\\003\\004";
    in_lab(|lab| async move {
        let reserved = [("52:54:00:00:0a:01", "fd00:3f2::111"), ("52:55:00:00:0a:01", "fd00:3f2::122")];
        let net = change(&network(1010), |managed| {
            let reserve = |(number, (mac, ipv6)): (u8, (&str, &str))| Reservation {
                ipv6: ipv6.parse().ok(),
                ..reservation(mac, &format!("10.4.10.{number}"), &format!("web{number}"))
            };
            managed.reservations = (2..).zip(reserved).map(reserve).collect();
        });
        lab.bridge(&net).await;
        lab.gateways(&net).await;
        let (mut dhcp, _events) = Dhcp::new(&lab.site("hv1", "127.0.0.1"));
        settle(&mut dhcp, &plan(GatewayRole::Primary, &[&net])).await;
        let one = lab.guest(&net, "one", reserved[0].0).await;
        let two = lab.guest(&net, "two", reserved[1].0).await;
        for _ in 0..2 {
            for (guest, (_, address)) in [&one, &two].into_iter().zip(reserved) {
                assert_eq!(guest.dhcp6_as(SAME).await.unwrap()["new_ip6_address"], address);
            }
        }
    });
}

#[test]
fn a_fixed_address_is_not_leased() {
    in_lab(|lab| async move {
        let net = change(&network(1011), |managed| {
            for (subnet, last) in [(&mut managed.ipv4, "10.4.11.101"), (&mut managed.ipv6, "fd00:3f3::101")] {
                subnet.as_mut().unwrap().dhcp.as_mut().unwrap().last = address(last);
            }
        });
        lab.bridge(&net).await;
        lab.gateways(&net).await;
        let mac = "52:54:00:00:0b:09".parse().unwrap();
        let mut plan = plan(GatewayRole::Primary, &[&net]);
        let fixed = |text| FixedAddress { network: net.vni, address: address(text), mac };
        plan.fixed_addresses = ["10.4.11.100", "fd00:3f3::100"].map(fixed).into();
        let (mut dhcp, _events) = Dhcp::new(&lab.site("hv1", "127.0.0.1"));
        settle(&mut dhcp, &plan).await;
        let guest = lab.guest(&net, "one", "52:54:00:00:0b:01").await;
        assert_eq!(guest.dhcp4(Some("10.4.11.100")).await.unwrap()["ip"], "10.4.11.101");
        assert_eq!(guest.dhcp6().await.unwrap()["new_ip6_address"], "fd00:3f3::101");
    });
}

/// In a network that lends nothing else.
#[test]
fn what_is_reserved_is_lent_without_a_range() {
    in_lab(|lab| async move {
        let mac = "52:54:00:00:07:01";
        let net = change(&network(1007), |managed| {
            let ipv6 = "fd00:3ef::33".parse().ok();
            managed.reservations = vec![Reservation { ipv6, ..reservation(mac, "10.4.7.33", "db") }];
            managed.ipv4.as_mut().unwrap().dhcp = None;
            managed.ipv6.as_mut().unwrap().dhcp = None;
        });
        lab.bridge(&net).await;
        lab.gateways(&net).await;
        let (mut dhcp, _events) = Dhcp::new(&lab.site("hv1", "127.0.0.1"));
        settle(&mut dhcp, &plan(GatewayRole::Primary, &[&net])).await;
        let guest = lab.guest(&net, "db", mac).await;
        assert_eq!(guest.dhcp4(None).await.unwrap()["ip"], "10.4.7.33");
        assert_eq!(guest.dhcp6().await.unwrap()["new_ip6_address"], "fd00:3ef::33");
        let other = lab.guest(&net, "other", "52:54:00:00:07:02").await;
        assert!(other.dhcp4(None).await.is_err(), "it is nobody's");
    });
}

async fn until_lent(guest: &crate::lab::Guest, wanted: &str) {
    for _ in 0..10 {
        if guest.dhcp4(None).await.is_ok_and(|told| told["ip"] == wanted) {
            return;
        }
    }
    panic!("{wanted} has no lease");
}

/// The server processes are killed, taken over and stopped, and always reach the state that the plan wants.
#[test]
fn servers_are_kept_and_adopted() {
    in_lab(|lab| async move {
        let net = network(1003);
        lab.bridge(&net).await;
        lab.gateways(&net).await;
        let site = lab.site("hv1", "127.0.0.1");
        let primary = plan(GatewayRole::Primary, &[&net]);
        let (mut dhcp, mut events) = Dhcp::new(&site);

        // Ready: everything is prepared, but no server runs.
        let ready = plan(GatewayRole::Ready, &[&net]);
        settle(&mut dhcp, &ready).await;
        assert_eq!(dhcp.processes(), [None, None]);
        assert!(site.run_dir.join("dhcp/dhcp4.conf").exists());

        settle(&mut dhcp, &primary).await;
        let first = dhcp.processes();
        assert!(first.iter().all(Option::is_some));
        let guest = lab.guest(&net, "web1", "52:54:00:00:00:21").await;
        guest.dhcp4(None).await.unwrap();
        let lent = next(&mut events).await.lease;

        // The daemon restarts. It takes over the same processes, and leases from the time in between are reported
        // again.
        drop((dhcp, events));
        let (mut dhcp, mut events) = Dhcp::new(&site);
        let done = settle(&mut dhcp, &primary).await;
        // The router advertisements are also sent again.
        assert_eq!(done, ["changed the IPv6 router advertisements", "took over dhcp4", "took over dhcp6"]);
        assert_eq!(dhcp.processes(), first);
        let again = next(&mut events).await;
        assert_eq!((again.change, &again.lease), (Change::Old, &lent));

        // This also works if the process file was never written.
        drop((dhcp, events));
        std::fs::remove_file(site.run_dir.join("dhcp/dhcp4.process")).unwrap();
        let (mut dhcp, mut events) = Dhcp::new(&site);
        settle(&mut dhcp, &primary).await;
        assert!(!first[0].unwrap().is_running(), "one of unknown configuration is replaced");
        assert!(dhcp.processes()[0].is_some_and(|process| process.is_running()));

        let killed = dhcp.processes()[1].unwrap();
        killed.signal(9).unwrap();
        until("it is dead", || !killed.is_running()).await;
        let mut stored_plan = primary.clone();
        stored_plan.leases = vec![stored(&lent, 20)];
        // The process has ended soon after its start, which is reported once.
        settle(&mut dhcp, &stored_plan).await;
        assert!(dhcp.processes()[1].is_some_and(|process| process.is_running() && process != killed));
        while timeout(Duration::from_millis(500), events.next()).await.is_ok() {}

        // Cut off: no addresses are given out.
        let running = dhcp.processes();
        settle(&mut dhcp, &plan(GatewayRole::CutOff, &[&net])).await;
        assert!(running.into_iter().flatten().all(|process| !process.is_running()));
        assert!(guest.dhcp4(None).await.is_err());
    });
}
