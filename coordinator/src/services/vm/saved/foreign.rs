//! The import of another hypervisor's VM. `pvc-import` reads its descriptor.

use pvc_import::{Cluster, Placed, checksums};
use pvc_model::command::ImportPlan;
use pvc_model::task::TaskFile;
use pvc_model::{Rejection, World};
use pvc_proto::convert::{self, FieldPath, vm_spec};
use pvc_proto::v1;

use super::plan::Planned;
use crate::services::vm::numbered;

pub(super) fn plan(world: &World, request: &v1::ImportVmRequest) -> Result<Planned, Rejection> {
    FieldPath::new("request").field("name").optional_name(&request.name)?;
    let cluster = Cluster {
        mac_user: &|mac| world.mac_user(mac).map(ToString::to_string),
        uid_user: &|uid| world.vm_by_uid(uid).map(|vm| vm.meta.name.to_string()),
    };
    let Placed { name, uid, mut spec, uploads, report, .. } = pvc_import::plan(request, &cluster)?;
    numbered(world, spec.nics.iter_mut().map(|nic| &mut nic.network));
    let subject = format!("vm/{name}");
    let at = FieldPath::new(&subject);
    let spec = vm_spec(&at.field("spec"), &spec)?;
    let (mut task_files, mut files) = (Vec::new(), Vec::new());
    for (upload, disk) in uploads {
        let file =
            TaskFile { name: upload.name.clone(), size_bytes: upload.size_bytes(), ..TaskFile::default() };
        let import = checksums::import_with(upload.checksums.clone(), upload.size_bytes());
        let import = convert::import(&at.field(&upload.name), &v1::Import { raw: upload.raw, ..import })?;
        task_files.push((file, disk.map(|index| (spec.disks[index].volume.clone(), import))));
        files.push(v1::ImportFile { name: upload.name, parts: upload.parts });
    }
    let import =
        ImportPlan { name: at.name(&name)?, uid, spec, machine_type: String::new(), files: task_files };
    Ok(Planned { import, files, report })
}
