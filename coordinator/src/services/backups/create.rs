//! Lets a host write the backup of a VM or a volume.

use pvc_model::backup::schedule::reader;
use pvc_model::backup::{BackupPlan, BackupTask, Keep, Repository, StoredBackup, expiry};
use pvc_model::command::{BackupOutcome, backed_up, task_snapshot};
use pvc_model::task::Subject;
use pvc_model::{Name, Rejection, Task, Volume, World};
use pvc_proto::convert::wire_time;
use pvc_proto::internal::v1::job_input::Input;
use pvc_proto::internal::v1::{self as wire, Approval, DiskOrigin, StoreJob};
use pvc_proto::v1;
use tonic::Status;

use super::job::{Files, Job};
use crate::services::shared::{Shared, refuse};
use crate::services::vm::host::fresh;
use crate::services::vm::saved::descriptor::Descriptor;
use crate::services::vm::saved::{SavedVms, firmware_request};
use crate::status;

pub(super) const DESCRIPTOR: &str = "vm.yaml";
/// An image never changes.
const IMAGE_MARK: &str = "image";

fn require_unchanged(world: &World, task: &Name) -> Result<(), Status> {
    let task = world.task(task).map_err(refuse)?;
    backed_up(world, task)
        .map_err(|why| refuse(Rejection::precondition("disks-unchanged", task.subject.to_string(), why)))
}

/// The descriptor and the firmware state.
async fn files(shared: &Shared, world: &World, task: &Task, job: &BackupTask) -> Result<Files, Status> {
    let Subject::Vm { uid, .. } = task.subject else { return Ok(Files::new()) };
    let vm = world.vm_by_uid(uid).ok_or_else(|| refuse(Rejection::not_found(task.subject.to_string())))?;
    let attached = world.volumes_of(vm).filter(|volume| !volume.spec.image && !volume.goes_with(vm));
    let attached = attached.map(|volume| volume.meta.name.clone()).collect();
    let descriptor = Descriptor { attached, ..Descriptor::of(vm, Vec::new()) };
    let descriptor = descriptor.write().map_err(|error| status::internal(&error))?;
    let mut files = Files::from([(DESCRIPTOR.to_owned(), descriptor.into_bytes())]);
    for file in job.files.iter().filter(|file| file.volume.is_none()) {
        let (disk, mut request) = firmware_request(world, vm, &file.name)?;
        request.snapshot = origin(disk, task).0.snapshot;
        files.insert(request.kind.clone(), SavedVms(shared.clone()).firmware(world, disk, request).await?);
    }
    Ok(files)
}

/// What is read of a volume, and its size.
fn origin(volume: &Volume, task: &Task) -> (DiskOrigin, u64) {
    let snapshot = volume.snapshot(&task_snapshot(&task.meta.name));
    let stored = snapshot.map(|snapshot| snapshot.stored_name().to_string()).unwrap_or_default();
    let size_bytes = snapshot.map_or(volume.status.size_bytes, |snapshot| snapshot.size_bytes);
    (
        DiskOrigin { volume_uid: volume.meta.uid.to_string(), snapshot: stored, ..DiskOrigin::default() },
        size_bytes,
    )
}

/// The host knows the marks of disks in directories.
fn marked(world: &World, volume: &Volume, task: &Task, repository: &Name) -> DiskOrigin {
    let origin = origin(volume, task).0;
    if volume.spec.image {
        return DiskOrigin { mark: IMAGE_MARK.to_owned(), bases: vec![IMAGE_MARK.to_owned()], ..origin };
    }
    let bases = volume.status.backup_bases.iter().filter(|base| base.repository == *repository);
    let mark = if world.keeps_bases(&volume.spec.pool) { origin.snapshot.clone() } else { String::new() };
    DiskOrigin { mark, bases: bases.map(|base| base.snapshot.to_string()).collect(), ..origin }
}

pub(super) fn retention(world: &World, plan: &BackupPlan, keep: Keep) -> Approval {
    Approval {
        keep: keep.to_string(),
        time_zone: plan.spec.time_zone.clone(),
        in_use: world.repositories.keys().flat_map(|repository| expiry::in_use(world, repository)).collect(),
        is_continued: plan.restored,
    }
}

/// Lets a job that has written its backups remove the old ones. `repository`: as it was when the job began.
pub(super) fn approval(world: &World, repository: &Repository, plan: Option<&Name>) -> Input {
    let allowed = plan.and_then(|plan| expiry::retention(world, repository, plan));
    Input::Approval(allowed.map(|(plan, keep)| retention(world, plan, keep)).unwrap_or_default())
}

pub(super) async fn run(
    shared: &Shared,
    world: &World,
    (task, job): (&Task, &BackupTask),
    repository: &Repository,
    plan: Option<&Name>,
) -> Result<BackupOutcome, Status> {
    let name = &task.meta.name;
    require_unchanged(world, name)?;
    let volumes =
        job.files.iter().filter_map(|file| file.volume.as_ref()).map(|(volume, _)| world.volume(volume));
    let volumes: Vec<&Volume> =
        volumes.map(|found| found.map(AsRef::as_ref)).collect::<Result<_, _>>().map_err(refuse)?;
    let node = reader(world, task, &volumes);
    let node = node.ok_or_else(|| {
        status::unreachable(&task.subject.to_string(), "no node that has its disks is reachable")
    })?;
    let disk = |volume: &&Volume| v1::BackupDisk {
        volume: volume.meta.name.to_string(),
        pool: volume.spec.pool.to_string(),
        size_bytes: origin(volume, task).1,
        image: volume.spec.image,
        protected: volume.spec.protected,
        create_time: Some(wire_time(volume.meta.created)),
    };
    let is_admin_vm = world.vm_by_uid(task.subject.uid()).is_some_and(|vm| vm.spec.admin_only);
    let backup = v1::Backup {
        subject: task.subject.to_string(),
        subject_uid: world.backup_uid(task.subject.uid()).to_string(),
        time: Some(wire_time(task.started)),
        plan: plan.map(Name::to_string).unwrap_or_default(),
        cluster_id: shared.cluster_id.clone(),
        admin_only: is_admin_vm || volumes.iter().any(|volume| volume.spec.admin_only),
        disks: volumes.iter().map(disk).collect(),
        ..v1::Backup::default()
    };
    let spec = |world: &World| Some(world.backup_plans.get(plan?)?.spec.clone());
    let origins = volumes.iter().map(|volume| marked(world, volume, task, &job.repository)).collect();
    let store = StoreJob {
        backup: Some(backup),
        origins,
        rate_bytes: spec(world).map_or(0, |it| it.rate_bytes),
        repository: job.repository.to_string(),
    };
    let files = files(shared, world, task, job).await?;
    let mut job =
        Job::start(shared, world, node, repository, wire::job::Work::Store(store), Some(name)).await?;
    job.write(files).await?;

    // A start or a rollback is committed before a host carries it out. So this read shows each that the host's reads could see.
    let world = fresh(shared).await?;
    require_unchanged(&world, name)?;
    job.send(approval(&world, repository, plan)).await;
    let result = job.collect().await?.result;
    Ok(BackupOutcome::Stored(StoredBackup {
        id: result.id,
        summary: result.summary,
        missed_changes: result.missed_changes,
        expiry_error: result.expiry_error,
    }))
}

#[cfg(test)]
mod tests {
    use pvc_model::Object;

    use super::super::testing::{name, plan, repository, world};
    use super::{Input, approval};

    #[test]
    fn no_backup_expires_while_a_file_is_denied() {
        let mut vault = repository("vault");
        vault.status.damage.denied_files.push("data/ab/abcd".into());
        let world = world([Object::BackupPlan(plan("vault", "2d", 1)), Object::Repository(vault.clone())]);
        let input = approval(&world, &vault, Some(&name("nightly")));
        assert!(matches!(input, Input::Approval(given) if given.keep.is_empty()));
    }

    #[test]
    fn a_plan_that_moves_during_a_backup_removes_nothing_from_its_old_repository() {
        let world = world([Object::BackupPlan(plan("fast", "2d", 1))]);
        for (target, expected) in [("fast", "2d"), ("vault", "")] {
            let input = approval(&world, &repository(target), Some(&name("nightly")));
            assert!(matches!(input, Input::Approval(given) if given.keep == expected), "{target}");
        }
    }
}
