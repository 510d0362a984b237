//! A VM as the API shows it.

use prost::Message;
use prost::bytes::Bytes;
use pvc_model::phase::vm_phase;
use pvc_model::{Vm, World};

use super::refuse::wire_time;
use super::vm::without_spec;
use crate::v1;

/// With its phase, the reason for the phase and its time, and whether the running
/// guest needs a restart to match its spec.
pub fn vm_view(world: &World, vm: &Vm) -> v1::Vm {
    v1::Vm { spec: Some((&vm.spec).into()), ..view_without_spec(world, vm) }
}

/// Appends the encoded [`vm_view`]. `stored`: the bytes from which `vm` was decoded. Their spec is copied, because converting
/// it would take most of a list's time.
pub fn encode_vm_view(world: &World, vm: &Vm, stored: Option<Bytes>, out: &mut Vec<u8>) {
    let encoded = match stored.and_then(complete_spec) {
        Some(spec) => view_without_spec(world, vm).encode(out).and_then(|()| spec.encode(out)),
        None => vm_view(world, vm).encode(out),
    };
    encoded.expect("a vector grows");
}

/// On the wire, a `Vm` that has only a spec.
#[derive(Message)]
struct EncodedSpec {
    #[prost(bytes = "bytes", tag = "2")]
    spec: Bytes,
}

/// On the wire, a `VmSpec` that has only `os`. That is the newest of the fields that are stored even with their default.
#[derive(Message)]
struct NewestField {
    #[prost(bytes = "bytes", tag = "21")]
    os: Bytes,
}

/// None: an older version stored the spec, without defaults that the API shows.
fn complete_spec(stored: Bytes) -> Option<EncodedSpec> {
    let found = EncodedSpec::decode(stored).ok()?;
    (!NewestField::decode(found.spec.clone()).ok()?.os.is_empty()).then_some(found)
}

fn view_without_spec(world: &World, vm: &Vm) -> v1::Vm {
    let (phase, reason) = vm_phase(world, vm);
    let now = vm.current_observation();
    let mut view = without_spec(vm);
    let status = view.status.get_or_insert_default();
    status.set_phase(phase.into());
    status.reason = reason;
    if vm.spec.cloud_init.is_some() && world.level() >= pvc_model::feature::VM_IDENTITY {
        status.cloud_init.get_or_insert_default().needs_restart = vm.has_outdated_seed();
    }
    status.restart_pending = vm.is_restart_pending() || vm.has_deferred_devices();
    status.hot_plug_pending = vm.is_hot_plug_pending(world);
    let pending = |(name, running, next): (&str, String, String)| v1::PendingSetting {
        name: name.to_owned(),
        running,
        next,
    };
    status.pending_settings = vm.pending_settings().into_iter().map(pending).collect();
    status.running_settings.clear();
    status.addresses = super::addresses::of_vm(world, vm);
    let node = vm.placement.as_ref().and_then(|placement| world.nodes.get(&placement.node));
    let lost = node.filter(|node| status.phase() == v1::VmPhase::Unknown && !node.is_reachable());
    let since = lost.map(|node| node.status.since).or(now.map(|seen| seen.since));
    status.since = Some(wire_time(since.unwrap_or(vm.meta.updated)));
    view
}
