//! Matches for lists of address or port ranges.
//!
//! Some kernels, such as 6.18, activate a transaction's rules a moment before its sets of intervals. Until then such a set is empty.
//! Sets of single values and plain comparisons are not affected. So a short list uses no set, and a long one errs on the safe side.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use pvc_model::network::acl::PortRange;

use super::acl::{merged, one_of};

/// More comparisons cost more than a lookup, and a rule has at most 128 expressions.
const COMPARED_MAX: usize = 8;

/// What a long list does while its set is still empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Meanwhile {
    MatchesAll,
    MatchesNone,
}

/// A match for packets whose `field`, "saddr" or "daddr", is in one of the networks. All must have the same address family.
pub fn addresses(field: &str, networks: &[IpNet], meanwhile: Meanwhile) -> Option<String> {
    let is_v4 = networks.first()?.addr().is_ipv4();
    if networks.iter().any(|network| network.prefix_len() == 0) {
        return Some(format!("meta nfproto {}", if is_v4 { "ipv4" } else { "ipv6" }));
    }
    let (field, values) = of_family(field, is_v4);
    if let [single] = &merged(networks)[..] {
        return Some(format!("{field} {single}"));
    }
    Some(values.matches(&field, networks.iter().map(Interval::of_network).collect(), meanwhile))
}

/// A match for packets whose `field`, such as "tcp dport", is in one of the ranges.
pub fn ports(field: &str, ranges: &[PortRange], meanwhile: Meanwhile) -> Option<String> {
    (!ranges.is_empty())
        .then(|| Values::Ports.matches(field, ranges.iter().map(Interval::of_ports).collect(), meanwhile))
}

/// The opposite of [`addresses`], for packets of that family. None: the list has no address, or all.
pub fn other_addresses(field: &str, networks: &[IpNet]) -> Option<String> {
    let (field, values) = of_family(field, networks.first()?.addr().is_ipv4());
    values.matches_others(&field, networks.iter().map(Interval::of_network).collect())
}

/// The opposite of [`ports`], for packets that have ports. None: the list has no port, or all.
pub fn other_ports(field: &str, ranges: &[PortRange]) -> Option<String> {
    Values::Ports.matches_others(field, ranges.iter().map(Interval::of_ports).collect())
}

fn of_family(field: &str, is_v4: bool) -> (String, Values) {
    if is_v4 { (format!("ip {field}"), Values::Ipv4) } else { (format!("ip6 {field}"), Values::Ipv6) }
}

#[derive(Clone, Copy, Debug)]
struct Interval {
    first: u128,
    last: u128,
}

impl Interval {
    fn of_network(network: &IpNet) -> Self {
        let number = |address: IpAddr| match address {
            IpAddr::V4(address) => u128::from(address.to_bits()),
            IpAddr::V6(address) => address.to_bits(),
        };
        Interval { first: number(network.network()), last: number(network.broadcast()) }
    }

    fn of_ports(range: &PortRange) -> Self {
        Interval { first: range.first.into(), last: range.last.into() }
    }

    fn is_single(&self) -> bool {
        self.first == self.last
    }
}

#[derive(Clone, Copy)]
enum Values {
    Ports,
    Ipv4,
    Ipv6,
}

impl Values {
    fn max(self) -> u128 {
        match self {
            Values::Ports => u16::MAX.into(),
            Values::Ipv4 => u32::MAX.into(),
            Values::Ipv6 => u128::MAX,
        }
    }

    fn shown(self, Interval { first, last }: Interval) -> String {
        let value = |number: u128| match self {
            Values::Ports => number.to_string(),
            Values::Ipv4 => Ipv4Addr::from_bits(number as u32).to_string(),
            Values::Ipv6 => Ipv6Addr::from_bits(number).to_string(),
        };
        if first == last { value(first) } else { format!("{}-{}", value(first), value(last)) }
    }

    fn set(self, intervals: &[Interval]) -> String {
        one_of(&Vec::from_iter(intervals.iter().map(|one| self.shown(*one))))
    }

    /// `intervals` is not empty.
    fn matches(self, field: &str, intervals: Vec<Interval>, meanwhile: Meanwhile) -> String {
        let intervals = joined(intervals);
        if intervals.iter().all(Interval::is_single) {
            return format!("{field} {}", self.set(&intervals));
        }
        if intervals.len() <= COMPARED_MAX {
            let span = Interval { first: intervals[0].first, last: intervals[intervals.len() - 1].last };
            let outside_gaps: String =
                gaps(&intervals).map(|gap| format!(" {field} != {}", self.shown(gap))).collect();
            return format!("{field} {}{outside_gaps}", self.shown(span));
        }
        match meanwhile {
            Meanwhile::MatchesNone => format!("{field} {}", self.set(&intervals)),
            Meanwhile::MatchesAll => format!("{field} != {}", self.set(&self.complement(&intervals))),
        }
    }

    /// A long list matches nothing while its set is still empty.
    fn matches_others(self, field: &str, intervals: Vec<Interval>) -> Option<String> {
        let intervals = joined(intervals);
        let others = self.complement(&intervals);
        if intervals.is_empty() || others.is_empty() {
            return None;
        }
        if intervals.iter().all(Interval::is_single) {
            return Some(format!("{field} != {}", self.set(&intervals)));
        }
        Some(self.matches(field, others, Meanwhile::MatchesNone))
    }

    /// `intervals` are joined.
    fn complement(self, intervals: &[Interval]) -> Vec<Interval> {
        let below = intervals.first().and_then(|lowest| lowest.first.checked_sub(1));
        let above = intervals.last().filter(|highest| highest.last < self.max());
        let below = below.map(|last| Interval { first: 0, last });
        let above = above.map(|highest| Interval { first: highest.last + 1, last: self.max() });
        below.into_iter().chain(gaps(intervals)).chain(above).collect()
    }
}

/// `intervals` are joined.
fn gaps(intervals: &[Interval]) -> impl Iterator<Item = Interval> {
    intervals.array_windows().map(|[before, next]| Interval { first: before.last + 1, last: next.first - 1 })
}

/// In order, and with gaps between all.
fn joined(mut intervals: Vec<Interval>) -> Vec<Interval> {
    intervals.sort_unstable_by_key(|interval| interval.first);
    intervals.dedup_by(|next, before| {
        let touches = next.first <= before.last.saturating_add(1);
        if touches {
            before.last = before.last.max(next.last);
        }
        touches
    });
    intervals
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    /// What nft makes of a match for ports. `is_blind`: sets of intervals are empty.
    fn is_matched(matches: &str, port: u16, is_blind: bool) -> bool {
        matches.split("dport ").skip(1).all(|term| {
            let is_empty = is_blind && term.contains('{') && term.contains('-');
            let mut values = term.split([' ', ',', '{', '}', '!', '=']).filter(|value| !value.is_empty());
            let has_port = values.any(|value| {
                let (first, last) = value.split_once('-').unwrap_or((value, value));
                (first.parse().unwrap()..=last.parse().unwrap()).contains(&port)
            });
            (has_port && !is_empty) != term.starts_with("!=")
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_match_has_its_ranges_and_errs_only_as_asked(drawn in vec((0..200_u16, 0..4_u16), 1..30), is_high: bool) {
            let base = if is_high { u16::MAX - 202 } else { 0 };
            let range = |(first, more): &(u16, u16)| PortRange { first: base + first, last: base + first + more };
            let ranges = Vec::from_iter(drawn.iter().map(range));
            let all = ports("dport", &ranges, Meanwhile::MatchesAll).unwrap();
            let none = ports("dport", &ranges, Meanwhile::MatchesNone).unwrap();
            let others = other_ports("dport", &ranges).unwrap();
            for port in (base..=base + 202).chain([0, u16::MAX]) {
                let is_listed = ranges.iter().any(|range| (range.first..=range.last).contains(&port));
                prop_assert_eq!((is_matched(&all, port, false), is_matched(&none, port, false)), (is_listed, is_listed));
                prop_assert!(is_matched(&all, port, true) >= is_listed && is_matched(&none, port, true) <= is_listed);
                prop_assert_eq!(is_matched(&others, port, false), !is_listed);
                prop_assert!(!(is_listed && is_matched(&others, port, true)));
                if ranges.len() <= COMPARED_MAX {
                    prop_assert_eq!((is_matched(&all, port, true), is_matched(&none, port, true)), (is_listed, is_listed));
                }
            }
        }
    }

    #[test]
    fn networks_are_intervals_too() {
        let sources = |list: &str| {
            let networks = Vec::from_iter(list.split(' ').map(|network| network.parse().unwrap()));
            addresses("saddr", &networks, Meanwhile::MatchesAll).unwrap()
        };
        assert_eq!(sources("10.0.0.0/25 10.0.0.128/25"), "ip saddr 10.0.0.0/24");
        assert_eq!(sources("10.0.0.1/32 10.0.0.9/32"), "ip saddr { 10.0.0.1, 10.0.0.9 }");
        assert_eq!(
            sources("10.0.2.7/24 10.0.0.0/24"),
            "ip saddr 10.0.0.0-10.0.2.255 ip saddr != 10.0.1.0-10.0.1.255"
        );
        assert_eq!(sources("::4/126 ::9/128"), "ip6 saddr ::4-::9 ip6 saddr != ::8");
    }
}
