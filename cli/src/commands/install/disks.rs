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

impl Consent<'_> {
    /// What happens to a disk that may stay an OSD. Only Ceph knows whether that OSD was removed, or is another cluster's.
    fn for_osd(&self, node: &str, disk: &Disk) -> Option<Wipe> {
        let is_wiped = self.keeps_osds && self.to_all && disk.may_hold_osd && disk.overwritable;
        let described = format!("{node}: {}: it holds an OSD", disk.label);
        is_wiped.then_some(Wipe { described, spares_own_osd: true })
    }
}

pub struct Wipe {
    /// The disk in words, with its host and its data.
    pub described: String,
    /// If the cluster has the OSD on the disk, it takes that back instead.
    pub spares_own_osd: bool,
}

/// By node and device.
pub type Wiped = BTreeMap<(String, String), Wipe>;

pub async fn examine(
    cx: &mut Context<'_>,
    findings: &mut Findings,
    hosts: &[Host],
    disks: &Disks,
    consent: Consent<'_>,
) -> Wiped {
    let mut wiped = Wiped::new();
    let mut places: BTreeMap<String, String> = BTreeMap::new();
    for host in hosts.iter().filter(|host| host.survey.can_inspect()) {
        let own = disks.iter().filter(|(node, _)| node == host.name()).map(|(_, path)| path.as_str());
        let words: Vec<&str> = ["pvc-bootstrap", "disks"].into_iter().chain(own).collect();
        let examined: Vec<Disk> = findings.take(host.ssh.json(&words).await).unwrap_or_default();
        for disk in examined {
            let place = format!("{} of {}", disk.path, host.name());
            // Some firmware gives all its disks one WWN.
            let identity = format!("{} {}", disk.wwn, disk.serial);
            if let Some(other) = places.insert(identity, place).filter(|_| !disk.wwn.is_empty()) {
                let problem = format!("{} is the same disk as {other}", disk.label);
                findings.add(host.name(), problem, "name it once, and better none that several hosts see");
                continue;
            }
            let key = (host.name().to_owned(), disk.path.clone());
            if disk.obstacle.is_empty() || disk.is_osd || consent.keeps_osds && disk.may_hold_osd {
                wiped.extend(consent.for_osd(host.name(), &disk).map(|wipe| (key, wipe)));
                continue;
            }
            let problem = format!("{}: {}", disk.label, disk.obstacle);
            let described = format!("{}: {problem}", host.name());
            let is_confirmed = consent.to_all || consent.earlier.contains(&described);
            if !disk.overwritable {
                findings.add(host.name(), problem, "name another disk");
            } else if is_confirmed || is_interactive(cx) && cx.io.ask(&format!("{described}. Wipe it?")) {
                wiped.insert(key, Wipe { described, spares_own_osd: false });
            } else {
                findings.add(host.name(), problem, "name another disk; --overwrite wipes this one");
            }
        }
    }
    wiped
}

/// Lines for the plan.
pub fn warnings(wiped: &Wiped) -> String {
    let line = |wipe: &Wipe| {
        let unless = if wipe.spares_own_osd { ", unless this cluster still has that OSD" } else { "" };
        format!("warning: {}. It will be wiped{unless}\n", wipe.described)
    };
    wiped.values().map(line).collect()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replacement_wipes_an_osd_only_with_overwrite_and_if_the_cluster_lacks_it() {
        let plan = |to_all: bool, keeps_osds: bool, overwritable: bool| {
            let disk =
                Disk { label: "/dev/sdb".to_owned(), may_hold_osd: true, overwritable, ..Disk::default() };
            let wipe = Consent { to_all, earlier: &[], keeps_osds }.for_osd("hv2", &disk);
            warnings(&Wiped::from_iter(wipe.map(|wipe| (("hv2".to_owned(), "/dev/sdb".to_owned()), wipe))))
        };
        assert_eq!(
            plan(true, true, true),
            "warning: hv2: /dev/sdb: it holds an OSD. It will be wiped, unless this cluster still has that OSD\n"
        );
        assert_eq!(plan(false, true, true), "");
        assert_eq!(plan(true, false, true), "", "a creation that is continued keeps its OSDs");
        assert_eq!(plan(true, true, false), "", "it is in use");
    }
}
