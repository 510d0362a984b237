//! A VM as the API shows it.

use prost::Message;
use prost::bytes::Bytes;
use pvc_model::phase::vm_phase;
use pvc_model::{Vm, World};

use super::refuse::wire_time;
use crate::v1;

/// With its phase, the reason for the phase and its time, and whether the running
/// guest needs a restart to match its spec.
pub fn vm_view(world: &World, vm: &Vm) -> v1::Vm {
    let mut view = v1::Vm::from(vm);
    let status = view.status.get_or_insert_default();
    status.running_settings.clear();
    add_computed(status, world, vm);
    view
}

/// Appends the encoded [`vm_view`]. `stored`: the bytes from which `vm` was decoded. They are copied, because converting the VM
/// would take most of a list's time. What they lack follows them: protobuf merges the parts of a message.
pub fn encode_vm_view(world: &World, vm: &Vm, stored: Option<&Bytes>, out: &mut Vec<u8>) {
    let message = match stored.filter(|stored| vm.running_settings.is_empty() && has_all_defaults(stored)) {
        Some(stored) => {
            out.extend_from_slice(stored);
            let meta = v1::Meta { revision: vm.meta.revision, ..v1::Meta::default() };
            let mut rest = v1::Vm { meta: Some(meta), ..v1::Vm::default() };
            add_computed(rest.status.get_or_insert_default(), world, vm);
            rest
        }
        None => vm_view(world, vm),
    };
    message.encode(out).expect("a vector grows");
}

/// On the wire, a `Vm` that has only a spec.
#[derive(Message)]
struct EncodedSpec {
    #[prost(message, optional, tag = "2")]
    spec: Option<NewestField>,
}

/// On the wire, a `VmSpec` that has only `os`. That is the newest of the fields that are stored even with their default.
#[derive(Message)]
struct NewestField {
    #[prost(bytes = "vec", tag = "21")]
    os: Vec<u8>,
}

/// False: an older version stored the spec, without defaults that the API shows.
fn has_all_defaults(stored: &[u8]) -> bool {
    EncodedSpec::decode(stored).is_ok_and(|found| found.spec.is_some_and(|newest| !newest.os.is_empty()))
}

/// Sets the fields that are never stored.
fn add_computed(status: &mut v1::VmStatus, world: &World, vm: &Vm) {
    let (phase, reason) = vm_phase(world, vm);
    let now = vm.current_observation();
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
    status.addresses = super::addresses::of_vm(world, vm);
    let node = vm.placement.as_ref().and_then(|placement| world.nodes.get(&placement.node));
    let lost = node.filter(|node| status.phase() == v1::VmPhase::Unknown && !node.is_reachable());
    let since = lost.map(|node| node.status.since).or(now.map(|seen| seen.since));
    status.since = Some(wire_time(since.unwrap_or(vm.meta.updated)));
}
