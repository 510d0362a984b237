//! `CreateVm`: turns the request into a command.

use pvc_model::{Command, Profile, Rejection, World, feature};
use pvc_proto::convert::{FieldPath, check_new_cloud_init, optional_uid, vm_spec, with_profiles};
use pvc_proto::domain_xml::tree;
use pvc_proto::v1;
use tonic::Status;

use super::host::fresh;
use super::{document, numbered, vm};
use crate::services::caller::Caller;
use crate::services::objects::refuse_placeholder;
use crate::services::shared::{Shared, name, refuse};

/// Enough to set up a server.
pub(super) const VCPUS_DEFAULT: u32 = 2;
pub(super) const MEMORY_MIB_DEFAULT: u64 = 2048;

pub(super) async fn command(
    shared: &Shared,
    caller: &Caller,
    request: &v1::CreateVmRequest,
) -> Result<Command, Status> {
    refuse_placeholder(request)?;
    let name = vm(&request.name)?;
    let subject = format!("vm/{name}");
    let root = FieldPath::new(&subject);
    let at = root.field("spec");
    let given = request.spec.clone().or(request.apply_defaults.then(v1::VmSpec::default));
    let mut wire = at.present(given).map_err(refuse)?;
    if !request.profiles.is_empty() || !request.variables.is_empty() {
        let world = fresh(shared).await?;
        let profiles = profiles(&world, caller, &request.profiles)?;
        wire = with_profiles(&name, &profiles, &request.variables, &wire).map_err(refuse)?;
    }
    let world = shared.core.world();
    if request.apply_defaults {
        apply_defaults(&world, &mut wire);
    }
    numbered(&world, wire.nics.iter_mut().map(|nic| &mut nic.network)).map_err(refuse)?;
    if let Some(copy) = request.copy.as_ref().filter(|_| !wire.raw_xml.is_empty()) {
        document::adapt_copy(shared, &at, &mut wire, copy).map_err(refuse)?;
    }
    let own_uid = document::read(&world, caller, &subject, None, &mut wire).map_err(refuse)?;
    if wire.generation_id.is_empty() && request.copy.is_none() && world.level() >= feature::VM_IDENTITY {
        let given = tree::parse(&wire.raw_xml).ok().and_then(|domain| Some(domain.find("genid")?.own_text()));
        wire.generation_id = given.unwrap_or_default().trim().to_owned();
    }
    let spec = vm_spec(&at, &wire).map_err(refuse)?;
    check_new_cloud_init(&world, &subject, None, &wire).map_err(refuse)?;
    Ok(match (optional_uid(&root.field("uid"), &request.uid).map_err(refuse)?, own_uid) {
        (Some(uid), _) => Command::CreateVmWithUid { name, spec, uid },
        (None, Some(uid)) => Command::RedefineVm { name, spec, uid },
        (None, None) => Command::CreateVm { name, spec },
    })
}

fn profiles<'w>(world: &'w World, caller: &Caller, names: &[String]) -> Result<Vec<&'w Profile>, Status> {
    let found = |text: &String| {
        let name = name("profile", "profiles", text)?;
        let profile = world.get::<Profile>(&name).map_err(refuse)?;
        // The decision comes too late: a preview or a refusal can show the values of its variables.
        let is_admin_only = v1::ProfileSpec::from(&profile.spec).vm.is_some_and(|vm| vm.admin_only);
        if is_admin_only && caller.pass.below_admin {
            return Err(refuse(Rejection::admin_only(format!("profile/{name}"))));
        }
        Ok(&**profile)
    };
    names.iter().map(found).collect()
}

pub(super) fn apply_defaults(world: &World, spec: &mut v1::VmSpec) {
    if spec.vcpus == 0 {
        spec.vcpus = VCPUS_DEFAULT;
    }
    if spec.memory_mib == 0 {
        spec.memory_mib = MEMORY_MIB_DEFAULT;
    }
    let source =
        spec.disks.first().and_then(|disk| world.volumes.get(&disk.image.parse::<pvc_model::Name>().ok()?));
    // cloud-init reads the VM's name from its seed disk.
    if source.is_some_and(|source| source.spec.image) {
        spec.cloud_init.get_or_insert_default();
    }
}
