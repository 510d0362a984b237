//! `PeerService`, by which coordinators ask each other outside of Raft.

use std::time::Duration;

use pvc_model::Node;
use pvc_proto::internal::v1::peer_service_client::PeerServiceClient;
use pvc_proto::internal::v1::peer_service_server::PeerService;
use pvc_proto::internal::v1::{
    AuditPart, PeerBmcAccess, PeerBmcInspection, PeerBmcKey, PeerBmcReadings, PeerBmcRequest, PeerLook,
    PeerLookRequest, PeerNotifyRequest, PeerNotifyResponse,
};
use pvc_proto::v1::ListAuditRequest;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::hosts::in_time_of;
use super::objects::Reply;
use super::shared::{Shared, refuse};
use crate::bmc_relay::{inspect_for_leader, tls_key_for_leader};

const LOOK_TIMEOUT: Duration = Duration::from_secs(2);

pub struct Peers(pub Shared);

#[tonic::async_trait]
impl PeerService for Peers {
    async fn look(&self, _: Request<PeerLookRequest>) -> Reply<PeerLook> {
        let missed = self.0.quorum.missed().iter().map(ToString::to_string).collect();
        Ok(Response::new(PeerLook { has_leader: self.0.core.store().in_contact(), missed }))
    }

    async fn notify(&self, request: Request<PeerNotifyRequest>) -> Reply<PeerNotifyResponse> {
        Ok(Response::new(super::notifiers::deliver_for_leader(&self.0, request.get_ref()).await))
    }

    async fn read_bmc(&self, request: Request<PeerBmcRequest>) -> Reply<PeerBmcReadings> {
        super::cluster_test::read_bmc(&self.0, request.get_ref()).await.map(Response::new)
    }

    async fn inspect_bmc(&self, request: Request<PeerBmcAccess>) -> Reply<PeerBmcInspection> {
        inspect_for_leader(self.0.core.power(), request.into_inner()).await.map(Response::new).map_err(refuse)
    }

    async fn read_bmc_key(&self, request: Request<PeerBmcAccess>) -> Reply<PeerBmcKey> {
        tls_key_for_leader(self.0.core.power(), request.into_inner()).await.map(Response::new).map_err(refuse)
    }

    async fn read_audit(&self, request: Request<ListAuditRequest>) -> Reply<AuditPart> {
        super::audit::read_own(&self.0, request.get_ref()).await.map(Response::new)
    }
}

pub(super) fn peer(shared: &Shared, node: &Node) -> Result<PeerServiceClient<Channel>, Status> {
    Ok(PeerServiceClient::new(shared.hosts.channel(&node.meta.name, &node.status.address)?))
}

pub(super) async fn look(shared: &Shared, node: &Node) -> Result<PeerLook, Status> {
    in_time_of(LOOK_TIMEOUT, &node.meta.name, peer(shared, node)?.look(PeerLookRequest {})).await
}
