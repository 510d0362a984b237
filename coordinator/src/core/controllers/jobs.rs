//! Work of a controller that takes longer than a pass. It ends with the controller, and so with the leader's term.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;

use super::Outcome;

/// How often a controller with jobs looks whether one is blocked.
const INTERVAL: Duration = Duration::from_secs(5);

/// One job for each key.
pub(crate) struct Jobs<K>(BTreeMap<K, Job>);

struct Job {
    _task: AbortOnDropHandle<()>,
    blocker: Blocker,
}

/// A job says here why it does not get on. Its controller is then blocked.
#[derive(Clone, Default)]
pub(crate) struct Blocker(Arc<Mutex<Option<String>>>);

impl Blocker {
    /// A success ends the block.
    pub fn note<T>(&self, result: &Result<T, impl Display>) {
        *self.0.lock() = result.as_ref().err().map(ToString::to_string);
    }

    /// What has failed is no longer needed.
    pub fn clear(&self) {
        *self.0.lock() = None;
    }
}

impl<K> Default for Jobs<K> {
    fn default() -> Self {
        Jobs(BTreeMap::new())
    }
}

impl<K: Ord> Jobs<K> {
    /// Starts the job of each new key, and aborts those of all others. A job that has ended is not started again.
    pub fn keep<F: Future<Output = ()> + Send + 'static>(
        &mut self,
        wanted: impl IntoIterator<Item = K>,
        work: impl Fn(&K, Blocker) -> F,
    ) -> Outcome {
        let wanted: BTreeSet<K> = wanted.into_iter().collect();
        self.0.retain(|key, _| wanted.contains(key));
        for key in wanted {
            self.0.entry(key).or_insert_with_key(|key| {
                let blocker = Blocker::default();
                Job { _task: AbortOnDropHandle::new(tokio::spawn(work(key, blocker.clone()))), blocker }
            });
        }
        self.0
            .values()
            .find_map(|job| job.blocker.0.lock().clone())
            .map_or(Outcome::Settled, Outcome::Blocked)
    }

    pub fn timer(&self) -> Option<Duration> {
        (!self.0.is_empty()).then_some(INTERVAL)
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn a_job_runs_once_while_it_is_wanted_and_can_block_its_controller() {
        let (sender, mut started) = mpsc::unbounded_channel();
        let work = move |key: &u8, blocker: Blocker| {
            let sender = sender.clone();
            let key = *key;
            async move {
                blocker.note(&if key == 2 { Err("refused") } else { Ok(()) });
                sender.send(key).unwrap();
                std::future::pending::<()>().await;
                drop(sender);
            }
        };
        let mut jobs = Jobs::default();
        assert_eq!(jobs.keep([1, 2], &work), Outcome::Settled);
        assert_eq!([started.recv().await, started.recv().await], [Some(1), Some(2)]);
        assert_eq!(jobs.keep([1, 2], &work), Outcome::Blocked("refused".into()));
        assert_eq!(jobs.keep([1], &work), Outcome::Settled);
        drop(work);
        drop(jobs);
        assert_eq!(started.recv().await, None, "no job has started twice, and none outlives its controller");
    }
}
