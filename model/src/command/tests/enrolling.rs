//! Servers that boot from the network and become nodes.

use std::net::Ipv4Addr;

use crate::Command;
use crate::command::Command::*;
use crate::command::{EnrollmentCommand, HostReport, InstallStage};
use crate::enrollment::{Hardware, HostDisk, InstallOrder, NewHostState};
use crate::feature::{Levels, NETWORK_ENROLLMENT};
use crate::node::{NodeFacts, NodeRole, Reachability};
use crate::testing::{Cluster, name};
use crate::time::Timestamp;
use crate::token::TokenKind;

fn ip(last: u8) -> Ipv4Addr {
    [192, 0, 2, last].into()
}

fn open(seconds: u64, addresses: Option<(u8, u8)>) -> Command {
    let addresses = addresses.map(|(first, last)| (ip(first), ip(last)));
    EnrollmentCommand::Open { lifetime_seconds: seconds, addresses, node: None }.into()
}

fn order(node: &str) -> InstallOrder {
    let accepted_by = "admin/test".to_owned();
    InstallOrder { node: name(node), disk: None, wipe: false, address: None, accepted_by }
}

fn accept(code: &str, order: InstallOrder) -> Command {
    EnrollmentCommand::Accept { name: name(code), order }.into()
}

/// A server with two disks: sda is empty, sdb holds data.
fn report(code: &str, mac: u8, stage: InstallStage) -> Command {
    let disk = |name: &str, used| HostDisk {
        name: name.into(),
        size_bytes: 1 << 38,
        model: "X".into(),
        serial: format!("SN-{name}"),
        used,
    };
    let hardware = Hardware {
        model: "Model".into(),
        serial: "S1".into(),
        system_uuid: String::new(),
        mac: format!("52:54:00:00:00:{mac:02x}").parse().unwrap(),
        address: ip(50 + mac),
        cpus: 4,
        memory_mib: 4096,
        disks: vec![disk("sda", false), disk("sdb", true)],
    };
    let problem = if stage == InstallStage::Failed { "no disk".to_owned() } else { String::new() };
    let key_hash = format!("key of {code}");
    EnrollmentCommand::Report(HostReport { code: name(code), key_hash, hardware, stage, problem }).into()
}

fn create_token(code: &str) -> Command {
    let (host, token) = (name(code), name(&format!("t-{code}")));
    EnrollmentCommand::CreateToken { host, token, secret_hash: "hash".into() }.into()
}

fn join(code: &str, key_of: &str, node: &str) -> Command {
    RedeemJoinToken {
        token: name(&format!("t-{code}")),
        secret_hash: "hash".into(),
        node: name(node),
        role: Some(NodeRole::Hypervisor),
        address: "192.0.2.51:7741".into(),
        key_hash: format!("key of {key_of}"),
        standby: false,
    }
}

fn has_image(c: &mut Cluster, node: &str, image: &str) {
    let facts = NodeFacts { new_host_image: image.into(), level: NETWORK_ENROLLMENT, ..NodeFacts::default() };
    c.ok(Report { node: name(node), session: 1, vms: vec![], volumes: vec![], facts: Some(facts) });
}

/// Two coordinators with images, and an open enrollment.
fn opened() -> Cluster {
    let mut c = Cluster::of_coordinators(&["hv1", "hv2"]);
    assert_eq!(c.rule(open(0, Some((50, 59)))), "feature-level");
    has_image(&mut c, "hv1", "");
    has_image(&mut c, "hv2", "");
    c.ok(RaiseLevel { leader: Levels { oldest: 1, newest: NETWORK_ENROLLMENT } });
    assert_eq!(c.rule(open(0, Some((50, 59)))), "image-needed");
    has_image(&mut c, "hv1", "trixie");
    has_image(&mut c, "hv2", "trixie");
    c.ok(open(3600, Some((50, 59))));
    c
}

fn state(c: &Cluster, host: &str) -> NewHostState {
    c.world.new_hosts[&name(host)].state
}

#[test]
fn a_server_is_accepted_installed_and_joins() {
    let mut c = opened();
    c.ok(report("aaaa-0001", 1, InstallStage::Waiting));
    assert_eq!(state(&c, "aaaa-0001"), NewHostState::Waiting);
    assert_eq!(c.ok(report("aaaa-0001", 1, InstallStage::Waiting)), 0, "nothing new costs nothing");
    assert_eq!(c.rule(create_token("aaaa-0001")), "new-host-installed");
    c.ok(accept("aaaa-0001", order("hv4")));
    c.ok(report("aaaa-0001", 1, InstallStage::Writing));
    assert_eq!(state(&c, "aaaa-0001"), NewHostState::Installing);
    c.ok(report("aaaa-0001", 1, InstallStage::Written));
    c.ok(create_token("aaaa-0001"));
    assert_eq!(c.rule(accept("aaaa-0001", order("hv5"))), "not-installed");

    assert_eq!(c.rule(join("aaaa-0001", "somebody", "hv4")), "token-for-key");
    assert_eq!(c.rule(join("aaaa-0001", "aaaa-0001", "hv5")), "token-for-node");
    c.ok(join("aaaa-0001", "aaaa-0001", "hv4"));
    assert!(c.world.nodes.contains_key(&name("hv4")));
    assert!(c.world.new_hosts.is_empty());
}

#[test]
fn what_is_refused() {
    let mut c = opened();
    assert_eq!(c.rule(open(59, None)), "enrollment-lifetime");
    assert_eq!(c.rule(open(0, Some((60, 50)))), "enrollment-addresses");
    let all = (Ipv4Addr::UNSPECIFIED, Ipv4Addr::BROADCAST);
    let all = EnrollmentCommand::Open { lifetime_seconds: 0, addresses: Some(all), node: None };
    assert_eq!(c.rule(all.into()), "enrollment-addresses");
    assert_eq!(c.rule(accept("aaaa-0001", order("hv4"))), "must-exist");
    c.ok(report("aaaa-0001", 1, InstallStage::Waiting));
    let on = |disk: &str, wipe| InstallOrder { disk: Some(disk.into()), wipe, ..order("hv4") };
    for (order, rule) in [
        (order("hv1"), "name-taken"),
        (InstallOrder { wipe: true, ..order("hv4") }, "wipe-names-disk"),
        (InstallOrder { address: Some(ip(1)), ..order("hv4") }, "address-free"),
        (on("sdc", false), "disk-exists"),
        (on("sdb", false), "disk-empty"),
        (on("sn-sdb", false), "disk-empty"),
    ] {
        assert_eq!(c.rule(accept("aaaa-0001", order)), rule);
    }
    c.ok(accept("aaaa-0001", on("sdb", true)));
    c.ok(report("aaaa-0002", 2, InstallStage::Waiting));
    assert_eq!(c.rule(accept("aaaa-0002", order("hv4"))), "name-taken");
    let same = InstallOrder { address: Some(ip(51)), ..order("hv5") };
    assert_eq!(c.rule(accept("aaaa-0002", same)), "address-free");
}

#[test]
fn nobody_new_reports_to_a_closed_enrollment() {
    let mut c = opened();
    c.ok(report("aaaa-0001", 1, InstallStage::Waiting));
    c.ok(report("aaaa-0002", 2, InstallStage::Waiting));
    c.ok(accept("aaaa-0002", order("hv4")));
    c.ok(EnrollmentCommand::Close.into());
    assert_eq!(c.rule(report("aaaa-0001", 1, InstallStage::Waiting)), "enrollment-open");
    assert!(!c.world.new_hosts.contains_key(&name("aaaa-0001")));
    c.ok(report("aaaa-0002", 2, InstallStage::Written));

    // It keeps its addresses, and also ends by itself.
    c.ok(open(60, None));
    c.ok(report("aaaa-0003", 3, InstallStage::Waiting));
    c.now += 60_000;
    assert_eq!(c.rule(report("aaaa-0004", 4, InstallStage::Waiting)), "enrollment-open");
    c.ok(Prune);
    assert!(!c.world.new_hosts.contains_key(&name("aaaa-0003")));
}

#[test]
fn a_server_that_boots_again_has_another_key() {
    let mut c = opened();
    c.ok(report("aaaa-0001", 1, InstallStage::Waiting));
    c.ok(report("bbbb-0001", 1, InstallStage::Waiting));
    assert_eq!(c.world.new_hosts.len(), 1);

    // Anybody can report this MAC address, so an accepted server is only replaced by an administrator.
    c.ok(accept("bbbb-0001", order("hv4")));
    c.ok(report("cccc-0001", 1, InstallStage::Waiting));
    assert_eq!(state(&c, "bbbb-0001"), NewHostState::Installing);
    assert_eq!(state(&c, "cccc-0001"), NewHostState::Waiting);
    c.ok(accept("cccc-0001", order("hv4")));
    assert_eq!(c.world.new_hosts.len(), 1);
}

#[test]
fn an_expected_server_is_known_by_its_mac_address() {
    let mut c = opened();
    let mac = "52:54:00:00:00:01".parse().unwrap();
    let expect = || EnrollmentCommand::Expect { mac, order: order("hv4") }.into();
    c.ok(expect());
    assert_eq!(c.rule(expect()), "name-taken");
    let host = "52-54-00-00-00-01";
    assert_eq!(state(&c, host), NewHostState::Expected);
    c.ok(EnrollmentCommand::Close.into());
    assert_eq!(state(&c, host), NewHostState::Expected, "it is expected for the next time");

    // It may boot again while it is not installed.
    c.ok(report("aaaa-0001", 1, InstallStage::Writing));
    c.ok(report("aaaa-0002", 1, InstallStage::Written));
    assert_eq!(state(&c, host), NewHostState::Installed);
    assert_eq!(c.rule(report("aaaa-0003", 1, InstallStage::Waiting)), "enrollment-open");
    c.ok(create_token(host));
    let token = &c.world.tokens[&name(&format!("t-{host}"))];
    assert!(matches!(&token.kind, TokenKind::Join { key_hash: Some(key), .. } if key == "key of aaaa-0002"));
    c.ok(EnrollmentCommand::Delete { name: name(host) }.into());
    assert!(!c.world.tokens.contains_key(&name(&format!("t-{host}"))), "it can't join any more");
}

#[test]
fn an_expected_server_wipes_no_other_disk_that_has_got_the_name_in_a_reboot() {
    for (disk, swapped, wipes) in [("sdb", false, true), ("sdb", true, false), ("SN-sdb", true, true)] {
        let mut c = opened();
        let order = InstallOrder { disk: Some(disk.into()), wipe: true, ..order("hv4") };
        c.ok(EnrollmentCommand::Expect { mac: "52:54:00:00:00:01".parse().unwrap(), order }.into());
        c.ok(report("aaaa-0001", 1, InstallStage::Writing));
        let host = name("52-54-00-00-00-01");
        let mut hardware = c.world.new_hosts[&host].hardware.clone().unwrap();
        if swapped {
            hardware.disks[0].name = "sdb".into();
            hardware.disks[1].name = "sda".into();
        }
        let again = HostReport {
            code: name("aaaa-0002"),
            key_hash: "another key".into(),
            hardware,
            stage: InstallStage::Waiting,
            problem: String::new(),
        };
        c.ok(EnrollmentCommand::Report(again).into());
        assert_eq!(c.world.new_hosts[&host].order.as_ref().unwrap().wipe, wipes, "{disk}, {swapped}");
    }
}

#[test]
fn another_coordinator_serves_when_one_is_away() {
    let mut c = opened();
    let server = |c: &Cluster| c.world.enrollment_server(Timestamp(c.now)).map(ToString::to_string);
    let on_hv2 = EnrollmentCommand::Open { lifetime_seconds: 60, addresses: None, node: Some(name("hv2")) };
    c.ok(on_hv2.into());
    assert_eq!(server(&c).as_deref(), Some("hv2"));
    c.ok(SetReachability { node: name("hv2"), reachability: Reachability::Unreachable });
    assert_eq!(server(&c).as_deref(), Some("hv1"));
    has_image(&mut c, "hv1", "");
    assert_eq!(server(&c), None);
    has_image(&mut c, "hv1", "trixie");
    c.now += 60_000;
    assert_eq!(server(&c), None);
}

#[test]
fn the_cluster_chooses_the_role_of_the_first_nodes() {
    let mut c = Cluster::of(&["hv1"]);
    for number in 2..=5 {
        let node = format!("hv{number}");
        c.ok(CreateJoinToken {
            name: name(&node),
            lifetime_seconds: 0,
            node: None,
            secret_hash: "hash".into(),
        });
        c.ok(RedeemJoinToken {
            token: name(&node),
            secret_hash: "hash".into(),
            node: name(&node),
            role: None,
            address: format!("192.0.2.{number}0:7741"),
            key_hash: node.clone(),
            standby: false,
        });
    }
    let role = |node: &str| c.world.nodes[&name(node)].spec.role;
    assert_eq!(
        (role("hv3"), role("hv4"), role("hv5")),
        (NodeRole::Coordinator, NodeRole::Hypervisor, NodeRole::Hypervisor)
    );
}
