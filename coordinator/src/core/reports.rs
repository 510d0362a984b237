//! Commits the reports of nodes. A short report can change many large objects, so it is split into parts that each fit into a
//! log entry. A node gets its answer when all parts are committed.

use std::ops::Range;
use std::time::Duration;

use parking_lot::Mutex;
use prost::Message as _;
use pvc_model::command::{CountedGuest, VmReport, VolumeReport};
use pvc_model::node::NodeFacts;
use pvc_model::{Command, Name, Rejection, RejectionKind};
use pvc_proto::v1;
use tokio::time::Instant;

use super::commit_pipeline::Committed;
use super::controllers::ACTOR;
use super::coordinator::Coordinator;
use super::error::SubmitError;

/// Limits for the objects that one part is about. They leave room for the tasks that end with it.
const PART_BYTES: usize = 256 << 10;
const PART_OBJECTS: usize = 128;
/// A node repeats a refused report well within this time.
const REFUSAL_LIFETIME: Duration = Duration::from_secs(20);

/// The last report that was refused for its content.
#[derive(Default)]
pub(super) struct RefusedReport(Mutex<Option<(Instant, String)>>);

impl RefusedReport {
    /// None: no report was refused lately.
    pub fn reason(&self) -> Option<String> {
        self.0.lock().as_ref().filter(|(at, _)| at.elapsed() < REFUSAL_LIFETIME).map(|(_, why)| why.clone())
    }
}

impl Coordinator {
    /// Commits what a node reports about its VMs, its volumes and itself.
    pub async fn report(
        &self,
        node: &Name,
        session: u64,
        vms: Vec<VmReport>,
        volumes: Vec<VolumeReport>,
        mut facts: Option<NodeFacts>,
        request_id: Option<String>,
    ) -> Result<Committed, SubmitError> {
        let world = self.world();
        let of_volumes = volumes.iter().map(|report| {
            let stored =
                world.volumes.get(&report.name).map_or(0, |one| v1::Volume::from(&**one).encoded_len());
            stored + report.status.reason.len()
        });
        let of_vms = vms.iter().map(|report| {
            let stored = world.vm_by_uid(report.uid).map_or(0, |vm| v1::Vm::from(&**vm).encoded_len());
            stored + report.observed.as_ref().map_or(0, |seen| seen.reason.len())
        });
        let parts = parts(of_volumes.chain(of_vms));
        let (mut last, mut refused) = (Err(SubmitError::Stopped), None);
        for Range { start, end } in parts {
            let first_vm = volumes.len();
            let command = Command::Report {
                node: node.clone(),
                session,
                volumes: volumes[start.min(first_vm)..end.min(first_vm)].to_vec(),
                vms: vms[start.saturating_sub(first_vm)..end.saturating_sub(first_vm)].to_vec(),
                facts: facts.take(),
            };
            // A repeated request may be split differently. Then no part may pass for another one.
            let id = request_id.as_ref().map(|id| format!("{id}/{start}-{end}"));
            match self.submit(command, &format!("node/{node}"), id).await {
                // The other parts may fit.
                Err(SubmitError::Rejected(refusal)) if refusal.kind == RejectionKind::Exhausted => {
                    self.note_refused_report(node, &refusal);
                    refused = Some(refusal);
                }
                result => last = Ok(result?),
            }
        }
        refused.map_or(last, |refusal| Err(refusal.into()))
    }

    /// Records a refusal that repeating the report will not overcome. If it lasts, it becomes a fault.
    pub fn note_refused_report(&self, node: &Name, refusal: &Rejection) {
        let reason = format!("a report of node {node} is refused: {refusal}");
        *self.shared.refused_report.0.lock() = Some((Instant::now(), reason));
    }

    /// Commits the guests that a node has counted on its host, in as many steps as that takes.
    pub async fn count_guests(
        &self,
        node: &Name,
        session: u64,
        incarnation: u64,
        guests: Vec<CountedGuest>,
    ) -> Result<Committed, SubmitError> {
        let command = Command::CountGuests { node: node.clone(), session, incarnation, guests };
        loop {
            let committed = self.submit(command.clone(), &format!("node/{node}"), None).await?;
            if self.check(&committed.world, &command, ACTOR)?.is_empty() {
                return Ok(committed);
            }
        }
    }
}

/// Groups items of these sizes. There is at least one part.
fn parts(sizes: impl Iterator<Item = usize>) -> Vec<Range<usize>> {
    let (mut parts, mut part, mut bytes) = (Vec::new(), 0..0, 0);
    for size in sizes {
        if !part.is_empty() && (bytes + size > PART_BYTES || part.len() == PART_OBJECTS) {
            parts.push(part.clone());
            (part.start, bytes) = (part.end, 0);
        }
        part.end += 1;
        bytes += size;
    }
    parts.push(part);
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_end_at_either_limit_and_hold_every_item() {
        assert_eq!(parts(std::iter::empty()), [Range { start: 0, end: 0 }]);
        assert_eq!(parts([PART_BYTES + 1, 1, PART_BYTES - 1, 1].into_iter()), [0..1, 1..3, 3..4]);
        assert_eq!(parts(std::iter::repeat_n(1, 300)), [0..128, 128..256, 256..300]);
    }
}
