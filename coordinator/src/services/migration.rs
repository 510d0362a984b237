//! `MigrationService`: certificates of the migration CA. What must never happen here: anyone but a present node gets one.

use std::time::Duration;

use pvc_identity::MigrationCa;
use pvc_model::ceph::host_of;
use pvc_model::{Name, Rejection, World, feature};
use pvc_proto::internal::v1::migration_service_server::MigrationService;
use pvc_proto::internal::v1::{CertifyRequest, CertifyResponse};
use tonic::{Request, Response, Status};

use super::caller::Caller;
use super::objects::Reply;
use super::shared::{Shared, name, refuse};
use crate::status;

/// How long a call waits for a change.
const POLL_TIMEOUT: Duration = Duration::from_secs(20);

pub struct Migrations(pub Shared);

#[tonic::async_trait]
impl MigrationService for Migrations {
    async fn certify(&self, request: Request<CertifyRequest>) -> Reply<CertifyResponse> {
        let caller = Caller::of(&request)?;
        let CertifyRequest { node, csr_pem, known } = request.into_inner();
        let node = name("node", "node", &node)?;
        caller.must_be_node(&node)?;
        let mut leading = self.0.core.leadership();
        let world = self.0.core.linearizable_world().await.map_err(|error| status::read(&error))?;
        let response = self.sign(&world, &node, &csr_pem)?;
        if known.as_ref() == Some(&response) {
            // The node calls again at once. It is then identified again, and gets what has changed.
            let (mut worlds, before) = (self.0.core.worlds(), generation(&world));
            tokio::select! {
                _ = worlds.wait_for(|now| generation(now) != before) => {}
                _ = leading.wait_for(Option::is_none) => {}
                () = self.0.closing.cancelled() => return Err(status::stopping()),
                () = tokio::time::sleep(POLL_TIMEOUT) => {}
            }
        }
        Ok(Response::new(response))
    }
}

impl Migrations {
    fn sign(&self, world: &World, node: &Name, csr_pem: &str) -> Result<CertifyResponse, Status> {
        let Some(generation) = generation(world) else { return Ok(CertifyResponse::default()) };
        let invalid = |error: &dyn std::fmt::Display| {
            refuse(Rejection::invalid("migration-certificate", format!("node/{node}"), error.to_string()))
        };
        let address = &world.node(node).map_err(refuse)?.status.address;
        let address = host_of(address).parse().map_err(|error| invalid(&error))?;
        let ca = MigrationCa::derive(&self.0.roots()?, &generation).map_err(|error| invalid(&error))?;
        let certificate_pem = ca.sign(csr_pem, node.as_str(), address).map_err(|error| invalid(&error))?;
        Ok(CertifyResponse { certificate_pem, roots_pem: ca.roots_pem().to_owned() })
    }
}

/// None: some nodes know only the cluster's CA.
fn generation(world: &World) -> Option<String> {
    let cluster = world.cluster.as_ref().filter(|_| world.level() >= feature::MIGRATION_CA)?;
    Some(format!("{} {}", cluster.meta.uid, cluster.status.removed_nodes))
}
