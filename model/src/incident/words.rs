//! An incident in words. All clients and messages show these.

use std::collections::BTreeMap;

use super::{Fate, Incident, IncidentVm};
use crate::fence::ProofKind;
use crate::time::Timestamp;
use crate::world::World;
use crate::written::{counted, show_seconds};

/// In each sentence.
const NAMES_MAX: usize = 30;

fn names<'n>(all: impl ExactSizeIterator<Item = &'n str>) -> String {
    let more = all.len().saturating_sub(NAMES_MAX);
    let named = all.take(NAMES_MAX).collect::<Vec<_>>().join(", ");
    if more == 0 { named } else { format!("{named} and {more} more") }
}

impl Incident {
    fn after(&self, time: Timestamp) -> String {
        show_seconds((time.millis_since(self.began) + 500) / 1000)
    }

    pub fn title(&self) -> String {
        let state = if self.was_down() { "down" } else { "unreachable" };
        match (self.node(), self.ended) {
            (Some(node), None) => format!("{node} is {state}"),
            (Some(node), Some(end)) => format!("{node} was {state} for {}", self.after(end)),
            (None, end) => format!("The cluster had no quorum for {}", self.after(end.unwrap_or(self.began))),
        }
    }

    /// The cause, the fence, and where the VMs run.
    pub fn sentences(&self) -> Vec<String> {
        let mut all = Vec::from_iter((!self.cause.is_empty()).then(|| format!("Cause: {}.", self.cause)));
        all.extend(self.fenced.map(|(time, proof)| {
            let how = match proof {
                ProofKind::Power => "its BMC reported the power off",
                ProofKind::Storage => "Ceph blocks it",
                ProofKind::Lease => "its guard had stopped its VMs",
                ProofKind::Operator => "a user confirmed that it was off",
            };
            format!("It was fenced after {}: {how}.", self.after(time))
        }));
        let was_confirmed_off = matches!(self.fenced, Some((_, ProofKind::Operator)));
        if was_confirmed_off && self.ended.is_some() && !self.host_restarted && !self.vms.is_empty() {
            all.push(
                "Its host has not booted since, so its VMs may have run twice. Check their disks.".to_owned(),
            );
        }
        let mut groups: BTreeMap<_, Vec<&IncidentVm>> = BTreeMap::new();
        self.vms.iter().for_each(|vm| groups.entry((vm.fate, &vm.node)).or_default().push(vm));
        for ((fate, node), vms) in groups {
            let on = node.as_ref().map(|node| format!(" on {node}")).unwrap_or_default();
            let last = vms.iter().filter_map(|vm| vm.since).max();
            let within = last.map(|time| format!(" within {}", self.after(time))).unwrap_or_default();
            let what = match fate {
                Fate::Unknown => "May still be running".to_owned(),
                Fate::Down => "Not running".to_owned(),
                Fate::Restarted => format!("Restarted{on}{within}"),
                Fate::Unharmed => "Kept running".to_owned(),
                Fate::Off => "Stopped by a user".to_owned(),
            };
            all.push(format!("{what}: {}.", names(vms.iter().map(|vm| vm.name.as_str()))));
        }
        all.extend((self.more_vms > 0).then(|| format!("{} ran there.", counted(self.more_vms, "more VM"))));
        all.extend((self.vms.is_empty() && self.node().is_some()).then(|| "No VM ran there.".to_owned()));
        all
    }

    /// The next step. Empty: there is none.
    pub fn help(&self, world: &World) -> String {
        let Some(node) = self.node().filter(|_| !self.closed) else { return String::new() };
        let has = |fate| self.vms.iter().find(|vm| vm.fate == fate);
        match (has(Fate::Unknown), has(Fate::Down)) {
            (Some(_), _) if self.ended.is_some() => String::new(),
            (Some(_), _) if world.brake().is_some_and(|brake| brake.holds()) => {
                "Several nodes failed together. Repair the network; if they are dead: pvc cluster release-brake".to_owned()
            }
            (Some(_), _) if !world.is_armed() => "Automatic recovery is disarmed: pvc cluster arm".to_owned(),
            (Some(_), _) if world.faults.values().any(|fault| fault.subject == self.subject() && fault.needs_a_person()) => {
                format!("It can't be fenced, so its VMs do not restart. Make sure that it is off, then: pvc node fence {node} --confirm-off")
            }
            (Some(_), _) => format!("If it is not fenced soon, make sure that it is off, then: pvc node fence {node} --confirm-off"),
            (None, Some(vm)) => format!("See why a VM does not start: pvc why vm {}", vm.name),
            (None, None) if self.ended.is_none() => format!("Check the host: pvc why node {node}"),
            (None, None) => String::new(),
        }
    }
}
