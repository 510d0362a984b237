//! Arranges a long list of rules as a tree of chains. A packet enters a chain only if it has an address or a port that one of its
//! rules names. So the first packet of a connection costs a few lookups in sets, however many rules there are. If they name
//! different fields or families, the chain begins with [`exits`], because a rule of nft has no "or".
//!
//! What must never happen here: a packet skips a rule that matches it; rules change their order; a raw rule leaves its chain, where
//! "return" would mean something else.

use std::collections::BTreeMap;

use ipnet::IpNet;
use pvc_model::network::acl::PortRange;

use super::intervals::{Meanwhile, addresses, other_addresses, other_ports, ports};
use super::table::{Chain, NftRule};

/// Also the number of rules that cost about as much as a lookup and a jump.
const FAN_OUT: usize = 4;

/// What a packet must have to match a rule. An empty list says nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Keys {
    pub sources: Vec<IpNet>,
    pub destinations: Vec<IpNet>,
    pub ports: Vec<PortRange>,
}

impl Keys {
    /// What a packet must have to match any of these rules.
    fn of_any(rules: &[NftRule]) -> Keys {
        let networks = |field: fn(&Keys) -> &Vec<IpNet>| {
            let all = IpNet::aggregate(&union(rules, field));
            let has_one_family =
                all.windows(2).all(|pair| pair[0].addr().is_ipv4() == pair[1].addr().is_ipv4());
            if has_one_family { all } else { Vec::new() }
        };
        Keys {
            sources: networks(|keys| &keys.sources),
            destinations: networks(|keys| &keys.destinations),
            ports: union(rules, |keys| &keys.ports),
        }
    }

    fn is_empty(&self) -> bool {
        *self == Keys::default()
    }

    /// Only the field that probably the fewest packets have.
    fn narrowest(&self) -> Keys {
        let shortest_prefix = |networks: &[IpNet]| networks.iter().map(IpNet::prefix_len).min();
        let sources = shortest_prefix(&self.sources);
        let destinations = shortest_prefix(&self.destinations);
        if sources.max(destinations) <= Some(0) && !self.ports.is_empty() {
            Keys { ports: self.ports.clone(), ..Keys::default() }
        } else if sources >= destinations {
            Keys { sources: self.sources.clone(), ..Keys::default() }
        } else {
            Keys { destinations: self.destinations.clone(), ..Keys::default() }
        }
    }

    /// Whether the sources and the destinations are IPv4, if there are any.
    fn families(&self) -> [Option<bool>; 2] {
        [&self.sources, &self.destinations]
            .map(|networks| networks.first().map(|first| first.addr().is_ipv4()))
    }

    /// Matches the packets that have nothing of these. None: a list has all values.
    fn matches_others(&self) -> Option<String> {
        let parts = [
            (!self.sources.is_empty()).then(|| other_addresses("saddr", &self.sources)),
            (!self.destinations.is_empty()).then(|| other_addresses("daddr", &self.destinations)),
            (!self.ports.is_empty()).then(|| other_ports("th dport", &self.ports)),
        ];
        parts.into_iter().flatten().collect::<Option<Vec<_>>>().map(|parts| parts.join(" "))
    }

    /// A packet that enters a chain for nothing only takes longer.
    fn matches(&self) -> String {
        let parts = [
            addresses("saddr", &self.sources, Meanwhile::MatchesAll),
            addresses("daddr", &self.destinations, Meanwhile::MatchesAll),
            ports("th dport", &self.ports, Meanwhile::MatchesAll),
        ];
        Vec::from_iter(parts.into_iter().flatten()).join(" ")
    }
}

/// Empty if a rule does not name the field.
fn union<T: Copy>(rules: &[NftRule], field: fn(&Keys) -> &Vec<T>) -> Vec<T> {
    if rules.iter().any(|rule| field(&rule.keys).is_empty()) {
        return Vec::new();
    }
    rules.iter().flat_map(|rule| field(&rule.keys)).copied().collect()
}

/// For each family, a rule that returns if the packet can match none of these rules. Empty if [`Keys::of_any`] says as much.
fn exits(rules: &[NftRule]) -> Vec<NftRule> {
    let narrowest = Vec::from_iter(rules.iter().map(|rule| rule.keys.narrowest()));
    if narrowest.iter().any(Keys::is_empty)
        || narrowest.array_windows().all(|[a, b]| a.families() == b.families())
    {
        return Vec::new();
    }
    let exit = |is_v4: bool| {
        let networks = |field: fn(&Keys) -> &Vec<IpNet>| {
            narrowest
                .iter()
                .flat_map(field)
                .copied()
                .filter(|network| network.addr().is_ipv4() == is_v4)
                .collect()
        };
        let keys = Keys {
            sources: networks(|keys| &keys.sources),
            destinations: networks(|keys| &keys.destinations),
            ports: narrowest.iter().flat_map(|keys| &keys.ports).copied().collect(),
        };
        let family = if is_v4 { "ipv4" } else { "ipv6" };
        let matches = format!("meta nfproto {family} {}", keys.matches_others()?);
        Some(NftRule { keys, ..NftRule::new(matches.trim_end(), "return") })
    };
    [true, false].into_iter().filter_map(exit).collect()
}

/// The chain `name`, and those that it leads to.
pub fn chains(name: &str, rules: &[NftRule]) -> BTreeMap<String, Chain> {
    let mut tree = Tree { name, chains: BTreeMap::new() };
    let runs = rules.chunk_by(|a, b| a.keys.is_empty() == b.keys.is_empty());
    let root = runs.flat_map(|run| tree.arrange(run)).collect();
    tree.chains.insert(name.to_owned(), Chain::of(root));
    tree.chains
}

struct Tree<'n> {
    name: &'n str,
    chains: BTreeMap<String, Chain>,
}

impl Tree<'_> {
    /// Returns what takes the place of these rules.
    fn arrange(&mut self, rules: &[NftRule]) -> Vec<NftRule> {
        if rules.len() <= FAN_OUT {
            return rules.to_vec();
        }
        let keys = Keys::of_any(rules);
        let mut parts = exits(rules);
        let can_be_skipped = !keys.is_empty() || !parts.is_empty();
        parts.extend(rules.chunks(rules.len().div_ceil(FAN_OUT)).flat_map(|part| self.arrange(part)));
        if !can_be_skipped {
            return parts;
        }
        let chain = format!("{}-part-{}", self.name, self.chains.len());
        let jump = NftRule::new(keys.matches(), format!("jump {chain}"));
        self.chains.insert(chain, Chain::of(parts));
        vec![NftRule { keys, ..jump }]
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[derive(Clone, Copy, Debug)]
    struct Packet {
        source: IpAddr,
        destination: IpAddr,
        port: u16,
    }

    fn address(is_v4: bool, number: u16) -> IpAddr {
        if is_v4 { u32::from(number).to_be_bytes().into() } else { u128::from(number).to_be_bytes().into() }
    }

    fn rule(number: usize, keys: Keys) -> NftRule {
        NftRule { keys, ..NftRule::new("", number.to_string()) }
    }

    /// The actions of all rules that match, in their order. Counts the rules that it looks at.
    fn walk(
        chains: &BTreeMap<String, Chain>,
        name: &str,
        packet: Packet,
        looked_at: &mut usize,
    ) -> Vec<String> {
        let has =
            |networks: &[IpNet], own| networks.is_empty() || networks.iter().any(|any| any.contains(own));
        let mut actions = Vec::new();
        for NftRule { keys, matches, action, .. } in chains[name].rules.iter() {
            *looked_at += 1;
            if action == "return" {
                let has_key = keys.sources.iter().any(|any| any.contains(&packet.source))
                    || keys.destinations.iter().any(|any| any.contains(&packet.destination))
                    || keys.ports.iter().any(|any| (any.first..=any.last).contains(&packet.port));
                if matches.contains("ipv4") == packet.source.is_ipv4() && !has_key {
                    break;
                }
                continue;
            }
            let has_port = keys.ports.is_empty()
                || keys.ports.iter().any(|any| (any.first..=any.last).contains(&packet.port));
            if has_port && has(&keys.sources, &packet.source) && has(&keys.destinations, &packet.destination)
            {
                match action.strip_prefix("jump ") {
                    Some(chain) => actions.extend(walk(chains, chain, packet, looked_at)),
                    None => actions.push(action.clone()),
                }
            }
        }
        actions
    }

    /// Users' rules come in runs that name the same fields.
    fn run_of_keys() -> impl Strategy<Value = Vec<Keys>> {
        (
            any::<[bool; 4]>(),
            vec(any::<[u8; 3]>(), 1..60).boxed().prop_union(vec(any::<[u8; 3]>(), 1..3).boxed()),
        )
            .prop_map(|([is_v4, has_source, has_target, has_port], values)| {
                let network = |number: u8| IpNet::from(address(is_v4, (number % 16).into()));
                let keys = |[source, target, port]: [u8; 3]| Keys {
                    sources: Vec::from_iter(has_source.then(|| network(source))),
                    destinations: Vec::from_iter(has_target.then(|| network(target))),
                    ports: Vec::from_iter(
                        has_port
                            .then(|| PortRange { first: (port % 16).into(), last: (port % 16 + 1).into() }),
                    ),
                };
                values.into_iter().map(keys).collect()
            })
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_packet_meets_the_same_rules_in_the_same_order(
            runs in vec(run_of_keys(), 1..10),
            is_v4: bool,
            [source, destination, port] in [0..16_u16, 0..16, 0..16],
        ) {
            let rules = Vec::from_iter(runs.concat().into_iter().enumerate().map(|(number, keys)| rule(number, keys)));
            let packet = Packet { source: address(is_v4, source), destination: address(is_v4, destination), port };
            let tree = chains("in", &rules);
            let flat = [("in".to_owned(), Chain::of(rules.clone()))].into();
            prop_assert_eq!(walk(&tree, "in", packet, &mut 0), walk(&flat, "in", packet, &mut 0));
            let is_without_keys = |rule: &&NftRule| rule.keys.is_empty() && !rule.action.starts_with("jump");
            let without_keys = |rules: &[NftRule]| rules.iter().filter(is_without_keys).count();
            prop_assert_eq!(without_keys(&tree["in"].rules), without_keys(&rules));
        }
    }

    #[test]
    fn a_packet_meets_few_of_2000_rules() {
        let from = |number: u16| Keys { sources: vec![address(true, number * 2).into()], ..Keys::default() };
        let mut rules = Vec::from_iter((0..2000).map(|number| rule(number.into(), from(number))));
        rules.push(rule(2000, Keys::default()));
        let tree = chains("in", &rules);
        for (source, most) in [(1, 2), (3000, 30)] {
            let packet = Packet { source: address(true, source), destination: address(true, 0), port: 1 };
            let mut looked_at = 0;
            walk(&tree, "in", packet, &mut looked_at);
            assert!(looked_at <= most, "{looked_at} rules for {source}");
        }
    }

    #[test]
    fn a_packet_meets_few_of_2000_rules_with_different_fields_and_families() {
        let keys = |number: u16| {
            let value = number * 2;
            match number % 4 {
                0 => Keys { sources: vec![address(true, value).into()], ..Keys::default() },
                1 => Keys { sources: vec![address(false, value).into()], ..Keys::default() },
                2 => Keys { destinations: vec![address(true, value).into()], ..Keys::default() },
                _ => Keys { ports: vec![PortRange { first: value, last: value }], ..Keys::default() },
            }
        };
        let tree = chains("in", &Vec::from_iter((0..2000).map(|number| rule(number.into(), keys(number)))));
        for (source, matching, most) in [(1, vec![], 2), (3000, vec!["1500"], 50)] {
            let packet = Packet { source: address(true, source), destination: address(true, 1), port: 1 };
            let mut looked_at = 0;
            assert_eq!(walk(&tree, "in", packet, &mut looked_at), matching);
            assert!(looked_at <= most, "{looked_at} rules for {source}");
        }
    }
}
