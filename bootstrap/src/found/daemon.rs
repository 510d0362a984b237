//! The last step: the node's `pvcd` runs, and proves its identity as this node.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;
use pvc_identity::{Alpn, Credentials, CredentialsError, ExpectedPeer, Identity, TlsStore};
use tokio::time::{Instant, sleep};

use super::HostSetup;
use crate::step::{Finding, Step};
use crate::tool;

const HANDSHAKE_LIMIT: Duration = Duration::from_secs(2);
const START_LIMIT: Duration = Duration::from_secs(60);
const SYSTEMCTL_LIMIT: Duration = Duration::from_secs(90);

/// Whether the server at `address` proves that it is node `node`.
pub async fn answers_as(address: SocketAddr, node: &str, credentials: &Credentials) -> anyhow::Result<bool> {
    // With an expired certificate, no connection is possible. pvcd renews it when it starts.
    if matches!(credentials.check_valid(Timestamp::now()), Err(CredentialsError::Expired { .. })) {
        return Ok(false);
    }
    let store = TlsStore::new(credentials.clone(), Timestamp::now())?;
    let peer = ExpectedPeer::Exactly(Identity::node(node)?);
    Ok(store.connect(&address.to_string(), &peer, Alpn::H2, HANDSHAKE_LIMIT).await.is_ok())
}

/// Starts `pvcd` with systemd, if the host has it, and waits until it answers. In a local host, the first process
/// starts `pvcd`.
#[derive(Debug, Clone, Copy)]
pub struct DaemonRuns;

#[async_trait]
impl Step<HostSetup> for DaemonRuns {
    fn name(&self) -> &'static str {
        "pvcd"
    }

    async fn check(&self, setup: &mut HostSetup) -> anyhow::Result<Finding> {
        let credentials = Credentials::load(&setup.places.etc)?;
        Ok(if answers_as(setup.listen(), &setup.node, &credentials).await? {
            Finding::InPlace
        } else {
            Finding::Missing(format!("a running service for node {} at {}", setup.node, setup.listen()))
        })
    }

    async fn act(&self, setup: &mut HostSetup) -> anyhow::Result<()> {
        if Path::new("/run/systemd/system").exists() {
            tool::run("systemctl", &["enable", "--now", "pvcd.service"], SYSTEMCTL_LIMIT).await?;
        }
        let deadline = Instant::now() + START_LIMIT;
        while Instant::now() < deadline {
            // Load the credentials again each time, because pvcd may have renewed them.
            let credentials = Credentials::load(&setup.places.etc)?;
            if answers_as(setup.listen(), &setup.node, &credentials).await? {
                break;
            }
            sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    }
}
