//! Looks after the volumes of instant restores and tests: their hosts serve the backup, and their data is copied.

use std::collections::BTreeSet;
use std::time::Duration;

use pvc_model::backup::Repository;
use pvc_model::command::BackupCommand;
use pvc_model::volume::Overlay;
use pvc_model::{Name, Uid, Volume, World};
use pvc_proto::internal::v1::job::Work;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::catalog;
use super::driver::submit;
use super::job::{Job, detail, is_damage};
use super::restore::note_damage;
use crate::core::controllers::ACTOR;
use crate::services::shared::{Shared, refuse};

const LOOK_EVERY: Duration = Duration::from_millis(250);
/// A server without clients ends after 30 s.
const SERVE_EVERY: Duration = Duration::from_secs(5);
const MERGE_PAUSE_MIN: Duration = Duration::from_secs(5);
const MERGE_PAUSE_MAX: Duration = Duration::from_secs(600);

fn find(world: &World, volume: Uid) -> Option<(&Volume, &Overlay)> {
    let volume = world.volumes_with_uid(volume).next()?;
    Some((volume, volume.status.overlay.as_deref()?))
}

/// Runs until it is dropped.
pub(super) async fn keep(shared: Shared, volume: Uid) {
    tokio::join!(keep_serving(&shared, volume), keep_merging(&shared, volume));
}

/// The node of its guest, and the one that merges it while that is off.
fn readers(world: &World, volume: &Volume) -> BTreeSet<Name> {
    let user = world
        .volume_user(&volume.meta.name)
        .and_then(|vm| world.vms.get(vm))
        .filter(|vm| !vm.is_proven_off());
    let copies = volume
        .status
        .task
        .iter()
        .flat_map(|task| world.volumes_of_task(task))
        .filter(|it| it.spec.clone_of.is_some());
    let nodes = user.and_then(|vm| Some(vm.placement.as_ref()?.node.clone())).into_iter();
    nodes.chain(copies.filter_map(|copy| copy.status.worker.clone())).collect()
}

async fn serve(shared: &Shared, world: &World, node: &Name, overlay: &Overlay) -> Result<(), Status> {
    let repository = world.get::<Repository>(&overlay.repository).map_err(refuse)?;
    let mut job =
        Job::start(shared, world, node, repository, Work::Serve(overlay.backup.clone()), None).await?;
    let served = job.collect().await.map(drop);
    if let Err(failure) = &served
        && is_damage(failure)
    {
        let all = catalog::list_for_restore(shared, repository).await?;
        note_damage(shared, repository, catalog::by_id(&all, &overlay.backup)?, failure).await?;
    }
    served
}

async fn keep_serving(shared: &Shared, uid: Uid) {
    loop {
        let (world, until) = (shared.core.world(), Instant::now() + SERVE_EVERY);
        let current =
            || find(&shared.core.world(), uid).map(|(volume, _)| readers(&shared.core.world(), volume));
        let nodes = current();
        let round = async {
            for (node, (volume, overlay)) in nodes.iter().flatten().zip(find(&world, uid).into_iter().cycle())
            {
                if let Err(status) = serve(shared, &world, node, overlay).await {
                    tracing::warn!(volume = %volume.meta.name, error = detail(&status), "its backup is not served");
                }
            }
            tokio::time::sleep_until(until).await;
        };
        // After a failover, the new node must not wait for the dead one.
        let changed = async {
            while current() == nodes {
                sleep(LOOK_EVERY).await;
            }
        };
        tokio::select! {
            () = round => {}
            () = changed => {}
        }
    }
}

/// The repository's problem may be that of another host, so it only makes the attempts rare.
fn may_merge(problem: &str, since_last_attempt: Option<Duration>) -> bool {
    problem.is_empty() || since_last_attempt.is_none_or(|waited| waited >= MERGE_PAUSE_MAX)
}

async fn keep_merging(shared: &Shared, uid: Uid) {
    let mut pause = MERGE_PAUSE_MIN;
    let mut last_attempt: Option<Instant> = None;
    loop {
        sleep(LOOK_EVERY).await;
        let world = shared.core.world();
        let waited = last_attempt.map(|ended| ended.elapsed());
        let is_due = |(_, overlay): &(_, &Overlay)| {
            let repository = world.repositories.get(&overlay.repository);
            repository.is_some_and(|repository| may_merge(&repository.status.problem, waited))
        };
        let Some((volume, _)) = find(&world, uid).filter(is_due) else { continue };
        let merge = BackupCommand::Merge { volume: volume.meta.name.clone() };
        if shared.core.check(&world, &merge.clone().into(), ACTOR).is_err()
            || submit(shared, merge).await.is_err()
        {
            continue;
        }
        while find(&shared.core.world(), uid).is_some_and(|(volume, _)| volume.status.task.is_some()) {
            sleep(LOOK_EVERY).await;
        }
        last_attempt = Some(Instant::now());
        sleep(pause).await;
        pause = MERGE_PAUSE_MAX.min(pause * 2);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_without_the_repository_does_not_stop_the_copies() {
        let problem = "hv3: it does not answer";
        assert!(may_merge(problem, None));
        assert!(!may_merge(problem, Some(MERGE_PAUSE_MIN)));
        assert!(may_merge(problem, Some(MERGE_PAUSE_MAX)));
        assert!(may_merge("", Some(MERGE_PAUSE_MIN)));
    }
}
