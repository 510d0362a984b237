//! Raises faults for VMs and volumes that have failed permanently, because they need a person.

use std::time::Duration;

use async_trait::async_trait;
use pvc_model::change::Collection;
use pvc_model::phase::{VmPhase, vm_phase};
use pvc_model::{Command, World};

use super::super::coordinator::Coordinator;
use super::fault_name::cluster_fault;
use super::{ACTOR, Controller, Outcome, outcome_of};

/// Names of the faults. The cluster's status leaves them out, because it lists each VM and volume itself.
pub const FAILED_VMS: &str = "vms-failed";
pub const FAILED_VOLUMES: &str = "volumes-failed";
/// How many objects a fault lists by name.
const NAMED_MAX: usize = 10;

pub(super) struct Failures {
    coordinator: Coordinator,
}

impl Failures {
    pub fn new(coordinator: Coordinator) -> Self {
        Failures { coordinator }
    }
}

fn commands(world: &World) -> Vec<Command> {
    let vms = world.failed_vms().filter_map(|vm| match vm_phase(world, vm) {
        (VmPhase::Failed, reason) => Some(format!("{} ({reason})", vm.meta.name)),
        _ => None,
    });
    let volumes =
        world.failed_volumes().map(|volume| format!("{} ({})", volume.meta.name, volume.status.reason));
    let help = "see `pvc why vm NAME`; when the cause is repaired: pvc vm start NAME";
    let vms = told(vms.collect(), "VMs").map(|message| (message, help));
    let help = "see `pvc storage volume info NAME`; a volume that can't be repaired can be removed";
    let volumes = told(volumes.collect(), "volumes").map(|message| (message, help));
    [cluster_fault(world, FAILED_VMS, vms), cluster_fault(world, FAILED_VOLUMES, volumes)]
        .into_iter()
        .flatten()
        .collect()
}

fn told(failed: Vec<String>, what: &str) -> Option<String> {
    let named = failed[..failed.len().min(NAMED_MAX)].join(", ");
    let more = match failed.len().saturating_sub(NAMED_MAX) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    (!failed.is_empty()).then(|| format!("{} {what} have failed: {named}{more}", failed.len()))
}

#[async_trait]
impl Controller for Failures {
    const NAME: &'static str = "failures";
    const READS: &'static [Collection] =
        &[Collection::Vms, Collection::Volumes, Collection::Nodes, Collection::Cluster, Collection::Faults];
    const COOLDOWN: Duration = Duration::from_millis(250);

    async fn reconcile(&mut self) -> Outcome {
        let commands = commands(&self.coordinator.world());
        let submits = commands.into_iter().map(|command| self.coordinator.submit(command, ACTOR, None));
        outcome_of(futures::future::join_all(submits).await)
    }

    /// Not needed: everything that this controller reads is in the world, and changes of the world wake it.
    fn timer(&self) -> Option<Duration> {
        None
    }
}
