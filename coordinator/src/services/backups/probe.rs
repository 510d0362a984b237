//! Lets every host open a repository now and then, and records why one can't.

use std::time::Duration;

use futures::{StreamExt as _, stream};
use pvc_model::Name;
use pvc_model::backup::Repository;
use pvc_model::command::BackupCommand;
use pvc_proto::internal::v1::JobMark;
use pvc_proto::internal::v1::job::Work as JobWork;
use tokio::time::{sleep, timeout};
use tonic::Code;

use super::driver::submit;
use super::job::{Job, detail};
use crate::services::shared::Shared;

const PROBE_EVERY: Duration = Duration::from_secs(300);
const PROBE_AGAIN: Duration = Duration::from_secs(20);
const PROBE_TIMEOUT: Duration = Duration::from_secs(90);
const PROBES_AT_ONCE: usize = 8;

/// Why hosts can't open the repository. Empty: all that answer can.
pub(super) async fn problem(shared: &Shared, repository: &Repository) -> String {
    let world = shared.core.world();
    let open = async |node: Name| {
        let job = async {
            Job::start(shared, &world, &node, repository, JobWork::Open(JobMark {}), None)
                .await?
                .collect()
                .await
        };
        match timeout(PROBE_TIMEOUT, job).await {
            Ok(opened) => {
                opened.err().filter(|status| status.code() != Code::Unavailable).map(|status| detail(&status))
            }
            Err(_) => Some(format!("{node}: it does not answer")),
        }
    };
    let each: Vec<_> =
        world.nodes.values().filter(|it| it.is_reachable()).map(|it| open(it.meta.name.clone())).collect();
    let problems: Vec<String> =
        stream::iter(each).buffered(PROBES_AT_ONCE).collect::<Vec<_>>().await.into_iter().flatten().collect();
    match problems.as_slice() {
        [] => String::new(),
        [only] => only.clone(),
        [first, more @ ..] => format!("{first} (and on {} more)", more.len()),
    }
}

pub(super) async fn keep_probing(shared: Shared, name: Name) {
    while let Some(repository) = shared.core.world().repositories.get(&name).cloned() {
        let problem = problem(&shared, &repository).await;
        let pause = if problem.is_empty() { PROBE_EVERY } else { PROBE_AGAIN };
        if problem != repository.status.problem {
            // The next probe tries again.
            drop(submit(&shared, BackupCommand::NoteProblem { name: name.clone(), problem }).await);
        }
        sleep(pause).await;
    }
}
