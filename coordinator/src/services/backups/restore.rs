//! Plans a restore, and does its stages.

use std::collections::BTreeMap;

use futures::future::try_join_all;
use pvc_model::backup::{BackupTask, Boot, Repository, Work};
use pvc_model::command::{
    BackupCommand, BackupOutcome, RestorePlan, RestoreTarget, RestoredDisk, RestoredVm,
};
use pvc_model::task::TaskFile;
use pvc_model::volume::VolumePhase;
use pvc_model::{Name, Rejection, Task, Uid, World, pool, storage};
use pvc_proto::convert::{FieldPath, vm_spec};
use pvc_proto::internal::v1::{self as wire, FetchJob, HostFirmwareRequest};
use pvc_proto::v1::{Backup, BackupDisk};
use tonic::Status;

use super::catalog::{self, Subject};
use super::create::DESCRIPTOR;
use super::driver::{own_caller, submit};
use super::job::{self, Files, Job};
use super::test;
use crate::services::caller::Caller;
use crate::services::shared::{Shared, name, refuse};
use crate::services::vm::document;
use crate::services::vm::saved::descriptor::Descriptor;
use crate::services::vm::saved::{FIRMWARE_KINDS, SavedVms, firmware_request, plan::rename};
use crate::status;

#[derive(Default)]
pub(super) struct Options {
    pub name: Option<Name>,
    pub pool: Option<Name>,
    /// The new pool for each old one.
    pub pools: BTreeMap<Name, Name>,
    pub disk: Option<Name>,
    pub replace: bool,
    pub boot: Boot,
}

impl Options {
    /// `volume`: its name after the restore.
    fn disk(
        &self,
        world: &World,
        (index, disk): (usize, &BackupDisk),
        volume: Name,
    ) -> Result<RestoredDisk, Status> {
        let old = name("pool", "pool", &disk.pool)?;
        let replaced = world.volumes.get(&volume).filter(|_| self.replace).map(|it| &it.spec.pool);
        let chosen = self.pool.as_ref().or(replaced).or(self.pools.get(&old));
        let pool = match chosen.or(Some(&old).filter(|old| world.pool_names().contains(old))) {
            Some(pool) => pool.clone(),
            None => world.meant_pool(&name("pool", "pool", pool::DEFAULT)?),
        };
        Ok(RestoredDisk { index, volume, pool, size_bytes: disk.size_bytes, is_overlay: false })
    }
}

async fn files(shared: &Shared, repository: &Repository, backup: &str) -> Result<Files, Status> {
    Ok(job::run(shared, repository, wire::job::Work::Read(backup.to_owned()), None).await?.files)
}

pub(super) async fn plan(
    shared: &Shared,
    caller: &Caller,
    repository: &Repository,
    subject: &Subject,
    backup: &Backup,
    options: &Options,
) -> Result<RestorePlan, Status> {
    let invalid = |detail: String| refuse(Rejection::invalid("restore-options", subject.to_string(), detail));
    if backup.admin_only && caller.pass.below_admin {
        return Err(refuse(Rejection::admin_only(subject.to_string())));
    }
    let (Subject::Vm(own_name) | Subject::Volume(own_name)) = subject else {
        return Err(invalid("restore it with `pvc cluster restore --from`".to_owned()));
    };
    let is_vm = matches!(subject, Subject::Vm(_));
    if options.replace && (options.name.is_some() || !is_vm) {
        return Err(invalid("only a VM can be replaced, and only under its own name".to_owned()));
    }
    if options.boot != Boot::No && (options.disk.is_some() || !is_vm) {
        return Err(invalid("only a whole VM can be restored instantly".to_owned()));
    }
    let (world, name) = (shared.core.world(), options.name.as_ref().unwrap_or(own_name).clone());
    let (target, disks) = if is_vm && options.disk.is_none() {
        let files = files(shared, repository, &backup.id).await?;
        let (vm, uid, disks) = restored_vm(shared, caller, (backup, &files), &name, options)?;
        (if options.replace { RestoreTarget::InPlace(vm) } else { RestoreTarget::NewVm(vm, uid) }, disks)
    } else {
        let is_meant = |(_, disk): &(usize, &BackupDisk)| {
            options.disk.as_ref().is_none_or(|it| it.as_str() == disk.volume)
        };
        let Some(disk) = backup.disks.iter().enumerate().find(is_meant) else {
            let names: Vec<&str> = backup.disks.iter().map(|disk| disk.volume.as_str()).collect();
            return Err(invalid(format!("the backup has no such disk; it has {}", names.join(", "))));
        };
        let volume = options.name.as_ref().or(options.disk.as_ref()).unwrap_or(own_name).clone();
        let target = if options.replace {
            RestoreTarget::Disk
        } else {
            RestoreTarget::NewVolume { image: disk.1.image }
        };
        (target, vec![options.disk(&world, disk, volume)?])
    };
    let name = if matches!(target, RestoreTarget::NewVolume { .. }) { disks[0].volume.clone() } else { name };
    let (repository, admin_only) = (repository.meta.name.clone(), backup.admin_only);
    Ok(RestorePlan {
        repository,
        backup: backup.id.clone(),
        admin_only,
        name,
        target,
        disks,
        boot: options.boot.clone(),
    })
}

/// The VM as the backup has it, fitted to this cluster. With the option `name`, it is a copy.
fn restored_vm(
    shared: &Shared,
    caller: &Caller,
    (backup, files): (&Backup, &Files),
    vm: &Name,
    options: &Options,
) -> Result<(RestoredVm, Option<Uid>, Vec<RestoredDisk>), Status> {
    let (world, subject) = (shared.core.world(), format!("vm/{vm}"));
    let unfit = |detail: String| {
        refuse(Rejection::invalid("spec-must-fit", &subject, format!("{DESCRIPTOR} of the backup: {detail}")))
    };
    let text =
        String::from_utf8_lossy(files.get(DESCRIPTOR).ok_or_else(|| unfit("it is missing".to_owned()))?);
    let Descriptor { mut spec, mut uid, machine_type, .. } =
        Descriptor::read(&text).map_err(|wrong| unfit(wrong.to_string()))?;
    let root = FieldPath::new(&subject);
    let (at, old) = (root.field("spec"), name("vm", "subject", backup.subject.trim_start_matches("vm/"))?);
    if options.name.as_ref().is_some_and(|new| *new != old) {
        uid = None;
        let copy = rename(&at, &mut spec, &old, vm).map_err(refuse)?;
        if !spec.raw_xml.is_empty() {
            document::adapt_copy(shared, &at, &mut spec, &copy).map_err(refuse)?;
        }
    }
    if let Boot::Test(_) = options.boot {
        test::isolate(&at, &mut spec).map_err(refuse)?;
    }
    let existing = |volume: &str| volume.parse::<Name>().ok().and_then(|name| world.volumes.get(&name));
    spec.disks.retain(|disk| !disk.cdrom || disk.volume.is_empty() || existing(&disk.volume).is_some());
    if spec.disks.iter().filter(|disk| !disk.cdrom).count() != backup.disks.len() {
        return Err(unfit("it has other disks than the backup".to_owned()));
    }
    let mut disks = Vec::new();
    for (disk, saved) in spec.disks.iter_mut().filter(|disk| !disk.cdrom).zip(backup.disks.iter().enumerate())
    {
        if !(saved.1.image && existing(&disk.volume).is_some_and(|volume| volume.spec.image)) {
            let restored = options.disk(&world, saved, name("volume", "volume", &disk.volume)?)?;
            disk.pool = restored.pool.to_string();
            // QEMU does not mirror a read-only disk.
            let is_overlay = options.boot != Boot::No && (!disk.read_only || options.boot != Boot::Instant);
            disks.push(RestoredDisk { is_overlay, ..restored });
        }
    }
    // Its guest is back at an earlier time.
    spec.generation_id.clear();
    document::read(&world, caller, &subject, None, &mut spec).map_err(refuse)?;
    Ok((RestoredVm { spec: vm_spec(&at, &spec).map_err(refuse)?, machine_type }, uid, disks))
}

/// None: the task's next step is the model's or a worker's.
pub(super) async fn run(
    shared: &Shared,
    world: &World,
    (task, job): (&Task, &BackupTask),
    repository: &Repository,
    backup: &str,
) -> Result<Option<BackupOutcome>, Status> {
    if task.stage == Work::COPY_STAGE {
        try_join_all(job.files.iter().map(|file| fetch(shared, world, repository, backup, file))).await?;
        return Ok(None);
    }
    let vm = world
        .vm_by_uid(task.subject.uid())
        .ok_or_else(|| refuse(Rejection::not_found(task.subject.to_string())))?;
    if let Some(run) = job.work.test().filter(|_| task.stage == Work::CHECK_STAGE) {
        return test::check(shared, world, repository, vm, run).await.map(Some);
    }
    if task.stage == Work::REPLACE_STAGE {
        let (all, files) =
            (catalog::list(shared, repository).await?, files(shared, repository, backup).await?);
        let options = Options { replace: true, ..Options::default() };
        // The user's role was checked with the same descriptor.
        let (settings, ..) = restored_vm(
            shared,
            &own_caller(),
            (catalog::by_id(&all, backup)?, &files),
            &vm.meta.name,
            &options,
        )?;
        submit(shared, BackupCommand::Replace { task: task.meta.name.clone(), vm: Box::new(settings) })
            .await?;
        return Ok(None);
    }
    if storage::remembers(vm) && vm.spec.firmware_disk().is_some() {
        let (mut files, saved) = (files(shared, repository, backup).await?, SavedVms(shared.clone()));
        let (disk, request) = firmware_request(world, vm, FIRMWARE_KINDS[0])?;
        saved.firmware(world, disk, HostFirmwareRequest { clear: true, ..request }).await?;
        for (kind, data) in FIRMWARE_KINDS.iter().filter_map(|kind| files.remove_entry(*kind)) {
            let (disk, request) = firmware_request(world, vm, &kind)?;
            saved.firmware(world, disk, HostFirmwareRequest { data, ..request }).await?;
        }
    }
    Ok(Some(BackupOutcome::Done(format!("from backup {}", pvc_model::backup::short(backup)))))
}

/// Lets the volume's worker fill it, unless that is done.
async fn fetch(
    shared: &Shared,
    world: &World,
    repository: &Repository,
    backup: &str,
    file: &TaskFile,
) -> Result<(), Status> {
    let volume = file.volume.as_ref().and_then(|(_, uid)| world.volumes_with_uid(*uid).next());
    let Some(volume) = volume.filter(|it| {
        it.status.phase == VolumePhase::Creating && it.spec.import.is_some() && it.status.imported.is_none()
    }) else {
        return Ok(());
    };
    let node = volume
        .status
        .worker
        .as_ref()
        .ok_or_else(|| status::unreachable(&volume.subject(), "no node can fill it now"))?;
    let disk = file
        .name
        .trim_start_matches("disk")
        .parse()
        .map_err(|_| status::internal("a disk without a number"))?;
    let (backup, volume_uid) = (backup.to_owned(), volume.meta.uid.to_string());
    let work =
        wire::job::Work::Fetch(FetchJob { backup, disk, size_bytes: file.size_bytes, volume_uid, offset: 0 });
    Job::start(shared, world, node, repository, work, None).await?.collect().await.map(drop)
}
