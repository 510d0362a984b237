//! Checks that each pool answers on this host, and is the one that the cluster knows.

use std::collections::BTreeMap;
use std::sync::Arc;

use pvc_model::storage::PoolState;
use pvc_model::{Name, Uid};

use crate::storage::pools::Pools;
use crate::storage::{Proof, StorageDriver};

pub struct PoolCheck {
    pub state: PoolState,
    /// An error that comes at once, such as a wrong key, says nothing about running guests.
    pub timed_out: bool,
    pub is_read_only: bool,
}

/// No storage driver waits for less than this.
const SHORTEST_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(8);

/// The state of the pools on this host. `known`: volumes of the cluster that each pool must hold.
pub async fn look(pools: &Pools, known: BTreeMap<Name, Vec<Uid>>) -> BTreeMap<Name, PoolCheck> {
    let look = |(name, pool): (&Name, &Arc<dyn StorageDriver>)| {
        let name = name.clone();
        let pool = pool.clone();
        let proof = Proof::Holds(known.get(&name).cloned().unwrap_or_default());
        async move {
            let began = tokio::time::Instant::now();
            let state = match pool.identify(&proof).await {
                Ok(identity) => PoolState { identity, problem: String::new() },
                Err(error) => {
                    let problem = error.pool_problem().map_or_else(|| error.to_string(), str::to_owned);
                    PoolState { identity: String::new(), problem }
                }
            };
            let timed_out = !state.problem.is_empty() && began.elapsed() >= SHORTEST_TIMEOUT;
            let is_read_only = state.problem.is_empty() && pool.is_read_only().await;
            (name, PoolCheck { state, timed_out, is_read_only })
        }
    };
    futures::future::join_all(pools.iter().map(look)).await.into_iter().collect()
}
