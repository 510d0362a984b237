//! Lets concurrent calls share one piece of work, such as opening a connection. Work that each call does for itself
//! grows with the number of waiting calls, and so overloads a cluster that is slow already.

use std::collections::HashMap;
use std::hash::Hash;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared, WeakShared};
use parking_lot::Mutex;

/// The work in progress, by key. It is cancelled when no call waits for it any more.
#[derive(Debug)]
pub(crate) struct SingleFlight<K, T>(Mutex<HashMap<K, WeakShared<BoxFuture<'static, T>>>>);

impl<K: Eq + Hash, T: Clone> SingleFlight<K, T> {
    pub fn new() -> Self {
        SingleFlight(Mutex::default())
    }

    /// Joins the work that is in progress for `key`. If there is none, starts `work`.
    pub fn join(
        &self,
        key: K,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Shared<BoxFuture<'static, T>> {
        let mut all = self.0.lock();
        // A call that nobody polls can keep finished work alive. Its result is stale.
        all.retain(|_, work| work.upgrade().is_some_and(|work| work.peek().is_none()));
        all.get(&key).and_then(WeakShared::upgrade).unwrap_or_else(|| {
            let new = work.boxed().shared();
            all.extend(new.downgrade().map(|new| (key, new)));
            new
        })
    }

    /// Later calls start new work.
    pub fn clear(&self) {
        self.0.lock().clear();
    }
}
