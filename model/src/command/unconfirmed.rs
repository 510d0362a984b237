//! VMs that nobody has looked for since a restore or a recovery, and guests that were found with other disks. See `adopt`.

use crate::name::Name;
use crate::rejection::Rejection;
use crate::vm::{Vm, why_held, why_unfound};
use crate::volume::{Volume, VolumePhase};
use crate::world::World;

pub(super) const NOT_FOUND: &str =
    "it was not found on any of the cluster's nodes: start it if it certainly runs nowhere else";

/// Refuses users' commands for a VM as long as nobody knows where its guest is.
pub(super) fn refuse_unconfirmed(world: &World, vm: &Name) -> Result<(), Rejection> {
    let Some(vm) = world.vms.get(vm).filter(|vm| !world.is_confirmed(vm)) else { return Ok(()) };
    let awaited = world.cluster.iter().flat_map(|cluster| &cluster.status.awaited);
    let awaited: Vec<&str> = awaited.take(5).map(Name::as_str).collect();
    let detail = format!(
        "it is not known yet where it runs after the restore or recovery; these nodes have not reported yet: {}",
        if awaited.is_empty() { "none; it will be known in a moment".to_owned() } else { awaited.join(", ") }
    );
    Err(Rejection::precondition("vm-confirmed", vm.subject(), detail)
        .help("start them; for a node on which certainly nothing runs: pvc node confirm-off NODE"))
}

/// Refuses to read the disks of a VM that no node has reported. Its guest may write to them on a host that the cluster does not know.
pub(super) fn refuse_missing(vm: &Vm) -> Result<(), Rejection> {
    if !vm.is_failed() || vm.current_observation().is_none_or(|seen| seen.reason != NOT_FOUND) {
        return Ok(());
    }
    let name = &vm.meta.name;
    let detail = "it was not found after the restore or recovery, and may run on an unknown host";
    Err(Rejection::precondition("vm-confirmed", vm.subject(), detail)
        .help(format!("if it certainly runs nowhere else: pvc vm start {name}, or pvc vm stop {name}")))
}

/// Refuses to attach or destroy a volume of no VM while a guest on a node that has not reported may have got it since.
pub(super) fn refuse_uncounted(world: &World, volume: &Name) -> Result<(), Rejection> {
    let (Some(cluster), Some(volume)) = (&world.cluster, world.volumes.get(volume)) else { return Ok(()) };
    // A recovery or a restore changes the cluster, so no guest from before has a later volume. The clock alone may be wrong.
    let is_new = volume.meta.created > cluster.meta.updated && volume.meta.revision > cluster.meta.revision;
    if volume.spec.image
        || is_new && volume.status.adopted.is_none()
        || volume.status.phase != VolumePhase::Ready
        || world.volume_user(&volume.meta.name).is_some()
    {
        return Ok(());
    }
    let may_have_it = |node: &&Name| {
        volume.spec.node.as_ref().is_none_or(|own| own == *node)
            && world.nodes.get(*node).is_none_or(|node| !node.is_fenced())
    };
    let Some(node) = cluster.status.awaited.iter().find(may_have_it) else { return Ok(()) };
    let detail =
        format!("node {node} has not reported its guests since the restore or recovery, and one may use it");
    Err(Rejection::precondition("volume-confirmed", volume.subject(), detail)
        .help(format!("start it; if certainly nothing runs there: pvc node confirm-off {node}")))
}

/// Refuses what would start a guest with a disk that the VM was not found with, or take that for its data.
pub(super) fn refuse_unfound(vm: &Vm) -> Result<(), Rejection> {
    let Some(volume) = vm.unfound_disk() else { return Ok(()) };
    Err(Rejection::precondition("disks-confirmed", vm.subject(), why_unfound(volume)).help(format!(
        "remove it, and add it again if it is right: pvc vm disk remove {} {volume}",
        vm.meta.name
    )))
}

/// Refuses to use a volume that a guest has open although no VM shows that. `own`: the VM whose guest may have it.
pub(super) fn refuse_held(world: &World, volume: &Volume, own: Option<&Vm>) -> Result<(), Rejection> {
    for (name, node) in world.nodes.iter().filter(|(_, node)| !node.is_fenced()) {
        let Some(guest) = node.status.held_volumes.get(&volume.meta.uid) else { continue };
        if own.is_some_and(|vm| vm.uid() == *guest && vm.placed_on(name)) {
            continue;
        }
        let (holder, help) = match world.vm_by_uid(*guest).filter(|vm| vm.placed_on(name)) {
            Some(vm) => (vm.subject(), format!("give it that disk, or: pvc vm shutdown {}", vm.meta.name)),
            None => (format!("the guest {guest}"), format!("on {name}: virsh shutdown {guest}")),
        };
        let detail = format!("{holder} on node {name} was found with it after the recovery or restore");
        return Err(Rejection::precondition("volume-one-user", volume.subject(), detail).help(help));
    }
    Ok(())
}

/// Refuses to move a guest away from the node that knows which other volumes it has.
pub(super) fn refuse_holder(world: &World, vm: &Vm) -> Result<(), Rejection> {
    let Some(volume) = world.held_volume(vm) else { return Ok(()) };
    Err(Rejection::precondition("disks-confirmed", vm.subject(), why_held(volume))
        .help(format!("pvc vm disk add {} {volume}", vm.meta.name)))
}
