//! An nftables table as a value: its wanted content, and the scripts that create it in one transaction.
//!
//! Scripts contain only values of `model`'s types and text that this crate has written. The only exception is a raw
//! rule: see [`super::raw`].

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt::Write as _;
use std::sync::Arc;

use pvc_model::Name;
pub use pvc_model::network::nftables::Family;

use super::index::Keys;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Table {
    pub family: Family,
    pub sets: BTreeMap<String, Set>,
    pub chains: BTreeMap<String, Chain>,
}

/// A set; or a map, whose elements have verdicts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Set {
    /// The type in nft's syntax: "type ifname".
    pub kind: &'static str,
    pub is_map: bool,
    /// The elements with their verdicts. In a set the verdicts are empty.
    pub elements: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Chain {
    /// The hook of a base chain, in nft's syntax. None: only other chains lead to this one.
    pub hook: Option<&'static str>,
    pub rules: Arc<Vec<NftRule>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NftRule {
    pub matches: String,
    /// The name of a counter. It keeps its value when the chain is rewritten.
    pub counter: Option<String>,
    pub action: String,
    /// The user's name for the rule, if it is a user's rule.
    pub name: Option<Name>,
    pub keys: Keys,
}

impl NftRule {
    pub fn new(matches: impl Into<String>, action: impl Into<String>) -> Self {
        NftRule {
            matches: matches.into(),
            counter: None,
            action: action.into(),
            name: None,
            keys: Keys::default(),
        }
    }

    /// The rule without its named counter.
    pub fn plain(&self) -> String {
        format!("{} {}", self.matches, self.action).trim().to_owned()
    }

    fn shown(&self) -> String {
        match &self.counter {
            Some(counter) => {
                format!("{} counter name \"{counter}\" {}", self.matches, self.action).trim().to_owned()
            }
            None => self.plain(),
        }
    }
}

impl Set {
    pub fn of(kind: &'static str) -> Self {
        Set { kind, is_map: false, elements: BTreeMap::new() }
    }

    pub fn map(kind: &'static str) -> Self {
        Set { is_map: true, ..Set::of(kind) }
    }

    pub fn insert(&mut self, element: impl Into<String>) {
        self.elements.insert(element.into(), String::new());
    }
}

impl Chain {
    pub fn of(rules: Vec<NftRule>) -> Self {
        Chain { hook: None, rules: Arc::new(rules) }
    }

    pub fn hooked(hook: &'static str, rules: Vec<NftRule>) -> Self {
        Chain { hook: Some(hook), rules: Arc::new(rules) }
    }

    fn counters(&self) -> BTreeSet<&str> {
        self.rules.iter().filter_map(|rule| rule.counter.as_deref()).collect()
    }
}

/// Counter values by name: packets and bytes.
pub type Counts = HashMap<String, (u64, u64)>;

impl Table {
    pub fn new(family: Family) -> Self {
        Table { family, sets: BTreeMap::new(), chains: BTreeMap::new() }
    }

    /// The script that replaces the existing table with this one. Counters continue from `counts`.
    ///
    /// The kernel activates new base chains a moment before their rules. So base chains must accept packets that match
    /// no rule: none of them has the policy "drop".
    pub fn whole(&self, counts: &Counts) -> String {
        let mut script = Script::new(self.family);
        script.text.push_str(&self.family.removal());
        script.line("add table", "", "");
        for chain in self.chains.values() {
            script.counters(chain.counters(), counts);
        }
        for (name, chain) in &self.chains {
            script.chain(name, chain);
        }
        for (name, set) in &self.sets {
            script.set(name, set);
            script.elements("add", name, set.elements.iter(), set.is_map);
        }
        for (name, chain) in &self.chains {
            script.rules(name, chain);
        }
        script.text
    }

    /// The script that turns `old` into this table and changes only what differs. Empty if nothing does. None: this is
    /// not possible, so the whole table must be replaced.
    pub fn delta(&self, old: &Table) -> Option<String> {
        if !self.is_built_like(old) {
            return None;
        }
        let changed: Vec<(&String, &Chain)> =
            self.chains.iter().filter(|(name, chain)| old.chains.get(*name) != Some(chain)).collect();
        let gone: Vec<(&String, &Chain)> =
            old.chains.iter().filter(|(name, _)| !self.chains.contains_key(*name)).collect();

        let mut script = Script::new(self.family);
        for (name, set) in &self.sets {
            let now = old.sets[name].elements.iter();
            script.elements(
                "delete",
                name,
                now.filter(|(key, verdict)| set.elements.get(*key) != Some(verdict)),
                false,
            );
        }
        for (name, _) in changed.iter().filter(|(name, _)| old.chains.contains_key(*name)).chain(&gone) {
            script.line("flush chain", name, "");
        }
        for (name, _) in &gone {
            script.line("delete chain", name, "");
        }
        // A rule that moves to another chain keeps its counter.
        let replaced = changed.iter().chain(&gone).filter_map(|(name, _)| old.chains.get(*name));
        let before: BTreeSet<&str> = replaced.flat_map(Chain::counters).collect();
        let after: BTreeSet<&str> = changed.iter().flat_map(|(_, chain)| chain.counters()).collect();
        before.difference(&after).for_each(|counter| script.line("delete counter", counter, ""));
        script.counters(after.difference(&before).copied(), &Counts::new());
        for (name, chain) in changed.iter().filter(|(name, _)| !old.chains.contains_key(*name)) {
            script.chain(name, chain);
        }
        for (name, set) in &self.sets {
            let before = &old.sets[name].elements;
            let new = set.elements.iter().filter(|(key, verdict)| before.get(*key) != Some(verdict));
            script.elements("add", name, new, set.is_map);
        }
        for (name, chain) in &changed {
            script.rules(name, chain);
        }
        Some(script.text)
    }

    /// The names of the first few chains and sets that differ.
    pub fn differing(&self, other: &Table, max: usize) -> String {
        let names = |table: &'_ Table| -> BTreeSet<String> {
            table.chains.keys().chain(table.sets.keys()).cloned().collect()
        };
        let differs = |name: &String| {
            self.chains.get(name) != other.chains.get(name) || self.sets.get(name) != other.sets.get(name)
        };
        let mut differing: Vec<String> =
            names(self).union(&names(other)).filter(|name| differs(name)).cloned().collect();
        let more = differing.len().saturating_sub(max);
        differing.truncate(max);
        match more {
            0 => differing.join(", "),
            more => format!("{} and {more} more", differing.join(", ")),
        }
    }

    /// Whether both tables have the same sets and base chains. Those are created only together with the table.
    fn is_built_like(&self, other: &Table) -> bool {
        let sets = |table: &Table| -> Vec<(String, &'static str, bool)> {
            table.sets.iter().map(|(name, set)| (name.clone(), set.kind, set.is_map)).collect()
        };
        let hooks = |table: &Table| -> Vec<(String, &'static str)> {
            let hooked = |(name, chain): (&String, &Chain)| chain.hook.map(|hook| (name.clone(), hook));
            table.chains.iter().filter_map(hooked).collect()
        };
        self.family == other.family && sets(self) == sets(other) && hooks(self) == hooks(other)
    }
}

struct Script {
    table: String,
    text: String,
}

impl Script {
    fn new(family: Family) -> Self {
        Script { table: family.qualified_table(), text: String::new() }
    }

    fn line(&mut self, verb: &str, name: &str, rest: &str) {
        let line = format!("{verb} {} {name} {rest}", self.table);
        self.text.push_str(line.trim_end());
        self.text.push('\n');
    }

    fn counters<'a>(&mut self, names: impl IntoIterator<Item = &'a str>, counts: &Counts) {
        for name in names {
            match counts.get(name) {
                Some((packets, bytes)) => {
                    self.line("add counter", name, &format!("{{ packets {packets} bytes {bytes} }}"));
                }
                None => self.line("add counter", name, ""),
            }
        }
    }

    fn chain(&mut self, name: &str, chain: &Chain) {
        let hook = chain.hook.map(|hook| format!("{{ {hook}; policy accept; }}"));
        self.line("add chain", name, hook.as_deref().unwrap_or(""));
    }

    fn set(&mut self, name: &str, set: &Set) {
        let verb = if set.is_map { "add map" } else { "add set" };
        self.line(verb, name, &format!("{{ {}; }}", set.kind));
    }

    fn elements<'a>(
        &mut self,
        verb: &str,
        set: &str,
        elements: impl Iterator<Item = (&'a String, &'a String)>,
        with_verdicts: bool,
    ) {
        let shown = |(key, verdict): (&String, &String)| match with_verdicts {
            true => format!("{key} : {verdict}"),
            false => key.clone(),
        };
        let elements: Vec<String> = elements.map(shown).collect();
        if !elements.is_empty() {
            self.line(&format!("{verb} element"), set, &format!("{{ {} }}", elements.join(", ")));
        }
    }

    fn rules(&mut self, name: &str, chain: &Chain) {
        for rule in chain.rules.iter() {
            let _ = writeln!(self.text, "add rule {} {name} {}", self.table, rule.shown());
        }
    }
}
