//! The firewall rules of a Python PVC's network, in their order.
//!
//! What must never happen here: a network arrives without one of its rules, or in an order that nobody has chosen.

use std::collections::BTreeSet;

use pvc_model::network::acl::{Acl, AclRule, Direction, GAP, Matches, RULES_MAX};
use pvc_proto::v1::RuleOrder;

use super::tree::Key;
use super::{free_name, nft};
use crate::report::Report;

pub(super) fn read(rules: &Key<'_>, order: RuleOrder, report: &mut Report) -> Acl {
    let (mut acl, mut names) = (Acl::default(), BTreeSet::new());
    for (direction, word) in [(Direction::In, "in"), (Direction::Out, "out")] {
        for key in ordered(rules.child(word).children(), word, order, report) {
            let setting = format!("rule {word} {}", key.name());
            let help = "change it there and take a new backup, or create the network here first";
            if acl.rules.len() > RULES_MAX {
                report.obstacle("acl-rules-at-most", format!("it has more than {RULES_MAX} rules"), help);
                return acl;
            }
            let nft::Translation { rules, comment, loss } = match nft::translate(key.get("rule")) {
                Ok(translation) => translation,
                Err(problem) => {
                    report.obstacle(
                        "acl-raw",
                        format!("the {setting}, {:?}, can't be imported: {problem}", key.get("rule")),
                        help,
                    );
                    continue;
                }
            };
            let first = acl.rules.len();
            for matches in rules {
                let (name, order) =
                    (free_name(key.name(), "rule", &mut names), (acl.rules.len() as u32 + 1) * GAP);
                acl.rules.push(AclRule { name, direction, order, description: comment.clone(), matches });
            }
            match &acl.rules[first..] {
                [rule] if rule.name == key.name() && loss.is_empty() => {
                    report.kept(&setting, key.get("rule"))
                }
                new => {
                    let shown = |rule: &AclRule| match &rule.matches {
                        Matches::Raw(text) => format!("{}: {text}", rule.name),
                        Matches::Typed { .. } => format!("{}: {}", rule.name, key.get("rule")),
                    };
                    report.changed(
                        &setting,
                        format_args!(
                            "becomes {}{loss}",
                            new.iter().map(shown).collect::<Vec<_>>().join("; ")
                        ),
                    );
                }
            }
        }
    }
    if !acl.rules.is_empty() {
        report.changed(
            "firewall",
            "replies always pass, and traffic between two networks must pass the rules of both",
        );
    }
    acl
}

fn ordered<'t>(
    mut listed: Vec<Key<'t>>,
    direction: &str,
    order: RuleOrder,
    report: &mut Report,
) -> Vec<Key<'t>> {
    listed.sort_by_key(|rule| rule.get("order").parse::<u64>().unwrap_or(u64::MAX));
    for pair in listed.windows(2).filter(|pair| pair[0].get("order") == pair[1].get("order")) {
        let detail = format!(
            "{} and {} have the same number, so only one of them acted there; here both do",
            pair[0].name(),
            pair[1].name()
        );
        report.changed(&format!("order {direction}"), detail);
    }
    let mut applied = listed.clone();
    applied.sort_by_key(|rule| rule.get("order"));
    let names = |rules: &[Key<'_>]| rules.iter().map(Key::name).collect::<Vec<_>>().join(", ");
    if names(&listed) == names(&applied) {
        return listed;
    }
    match order {
        RuleOrder::Listed => {
            report.changed(&format!("order {direction}"), "as it was listed, not as it was applied")
        }
        RuleOrder::Applied => {
            report.kept(&format!("order {direction}"), "as it was applied, not as it was listed")
        }
        RuleOrder::Unspecified => {
            report.advice.push(format!(
                "The rules \"{direction}\" are listed as: {}.\nThey are applied as: {}.",
                names(&listed),
                names(&applied)
            ));
            let detail = format!(
                "the Python PVC applies the rules \"{direction}\" in another order than it lists them: 10 before 2"
            );
            report.obstacle(
                "rule-order-chosen",
                detail,
                "--rule-order listed, or --rule-order applied; --dry-run shows both",
            );
        }
    }
    if order == RuleOrder::Applied { applied } else { listed }
}
