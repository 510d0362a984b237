//! Watches, tunes and cancels a migration that is under way, also one that an earlier daemon has begun.

use std::sync::Arc;
use std::time::Duration;

use pvc_model::Uid;
use virt::error::ErrorNumber;

use super::connection::Connection;
use super::jobs::{self, Job};
use super::threads::{CallError, Terms};
use super::{Libvirt, find, listing, migration_sockets};
use crate::hypervisor::{HypervisorError, MigrationProgress};

/// A migration that is still there after this many checks hangs in its cancellation.
const CANCEL_LOOKS: usize = 10;
const CANCEL_LOOK_EVERY: Duration = Duration::from_millis(200);

impl Libvirt {
    pub(super) async fn read_migration_progress(
        &self,
        uid: Uid,
    ) -> Result<Option<MigrationProgress>, HypervisorError> {
        const REQUEST: &str = "read the migration's progress";
        self.await_monitor(REQUEST, uid, self.config.deadline).await?;
        let tell = move |c: &Arc<Connection>| match listing::jobs(c, &[uid])?.first() {
            Some((_, Job::Outgoing(figures))) => Ok(Some((*figures).into())),
            Some((_, Job::None)) => {
                let domain = find(c, uid)?;
                if jobs::has_failed(&domain) {
                    jobs::close_if_cancelling(&domain)?;
                }
                Ok(None)
            }
            Some((_, Job::Incoming)) | None => Ok(None),
        };
        let terms = Terms { suspects: false, ..self.terms(self.config.deadline, false) };
        self.threads.run(REQUEST, terms, tell).await
    }

    pub(super) async fn set_max_downtime(&self, uid: Uid, milliseconds: u32) -> Result<(), HypervisorError> {
        let set = move |c: &Arc<Connection>| {
            Ok(find(c, uid)?.migrate_set_max_downtime(milliseconds.into(), 0).map(drop)?)
        };
        let terms = Terms { suspects: false, ..self.terms(self.config.deadline, false) };
        self.threads.run("set the migration's pause", terms, set).await
    }

    pub(super) async fn abort_migration(&self, uid: Uid) -> Result<(), HypervisorError> {
        let ended = self.request_abort(uid).await;
        if matches!(ended, Ok(true)) {
            return Ok(());
        }
        // QEMU waits for the requests that a hung disk on the target has accepted. This needs no answer of its monitor, which
        // may wait too.
        let name = match self.ask("find the guest", move |c| Ok(find(c, uid)?.get_name()?)).await {
            Err(HypervisorError::NoSuchGuest { .. }) => return Ok(()),
            name => name?,
        };
        if let Err(error) = migration_sockets::shut_down(&name) {
            tracing::warn!(vm = name, %error, "could not close the connections of a cancelled migration");
        }
        ended.map(drop)
    }

    /// Returns whether the migration has ended.
    async fn request_abort(&self, uid: Uid) -> Result<bool, HypervisorError> {
        const REQUEST: &str = "cancel the migration";
        self.await_monitor(REQUEST, uid, self.config.deadline).await?;
        // libvirt may miss the end of a cancelled disk copy, and then shows no job. Another abort wakes it.
        let is_leaving = self.notices.is_leaving(uid);
        let abort = move |c: &Arc<Connection>| {
            let domain = match find(c, uid) {
                Err(CallError::Said(HypervisorError::NoSuchGuest { .. })) => return Ok(()),
                found => found?,
            };
            if !is_leaving && !matches!(jobs::query(&domain)?, Job::Outgoing(_)) {
                return Ok(());
            }
            match jobs::abort(&domain) {
                Ok(()) => Ok(()),
                // The migration has ended in the meantime.
                Err(e) if matches!(e.code(), ErrorNumber::OperationInvalid | ErrorNumber::NoDomain) => Ok(()),
                Err(e) => Err(e.into()),
            }
        };
        self.change(REQUEST, abort).await?;
        for _ in 0..CANCEL_LOOKS {
            if self.read_migration_progress(uid).await?.is_none() && !self.notices.is_leaving(uid) {
                return Ok(true);
            }
            tokio::time::sleep(CANCEL_LOOK_EVERY).await;
        }
        let close = move |c: &Arc<Connection>| Ok(jobs::close_if_cancelling(&find(c, uid)?)?);
        self.change("close the migration's connections", close).await.map(|()| false)
    }
}
