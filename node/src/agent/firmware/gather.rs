//! A VM's firmware state belongs in the pool of its first disk. After that disk was replaced, it is still in another pool.

use pvc_model::Uid;

use crate::storage::{StatePart, StorageDriver, StorageError};

/// Moves the state from the `others` into `pool`. An interrupted move is continued. All pools are tried, and the first error is returned.
pub async fn gather<'a>(
    vm: Uid,
    may_have_tpm: bool,
    pool: &dyn StorageDriver,
    others: impl IntoIterator<Item = &'a dyn StorageDriver>,
) -> Result<(), StorageError> {
    let here = pool.states(vm).await?;
    // The TPM's state is moved last.
    if here.iter().any(|part| !may_have_tpm || *part != StatePart::Variables) {
        return Ok(());
    }
    let mut outcome = Ok(());
    for other in others {
        let moved = async {
            let there = other.states(vm).await?;
            for part in there.iter().filter(|part| !here.contains(part)) {
                if let Some(state) = other.state(vm, *part).await? {
                    pool.keep_state(vm, *part, state).await?;
                }
            }
            if there.is_empty() {
                return Ok(());
            }
            let directory = other.directory_id().await?;
            if directory.is_some() && directory == pool.directory_id().await? {
                return Ok(());
            }
            other.delete_state(vm).await
        };
        let result = moved.await;
        if result.is_err() && !other.is_new().await {
            outcome = outcome.and(result);
        }
    }
    outcome
}
