//! Raises a fault for VMs with a disk that does not exist or is on another node than the rest, as earlier releases have left them, or
//! that their guests were not found with.

use std::time::Duration;

use async_trait::async_trait;
use pvc_model::change::Collection;
use pvc_model::world::Violation;
use pvc_model::written::listed;

use super::super::coordinator::Coordinator;
use super::{ACTOR, Controller, Finding, Outcome, fault_commands, outcome_of};

const KIND: &str = "vms-lack-disks";

pub(super) struct Consistency(pub Coordinator);

#[async_trait]
impl Controller for Consistency {
    const NAME: &'static str = "consistency";
    const READS: &'static [Collection] = &[Collection::Vms, Collection::Volumes];
    /// A pass looks at all VMs and volumes.
    const COOLDOWN: Duration = Duration::from_secs(30);

    async fn reconcile(&mut self) -> Outcome {
        let world = self.0.world();
        let mut vms = Vec::new();
        let mut causes = Vec::new();
        for violation in world.check() {
            match &violation {
                Violation::DiskMissing { vm, .. }
                | Violation::DiskFailed { vm, .. }
                | Violation::DisksApart { vm, .. } => {
                    vms.push(format!("vm/{vm}"));
                    causes.push(violation.to_string());
                }
                // These end with their tasks, or hold nothing up.
                _ => tracing::debug!(%violation, "the state is inconsistent"),
            }
        }
        for (name, vm) in &world.vms {
            if let Some(volume) = vm.unfound_disk() {
                vms.push(vm.subject());
                causes.push(format!(
                    "vm/{name} was found without its disk {volume} after a recovery or restore"
                ));
            }
        }
        let message = format!("these VMs can't start, also not after a host's failure: {}", listed(causes));
        let finding = Finding::of_cluster(KIND, message, "pvc vm disk remove VM VOLUME").if_affecting(vms);
        let commands = fault_commands(&world, &[KIND], finding);
        let submits = commands.into_iter().map(|command| self.0.submit(command, ACTOR, None));
        outcome_of(futures::future::join_all(submits).await)
    }

    fn timer(&self) -> Option<Duration> {
        None
    }
}
