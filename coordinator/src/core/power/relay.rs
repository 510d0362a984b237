//! Lets another coordinator read the leader's own BMC. A host does not reach a BMC that shares its port, and no host fences itself.
//!
//! What must never happen here: an order to a BMC, or a reading that a fence takes for a proof.

use std::fmt;

use async_trait::async_trait;
use pvc_model::Node;
use pvc_model::node::NodeRole;

use super::super::coordinator::Coordinator;
use super::{BmcAccess, Inspection, PowerError};

/// Calls of [`super::Power`] on another coordinator. None: that one has not answered, or is too old for this.
#[async_trait]
pub trait BmcRelay: fmt::Debug + Send + Sync {
    async fn inspect(&self, by: &Node, access: &BmcAccess) -> Option<Result<Inspection, PowerError>>;

    async fn tls_key(&self, by: &Node, access: &BmcAccess) -> Option<Result<String, PowerError>>;
}

impl Coordinator {
    pub(crate) async fn inspect_bmc(&self, access: &BmcAccess) -> Result<Inspection, PowerError> {
        if let Some(relay) = &self.shared.options.bmc_relay
            && let Some(other) = self.other_reader(access)
            && let Some(answer) = relay.inspect(&other, access).await
        {
            return answer;
        }
        self.power().inspect(access).await
    }

    pub(crate) async fn bmc_tls_key(&self, access: &BmcAccess) -> Result<String, PowerError> {
        if let Some(relay) = &self.shared.options.bmc_relay
            && let Some(other) = self.other_reader(access)
            && let Some(answer) = relay.tls_key(&other, access).await
        {
            return answer;
        }
        self.power().tls_key(&access.bmc).await
    }

    /// None: it is not the leader's BMC, or no other coordinator is reachable.
    fn other_reader(&self, access: &BmcAccess) -> Option<Node> {
        let leader = self.leader().filter(|leader| *leader == access.node)?;
        let world = self.world();
        let mut others = world.nodes.values().filter(|node| node.meta.name != leader);
        let other = others.find(|node| node.spec.role == NodeRole::Coordinator && node.is_reachable())?;
        Some(Node::clone(other))
    }
}
