//! Firewalls of other programs, such as Docker and ufw. A packet must pass every table, so PVC's own rules can't overrule them.

use std::collections::BTreeMap;

use super::nftables::Family;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hook {
    /// Packets that leave or enter a client network.
    Forward,
    /// DHCP and DNS requests of VMs.
    Input,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Table<'a> {
    pub family: &'a str,
    pub name: &'a str,
}

/// The IP tables of other programs. `listing`: the output of `nft list tables`.
pub fn tables(listing: &str) -> Vec<Table<'_>> {
    let mut found = Vec::new();
    for line in listing.lines() {
        if let ["table", family @ ("ip" | "ip6" | "inet"), name, ..] = Vec::from_iter(line.split(' '))[..]
            && !Family::ALL.iter().any(|own| own.as_str() == family && own.table() == name)
        {
            found.push(Table { family, name });
        }
    }
    found
}

/// Whether a table relies on connection tracking, or may. `rules`: the output of `nft list table`.
pub fn is_stateful(rules: &str) -> bool {
    rules.split_whitespace().any(|word| matches!(word, "ct" | "nat" | "xt") || word.starts_with("xt_"))
}

/// A line's words, without punctuation and comment.
type Rule<'a> = Vec<&'a str>;

fn chains(rules: &str) -> BTreeMap<&str, Vec<Rule<'_>>> {
    let mut chains: BTreeMap<&str, Vec<Rule<'_>>> = BTreeMap::new();
    let mut current = None;
    for line in rules.lines() {
        let words = line.split([' ', '\t', ',', ';', '{', '}', '"']).filter(|word| !word.is_empty());
        let rule: Rule<'_> = words.take_while(|word| *word != "comment").collect();
        match (&rule[..], current) {
            (["chain", name], _) => current = Some(*name),
            ([_, ..], Some(chain)) => chains.entry(chain).or_default().push(rule),
            _ => {}
        }
    }
    chains
}

/// The rules of a chain, and of all that it leads to.
fn reachable<'c, 'a>(chains: &'c BTreeMap<&'a str, Vec<Rule<'a>>>, base: &'a str) -> Vec<&'c Rule<'a>> {
    let mut unvisited: BTreeMap<_, _> = chains.iter().map(|(name, rules)| (*name, rules)).collect();
    let mut pending = vec![base];
    let mut found = Vec::new();
    while let Some(name) = pending.pop() {
        for rule in unvisited.remove(name).into_iter().flatten() {
            pending.extend(
                rule.windows(2).filter(|pair| matches!(pair[0], "jump" | "goto")).map(|pair| pair[1]),
            );
            found.push(rule);
        }
    }
    found
}

fn drops_the_rest(rule: &[&str]) -> bool {
    match rule {
        ["counter", "packets", _, "bytes", _, rest @ ..] => drops_the_rest(rest),
        _ => matches!(rule, ["drop" | "reject", ..] | ["type", .., "policy", "drop"]),
    }
}

fn admits_bridges(rule: &[&str]) -> bool {
    rule.iter().any(|word| word.starts_with("vmbr")) && !rule.contains(&"drop") && !rule.contains(&"reject")
}

fn admits_port(rule: &[&str], port: &str) -> bool {
    let is_for_all =
        rule.contains(&"accept") && !rule.iter().any(|word| matches!(*word, "iif" | "iifname" | "saddr"));
    match rule.iter().position(|word| *word == "dport") {
        Some(at) => {
            (admits_bridges(rule) || is_for_all)
                && rule[at..].iter().any(|word| word.split('-').any(|end| end == port))
        }
        None => admits_bridges(rule),
    }
}

impl Table<'_> {
    /// Whether a chain at this hook drops what it does not know, and has no rule for the client networks. `rules`: the output of
    /// `nft list table`.
    pub fn blocks(self, hook: Hook, rules: &str) -> bool {
        let chains = chains(rules);
        let hook_words = ["hook", if hook == Hook::Forward { "forward" } else { "input" }];
        let ports = ["53", if self.family == "ip6" { "547" } else { "67" }];
        chains.iter().any(|(name, own)| {
            let is_hooked = own.iter().any(|rule| rule.windows(2).any(|pair| pair == hook_words));
            if !is_hooked || !own.iter().any(|rule| drops_the_rest(rule)) {
                return false;
            }
            let all = reachable(&chains, name);
            match hook {
                Hook::Forward => !all.iter().any(|rule| admits_bridges(rule)),
                Hook::Input => !ports.iter().all(|port| all.iter().any(|rule| admits_port(rule, port))),
            }
        })
    }

    pub fn problem(self, hook: Hook) -> String {
        let dropped = match hook {
            Hook::Forward => "forwarded packets, so VMs can't leave their network",
            Hook::Input => "the DHCP and DNS requests of VMs",
        };
        format!("the nftables table `{} {}` of another program drops {dropped}", self.family, self.name)
    }

    /// The rules to add, in the language of the table's owner.
    pub fn help(self, hook: Hook, rules: &str) -> String {
        let is_ufw = rules.contains("chain ufw");
        let is_iptables = self.name == "filter" && self.family != "inet";
        let program = if self.family == "ip" { "iptables" } else { "ip6tables" };
        match hook {
            Hook::Forward if is_ufw => "`ufw route allow in on vmbr+`, and the same with out".to_owned(),
            Hook::Input if is_ufw => "`ufw allow in on vmbr+`".to_owned(),
            Hook::Forward if is_iptables => {
                format!("`{program} -I FORWARD -i vmbr+ -j ACCEPT`, and the same with -o")
            }
            Hook::Input if is_iptables => format!("`{program} -I INPUT -i vmbr+ -j ACCEPT`"),
            Hook::Forward => {
                "add `iifname \"vmbr*\" accept` and `oifname \"vmbr*\" accept` to its forward chain"
                    .to_owned()
            }
            Hook::Input => "add `iifname \"vmbr*\" accept` to its input chain".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    const FILTER: Table<'_> = Table { family: "ip", name: "filter" };
    const BRIDGES: &str = "iifname \"vmbr*\" counter packets 0 bytes 0 accept";

    fn chain(hook: &str, policy: &str, rule: &str) -> String {
        format!(
            "\tchain {hook} {{\n\t\ttype filter hook {hook} priority filter; policy {policy};\n\t\t{rule}\n\t}}\n"
        )
    }

    #[test]
    fn only_ip_tables_of_others_count() {
        assert_eq!(
            tables("table inet pvc\ntable ip pvc-ways\ntable ip filter\ntable bridge site\n"),
            [FILTER]
        );
    }

    #[test]
    fn a_rule_counts_only_at_its_own_hook() {
        let rules = chain("forward", "drop", BRIDGES) + &chain("input", "drop", "");
        assert!(FILTER.blocks(Hook::Input, &rules) && !FILTER.blocks(Hook::Forward, &rules));
        let rules = chain("forward", "drop", "") + &chain("input", "drop", BRIDGES);
        assert!(!FILTER.blocks(Hook::Input, &rules) && FILTER.blocks(Hook::Forward, &rules));
        assert!(
            !FILTER.blocks(Hook::Forward, &(chain("forward", "accept", "") + &chain("input", "drop", "")))
        );
    }

    #[test]
    fn guests_need_both_dhcp_and_dns() {
        for (policy, rule, blocks) in [
            ("accept", "tcp dport 22 drop", false),
            ("accept", "counter packets 1 bytes 2 reject with icmp port-unreachable", true),
            ("drop", "udp dport { 53, 67-68 } accept", false),
            ("drop", "iifname \"vmbr*\" udp dport 53 accept", true),
            ("drop", "iifname \"virbr0\" udp dport { 53, 67 } accept", true),
            ("drop", "udp dport 53 accept\nudp sport 67 udp dport 68 accept", true),
            ("drop", "iifname \"vmbr*\" drop", true),
            ("drop", "iif \"lo\" accept comment \"vmbr\"", true),
        ] {
            assert_eq!(FILTER.blocks(Hook::Input, &chain("input", policy, rule)), blocks, "{rule}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_rule_counts_if_jumps_lead_to_it(targets in proptest::array::uniform8(0usize..8), admitting in 0usize..8) {
            let mut rules = chain("input", "drop", "jump c0");
            for (index, target) in targets.iter().enumerate() {
                let rule = if index == admitting { BRIDGES } else { "" };
                rules += &format!("\tchain c{index} {{\n\t\t{rule}\n\t\tgoto c{target}\n\t}}\n");
            }
            let is_reached = std::iter::successors(Some(0), |at| Some(targets[*at])).take(8).any(|at| at == admitting);
            prop_assert_eq!(FILTER.blocks(Hook::Input, &rules), !is_reached);
        }
    }
}
