//! A coordinator's calls to the hosts' packages, over the simulated network.

use std::fmt;
use std::time::Duration;

use async_trait::async_trait;
use pvc_coordinator::core::packages::{Packages, PackagesError, Question};
use pvc_model::Name;
use pvc_model::upgrade::{HostPackages, PackageOrder};
use tokio_util::sync::CancellationToken;

use crate::simulated::cluster::context::SimContext;
use crate::simulated::cluster::systems;
use crate::simulated::net::Place;

const CALL_TIMEOUT: Duration = Duration::from_secs(3);

pub struct SimPackages {
    pub sim: SimContext,
    pub here: Place,
    pub gone: CancellationToken,
}

impl SimPackages {
    async fn call<T>(&self, node: &Name, serve: impl FnOnce(Place) -> T) -> Result<T, PackagesError> {
        let silent = || PackagesError::Silent(format!("{node} does not answer"));
        let there = Place::of_node(node).filter(|_| !self.gone.is_cancelled()).ok_or_else(silent)?;
        let carry = |from: Place, to: Place| async move {
            if from != to && !self.sim.net.carry(from, to).await {
                std::future::pending::<()>().await;
            }
        };
        let call = async {
            carry(self.here, there).await;
            let answer = self.sim.services.daemon(there).map(|_| serve(there));
            carry(there, self.here).await;
            answer
        };
        tokio::time::timeout(CALL_TIMEOUT, call).await.ok().flatten().ok_or_else(silent)
    }
}

impl fmt::Debug for SimPackages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the packages from {}", self.here)
    }
}

#[async_trait]
impl Packages for SimPackages {
    async fn look(&self, node: &Name, _: &str, question: &Question) -> Result<HostPackages, PackagesError> {
        self.call(node, |place| systems::packages(&self.sim, place, question.refresh)).await
    }

    async fn order(&self, node: &Name, _: &str, order: &PackageOrder) -> Result<(), PackagesError> {
        self.call(node, |place| systems::accept_order(&self.sim, place, order)).await?
    }
}
