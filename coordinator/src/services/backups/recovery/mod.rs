//! Brings a lost cluster back from a repository, or rehearses that. This file takes the request.
//!
//! ```text
//! state: which cluster, and when ─▶ contents: a backup for each VM and volume ─▶ preview, or run ─▶ result: compared with the state
//! ```

mod contents;
mod presence;
mod preview;
mod result;
mod run;
mod state;
#[cfg(test)]
mod tests;
mod volumes;

use std::sync::Arc;

use pvc_model::backup::{ClusterRestore, REPOSITORIES_MAX, Rehearsal, Repository, RepositoryStatus, Work};
use pvc_model::command::BackupCommand;
use pvc_model::{Command, Meta, Name, Rejection, Uid, World, feature};
use pvc_proto::convert::{FieldPath, test_criteria};
use pvc_proto::internal::v1::job::Work as JobWork;
use pvc_proto::internal::v1::{JobMark, RepositorySecrets};
use pvc_proto::v1::{self, ClusterRestorePlan, RestoreFromRepositoryRequest};
pub(super) use run::run;
use tonic::Status;

use self::contents::Planner;
use super::choice::{self, Here};
use super::history::{History, RepositoryArchive};
use super::{catalog, job, repositories, secrets};
use crate::core::controllers::ACTOR;
use crate::services::shared::{Shared, name, refuse};
use crate::services::vm::host::fresh;
use crate::status;

const POOL_MAPPINGS_MAX: usize = 256;
const TAGS_MAX: usize = 64;
const HOLD_SECONDS_MAX: u32 = 7 * 86_400;

pub(super) struct Recovery {
    pub command: Command,
    pub preview: ClusterRestorePlan,
}

/// Without the state and the time, which need the repository.
fn parse(world: &World, request: &RestoreFromRepositoryRequest) -> Result<ClusterRestore, Status> {
    let at = FieldPath::new("cluster");
    at.field("pools").at_most(request.pools.len(), POOL_MAPPINGS_MAX, "pools").map_err(refuse)?;
    at.field("tags").at_most(request.tags.len(), TAGS_MAX, "tags").map_err(refuse)?;
    let pool = |text: &str| name("pool", "pools", text);
    let pools = request.pools.iter().map(|(old, new)| Ok((pool(old)?, pool(new)?)));
    let rehearsal = |wire: &v1::Rehearsal| {
        let at = at.field("rehearsal");
        at.field("hold_seconds").at_most(wire.hold_seconds as usize, HOLD_SECONDS_MAX as usize, "seconds")?;
        if request.start || request.instant {
            return Err(
                at.refuse("restore-options", "it starts the VMs anyway, so start and instant can't be set")
            );
        }
        let criteria = test_criteria(&at.field("criteria"), wire.criteria.as_ref())?;
        Ok(Rehearsal { criteria, hold_seconds: wire.hold_seconds, ..Rehearsal::default() })
    };
    let restore = ClusterRestore {
        pools: pools.collect::<Result<_, Status>>()?,
        tags: request.tags.iter().map(|tag| name("tag", "tags", tag)).collect::<Result<_, _>>()?,
        start: request.start || request.instant,
        instant: request.instant,
        rehearsal: request.rehearsal.as_ref().map(rehearsal).transpose().map_err(refuse)?,
        ..ClusterRestore::default()
    };
    for pool in restore.pools.values() {
        if !world.pool_names().contains(&world.meant_pool(pool)) {
            return Err(refuse(Rejection::not_found(format!("pool/{pool}"))));
        }
    }
    // An older leader would ignore them.
    let has_choices = !request.cluster.is_empty() || !request.at.is_empty() || !restore.tags.is_empty();
    if has_choices || restore.instant || restore.rehearsal.is_some() {
        feature::refuse_below(world, feature::RESTORE_CHOICES, "cluster", "this kind of restore")
            .map_err(refuse)?;
    }
    Ok(restore)
}

/// The repository at this location. Without a location: the one with this name.
fn known(world: &World, name: &Name, spec: &v1::RepositorySpec) -> Result<Option<Arc<Repository>>, Status> {
    if spec.location.is_empty() {
        return world.get::<Repository>(name).cloned().map(Some).map_err(refuse);
    }
    let location = repositories::parse_spec(name, Some(spec))?.location;
    Ok(world.repositories.values().find(|repository| repository.spec.location == location).cloned())
}

/// A cluster may restore from several repositories in its life.
fn free_name(world: &World, wanted: &Name) -> Name {
    let numbered = (2..=REPOSITORIES_MAX).filter_map(|number| format!("{wanted}-{number}").parse().ok());
    let mut names = [wanted.clone()].into_iter().chain(numbered);
    names.find(|name| !world.repositories.contains_key(name)).unwrap_or_else(|| wanted.clone())
}

/// Opens the repository that `creation` would add, without storing it.
async fn open_new(shared: &Shared, creation: &Command) -> Result<Repository, Status> {
    let unexpected = || status::internal("a repository is added by another command");
    let Command::Backup(creation) = creation else { return Err(unexpected()) };
    let BackupCommand::CreateRepository { name, spec, secrets, .. } = &**creation else {
        return Err(unexpected());
    };
    let now = shared.wall_now();
    let mut repository = Repository {
        meta: Meta { name: name.clone(), uid: Uid::from_random(0), revision: 0, created: now, updated: now },
        spec: spec.clone(),
        secrets: secrets.clone(),
        status: RepositoryStatus::default(),
    };
    let opened = job::run(shared, &repository, JobWork::Open(JobMark {}), None).await?.result;
    let with_master_key =
        RepositorySecrets { master_key: opened.master_key, ..secrets::open(shared, &repository)? };
    repository.secrets = secrets::seal(shared, name, &with_master_key)?;
    repository.status.id = opened.id;
    Ok(repository)
}

pub(super) async fn plan(
    shared: &Shared,
    request: &RestoreFromRepositoryRequest,
) -> Result<Recovery, Status> {
    let world = fresh(shared).await?;
    let mut restore = parse(&world, request)?;
    let named = name("repository", "repository", &request.repository)?;
    let spec = v1::RepositorySpec { read_only: true, ..request.spec.clone().unwrap_or_default() };
    let known = known(&world, &named, &spec)?;
    restore.rehearsal.iter_mut().for_each(|rehearsal| rehearsal.owns_repository = known.is_none());
    let command = |restore: &ClusterRestore| {
        let work = Work::RestoreCluster(Box::new(restore.clone()));
        match &known {
            Some(known) => Ok(BackupCommand::Begin { repository: known.meta.name.clone(), work }.into()),
            None => repositories::create(
                shared,
                free_name(&world, &named),
                Some(&spec),
                &request.key,
                request.credentials.clone(),
                work,
            ),
        }
    };
    let draft = command(&restore)?;
    shared.core.check(&world, &draft, ACTOR).map_err(refuse)?;
    let repository = match &known {
        Some(known) => known.clone(),
        None => Arc::new(open_new(shared, &draft).await?),
    };
    let all = catalog::list_for_restore(shared, &repository).await?;
    let archive = RepositoryArchive::new(shared, &repository);
    let history = History { all: &all, archive: &archive };
    let here = Here::of(shared, &world);
    let wanted = state::Wanted { cluster: &request.cluster, at: &request.at, state: &request.state };
    let saved = state::choose(here, history, &repository, wanted).await?;
    restore.state.clone_from(&saved.backup.id);
    restore.until = saved.until;
    let planner = Planner {
        saved: &saved,
        history,
        tags: &restore.tags,
        unreadable: &Default::default(),
        now: here.now,
    };
    let contents = planner.contents().await?;
    contents.refuse_empty(&saved, &all, &restore.tags, choice::is_id(&request.at))?;
    let preview = preview::of(shared, here, &repository, &saved, &contents, &restore);
    Ok(Recovery { command: command(&restore)?, preview })
}
