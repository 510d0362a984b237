//! The import of another hypervisor's VM. `pvc-import` reads its descriptor.

use pvc_import::{Cluster, Images, Placed, checksums};
use pvc_model::command::{Adoption, ImportPlan, ImportRun};
use pvc_model::task::TaskFile;
use pvc_model::{Rejection, World};
use pvc_proto::convert::{self, FieldPath, vm_spec};
use pvc_proto::v1;

use super::plan::Planned;
use crate::services::vm::numbered;

pub(super) fn plan(
    world: &World,
    request: &v1::ImportVmRequest,
    images: &Images,
) -> Result<Planned, Rejection> {
    FieldPath::new("request").field("name").optional_name(&request.name)?;
    let cluster = Cluster {
        mac_user: &|mac| world.mac_user(mac).map(ToString::to_string),
        uid_user: &|uid| world.vm_by_uid(uid).map(|vm| vm.meta.name.to_string()),
        is_copy: &|vm| vm.parse().is_ok_and(|vm| world.copied_ahead(&vm).is_some()),
        has_machine: &|wanted| {
            world
                .nodes
                .values()
                .all(|node| node.status.facts.machines.iter().any(|machine| machine == wanted))
        },
    };
    let Placed { name, uid, mut spec, machine_type, uploads, images, report } =
        pvc_import::plan(request, &cluster, images)?;
    numbered(world, spec.nics.iter_mut().map(|nic| &mut nic.network))?;
    let subject = format!("vm/{name}");
    let at = FieldPath::new(&subject);
    let spec = vm_spec(&at.field("spec"), &spec)?;
    let run = match (request.ahead, request.use_copy) {
        (true, _) => ImportRun::Ahead,
        (false, true) => ImportRun::Final,
        (false, false) => ImportRun::Once,
    };
    let mut import = ImportPlan {
        name: at.name(&name)?,
        uid,
        spec,
        machine_type,
        seed_nics: Vec::new(),
        files: Vec::new(),
        images: Vec::new(),
        run,
    };
    let mut files = Vec::new();
    for (upload, disk) in uploads.into_iter().filter(|(_, disk)| disk.is_some() || !request.ahead) {
        let file =
            TaskFile { name: upload.name.clone(), size_bytes: upload.size_bytes(), ..TaskFile::default() };
        let sums = if request.ahead { Vec::new() } else { upload.checksums.clone() };
        let content = v1::Import { raw: upload.raw, ..checksums::import_with(sums, upload.size_bytes()) };
        let content = convert::import(&at.field(&upload.name), &content)?;
        import.files.push((file, disk.map(|index| (import.spec.disks[index].volume.clone(), content))));
        files.push(v1::ImportFile { name: upload.name, parts: upload.parts });
    }
    for (image, index) in images {
        let disk = &import.spec.disks[index];
        let pool = disk.pool.clone().unwrap_or_else(|| world.default_pool());
        import.images.push(Adoption { volume: disk.volume.clone(), pool, image });
    }
    if request.ahead {
        leave_to_final_run(&mut import);
    }
    Ok(Planned { import, files, report })
}

/// Images and blank disks need no copy.
fn leave_to_final_run(import: &mut ImportPlan) {
    let files = &import.files;
    let has_file = |volume| files.iter().flat_map(|(_, content)| content).any(|(name, _)| *name == volume);
    if import.spec.disks.iter().any(|disk| !has_file(disk.volume.clone())) {
        import.spec.boot_order.clear();
    }
    import.spec.disks.retain(|disk| has_file(disk.volume.clone()));
    import.images.clear();
}
