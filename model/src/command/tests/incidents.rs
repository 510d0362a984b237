//! Each outage has one true record, and one message for its start and its end.

use std::time::Duration;

use crate::bmc::{PowerOrder, Sealed};
use crate::change::Object;
use crate::command::Command::*;
use crate::command::{NotifierCommand, PowerReport};
use crate::fault::Severity;
use crate::fence::ProofKind;
use crate::guard::{Guard, GuardKind, Isolation};
use crate::incident::{Incident, KEPT};
use crate::node::{Node, NodeFacts, Reachability};
use crate::notifier::{NotifierKind, NotifierSpec, QUEUE_MAX};
use crate::testing::{Cluster, name};
use crate::time::Timestamp;
use crate::vm::ObservedPhase;

fn cluster() -> Cluster {
    let mut c = Cluster::newest(&["hv1", "hv2", "hv3"]);
    c.now += 3_600_000;
    boot(&mut c, "first");
    c.running("a", "hv2");
    let spec = NotifierSpec {
        kind: NotifierKind::Json,
        severity: Severity::Warning,
        server: "https://example.org".into(),
        to: Vec::new(),
        from: String::new(),
        user: String::new(),
        no_tls: false,
        ca_pem: String::new(),
        proxy: String::new(),
    };
    notify(&mut c, NotifierCommand::Create { spec, secrets: Sealed::default() });
    c.now += 60_000;
    c
}

fn boot(c: &mut Cluster, id: &str) {
    let facts = c.world.nodes[&name("hv2")].status.facts.clone();
    c.tells_facts("hv2", NodeFacts { boot_id: id.into(), ..facts });
}

fn notify(c: &mut Cluster, command: NotifierCommand) -> usize {
    c.ok(Notifier { name: name("ops"), command: command.into() })
}

fn after(c: &mut Cluster, seconds: u64) -> Incident {
    c.now += seconds * 1000;
    c.ok(AdvanceIncidents);
    assert_eq!(c.ok(AdvanceIncidents), 0);
    Incident::clone(c.world.incidents.values().rfind(|it| it.node().is_some()).unwrap())
}

fn is_back(c: &mut Cluster) {
    c.ok(SetReachability { node: name("hv2"), reachability: Reachability::Reachable });
}

pub(super) fn raise(c: &mut Cluster, fault: &str, subject: &str) {
    raise_about(c, fault, subject, &[]);
}

fn raise_about(c: &mut Cluster, fault: &str, subject: &str, affected: &[&str]) {
    c.ok(RaiseFault {
        name: name(fault),
        subject: subject.into(),
        message: "bad".into(),
        help: String::new(),
        affected: affected.iter().map(ToString::to_string).collect(),
    });
}

/// The next message, which is then delivered.
fn message(c: &mut Cluster) -> Vec<String> {
    notify(c, NotifierCommand::Gather);
    let Some(message) = c.world.notifiers[&name("ops")].status.queue.first().cloned() else {
        return Vec::new();
    };
    notify(c, NotifierCommand::Delivered { number: message.number });
    message.items.iter().map(|item| format!("{}\n{}", item.title, item.text)).collect()
}

#[test]
fn the_change_of_a_notifier_is_an_event_with_both_values() {
    let mut cluster = cluster();
    let old = cluster.world.notifiers[&name("ops")].clone();
    let spec = NotifierSpec { severity: Severity::Critical, ..old.spec.clone() };
    cluster.events_of(old.meta.uid);
    let update =
        NotifierCommand::Update { spec, secrets: Sealed::default(), old_secrets: old.secrets.clone() };
    notify(&mut cluster, update);
    assert_eq!(cluster.events_of(old.meta.uid), ["access: severity warning to critical"]);
}

#[test]
fn a_lower_severity_sends_no_past_incidents() {
    let set_severity = |cluster: &mut Cluster, severity: Severity| {
        let spec = NotifierSpec { severity, ..cluster.world.notifiers[&name("ops")].spec.clone() };
        let secrets = Sealed::default();
        notify(cluster, NotifierCommand::Update { spec, secrets, old_secrets: Sealed::default() });
    };
    for changes_later in [false, true] {
        let mut cluster = cluster();
        set_severity(&mut cluster, if changes_later { Severity::Critical } else { Severity::Warning });
        cluster.unreachable("hv2");
        after(&mut cluster, 5);
        is_back(&mut cluster);
        after(&mut cluster, 1);
        boot(&mut cluster, "first");
        assert_eq!(after(&mut cluster, 10).severity(), Severity::Warning);
        set_severity(&mut cluster, Severity::Warning);
        assert_eq!(message(&mut cluster).is_empty(), changes_later);
    }
}

#[test]
fn why_names_the_failure_or_the_move_that_placed_a_vm() {
    let placement = |c: &Cluster| {
        let findings = crate::why::of_vm(&c.world, &c.vm("a"));
        findings.into_iter().find(|finding| finding.topic == "placement").unwrap().text
    };
    let mut c = cluster();
    c.unreachable("hv2");
    after(&mut c, 0);
    c.ok(BeginFence { node: name("hv2"), reason: "it is unreachable".into() });
    c.ok(AcceptProof { node: name("hv2"), epoch: 1, kind: ProofKind::Power });
    after(&mut c, 2);
    c.sees("a", ObservedPhase::Running);
    after(&mut c, 1);
    let text = placement(&c);
    assert!(text.starts_with("it was restarted on node hv1 because hv2 failed"), "{text}");

    let started = c.vm("a").observed.unwrap().since;
    c.now += 60_000;
    c.ok(MigrateVm { name: name("a"), node: Some(name("hv3")), method: None });
    c.tells("hv3", "a", crate::command::MigrationEvent::Ready);
    c.tells("hv3", "a", crate::command::MigrationEvent::Arrived);
    let text = placement(&c);
    assert!(text.starts_with("it was moved to node hv3 by admin/test"), "{text}");
    assert_eq!(c.vm("a").observed.unwrap().since, started, "its uptime continues");
}

#[test]
fn a_dead_host_is_one_message_that_says_where_its_vms_run() {
    let mut c = cluster();
    c.unreachable("hv2");
    raise(&mut c, "node-unreachable.hv2", "node/hv2");
    raise_about(&mut c, "ceph.osd-down", "cluster", &["node/hv2/osd.1"]);
    assert!(after(&mut c, 0).sentences().contains(&"May still be running: a.".to_owned()));
    assert!(c.world.notifiers[&name("ops")].news(&c.world, Timestamp(c.now)).is_early);
    c.ok(BeginFence { node: name("hv2"), reason: "it is unreachable".into() });
    c.ok(AcceptProof { node: name("hv2"), epoch: 1, kind: ProofKind::Power });
    after(&mut c, 2);
    c.sees("a", ObservedPhase::Running);
    after(&mut c, 1);
    let [start] = &message(&mut c)[..] else { panic!("one item") };
    assert!(start.starts_with("hv2 is down\n") && start.contains("\nRestarted on hv1 within "), "{start}");
    after(&mut c, 600);
    assert_eq!(message(&mut c), [""; 0]);

    boot(&mut c, "second");
    is_back(&mut c);
    c.ok(FenceReturned { node: name("hv2") });
    assert!(!after(&mut c, 1).closed && message(&mut c).is_empty());
    assert!(after(&mut c, 10).closed && c.world.incidents.len() == 1);
    let [end] = &message(&mut c)[..] else { panic!("one item") };
    assert!(end.starts_with("hv2 was down for 10 min"), "{end}");
    c.ok(ClearFault { name: name("node-unreachable.hv2") });
    c.now += 120_000;
    assert_eq!(message(&mut c), ["cluster: bad\n"], "a fault that outlasts its incident");
}

#[test]
fn a_node_that_returns_unfenced_has_a_cause() {
    for (has_booted, title, vms) in
        [(false, "hv2 was unreachable", "Kept running: a."), (true, "hv2 was down", "Restarted on hv2: a.")]
    {
        let mut c = cluster();
        c.unreachable("hv2");
        after(&mut c, 5);
        is_back(&mut c);
        after(&mut c, 1);
        boot(&mut c, if has_booted { "second" } else { "first" });
        let incident = after(&mut c, 10);
        assert!(incident.closed && incident.title().starts_with(title), "{incident:?}");
        assert_eq!((incident.cause.contains("lost power"), &*incident.sentences()[1]), (has_booted, vms));
        assert_eq!((incident.severity() == Severity::Critical, c.world.incidents.len()), (has_booted, 1));
    }
}

#[test]
fn a_pvcd_that_opens_its_session_just_before_it_is_missed_was_restarted() {
    for (millis, cause) in [(100, "its pvcd was restarted"), (10_000, "its network was interrupted")] {
        let mut cluster = cluster();
        let facts = Some(cluster.world.nodes[&name("hv2")].status.facts.clone());
        cluster.ok(Report { node: name("hv2"), session: 2, vms: vec![], volumes: vec![], facts });
        cluster.now += millis;
        cluster.unreachable("hv2");
        is_back(&mut cluster);
        let incident = after(&mut cluster, 1);
        assert!(incident.cause.starts_with(cause), "{incident:?}");
    }
}

#[test]
fn the_events_of_a_vm_name_the_power_cut_of_its_host() {
    let mut c = cluster();
    let uid = c.vm("a").uid();
    c.events_of(uid);
    boot(&mut c, "first");
    assert!(c.events_of(uid).is_empty(), "the host has stayed on");
    boot(&mut c, "second");
    assert_eq!(c.events_of(uid), ["state: it ended when its host hv2 lost power or was restarted"]);
}

#[test]
fn an_outage_without_a_quorum_is_found_afterwards() {
    let mut c = cluster();
    let lost = Timestamp(c.now);
    c.now += 300_000;
    boot(&mut c, "second");
    for _ in 0..2 {
        c.ok(QuorumIsBack { lost, missing: [].into() });
    }
    assert!(after(&mut c, 0).title().starts_with("hv2 was down for 5 min"));
    after(&mut c, 10);
    let items = message(&mut c);
    assert!(
        items.len() == 2 && items.iter().any(|it| it.starts_with("The cluster had no quorum for 5 min")),
        "{items:?}"
    );

    c.now += 20_000;
    c.unreachable("hv2");
    after(&mut c, 10);
    boot(&mut c, "third");
    is_back(&mut c);
    let title = after(&mut c, 1).title();
    assert!(title.starts_with("hv2 was down for 13 s"), "a later outage has its own start: {title}");
}

#[test]
fn maintenance_is_no_incident_and_old_incidents_go() {
    let mut c = cluster();
    c.ok(FlushNode { node: name("hv3"), stop_unmovable: false });
    c.unreachable("hv3");
    assert!(c.world.incidents.is_empty());
    for _ in 0..KEPT + 5 {
        c.unreachable("hv2");
        is_back(&mut c);
        after(&mut c, 1);
    }
    assert_eq!((c.world.incidents.len(), c.world.open_incidents().count()), (KEPT, 1));
}

#[test]
fn messages_wait_until_they_are_delivered() {
    let mut c = cluster();
    for _ in 0..QUEUE_MAX {
        raise(&mut c, "clock.hv1", "node/hv1");
        notify(&mut c, NotifierCommand::Gather);
        c.ok(ClearFault { name: name("clock.hv1") });
        notify(&mut c, NotifierCommand::Gather);
    }
    notify(&mut c, NotifierCommand::Failed { problem: "no answer".into() });
    raise(&mut c, "disk-slow.hv3", "node/hv3");
    assert!(c.world.faults.contains_key(&name("notifier.ops")));
    let all: Vec<_> =
        std::iter::repeat_with(|| message(&mut c)).take_while(|it| !it.is_empty()).flatten().collect();
    assert_eq!(all[..2], ["node/hv1: bad\n", "The fault clock.hv1 has ended\n"]);
    assert_eq!(
        all[QUEUE_MAX - 1..],
        ["node/hv1: bad\n", "node/hv3: bad\n", "The fault clock.hv1 has ended\n"]
    );
    assert_eq!(c.world.faults.len(), 1);
}

#[test]
fn a_fault_that_begins_and_ends_while_the_queue_is_full_is_sent() {
    let mut cluster = cluster();
    for number in 0..=QUEUE_MAX {
        raise(&mut cluster, &format!("clock.hv{number}"), "node/hv1");
        notify(&mut cluster, NotifierCommand::Gather);
    }
    let brief = format!("clock.hv{QUEUE_MAX}");
    cluster.ok(ClearFault { name: name(&brief) });
    notify(&mut cluster, NotifierCommand::Gather);
    assert_eq!(cluster.world.notifiers[&name("ops")].status.queue.len(), QUEUE_MAX);
    // The last message was on its way before it grew.
    notify(&mut cluster, NotifierCommand::Delivered { number: QUEUE_MAX as u64 });
    let ended = format!("The fault {brief} has ended\n");
    assert_eq!(message(&mut cluster), ["node/hv1: bad\n", "node/hv1: bad\n", ended.as_str()]);
}

#[test]
fn each_further_object_is_news_and_ends_the_acknowledgement() {
    let mut c = cluster();
    let fail = |c: &mut Cluster, vms: &[&str]| {
        raise_about(c, "vms-failed", "cluster", vms);
        message(c).concat()
    };
    assert_eq!(fail(&mut c, &["a"]), "cluster: bad\n");
    assert_eq!(fail(&mut c, &["a", "b"]), "cluster: bad\nNew: b.");
    c.ok(AckFault { name: name("vms-failed") });
    assert_eq!(fail(&mut c, &["a"]), "");
    assert!(c.world.faults[&name("vms-failed")].acknowledged_by.is_some());
    assert_eq!(fail(&mut c, &["a", "b"]), "cluster: bad\nNew: b.");
    assert!(c.world.faults[&name("vms-failed")].acknowledged_by.is_none());
}

#[test]
fn an_incident_hides_only_the_absence_of_its_node() {
    let mut c = cluster();
    c.unreachable("hv2");
    raise(&mut c, "node-unreachable.hv2", "node/hv2");
    raise(&mut c, "fence-stuck.hv2", "node/hv2");
    raise_about(&mut c, "ceph.osd-down", "storage/ceph", &["node/hv2/osd.1"]);
    let [first, incident] = &message(&mut c)[..] else { panic!("two items") };
    assert!(
        first.starts_with("Action needed: ") && incident.contains("its VMs do not restart"),
        "{incident}"
    );
    raise(&mut c, "capacity-short", "node/hv1");
    raise_about(&mut c, "ceph.osd-down", "storage/ceph", &["node/hv2/osd.1", "node/hv20/osd.2"]);
    assert_eq!(message(&mut c), ["node/hv1: bad\n", "storage/ceph: bad\n"]);
}

#[test]
fn a_host_that_returns_without_a_boot_refutes_its_bmc() {
    let mut c = cluster();
    c.unreachable("hv2");
    c.ok(BeginFence { node: name("hv2"), reason: "it is unreachable".into() });
    c.ok(AcceptProof { node: name("hv2"), epoch: 1, kind: ProofKind::Power });
    after(&mut c, 10);
    is_back(&mut c);
    c.ok(FenceReturned { node: name("hv2") });
    assert!(message(&mut c).concat().contains("may have run twice: a"));
}

#[test]
fn a_host_that_boots_in_maintenance_does_not_contradict_its_bmc() {
    let mut c = cluster();
    c.ok(FlushNode { node: name("hv2"), stop_unmovable: false });
    c.unreachable("hv2");
    c.ok(BeginFence { node: name("hv2"), reason: "it is unreachable".into() });
    c.ok(AcceptProof { node: name("hv2"), epoch: 1, kind: ProofKind::Power });
    after(&mut c, 600);
    boot(&mut c, "second");
    is_back(&mut c);
    c.ok(FenceReturned { node: name("hv2") });
    assert!(c.world.faults.is_empty(), "{:?}", c.world.faults);
}

#[test]
fn a_wrong_confirmation_is_named_when_the_host_returns() {
    for (boot_id, is_named) in [("first", true), ("second", false)] {
        let mut c = cluster();
        c.unreachable("hv2");
        c.ok(FenceNode { name: name("hv2"), confirmed_off: true, force: false });
        after(&mut c, 600);
        boot(&mut c, boot_id);
        is_back(&mut c);
        c.ok(FenceReturned { node: name("hv2") });
        assert_eq!(after(&mut c, 1).sentences().concat().contains("may have run twice"), is_named);
    }
}

#[test]
fn a_pager_gets_each_begin_and_each_end() {
    let mut c = cluster();
    let pages = |c: &mut Cluster| {
        let mut items = Vec::new();
        loop {
            notify(c, NotifierCommand::GatherOne);
            let Some(message) = c.world.notifiers[&name("ops")].status.queue.first().cloned() else {
                return items;
            };
            notify(c, NotifierCommand::Delivered { number: message.number });
            assert_eq!((message.items.len(), message.more), (1, 0));
            items.push((message.items[0].name.clone(), message.items[0].ended));
        }
    };
    let faults: Vec<String> = (10..50).map(|number| format!("clock.hv{number}")).collect();
    let expected = |ended| Vec::from_iter(faults.iter().map(|fault| (format!("fault/{fault}"), ended)));
    for fault in &faults {
        raise(&mut c, fault, "node/hv1");
    }
    assert_eq!(pages(&mut c), expected(false));
    for fault in &faults {
        c.ok(ClearFault { name: name(fault) });
    }
    assert_eq!(pages(&mut c), expected(true));
}

#[test]
fn an_outage_of_the_quorum_names_the_vms_that_the_guard_of_a_missing_node_has_stopped() {
    let mut c = cluster();
    let mut node = Node::clone(&c.world.nodes[&name("hv2")]);
    node.spec.isolation = Isolation::Stop;
    node.status.guard = Some(Guard {
        kind: GuardKind::Process,
        device: String::new(),
        strike_after: Duration::from_secs(10),
    });
    c.put(Object::Node(node));
    let lost = Timestamp(c.now);
    c.now += 60_000;
    c.sees("a", ObservedPhase::Starting);
    c.now += 1000;
    c.ok(QuorumIsBack { lost, missing: [name("hv2"), name("hv3")].into() });
    c.sees("a", ObservedPhase::Running);
    c.now += 10_000;
    c.ok(AdvanceIncidents);
    assert!(message(&mut c).concat().contains("Restarted on hv2 within 1 min 1 s: a."));
}

#[test]
fn an_incident_that_has_ended_in_the_future_is_closed() {
    let mut c = cluster();
    c.now += 86_400_000;
    c.unreachable("hv2");
    is_back(&mut c);
    assert!(!after(&mut c, 1).closed);
    c.now -= 86_400_000;
    assert!(after(&mut c, 1).closed);
}

#[test]
fn a_full_queue_of_refused_messages_makes_room_for_the_next() {
    let mut c = cluster();
    for number in 0..=QUEUE_MAX {
        raise(&mut c, &format!("clock.hv{number}"), "node/hv1");
        notify(&mut c, NotifierCommand::Gather);
        notify(&mut c, NotifierCommand::Refused);
    }
    let queue = &c.world.notifiers[&name("ops")].status.queue;
    assert_eq!(queue.len(), QUEUE_MAX - 1);
    assert_eq!(queue[QUEUE_MAX - 2].items[0].name, format!("fault/clock.hv{QUEUE_MAX}"));
}

#[test]
fn an_incident_names_the_user_who_has_cut_the_power() {
    for (seconds, is_named) in [(3, true), (60, false)] {
        let mut c = cluster();
        c.ok(OrderPower { node: name("hv2"), order: PowerOrder::Off, force: true });
        let task =
            c.world.running_tasks().find(|task| task.kind.power().is_some()).unwrap().meta.name.clone();
        c.ok(ReportPower(PowerReport::Reached { task, stage: 0, remark: String::new() }));
        c.now += seconds * 1000;
        c.unreachable("hv2");
        assert_eq!(after(&mut c, 1).cause == "admin/test has cut its power", is_named);
    }
}
