//! Requests about disks: volumes, snapshots, rollbacks, clones, imports and moves between pools.

use std::sync::Arc;

use pvc_model::command::{ImportPlan, ImportRun, require_quiet, spec_of_clone};
use pvc_model::task::TaskFile;
use pvc_model::vm::{Disk, VmSpec};
use pvc_model::volume::{CloneSource, Import, VolumePhase, VolumeSpec};
use pvc_model::{Command, Name, Volume, World};

use super::Draw;
use crate::simulated::cluster::chores::FILE_BYTES;
use crate::simulated::cluster::scripts::{is_building, with_script};
use crate::simulated::cluster::workload::{DISK_BYTES, VOLUMES, any_pool, attach_or_detach, name, spec_in};

const SNAPSHOT: &str = "snap";
const CLONE: &str = "clone";
const IMPORTED: &str = "imported";
const IMAGE: &str = "built";

fn raw_file() -> Import {
    Import { raw: true, ..Import::default() }
}

fn import(name: Name, spec: VmSpec, run: ImportRun) -> Command {
    let file = |disk: &Disk| {
        let file =
            TaskFile { name: format!("{}.raw", disk.volume), size_bytes: FILE_BYTES, ..TaskFile::default() };
        (file, Some((disk.volume.clone(), raw_file())))
    };
    let files = spec.disks.iter().map(file).collect();
    let plan = ImportPlan {
        name,
        uid: None,
        spec,
        machine_type: String::new(),
        seed_nics: Vec::new(),
        files,
        images: Vec::new(),
        run,
    };
    Command::ImportVm(Box::new(plan))
}

/// None: no copy waits for another run.
pub fn next_run(world: &World, run: ImportRun) -> Option<Command> {
    let name = name(IMPORTED);
    let task = world.copied_ahead(&name).filter(|task| !task.cancel_requested)?;
    let vm = world.vms.get(&name)?;
    let has_failed = world.volumes_of(vm).any(|volume| volume.status.phase == VolumePhase::Failed);
    (task.kind.is_ahead() || has_failed).then(|| import(name, vm.spec.clone(), run))
}

impl Draw<'_> {
    /// Mostly a disk of the VM.
    pub(super) fn volume_with(&self, is_fit: impl Fn(&Volume) -> bool) -> Option<&Volume> {
        let fit = |volume: &&Arc<Volume>| self.believes(is_fit(volume));
        let mut volumes: Vec<&Arc<Volume>> = self.world.volumes_of(self.vm).filter(fit).collect();
        if volumes.is_empty() || self.dice.per_mille(300) {
            volumes = self.world.volumes.values().filter(fit).collect();
        }
        self.dice.pick(&volumes).map(|volume| &***volume)
    }

    pub(super) fn is_unused(&self, volume: &Volume) -> bool {
        self.world.volume_user(&volume.meta.name).is_none()
    }

    fn is_quiet(&self, volume: &Volume) -> bool {
        require_quiet(self.world, volume).is_ok()
    }

    /// Mostly the pool of the VM's first disk: a running guest with disks in Ceph and elsewhere gets no snapshot.
    fn pool(&self) -> Name {
        let own = self.world.volumes_of(self.vm).next().filter(|_| self.dice.per_mille(700));
        own.map_or_else(|| any_pool(self.dice, self.world), |volume| volume.spec.pool.clone())
    }

    pub(super) fn add_or_remove_a_new_disk(&self) -> Command {
        let volume = name(&format!("{}-data", self.vm.meta.name));
        attach_or_detach(self.vm, Disk { create_bytes: DISK_BYTES, ..Disk::new(volume, self.pool()) })
    }

    pub(super) fn clone_vm(&self) -> Option<Command> {
        let name = name(CLONE);
        self.make_room_for(&name).or_else(|| {
            let spec = spec_of_clone(self.world, self.vm, &name).ok()?;
            Some(Command::CloneVm {
                source: self.vm.meta.name.clone(),
                name,
                spec,
                start: self.dice.per_mille(500),
            })
        })
    }

    pub(super) fn import_ahead(&self) -> Command {
        let run = if self.dice.per_mille(500) { ImportRun::Ahead } else { ImportRun::Final };
        next_run(self.world, run).unwrap_or_else(|| self.import_vm(ImportRun::Ahead))
    }

    pub(super) fn import_vm(&self, run: ImportRun) -> Command {
        let name = name(IMPORTED);
        self.make_room_for(&name).unwrap_or_else(|| {
            let mut spec = spec_in(self.dice, self.world, &name);
            spec.disks.iter_mut().for_each(|disk| disk.create_bytes = 0);
            import(name, spec, run)
        })
    }

    pub(super) fn build_image(&self) -> Option<Command> {
        // Only the hosts of clusters with services have console logs.
        self.repository()?;
        let image = name(IMAGE);
        if self.world.volumes.get(&image).is_some_and(|volume| self.is_unused(volume)) {
            return Some(Command::DeleteVolume { name: image, expected_revision: 0 });
        }
        let builder = name(&format!("build-{image}"));
        let is_kept = self.world.vms.get(&builder).is_some_and(|vm| !is_building(self.world, vm));
        if is_kept {
            return self.make_room_for(&builder);
        }
        let disk = Disk { create_bytes: DISK_BYTES, ..Disk::new(image.clone(), self.pool()) };
        let exit_code = u8::from(self.dice.per_mille(300));
        let spec = with_script(VmSpec { disks: vec![disk], ..VmSpec::new(1, 64) }, exit_code);
        Some(Command::BuildImage { name: image, spec, keep: self.dice.per_mille(300) })
    }

    /// None: the user believes that the VM has none.
    pub(super) fn vm_snapshot(&self) -> Option<Name> {
        self.believes(self.world.volumes_of(self.vm).any(|volume| has_snapshot(volume)))
            .then(|| name(SNAPSHOT))
    }

    pub(super) fn snapshot_vm(&self) -> Option<Command> {
        self.vm_snapshot().is_none().then(|| Command::CreateVmSnapshot {
            vm: self.vm.meta.name.clone(),
            snapshot: name(SNAPSHOT),
            memory: self.dice.per_mille(200),
            description: String::new(),
        })
    }

    pub(super) fn create_volume(&self) -> Option<Command> {
        let new =
            VOLUMES.map(name).into_iter().find(|new| self.believes(!self.world.volumes.contains_key(new)))?;
        let blank = VolumeSpec::new(self.pool(), DISK_BYTES);
        let spec = match self.dice.roll(4) {
            0 => blank,
            1 => VolumeSpec { import: Some(Box::new(raw_file())), size_bytes: 0, ..blank },
            _ => {
                let source = self.volume_with(|volume| has_snapshot(volume) || self.is_quiet(volume))?;
                let snapshot = has_snapshot(source).then(|| name(SNAPSHOT));
                VolumeSpec {
                    clone_of: Some(CloneSource { volume: source.meta.name.clone(), snapshot }),
                    ..blank
                }
            }
        };
        Some(Command::CreateVolume { name: new, spec })
    }

    pub(super) fn resize_volume(&self) -> Option<Command> {
        let volume = self.volume_with(|_| true)?;
        let size_bytes = volume.spec.size_bytes + DISK_BYTES;
        Some(Command::ResizeVolume { name: volume.meta.name.clone(), size_bytes, expected_revision: 0 })
    }

    pub(super) fn move_volume(&self) -> Option<Command> {
        let volume = self.volume_with(|volume| !has_snapshot(volume))?;
        let others: Vec<&Name> =
            self.world.pool_names().into_iter().filter(|pool| **pool != volume.spec.pool).collect();
        let pool = Name::clone(self.dice.pick(&others)?);
        Some(Command::MoveVolume { name: volume.meta.name.clone(), pool, expected_revision: 0 })
    }

    pub(super) fn delete_volume(&self) -> Option<Command> {
        let name = self.volume_with(|volume| self.is_unused(volume))?.meta.name.clone();
        Some(Command::DeleteVolume { name, expected_revision: 0 })
    }

    pub(super) fn snapshot_volume(&self) -> Option<Command> {
        let volume = self.volume_with(|volume| !has_snapshot(volume))?.meta.name.clone();
        Some(Command::CreateVolumeSnapshot { volume, snapshot: name(SNAPSHOT), description: String::new() })
    }

    pub(super) fn delete_volume_snapshot(&self) -> Option<Command> {
        let volume = self.volume_with(has_snapshot)?.meta.name.clone();
        Some(Command::DeleteVolumeSnapshot { volume, snapshot: name(SNAPSHOT) })
    }

    pub(super) fn roll_back_volume(&self) -> Option<Command> {
        let volume =
            self.volume_with(|volume| has_snapshot(volume) && self.is_quiet(volume))?.meta.name.clone();
        Some(Command::RollBackVolume { volume, snapshot: name(SNAPSHOT) })
    }
}

fn has_snapshot(volume: &Volume) -> bool {
    volume.snapshot(&name(SNAPSHOT)).is_some()
}
