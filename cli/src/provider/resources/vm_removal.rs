//! Removes the VM of a `pvc_vm`, and the volumes that a failed destroy has left.

use pvc_proto::v1::{
    DeleteVmRequest, DeleteVolumeRequest, GetVolumeRequest, UpdateVmRequest, Vm, VolumePhase,
};
use serde_json::Value;

use super::vm_apply::set_power;
use super::vm_devices;
use super::vm_lookup::{MUST_BE_OFF, name, present};
use crate::call::request_id;
use crate::failure::Failure;
use crate::provider::api::Api;
use crate::provider::state::LEFTOVER_VOLUMES;
use crate::provider::value::text;

/// Shuts the VM down and removes it. The volumes in `own.kept` stay in any case.
pub(super) async fn remove(
    api: &Api,
    vm: &Vm,
    state: &Value,
    own: &vm_devices::OwnVolumes,
    delete_volumes: bool,
) -> Result<(), Failure> {
    let request = DeleteVmRequest {
        name: name(vm),
        delete_volumes,
        request_id: request_id(),
        ..DeleteVmRequest::default()
    };
    let saves_volumes = delete_volumes && !own.kept.is_empty();
    // The cluster names all other obstacles first, so the VM is changed only if it will be removed.
    if !saves_volumes || vm.spec.as_ref().is_some_and(|spec| spec.protected) {
        match api.run(request.clone()).await {
            Err(refusal) if refusal.rule == MUST_BE_OFF => {}
            removed => return removed,
        }
    }
    set_power(api, vm, false).await?;
    // Others may have added a disk during the shutdown, or given its name to another VM.
    let vm = &present(api, state).await?;
    let kept = vm_devices::own_volumes(api, vm, state).await?.kept;
    if delete_volumes && !kept.is_empty() {
        let disks = vm.spec.as_ref().map_or(&[][..], |spec| &spec.disks);
        let is_cd = |volume: &String| disks.iter().any(|disk| disk.cdrom && disk.volume == *volume);
        let (eject_cds, remove_disks) = kept.into_iter().partition(is_cd);
        api.call(UpdateVmRequest {
            name: name(vm),
            remove_disks,
            eject_cds,
            request_id: request_id(),
            ..UpdateVmRequest::default()
        })
        .await?;
    }
    api.run(DeleteVmRequest { name: name(vm), ..request }).await
}

/// What a failed destroy has left of a VM that is gone. A volume that another VM has taken since is that one's.
pub(super) async fn leftover_volumes(api: &Api, state: &Value) -> Result<Vec<String>, Failure> {
    let mut left = Vec::new();
    for name in state[LEFTOVER_VOLUMES].as_array().into_iter().flatten().map(text) {
        let volume = api.get(GetVolumeRequest { name: name.to_owned(), consistency: 0 }).await?;
        let status = volume.filter(|volume| volume.used_by.is_empty()).and_then(|volume| volume.status);
        if status
            .is_some_and(|status| state["id"] == status.made_with && status.phase() != VolumePhase::Deleting)
        {
            left.push(name.to_owned());
        }
    }
    Ok(left)
}

/// A VM that is gone stays in the state while it has leftover volumes. Otherwise no later destroy would delete them.
pub(super) async fn read_leftovers(api: &Api, state: &Value) -> Result<Option<Value>, Failure> {
    let left = leftover_volumes(api, state).await?;
    if left.is_empty() {
        return Ok(None);
    }
    let mut state = state.clone();
    state[LEFTOVER_VOLUMES] = left.into();
    Ok(Some(state))
}

pub(super) async fn remove_volumes(api: &Api, names: Vec<String>) -> Result<(), Failure> {
    for name in names {
        api.run(DeleteVolumeRequest { name, expected_revision: 0, request_id: request_id() }).await?;
    }
    Ok(())
}
