//! Tests of reading the real kernel's devices.

use std::fs;
use std::net::IpAddr;
use std::thread;

use pvc_model::network::host::HostPlan;
use pvc_model::primary::Floating;
use pvc_network::own_addresses;
use pvc_network::probe::floating::device_name;

use crate::lab::{Netns, can_run, site};

#[test]
fn a_device_is_found_by_its_alternative_name() {
    if !can_run() {
        return;
    }
    let netns = Netns::new("altname");
    netns.ip(&["link", "add", "name", "eno1", "type", "bridge"]);
    netns.ip(&["link", "property", "add", "dev", "eno1", "altname", "enp3s0f0"]);
    let floating = Floating { address: "192.0.2.9/24".parse().unwrap(), device: "enp3s0f0".parse().unwrap() };
    assert_eq!(netns.within(|| device_name(&floating)).as_deref(), Some("eno1"));
}

#[test]
fn a_device_with_an_alias_in_latin_1_does_not_hide_the_others() {
    if !can_run() {
        return;
    }
    let netns = Netns::new("alias");
    let dir = tempfile::tempdir().unwrap();
    let batch = dir.path().join("batch");
    fs::write(&batch, b"link add name eno1 type bridge\nlink set eno1 alias B\xfcro\n").unwrap();
    netns.ip(&["-batch", batch.to_str().unwrap()]);
    netns.ip(&["link", "add", "name", "eno2", "type", "bridge"]);
    netns.ip(&["addr", "add", "10.255.0.1/24", "dev", "eno2"]);
    let site = site("hv1", "10.255.0.1", dir.path());
    let plan = HostPlan::default();
    assert_eq!(netns.within(|| own_addresses(&plan, &site)).unwrap(), [IpAddr::from([10, 255, 0, 1])]);
}

/// As when many guests start. The list is too long for one message, so the kernel interrupts some dumps.
#[test]
fn devices_are_listed_while_others_are_created() {
    if !can_run() {
        return;
    }
    let netns = Netns::new("dump");
    let dir = tempfile::tempdir().unwrap();
    let add_devices = |prefix: &str, count: u32| {
        let batch = dir.path().join(prefix);
        let lines = (0..count).map(|number| format!("link add name {prefix}{number} type bridge\n"));
        fs::write(&batch, String::from_iter(lines)).unwrap();
        netns.ip(&["-batch", batch.to_str().unwrap()]);
    };
    add_devices("old", 100);
    netns.ip(&["addr", "add", "10.255.0.1/24", "dev", "old99"]);
    let site = site("hv1", "10.255.0.1", dir.path());
    thread::scope(|scope| {
        let creating = scope.spawn(|| (0..10).for_each(|round| add_devices(&format!("new{round}-"), 3)));
        netns.within(|| async {
            while !creating.is_finished() {
                let found = own_addresses(&HostPlan::default(), &site).await.unwrap();
                assert_eq!(found, [IpAddr::from([10, 255, 0, 1])]);
            }
        });
    });
}
