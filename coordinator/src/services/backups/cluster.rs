//! Backs up the cluster's own state, and brings a lost cluster back from a repository.
//!
//! The CA is not backed up: every host can read the repository.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, stream};
use pvc_model::backup::Repository;
use pvc_model::change::Collection;
use pvc_model::command::{BackupCommand, BackupOutcome};
use pvc_model::task::TaskState;
use pvc_model::vm::Power;
use pvc_model::written::{clip, counted};
use pvc_model::{Command, Meta, Name, Object, Rejection, Task, Vm, World};
use pvc_proto::convert::wire_time;
use pvc_proto::internal::v1::job::Work;
use pvc_proto::internal::v1::job_input::Input;
use pvc_proto::internal::v1::{Approval, StoreJob};
use pvc_proto::v1::Backup;
use tonic::{Code, Status};

use super::catalog::{self, Subject};
use super::driver::{own_caller, submit};
use super::faults::some;
use super::job::{self, Files, Job, detail};
use super::restore::{self, Options};
use crate::core::{Progress, decode, is_event};
use crate::services::shared::{Shared, refuse, reply_name};
use crate::status;

/// What `pvc cluster backup` writes.
const STATE_FILE: &str = "cluster.backup";
const KEEP: &str = "24,14d,8w,12m";
const RESTORES_AT_ONCE: usize = 4;

pub(super) async fn save(
    shared: &Shared,
    world: &World,
    task: &Task,
    repository: &Repository,
) -> Result<BackupOutcome, Status> {
    let view = shared
        .core
        .store()
        .linearizable()
        .await
        .map_err(|error| status::unreachable("cluster", &error.to_string()))?;
    let mut state = Vec::new();
    view.export(&mut state).await.map_err(|error| status::internal(&error.to_string()))?;
    let backup = Backup {
        subject: Subject::Cluster.to_string(),
        time: Some(wire_time(task.started)),
        cluster_id: shared.cluster_id.clone(),
        admin_only: true,
        ..Backup::default()
    };
    let work = Work::Store(StoreJob { backup: Some(backup), ..StoreJob::default() });
    let mut job = Job::start(shared, world, &shared.node, repository, work, Some(&task.meta.name)).await?;
    job.write(Files::from([(STATE_FILE.to_owned(), state)])).await?;
    job.send(Input::Approval(Approval {
        keep: KEEP.to_owned(),
        time_zone: "UTC".to_owned(),
        in_use: Vec::new(),
    }))
    .await;
    Ok(BackupOutcome::Done(job.collect().await?.result.summary))
}

/// The lost cluster's objects, without its API VMs, which are of no use in another one.
async fn old_world(
    shared: &Shared,
    repository: &Repository,
    state: &Backup,
) -> Result<(World, BTreeSet<String>), Status> {
    let unreadable = |detail: String| {
        refuse(Rejection::invalid("backup-readable", "cluster", format!("its state: {detail}")))
    };
    let files = job::run(shared, repository, Work::Read(state.id.clone()), None).await?.files;
    let file = raft_store::Backup::read(files.get(STATE_FILE).map_or(&[][..], Vec::as_slice)).await;
    let (file, mut old) = (file.map_err(|error| unreadable(error.to_string()))?, World::default());
    for (key, entry) in file.view().iter().filter(|(key, _)| !is_event(key)) {
        old.put(decode(key, entry).map_err(|error| unreadable(error.to_string()))?);
    }
    let management = old.networks.values().filter(|network| network.is_management());
    let api_vms =
        management.flat_map(|network| old.network_users(network.vni)).map(|vm| format!("vm/{vm}")).collect();
    Ok((old, api_vms))
}

/// What VMs need before they are restored.
fn settings(old: &World, repository: &Repository) -> Vec<Object> {
    let networks =
        old.networks.values().filter(|it| !it.is_management()).map(|it| Object::Network((**it).clone()));
    let is_same =
        |name: &Name| old.repositories.get(name).is_some_and(|it| it.status.id == repository.status.id);
    let plans = old.backup_plans.values().filter(|plan| is_same(&plan.spec.repository)).map(|plan| {
        let mut plan = (**plan).clone();
        plan.spec.repository.clone_from(&repository.meta.name);
        Object::BackupPlan(plan)
    });
    let leases = old
        .leases
        .values()
        .filter(|it| old.networks.get(&it.network.name()).is_some_and(|it| !it.is_management()));
    networks
        .chain(leases.map(|it| Object::Lease((**it).clone())))
        .chain(old.profiles.values().map(|it| Object::Profile((**it).clone())))
        .chain(old.users.values().map(|it| Object::User((**it).clone())))
        .chain(plans)
        .collect()
}

struct Restore<'a> {
    shared: &'a Shared,
    repository: &'a Repository,
    options: Options,
    start: bool,
}

/// Keeps a refusal as a problem. If the cluster is unavailable, the whole restore is repeated.
fn note(
    problems: &mut Vec<String>,
    subject: impl std::fmt::Display,
    result: Result<(), Status>,
) -> Result<(), Status> {
    match result {
        Err(status) if status.code() == Code::Unavailable => return Err(status),
        Err(status) => problems.push(format!("{subject}: {}", clip(&detail(&status), 200))),
        Ok(()) => {}
    }
    Ok(())
}

impl Restore<'_> {
    async fn add(&self, objects: Vec<Object>, problems: &mut Vec<String>) -> Result<(), Status> {
        for object in objects {
            let subject = format!("{}/{}", object.collection().noun(), object.key().name);
            note(
                problems,
                subject,
                submit(self.shared, BackupCommand::RestoreObject(Box::new(object))).await.map(drop),
            )?;
        }
        Ok(())
    }

    /// What exists under the name stays. It may be from an earlier attempt, whose task still runs.
    async fn restore(&self, backup: &Backup, old: Option<&Vm>) -> Result<(), Status> {
        let (shared, world, subject) =
            (self.shared, self.shared.core.world(), Subject::parse(&backup.subject)?);
        let existing = match &subject {
            Subject::Vm(name) => {
                world.vms.get(name).map(|vm| (vm.task.clone(), vm.uid().to_string() == backup.subject_uid))
            }
            Subject::Volume(name) => world.volumes.get(name).map(|volume| (volume.status.task.clone(), true)),
            Subject::Cluster => None,
        };
        let failed =
            |detail: &str| refuse(Rejection::precondition("restore-succeeds", subject.to_string(), detail));
        let task = match existing {
            Some((_, false)) => return Err(failed("another VM has its name")),
            Some((task, true)) => task,
            None => {
                let plan =
                    restore::plan(shared, &own_caller(), self.repository, &subject, backup, &self.options)
                        .await?;
                let committed = submit(shared, BackupCommand::Restore(Box::new(plan))).await?;
                Some(reply_name(&committed, Collection::Tasks)?.clone())
            }
        };
        let (mut worlds, task) = (shared.core.worlds(), task.as_ref());
        let is_over =
            |world: &World| task.and_then(|task| world.tasks.get(task)).is_none_or(|task| task.is_over());
        let world = worlds.wait_for(is_over).await.map_err(|_| status::stopping())?.clone();
        if let Some(task) =
            task.and_then(|task| world.tasks.get(task)).filter(|task| task.state != TaskState::Succeeded)
        {
            return Err(failed(&task.message));
        }
        if let Subject::Vm(name) = &subject
            && self.start
            && old.is_some_and(|old| old.desired == Power::On)
            && world.vms.get(name).is_some_and(|vm| vm.placement.is_none())
        {
            submit(shared, Command::StartVm { name: name.clone(), node: None }).await?;
        }
        Ok(())
    }
}

/// The newest intact backup of each object that the lost cluster had at its end.
fn newest<'b>(all: &'b [Backup], state: &Backup, old: &World) -> Vec<&'b Backup> {
    let (mut uids, mut subjects) = (BTreeSet::new(), BTreeSet::new());
    let existed = |backup: &Backup| {
        let is_loose = |it: &&std::sync::Arc<pvc_model::Volume>| {
            it.spec.image || old.volume_user(&it.meta.name).is_none()
        };
        let is_known =
            |uid| old.vm_by_uid(uid).is_some() || old.volumes_with_uid(uid).any(|it| is_loose(&it));
        backup
            .subject_uid
            .parse()
            .is_ok_and(|uid| is_known(uid) || catalog::order(backup) > catalog::order(state))
    };
    let own = all.iter().filter(|it| it.cluster_id == state.cluster_id && !it.damaged && existed(it));
    own.filter(|it| uids.insert(&it.subject_uid) && subjects.insert(&it.subject)).collect()
}

pub(super) async fn restore(
    shared: &Shared,
    task: &Name,
    repository: &Repository,
    pools: &BTreeMap<Name, Name>,
    start: bool,
) -> Result<BackupOutcome, Status> {
    let all = catalog::list(shared, repository).await?;
    let Some(state) =
        all.iter().find(|it| it.subject == "cluster" && !it.damaged && it.cluster_id != shared.cluster_id)
    else {
        return Ok(BackupOutcome::Failed(
            "the repository has no state of another cluster; `pvc backup list` shows its backups".into(),
        ));
    };
    let ((old, api_vms), mut problems) = (old_world(shared, repository, state).await?, Vec::new());
    let run = Restore {
        shared,
        repository,
        options: Options { pools: pools.clone(), ..Options::default() },
        start,
    };
    run.add(settings(&old, repository), &mut problems).await?;

    let old_vm = |backup: &Backup| {
        backup.subject_uid.parse().ok().and_then(|uid| old.vm_by_uid(uid)).map(AsRef::as_ref)
    };
    let mut backups = newest(&all, state, &old);
    backups.retain(|backup| !api_vms.contains(&backup.subject));
    backups.sort_by_key(|backup| Reverse(old_vm(backup).map_or(0, |vm: &Vm| vm.spec.priority)));
    let (vms, volumes): (Vec<&Backup>, Vec<&Backup>) =
        backups.iter().partition(|it| it.subject.starts_with("vm/"));
    let (mut done, mut restored) = (0, [0, 0]);
    // VMs may have the images in their CD drives.
    for (count, group) in restored.iter_mut().zip([volumes, vms]) {
        let each: Vec<_> =
            group.into_iter().map(|it| async { (&it.subject, run.restore(it, old_vm(it)).await) }).collect();
        let mut results = stream::iter(each).buffer_unordered(RESTORES_AT_ONCE);
        while let Some((subject, result)) = results.next().await {
            (done, *count) = (done + 1, *count + usize::from(result.is_ok()));
            note(&mut problems, subject, result)?;
            let (percent, text) =
                ((done * 100 / backups.len()) as u32, format!("{done} of {}", backups.len()));
            shared.core.heartbeats().set_progress(Progress { task: task.clone(), percent, text });
        }
    }
    run.add(old.rules.values().map(|it| Object::Rule((**it).clone())).collect(), &mut problems).await?;

    let has_backup = |meta: &Meta| backups.iter().any(|it| it.subject_uid == meta.uid.to_string());
    let lost = old.vms.values().filter(|vm| !has_backup(&vm.meta)).map(|vm| vm.subject());
    let lost: Vec<String> = lost.filter(|vm| !api_vms.contains(vm)).collect();
    let mut summary =
        format!("{} and {} are restored", counted(restored[1], "VM"), counted(restored[0], "volume"));
    if !lost.is_empty() {
        summary += &format!("; without a backup: {}", some(&lost, ", "));
    }
    Ok(match problems.is_empty() {
        true => BackupOutcome::Done(format!(
            "{summary}. The repository is read-only, its plans are paused, and users are disabled. Notifiers and the OpenID provider are not restored"
        )),
        false => BackupOutcome::Failed(format!("{summary}, but not {}", some(&problems, "; "))),
    })
}
