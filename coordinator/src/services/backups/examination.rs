//! Finds the backups that need a pack which is known to be damaged. A restore marks only its own backup, and a verification can't
//! see those that are still being written.

use std::collections::BTreeSet;
use std::time::Duration;

use pvc_model::backup::Repository;
use pvc_model::command::RestoreStep;
use pvc_model::{Name, Timestamp, World};
use pvc_proto::internal::v1::VerifyJob;
use pvc_proto::internal::v1::job::Work;
use tokio::time::sleep;
use tonic::Status;

use super::job;
use super::restore::report;
use crate::services::shared::Shared;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(300);
/// No pack is in this part, so the job reads only the trees, and the packs that are known to be damaged.
const TREES_ONLY: VerifyJob = VerifyJob { part: 1, parts: 1, repair: false, asks_first: false };

/// The last backups that began before this time. Later ones know of the damage.
fn begun_before(world: &World, repository: &Name, time: Timestamp) -> BTreeSet<String> {
    world
        .last_backups(repository)
        .filter(|last| last.good.time <= time)
        .map(|last| last.good.id.clone())
        .collect()
}

/// Runs until it is dropped.
pub(super) async fn keep_examining(shared: &Shared, name: &Name) {
    let mut packs = BTreeSet::new();
    let mut known_since = shared.wall_now();
    let mut examined = None;
    loop {
        sleep(POLL_INTERVAL).await;
        let world = shared.core.world();
        let Some(repository) = world.repositories.get(name) else { continue };
        let current: BTreeSet<String> = repository.status.damage.packs().map(str::to_owned).collect();
        if !current.is_subset(&packs) {
            known_since = shared.wall_now();
            examined = None;
        }
        packs = current;
        if packs.is_empty() {
            continue;
        }
        let doubtful = begun_before(&world, name, known_since);
        if examined.as_ref().is_some_and(|examined| doubtful.is_subset(examined)) {
            continue;
        }
        match examine(shared, repository).await {
            Ok(()) => examined = Some(doubtful),
            Err(status) => {
                tracing::warn!(repository = %name, error = status.message(), "its damaged backups are not all known");
                sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

async fn examine(shared: &Shared, repository: &Repository) -> Result<(), Status> {
    let name = &repository.meta.name;
    let before = &repository.status.damage;
    let found = job::run(shared, repository, Work::Verify(TREES_ONLY), None).await?.result;
    for backup in found.damaged_backups.into_iter().filter(|backup| !before.has(&backup.id)) {
        let world = shared.core.world();
        let now = world.repositories.get(name).map(|repository| &repository.status.damage);
        // A repair has ended meanwhile, and knows better.
        if now.is_none_or(|now| before.files.iter().any(|file| !now.files.contains(file))) {
            break;
        }
        let step = RestoreStep::NoteDamage {
            repository: name.clone(),
            backup: backup.id,
            subject: backup.subject,
            file: None,
        };
        report(shared, step).await?;
    }
    Ok(())
}
