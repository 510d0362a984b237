//! Both ends of the calls by which a coordinator reads a BMC for the leader. The password travels encrypted, as it is stored.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use pvc_model::{Node, Rejection};
use pvc_proto::convert::{FieldPath, bmc};
use pvc_proto::internal::v1::peer_service_client::PeerServiceClient;
use pvc_proto::internal::v1::{PeerBmcAccess, PeerBmcFailure, PeerBmcInspection, PeerBmcKey};
use tokio::time::timeout;
use tonic::transport::Channel;

use crate::core::power::{BmcAccess, BmcRelay, Inspection, Power, PowerError, PowerState};
use crate::services::hosts::Hosts;

/// For the way to the other coordinator and back.
const CALL_MARGIN: Duration = Duration::from_secs(10);

pub struct PeerBmcRelay(pub Arc<dyn Hosts>);

impl fmt::Debug for PeerBmcRelay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PeerBmcRelay")
    }
}

impl PeerBmcRelay {
    fn client(&self, node: &Node) -> Option<PeerServiceClient<Channel>> {
        self.0.channel(&node.meta.name, &node.status.address).ok().map(PeerServiceClient::new)
    }
}

#[async_trait]
impl BmcRelay for PeerBmcRelay {
    async fn inspect(&self, by: &Node, access: &BmcAccess) -> Option<Result<Inspection, PowerError>> {
        let mut client = self.client(by)?;
        let call = client.inspect_bmc(request(access));
        let answer = timeout(access.read_limit() + CALL_MARGIN, call).await.ok()?.ok()?.into_inner();
        let inspection = Inspection {
            identity: answer.identity,
            system: answer.system,
            power: if answer.reads_on { PowerState::On } else { PowerState::Off },
            problems: answer.has_health.then_some(answer.problems),
        };
        Some(answer.failure.map_or(Ok(inspection), |failure| Err(error(by, &failure))))
    }

    async fn tls_key(&self, by: &Node, access: &BmcAccess) -> Option<Result<String, PowerError>> {
        let mut client = self.client(by)?;
        let call = client.read_bmc_key(request(access));
        let answer = timeout(access.read_limit() + CALL_MARGIN, call).await.ok()?.ok()?.into_inner();
        Some(answer.failure.map_or(Ok(answer.tls_key), |failure| Err(error(by, &failure))))
    }
}

fn request(access: &BmcAccess) -> PeerBmcAccess {
    PeerBmcAccess { node: access.node.to_string(), bmc: Some((&access.bmc).into()) }
}

fn error(by: &Node, failure: &PeerBmcFailure) -> PowerError {
    PowerError::relayed(&by.meta.name, &failure.rule, &failure.detail)
}

pub(crate) async fn inspect_for_leader(
    power: &dyn Power,
    request: PeerBmcAccess,
) -> Result<PeerBmcInspection, Rejection> {
    Ok(match power.inspect(&access(request)?).await {
        Ok(found) => PeerBmcInspection {
            failure: None,
            identity: found.identity,
            system: found.system,
            reads_on: found.power == PowerState::On,
            has_health: found.problems.is_some(),
            problems: found.problems.unwrap_or_default(),
        },
        Err(error) => PeerBmcInspection { failure: Some(failure(&error)), ..Default::default() },
    })
}

pub(crate) async fn tls_key_for_leader(
    power: &dyn Power,
    request: PeerBmcAccess,
) -> Result<PeerBmcKey, Rejection> {
    Ok(match power.tls_key(&access(request)?.bmc).await {
        Ok(tls_key) => PeerBmcKey { failure: None, tls_key },
        Err(error) => PeerBmcKey { failure: Some(failure(&error)), ..Default::default() },
    })
}

fn access(request: PeerBmcAccess) -> Result<BmcAccess, Rejection> {
    let at = FieldPath::new("request");
    Ok(BmcAccess {
        node: at.field("node").name(&request.node)?,
        bmc: bmc(&at.field("bmc"), &request.bmc.unwrap_or_default())?,
    })
}

fn failure(error: &PowerError) -> PeerBmcFailure {
    PeerBmcFailure { rule: error.rule().to_owned(), detail: error.to_string() }
}
