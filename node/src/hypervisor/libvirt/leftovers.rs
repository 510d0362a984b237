//! Ends what snapshots have left in guests: a standstill, a copy, frozen file systems. Each guest is tried by itself, until it works.
//!
//! What must never happen here: ending a standstill or a copy that this daemon still needs.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use pvc_model::Uid;
use tokio::sync::{OnceCell, RwLock};
use tokio::task::JoinHandle;

use super::connection::Connection;
use super::events::Notices;
use super::threads::{Terms, Threads};
use super::{Libvirt, backup, find, view};
use crate::hypervisor::HypervisorError;

const RETRY_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Leftovers {
    /// A guest agent can block a thaw for ever, which must not take the threads of other calls.
    threads: Threads,
    /// The guests that are still to be released. A guest leaves this set before a new snapshot takes its lock.
    pub unreleased: Mutex<HashSet<Uid>>,
    /// Set when those of an earlier daemon are known.
    inherited: OnceCell<()>,
    round: Mutex<Option<JoinHandle<()>>>,
}

impl Leftovers {
    pub fn new(uri: String) -> Self {
        Leftovers {
            threads: Threads::new(uri, Arc::new(Notices::new())),
            unreleased: Mutex::default(),
            inherited: OnceCell::new(),
            round: Mutex::default(),
        }
    }
}

impl Libvirt {
    /// No snapshot may begin before this has succeeded once. It waits for no guest: a silent guest agent would delay the first
    /// heartbeat of a new daemon until its host is fenced.
    pub(super) async fn clear_leftovers(&self) -> Result<(), HypervisorError> {
        self.leftovers.inherited.get_or_try_init(|| self.inherit()).await?;
        let mut running = self.leftovers.round.lock();
        if running.as_ref().is_none_or(JoinHandle::is_finished) {
            let round = self.round();
            *running = Some(tokio::spawn(async move {
                round.run().await;
                tokio::time::sleep(RETRY_INTERVAL).await;
            }));
        }
        Ok(())
    }

    async fn inherit(&self) -> Result<(), HypervisorError> {
        let views = self.views.clone();
        let look = move |c: &Arc<Connection>| {
            let found = view::all(c)?;
            views.lock().extend(found);
            backup::copied_guests(c)
        };
        let guests = self.ask("look for old copies", look).await?;
        self.leftovers.unreleased.lock().extend(guests);
        Ok(())
    }

    fn round(&self) -> Round {
        let guests = self.leftovers.unreleased.lock().clone();
        Round {
            leftovers: self.leftovers.clone(),
            queries: self.threads.clone(),
            terms: self.terms(self.config.long_deadline, true),
            locks: guests.into_iter().map(|uid| (uid, self.lock_of(uid))).collect(),
        }
    }
}

/// One attempt for each guest.
struct Round {
    leftovers: Arc<Leftovers>,
    queries: Arc<Threads>,
    terms: Terms,
    /// Of the guests to release.
    locks: HashMap<Uid, Arc<RwLock<()>>>,
}

impl Round {
    async fn run(self) {
        let mut releases = Vec::new();
        for (uid, lock) in &self.locks {
            releases.push(self.release(*uid, lock.clone()));
        }
        join_all(releases).await;
        let terms = Terms { changes: false, suspects: false, ..self.terms };
        let frozen = self.queries.run("look for frozen guests", terms, |c| backup::frozen_guests(c)).await;
        let mut thaws = Vec::new();
        for uid in frozen.unwrap_or_default() {
            thaws.push(self.thaw(uid));
        }
        join_all(thaws).await;
    }

    async fn release(&self, uid: Uid, lock: Arc<RwLock<()>>) {
        let Ok(alone) = lock.try_write_owned() else { return };
        if !self.leftovers.unreleased.lock().contains(&uid) {
            return;
        }
        let release = move |c: &Arc<Connection>| {
            let _alone = alone;
            backup::release(&find(c, uid)?)
        };
        match self.leftovers.threads.run("release the guest", self.terms, release).await {
            Ok(()) | Err(HypervisorError::NoSuchGuest { .. }) => {
                self.leftovers.unreleased.lock().remove(&uid);
            }
            Err(error) => tracing::warn!(%uid, %error, "a guest is released from its snapshot later"),
        }
    }

    async fn thaw(&self, uid: Uid) {
        let thaw = move |c: &Arc<Connection>| backup::thaw(&find(c, uid)?);
        if let Err(error) = self.leftovers.threads.run("thaw the guest", self.terms, thaw).await {
            tracing::warn!(%uid, %error, "a guest is thawed later");
        }
    }
}

#[cfg(test)]
mod tests {
    use virt::connect::Connect;
    use virt::domain::Domain;
    use virt::sys;

    use super::super::LibvirtConfig;
    use super::*;
    use crate::hypervisor::Hypervisor as _;

    #[tokio::test]
    async fn a_thaw_that_has_failed_is_made_up_for() {
        const URI: &str = "test:///default";
        const FREEZE: &str = "urn:parallelvirtualcluster:freeze:1";
        const ELEMENT: i32 = sys::VIR_DOMAIN_METADATA_ELEMENT as i32;
        const LIVE: u32 = sys::VIR_DOMAIN_AFFECT_LIVE;
        let connection = Connect::open(Some(URI)).expect("connected");
        let domain = Domain::lookup_by_name(&connection, "test").expect("the driver has it");
        let overdue = Some(r#"<freeze overdue="yes"/>"#);
        domain.set_metadata(ELEMENT, overdue, Some("pvcfreeze"), Some(FREEZE), LIVE).expect("marked");

        let libvirt = Libvirt::new(LibvirtConfig { uri: URI.to_owned(), ..LibvirtConfig::default() });
        libvirt.guests().await.expect("listed");
        let began = tokio::time::Instant::now();
        while domain.get_metadata(ELEMENT, Some(FREEZE), LIVE).is_ok() {
            assert!(began.elapsed() < Duration::from_secs(20), "it is not thawed");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}
