//! Decides when a standby replaces a dead voter. This module has no I/O. The leader's controller provides the
//! data and carries out the result.
//!
//! A voter counts as dead if neither its Raft nor its agent has answered for the whole time that users have
//! set. If the remaining voters have no quorum, replacing it is impossible, because Raft could not decide it.
//! If many nodes stop answering at once, replacing it is wrong, because the network has probably failed and
//! the nodes are alive on the other side.

use std::time::Duration;

use crate::name::Name;

/// A node that has not answered for longer than this counts as silent when the cause may be a network
/// failure.
pub const SILENT: Duration = Duration::from_secs(3);

/// A coordinator, as the leader knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VotingMember {
    pub node: Name,
    pub votes: bool,
    /// True if users have made it a standby, which may replace a dead voter.
    pub standby: bool,
    /// Time since its Raft or its agent last answered. 0 for the leader itself.
    pub silent_for: Duration,
    /// It has all log entries, or almost all, and could vote at once.
    pub caught_up: bool,
}

/// What to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// No voter is dead, or the replacement of voters is switched off.
    Keep,
    Replace {
        dead: Name,
        by: Name,
    },
    /// A voter should be replaced, but can't be, for this reason.
    Held(String),
}

/// Whether a voter must be replaced, and by which standby. `after`: None if users have switched this off.
/// `silent_nodes` of `all_nodes` do not answer, including those that do not vote.
pub fn replacement(
    members: &[VotingMember],
    after: Option<Duration>,
    silent_nodes: usize,
    all_nodes: usize,
) -> Verdict {
    let Some(after) = after else { return Verdict::Keep };
    let dead = members.iter().filter(|member| member.votes && member.silent_for >= after);
    let Some(dead) = dead.max_by_key(|member| (member.silent_for, std::cmp::Reverse(&member.node))) else {
        return Verdict::Keep;
    };
    let held = |why: String| Verdict::Held(format!("voter {} is unreachable, and is kept: {why}", dead.node));
    let voters = members.iter().filter(|member| member.votes).count();
    let heard = members.iter().filter(|member| member.votes && member.silent_for < SILENT).count();
    if heard * 2 <= voters {
        return held(format!("only {heard} of {voters} voters are reachable, which is no quorum"));
    }
    if silent_nodes >= 2 && silent_nodes * 3 >= all_nodes {
        let many =
            format!("{silent_nodes} of {all_nodes} nodes are unreachable, which looks like our own network");
        return held(many);
    }
    let standbys = members.iter().filter(|member| !member.votes && member.standby);
    let ready = standbys.filter(|member| member.silent_for < SILENT && member.caught_up);
    match ready.min_by_key(|member| (member.silent_for, &member.node)) {
        Some(standby) => Verdict::Replace { dead: dead.node.clone(), by: standby.node.clone() },
        None => held("there is no standby that could vote".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// "hv1" votes and answers. "hv2:20" votes, and has not answered for 20 s. "(hv4)" is a standby,
    /// "(hv4:9)" one that does not answer, and "(hv4~)" one that lags. "[hv5]" neither votes nor is a
    /// standby.
    fn members(text: &str) -> Vec<VotingMember> {
        let member = |word: &str| {
            let bare = word.trim_matches(|c| "()[]".contains(c));
            let (bare, caught_up) = bare.strip_suffix('~').map_or((bare, true), |bare| (bare, false));
            let (node, silent) = bare.split_once(':').unwrap_or((bare, "0"));
            VotingMember {
                node: node.parse().unwrap(),
                votes: word.starts_with('h'),
                standby: word.starts_with('('),
                silent_for: Duration::from_secs(silent.parse().unwrap()),
                caught_up,
            }
        };
        text.split_whitespace().map(member).collect()
    }

    /// The result: "hv2 > hv4", "keep", or the reason why the voter is not replaced.
    fn verdict(text: &str, after: Option<u64>, more_silent: usize, more_nodes: usize) -> String {
        let members = members(text);
        let silent = members.iter().filter(|s| s.silent_for >= SILENT).count() + more_silent;
        let after = after.map(Duration::from_secs);
        match replacement(&members, after, silent, members.len() + more_nodes) {
            Verdict::Keep => "keep".to_owned(),
            Verdict::Replace { dead, by } => format!("{dead} > {by}"),
            Verdict::Held(why) => why,
        }
    }

    #[test]
    fn a_dead_voter_is_replaced_by_a_standby_that_could_vote() {
        for (members, expected) in [
            ("hv1 hv2 hv3", "keep"),
            ("hv1 hv2 hv3:14 (hv4)", "keep"),
            ("hv1 hv2 hv3:15 (hv4)", "hv3 > hv4"),
            ("hv1 hv2 hv3:15 (hv5) (hv4)", "hv3 > hv4"),
            ("hv1 hv2 hv3:15 (hv4:4) (hv5)", "hv3 > hv5"),
            ("hv1 hv2 hv3:15 (hv4~) (hv5)", "hv3 > hv5"),
            // A learner that a user is making a voter is not a standby.
            ("hv1 hv2 hv3:15 [hv4]", "no standby"),
            ("hv1 hv2 hv3:15", "no standby"),
            ("hv1 hv2 hv3:15 (hv4~)", "no standby"),
            // A standby that does not answer is not a dead voter.
            ("hv1 hv2 hv3 (hv4:99)", "keep"),
        ] {
            let said = verdict(members, Some(15), 0, 5);
            assert!(said.contains(expected), "{members}: {said}, not {expected}");
        }
    }

    #[test]
    fn one_at_a_time_never_below_a_quorum_and_never_for_our_own_network() {
        for (members, more_silent, more_nodes, expected) in [
            // Two of four voters are not a quorum.
            ("hv1 hv2 hv3:20 hv4:20 (hv5)", 0, 6, "no quorum"),
            ("hv1 hv2:20 hv3:20 (hv5)", 0, 6, "no quorum"),
            // A voter that has just stopped answering counts too.
            ("hv1 hv2:3 hv3:20 (hv5)", 0, 6, "no quorum"),
            // The other three of five voters are a quorum, but two are a third of all nodes.
            ("hv1 hv2 hv3 hv4:20 hv5:20 (hv6)", 0, 0, "our own network"),
            ("hv1 hv2 hv3 hv4:20 hv5:21 (hv6)", 0, 6, "hv5 > hv6"),
            ("hv1 hv2 hv3 hv4:20 hv5:20 (hv6)", 0, 6, "hv4 > hv6"),
            // One voter, and hypervisors that stopped answering with it.
            ("hv1 hv2 hv3:20 (hv4)", 1, 2, "our own network"),
            ("hv1 hv2 hv3:20 (hv4)", 1, 9, "hv3 > hv4"),
            // A single node never counts as a network failure, even if there are few nodes.
            ("hv1 hv2 hv3:20 (hv4)", 0, 0, "hv3 > hv4"),
        ] {
            let said = verdict(members, Some(15), more_silent, more_nodes);
            assert!(said.contains(expected), "{members} +{more_silent}/{more_nodes}: {said}, not {expected}");
        }
    }

    #[test]
    fn people_may_switch_it_off_or_wait_longer() {
        assert_eq!(verdict("hv1 hv2 hv3:9999 (hv4)", None, 0, 0), "keep");
        assert_eq!(verdict("hv1 hv2 hv3:60 (hv4)", Some(300), 0, 0), "keep");
        assert_eq!(verdict("hv1 hv2 hv3:300 (hv4)", Some(300), 0, 0), "hv3 > hv4");
    }
}
