//! Completes changes of voters that an earlier leader did not complete. Raft replaces a voter in two
//! steps: first the old and the new voters decide together, then the new voters alone. If the leader dies
//! between the steps, the first state remains. In that state the death of one member can stop the cluster,
//! and Raft does not end it automatically.

use std::collections::BTreeSet;
use std::sync::Arc;

use openraft::ServerState;
use openraft::rt::WatchReceiver;
use tokio::sync::watch;

use crate::members::{Change, make};
use crate::status::Role;
use crate::store::Inner;

/// While this member leads, it takes the second step of each change that is no longer in progress.
pub(crate) async fn finish(inner: Arc<Inner>, mut closing: watch::Receiver<bool>) {
    let mut status = inner.status.subscribe();
    let pause = inner.options.timing.heartbeat;
    loop {
        tokio::select! {
            found = status.wait_for(|now| now.joint && now.role == Role::Leader) => if found.is_err() { return },
            _ = closing.wait_for(|closing| *closing) => return,
        }
        // If the lock is held, a change is in progress.
        if let Ok(one) = inner.members.clone().try_lock_owned() {
            second_step(&inner).await;
            drop(one);
        }
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            _ = closing.wait_for(|closing| *closing) => return,
        }
    }
}

async fn second_step(inner: &Inner) {
    let metrics = inner.raft.metrics().borrow_watched().clone();
    let found = &metrics.membership_config;
    let is_joint = found.membership().get_joint_config().len() > 1;
    if metrics.state != ServerState::Leader || !is_joint || *found != metrics.committed_membership_config {
        return;
    }
    // It is not recorded whether the replaced voters should remain as learners. They remain, because a
    // learner can still be removed, while a removed member can't come back.
    let nobody_more = Change::AddVoterIds(BTreeSet::new());
    match make(inner, *found.log_id(), nobody_more, true).await {
        Ok(()) => {
            tracing::warn!(members = %found, "finished a change of voters that an earlier leader had started")
        }
        Err(error) => tracing::info!(%error, "a change of voters is not finished yet"),
    }
}
