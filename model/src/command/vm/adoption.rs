//! Defines a VM of another cluster, and adopts its disks where they are. The task goes on like an import: if one disk fails, the VM is
//! removed, and all images are given back.

use super::{define, unfinished};
use crate::change::{Changes, Collection};
use crate::command::draft::Draft;
use crate::command::storage::adoption::{self, Adoption};
use crate::context::Context;
use crate::feature;
use crate::name::{Name, Uid};
use crate::rejection::Rejection;
use crate::task::{Subject, TaskKind};
use crate::vm::{Power, Vm, VmSpec};
use crate::world::World;

#[derive(Clone, Debug, PartialEq)]
pub struct VmAdoption {
    pub name: Name,
    pub uid: Uid,
    /// Its node limit may name nodes that have not joined yet.
    pub spec: VmSpec,
    pub disabled: bool,
    pub images: Vec<Adoption>,
}

pub(in crate::command) fn request(
    world: &World,
    plan: &VmAdoption,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let VmAdoption { name, uid, spec, disabled, images } = plan;
    feature::refuse_below(world, feature::ADOPTION, &format!("vm/{name}"), "an adoption")?;
    define::refuse_taken_uid(world, name, *uid)?;
    define::refuse_taken(world, name)?;
    let mut draft = Draft::new(world, format!("adopt vm/{name}"), context);
    images.iter().try_for_each(|image| adoption::begin(&mut draft, image, Some(*uid)))?;
    define::define(&mut draft, name, &VmSpec { node_limit: [].into(), ..spec.clone() }, Some(*uid))?;
    let mut vm = Vm::clone(&draft.world.vms[name]);
    vm.spec.node_limit.clone_from(&spec.node_limit);
    vm.desired = if *disabled { Power::Disabled } else { Power::Off };
    draft.put_vm(vm);
    let task = draft.start_task(TaskKind::VmAdopt, Subject::Vm { uid: *uid, name: name.clone() })?;
    unfinished::claim(&mut draft, world, &task, name);
    Ok(draft.finish_replying(Collection::Tasks, &task))
}
