//! Incidents: the record of each outage of a host or of the quorum. No fence or recovery waits for them.

mod words;

use std::collections::BTreeSet;

use crate::Meta;
use crate::fault::{self, Fault, Severity};
use crate::fence::ProofKind;
use crate::name::{Name, Uid};
use crate::time::Timestamp;
use crate::world::World;

pub const KEPT: usize = 200;
/// Further VMs are only counted.
pub const VMS_MAX: usize = 600;
/// Faults that follow from an incident may outlast it by this time.
const AFTERMATH_SECONDS: u64 = 120;
/// Kinds of a node's own faults that only say that it is away.
const ABSENCE: [&str; 4] = ["node-unreachable", "coordinator-behind", "coordinator-lagging", "log-held"];
/// The faults with which Ceph misses hosts. Their affected objects are "node/NAME" or "node/NAME/PART".
const MISSED_BY_CEPH: &[&str] = &[
    "ceph.mon-down",
    "ceph.mon-missing",
    "ceph.mgr-down",
    "ceph.osd-down",
    "ceph.osd-host-down",
    "ceph.pg-degraded",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IncidentKind {
    Node,
    Quorum,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incident {
    pub meta: Meta,
    pub kind: IncidentKind,
    /// The node; or the voters that were missing, if a coordinator has seen that.
    pub nodes: BTreeSet<Name>,
    pub began: Timestamp,
    /// When the node or the quorum was back.
    pub ended: Option<Timestamp>,
    /// The record is complete.
    pub closed: bool,
    /// Empty: not known yet.
    pub cause: String,
    pub host_restarted: bool,
    pub fenced: Option<(Timestamp, ProofKind)>,
    /// The node's session at the beginning.
    pub session: u64,
    /// Those that ran there. Of the quorum: those that a guard stops without one.
    pub vms: Vec<IncidentVm>,
    pub more_vms: u32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IncidentVm {
    pub uid: Uid,
    pub name: Name,
    pub fate: Fate,
    /// Where it runs again, and since when.
    pub node: Option<Name>,
    pub since: Option<Timestamp>,
    /// Its number of automatic restarts at the beginning.
    pub restarts: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fate {
    /// It may still run.
    Unknown,
    Down,
    Restarted,
    Unharmed,
    /// A user has stopped or removed it.
    Off,
}

impl Fate {
    pub fn is_final(self) -> bool {
        self >= Fate::Restarted
    }
}

impl Incident {
    pub fn node(&self) -> Option<&Name> {
        self.nodes.first().filter(|_| self.kind == IncidentKind::Node)
    }

    pub fn subject(&self) -> String {
        self.node().map_or_else(|| "cluster".to_owned(), |node| format!("node/{node}"))
    }

    pub fn are_vms_settled(&self) -> bool {
        self.vms.iter().all(|vm| vm.fate.is_final())
    }

    /// Whether the host has certainly been off.
    pub fn was_down(&self) -> bool {
        self.host_restarted
            || self.fenced.is_some_and(|(_, proof)| matches!(proof, ProofKind::Power | ProofKind::Operator))
    }

    pub fn severity(&self) -> Severity {
        let is_harmless =
            self.closed && self.node().is_some() && !self.host_restarted && self.fenced.is_none();
        match is_harmless && self.vms.iter().all(|vm| vm.fate == Fate::Unharmed) {
            true => Severity::Warning,
            false => Severity::Critical,
        }
    }

    /// Whether the fault only repeats what this incident says.
    pub fn explains(&self, fault: &Fault, now: Timestamp) -> bool {
        let kind = fault::kind(&fault.meta.name);
        let subject = self.subject();
        let is_of_node = |object: &String| object.split('/').take(2).eq(subject.split('/'));
        let is_missed = MISSED_BY_CEPH.contains(&fault.meta.name.as_str());
        self.ended.is_none_or(|end| now < end.plus_seconds(AFTERMATH_SECONDS))
            && fault.first >= self.began
            && self.node().is_some()
            && (fault.subject == subject && ABSENCE.contains(&kind)
                || is_missed && fault.affected.keys().all(is_of_node))
    }
}

impl World {
    pub fn open_incidents(&self) -> impl Iterator<Item = &Incident> {
        self.incidents.values().map(AsRef::as_ref).filter(|incident| !incident.closed)
    }

    /// The faults that no incident explains.
    pub fn faults_of_their_own(&self, now: Timestamp) -> impl Iterator<Item = &Fault> {
        let is_recent = |it: &&Incident| it.ended.is_none_or(|end| now < end.plus_seconds(AFTERMATH_SECONDS));
        let recent: Vec<_> = self.incidents.values().map(AsRef::as_ref).filter(is_recent).collect();
        self.faults
            .values()
            .map(AsRef::as_ref)
            .filter(move |fault| !recent.iter().any(|it| it.explains(fault, now)))
    }
}
