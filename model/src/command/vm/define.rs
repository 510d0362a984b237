//! Defining, changing, renaming and removing VMs.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use super::{attach, disks, hardware, identity, nic};
use crate::Revision;
use crate::change::{Changes, Collection};
use crate::claim::{self, Mode, VmPart, VolumePart};
use crate::command::draft::{Draft, check_revision};
use crate::command::placement::place_on;
use crate::command::storage::volume;
use crate::command::storage::volume_checks::{check_xml_cache, refuse_protected};
use crate::command::unconfirmed::{refuse_held, refuse_uncounted};
use crate::context::Context;
use crate::feature;
use crate::hardware_version;
use crate::machine::{self, Wanted};
use crate::name::{Name, Uid};
use crate::plan;
use crate::rejection::{Rejection, RejectionKind};
use crate::storage;
use crate::task::{Subject, Task, TaskKind};
use crate::vm::{Disk, DiskBus, LeavingDisk, Mac, Nic, NicChange, Power, TpmPlace, Vm, VmSpec};
use crate::volume::{Volume, VolumePhase};
use crate::world::World;

/// Changes of a VM's spec. Unset fields stay unchanged.
#[derive(Clone, Debug, Default)]
pub struct SpecPatch {
    /// Replaces the whole spec. The changes below are applied to it afterwards.
    pub spec: Option<VmSpec>,
    /// Replaces some fields of the spec.
    pub edit: Option<Arc<dyn SpecEdit>>,
    pub add_tags: BTreeSet<Name>,
    pub remove_tags: BTreeSet<Name>,
    pub set_notes: BTreeMap<String, String>,
    pub remove_notes: BTreeSet<String>,
    pub add_nics: Vec<Nic>,
    pub change_nics: Vec<NicChange>,
    pub remove_nics: BTreeSet<Mac>,
    /// Gives the VM the newest machine type that all nodes support, from its next start on.
    pub newest_machine: bool,
}

/// New values for some fields of a spec. The decision applies them to the present spec. So of two
/// simultaneous changes of different fields, none is lost.
pub trait SpecEdit: fmt::Debug + Send + Sync {
    /// The VM's spec with the new values.
    fn apply(&self, world: &World, vm: &Vm) -> Result<VmSpec, Rejection>;

    /// Otherwise the boot order follows its devices.
    fn gives_boot_order(&self) -> bool;
}

/// The largest number of tags of a VM.
pub const TAGS_MAX: usize = 64;
/// The largest number of notes of a VM.
pub const NOTES_MAX: usize = 64;

pub(in crate::command) fn create(
    world: &World,
    name: &Name,
    spec: &VmSpec,
    uid: Option<Uid>,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    refuse_taken(world, name)?;
    spec.disks.iter().try_for_each(|disk| disks::refuse_other_pool(world, disk))?;
    let mut draft = Draft::new(world, format!("define vm/{name}"), context);
    let mut spec = spec.clone();
    if spec.hardware_version == 0 && spec.raw_xml.is_empty() {
        spec.hardware_version = hardware_version::for_new_vm(world);
    }
    define(&mut draft, name, &spec, uid)?;
    check_xml_cache(&draft.world, None, &spec)?;
    Ok(draft.finish_replying(Collection::Vms, name))
}

pub(in crate::command) fn refuse_taken_uid(world: &World, name: &Name, uid: Uid) -> Result<(), Rejection> {
    let Some(other) = world.vm_by_uid(uid) else { return Ok(()) };
    let detail = format!("{} has the UUID {uid}", other.subject());
    Err(Rejection::new(RejectionKind::AlreadyExists, "uuid-taken", format!("vm/{name}"), detail)
        .help("omit it, then the cluster chooses one"))
}

/// Stores a new VM, and the volumes that it lacks. It gets `uid` if that is free.
pub(in crate::command) fn define(
    draft: &mut Draft<'_>,
    name: &Name,
    spec: &VmSpec,
    uid: Option<Uid>,
) -> Result<(), Rejection> {
    refuse_taken(&draft.world, name)?;
    spec.disks.iter().try_for_each(|disk| refuse_uncounted(&draft.world, &disk.volume))?;
    let mut meta = draft.new_meta(name.clone());
    meta.uid = uid.filter(|uid| draft.world.vm_by_uid(*uid).is_none()).unwrap_or(meta.uid);
    let mut vm = Vm::new(meta, spec.clone(), draft.world.incarnation());
    check_spec(&draft.world, None, &vm)?;
    nic::complete_macs(draft, &mut vm);
    identity::complete(draft, None, &mut vm.spec);
    disks::provide(draft, None, &mut vm)?;
    if vm.spec.firmware_disk().is_none()
        && storage::remembers(&vm)
        && draft.world.level() >= feature::TPM_PLACES
    {
        let beside = draft.world.volumes_with_firmware_of(vm.uid());
        vm.former_tpm_places = beside.map(|volume| place_of(volume)).collect();
    }
    volume::note_firmware(draft, vm.uid(), None);
    draft.put_vm(vm);
    crate::command::rule::refuse_contradiction(&draft.world, name)
}

pub(in crate::command) fn update(
    world: &World,
    name: &Name,
    patch: &SpecPatch,
    expected: Revision,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let old = world.vm(name)?;
    let subject = old.subject();
    check_revision(&subject, expected, old.meta.revision)?;
    refuse_deleting(old)?;
    let mut vm = Vm::clone(old);
    vm.spec = patched(world, old, patch)?;
    disks::carry_over(world, old, &mut vm.spec)?;
    vm.spec.disks.iter().try_for_each(|disk| refuse_uncounted(world, &disk.volume))?;
    identity::carry_over(&old.spec, &mut vm.spec);
    keep_seed_generation(old, &mut vm.spec)?;
    change_machine(world, &mut vm, old, patch.newest_machine)?;
    hardware::refuse_keyless_secure_boot(world, old, &vm.spec)?;
    check_xml_cache(world, Some(&old.spec), &vm.spec)?;
    if is_set_up_again(old, &vm.spec) && world.level() >= feature::RESEED_RESULTS {
        vm.cloud_init_result = None;
        // Each of these changes raises the generation.
        vm.reseeded_in = old.spec_generation + 1;
    }
    let mut draft = Draft::new(world, format!("modify {subject}"), context);
    replace(&mut draft, old, vm)?;
    attach::begin(&mut draft, old)?;
    Ok(draft.finish_replying(Collection::Vms, name))
}

/// A guest remembers each instance ID that it has had, and would skip its set-up when the generation reaches that number again.
fn keep_seed_generation(old: &Vm, new: &mut VmSpec) -> Result<(), Rejection> {
    let (Some(was), Some(now)) = (&old.spec.cloud_init, &mut new.cloud_init) else { return Ok(()) };
    if now.instance_id != was.instance_id || now.generation >= was.generation {
        return Ok(());
    }
    if now.generation == 0 {
        now.generation = was.generation;
        return Ok(());
    }
    let detail = format!("its cloud_init.generation is {}, and can only rise", was.generation);
    Err(Rejection::invalid("generation-rises", old.subject(), detail)
        .help("leave it out, or give a higher one"))
}

/// Whether cloud-init's next run is a first one, because it loses its instance ID or the disk that it has set up.
fn is_set_up_again(old: &Vm, new: &VmSpec) -> bool {
    let Some(was) = &old.spec.cloud_init else { return false };
    let Some(now) = &new.cloud_init else { return true };
    let first = |spec: &VmSpec| spec.firmware_disk().map(|disk| disk.volume.clone());
    // A guest that gets its first disk while it runs has booted from something else.
    let has_other_system = old.is_proven_off() && first(&old.spec) != first(new);
    now.generation != was.generation || now.instance_id != was.instance_id || has_other_system
}

/// Stores the VM with its new spec, and the volumes that it lacks.
pub(in crate::command) fn replace(draft: &mut Draft<'_>, old: &Vm, mut vm: Vm) -> Result<(), Rejection> {
    let (world, name) = (&draft.world.clone(), &old.meta.name);
    forget_removed_home(world, old, &mut vm.spec);
    check_spec(world, Some(&old.spec), &vm)?;
    if vm.spec.disks != old.spec.disks {
        let volumes = |vm: &Vm| -> Vec<Name> {
            vm.spec.disks.iter().filter(|disk| !disk.cdrom).map(|disk| disk.volume.clone()).collect()
        };
        let mode = if volumes(&vm) == volumes(old) { Mode::Shared } else { Mode::Exclusive };
        draft.require(&[mode.vm(old.uid(), VmPart::Disks)])?;
        // The target of a migration leaves the drives as the guest brings them.
        if cds(&vm.spec) != cds(&old.spec) {
            draft.require(&[Mode::Shared.vm(old.uid(), VmPart::Place)])?;
        }
    }
    vm.unfound_disks.retain(|volume| has_volume(&old.spec, volume) && has_volume(&vm.spec, volume));
    refuse_live_first_disk(old, &vm.spec)?;
    let live = !old.is_proven_off() && can_change_live(world, old, &vm.spec);
    let disks = if live { &old.spec.disks } else { &vm.spec.disks };
    if live {
        let gone = old.spec.disks.iter().filter(|disk| !disk.cdrom && !has_volume(&vm.spec, &disk.volume));
        let gone = gone
            .filter(|disk| !is_unfinished(world, &disk.volume) && !old.unfound_disks.contains(&disk.volume));
        let leaving =
            |disk: &Disk| LeavingDisk { volume: disk.volume.clone(), removal: draft.context.draw_uid() };
        vm.leaving_disks.extend(gone.map(leaving).collect::<Vec<_>>());
    }
    let has_unlisted_change = unlisted_hardware(&vm.spec) != unlisted_hardware(&old.spec)
        || *disks != old.spec.disks
        || nic::models_differ(&old.spec, &vm.spec)
        || identity::needs_restart(&old.spec, &vm.spec)
        || vm.machine_type != old.machine_type;
    let boots_others = vm.spec.boot_order != old.spec.boot_order && vm.spec.booted() != old.spec.booted();
    let is_resized = vm.spec.vcpus != old.spec.vcpus || vm.spec.memory_mib != old.spec.memory_mib;
    // A node resizes only a guest that has the spec's other settings.
    let keeps_size = is_resized && (!vm.spec.is_resizable() || old.is_restart_pending());
    let needs_restart =
        has_unlisted_change || boots_others || keeps_size || hardware(&vm.spec) != hardware(&old.spec);
    // A running guest still writes to a disk that its spec no longer names. Another VM could then get the
    // same disk.
    let writes_on = || {
        let kept: BTreeSet<Uid> = world.volumes_of(&vm).map(|volume| volume.meta.uid).collect();
        vm.spec.raw_xml == old.spec.raw_xml
            || world.volumes_of(old).all(|volume| kept.contains(&volume.meta.uid))
    };
    if !old.is_proven_off() && (*disks != old.spec.disks || !writes_on()) {
        let is_new_sata = |disk: &Disk| disk.bus == DiskBus::Sata && !has_volume(&old.spec, &disk.volume);
        let detail = if vm.spec.disks.iter().any(|disk| !disk.cdrom && is_new_sata(disk)) {
            "a SATA disk can't be added while it runs; a disk with bus=scsi can, if the guest has virtio drivers"
        } else {
            "a disk that it has can't be changed while it runs, and its first disk and SATA disks can't be removed"
        };
        return Err(Rejection::precondition("vm-must-be-off", old.subject(), detail)
            .help(format!("pvc vm shutdown {name}")));
    }
    if needs_restart {
        // The intent stays, because the node has nothing to do until the next start, which changes the
        // intent.
        vm.spec_generation += 1;
        vm.note_running_settings(old, has_unlisted_change);
        vm.end_pending_if_taken_back();
    }
    nic::complete_macs(draft, &mut vm);
    let is_known = vm.spec.cloud_init.is_some() && !is_set_up_again(old, &vm.spec);
    let keeps_names = is_known && world.level() >= feature::SEED_NICS;
    vm.seed_nics = if keeps_names { nic::seed_order(old, &vm.spec) } else { Vec::new() };
    identity::complete(draft, Some(&old.spec), &mut vm.spec);
    disks::provide(draft, Some(old), &mut vm)?;
    note_tpm_place(&draft.world, old, &mut vm);
    if storage::remembers(old) && !storage::remembers(&vm) {
        // Its document tells no more that there is anything.
        volume::note_firmware(draft, vm.uid(), old.spec.firmware_disk().map(|disk| &disk.volume));
    }
    if vm != *old {
        let ruled = vm.spec.tags != old.spec.tags || vm.spec.node_limit != old.spec.node_limit;
        draft.put_vm(vm);
        if ruled {
            crate::command::rule::refuse_contradiction(&draft.world, name)?;
        }
    }
    Ok(())
}

/// A guest without disks has started with empty firmware, which its node would save over the kept state.
fn refuse_live_first_disk(old: &Vm, new: &VmSpec) -> Result<(), Rejection> {
    let is_first = old.spec.firmware_disk().is_none() && new.firmware_disk().is_some();
    if !is_first || old.is_proven_off() || old.former_tpm_places.is_empty() {
        return Ok(());
    }
    let detail =
        "it runs without its kept UEFI variables or TPM state, and gets them only at a start with a disk";
    Err(Rejection::precondition("vm-must-be-off", old.subject(), detail)
        .help(format!("pvc vm shutdown {}", old.meta.name)))
}

fn place_of(volume: &Volume) -> TpmPlace {
    TpmPlace { pool: volume.spec.pool.clone(), node: volume.spec.node.clone() }
}

/// The firmware's state does not follow a new first disk before the next start.
fn note_tpm_place(world: &World, old: &Vm, vm: &mut Vm) {
    // A user gives up a lost state by removing the TPM, and a new TPM has no state to wait for.
    if !storage::remembers(vm) || storage::has_tpm(vm) != storage::has_tpm(old) {
        vm.former_tpm_places.clear();
        return;
    }
    let first =
        |spec: &VmSpec| spec.firmware_disk().and_then(|disk| world.volumes.get(&disk.volume)).cloned();
    let Some(before) = first(&old.spec) else { return };
    // An import or a restore brings a state before the first start. A copy ahead gets it only after its last change.
    let is_imported = (before.spec.import.is_some() || before.status.adopted.is_some())
        && world.copied_ahead(&old.meta.name).is_none();
    let may_have_state = storage::remembers(old) && (old.boot_generation > 0 || is_imported);
    let former = place_of(&before);
    if may_have_state
        && world.level() >= feature::TPM_PLACES
        && first(&vm.spec).is_none_or(|now| place_of(&now) != former)
        && !vm.former_tpm_places.contains(&former)
    {
        vm.former_tpm_places.push(former);
    }
}

/// Chooses a new machine type if the VM gets another kind of machine, or if the newest type is requested.
fn change_machine(world: &World, vm: &mut Vm, old: &Vm, newest: bool) -> Result<(), Rejection> {
    let wanted = Wanted::of(&vm.spec);
    if newest {
        let known = wanted.family().and_then(|family| machine::newest(world, family));
        let Some(machine_type) = known else {
            let detail = "it is not known which machine type all nodes have: a node has not reported any, or the VM's XML asks for one without versions";
            return Err(Rejection::precondition("machine-known", vm.subject(), detail)
                .help("upgrade all nodes, then see `pvc node list`"));
        };
        vm.machine_type = machine_type;
    } else if !old.machine_type.is_empty() && wanted != Wanted::of(&old.spec) {
        vm.machine_type = machine::choose(world, &vm.spec);
    }
    Ok(())
}

fn patched(world: &World, vm: &Vm, patch: &SpecPatch) -> Result<VmSpec, Rejection> {
    let old = &vm.spec;
    let mut spec = match (&patch.spec, &patch.edit) {
        (Some(new), _) => with_omitted_fields(new.clone(), old),
        (None, Some(edit)) => edit.apply(world, vm)?,
        (None, None) => old.clone(),
    };
    nic::carry_over_macs(vm, &mut spec.nics)?;
    spec.tags.extend(patch.add_tags.iter().cloned());
    spec.tags.retain(|tag| !patch.remove_tags.contains(tag));
    spec.notes.extend(patch.set_notes.clone());
    spec.notes.retain(|key, _| !patch.remove_notes.contains(key));
    nic::patch(vm, &mut spec, &patch.add_nics, &patch.change_nics, &patch.remove_nics)?;
    if patch.spec.is_none() && !patch.edit.as_ref().is_some_and(|edit| edit.gives_boot_order()) {
        spec.boot_order = spec.boot_order_of(old);
    }
    Ok(spec)
}

/// A whole spec keeps these if it leaves them out. Only a change of the field itself clears them.
fn with_omitted_fields(mut new: VmSpec, old: &VmSpec) -> VmSpec {
    new.home = new.home.or_else(|| old.home.clone());
    if let (Some(was), Some(now)) = (&old.cloud_init, &mut new.cloud_init)
        && now.instance_id.is_empty()
    {
        now.instance_id.clone_from(&was.instance_id);
    }
    new
}

/// Whether a running guest can get these disks instead of its present ones: more or fewer disks, other limits and CDs. A disk that is
/// removed stays in use until the guest's node has reported that the guest no longer has it.
fn can_change_live(world: &World, vm: &Vm, new: &VmSpec) -> bool {
    let old = &vm.spec;
    let plugged = |disk: &Disk| disk.real_bus() != DiskBus::Sata;
    let removed = |disk: &Disk| plugged(disk) && !has_volume(new, &disk.volume);
    let has = |spec: &VmSpec, disk: &Disk| {
        let but_limits = |other: &Disk| Disk { limits: disk.limits, ..other.clone() } == *disk;
        spec.disks.contains(disk) || world.level() >= feature::LIVE_DISKS && spec.disks.iter().any(but_limits)
    };
    let fits = |disk: &Disk| disk.cdrom || has(new, disk) || removed(disk);
    let first = |spec: &VmSpec| spec.firmware_disk().map(|disk| disk.volume.clone());
    world.level() >= feature::IMAGES
        && new.raw_xml.is_empty()
        && (first(old).is_none() || first(old) == first(new))
        && old.disks.iter().all(fits)
        && new.disks.iter().all(|disk| disk.cdrom || has(old, disk) || plugged(disk))
}

/// No guest has had this volume, and no node finds it in its pool.
fn is_unfinished(world: &World, volume: &Name) -> bool {
    let phase = world.volumes.get(volume).map(|volume| volume.status.phase);
    matches!(phase, Some(VolumePhase::Creating | VolumePhase::Failed))
}

fn cds(spec: &VmSpec) -> Vec<&Name> {
    spec.disks.iter().filter(|disk| disk.cdrom).map(|disk| &disk.volume).collect()
}

fn has_volume(spec: &VmSpec, volume: &Name) -> bool {
    spec.disks.iter().any(|disk| disk.volume == *volume)
}

/// The parts of a spec, apart from the disks, that can't be changed in a running guest. Changing them needs a restart.
fn hardware(spec: &VmSpec) -> impl PartialEq + use<'_> {
    (
        (spec.vcpu_limit(), spec.memory_limit_mib(), spec.sockets, spec.threads),
        (&spec.cpu_model, spec.machine, spec.io_thread, spec.hardware_version),
        (spec.firmware, spec.tpm, spec.os, spec.screen, spec.watchdog),
    )
}

/// More such parts. The list of pending settings does not have their whole values.
fn unlisted_hardware(spec: &VmSpec) -> impl PartialEq + use<'_> {
    (&spec.boot, &spec.raw_xml, &spec.cloud_init)
}

pub(in crate::command) fn rename(
    world: &World,
    name: &Name,
    new_name: &Name,
    expected: Revision,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let old = world.vm(name)?;
    check_revision(&old.subject(), expected, old.meta.revision)?;
    refuse_deleting(old)?;
    if name == new_name {
        return Ok(
            Changes::new("").replying(crate::ObjectKey { collection: Collection::Vms, name: name.clone() })
        );
    }
    let new_subject = format!("vm/{new_name}");
    refuse_taken(world, new_name)?;
    require_off(old, "renamed")?;
    claim::require(world, &claim::idle(old), None)?;
    let mut vm = Vm::clone(old);
    vm.meta.name = new_name.clone();
    let mut draft = Draft::new(world, format!("rename {} to {new_subject}", old.subject()), context);
    draft.delete(Collection::Vms, name);
    draft.put_vm(vm);
    crate::command::rule::rename_vm(&mut draft, name, new_name);
    Ok(draft.finish_replying(Collection::Vms, new_name))
}

pub(in crate::command) fn delete(
    world: &World,
    name: &Name,
    volumes: volume::OnRemoval,
    expected: Revision,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let old = world.vm(name)?;
    check_revision(&old.subject(), expected, old.meta.revision)?;
    refuse_deleting(old)?;
    if old.spec.protected {
        return Err(Rejection::precondition("not-protected", old.subject(), "it is protected")
            .help(format!("pvc vm modify {name} --field protected=false")));
    }
    let goes = |volume: &&Arc<Volume>| match volumes {
        volume::OnRemoval::Stay => false,
        volume::OnRemoval::GoWhereMadeWithIt => volume.goes_with(old),
        volume::OnRemoval::Go => !volume.spec.image || volume.goes_with(old),
    };
    world.volumes_of(old).filter(goes).try_for_each(|volume| refuse_protected(volume))?;
    world.volumes_of(old).filter(goes).try_for_each(|volume| refuse_held(world, volume, None))?;
    claim::require(world, &claim::idle(old), None)?;
    require_off(old, "removed")?;
    let delete_volumes = volumes != volume::OnRemoval::Stay;
    let verb = if delete_volumes { "remove" } else { "undefine" };
    let mut draft = Draft::new(world, format!("{verb} {}", old.subject()), context);
    let subject = Subject::Vm { uid: old.uid(), name: name.clone() };
    let task = draft.start_task(TaskKind::VmDelete, subject)?;
    let mut vm = Vm::clone(old);
    vm.deleting = true;
    vm.delete_volumes = delete_volumes;
    if delete_volumes && storage::remembers(&vm) {
        // A node deletes the state of the VM's firmware, and then reports again that the VM is off.
        match storage::forgetter(world, old).filter(|node| !old.placed_on(node)) {
            Some(node) => place_on(&mut vm, node),
            None => vm.intent += 1,
        }
    }
    if volumes == volume::OnRemoval::GoWhereMadeWithIt {
        volume::detach_others(&draft.world, &mut vm);
    }
    if delete_volumes {
        let own = world.volumes_of(&vm).filter(goes);
        let wanted: Vec<_> =
            own.map(|volume| Mode::Exclusive.volume(&volume.meta.name, VolumePart::Existence)).collect();
        // A move gives up when its volume is gone.
        let is_move = |task: &Task| matches!(task.kind, TaskKind::VolumeMove { .. });
        let conflicts = claim::conflicts(world, &wanted, None);
        if let Some(conflict) = conflicts.iter().find(|conflict| !conflict.task.is_some_and(is_move)) {
            return Err(conflict.refusal());
        }
    }
    vm.task = Some(task.clone());
    draft.put_vm(vm);
    Ok(draft.finish_replying(Collection::Tasks, &task))
}

/// Drops a home node that was removed from the cluster, because it must not prevent unrelated changes.
fn forget_removed_home(world: &World, old: &Vm, spec: &mut VmSpec) {
    if spec.home == old.spec.home && spec.home.as_ref().is_some_and(|home| !world.nodes.contains_key(home)) {
        spec.home = None;
    }
}

/// Checks a spec against the rest of the cluster. `vm` is the VM after the change, `old` its spec before.
fn check_spec(world: &World, old: Option<&VmSpec>, vm: &Vm) -> Result<(), Rejection> {
    let (subject, spec) = (vm.subject(), &vm.spec);
    super::admin_only::check_vm(world, old, vm)?;
    if spec.watchdog {
        feature::refuse_below(world, feature::HOST_HEALTH, &subject, "a watchdog")?;
    }
    if spec.hardware_version > 0 {
        feature::refuse_below(world, feature::HARDWARE_VERSIONS, &subject, "a hardware version")?;
    }
    if spec.protected || spec.nics.iter().any(|nic| nic.name.is_some()) {
        feature::refuse_below(world, feature::AUTOMATION, &subject, "a protected VM, or a NIC with a name")?;
    }
    if spec.needs_guest_settings() {
        let what = "a VM with an image, a CD-ROM drive, a seed disk, UEFI, a TPM, a boot order, a CPU topology, an I/O thread, queues, limits for its growth, or without a screen";
        feature::refuse_below(world, feature::IMAGES, &subject, what)?;
    }
    if spec.tags.len() > TAGS_MAX {
        return Err(Rejection::invalid("tags-at-most", subject, format!("a VM has at most {TAGS_MAX} tags")));
    }
    if spec.notes.len() > NOTES_MAX {
        return Err(Rejection::invalid(
            "meta-at-most",
            subject,
            format!("a VM has at most {NOTES_MAX} meta entries"),
        ));
    }
    // A limit may still name a node that was removed, if it is the only one in it (see `node::delete`).
    let had = |node: &Name| old.is_some_and(|old| old.node_limit.contains(node));
    for node in spec.node_limit.iter().filter(|node| !had(node)).chain(&spec.home) {
        if !world.nodes.contains_key(node) {
            let detail = format!("node {node} does not exist");
            return Err(
                Rejection::precondition("node-must-exist", subject, detail).help("see `pvc node list`")
            );
        }
    }
    if let Some(home) =
        spec.home.as_ref().filter(|h| !spec.node_limit.is_empty() && !spec.node_limit.contains(*h))
    {
        let detail = format!("its home {home} is not among the nodes that it may run on");
        return Err(Rejection::invalid("home-in-node-limit", subject, detail));
    }
    // A dry run reports only the first error. A missing volume or network must not hide these, since the caller may create it later.
    hardware::check(world, old, vm)?;
    plan::check_fits_some_node(world, &subject, spec)?;
    let mut volumes = BTreeSet::new();
    for disk in &spec.disks {
        if !volumes.insert(&disk.volume) {
            let detail = format!("volume {} is given twice as a disk", disk.volume);
            return Err(Rejection::invalid("disk-once", subject, detail));
        }
        disks::check(world, vm, disk)?;
    }
    nic::check(world, vm)?;
    identity::check(world, old, vm)
}

pub(in crate::command) fn refuse_taken(world: &World, name: &Name) -> Result<(), Rejection> {
    if !world.vms.contains_key(name) {
        return Ok(());
    }
    Err(Rejection::new(
        RejectionKind::AlreadyExists,
        "name-taken",
        format!("vm/{name}"),
        "a VM of that name exists",
    )
    .help("choose another name, or see `pvc vm list`"))
}

pub(in crate::command) fn refuse_deleting(vm: &Vm) -> Result<(), Rejection> {
    if vm.deleting {
        return Err(Rejection::precondition("vm-being-removed", vm.subject(), "it is being removed"));
    }
    Ok(())
}

/// Refuses unless it is proven that the VM is off. `participle` completes the refusal: "only a VM that is off
/// can be …".
pub(in crate::command) fn require_off(vm: &Vm, participle: &str) -> Result<(), Rejection> {
    let name = &vm.meta.name;
    if vm.desired == Power::On {
        let detail = format!("only a VM that is off can be {participle}");
        return Err(Rejection::precondition("vm-must-be-off", vm.subject(), detail)
            .help(format!("pvc vm shutdown {name}, or pvc vm stop {name}")));
    }
    if !vm.is_proven_off() {
        let place = vm.placement.as_ref().map(|p| p.node.to_string()).unwrap_or_default();
        let detail = format!("node {place} has not confirmed yet that it is off");
        return Err(Rejection::precondition("vm-must-be-off", vm.subject(), detail)
            .help(format!("pvc vm info {name}")));
    }
    Ok(())
}
