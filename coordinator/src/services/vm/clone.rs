//! `CloneVm`: turns the request into a command.

use pvc_model::command::spec_of_clone;
use pvc_model::{Command, World};
use pvc_proto::convert::{FieldPath, vm_spec};
use pvc_proto::v1;
use tonic::Status;

use super::document;
use super::{numbered, vm};
use crate::services::caller::Caller;
use crate::services::shared::{Shared, name, refuse};

pub(in crate::services) fn command(
    shared: &Shared,
    world: &World,
    caller: &Caller,
    request: &v1::CloneVmRequest,
) -> Result<Command, Status> {
    let (source, name) = (vm(&request.name)?, name("vm", "new_name", &request.new_name)?);
    let original = caller.vm(world, &source).map_err(refuse)?;
    let mut spec = v1::VmSpec::from(&spec_of_clone(world, original, &name).map_err(refuse)?);
    if !request.nics.is_empty() {
        spec.nics.clone_from(&request.nics);
        numbered(world, spec.nics.iter_mut().map(|nic| &mut nic.network)).map_err(refuse)?;
    }
    let subject = format!("vm/{name}");
    let root = FieldPath::new(&subject);
    let at = root.field("spec");
    if !spec.raw_xml.is_empty() {
        if !request.nics.is_empty() {
            return Err(refuse(
                root.field("nics").refuse("nics-in-xml", "this VM has its NICs in its own XML"),
            ));
        }
        let copied = spec.disks.iter().filter(|disk| !disk.image.is_empty());
        let volumes = copied.map(|disk| (disk.image.clone(), disk.volume.clone())).collect();
        document::adapt_copy(shared, &at, &mut spec, &v1::VmCopy { volumes }).map_err(refuse)?;
    }
    document::read(world, caller, &subject, None, &mut spec).map_err(refuse)?;
    Ok(Command::CloneVm { source, name, spec: vm_spec(&at, &spec).map_err(refuse)?, start: request.start })
}
