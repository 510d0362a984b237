//! Reports of nodes about themselves, their guests and their volumes.

use super::draft::{Draft, refuse_stale};
use super::migration::{self, MigrationReport};
use super::storage::worker::VolumeReport;
use super::storage::{disk_move, worker};
use super::{bmc, guard, leave, refused_start};
use crate::change::{Changes, Object};
use crate::context::Context;
use crate::disk_move::DiskMoveReport;
use crate::drive::{self, Drives};
use crate::feature::{self, FIRST};
use crate::name::{Name, Uid};
use crate::node::{Node, NodeFacts};
use crate::pci::{self, PciAddresses};
use crate::rejection::Rejection;
use crate::vm::{CloudInitResult, Observed, ObservedPhase, Vm, VmSpec};
use crate::world::World;

#[derive(Clone, Debug, PartialEq)]
pub struct VmReport {
    pub uid: Uid,
    /// From the node where the VM is placed. `since` is ignored, because the leader's clock sets it.
    pub observed: Option<Observed>,
    /// From the source and the target of a migration.
    pub migration: Option<MigrationReport>,
    /// From the node where the VM is placed.
    pub facts: Option<GuestFacts>,
    /// From the node where the VM is placed.
    pub disk_move: Option<DiskMoveReport>,
}

impl VmReport {
    pub fn new(uid: Uid) -> Self {
        VmReport { uid, observed: None, migration: None, facts: None, disk_move: None }
    }
}

/// What a node has learned from a running guest.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct GuestFacts {
    /// The VM's `spec_generation` that the node knew. The addresses may not fit a later spec.
    pub spec_generation: u64,
    pub pci_addresses: PciAddresses,
    pub drives: Drives,
    pub cloud_init: Option<CloudInitResult>,
}

impl GuestFacts {
    /// The VM with these facts. None: it has them.
    pub fn added_to(&self, vm: &Vm) -> Option<Vm> {
        let spec = self.spec_of(vm);
        let is_awaited = vm.cloud_init_result.is_none() && self.spec_generation >= vm.reseeded_in;
        let result = self.cloud_init.as_ref().filter(|_| is_awaited);
        (spec.is_some() || result.is_some()).then(|| Vm {
            spec: spec.unwrap_or_else(|| vm.spec.clone()),
            cloud_init_result: result.or(vm.cloud_init_result.as_ref()).cloned(),
            ..vm.clone()
        })
    }

    /// None: it has the addresses, or has changed since.
    fn spec_of(&self, vm: &Vm) -> Option<VmSpec> {
        if self.spec_generation != vm.spec_generation
            || self.pci_addresses.is_empty() && self.drives.is_empty()
        {
            return None;
        }
        let mut spec = pci::recorded(&vm.spec, &self.pci_addresses);
        drive::record(&mut spec, &self.drives);
        (spec != vm.spec).then_some(spec)
    }
}

/// The leader records it in the node's place, because reports are lost on the same way.
pub(super) fn lack_of_assignments(
    world: &World,
    node: &Name,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let mut node = Node::clone(world.node(node)?);
    let mut draft = Draft::new(world, "", context);
    if node.status.facts.problem.is_empty() {
        node.status.facts.problem =
            "its heartbeats arrive, but it receives no assignments; its link may drop large packets"
                .to_owned();
        node.meta.updated = draft.context.now;
        draft.put(Object::Node(node));
    }
    Ok(draft.finish())
}

pub(super) fn report(
    world: &World,
    node: &Name,
    session: u64,
    vms: &[VmReport],
    volumes: &[VolumeReport],
    facts: Option<&NodeFacts>,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let stored = world.node(node)?;
    let subject = format!("node/{node}");
    let known = stored.status.session;
    refuse_stale(stored, session)?;
    if session > known && facts.is_none() {
        let detail = "a new session begins with the node's facts";
        return Err(Rejection::precondition("session-begins-with-facts", subject, detail));
    }
    if let Some(facts) = facts
        && facts.level.max(FIRST) < world.level()
    {
        let detail = format!(
            "its pvcd ({}) supports feature level {}, but the cluster is at {}",
            facts.version,
            facts.level.max(FIRST),
            world.level()
        );
        return Err(Rejection::precondition("feature-level", subject, detail)
            .help("install the version that the other nodes run"));
    }
    // Nobody requested these changes, and they would crowd out users' actions in the audit log.
    let mut draft = Draft::new(world, "", context);
    if let Some(facts) = facts {
        let mut new = Node::clone(stored);
        if session > known {
            // The node's statements about its guard belong to the previous session. Its host may have been
            // off since then.
            guard::forget(&mut new);
            new.status.session_began = Some(draft.context.now);
        }
        new.status.session = session;
        new.status.facts = facts.clone();
        bmc::follow_server(world, stored, &mut new);
        if new != **stored {
            new.meta.updated = draft.context.now;
            draft.put(Object::Node(new));
        }
        leave::settle(&mut draft, node);
    }
    for report in volumes {
        worker::report(&mut draft, node, report);
    }
    for report in vms {
        // For a VM that is still being looked for, only the complete report of a node's guests counts.
        let vm = draft.world.vm_by_uid(report.uid).filter(|vm| draft.world.is_confirmed(vm)).cloned();
        let Some(mut vm) = vm else { continue };
        let facts =
            report.facts.as_ref().filter(|_| vm.placed_on(node) && world.level() >= feature::VM_IDENTITY);
        if let Some(new) = facts.and_then(|facts| facts.added_to(&vm)) {
            vm = new.clone().into();
            draft.put_vm(new);
        }
        if let Some(observed) = &report.observed {
            observe(&mut draft, &vm, node, observed);
        }
        if let Some((progress, vm)) =
            report.disk_move.as_ref().zip(draft.world.vm_by_uid(report.uid).cloned())
        {
            disk_move::report(&mut draft, &vm, node, progress);
        }
        if let Some(word) = &report.migration {
            let vm = draft.world.vm_by_uid(report.uid).cloned().unwrap_or(vm);
            migration::report(&mut draft, &vm, node, word);
        }
    }
    Ok(draft.finish())
}

/// Stores the observation of the VM's node. Observations of other nodes, or of an older placement, are
/// ignored.
fn observe(draft: &mut Draft<'_>, vm: &Vm, node: &Name, seen: &Observed) {
    let valid = vm.placement.as_ref().is_some_and(|p| p.node == *node && p.epoch == seen.epoch);
    if !valid || seen.node != *node || seen.seen_intent > vm.intent {
        return;
    }
    let mut observed = seen.clone();
    let old = vm.current_observation();
    // A restart may be over before the node reports another phase.
    let has_restarted = |old: &Observed| {
        seen.phase == ObservedPhase::Running
            && (old.boot_generation < seen.boot_generation || old.restarts < seen.restarts)
    };
    observed.since = match old {
        Some(old) if old.phase == seen.phase && !has_restarted(old) => old.since,
        Some(_) | None => draft.context.now,
    };
    if old == Some(&observed) {
        return;
    }
    let mut vm = vm.clone();
    let has_ended =
        old.is_some_and(|old| old.phase == ObservedPhase::Running && old.restarts < seen.restarts);
    if has_ended && seen.phase != ObservedPhase::Failed && !seen.start_refused {
        vm.note_restart(seen.reason.clone(), draft.context.now);
    }
    if seen.phase == ObservedPhase::Running {
        vm.refused_by.clear();
    }
    vm.observe(observed);
    draft.put_vm(refused_start::reassigned(draft, &vm).unwrap_or(vm));
}
