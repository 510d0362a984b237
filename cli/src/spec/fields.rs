//! Reads `--field FIELD=VALUE`: new values for single fields of a VM's spec. Names and values are written as in a spec
//! file. The items of a list have commas between them.

use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use pvc_proto::FieldMask;
use pvc_proto::call::Reflected as _;
use pvc_proto::v1::VmSpec;
use serde_json::{Value as Json, json};

use super::SPEC;
use super::flags::pair;
use super::located::{Key, Located, Place, Value};
use super::schema::{self, Mismatch, mismatch};
use crate::failure::Failure;

/// All fields that can be set. Disks and NICs have other commands. Every start of `pvc` builds the help with this, and decoding
/// the API's descriptors for it would take most of that start's time.
pub const NAMES: &str = "\
    vcpus, memory, tags, meta, boot.kernel, boot.initrd, boot.cmdline, migration_method, \
    migration_max_downtime_ms, node_limit, home, restart.max_restarts, raw_xml, cpu_model, machine, \
    shutdown_grace_seconds, recover, priority, firmware, tpm, os, cloud_init.ssh_keys, cloud_init.user, \
    cloud_init.user_data, cloud_init.network_config, cloud_init.generation, cloud_init.instance_id, \
    no_screen, max_vcpus, max_memory_mib, boot_order, io_thread, sockets, threads, admin_only, \
    generation_id, pci_addresses, watchdog, protected, smbios.manufacturer, smbios.product, smbios.version, \
    smbios.serial, smbios.sku, smbios.family, hardware_version";

/// Whether a spec has this field.
pub fn is_field(name: &str) -> bool {
    schema::find(&VmSpec::described(), name, Place::NONE).is_ok()
}

/// Reads all options. The mask names the fields. A field without a value gets its default.
pub fn read(options: &[String]) -> Result<(VmSpec, FieldMask), Failure> {
    let mut json = json!({});
    let mut mask = FieldMask::default();
    for option in options {
        let refuse = |wrong: Mismatch| {
            Failure::usage(format!("--field {option}"), wrong.detail).rule(SPEC.must_fit).help(wrong.help)
        };
        let (name, text) = pair(option, "--field")?;
        let (path, value) = field(&VmSpec::described(), name, text).map_err(refuse)?;
        if mask.paths.contains(&path) {
            return Err(refuse(mismatch(Place::NONE, format!("{path} is given twice"), "")));
        }
        if let Some(value) = value {
            *path.split('.').fold(&mut json, |at, name| &mut at[name]) = value;
        }
        mask.paths.push(path);
    }
    let spec = serde_json::from_value(json)
        .map_err(|error| Failure::usage("--field", error.to_string()).rule(SPEC.must_fit))?;
    Ok((spec, mask))
}

/// The field's full name, and its value unless the text is empty.
fn field(message: &MessageDescriptor, given: &str, text: &str) -> Result<(String, Option<Json>), Mismatch> {
    let (name, below) = given.split_once('.').map_or((given, None), |(name, below)| (name, Some(below)));
    let field = schema::find(message, name, Place::NONE)?;
    let name = field.name().to_owned();
    match (field.kind(), below) {
        (Kind::Message(inner), Some(below)) if !field.is_list() && !field.is_map() => {
            let (path, value) = self::field(&inner, below, text)?;
            Ok((format!("{name}.{path}"), value))
        }
        (_, Some(_)) => Err(mismatch(Place::NONE, format!("{name} has no fields of its own"), "")),
        (_, None) if text.is_empty() => Ok((name, None)),
        (_, None) => {
            let json = schema::field_json(&located(text, &field), &field, &name)?;
            Ok((name, Some(json)))
        }
    }
}

/// The value as a spec file would have it.
fn located(text: &str, field: &FieldDescriptor) -> Located {
    let items = || text.split(',').map(str::trim).filter(|item| !item.is_empty());
    let plain = |text: &str| Located::from(Value::Text(text.to_owned()));
    let entry = |item: &str| {
        let (key, value) = item.split_once('=')?;
        Some((Key { name: key.to_owned(), place: Place::NONE }, plain(value)))
    };
    let value = match field.kind() {
        _ if field.is_list() => Some(Value::List(items().map(plain).collect())),
        _ if field.is_map() => items().map(entry).collect::<Option<_>>().map(Value::Map),
        Kind::Bool => text.parse().ok().map(Value::Bool),
        _ => None,
    };
    value.map_or_else(|| plain(text), Located::from)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use pvc_proto::v1::MigrationMethod;

    use super::*;

    fn read_one(name: &str, value: &str) -> (VmSpec, String) {
        let (spec, mut mask) = read(&[format!("{name}={value}")]).expect(name);
        (spec, mask.paths.remove(0))
    }

    /// Sets each field below the message, except lists of objects.
    fn set_all(message: &MessageDescriptor, above: &str, found: &mut BTreeSet<String>) {
        for field in message.fields() {
            let path = format!("{above}{}", field.name());
            let value = match field.kind() {
                _ if field.is_map() => "a=b,c=d".to_owned(),
                Kind::Message(_) if field.is_list() => continue,
                Kind::Message(inner) => {
                    set_all(&inner, &format!("{path}."), found);
                    continue;
                }
                _ if field.is_list() => "a,b".to_owned(),
                Kind::Enum(choices) => choices.values().last().expect("a value").name().to_owned(),
                Kind::Bool => "true".to_owned(),
                _ => "7".to_owned(),
            };
            let (spec, set) = read_one(&path, &value);
            assert_eq!(set, path);
            assert_ne!(spec, VmSpec::default(), "the value of {path} is lost");
            assert_eq!(read_one(&path, ""), (VmSpec::default(), path.clone()), "the default");
            found.insert(path);
        }
    }

    #[test]
    fn every_field_can_be_set_and_is_in_the_help() {
        let mut found = BTreeSet::new();
        set_all(&VmSpec::described(), "", &mut found);
        assert_eq!(NAMES.split(", ").map(|name| read_one(name, "").1).collect::<BTreeSet<_>>(), found);
    }

    #[test]
    fn values_are_written_as_in_a_file() {
        let options =
            ["memory=2G", "migrationMethod=shutdown", "tags=web, prod", "boot.cmdline=a=b, c", "home="];
        let (spec, mask) = read(&options.map(str::to_owned)).expect("they are right");
        assert_eq!((spec.memory_mib, spec.migration_method()), (2048, MigrationMethod::Shutdown));
        assert_eq!(spec.tags, ["web", "prod"]);
        assert_eq!(spec.boot.expect("set").cmdline, "a=b, c");
        assert_eq!(mask.paths, ["memory_mib", "migration_method", "tags", "boot.cmdline", "home"]);
    }

    #[test]
    fn mistakes() {
        for (options, detail) in [
            (&["memry=2G"][..], "unknown field \"memry\"; did you mean \"memory\"?"),
            (&["boot.kernal=/k"], "unknown field \"kernal\"; did you mean \"kernel\"?"),
            (
                &["memory=much"],
                "memory_mib: bad size \"much\": a number with K, M, G or T, as in 10G (10 GiB)",
            ),
            (&["recover=maybe"], "recover must be true or false, not \"maybe\""),
            (&["boot=/k"], "boot must be a map of fields, not \"/k\""),
            (&["disks=a"], "disks[0] must be a map of fields, not \"a\""),
            (&["meta=a"], "meta must be a map, not \"a\""),
            (&["vcpus.x=1"], "vcpus has no fields of its own"),
            (&["memory=1G", "memory_mib=7"], "memory_mib is given twice"),
            (&["memory"], "it must have the form KEY=VALUE"),
        ] {
            let options: Vec<String> = options.iter().map(|option| (*option).to_owned()).collect();
            assert_eq!(read(&options).expect_err("it is refused").detail, detail);
        }
    }
}
