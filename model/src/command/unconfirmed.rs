//! VMs that nobody has looked for since a restore or a recovery. See `adopt`.

use crate::name::Name;
use crate::rejection::Rejection;
use crate::world::World;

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
