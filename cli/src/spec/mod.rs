//! Reads a VM's spec from a file, from options or from a libvirt XML. The result is always the API's own `VmSpec`.
//! Whether the spec is possible is decided by the cluster.

pub mod changes;
pub mod fields;
pub mod flags;
pub mod guest;
pub mod nic;
pub mod size;
pub mod xml;

use pvc_proto::call::Reflected;
pub use pvc_proto::spec_file::{located, schema};
use pvc_proto::v1::VmSpec;
use serde_json::{Map, Value as Json};

use self::located::Value;
use crate::failure::{Exit, Failure};

/// What a file must contain: a message of the API, and the names of the rules that refuse it.
#[derive(Clone, Copy, Debug)]
pub struct Form {
    pub message: &'static str,
    pub must_be_yaml: &'static str,
    pub must_fit: &'static str,
    /// The help for an empty file.
    pub help: &'static str,
}

const SPEC: Form = Form {
    message: "pvc.v1.VmSpec",
    must_be_yaml: "spec-must-be-yaml",
    must_fit: "spec-must-fit",
    help: "a spec needs at least vcpus and memory: see pvc vm define --help",
};

/// Reads a spec file. `origin` is the file's name for error messages.
pub fn read_yaml(text: &str, origin: &str) -> Result<VmSpec, Failure> {
    let json = read_form(text, origin, &SPEC)?;
    serde_json::from_value(Json::Object(json))
        .map_err(|e| Failure::usage(origin, e.to_string()).rule(SPEC.must_fit))
}

/// Reads a YAML or JSON file as the JSON form of a message. Refuses an empty file, because that is usually a mistake,
/// for example a failed command earlier in a pipe.
pub fn read_form(text: &str, origin: &str, form: &Form) -> Result<Map<String, Json>, Failure> {
    let document = located::read(text).map_err(|wrong| {
        let subject = match wrong.place {
            Some(place) => format!("{origin}: line {}, column {}", place.line, place.column),
            None => origin.to_owned(),
        };
        Failure::usage(subject, wrong.detail).rule(form.must_be_yaml)
    })?;
    let empty = match &document.value {
        Value::Null => true,
        Value::Map(entries) => entries.is_empty(),
        _ => false,
    };
    if empty {
        return Err(Failure::usage(origin, "it is empty").rule("file-must-say-something").help(form.help));
    }
    let internal = |detail: String| Failure::new(Exit::Other, "API descriptors", detail);
    let message = pvc_proto::descriptors().get_message_by_name(form.message);
    let message = message.ok_or_else(|| internal(format!("they do not contain {}", form.message)))?;
    let json = schema::to_json(&document, &message).map_err(|wrong| {
        let subject = format!("{origin}: line {}, column {}", wrong.place.line, wrong.place.column);
        Failure::usage(subject, wrong.detail).rule(form.must_fit).help(wrong.help)
    })?;
    match json {
        Json::Object(fields) => Ok(fields),
        _ => Err(internal(format!("{} is not an object", form.message))),
    }
}

/// The message as [`read_form`] reads it.
pub fn write_yaml(message: &impl Reflected) -> Result<String, Failure> {
    pvc_proto::spec_file::written::yaml(message)
        .map_err(|error| Failure::new(Exit::Other, "yaml", error.to_string()))
}

/// Checks for the fields that every spec needs before the cluster is called. `origin` is the spec's source for error
/// messages.
pub fn require(spec: &VmSpec, origin: &str) -> Result<(), Failure> {
    if spec.vcpus == 0 {
        let help = "give vcpus in the file, or --vcpus COUNT";
        return Err(Failure::usage(origin, "vcpus is missing").rule("spec-must-fit").help(help));
    }
    if spec.memory_mib == 0 {
        let help = "give memory in the file as in memory: 2G, or --memory 2G";
        return Err(Failure::usage(origin, "memory is missing").rule("spec-must-fit").help(help));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn refused(text: &str, error: &str) {
        let failure = read_yaml(text, "web1.yaml").expect_err("it is refused");
        let mut said = format!("{}: {} [{}]", failure.subject, failure.detail, failure.rule);
        if !failure.help.is_empty() {
            said.push_str(&format!("; {}", failure.help));
        }
        assert_eq!(said, error);
    }

    #[test]
    fn a_whole_spec() {
        let text = "\
vcpus: 2
memory: 2G
disks:
  - volume: web1-root
    size: 10G
    bus: scsi
  - {volume: data, readOnly: true}
nics:
  - bridge: vmbr0
    mac: 52:54:00:00:00:01
  - network: 1001
    rate_in: {average_kbit: 1000}
    rate_out: 100M
tags: [web, prod]
meta:
  owner: ann
migration_method: live
restart:
  max_restarts: 0
recover: false
priority: 900
";
        let spec = read_yaml(text, "web1.yaml").expect("it is right");
        assert_eq!((spec.vcpus, spec.memory_mib), (2, 2048));
        assert_eq!(spec.disks[0].create_bytes, 10 << 30);
        assert_eq!(spec.disks[0].bus, pvc_proto::v1::DiskBus::Scsi as i32);
        assert!(spec.disks[1].read_only);
        assert_eq!(spec.nics[0].mac, "52:54:00:00:00:01");
        assert_eq!(spec.nics[1].network, "1001", "without quotes");
        assert_eq!(spec.nics[1].rate_out.map(|rate| rate.average_kbit), Some(100_000));
        assert_eq!(spec.tags, ["web", "prod"]);
        assert_eq!(spec.meta["owner"], "ann");
        assert_eq!(spec.migration_method, pvc_proto::v1::MigrationMethod::Live as i32);
        assert_eq!(spec.restart.and_then(|r| r.max_restarts), Some(0));
        assert_eq!((spec.recover, spec.priority), (Some(false), Some(900)));
    }

    #[test]
    fn what_is_printed_can_be_read() {
        let spec =
            read_yaml("vcpus: 1\nmemory: 64\ndisks: [{volume: a, size: 1G}]\n", "a").expect("it is right");
        let printed = crate::output::yaml(&spec).expect("it can be printed");
        assert_eq!(read_yaml(&printed, "b").expect("it is right again"), spec);
    }

    #[test]
    fn an_unknown_field() {
        refused(
            "vcpus: 2\nmemry: 2G\n",
            "web1.yaml: line 2, column 1: unknown field \"memry\"; did you mean \"memory\"? [spec-must-fit]; \
             fields: vcpus, memory, disks, nics, tags, meta, boot, migration_method, \
             migration_max_downtime_ms, node_limit, home, restart, raw_xml, cpu_model, machine, \
             shutdown_grace_seconds, recover, priority, firmware, tpm, os, cloud_init, no_screen, max_vcpus, max_memory_mib, boot_order, io_thread, sockets, threads, admin_only, \
             generation_id, pci_addresses, watchdog, protected, smbios, hardware_version",
        );
    }

    #[test]
    fn an_unknown_field_deep_inside() {
        refused(
            "vcpus: 2\nnics:\n  - brige: vmbr0\n",
            "web1.yaml: line 3, column 5: unknown field \"brige\"; did you mean \"bridge\"? [spec-must-fit]; \
             fields: bridge, mac, model, network, link_down, rate_in, rate_out, trusted, addresses, queues, pci_address, name",
        );
        refused(
            "nics: [{wat: 1}]\n",
            "web1.yaml: line 1, column 9: unknown field \"wat\" [spec-must-fit]; fields: bridge, mac, model, \
             network, link_down, rate_in, rate_out, trusted, addresses, queues, pci_address, name",
        );
    }

    #[test]
    fn a_bad_size() {
        refused(
            "vcpus: 2\nmemory: much\n",
            "web1.yaml: line 2, column 9: memory_mib: bad size \"much\": a number with K, M, G or T, as in 10G \
             (10 GiB) [spec-must-fit]",
        );
    }

    #[test]
    fn texts_are_as_they_were_typed() {
        let text = "vcpus: 02\nmemory: 1.5G\ntags: [7]\nmeta: {version: 1.10, answer: no, agent: 007, big: 1e3, on: true, \
                    hex: 0x1F, minus: -1, quoted: \"1.10\", date: 2026-01-02, sum: 1_000, time: 12:30}\n";
        let spec = read_yaml(text, "a").expect("it is right");
        assert_eq!((spec.vcpus, spec.memory_mib, spec.tags.as_slice()), (2, 1536, &["7".to_owned()][..]));
        let notes: Vec<String> = spec.meta.iter().map(|(key, value)| format!("{key}={value}")).collect();
        assert_eq!(
            notes.join(" "),
            "agent=007 answer=no big=1e3 date=2026-01-02 hex=0x1F minus=-1 on=true quoted=1.10 sum=1_000 time=12:30 \
             version=1.10"
        );
        let aliased = read_yaml("vcpus: 1\nmeta: {a: &v 1.10, b: *v}\n", "a").expect("it is right");
        assert_eq!(aliased.meta["b"], "1.10");
    }

    #[test]
    fn an_empty_file() {
        for text in ["", "# to do\n", "{}", "---\n", "null"] {
            let failure = read_yaml(text, "web1.yaml").expect_err("it is refused");
            assert_eq!(
                (failure.detail.as_str(), failure.rule.as_str()),
                ("it is empty", "file-must-say-something")
            );
        }
    }

    #[test]
    fn wrong_types() {
        refused(
            "vcpus: two\n",
            "web1.yaml: line 1, column 8: vcpus must be a whole number, not \"two\" [spec-must-fit]",
        );
        refused(
            "vcpus: 5000000000\n",
            "web1.yaml: line 1, column 8: vcpus must be at most 4294967295, not 5000000000 [spec-must-fit]",
        );
        refused(
            "vcpus: -1\n",
            "web1.yaml: line 1, column 8: vcpus must be a whole number, not -1 [spec-must-fit]",
        );
        refused(
            "tags: [[7]]\n",
            "web1.yaml: line 1, column 8: tags[0] must be a text, not a list [spec-must-fit]",
        );
        refused(
            "disks:\n  - volume: a\n    bus: ide\n",
            "web1.yaml: line 3, column 10: disks[0].bus must be one of virtio, scsi, sata, not \"ide\" [spec-must-fit]",
        );
        refused(
            "tags: web\n",
            "web1.yaml: line 1, column 7: tags must be a list, not \"web\" [spec-must-fit]; tags:\n  - …",
        );
    }

    #[test]
    fn twice_the_same() {
        refused(
            "memory: 1G\nmemory_mib: 512\n",
            "web1.yaml: line 2, column 1: memory_mib is given twice [spec-must-fit]",
        );
    }

    #[test]
    fn not_yaml() {
        let failure = read_yaml("vcpus: [1\nmemory: }", "web1.yaml").expect_err("it is refused");
        assert_eq!(failure.rule, "spec-must-be-yaml");
        assert!(failure.subject.starts_with("web1.yaml: line "), "{failure:?}");
    }

    #[test]
    fn missing_memory() {
        let spec = read_yaml("vcpus: 1\n", "web1.yaml").expect("it can be read");
        let failure = require(&spec, "web1.yaml").expect_err("it is refused");
        assert_eq!(
            (failure.subject.as_str(), failure.detail.as_str(), failure.help.as_str()),
            ("web1.yaml", "memory is missing", "give memory in the file as in memory: 2G, or --memory 2G")
        );
    }
}
