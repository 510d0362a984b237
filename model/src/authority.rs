//! The roll of the cluster's CA from one root to the next, as the cluster's state knows it: certificates alone, and no key.

use std::collections::BTreeSet;

use crate::certificate::Certificate;
use crate::context::CLUSTER_ACTOR;
use crate::name::Name;
use crate::time::Timestamp;
use crate::token::Token;
use crate::world::World;

/// Grace period before the old root is removed automatically. The caller renews its own certificate in this time.
const RENEWAL_SECONDS: u64 = 300;

/// What a roll is at. Each step begins when every host has done its part in the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RollStep {
    /// The old root signs. Every host learns to trust the new one beside it.
    Trust,
    /// The new root signs. Every host renews its certificate.
    Sign,
    /// Every host forgets the old root.
    End,
    Over,
}

/// The last roll.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Roll {
    pub step: RollStep,
    /// The new root, PEM.
    pub root_pem: String,
    /// What is sent along with certificates of the new root, PEM: who trusts the old one alone takes it by this.
    pub chain_pem: String,
    pub begun: Timestamp,
    pub begun_by: String,
    /// Since when the new root signs. None: it does not yet.
    pub signs_since: Option<Timestamp>,
}

/// What is asked of the roll.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RollOrder {
    /// Begins one, or exchanges the new root while it has not signed anything.
    Begin { root_pem: String, chain_pem: String },
    /// Takes the next step after this one.
    After(RollStep),
}

/// What a node has said of its own certificate: fingerprints of roots.
#[derive(Clone, Debug, Default)]
pub struct NodeRoots {
    pub trusted: BTreeSet<String>,
    pub signed_by: String,
}

/// What a user has asked of the roll.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consent {
    /// The cluster goes on by itself.
    None,
    ToContinue,
    /// Also if certificates end with the old root.
    ToEnd,
}

impl Roll {
    /// What the node still has to do in this step. `new_root`: its fingerprint.
    pub fn lack_of(&self, new_root: &str, roots: Option<&NodeRoots>) -> Option<&'static str> {
        let Some(roots) = roots else {
            return Some(
                "has not reported yet which roots it trusts: it is unreachable, or its pvcd is of an earlier version",
            );
        };
        match self.step {
            RollStep::Trust if !roots.trusted.contains(new_root) => Some("does not trust the new root yet"),
            RollStep::Sign if roots.signed_by != new_root => Some("has no certificate of the new root yet"),
            RollStep::End if !roots.trusted.iter().eq([new_root]) => Some("still trusts the old root"),
            _ => None,
        }
    }

    /// Whether the next step may follow when all nodes have done their part.
    pub fn may_continue(&self, world: &World, consent: Consent, now: Timestamp) -> bool {
        let is_recent = self.signs_since.is_some_and(|since| now < since.plus_seconds(RENEWAL_SECONDS));
        match consent {
            _ if self.step != RollStep::Sign => true,
            Consent::ToEnd => true,
            Consent::None if is_recent => false,
            Consent::None | Consent::ToContinue => self.ending_certificates(world, now).is_empty(),
        }
    }

    /// Good certificates of people and programs that the old root has signed, where their holder has no newer one. By identity.
    pub fn ending_certificates<'w>(
        &self,
        world: &'w World,
        now: Timestamp,
    ) -> Vec<(&'w Certificate, &'w Token)> {
        let since = self.signs_since.unwrap_or(Timestamp(u64::MAX));
        // Certificates tell whole seconds.
        let is_old = |known: &Certificate| known.issued.0 / 1000 < since.0 / 1000;
        let with_token = |(name, known): (&Name, &'w Certificate)| (known, &*world.tokens[name]);
        let all = || world.certificates().map(with_token);
        // One that was only seen may have been signed with a copy of the old key.
        let has_newer = |identity: &str| {
            all().any(|(known, token)| {
                known.identity == identity && !is_old(known) && token.created_by != CLUSTER_ACTOR
            })
        };
        let mut ending = Vec::from_iter(all().filter(|(known, token)| {
            let is_good = !known.serial.is_empty() && known.revoked.is_none() && token.expires > now;
            is_good && is_old(known) && !has_newer(&known.identity)
        }));
        ending.sort_by_key(|(known, _)| &known.identity);
        ending
    }
}

impl World {
    /// The last roll of the CA; None: there was none.
    pub fn last_roll(&self) -> Option<&Roll> {
        self.cluster.as_ref()?.status.authority.as_ref()
    }

    /// The roll that is under way.
    pub fn roll(&self) -> Option<&Roll> {
        self.last_roll().filter(|roll| roll.step != RollStep::Over)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIGNS_SINCE: Timestamp = Timestamp(1_000_000);

    fn roll(step: RollStep) -> Roll {
        Roll {
            step,
            root_pem: String::new(),
            chain_pem: String::new(),
            begun: Timestamp(0),
            begun_by: "admin/root".to_owned(),
            signs_since: (step > RollStep::Trust).then_some(SIGNS_SINCE),
        }
    }

    #[test]
    fn each_step_waits_for_its_own_part() {
        let done = |trusted: &[&str], signed_by: &str| {
            let trusted = trusted.iter().map(|root| (*root).to_owned()).collect();
            let roots = NodeRoots { trusted, signed_by: signed_by.to_owned() };
            [RollStep::Trust, RollStep::Sign, RollStep::End]
                .map(|step| roll(step).lack_of("new", Some(&roots)).is_none())
        };
        assert_eq!(done(&["old"], "old"), [false, false, false]);
        assert_eq!(done(&["old", "new"], "old"), [true, false, false]);
        assert_eq!(done(&["old", "new"], "new"), [true, true, false]);
        assert_eq!(done(&["new"], "new"), [true, true, true]);
        assert!(roll(RollStep::Trust).lack_of("new", None).is_some());
    }

    #[test]
    fn the_cluster_itself_removes_the_old_root_only_after_the_grace_period() {
        let may_end = |consent, seconds| {
            roll(RollStep::Sign).may_continue(&World::default(), consent, SIGNS_SINCE.plus_seconds(seconds))
        };
        assert!(!may_end(Consent::None, RENEWAL_SECONDS - 1));
        assert!(may_end(Consent::None, RENEWAL_SECONDS));
        assert!(may_end(Consent::ToContinue, 0));
    }
}
