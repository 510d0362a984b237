//! Describes the differences between a VM's old and new spec. It compares the specs' JSON, so no field can be missed.

use prost_reflect::{DynamicMessage, ReflectMessage, Value as Field};
use pvc_proto::call::Reflected;
use pvc_proto::v1::VmSpec;
use serde_json::{Map, Value};

use crate::failure::{Exit, Failure};

/// One difference between two specs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    Added(String),
    Changed(String),
    /// Something that the VM has now and would lose.
    Removed(String),
}

impl std::fmt::Display for Change {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Change::Added(what) => write!(f, "+ {what}"),
            Change::Changed(what) => write!(f, "~ {what}"),
            Change::Removed(what) => write!(f, "- {what}"),
        }
    }
}

/// Lists of objects: the field, the word for one item, and the key field that identifies an item.
const KNOWN_BY: &[(&str, &str, &str)] = &[("disks", "disk", "volume"), ("nics", "NIC", "mac")];
/// Lists of texts, and maps: the field, and the word for one entry.
const ENTRIES: &[(&str, &str)] = &[("tags", "tag"), ("meta", "note"), ("nodeLimit", "node limit")];

/// The differences, with removals first. `file`: what the user has written. A setting that it omits is lost, also if `new` has a default.
pub fn between(old: &VmSpec, new: &VmSpec, file: Option<&VmSpec>) -> Result<Vec<Change>, Failure> {
    let (old, new) = (json(old)?, json(new)?);
    let file = file.map(json).transpose()?;
    let none = Value::Null;
    let mut fields: Vec<&String> =
        old.keys().chain(new.keys().filter(|name| !old.contains_key(*name))).collect();
    fields.sort();
    let mut changes = Vec::new();
    for name in fields {
        let (before, after) = (old.get(name).unwrap_or(&none), new.get(name).unwrap_or(&none));
        let is_omitted = file.as_ref().is_some_and(|file| !file.contains_key(name));
        let is_lost = is_omitted && (before.is_string() || *before == true);
        if before != after {
            field(name, before, if is_lost { &none } else { after }, &mut changes);
        }
    }
    changes.sort_by_key(|change| match change {
        Change::Removed(_) => 0,
        Change::Changed(_) => 1,
        Change::Added(_) => 2,
    });
    Ok(changes)
}

fn json(spec: &VmSpec) -> Result<Map<String, Value>, Failure> {
    let internal = || Failure::new(Exit::Other, "spec", "it has no JSON form");
    let mut json = serde_json::to_value(spec).map_err(|_| internal())?;
    keep_set(&spec.reflected(), &mut json);
    match json {
        Value::Object(fields) => Ok(fields),
        _ => Err(internal()),
    }
}

/// The JSON contains all fields. This removes those that are not set.
fn keep_set(message: &DynamicMessage, json: &mut Value) {
    let Value::Object(fields) = json else { return };
    for field in message.descriptor().fields() {
        if !message.has_field(&field) {
            fields.remove(field.json_name());
            continue;
        }
        match (&*message.get_field(&field), fields.get_mut(field.json_name())) {
            (Field::Message(inner), Some(json)) => keep_set(inner, json),
            (Field::List(items), Some(Value::Array(list))) => {
                for (item, json) in items.iter().zip(list) {
                    if let Field::Message(inner) = item {
                        keep_set(inner, json);
                    }
                }
            }
            _ => {}
        }
    }
}

fn field(name: &str, before: &Value, after: &Value, changes: &mut Vec<Change>) {
    let entry = ENTRIES.iter().find(|(field, _)| *field == name).map_or(name, |(_, called)| called);
    match (before, after) {
        (Value::Array(_), _) | (_, Value::Array(_)) => {
            let known_by = KNOWN_BY.iter().find(|(field, ..)| *field == name);
            let key = |item: &Value| known_by.and_then(|(.., by)| item.get(*by)).unwrap_or(item).clone();
            let called = |item: &Value| match known_by {
                Some((_, one, by)) => format!("{one} {}", object(item, by)),
                None => format!("{entry} {}", said(item)),
            };
            let (before, after) = (items(before), items(after));
            for old in before {
                match after.iter().find(|new| key(new) == key(old)) {
                    None => changes.push(Change::Removed(called(old))),
                    Some(new) if new != old => {
                        changes.push(Change::Changed(format!("{} → {}", called(old), called(new))));
                    }
                    Some(_) => {}
                }
            }
            let is_new = |new: &&Value| !before.iter().any(|old| key(old) == key(new));
            changes.extend(after.iter().filter(is_new).map(|new| Change::Added(called(new))));
            let order = |list: &[Value], other: &[Value]| {
                let kept = list.iter().map(key).filter(|kept| other.iter().any(|item| key(item) == *kept));
                kept.map(|kept| said(&kept)).collect::<Vec<_>>().join(", ")
            };
            let old_order = order(before, after);
            let new_order = order(after, before);
            if old_order != new_order {
                changes.push(Change::Changed(format!("order of {name}: {old_order} → {new_order}")));
            }
        }
        // An empty `cloudInit` means a seed disk.
        (Value::Object(fields), Value::Null) if fields.is_empty() => {
            changes.push(Change::Removed(name.to_owned()))
        }
        (Value::Null, Value::Object(fields)) if fields.is_empty() => {
            changes.push(Change::Added(name.to_owned()))
        }
        (Value::Object(_), _) | (_, Value::Object(_)) => {
            let none = Map::new();
            let (before, after) = (before.as_object().unwrap_or(&none), after.as_object().unwrap_or(&none));
            for (key, old) in before {
                match after.get(key) {
                    None => changes.push(Change::Removed(format!("{entry} {key}={}", said(old)))),
                    Some(new) if new != old => {
                        changes.push(Change::Changed(format!(
                            "{entry} {key}: {} → {}",
                            said(old),
                            said(new)
                        )));
                    }
                    Some(_) => {}
                }
            }
            let fresh = after.iter().filter(|(key, _)| !before.contains_key(*key));
            changes.extend(fresh.map(|(key, new)| Change::Added(format!("{entry} {key}={}", said(new)))));
        }
        (_, Value::Null) => changes.push(Change::Removed(format!("{name} {}", said(before)))),
        (Value::Null, _) => changes.push(Change::Added(format!("{name} {}", said(after)))),
        _ => changes.push(Change::Changed(format!("{name}: {} → {}", said(before), said(after)))),
    }
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// "52:54:00:12:34:56 (network 1001, model virtio)".
fn object(item: &Value, by: &str) -> String {
    let Some(fields) = item.as_object() else { return said(item) };
    let rest: Vec<String> = fields
        .iter()
        .filter(|(name, _)| *name != by)
        .map(|(name, value)| format!("{name} {}", said(value)))
        .collect();
    let key = fields.get(by).map(said).unwrap_or_default();
    if rest.is_empty() { key } else { format!("{key} ({})", rest.join(", ")) }
}

/// A value on one line, shortened.
fn said(value: &Value) -> String {
    let text = match value {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    pvc_model::written::clip(&text, 60).into_owned()
}

#[cfg(test)]
mod tests {
    use pvc_proto::v1::{CloudInit, Disk, Firmware, Nic};

    use super::*;

    #[test]
    fn what_is_lost_comes_first_and_nothing_is_left_out() {
        let nic =
            |mac: &str, network: &str| Nic { mac: mac.into(), network: network.into(), ..Nic::default() };
        let old = VmSpec {
            vcpus: 1,
            memory_mib: 64,
            disks: vec![Disk { volume: "root".into(), ..Disk::default() }],
            nics: vec![nic("52:54:00:00:00:01", "1001"), nic("52:54:00:00:00:02", "1002")],
            tags: vec!["web".into()],
            meta: [("owner".to_owned(), "ann".to_owned())].into(),
            home: "hv1".into(),
            ..VmSpec::default()
        };
        let new = VmSpec {
            vcpus: 2,
            nics: vec![nic("52:54:00:00:00:02", "1003")],
            tags: vec!["prod".into()],
            meta: [("owner".to_owned(), "bert".to_owned())].into(),
            home: String::new(),
            ..old.clone()
        };
        let told: Vec<String> =
            between(&old, &new, None).expect("JSON").iter().map(ToString::to_string).collect();
        assert_eq!(
            told,
            [
                "- home hv1",
                "- NIC 52:54:00:00:00:01 (network 1001)",
                "- tag web",
                "~ note owner: ann → bert",
                "~ NIC 52:54:00:00:00:02 (network 1002) → NIC 52:54:00:00:00:02 (network 1003)",
                "~ vcpus: 1 → 2",
                "+ tag prod",
            ]
        );
        assert_eq!(between(&old, &old, None).expect("JSON"), []);
    }

    #[test]
    fn an_empty_seed_an_omitted_setting_and_an_order_count() {
        let disks =
            |names: [&str; 2]| names.map(|name| Disk { volume: name.into(), ..Disk::default() }).into();
        let old = VmSpec {
            cloud_init: Some(CloudInit::default()),
            firmware: Firmware::Uefi.into(),
            tpm: Some(true),
            disks: disks(["root", "data"]),
            ..VmSpec::default()
        };
        let file = VmSpec { disks: disks(["data", "root"]), ..VmSpec::default() };
        let new = VmSpec { firmware: Firmware::Bios.into(), tpm: Some(false), ..file.clone() };
        let changes = between(&old, &new, Some(&file)).expect("JSON");
        let lines: Vec<String> = changes.iter().map(ToString::to_string).collect();
        assert_eq!(
            lines,
            [
                "- cloudInit",
                "- firmware FIRMWARE_UEFI",
                "- tpm true",
                "~ order of disks: root, data → data, root"
            ]
        );
    }
}
