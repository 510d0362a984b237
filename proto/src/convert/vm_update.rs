//! Changes of a VM's spec: a whole new spec, new values for some of its fields, or things to add and remove.
//!
//! Fields are found by their names in the .proto files, so a new field of the spec can be changed at once.

use prost_reflect::{DynamicMessage, ReflectMessage as _};
use pvc_model::Rejection;
use pvc_model::command::SpecPatch;
use pvc_model::vm::VmSpec;

use super::nic::{nic, nic_change, nic_mac};
use super::refuse::FieldPath;
use super::vm_spec::{MIGRATION_MAX_DOWNTIME_MS, each, notes, vm_spec};
use crate::call::Reflected;
use crate::{FieldMask, v1};

/// The fields of a request that say nothing about the new spec.
const NO_CHANGES: [&str; 5] = ["name", "expected_revision", "validate_only", "request_id", "apply_defaults"];

/// New values for some fields of a spec.
#[derive(Clone, Debug)]
pub struct ChangedFields {
    values: DynamicMessage,
    /// "cpu_model", "boot.kernel".
    paths: Vec<String>,
}

impl ChangedFields {
    /// Reads `changed_spec`, or the single fields of the request that have the names of fields of the spec.
    /// None: the request has neither.
    pub fn of(wire: &v1::UpdateVmRequest) -> Option<Self> {
        if let (Some(values), Some(mask)) = (&wire.changed_spec, &wire.update_mask) {
            return Some(ChangedFields::masked(values, mask));
        }
        let values = wire.reflected();
        let spec = v1::VmSpec::described();
        let given = values.fields().filter_map(|(field, _)| spec.get_field_by_name(field.name()));
        let mut paths: Vec<String> = given.map(|field| field.name().to_owned()).collect();
        paths.extend((wire.set_node_limit && wire.node_limit.is_empty()).then(|| "node_limit".to_owned()));
        (!paths.is_empty()).then_some(ChangedFields { values, paths })
    }

    pub fn masked(values: &impl Reflected, mask: &FieldMask) -> Self {
        ChangedFields { values: values.reflected(), paths: mask.paths.clone() }
    }

    pub fn has(&self, path: &str) -> bool {
        self.paths.iter().any(|given| given == path)
    }

    /// The spec with the new values. It is not checked yet. `at` is the path of the spec.
    pub fn put_into(&self, at: &FieldPath<'_>, spec: &VmSpec) -> Result<v1::VmSpec, Rejection> {
        self.applied(at, &v1::VmSpec::from(spec))
    }

    /// The same for the spec of any object.
    pub fn applied<M: Reflected>(&self, at: &FieldPath<'_>, spec: &M) -> Result<M, Rejection> {
        let mut new = spec.reflected();
        for path in &self.paths {
            put(&self.values, &mut new, path).ok_or_else(|| {
                let names: Vec<String> =
                    new.descriptor().fields().map(|field| field.name().to_owned()).collect();
                at.refuse("unknown-field", format_args!("it has no field {path:?}"))
                    .help(format!("its fields: {}", names.join(", ")))
            })?;
        }
        new.transcode_to().map_err(|error| at.refuse("unreadable", error))
    }
}

/// Copies a field. If it is not set, it is not set in the copy either. None: the messages have no such field.
fn put(from: &DynamicMessage, to: &mut DynamicMessage, path: &str) -> Option<()> {
    let (name, inner) = path.split_once('.').map_or((path, None), |(name, inner)| (name, Some(inner)));
    let field = to.descriptor().get_field_by_name(name)?;
    let value = from.get_field_by_name(name)?;
    match inner {
        Some(inner) => put(value.as_message()?, to.get_field_mut(&field).as_message_mut()?, inner),
        None if from.has_field_by_name(name) => to.try_set_field(&field, value.into_owned()).ok(),
        None => {
            to.clear_field(&field);
            Some(())
        }
    }
}

/// Reads the changes of a request, except `ChangedFields`.
pub fn spec_patch(at: &FieldPath<'_>, wire: &v1::UpdateVmRequest) -> Result<SpecPatch, Rejection> {
    refuse_several_ways(at, wire)?;
    if !wire.set_node_limit && !wire.node_limit.is_empty() {
        return Err(at.field("set_node_limit").refuse("must-be-set", "must be set with node_limit"));
    }
    if wire.apply_defaults && wire.spec.is_none() && wire.changed_spec.is_none() {
        return Err(at
            .field("spec")
            .refuse("must-be-set", "it or changed_spec must be set with apply_defaults"));
    }
    // In a spec, 0 stands for the default.
    if let Some(downtime) = wire.migration_max_downtime_ms {
        at.field("migration_max_downtime_ms").within(downtime, MIGRATION_MAX_DOWNTIME_MS)?;
    }
    Ok(SpecPatch {
        spec: wire.spec.as_ref().map(|spec| vm_spec(&at.field("spec"), spec)).transpose()?,
        edit: None,
        add_tags: at.names("add_tags", &wire.add_tags)?,
        remove_tags: at.names("remove_tags", &wire.remove_tags)?,
        set_notes: notes(&at.field("set_meta"), &wire.set_meta)?,
        remove_notes: wire.remove_meta.iter().cloned().collect(),
        add_nics: each(&wire.add_nics, |i, n| nic(&at.item("add_nics", i), n))?,
        change_nics: each(&wire.change_nics, |i, c| nic_change(&at.item("change_nics", i), c))?,
        remove_nics: each(&wire.remove_nics, |i, mac| nic_mac(&at.item("remove_nics", i), mac))?,
        newest_machine: wire.newest_machine,
    })
}

/// A whole spec or a mask together with other changes is refused, because it would be unclear which of them
/// applies.
fn refuse_several_ways(at: &FieldPath<'_>, wire: &v1::UpdateVmRequest) -> Result<(), Rejection> {
    let changes =
        || wire.reflected().fields().filter(|(field, _)| !NO_CHANGES.contains(&field.name())).count();
    let refuse = |field, rule, detail: &str| Err(at.field(field).refuse(rule, detail));
    match (&wire.changed_spec, &wire.update_mask) {
        (None, None) if wire.spec.is_some() && changes() > 1 => {
            let detail = "stands for the whole spec, and can't be given with single changes";
            refuse("spec", "one-way-to-change", detail)
        }
        (None, None) => Ok(()),
        (Some(_), Some(mask)) if !mask.paths.is_empty() && changes() == 2 => Ok(()),
        (Some(_), Some(mask)) if !mask.paths.is_empty() => {
            refuse("update_mask", "one-way-to-change", "can't be given with other changes")
        }
        _ => {
            let detail =
                "names the fields to change, and changed_spec has their new values; both must be set";
            refuse("update_mask", "must-be-set", detail)
        }
    }
}
