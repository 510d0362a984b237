//! `UpdateVm`: turns the request into a command.

use std::sync::Arc;

use pvc_model::command::SpecEdit;
use pvc_model::network::Attachment;
use pvc_model::vm::VmSpec;
use pvc_model::{Command, Rejection, Vm, World};
use pvc_proto::convert::{ChangedFields, DiskChanges, FieldPath, check_new_cloud_init, spec_patch, vm_spec};
use pvc_proto::v1;
use tonic::Status;

use super::{create, document, numbered, vm};
use crate::services::caller::Caller;
use crate::services::objects::refuse_placeholder;
use crate::services::shared::refuse;

/// New values for some fields of a spec, and who asks for them.
#[derive(Debug)]
struct Edit {
    fields: Option<ChangedFields>,
    disks: DiskChanges,
    caller: Caller,
    apply_defaults: bool,
}

/// The defaults depend on the first disk's image, which a change may leave out.
fn apply_defaults(world: &World, old: Option<&VmSpec>, spec: &mut v1::VmSpec) {
    if let Some(disk) = spec.disks.first_mut().filter(|disk| disk.image.is_empty())
        && let Some(was) = old.and_then(|old| old.disks.iter().find(|was| was.volume.as_str() == disk.volume))
    {
        disk.image = was.image.as_ref().map(ToString::to_string).unwrap_or_default();
        disk.image_snapshot = was.image_snapshot.as_ref().map(ToString::to_string).unwrap_or_default();
    }
    create::apply_defaults(world, spec);
    let source = spec.disks.first().and_then(|disk| disk.image.parse::<pvc_model::Name>().ok());
    // The guest needs its seed disk for longer than its image exists.
    if source.is_some_and(|source| !world.volumes.contains_key(&source))
        && old.is_some_and(|old| old.cloud_init.is_some())
    {
        spec.cloud_init.get_or_insert_default();
    }
}

impl SpecEdit for Edit {
    fn apply(&self, world: &World, vm: &Vm) -> Result<VmSpec, Rejection> {
        let subject = vm.subject();
        let root = FieldPath::new(&subject);
        let at = root.field("spec");
        let mut spec = match &self.fields {
            Some(fields) => fields.put_into(&at, &vm.spec)?,
            None => v1::VmSpec::from(&vm.spec),
        };
        self.disks.put_into(&vm.meta.name, &mut spec.disks)?;
        if self.apply_defaults {
            apply_defaults(world, Some(&vm.spec), &mut spec);
        }
        document::read(world, &self.caller, &subject, Some(&vm.spec), &mut spec)?;
        check_new_cloud_init(world, &subject, Some(&vm.spec), &spec)?;
        vm_spec(&at, &spec)
    }

    fn gives_boot_order(&self) -> bool {
        self.fields.as_ref().is_some_and(|fields| fields.has("boot_order"))
    }
}

pub(in crate::services) fn command(
    world: &World,
    caller: &Caller,
    request: &v1::UpdateVmRequest,
) -> Result<Command, Status> {
    refuse_placeholder(request)?;
    let mut request = request.clone();
    let name = vm(&request.name)?;
    let present = world.vms.get(&name).map_or(&[][..], |vm| &vm.spec.nics);
    // A spec repeats the VM's networks of the hosts, even if a client network has that description.
    let is_repeated = |nic: &v1::Nic| {
        nic.network
            .parse()
            .is_ok_and(|host| present.iter().any(|old| old.attachment == Attachment::Host(host)))
    };
    let specs = request.spec.iter_mut().chain(&mut request.changed_spec);
    let of_specs = specs.flat_map(|spec| &mut spec.nics).filter(|nic| !is_repeated(nic));
    let nics = of_specs.chain(&mut request.add_nics).map(|nic| &mut nic.network);
    numbered(world, nics.chain(request.change_nics.iter_mut().map(|nic| &mut nic.network)))
        .map_err(refuse)?;
    let subject = format!("vm/{name}");
    if let Some(spec) = &mut request.spec {
        let old = world.vms.get(&name).map(|vm| &vm.spec);
        if request.apply_defaults {
            apply_defaults(world, old, spec);
        }
        document::read(world, caller, &subject, old, spec).map_err(refuse)?;
        check_new_cloud_init(world, &subject, old, spec).map_err(refuse)?;
    }
    let mut patch = spec_patch(&FieldPath::new(&subject), &request).map_err(refuse)?;
    let (fields, disks) = (ChangedFields::of(&request), DiskChanges::of(&request));
    if fields.is_some() || !disks.is_empty() {
        patch.edit = Some(Arc::new(Edit {
            fields,
            disks,
            caller: caller.clone(),
            apply_defaults: request.apply_defaults,
        }));
    }
    Ok(Command::UpdateVm { name, patch: Box::new(patch), expected_revision: request.expected_revision })
}
