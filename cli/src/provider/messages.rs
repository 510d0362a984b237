//! Converts between attributes and the API's messages, as spec files do.

use pvc_proto::FieldMask;
use pvc_proto::call::Reflected;
use pvc_proto::spec_file::located::Located;
use pvc_proto::spec_file::{schema, written};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::value::{entries, known};
use crate::failure::Failure;

/// From those attributes that are fields of the message and not in `except`.
pub(super) fn message<M: Reflected + DeserializeOwned>(
    object: &Value,
    except: &[&str],
) -> Result<M, Failure> {
    let names = schema::names(&M::described());
    let own = entries(object).filter(|(name, _)| names.contains(name) && !except.contains(&name.as_str()));
    let own: Value = own.map(|(name, value)| (name.clone(), known(value))).collect();
    let json = schema::to_json(&Located::from(&own), &M::described());
    let json = json.map_err(|mismatch| Failure::usage("", mismatch.detail).help(mismatch.help))?;
    serde_json::from_value(json).map_err(|error| Failure::usage("", error.to_string()))
}

/// The fields whose attributes an update changes. The other fields keep what others have set since the plan.
pub(super) fn mask<M: Reflected>(is_changed: impl Fn(&str) -> bool) -> FieldMask {
    let spec = M::described();
    let changed = spec.fields().zip(schema::names(&spec)).filter(|(_, attribute)| is_changed(attribute));
    let paths = changed.map(|(field, _)| field.name().to_owned()).collect();
    FieldMask { paths }
}

/// The fields of the message, and the entries of `more` in their place or beside them.
pub(super) fn shown(message: &impl Reflected, more: Value) -> Value {
    let mut object = written::json(message);
    for (name, value) in entries(&more) {
        object[name] = value.clone();
    }
    object
}

#[cfg(test)]
mod tests {
    use pvc_proto::v1::VmSpec;
    use serde_json::json;

    use super::*;
    use crate::provider::value::unknown;

    #[test]
    fn a_map_may_have_a_value_that_waits_for_the_apply() {
        let planned = json!({"meta": {"team": "web", "release": unknown()}});
        let spec: VmSpec = message(&planned, &[]).unwrap();
        assert_eq!(spec.meta.len(), 1);
    }
}
