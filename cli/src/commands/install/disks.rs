//! Examines the disks that were named for Ceph, before the plan.
//!
//! What must never happen here: a disk with data is wiped unless a person has confirmed this very disk.

use std::collections::BTreeMap;

use super::findings::Findings;
use super::host::{Disk, Host};
use super::plan::Disks;
use super::questions::is_interactive;
use crate::context::Context;

/// What may be wiped without a question.
pub struct Consent<'a> {
    /// `--overwrite`.
    pub to_all: bool,
    /// The values of an earlier [`Wiped`].
    pub earlier: &'a [String],
    /// The cluster takes the OSDs of a replaced node back.
    pub keeps_osds: bool,
}

/// By node and device: the disk in words, with its host and its data.
pub type Wiped = BTreeMap<(String, String), String>;

pub async fn examine(
    cx: &mut Context<'_>,
    findings: &mut Findings,
    hosts: &[Host],
    disks: &Disks,
    consent: Consent<'_>,
) -> Wiped {
    let mut wiped = Wiped::new();
    let mut by_wwn: BTreeMap<String, String> = BTreeMap::new();
    for host in hosts.iter().filter(|host| host.survey.can_inspect()) {
        let own = disks.iter().filter(|(node, _)| node == host.name()).map(|(_, path)| path.as_str());
        let words: Vec<&str> = ["pvc-bootstrap", "disks"].into_iter().chain(own).collect();
        let examined: Vec<Disk> = findings.take(host.ssh.json(&words).await).unwrap_or_default();
        for disk in examined {
            let place = format!("{} of {}", disk.path, host.name());
            if let Some(other) = by_wwn.insert(disk.wwn.clone(), place).filter(|_| !disk.wwn.is_empty()) {
                let problem = format!("{} is the same disk as {other}", disk.label);
                findings.add(host.name(), problem, "name it once, and better none that several hosts see");
                continue;
            }
            if disk.obstacle.is_empty() || disk.is_osd || consent.keeps_osds && disk.may_hold_osd {
                continue;
            }
            let problem = format!("{}: {}", disk.label, disk.obstacle);
            let described = format!("{}: {problem}", host.name());
            let is_confirmed = consent.to_all || consent.earlier.contains(&described);
            if !disk.overwritable {
                findings.add(host.name(), problem, "name another disk");
            } else if is_confirmed || is_interactive(cx) && cx.io.ask(&format!("{described}. Wipe it?")) {
                wiped.insert((host.name().to_owned(), disk.path), described);
            } else {
                findings.add(host.name(), problem, "name another disk; --overwrite wipes this one");
            }
        }
    }
    wiped
}

/// Lines for the plan.
pub fn warnings(wiped: &Wiped) -> String {
    wiped.values().map(|disk| format!("warning: {disk}. It will be wiped\n")).collect()
}

/// Ceph accepts no monitor and no OSD of an older release than all its monitors have.
pub fn check_release(findings: &mut Findings, host: &Host, oldest_monitor: Option<u32>) {
    if let Some((own, oldest)) =
        host.survey.ceph_release.zip(oldest_monitor).filter(|(own, oldest)| own < oldest)
    {
        let problem = format!("its Debian has Ceph {own}, which can't join the coordinators' Ceph {oldest}");
        findings.add(
            host.name(),
            problem,
            "upgrade its Debian; or use it as a hypervisor without disks for Ceph",
        );
    }
}
