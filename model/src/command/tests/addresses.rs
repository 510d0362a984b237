//! Who gets an address or a host name that two NICs want.

use super::leases::{lease, lent, mac, report, with_primary};
use super::networks::{network, vni};
use crate::command::Command::{self, *};
use crate::command::NetworkCommand::AddReservation;
use crate::command::SpecPatch;
use crate::network::addresses::{self, Source};
use crate::network::lease::LeaseReport;
use crate::network::{Attachment, Reservation};
use crate::nic::Nic;
use crate::testing::{Cluster, name, spec};
use crate::vm::VmSpec;

const HOUR: u64 = 3600;

fn create(cluster: &mut Cluster, vm: &str, last: u8, fixed: &[&str]) {
    let addresses = fixed.iter().map(|address| address.parse().unwrap()).collect();
    let nic = Nic { mac: Some(mac(last)), addresses, ..Nic::new(Attachment::Network(vni(1001))) };
    cluster.ok(CreateVm { name: name(vm), spec: VmSpec { nics: vec![nic], ..spec() } });
}

fn lease_to(cluster: &mut Cluster, last: u8, hostname: Option<&str>) {
    let request = LeaseReport {
        hostname: hostname.map(name),
        ..lease(cluster, &format!("10.1.0.10{last}"), last, HOUR)
    };
    cluster.ok(report(1, vec![request], vec![]));
}

fn hostnames(cluster: &Cluster) -> Vec<&str> {
    cluster
        .world
        .leases_of(vni(1001))
        .map(|lease| lease.hostname.as_ref().map_or("-", |name| name.as_str()))
        .collect()
}

fn remove_nic(vm: &str, last: u8) -> Command {
    let patch = Box::new(SpecPatch { remove_nics: [mac(last)].into(), ..SpecPatch::default() });
    UpdateVm { name: name(vm), patch, expected_revision: 0 }
}

fn reserve(last: u8, address: &str) -> Command {
    let reservation = Reservation {
        mac: mac(last),
        ipv4: address.parse().ok(),
        ipv6: None,
        hostname: name(&format!("host{last}")),
    };
    network(AddReservation { network: name("lan"), reservation, expected_revision: 0 })
}

#[test]
fn a_name_stays_with_its_nic() {
    let mut cluster = with_primary();
    create(&mut cluster, "www", 1, &[]);
    create(&mut cluster, "copy", 2, &[]);
    lease_to(&mut cluster, 1, Some("www"));
    // This is how dnsmasq moves a name to the client that has sent it last.
    lease_to(&mut cluster, 1, None);
    lease_to(&mut cluster, 2, Some("www"));
    assert_eq!(hostnames(&cluster), ["www", "-"]);

    lease_to(&mut cluster, 1, Some("old"));
    lease_to(&mut cluster, 2, Some("www"));
    assert_eq!(hostnames(&cluster), ["old", "www"]);
}

#[test]
fn a_lease_without_a_nic_holds_no_name() {
    let mut cluster = with_primary();
    create(&mut cluster, "successor", 2, &[]);
    lease_to(&mut cluster, 1, Some("www"));
    lease_to(&mut cluster, 2, Some("www"));
    lease_to(&mut cluster, 1, None);
    assert_eq!(hostnames(&cluster), ["-", "www"]);
}

#[test]
fn a_lease_ends_with_its_nic() {
    let mut cluster = with_primary();
    for (last, vm) in [(1, "a"), (2, "b"), (3, "c")] {
        create(&mut cluster, vm, last, &[]);
        lease_to(&mut cluster, last, Some(vm));
    }
    cluster.ok(RenameVm { name: name("c"), new_name: name("d"), expected_revision: 0 });
    cluster.ok(remove_nic("a", 1));
    assert_eq!(lent(&cluster), ["10.1.0.102", "10.1.0.103"]);
    cluster.ok(DeleteVm { name: name("b"), delete_volumes: false, expected_revision: 0 });
    assert_eq!(lent(&cluster), ["10.1.0.103"]);
}

#[test]
fn a_reservation_takes_effect_or_names_the_holder() {
    let mut cluster = with_primary();
    create(&mut cluster, "leasing", 1, &[]);
    create(&mut cluster, "fixed", 2, &["10.1.0.50"]);
    create(&mut cluster, "new", 3, &[]);
    lease_to(&mut cluster, 1, None);
    lease_to(&mut cluster, 9, None);
    let unknown = mac(9).to_string();
    for (address, holder) in
        [("10.1.0.101", "vm/leasing"), ("10.1.0.50", "vm/fixed"), ("10.1.0.109", &unknown)]
    {
        let refusal = cluster.run(reserve(3, address)).unwrap_err();
        assert!(refusal.rule == "address-taken" && refusal.detail.contains(holder), "{refusal}");
    }
    cluster.ok(reserve(1, "10.1.0.101"));
    cluster.ok(reserve(2, "10.1.0.50"));
    cluster.now += 2 * HOUR * 1000;
    cluster.ok(reserve(3, "10.1.0.109"));
    assert!(!lent(&cluster).contains(&"10.1.0.109".to_owned()), "the expired lease is gone");
}

#[test]
fn fixed_addresses_are_kept_from_dhcp_and_may_be_shared() {
    let mut cluster = with_primary();
    create(&mut cluster, "a", 1, &["10.1.0.50", "10.1.0.150"]);
    create(&mut cluster, "b", 2, &["10.1.0.50"]);
    lease_to(&mut cluster, 1, None);
    let world = &cluster.world;
    let kept = addresses::fixed_in_ranges(world);
    assert_eq!(Vec::from_iter(kept.iter().map(|fixed| fixed.address.to_string())), ["10.1.0.150"]);

    let nic = &cluster.vm("a").spec.nics[0];
    let held = addresses::of_nic(world, nic);
    assert_eq!(
        Vec::from_iter(held.iter().map(|held| held.source)),
        [Source::Fixed, Source::Leased, Source::Fixed]
    );
    assert_eq!(addresses::shared_with(world, nic, held[0]), [&name("b")].into());
    assert!(addresses::shared_with(world, nic, held[2]).is_empty());
}
