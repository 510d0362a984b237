//! A coordinator's control over Ceph: decrypts the keys, and keeps a connection to the monitors.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use pvc_coordinator::core::ceph::{
    CephControl, CephError, CephKeys, CephLogin, KEYS_OWNER, PoolContent, keyring,
};
use pvc_identity::{Secret, Vault};
use tokio::time::Instant;

use super::rados::{Rados, RadosError};

/// A connection whose ticket the monitors refuse only times out, for ever. So one without an answer for this long is replaced.
const RENEW_AFTER: Duration = Duration::from_secs(30);

pub struct CephCluster {
    vault: Vault,
    connected: Mutex<Option<Connection>>,
}

struct Connection {
    login: CephLogin,
    rados: Arc<Rados>,
    renew_at: Instant,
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

    fn keys(&self, login: &CephLogin) -> Result<CephKeys, CephError> {
        let sealed = |detail: String| CephError::Sealed { detail };
        let text = self.vault.open(KEYS_OWNER, &login.keys.0).map_err(|error| sealed(error.to_string()))?;
        CephKeys::read(&text).ok_or_else(|| sealed("they are damaged".to_owned()))
    }

    fn key(&self, login: &CephLogin) -> Result<(String, Secret), CephError> {
        let keys = self.keys(login)?;
        Ok(match &login.user {
            Some(user) => (format!("client.{user}"), keys.client),
            None => ("client.admin".to_owned(), keys.admin.unwrap_or(keys.client)),
        })
    }

    async fn connection(&self, login: &CephLogin) -> Result<Arc<Rados>, CephError> {
        let mut silent = None;
        if let Some(kept) = self.connected.lock().as_mut().filter(|kept| kept.login == *login) {
            if Instant::now() < kept.renew_at {
                return Ok(kept.rados.clone());
            }
            kept.renew_at = Instant::now() + RENEW_AFTER;
            silent = Some(kept.rados.clone());
        }
        let (user, key) = self.key(login)?;
        let rados = match self.logged_in(login, user, key, Ok).await {
            Ok(rados) => Arc::new(rados),
            // Overloaded monitors may still answer a command, but no login.
            Err(error @ CephError::Unreachable { .. }) => return silent.ok_or(error),
            Err(error) => return Err(error),
        };
        drop(silent);
        let new =
            Connection { login: login.clone(), rados: rados.clone(), renew_at: Instant::now() + RENEW_AFTER };
        let earlier = self.connected.lock().replace(new);
        drop(tokio::task::spawn_blocking(move || drop(earlier)));
        Ok(rados)
    }

    /// Runs `work` with a new connection, on a thread that may block.
    async fn logged_in<T: Send + 'static>(
        &self,
        login: &CephLogin,
        user: String,
        key: Secret,
        work: impl FnOnce(Rados) -> Result<T, RadosError> + Send + 'static,
    ) -> Result<T, CephError> {
        let monitors = login.monitors.clone();
        let run = move || match Rados::connect(&monitors, &user, &key) {
            Ok(rados) => work(rados).map_err(|error| CephError::Refused { detail: error.to_string() }),
            Err(error) if error.is_denied() => Err(CephError::Denied { user }),
            Err(error) => Err(CephError::Unreachable { detail: error.to_string() }),
        };
        tokio::task::spawn_blocking(run)
            .await
            .map_err(|error| CephError::Unreachable { detail: error.to_string() })?
    }
}

#[async_trait]
impl CephControl for CephCluster {
    /// Not on the kept connection: if this host has ever been blocked, OSDs may refuse that one.
    async fn pool_content(&self, login: &CephLogin, pool: &str) -> Result<PoolContent, CephError> {
        let ((user, key), pool) = (self.key(login)?, pool.to_owned());
        self.logged_in(login, user, key, move |rados| rados.pool_content(&pool)).await
    }

    async fn install_keys(&self, login: &CephLogin, user: &str) -> Result<(), CephError> {
        let CephKeys { client, admin: Some(admin), monitor: Some(monitor), .. } = self.keys(login)? else {
            return Err(CephError::Sealed { detail: "the monitors' key is missing".to_owned() });
        };
        let keys = Secret::new(keyring("admin", &admin, "allow *") + &keyring(user, &client, "profile rbd"));
        let import =
            move |rados: Rados| rados.command(r#"{"prefix": "auth import"}"#, keys.expose().as_bytes());
        self.logged_in(login, "mon.".to_owned(), monitor, import).await.map(drop)
    }

    async fn command(&self, login: &CephLogin, command: &str, input: &[u8]) -> Result<Vec<u8>, CephError> {
        let rados = self.connection(login).await?;
        let (command, input) = (command.to_owned(), Secret::new(String::from_utf8_lossy(input)));
        // It may be the last one who uses this connection, so it is dropped there.
        let send = move || rados.command(&command, input.expose().as_bytes());
        let sent = tokio::task::spawn_blocking(send).await;
        let sent = sent.map_err(|error| CephError::Unreachable { detail: error.to_string() })?;
        if sent.as_ref().is_err_and(RadosError::is_broken) {
            let broken = self.connected.lock().take();
            // To disconnect can take long.
            drop(tokio::task::spawn_blocking(move || drop(broken)));
        } else if let Some(kept) = self.connected.lock().as_mut().filter(|_| sent.is_ok()) {
            kept.renew_at = Instant::now() + RENEW_AFTER;
        }
        Ok(sent?)
    }
}
