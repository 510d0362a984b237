//! Incidents.

use pvc_model::fence::ProofKind;
use pvc_model::incident::{Fate, Incident, IncidentKind, IncidentVm};
use pvc_model::{Rejection, Timestamp, World};

use super::meta::{meta, subject};
use super::refuse::{FieldPath, WireEnum, wire_enum, wire_name, wire_time};
use crate::v1;

wire_enum!(v1::IncidentKind, IncidentKind, { Node, Quorum });
wire_enum!(v1::VmFate, Fate, { Unknown, Down, Restarted, Unharmed, Off });

const PROOFS: [ProofKind; 4] = [ProofKind::Power, ProofKind::Storage, ProofKind::Lease, ProofKind::Operator];

impl From<&Incident> for v1::Incident {
    fn from(incident: &Incident) -> Self {
        let vm = |vm: &IncidentVm| v1::IncidentVm {
            uid: vm.uid.to_string(),
            name: vm.name.to_string(),
            fate: v1::VmFate::from(vm.fate).into(),
            node: wire_name(vm.node.as_ref()),
            restart_time: vm.since.map(wire_time),
            restarts: vm.restarts,
        };
        v1::Incident {
            meta: Some((&incident.meta).into()),
            kind: v1::IncidentKind::from(incident.kind).into(),
            nodes: incident.nodes.iter().map(ToString::to_string).collect(),
            start_time: Some(wire_time(incident.began)),
            end_time: incident.ended.map(wire_time),
            closed: incident.closed,
            cause: incident.cause.clone(),
            host_restarted: incident.host_restarted,
            fence_time: incident.fenced.map(|(time, _)| wire_time(time)),
            fence_proof: incident.fenced.map_or("", |(_, proof)| proof.as_str()).to_owned(),
            session: incident.session,
            vms: incident.vms.iter().map(vm).collect(),
            more_vms: incident.more_vms,
            ..v1::Incident::default()
        }
    }
}

pub fn incident_view(world: &World, incident: &Incident, now: Timestamp) -> v1::Incident {
    let faults = world.faults.values().filter(|fault| !incident.closed && incident.explains(fault, now));
    v1::Incident {
        title: incident.title(),
        sentences: incident.sentences(),
        help: incident.help(world),
        severity: v1::Severity::from(incident.severity()).into(),
        faults: faults.map(|fault| fault.meta.name.to_string()).collect(),
        ..incident.into()
    }
}

impl TryFrom<&v1::Incident> for Incident {
    type Error = Rejection;

    fn try_from(wire: &v1::Incident) -> Result<Self, Rejection> {
        let subject = subject("incident", wire.meta.as_ref());
        let at = FieldPath::new(&subject);
        let time = |field, time: Option<&_>| time.map(|time| at.field(field).time(Some(time))).transpose();
        let vm = |vm: &v1::IncidentVm| {
            let at = at.field("vms");
            Ok(IncidentVm {
                uid: at.uid(&vm.uid)?,
                name: at.name(&vm.name)?,
                fate: Fate::from_wire(vm.fate, &at)?,
                node: at.optional_name(&vm.node)?,
                since: time("vms", vm.restart_time.as_ref())?,
                restarts: vm.restarts,
            })
        };
        let proof = PROOFS.into_iter().find(|proof| proof.as_str() == wire.fence_proof);
        Ok(Incident {
            meta: meta(&at, wire.meta.as_ref())?,
            kind: IncidentKind::from_wire(wire.kind, &at.field("kind"))?,
            nodes: at.names("nodes", &wire.nodes)?,
            began: at.field("start_time").time(wire.start_time.as_ref())?,
            ended: time("end_time", wire.end_time.as_ref())?,
            closed: wire.closed,
            cause: wire.cause.clone(),
            host_restarted: wire.host_restarted,
            fenced: time("fence_time", wire.fence_time.as_ref())?.zip(proof),
            session: wire.session,
            vms: wire.vms.iter().map(vm).collect::<Result<_, Rejection>>()?,
            more_vms: wire.more_vms,
        })
    }
}
