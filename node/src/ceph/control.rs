//! A coordinator's control over Ceph: decrypts the keys, and keeps a connection to the monitors.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use parking_lot::Mutex;
use pvc_coordinator::core::ceph::{CephControl, CephError, CephKeys, CephLogin, KEYS_OWNER};
use pvc_identity::{Secret, Vault};

use super::rados::Rados;

pub struct CephCluster {
    vault: Vault,
    connected: Mutex<Option<(CephLogin, Arc<Rados>)>>,
}

impl fmt::Debug for CephCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CephCluster")
    }
}

impl CephCluster {
    /// `ca_dir` holds the cluster's CA, which decrypts the keys.
    pub fn new(ca_dir: &Path) -> Self {
        CephCluster { vault: Vault::new(ca_dir), connected: Mutex::default() }
    }

    fn key(&self, login: &CephLogin) -> Result<(String, Secret), CephError> {
        let sealed = |detail: String| CephError::Sealed { detail };
        let text = self.vault.open(KEYS_OWNER, &login.keys.0).map_err(|error| sealed(error.to_string()))?;
        let keys = CephKeys::read(&text).ok_or_else(|| sealed("they are damaged".to_owned()))?;
        Ok(match &login.user {
            Some(user) => (format!("client.{user}"), keys.client),
            None => ("client.admin".to_owned(), keys.admin.unwrap_or(keys.client)),
        })
    }

    async fn connection(&self, login: &CephLogin) -> Result<Arc<Rados>, CephError> {
        if let Some((known, rados)) = &*self.connected.lock()
            && known == login
        {
            return Ok(rados.clone());
        }
        let (user, key) = self.key(login)?;
        let monitors = login.monitors.clone();
        let connect = move || Rados::connect(&monitors, &user, &key);
        let unreachable = |detail: String| CephError::Unreachable { detail };
        let connected = tokio::task::spawn_blocking(connect).await;
        let connected = connected.map_err(|error| unreachable(error.to_string()))?;
        let rados = Arc::new(connected.map_err(|error| unreachable(error.to_string()))?);
        let earlier = self.connected.lock().replace((login.clone(), rados.clone()));
        drop(tokio::task::spawn_blocking(move || drop(earlier)));
        Ok(rados)
    }
}

#[async_trait]
impl CephControl for CephCluster {
    async fn command(&self, login: &CephLogin, command: &str, input: &[u8]) -> Result<Vec<u8>, CephError> {
        let rados = self.connection(login).await?;
        let (command, input) = (command.to_owned(), Secret::new(String::from_utf8_lossy(input)));
        // It may be the last one who uses this connection, so it is dropped there.
        let send = move || rados.command(&command, input.expose().as_bytes());
        let sent = tokio::task::spawn_blocking(send).await;
        let sent = sent.map_err(|error| CephError::Unreachable { detail: error.to_string() })?;
        sent.map_err(|error| match error.is_broken() {
            true => {
                let broken = self.connected.lock().take();
                // To disconnect can take long.
                drop(tokio::task::spawn_blocking(move || drop(broken)));
                CephError::Unreachable { detail: error.to_string() }
            }
            false => CephError::Refused { detail: error.to_string() },
        })
    }
}
