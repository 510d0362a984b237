//! The controllers that need more than the core: the hosts, the vault, or servers outside the cluster.

use tokio::runtime::Handle;

use super::backups::{BackupJobs, BackupSchedule};
use super::ca_expiry::CaExpiry;
use super::cluster_test::ClusterTestRuns;
use super::layout::NetworkChanges;
use super::notifiers::Notifications;
use super::roll::CaRotation;
use super::shared::Shared;
use super::storage::osd_replace::OsdReplacements;
use crate::core::controllers::{drive, in_each_term};

/// Runs them while this coordinator leads, until the server shuts down.
pub async fn run_controllers(shared: Shared) {
    let core = &shared.core;
    let start = || {
        let all = [
            drive(core, BackupJobs::new(shared.clone())),
            drive(core, BackupSchedule::new(shared.clone())),
            drive(core, CaExpiry(shared.clone())),
            drive(core, CaRotation(shared.clone())),
            drive(core, ClusterTestRuns::new(shared.clone())),
            drive(core, NetworkChanges::new(shared.clone())),
            drive(core, Notifications::new(shared.clone())),
            drive(core, OsdReplacements::new(shared.clone())),
        ];
        all.into_iter().map(|controller| (controller, Handle::current())).collect()
    };
    in_each_term(core, &shared.closing, start).await;
}
