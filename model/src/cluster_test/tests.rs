//! Tests the rules that judge measurements.

use std::time::Duration;

use super::rules::{self, Hop, Path, Streams, Survey};
use super::{Figure, Findings, Outcome, Step, StepResult, Unit};
use crate::node::Node;
use crate::testing::{Cluster, name};
use crate::{Object, Timestamp};

#[test]
fn a_limit_must_fit_the_guests_that_the_memory_holds() {
    let world = Cluster::newest(&["hv1"]).world;
    let survey = Survey { kernel_limits: [("fs.aio-max-nr".to_owned(), 65_536)].into(), ..Survey::default() };
    let mut node = Node::clone(&world.nodes[&name("hv1")]);
    assert_eq!(rules::host(&world, &node, &survey, &[].into()).outcome(), Outcome::Passed);
    node.status.facts.memory_mib = 512 << 10;
    assert_eq!(
        rules::host(&world, &node, &survey, &[].into()).problems,
        ["fs.aio-max-nr is 65536, and 300 VMs need 614400"]
    );
}

#[test]
fn a_hop_needs_equal_mtus_most_of_its_link_and_timely_heartbeats() {
    let good = Path { mtu: 9000, loses_full_size: false, link_mbit: 10_000 };
    let peer = name("hv2");
    let hop = |back| Hop { network: "storage network", peer: &peer, there: good, back };
    assert_eq!(hop(good).packets().outcome(), Outcome::Passed);
    assert_eq!(hop(Path { mtu: 1500, ..good }).packets().outcome(), Outcome::Failed);
    assert_eq!(hop(Path { loses_full_size: true, ..good }).packets().outcome(), Outcome::Failed);
    for (link_mbit, eight_mbit, silence, expected) in [
        (10_000, 7000, 3, Outcome::Passed),
        (10_000, 6999, 3, Outcome::Failed),
        (1000, 900, 3, Outcome::Passed),
        (0, 1, 3, Outcome::Passed),
        (10_000, 9000, 4, Outcome::Failed),
    ] {
        let streams = Streams { eight_mbit, ..Streams::default() };
        let found = hop(Path { link_mbit, ..good }).load(
            streams,
            Duration::from_secs(silence),
            Duration::from_secs(3),
        );
        assert_eq!(found.outcome(), expected, "{found:?}");
    }
}

#[test]
fn a_disk_is_compared_only_with_its_class() {
    let osd = |id: u32, class: &str, value| {
        Figure::new(format!("osd.{id}"), "writes", value, Unit::Iops).in_class(class)
    };
    let others = [osd(7, "ssd", 1000), osd(8, "ssd", 1100), osd(9, "ssd", 9000)];
    let own = [osd(0, "ssd", 499), osd(1, "ssd", 550), osd(2, "hdd", 100), osd(3, "", 1)];
    assert_eq!(
        rules::slow_disks(&own, &Vec::from_iter(&others)),
        ["osd.0 is slow: 499 IOPS for writes, and others have 1000"]
    );
}

#[test]
fn a_shorter_fence_delay_needs_a_failed_link_on_every_host() {
    let mut cluster = Cluster::newest(&["hv1", "hv2"]);
    assert_eq!(rules::fence_delay(&cluster.world), None);
    for (node, silence_ms, outcome, seconds) in [
        ("hv1", 900, Outcome::Passed, 30),
        ("hv2", 900, Outcome::Passed, 10),
        ("hv2", 8200, Outcome::Passed, 17),
        ("hv2", 31_000, Outcome::Failed, 62),
    ] {
        let findings = rules::port(&cluster.world, "eno1", Duration::from_millis(silence_ms));
        assert_eq!(findings.outcome(), outcome);
        let mut node = Node::clone(&cluster.world.nodes[&name(node)]);
        node.status
            .test_results
            .insert(Step::Links, StepResult { task: name("t"), time: Timestamp(0), findings });
        cluster.put(Object::Node(node));
        assert_eq!(rules::fence_delay(&cluster.world).unwrap().seconds, seconds);
    }
}

#[test]
fn a_result_is_bounded() {
    let found = Findings { problems: vec!["x".repeat(5000); 4094], ..Findings::default() }.bounded();
    assert!(found.problems.concat().len() < 8000);
    assert_eq!(found.problems.last().unwrap(), "and 4078 more");
}

#[test]
fn only_a_hypervisor_may_lack_a_network() {
    let world = Cluster::newest(&["hv1", "hv2"]).world;
    let end = |node, bytes| rules::FramesEnd { node: &world.nodes[&name(node)], bytes };
    for (coordinator, hypervisor, expected) in [
        (Some(1500), Some(1500), Outcome::Passed),
        (Some(1500), None, Outcome::Passed),
        (None, Some(1500), Outcome::Failed),
        (Some(1500), Some(64), Outcome::Failed),
        (Some(1500), Some(0), Outcome::Failed),
    ] {
        assert_eq!(
            rules::frames("network 1", &end("hv1", coordinator), &end("hv2", hypervisor)).outcome(),
            expected
        );
    }
}
