//! Faults: problems that a user should know about.

use std::collections::{BTreeMap, BTreeSet};

use crate::Meta;
use crate::name::{NAME_LENGTH_MAX, Name};
use crate::time::Timestamp;

/// All kinds of faults. The kind is the part of a fault's name before the first dot. docs/troubleshooting.md
/// explains what to do about each.
pub const KINDS: &[&str] = &[
    "node-unreachable",
    "fence-stuck",
    "storm-brake",
    "recovery-disarmed",
    "upgrade-stopped",
    "controller-blocked",
    "ca-expiring",
    "bmc-unreachable",
    "bmc-wrong",
    "bmc-contradicted",
    "hardware-health",
    "guard-missing",
    UNFENCEABLE,
    "vms-wait-for-a-node",
    "vms-failed",
    "vms-not-started",
    "vms-lack-disks",
    "node-unfit",
    "vm-stalled",
    "vms-restarted",
    "vm-found-twice",
    "capacity-short",
    "guests-not-counted",
    "pool",
    "pool-filling",
    "pool-locks",
    "blocklist",
    "ceph",
    "volumes-failed",
    "disk-slow",
    "disk-filling",
    "raid-degraded",
    "hardware",
    "store-failed",
    "store-rebuilt",
    "coordinator-behind",
    "coordinator-lagging",
    "log-held",
    "voter-replaced",
    "voters-half-changed",
    "network-links",
    "network-frr",
    "network-gateway",
    "network-firewall",
    "network-dhcp",
    "network-dns",
    "network-mtu",
    "network-storage",
    "network-migration",
    "network-forwarding",
    "network-layout",
    "network-address",
    "network-floating",
    "network-uplink",
    "network-services",
    "network-tunnel",
    "network-input",
    "network-fabric",
    "network-bgp",
    "network-forwarders",
    "network-web",
    "network-carrier",
    "network-nic",
    "network-conntrack",
    "primary-failing",
    "bgp-down",
    "subnet-conflict",
    "clock",
    "repository",
    "repository-key",
    "backup-damaged",
    "backup-denied",
    "backup-missing",
    "backup-overdue",
    "backup-failed",
    "backup-incomplete",
    "backup-copy",
    "backup-expiry",
    "backup-maintenance",
    "backup-time",
    "backup-tracking",
    "restore-test",
    "instant-restore",
    "notifier",
];

/// The fault of nodes that have no BMC, although others have one.
pub const UNFENCEABLE: &str = "nodes-unfenceable";
/// The fault that lists the full pools of Ceph.
pub(crate) const POOL_FULL: &str = "ceph.pool-full";

/// Kinds and names of the faults with which VMs are down, or data is at risk.
const CRITICAL: &[&str] = &[
    "bmc-contradicted",
    "node-unreachable",
    "fence-stuck",
    "storm-brake",
    "controller-blocked",
    "vms-wait-for-a-node",
    "vms-failed",
    "vms-not-started",
    "vms-lack-disks",
    "node-unfit",
    "vm-stalled",
    "vm-found-twice",
    "guests-not-counted",
    "pool",
    "blocklist",
    "volumes-failed",
    "store-failed",
    "network-gateway",
    "network-tunnel",
    "network-carrier",
    "primary-failing",
    "bgp-down",
    "backup-damaged",
    "backup-denied",
    "backup-missing",
    "backup-overdue",
    "ceph.unreachable",
    "ceph.pg-availability",
    "ceph.pg-damaged",
    "ceph.object-unfound",
    "ceph.osd-full",
    POOL_FULL,
    "ceph.mon-disk-crit",
];

/// Kinds of faults with which VMs stay down until a person acts.
const NEEDING_A_PERSON: [&str; 3] = ["fence-stuck", "storm-brake", "vms-wait-for-a-node"];
/// Further objects of a fault are only counted.
const AFFECTED_MAX: usize = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    Warning,
    Critical,
}

impl Severity {
    pub fn of(fault: &Name) -> Self {
        let is_critical = CRITICAL.iter().any(|it| [fault.as_str(), kind(fault)].contains(it));
        if is_critical { Severity::Critical } else { Severity::Warning }
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Severity::Warning => "warning",
            Severity::Critical => "critical",
        }
    }
}

pub fn kind(fault: &Name) -> &str {
    let name = fault.as_str();
    name.bytes().position(|byte| byte == b'.').map_or(name, |dot| &name[..dot])
}

/// The name of the fault of this kind for `subject`. `kind` has at most 40 characters. If the name would be too long, its end is
/// replaced by a part of the subject's hash, so two subjects never share a fault. The fault's `subject` has the full name.
pub fn named(kind: &str, subject: &Name) -> Name {
    const HASH_CHARS: usize = 8;
    /// Earlier releases have stored these without a hash.
    const ONLY_CUT: [&str; 3] = ["notifier", "voter-replaced", "vm-found-twice"];
    let whole = format!("{kind}.{subject}");
    let cut = |length: usize| whole[..whole.len().min(length)].trim_end_matches(['-', '.']);
    let name = if whole.len() <= NAME_LENGTH_MAX || ONLY_CUT.contains(&kind) {
        cut(NAME_LENGTH_MAX).to_owned()
    } else {
        let hash = blake3::hash(subject.as_str().as_bytes()).to_hex();
        format!("{}-{}", cut(NAME_LENGTH_MAX - HASH_CHARS - 1), &hash[..HASH_CHARS])
    };
    name.parse().expect("a label, a dot and the beginning of a name are a name")
}

/// Whether the name belongs to one of the [`KINDS`].
pub(crate) fn is_known(name: &Name) -> bool {
    KINDS.contains(&kind(name))
}

/// A problem, raised and cleared by the leader's controllers. Its name says what is wrong and with which
/// object: "node-unreachable.hv2".
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    pub meta: Meta,
    /// "node/hv2".
    pub subject: String,
    pub message: String,
    /// What to do about it.
    pub help: String,
    pub first: Timestamp,
    pub last: Timestamp,
    /// The user who acknowledged the fault. None: nobody yet.
    pub acknowledged_by: Option<String>,
    /// The objects, if the fault lists several. Each has the fault's [`Fault::generation`] in which it was added.
    pub affected: BTreeMap<String, u64>,
}

impl Fault {
    /// Higher than ever before whenever a further object is affected.
    pub fn generation(&self) -> u64 {
        self.affected.values().copied().max().unwrap_or(0)
    }

    pub fn affects_exactly(&self, objects: &BTreeSet<String>) -> bool {
        self.affected.keys().eq(&bounded(objects))
    }

    pub fn needs_a_person(&self) -> bool {
        NEEDING_A_PERSON.contains(&kind(&self.meta.name))
    }
}

pub(crate) fn bounded(objects: &BTreeSet<String>) -> BTreeSet<String> {
    let more = objects.len().saturating_sub(AFFECTED_MAX);
    objects.iter().take(AFFECTED_MAX).cloned().chain((more > 0).then(|| format!("{more} others"))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::Condition;

    const PAGE: &str = include_str!("../../docs/troubleshooting.md");

    #[test]
    fn the_page_on_troubleshooting_has_each_kind_of_fault() {
        let (_, section) = PAGE.split_once("\n## Faults\n").expect("the section on faults");
        let section = section.split("\n## ").next().unwrap_or_default();
        let kind = |line: &'static str| line.strip_prefix("| `")?.split(['.', '`']).next();
        let mut explained: Vec<&str> = section.lines().filter_map(kind).collect();
        let mut known = KINDS.to_vec();
        explained.sort_unstable();
        known.sort_unstable();
        assert_eq!(explained, known, "left: docs/troubleshooting.md, right: KINDS");
    }

    #[test]
    fn the_page_on_monitoring_names_the_critical_faults() {
        let page = include_str!("../../docs/monitoring.md");
        assert!(
            CRITICAL.iter().all(|it| page.contains(&format!("`{it}`")) && is_known(&it.parse().unwrap()))
        );
    }

    #[test]
    fn a_fault_is_known_by_what_stands_before_the_dot() {
        let is_known = |name: &str| is_known(&name.parse().expect("a name"));
        assert!(is_known("storm-brake") && is_known("node-unreachable.hv2.site"));
        assert!(!is_known("node") && !is_known("node-unreachable-hv2"));
        assert!(Condition::ALL.iter().all(|condition| KINDS.contains(&condition.kind())));
    }

    #[test]
    fn long_subjects_keep_apart() {
        let name = |text: String| text.parse::<Name>().expect("a name");
        assert_eq!(named("node-unreachable", &name("hv2".into())).as_str(), "node-unreachable.hv2");
        let [first, second] = [1, 2].map(|number| name(format!("{}-{number}", "a".repeat(60))));
        assert_ne!(named("bmc-contradicted", &first), named("bmc-contradicted", &second));
        assert_eq!(named("notifier", &first).as_str(), format!("notifier.{}", "a".repeat(54)));
        named("node-unreachable", &name(format!("{}.{}", "a".repeat(36), "b".repeat(20))));
    }
}
