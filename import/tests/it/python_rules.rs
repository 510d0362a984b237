//! The firewall rules of a Python PVC.

use proptest::prelude::*;
use pvc_model::network::acl::{Direction, Matches};
use pvc_model::network::check_acl::check_acl;
use pvc_proto::v1::RuleOrder;

use crate::python::Backup;
use crate::source::seeded;

fn with_rules(rules: &[&str]) -> Backup {
    rules.iter().enumerate().fold(Backup::example(), |backup, (index, rule)| {
        let path = format!("/networks/1002/firewall_rules/in/R_{index}");
        backup
            .set(&path, "")
            .set(&format!("{path}/order"), &index.to_string())
            .set(&format!("{path}/rule"), rule)
    })
}

fn translated(backup: &Backup) -> Vec<String> {
    let acl = backup.network("network/1002").acl;
    check_acl("", &acl).unwrap();
    let text = |matches: &Matches| match matches {
        Matches::Raw(text) => text.clone(),
        Matches::Typed { protocol, sources, ports, action, .. } => {
            format!(
                "{protocol:?} {sources:?} {:?} {action:?}",
                Vec::from_iter(ports.iter().map(|it| it.first..=it.last))
            )
        }
    };
    acl.in_order(Direction::In).iter().map(|rule| text(&rule.matches)).collect()
}

#[test]
fn sets_and_quotes_are_translated() {
    for (rule, expected) in [
        ("tcp dport { 80, 8000-8010 } counter accept", &["Tcp [] [80..=80, 8000..=8010] Accept"][..]),
        ("ip saddr {192.0.2.1} drop comment \"a {b}\"", &["Any [192.0.2.1/32] [] Drop"]),
        ("tcp dport 22 reject with tcp reset", &["Tcp [] [22..=22] Reject"]),
        ("udp dport 53 reject", &["udp dport 53 reject"]),
        ("tcp dport 1 tcp dport 2 drop", &["tcp dport 1 tcp dport 2 drop"]),
        ("tcp dport { ssh, http } accept", &["tcp dport ssh accept", "tcp dport http accept"]),
        ("tcp dport != { 22, 80 } drop", &["tcp dport != 22 tcp dport != 80 drop"]),
        ("iifname \"vmbr7\" log prefix \"in \" drop", &["iifname vmbr7 log drop"]),
    ] {
        assert_eq!(translated(&with_rules(&[rule])), expected);
    }
}

#[test]
fn a_rule_without_an_equivalent_stops_its_network() {
    for (rule, cause) in [
        ("tcp sport { 1, 2 } limit rate 5/second accept", "limit of its own"),
        ("tcp flags { syn, ack } drop", "set of flags"),
        ("iifname != { a, b } drop", "can't be split"),
        ("tcp dport!={ 1, 2 } drop", "can't be split"),
        ("ip saddr . tcp dport { 10.0.0.1 . 22 } accept", "needs quotes"),
        ("iifname \"lo accept\" drop", "needs quotes"),
        ("tcp dport { 22 accept", "not closed"),
        ("jump other", "jump"),
        ("", "empty"),
    ] {
        with_rules(&[rule]).is_refused(cause);
    }
}

#[test]
fn the_user_chooses_between_two_orders() {
    let rules: Vec<String> = (0..11).map(|port| format!("tcp sport {port} drop")).collect();
    let rules: Vec<&str> = rules.iter().map(String::as_str).collect();
    assert_eq!(translated(&with_rules(&rules[..10])), rules[..10]);
    with_rules(&rules).is_refused("10 before 2");
    let ordered = |order| translated(&with_rules(&rules).with(|request| request.set_rule_order(order)));
    assert_eq!(ordered(RuleOrder::Listed), rules);
    assert_eq!(ordered(RuleOrder::Applied), [&rules[..2], &rules[10..], &rules[2..10]].concat());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, ..seeded() })]

    #[test]
    fn any_rule_gives_valid_rules_or_a_refusal(
        rule in "((tcp dport|ip saddr|!=|log|prefix|comment|accept|22|10\\.0\\.0\\.1/8|\\{ 1, 2 \\}|[{}\",;ü]) ?){0,9}",
    ) {
        let backup = with_rules(&[&rule]);
        prop_assert!(!backup.part("network/1002").report.obstacles.is_empty() || !translated(&backup).is_empty());
    }
}
