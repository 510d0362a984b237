//! Snapshots of whole VMs: their stored form, and the form that the API shows.

use pvc_model::Rejection;
use pvc_model::snapshot::{DESCRIPTION_CHARS_MAX, Snapshot, VmSnapshot};

use super::meta::{meta, subject};
use super::refuse::{FieldPath, wire_time};
use super::vm_spec::{each, vm_spec};
use crate::v1;

impl From<&VmSnapshot> for v1::VmSnapshot {
    fn from(record: &VmSnapshot) -> Self {
        v1::VmSnapshot {
            meta: Some((&record.meta).into()),
            name: record.name.to_string(),
            spec: Some((&record.spec).into()),
            machine_type: record.machine_type.clone(),
            volume_uids: record
                .volumes
                .iter()
                .map(|(name, uid)| (name.to_string(), uid.to_string()))
                .collect(),
            parts: record.has_parts.iter().map(ToString::to_string).collect(),
            ..v1::VmSnapshot::default()
        }
    }
}

impl TryFrom<&v1::VmSnapshot> for VmSnapshot {
    type Error = Rejection;

    fn try_from(wire: &v1::VmSnapshot) -> Result<Self, Rejection> {
        let subject = subject("vm-snapshot", wire.meta.as_ref());
        let root = FieldPath::new(&subject);
        let (spec, uids) = (root.field("spec"), root.field("volume_uids"));
        let volumes = wire.volume_uids.iter().map(|(name, uid)| Ok((uids.name(name)?, uids.uid(uid)?)));
        Ok(VmSnapshot {
            meta: meta(&root, wire.meta.as_ref())?,
            name: root.field("name").name(&wire.name)?,
            spec: vm_spec(&spec, spec.present(wire.spec.as_ref())?)?,
            machine_type: wire.machine_type.clone(),
            volumes: volumes.collect::<Result<_, Rejection>>()?,
            has_parts: each(&wire.parts, |index, name| root.item("parts", index).name(name))?,
        })
    }
}

pub fn snapshot_view(snapshot: &Snapshot<'_>) -> v1::VmSnapshot {
    let parts = || snapshot.parts.iter().map(|(_, part)| part);
    let first = parts().next().map(|part| v1::VolumeSnapshot::from(*part)).unwrap_or_default();
    v1::VmSnapshot {
        meta: None,
        name: snapshot.name.to_string(),
        size_bytes: parts().map(|part| part.size_bytes).sum(),
        ready: snapshot.missing.is_empty() && parts().all(|part| part.ready),
        deleting: parts().any(|part| part.deleting),
        memory: parts().any(|part| part.memory),
        create_time: snapshot.record.map(|record| wire_time(record.meta.created)).or(first.create_time),
        author: first.author,
        description: first.description,
        volumes: snapshot.parts.iter().map(|(volume, _)| volume.meta.name.to_string()).collect(),
        missing_volumes: snapshot.missing.iter().map(ToString::to_string).collect(),
        of_running: first.of_running,
        stored_as: first.stored_as,
        state_of: first.state_of,
        ..snapshot.record.map(Into::into).unwrap_or_default()
    }
}

pub fn snapshot_description(at: &FieldPath<'_>, text: &str) -> Result<String, Rejection> {
    let text = text.trim();
    at.at_most(text.chars().count(), DESCRIPTION_CHARS_MAX, "characters")?;
    if text.contains(char::is_control) {
        return Err(at.refuse("one-line", "must be one line of text"));
    }
    Ok(text.to_owned())
}
