//! Tests how guests react to the advertisements of the gateways as IPv6 routers.

use std::time::Duration;

use pvc_model::network::Network;
use pvc_model::network::host::GatewayRole;
use pvc_network::dhcp::Dhcp;
use tokio::time::{Instant, sleep};

use crate::lab::{Guest, LONG, change, in_lab, network, plan, settle};

/// A network in which guests make their own addresses with this prefix.
fn with_prefix(prefix: &str) -> Network {
    change(&network(1008), |managed| {
        managed.ipv4 = None;
        let ipv6 = managed.ipv6.as_mut().unwrap();
        ipv6.dhcp = None;
        ipv6.subnet = format!("{prefix}::/64").parse().unwrap();
        ipv6.gateway = format!("{prefix}::1").parse().ok();
    })
}

/// Waits until the guest has an address with this prefix. `filter` is "deprecated" or "-deprecated" (not deprecated).
async fn until_has(guest: &Guest, filter: &str, prefix: &str) {
    let shown = async |filter: &str| {
        let cmd = guest.cmd().args(["ip", "-6", "-brief", "address", "show", "dev", "eth0"]);
        cmd.args(filter.split_whitespace()).run(LONG).await.unwrap().stdout_text().into_owned()
    };
    let end = Instant::now() + LONG;
    while !shown(filter).await.contains(prefix) {
        assert!(Instant::now() < end, "no {filter} {prefix}: {}", shown("").await);
        sleep(Duration::from_millis(50)).await;
    }
}

/// If a network no longer has a prefix or a router, its guests stop using it within a moment.
#[test]
fn what_a_router_said_is_taken_back() {
    in_lab(|lab| async move {
        let (old, new) = (with_prefix("fd00:a"), with_prefix("fd00:b"));
        lab.bridge(&old).await;
        lab.gateways(&old).await;
        let (mut dhcp, _events) = Dhcp::new(&lab.site("hv1", "127.0.0.1"));
        settle(&mut dhcp, &plan(GatewayRole::Primary, &[&old])).await;
        let guest = lab.guest(&old, "web1", "52:54:00:00:08:01").await;
        until_has(&guest, "-deprecated", "fd00:a:").await;
        settle(&mut dhcp, &plan(GatewayRole::Primary, &[&new])).await;
        until_has(&guest, "-deprecated", "fd00:b:").await;
        until_has(&guest, "deprecated", "fd00:a:").await;
        assert!(!routes6(&guest).await.is_empty());
        // The repeats of the two withdrawals then alternate.
        sleep(Duration::from_secs(1)).await;
        let none = change(&new, |managed| managed.ipv6.as_mut().unwrap().gateway = None);
        settle(&mut dhcp, &plan(GatewayRole::Primary, &[&none])).await;
        until_has(&guest, "deprecated", "fd00:b:").await;
        for _ in 0..12 {
            let routes = guest.cmd().args(["ip", "-6", "route", "show", "default"]).run(LONG).await.unwrap();
            assert_eq!(routes.stdout_text(), "");
            sleep(Duration::from_millis(250)).await;
        }
    });
}

/// The next router withdraws what another host or an earlier process has advertised.
#[test]
fn a_prefix_that_changed_around_a_restart_or_a_take_over_is_taken_back() {
    in_lab(|lab| async move {
        let [first, second, third] = ["fd00:a", "fd00:b", "fd00:c"].map(with_prefix);
        lab.bridge(&first).await;
        lab.gateways(&first).await;
        let (hv1, hv2) = (lab.site("hv1", "127.0.0.1"), lab.site("hv2", "127.0.0.1"));
        let (mut dhcp, events) = Dhcp::new(&hv1);
        settle(&mut dhcp, &plan(GatewayRole::Primary, &[&first])).await;
        let guest = lab.guest(&first, "web1", "52:54:00:00:08:01").await;
        until_has(&guest, "-deprecated", "fd00:a:").await;

        drop((dhcp, events));
        let (mut dhcp, _events) = Dhcp::new(&hv1);
        settle(&mut dhcp, &plan(GatewayRole::Primary, &[&second])).await;
        until_has(&guest, "-deprecated", "fd00:b:").await;
        until_has(&guest, "deprecated", "fd00:a:").await;

        // The next primary has seen the old prefix, but has never sent anything to the guest.
        let (mut next, events) = Dhcp::new(&hv2);
        settle(&mut next, &plan(GatewayRole::Standby, &[&second])).await;
        settle(&mut dhcp, &plan(GatewayRole::Standby, &[&second])).await;
        settle(&mut next, &plan(GatewayRole::Standby, &[&third])).await;
        settle(&mut next, &plan(GatewayRole::Primary, &[&third])).await;
        until_has(&guest, "-deprecated", "fd00:c:").await;
        until_has(&guest, "deprecated", "fd00:b:").await;

        // Since a restart the network has no router.
        drop((next, events));
        let (mut next, _events) = Dhcp::new(&hv2);
        let none = change(&third, |managed| managed.ipv6.as_mut().unwrap().gateway = None);
        settle(&mut next, &plan(GatewayRole::Primary, &[&none])).await;
        until_has(&guest, "deprecated", "fd00:c:").await;
    });
}

/// The next primary advertises the same, so nothing is withdrawn.
#[test]
fn a_hand_over_takes_no_router_away() {
    in_lab(|lab| async move {
        let net = with_prefix("fd00:a");
        lab.bridge(&net).await;
        lab.gateways(&net).await;
        let (mut dhcp, _events) = Dhcp::new(&lab.site("hv1", "127.0.0.1"));
        settle(&mut dhcp, &plan(GatewayRole::Primary, &[&net])).await;
        let guest = lab.guest(&net, "web1", "52:54:00:00:08:01").await;
        until_has(&guest, "-deprecated", "fd00:a:").await;
        settle(&mut dhcp, &plan(GatewayRole::Leaving, &[&net])).await;
        sleep(Duration::from_secs(1)).await;
        until_has(&guest, "-deprecated", "fd00:a:").await;
        let routes = guest.cmd().args(["ip", "-6", "route", "show", "default"]).run(LONG).await.unwrap();
        assert!(routes.stdout_text().contains("default via fe80::"), "{}", routes.stdout_text());
    });
}

/// The guest's default routes, as soon as it has one.
pub async fn routes6(guest: &Guest) -> String {
    let end = Instant::now() + LONG;
    loop {
        let routes = guest
            .cmd()
            .args(["ip", "-6", "route", "show", "default"])
            .run(LONG)
            .await
            .unwrap()
            .stdout_text()
            .into_owned();
        if !routes.is_empty() || Instant::now() > end {
            return routes;
        }
        sleep(Duration::from_millis(50)).await;
    }
}

/// Without DHCPv6, guests make their own addresses. A primary that is cut off is still their router.
#[test]
fn a_router_is_advertised_and_answers_also_when_cut_off() {
    in_lab(|lab| async move {
        let net = change(&network(1004), |managed| {
            managed.ipv4 = None;
            managed.ipv6.as_mut().unwrap().dhcp = None;
        });
        lab.bridge(&net).await;
        let (mut dhcp, _events) = Dhcp::new(&lab.site("hv1", "127.0.0.1"));
        // The gateway's address is added after the part is ready for it.
        settle(&mut dhcp, &plan(GatewayRole::CutOff, &[&net])).await;
        assert_eq!(dhcp.processes(), [None, None]);
        lab.gateways(&net).await;
        // This guest starts when the first advertisements have already been sent, so it has to ask.
        sleep(Duration::from_secs(1)).await;
        let guest = lab.guest(&net, "web1", "52:54:00:00:00:31").await;
        assert!(routes6(&guest).await.contains("default via fe80::"));
        let end = Instant::now() + LONG;
        while !guest.addresses6().await.contains("fd00:3ec::5054:ff:fe00:31/64") {
            assert!(Instant::now() < end, "{}", guest.addresses6().await);
        }
        settle(&mut dhcp, &plan(GatewayRole::Standby, &[&net])).await;
        let other = lab.guest(&net, "web2", "52:54:00:00:00:32").await;
        sleep(Duration::from_secs(6)).await;
        assert!(!other.addresses6().await.contains("fd00:"), "nobody is a router here");
    });
}
