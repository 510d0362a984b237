//! Events: their stored form. Clients also get the incident.

use prost::Message;
use pvc_model::event::Event;
use pvc_model::event::incident::Incident;

use super::refuse::wire_time;
use crate::v1;

impl From<&Event> for v1::Event {
    fn from(event: &Event) -> Self {
        v1::Event {
            time: Some(wire_time(event.at)),
            topic: event.topic.clone(),
            text: event.text.clone(),
            actor: event.actor.clone(),
            subject: event.subject.clone(),
            ..v1::Event::default()
        }
    }
}

/// Encodes an event for the store.
pub fn encode_event(event: &Event) -> Vec<u8> {
    v1::Event::from(event).encode_to_vec()
}

/// Decodes a stored event for a client.
pub fn decode_event(bytes: &[u8]) -> Result<v1::Event, prost::DecodeError> {
    let mut event = v1::Event::decode(bytes)?;
    let incident = match Incident::of(&event.topic, &event.text) {
        None => v1::Incident::Unspecified,
        Some(Incident::Unreachable) => v1::Incident::Unreachable,
        Some(Incident::Reachable) => v1::Incident::Reachable,
        Some(Incident::FenceBegan) => v1::Incident::FenceBegan,
        Some(Incident::FenceCancelled) => v1::Incident::FenceCancelled,
        Some(Incident::Fenced) => v1::Incident::Fenced,
        Some(Incident::Running) => v1::Incident::Running,
        Some(Incident::Recovered { from, to }) => {
            (event.from_node, event.to_node) = (from.to_owned(), to.to_owned());
            v1::Incident::Recovered
        }
    };
    event.set_incident(incident);
    Ok(event)
}
