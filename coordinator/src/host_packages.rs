//! Asks the hosts' daemons about their packages, and gives them orders.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use pvc_model::Name;
use pvc_model::upgrade::{HostPackages, LOOK_TIMEOUT, PackageOrder};
use pvc_proto::convert::{host_packages, wire_package_order};
use pvc_proto::internal::v1::HostPackagesRequest;
use tokio::time::timeout;
use tonic::{Code, Status};

use crate::core::packages::{Packages, PackagesError, Question};
use crate::services::hosts::Hosts;

const PATIENCE: Duration = Duration::from_secs(10);

/// The packages of all hosts, through their daemons.
pub struct DaemonPackages(pub Arc<dyn Hosts>);

impl fmt::Debug for DaemonPackages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DaemonPackages")
    }
}

fn failed(status: &Status) -> PackagesError {
    match status.code() {
        Code::Unimplemented => {
            PackagesError::Refused("its pvcd is too old for this: upgrade it by hand".to_owned())
        }
        Code::FailedPrecondition | Code::InvalidArgument => {
            PackagesError::Refused(status.message().to_owned())
        }
        _ => PackagesError::Silent(format!("it does not answer: {}", status.message())),
    }
}

fn late(patience: Duration) -> PackagesError {
    PackagesError::Silent(format!("it has not answered for {} s", patience.as_secs()))
}

#[async_trait]
impl Packages for DaemonPackages {
    async fn look(
        &self,
        node: &Name,
        address: &str,
        question: &Question,
    ) -> Result<HostPackages, PackagesError> {
        let mut host = self.0.host(node, address).await.map_err(|status| failed(&status))?;
        let patience = if question.refresh { LOOK_TIMEOUT + PATIENCE } else { PATIENCE };
        let request = HostPackagesRequest {
            refresh: question.refresh,
            rejected_version: question.rejected_version.clone().unwrap_or_default(),
        };
        match timeout(patience, host.look_at_packages(request)).await {
            Ok(Ok(answer)) => Ok(host_packages(answer.get_ref())),
            Ok(Err(status)) => Err(failed(&status)),
            Err(_) => Err(late(patience)),
        }
    }

    async fn order(&self, node: &Name, address: &str, order: &PackageOrder) -> Result<(), PackagesError> {
        let mut host = self.0.host(node, address).await.map_err(|status| failed(&status))?;
        match timeout(PATIENCE, host.order_packages(wire_package_order(order))).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(status)) => Err(failed(&status)),
            Err(_) => Err(late(PATIENCE)),
        }
    }
}
