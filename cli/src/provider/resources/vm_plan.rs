//! Asks the cluster what it has against the plan of a `pvc_vm`, and warns of restarts and deleted volumes. It changes nothing.

use std::collections::BTreeMap;
use std::iter::once;

use pvc_model::vm::Mac;
use pvc_model::written::listed;
use pvc_proto::v1::{CreateVmRequest, GetVolumeRequest, Nic, UpdateVmRequest, Vm, VmSpec};
use serde_json::Value;
use tonic::{Code, Status};

use super::vm_apply::{restart_warning, update_request};
use super::vm_lookup::{MUST_BE_OFF, find, name, present, should_run};
use super::{APPLY_SOURCE_FIRST, Change, vm_devices, vm_replacement};
use crate::call::request_id;
use crate::failure::Failure;
use crate::provider::api::Api;
use crate::provider::protocol::Diagnostic;
use crate::provider::value::{entries, is_wholly_known, text};

const ACCESS_RULES: [&str; 3] = ["admin-only", "strict-roles", vm_replacement::ADMIN_ONLY_APART];
/// Objections that no resource of the same plan can remove. `must-exist` is that of an image's snapshot.
const LASTING_RULES: [&str; 7] = [
    "fits-a-node",
    "node-must-exist",
    "pool-must-exist",
    "must-exist",
    "cache-safe",
    "image-unchanged",
    "mac-unique",
];
/// A valid VM is also valid without any of these attributes.
const DISPENSABLE: [&str; 8] =
    ["boot", "cloud_init", "home", "meta", "nics", "node_limit", "running", "tags"];

pub(super) fn smallest() -> VmSpec {
    VmSpec { vcpus: 1, memory_mib: 16, ..VmSpec::default() }
}

/// Asks the cluster what the update would do to the running VM.
pub(super) async fn preview(api: &Api, change: &mut Change) -> Result<(), Failure> {
    let vm = present(api, &change.prior).await?;
    let Some(request) = update_request(&vm, change)? else {
        change.diagnostics.extend(restart_warning(&vm, &vm, change));
        return Ok(());
    };
    match api.session.call(UpdateVmRequest { validate_only: true, ..request }).await {
        Ok(after) => change.diagnostics.extend(restart_warning(&vm, &after, change)),
        Err(refusal) if refusal.rule == MUST_BE_OFF && should_run(&change.planned) => {
            if change.planned["allow_restart"] != true {
                return Err(refusal.help("set allow_restart, or running = false"));
            }
            change
                .diagnostics
                .push(Diagnostic::warning(format!("{} is restarted", refusal.subject), refusal.detail));
        }
        // Another change of this plan may remove the cause.
        Err(_) => {}
    }
    Ok(())
}

/// After a `pvc vm reseed`, a raise in the configuration may be none in the cluster.
pub(super) async fn warn_of_used_generation(api: &Api, change: &mut Change) -> Result<(), Failure> {
    let [was, planned] = [&change.prior, &change.planned].map(|state| &state["cloud_init"]);
    let is_only_change =
        planned["generation"] != was["generation"] && planned["instance_id"] == was["instance_id"];
    let Some(wanted) = planned["generation"].as_u64().filter(|_| is_only_change) else { return Ok(()) };
    let vm = present(api, &change.prior).await?;
    let seed = vm.spec.as_ref().and_then(|spec| spec.cloud_init.as_ref());
    let reached = seed.map_or(0, |seed| u64::from(seed.generation));
    if (1..=reached).contains(&wanted) {
        let detail = format!(
            "Its cloud_init.generation is {reached} already. Give a higher one; the apply refuses a lower one."
        );
        change.diagnostics.push(Diagnostic::warning(format!("vm/{} is not reseeded", name(&vm)), detail));
    }
    Ok(())
}

pub(super) async fn plan_replacement(api: &Api, change: &mut Change) -> Result<(), Failure> {
    let old = if change.prior.is_null() { &change.before } else { &change.prior };
    let vm = present(api, old).await?;
    let deleted = vm_devices::own_volumes(api, &vm, old).await?.deleted;
    if !deleted.is_empty() {
        let summary = format!("the replacement of vm/{} deletes {}", name(&vm), listed(deleted.iter()));
        change.diagnostics.push(Diagnostic::warning(summary, "A disk without delete_with_vm stays."));
    }
    Ok(())
}

pub(super) async fn plan_tainted(api: &Api, change: &mut Change) -> Result<(), Failure> {
    vm_replacement::refuse_losing_volumes(change)?;
    plan_creation(api, change).await?;
    plan_replacement(api, change).await
}

/// Every replacement is planned as a creation too, one by `-replace` or a taint only so. The sign is that the VM exists.
pub(super) async fn plan_creation(api: &Api, change: &Change) -> Result<(), Failure> {
    let old = if change.before.is_null() { &change.planned } else { &change.before };
    let found = if text(&old["name"]).is_empty() { None } else { find(api, old).await? };
    let Some(vm) = found else {
        if is_wholly_known(&change.config) {
            check_form(api, change, vm_devices::spec(&Vm::default(), change)?, &[]).await?;
        }
        return Ok(());
    };
    let known = known_successor(&vm, change)?;
    let spec = vm_devices::spec(&Vm::default(), &known)?;
    check_form(api, &known, spec.clone(), &[]).await?;
    check_access(api, change).await?;
    vm_replacement::refuse_taken_name(api, change, &name(&vm)).await?;
    vm_replacement::refuse_missing_networks(api, change, &name(&vm)).await?;
    let deleted = vm_devices::own_volumes(api, &vm, old).await?.deleted;
    vm_replacement::refuse_impossible_disks(api, change, &deleted).await?;
    refuse_scattered_disks(api, &vm, &spec, &deleted).await?;
    check_form(api, &known, beside(&vm, &deleted, spec), &LASTING_RULES).await
}

/// A local image is copied on its own node, which the VM may have left with its volumes. The dry run has none of those.
async fn refuse_scattered_disks(
    api: &Api,
    old: &Vm,
    spec: &VmSpec,
    deleted: &[String],
) -> Result<(), Failure> {
    let mut by_node = BTreeMap::new();
    for disk in &spec.disks {
        let source = if disk.image.is_empty() { &disk.volume } else { &disk.image };
        if deleted.contains(source) {
            continue;
        }
        let found = api.get(GetVolumeRequest { name: source.clone(), consistency: 0 }).await?;
        let stored = found.and_then(|volume| volume.spec).unwrap_or_default();
        if !stored.node.is_empty() && (disk.pool.is_empty() || disk.pool == stored.pool) {
            by_node.insert(stored.node, source);
        }
    }
    if by_node.len() < 2 {
        return Ok(());
    }
    let places = listed(by_node.iter().map(|(node, volume)| format!("{volume} on {node}")));
    let detail = format!("its replacement needs local volumes of several nodes: {places}");
    Err(Failure::usage(format!("vm/{}", name(old)), detail)
        .rule("volume-on-node")
        .help("move the image into a shared pool, or the VM to the image's node"))
}

/// The creation without the attributes that are known only after the apply. By then, `old` and its volumes are gone.
fn known_successor(old: &Vm, change: &Change) -> Result<Change, Failure> {
    let mut planned = change.planned.clone();
    for (attribute, _) in entries(&change.config).filter(|(_, value)| !is_wholly_known(value)) {
        if attribute != "name" && !DISPENSABLE.contains(&attribute.as_str()) {
            let detail =
                format!("its replacement can't be checked: {attribute} is known only after the apply");
            return Err(Failure::usage(format!("vm/{}", name(old)), detail).help(APPLY_SOURCE_FIRST));
        }
        planned[attribute] = if attribute == "name" { Value::from(name(old)) } else { Value::Null };
    }
    Ok(Change::new(Value::Null, planned))
}

/// The spec without the volumes and MAC addresses of the VM that it replaces, which would be the only objection that the cluster names.
fn beside(old: &Vm, deleted: &[String], mut spec: VmSpec) -> VmSpec {
    let VmSpec { disks: old_disks, nics: old_nics, .. } = old.spec.clone().unwrap_or_default();
    for disk in spec.disks.iter_mut().filter(|disk| !disk.cdrom) {
        let Some(was) = old_disks.iter().find(|was| was.volume == disk.volume) else { continue };
        if !deleted.contains(&disk.volume) {
            // A blank volume stands for the one that stays.
            disk.create_bytes = 1 << 20;
            disk.pool.clone_from(&was.pool);
        }
        disk.volume = format!("check-{}", request_id());
    }
    let is_old = |mac: &str| old_nics.iter().any(|was| was.mac.parse::<Mac>().ok() == mac.parse().ok());
    for nic in spec.nics.iter_mut().filter(|nic| is_old(&nic.mac)) {
        nic.mac.clear();
    }
    spec
}

/// What the cluster has against such a VM. It has another name, because a VM that it replaces still exists.
async fn refusal_of(api: &Api, spec: VmSpec) -> Option<Status> {
    let request = CreateVmRequest {
        name: format!("check-{}", request_id()),
        spec: Some(spec),
        apply_defaults: true,
        validate_only: true,
        ..CreateVmRequest::default()
    };
    api.session.client().call(api.session.ask(request)).await.err()
}

/// Asks the cluster whether such a VM can ever be valid. `rules`: its other objections that count.
async fn check_form(api: &Api, change: &Change, spec: VmSpec, rules: &[&str]) -> Result<(), Failure> {
    let mut found = refusal_of(api, spec.clone()).await;
    // The same plan may create the network, and this objection hides all others.
    if found.clone().is_some_and(|status| Failure::from(status).rule == "bad-network") {
        found = refusal_of(api, VmSpec { nics: Vec::new(), ..spec }).await;
    }
    let Some(status) = found else { return Ok(()) };
    let code = status.code();
    let refusal = Failure::from(status);
    // A viewer may plan. Its refusal is about the caller, not about the VM.
    let is_denied = code == Code::PermissionDenied && refusal.subject.starts_with("vm/");
    if code == Code::InvalidArgument || is_denied || rules.contains(&refusal.rule.as_str()) {
        return Err(Failure { subject: format!("vm/{}", text(&change.planned["name"])), ..refusal });
    }
    Ok(())
}

/// Asks whether the caller may have `admin_only`, and each NIC's network with it. The cluster names only its first objection, and the
/// volumes and MACs of the VM that is replaced would come before these.
async fn check_access(api: &Api, change: &Change) -> Result<(), Failure> {
    let wanted = vm_devices::spec(&Vm::default(), change)?;
    let attached =
        |nic: &Nic| vec![Nic { network: nic.network.clone(), bridge: nic.bridge.clone(), ..Nic::default() }];
    for nics in once(Vec::new()).chain(wanted.nics.iter().map(attached)) {
        let spec = VmSpec { admin_only: wanted.admin_only, nics, ..smallest() };
        if let Some(refusal) = refusal_of(api, spec).await.map(Failure::from)
            && ACCESS_RULES.contains(&refusal.rule.as_str())
        {
            return Err(Failure { subject: format!("vm/{}", text(&change.planned["name"])), ..refusal });
        }
    }
    Ok(())
}
