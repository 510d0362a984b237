//! What the audit log has of a change beside its actor and its summary. It is part of the log entry, so every coordinator gets it.

use bytes::Bytes;
use prost::Message as _;
use pvc_model::event::ObjectEvents;
use pvc_model::written::counted;
use pvc_proto::v1::AuditEntry;

use super::pass::Origin;

const CHANGES_BYTES_MAX: usize = 3000;

pub(super) fn encode(origin: &Origin, events: &[ObjectEvents]) -> Bytes {
    let all = events.iter().flat_map(|object| object.said.iter().map(|said| (&object.subject, &said.text)));
    let mut bytes = 0;
    let fits = |line: &String| {
        bytes += line.len() + 3;
        bytes <= CHANGES_BYTES_MAX
    };
    let mut changes: Vec<String> =
        all.clone().map(|(subject, text)| format!("{subject}: {text}")).take_while(fits).collect();
    let more = all.count() - changes.len();
    changes.extend((more > 0).then(|| format!("and {}", counted(more, "more change"))));
    let address = origin.address.map(|address| address.to_string()).unwrap_or_default();
    AuditEntry {
        address,
        method: origin.method.to_owned(),
        actor_id: origin.actor_id.clone(),
        changes,
        ..AuditEntry::default()
    }
    .encode_to_vec()
    .into()
}
