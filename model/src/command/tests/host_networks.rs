//! The storage network and the migration network.

use std::net::IpAddr;

use super::ceph::own;
use crate::ceph::{Ceph, client_addresses, holds_all_disks};
use crate::command::Command::{self, *};
use crate::command::{ClusterPatch, MigrationEvent};
use crate::testing::{Cluster, name};

const SUBNET: &str = "10.9.0.0/24";

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn has(c: &mut Cluster, node: &str, addresses: &[&str]) {
    let mut facts = c.world.nodes[&name(node)].status.facts.clone();
    facts.addresses = addresses.iter().map(|text| ip(text)).collect();
    c.tells_facts(node, facts);
}

fn cluster() -> Cluster {
    let mut c = Cluster::newest(&["hv1", "hv2"]);
    has(&mut c, "hv1", &["192.0.2.1", "10.9.0.1"]);
    has(&mut c, "hv2", &["192.0.2.2", "10.9.0.2"]);
    c
}

fn set(patch: ClusterPatch) -> Command {
    UpdateCluster { patch, expected_revision: 0 }
}

fn storage(subnet: &str) -> Command {
    set(ClusterPatch { storage_network: Some(subnet.parse().ok()), ..Default::default() })
}

#[test]
fn each_node_needs_its_own_address() {
    assert_eq!(Cluster::of(&["hv1"]).rule(storage(SUBNET)), "feature-level");
    let mut c = cluster();
    assert_eq!(c.rule(storage("10.8.0.0/24")), "address-in-network");
    has(&mut c, "hv2", &["10.9.0.1"]);
    assert_eq!(c.rule(storage(SUBNET)), "address-in-network");
}

#[test]
fn a_host_is_probed_there_and_closed_to_guests() {
    let mut c = cluster();
    c.ok(storage(SUBNET));
    let node = &c.world.nodes[&name("hv2")];
    assert_eq!(c.world.doors(node)[1..], [("storage".to_owned(), "10.9.0.2:7371".to_owned())]);
    let closed = c.world.host_addresses(&c.world.nodes[&name("hv1")]).closed;
    assert_eq!(closed, ["192.0.2.1", "10.9.0.1", "10.9.0.2"].map(ip).into(), "hv2 is a hypervisor");
}

#[test]
fn coordinators_learn_the_addresses_of_all_bmcs() {
    let mut c = cluster();
    let mut node = crate::Node::clone(&c.world.nodes[&name("hv2")]);
    node.spec.bmc = Some(crate::bmc::Bmc { address: "198.51.100.2:623".to_owned(), ..Default::default() });
    c.put(crate::Object::Node(node));
    let bmcs = |of: &str| c.world.host_addresses(&c.world.nodes[&name(of)]).bmcs;
    assert_eq!(Vec::from_iter(bmcs("hv1")), [ip("198.51.100.2")]);
    assert!(bmcs("hv2").is_empty(), "a hypervisor does not route");
}

#[test]
fn ceph_keeps_its_addresses_until_a_host_has_its_turn() {
    let mut c = cluster();
    c.ok(SetCeph(Box::new(Ceph { founder: None, ..own("hv1") })));
    let old = c.world.nodes[&name("hv1")].cluster_address().unwrap();
    let seen = |c: &Cluster| {
        let ceph = c.world.ceph().unwrap();
        (ceph.listen_address(&c.world, &c.world.nodes[&name("hv1")]).unwrap(), ceph.addresses(&c.world))
    };
    c.ok(storage(SUBNET));
    assert_eq!(seen(&c), (old, vec![old.to_string(), "10.9.0.1".to_owned()]));
    assert_eq!(c.rule(storage("")), "ceph-at-rest", "the only monitor may have moved");
    assert_eq!(
        c.ok(MoveCephHosts { nodes: vec![name("hv1")], to: None }),
        0,
        "it was meant for another move"
    );
    c.ok(MoveCephHosts { nodes: vec![name("hv1")], to: SUBNET.parse().ok() });
    assert_eq!(seen(&c), (ip("10.9.0.1"), vec!["10.9.0.1".to_owned()]));
}

#[test]
fn blocking_the_cluster_address_proves_nothing_in_a_storage_network() {
    let mut c = cluster();
    c.ok(SetCeph(Box::new(Ceph { founder: None, ..own("hv1") })));
    assert!(holds_all_disks(&c.world, &name("hv2")));
    c.ok(storage(SUBNET));
    assert!(!holds_all_disks(&c.world, &name("hv2")));
    let mut facts = c.world.nodes[&name("hv2")].status.facts.clone();
    facts.ceph.addresses = [ip("10.9.0.2")].into();
    c.tells_facts("hv2", facts);
    let node = &c.world.nodes[&name("hv2")];
    assert_eq!(client_addresses(&c.world, node), [ip("10.9.0.2"), node.cluster_address().unwrap()].into());
}

#[test]
fn a_migration_uses_its_network_if_both_hosts_are_in_it() {
    for (source, expected) in [("10.9.0.1", Some(ip("10.9.0.2"))), ("192.0.2.1", None)] {
        let mut c = cluster();
        let migration_network = Some(SUBNET.parse().ok());
        c.ok(set(ClusterPatch {
            migration_network,
            migration_bandwidth_mib: Some(40),
            ..Default::default()
        }));
        has(&mut c, "hv1", &[source]);
        c.running("a", "hv1");
        c.ok(MigrateVm { name: name("a"), node: Some(name("hv2")), method: None });
        c.tells("hv2", "a", MigrationEvent::Ready);
        let migration = c.vm("a").migration.unwrap();
        assert_eq!((migration.data_address, migration.bandwidth_mib), (expected, 40));
    }
}
