//! The floating address on a real device.

use std::net::IpAddr;
use std::time::Duration;

use pvc_model::primary::Floating;
use pvc_node::primary::addresses::Addresses;
use pvc_node::primary::iproute::IpRoute;
use pvc_process::Cmd;

async fn ip(line: &str) {
    Cmd::new("ip").args(line.split(' ')).run(Duration::from_secs(60)).await.expect(line);
}

#[tokio::test]
async fn the_hosts_own_address_stays_if_it_was_added_after_the_floating_one() {
    // SAFETY: it takes a number, and changes only this thread.
    if unsafe { libc::unshare(libc::CLONE_NEWNET) } != 0 {
        pvc_process::skip_test("it needs root, for a network namespace");
        return;
    }
    // As on Debian 12. A new namespace has the machine's settings.
    for device in ["all", "default"] {
        std::fs::write(format!("/proc/sys/net/ipv4/conf/{device}/promote_secondaries"), "0")
            .expect("a setting");
    }
    ip("link add eth0 up type bridge").await;
    let floating = Floating {
        address: "10.0.0.9/24".parse().expect("an address"),
        device: "eth0".parse().expect("a device"),
    };
    IpRoute.add(&floating).await.expect("added");
    ip("address add 10.0.0.11/24 dev eth0").await;
    IpRoute.remove(&floating).await.expect("removed");
    let mut left = IpRoute.look(&floating.device).await.expect("the device").addresses;
    left.retain(IpAddr::is_ipv4);
    assert_eq!(left, [IpAddr::from([10, 0, 0, 11])]);
}
