//! Changes of a VM's spec, as requests ask for them.

use std::collections::BTreeSet;

use proptest::strategy::{Strategy as _, ValueTree as _};
use proptest::test_runner::TestRunner;
use prost_reflect::FieldDescriptor;
use pvc_model::vm::{DirectBoot, VmSpec};
use pvc_proto::FieldMask;
use pvc_proto::call::Reflected as _;
use pvc_proto::convert::{ChangedFields, FieldPath, spec_patch, vm_spec};
use pvc_proto::v1;

use crate::generate_vm;

/// The spec after the request, or the refusal.
fn changed(old: &VmSpec, wire: &v1::UpdateVmRequest) -> Result<VmSpec, String> {
    let root = FieldPath::new("vm/web1");
    let at = root.field("spec");
    let new = || {
        let patch = spec_patch(&root, wire)?;
        match ChangedFields::of(wire) {
            Some(fields) => vm_spec(&at, &fields.put_into(&at, old)?),
            None => Ok(patch.spec.unwrap_or_else(|| old.clone())),
        }
    };
    new().map_err(|rejection| rejection.detail)
}

fn masked(paths: &[&str], changed_spec: v1::VmSpec) -> v1::UpdateVmRequest {
    let update_mask = Some(FieldMask { paths: paths.iter().map(ToString::to_string).collect() });
    v1::UpdateVmRequest { changed_spec: Some(changed_spec), update_mask, ..Default::default() }
}

/// The fields come from the .proto file. A new one fails here until the model has it.
#[test]
fn every_field_can_be_changed_alone() {
    let mut runner = TestRunner::deterministic();
    let specs = (0..50).map(|_| generate_vm::vm_spec().new_tree(&mut runner).unwrap().current());
    let specs: Vec<VmSpec> = specs.collect();
    let fields: Vec<FieldDescriptor> = v1::VmSpec::described().fields().collect();
    let mut never_changed: BTreeSet<&str> = fields.iter().map(FieldDescriptor::name).collect();
    for (old, new) in specs.iter().zip(&specs[1..]) {
        let [before, wanted] = [old, new].map(|spec| v1::VmSpec::from(spec).reflected());
        for field in &fields {
            let after = changed(old, &masked(&[field.name()], new.into())).unwrap();
            let after = v1::VmSpec::from(&after).reflected();
            for other in &fields {
                let expected = if other == field { &wanted } else { &before };
                let (name, changed) = (other.name(), field.name());
                assert_eq!(after.get_field(other), expected.get_field(other), "{name}, by {changed}");
            }
            if before.get_field(field) != wanted.get_field(field) {
                never_changed.remove(field.name());
            }
        }
    }
    assert_eq!(never_changed, BTreeSet::new(), "the model does not have these fields");
}

#[test]
fn a_part_of_a_field_can_be_changed() {
    let boot = |cmdline: &str| {
        Some(DirectBoot { kernel: "/k".into(), initrd: String::new(), cmdline: cmdline.into() })
    };
    let old = VmSpec {
        boot: boot("quiet").map(Box::new),
        home: Some("hv1".parse().unwrap()),
        ..VmSpec::new(1, 64)
    };
    let verbose = v1::DirectBoot { cmdline: "debug".into(), ..Default::default() };
    let request = masked(&["boot.cmdline", "home"], v1::VmSpec { boot: Some(verbose), ..Default::default() });
    assert_eq!(
        changed(&old, &request),
        Ok(VmSpec { boot: boot("debug").map(Box::new), ..VmSpec::new(1, 64) })
    );
    let none = masked(&["boot.cmdline"], v1::VmSpec::default());
    let detail = "spec.boot.kernel: must be the path of a kernel on the host";
    assert_eq!(changed(&VmSpec::new(1, 64), &none), Err(detail.into()));
}

#[test]
fn single_fields_of_the_request_change_the_spec_too() {
    let old = VmSpec { node_limit: ["hv1".parse().unwrap()].into(), ..VmSpec::new(1, 64) };
    let nothing = v1::UpdateVmRequest { name: "web1".into(), ..Default::default() };
    assert_eq!(changed(&old, &nothing), Ok(old.clone()));
    let some = v1::UpdateVmRequest {
        vcpus: Some(2),
        migration_method: Some(v1::MigrationMethod::Shutdown.into()),
        migration_max_downtime_ms: Some(7),
        set_node_limit: true,
        recover: Some(false),
        priority: Some(0),
        ..nothing.clone()
    };
    let new = VmSpec {
        migration_method: pvc_model::vm::MigrationMethod::Shutdown,
        migration_max_downtime_ms: 7,
        recover: false,
        priority: 0,
        ..VmSpec::new(2, 64)
    };
    assert_eq!(changed(&old, &some), Ok(new));
    let whole = v1::UpdateVmRequest { spec: Some((&VmSpec::new(3, 32)).into()), ..nothing };
    assert_eq!(changed(&old, &whole), Ok(VmSpec::new(3, 32)));
}

#[test]
fn changes_that_are_refused() {
    let old = VmSpec::new(1, 64);
    let check = |request: v1::UpdateVmRequest, detail: &str| {
        assert_eq!(changed(&old, &request), Err(detail.to_owned()));
    };
    let nothing = v1::UpdateVmRequest::default;
    let least = || Some(v1::VmSpec::from(&old));
    check(
        v1::UpdateVmRequest { spec: least(), vcpus: Some(2), ..nothing() },
        "spec: stands for the whole spec, and can't be given with single changes",
    );
    check(v1::UpdateVmRequest { vcpus: Some(0), ..nothing() }, "spec.vcpus: must be 1 to 512, not 0");
    check(
        v1::UpdateVmRequest { migration_max_downtime_ms: Some(0), ..nothing() },
        "migration_max_downtime_ms: must be 1 to 60000, not 0",
    );
    check(
        v1::UpdateVmRequest { node_limit: vec!["hv1".into()], ..nothing() },
        "set_node_limit: must be set with node_limit",
    );
    check(
        v1::UpdateVmRequest { set_meta: [("k".into(), "x".repeat(1025))].into(), ..nothing() },
        "set_meta.k: at most 1024 characters, not 1025",
    );

    let machine = masked(&["machine"], v1::VmSpec { machine: "vax".into(), ..Default::default() });
    check(machine.clone(), "spec.machine: must be \"pc\" or \"q35\", not \"vax\"");
    for path in ["cpu", "cpuModel", "boot.disk", "vcpus.x", "meta.owner", "disks.volume", ""] {
        check(masked(&[path], v1::VmSpec::default()), &format!("spec: it has no field {path:?}"));
    }
    let both =
        "update_mask: names the fields to change, and changed_spec has their new values; both must be set";
    check(v1::UpdateVmRequest { changed_spec: None, ..machine.clone() }, both);
    check(v1::UpdateVmRequest { changed_spec: None, spec: least(), ..machine.clone() }, both);
    check(v1::UpdateVmRequest { update_mask: None, ..machine.clone() }, both);
    check(masked(&[], v1::VmSpec::default()), both);
    let others = "update_mask: can't be given with other changes";
    check(v1::UpdateVmRequest { spec: least(), ..machine.clone() }, others);
    check(v1::UpdateVmRequest { add_tags: vec!["web".into()], ..machine }, others);
}
