//! Compares the established BGP sessions with the plan.

use std::collections::BTreeMap;

use pvc_model::Name;
use pvc_model::network::host::HostPlan;
use tokio::time::timeout;

use super::ANSWER_TIMEOUT;
use crate::Site;
use crate::frr::state::established;

#[derive(Default)]
pub(super) struct Sessions {
    /// The coordinators with which there is no session.
    pub lost: Vec<Name>,
    pub upstream: BTreeMap<Name, bool>,
}

pub(super) async fn probe(site: &Site, plan: &HostPlan) -> Sessions {
    let routers = if plan.gateway_role.is_coordinator() { &plan.fabric.peers[..] } else { &[] };
    let needs_fabric = plan.networks.iter().any(|network| network.managed().is_some());
    if routers.is_empty() && !needs_fabric {
        return Sessions::default();
    }
    // A bgpd that does not answer keeps no session either.
    let up =
        timeout(ANSWER_TIMEOUT * 2, established(site)).await.ok().and_then(Result::ok).unwrap_or_default();
    let coordinators = plan.coordinators.iter().filter(|(name, _)| needs_fabric && *name != site.node);
    Sessions {
        lost: coordinators
            .filter(|(_, address)| !up.contains(address))
            .map(|(name, _)| name.clone())
            .collect(),
        upstream: routers.iter().map(|router| (router.name.clone(), up.contains(&router.address))).collect(),
    }
}
