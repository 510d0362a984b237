//! Compares what really happens to hosts and guests with what the cluster does and says about it.

use std::collections::BTreeMap;
use std::time::Duration;

use pvc_model::fault::{self, Severity};
use pvc_model::primary::LEASE;
use pvc_model::vm::Power;
use pvc_model::{Fault, Uid, Vm, World, plan};
use tokio::time::Instant;

use crate::invariants::Invariant;
use crate::simulated::cluster::context::SimContext;
use crate::simulated::net::Place;

const INTERVAL: Duration = Duration::from_millis(250);
const UNREPORTED_MAX: Duration = Duration::from_secs(60);

struct Contact {
    /// When the host last had a lease.
    time: Instant,
    /// The shortest fence delay since then.
    delay: Duration,
}

#[derive(Default)]
pub struct OutageWatch {
    checked: Option<Instant>,
    term: Option<u64>,
    contacts: BTreeMap<Place, Contact>,
    unreported_since: BTreeMap<Uid, Instant>,
}

impl OutageWatch {
    pub fn is_due(&self) -> bool {
        self.checked.is_none_or(|checked| checked.elapsed() >= INTERVAL)
    }

    /// `term`: that of a leader with a quorum. Without one, no fault can be stored.
    pub fn check(&mut self, sim: &SimContext, world: &World, term: Option<u64>) {
        let now = Instant::now();
        self.checked = Some(now);
        for (place, _) in sim.leases.lock().iter().filter(|(_, lease)| lease.is_valid()) {
            self.contacts.insert(*place, Contact { time: now, delay: world.fence_delay() });
        }
        for contact in self.contacts.values_mut() {
            contact.delay = contact.delay.min(world.fence_delay());
        }
        let before = std::mem::take(&mut self.unreported_since);
        if std::mem::replace(&mut self.term, term) != term || term.is_none() {
            return;
        }
        // A person has shut its host down.
        let is_planned = |vm: &Vm| {
            plan::is_released(vm)
                || vm
                    .runs_on()
                    .and_then(|node| world.nodes.get(node))
                    .is_some_and(|node| node.status.leaving.is_some())
        };
        let wanted = world.vms.values().filter(|vm| vm.desired == Power::On && !is_planned(vm));
        let is_reported =
            |vm: &Vm, kinds: &[&str]| world.faults.values().any(|fault| reports(fault, vm, kinds));
        let is_fine = |vm: &Vm| match works(sim, vm) {
            true => is_reached(sim, vm) || is_reported(vm, &["node-unreachable", "network-tunnel"]),
            false => is_reported(vm, &["node-unreachable", "node-unfit"]),
        };
        for vm in wanted.filter(|vm| !is_fine(vm)) {
            let since = before.get(&vm.uid()).copied().unwrap_or(now);
            self.unreported_since.insert(vm.uid(), since);
            if since.elapsed() > UNREPORTED_MAX {
                let detail = format!(
                    "{} has not worked or been reached for a minute, and no fault says so",
                    vm.subject()
                );
                sim.invariants.violated(Invariant::OutagesAreReported, detail);
            }
        }
    }

    /// A BMC has powered the host off.
    pub fn check_power_off(&self, sim: &SimContext, world: &World, place: Place) {
        let fence = world.nodes.get(&place.node()).and_then(|node| node.status.fence.as_ref());
        let is_forced = fence.is_some_and(|fence| fence.by_person || fence.for_blocked_vms);
        let Some(contact) = self.contacts.get(&place).filter(|_| !is_forced) else { return };
        let pause = contact.time.elapsed() + LEASE;
        if pause < contact.delay {
            let detail = format!("{place} is powered off after a pause of at most {pause:?}");
            sim.invariants.violated(Invariant::PausesAreSpared, detail);
        }
    }
}

fn works(sim: &SimContext, vm: &Vm) -> bool {
    sim.guests.writers(vm.uid()).iter().any(|host| {
        let faults = sim.guests.faults_of(host);
        !faults.frozen_guests.contains(&vm.uid())
            && !faults.failing_writes.contains(&vm.uid())
            && (!faults.hung_io || vm.spec.disks.is_empty())
    })
}

/// The way to a guest leads through the host that has the floating address.
fn is_reached(sim: &SimContext, vm: &Vm) -> bool {
    let gateways =
        Vec::from_iter(sim.segment.holders(super::roles::address()).iter().filter_map(Place::of_node));
    let hosts = sim.guests.writers(vm.uid());
    hosts
        .iter()
        .filter_map(Place::of_node)
        .any(|host| gateways.iter().any(|gateway| sim.net.joined(host, *gateway)))
}

/// Whether the fault names the VM, or is one of `node_kinds` and about its node.
fn reports(fault: &Fault, vm: &Vm, node_kinds: &[&str]) -> bool {
    let is_of_its_node = node_kinds.contains(&fault::kind(&fault.meta.name))
        && vm.nodes().any(|node| fault.subject == format!("node/{node}"));
    Severity::of(&fault.meta.name) == Severity::Critical
        && (is_of_its_node || fault.subject == vm.subject() || fault.affected.contains_key(&vm.subject()))
}
