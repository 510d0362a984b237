//! Firewalls of other programs, such as Docker and ufw. A packet must pass every table, so PVC's own rules can't overrule them.

/// Family and name of the tables with a forward chain whose policy is drop. `chains`: the output of `nft list chains`.
pub fn dropping_tables(chains: &str) -> Vec<(&str, &str)> {
    let (mut table, mut found) = (None, Vec::new());
    for line in chains.lines() {
        if let ["table", family, name, ..] = Vec::from_iter(line.split(' '))[..] {
            table = ["ip", "ip6", "inet"].contains(&family).then_some((family, name));
        } else if line.contains("hook forward") && line.contains("policy drop") {
            found.extend(table.take());
        }
    }
    found
}

/// Whether an administrator has added a rule for client networks. `rules`: the output of `nft list table`.
pub fn knows_client_networks(rules: &str) -> bool {
    rules.contains("vmbr")
}

/// What is wrong, and what helps.
pub fn describe((family, name): (&str, &str)) -> (String, String) {
    let problem = format!(
        "the nftables table `{family} {name}` of another program drops forwarded packets, so VMs can't leave their network"
    );
    let help = match (family, name) {
        ("ip" | "ip6", "filter") => {
            let program = if family == "ip" { "iptables" } else { "ip6tables" };
            format!("`{program} -I FORWARD -i vmbr+ -j ACCEPT`, and the same with -o")
        }
        _ => "add `iifname \"vmbr*\" accept` and `oifname \"vmbr*\" accept` to its forward chain".to_owned(),
    };
    (problem, help)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_forward_chain_that_drops_counts() {
        let table = |name: &str, hook: &str, policy: &str| {
            format!(
                "table {name} {{\n\tchain c {{\n\t\ttype filter hook {hook} priority filter; policy {policy};\n\t}}\n}}\n"
            )
        };
        let chains = [
            table("inet pvc", "forward", "accept"),
            table("ip filter", "forward", "drop"),
            table("inet site", "input", "drop"),
            table("bridge pvc", "forward", "drop"),
        ];
        assert_eq!(dropping_tables(&chains.concat()), [("ip", "filter")]);
    }
}
