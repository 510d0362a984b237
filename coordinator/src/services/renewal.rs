//! Keeps the task of an export or an import alive while this coordinator relays its data.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pvc_model::command::RENEWAL_SECONDS;
use pvc_model::{Command, Name};
use pvc_proto::internal::v1::RenewTransferRequest;
use pvc_proto::internal::v1::agent_service_client::AgentServiceClient;
use tonic::Status;

use super::hosts::in_time;
use super::shared::Shared;
use crate::core::controllers::ACTOR;
use crate::status;

const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The tasks that are being renewed.
#[derive(Clone, Default)]
pub struct Renewals(Arc<Mutex<BTreeSet<Name>>>);

impl Shared {
    /// Call this for each chunk of data. It never waits.
    pub(super) fn renew_transfer(&self, name: &Name) {
        let world = self.core.world();
        let task = world.tasks.get(name).filter(|task| !task.is_over() && !task.kind.files().is_empty());
        let is_due = task
            .is_some_and(|task| self.wall_now().millis_since(task.meta.updated) >= RENEWAL_SECONDS * 1000);
        if !is_due || !self.renewals.0.lock().insert(name.clone()) {
            return;
        }
        let (shared, name) = (self.clone(), name.clone());
        tokio::spawn(async move {
            if let Err(status) = shared.renew(&name).await {
                tracing::debug!(task = %name, %status, "a transfer was not renewed");
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
            shared.renewals.0.lock().remove(&name);
        });
    }

    async fn renew(&self, task: &Name) -> Result<(), Status> {
        match self.leader().filter(|(leader, _)| *leader != self.node) {
            Some((leader, address)) => {
                let mut agents = AgentServiceClient::new(self.hosts.channel(&leader, &address)?);
                in_time(&leader, agents.renew_transfer(RenewTransferRequest { task: task.to_string() }))
                    .await
                    .map(drop)
            }
            None => {
                let renewed =
                    self.core.submit(Command::RenewTransfer { task: task.clone() }, ACTOR, None).await;
                renewed.map(drop).map_err(|error| status::submit(&error, None))
            }
        }
    }
}
