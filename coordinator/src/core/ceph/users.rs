//! The users of PVC's own Ceph. A running guest can't change its key, and would hang at its next login if Ceph did. So each
//! rotation creates a new user for disks, and the earlier ones are deleted when nothing uses them.

use pvc_identity::Secret;
use pvc_model::Timestamp;
use serde::Deserialize;
use serde_json::json;

use super::{Ceph, CephError};

const FIRST_USER: &str = "pvc";
const ROTATED_USER: &str = "pvc-key-";

/// 0 for the first user, and more for each later one. None: PVC has not created this user.
pub fn key_generation(user: &str) -> Option<u64> {
    if user == FIRST_USER { Some(0) } else { user.strip_prefix(ROTATED_USER)?.parse().ok() }
}

/// The time is part of the name, so that a restored cluster never uses a name twice.
pub fn next_user(user: &str, now: Timestamp) -> String {
    let generation = now.millis_since(Timestamp(0)).max(key_generation(user).unwrap_or(0).saturating_add(1));
    format!("{ROTATED_USER}{generation}")
}

/// A keyring for `auth import`, with the same caps for all kinds of daemons.
pub fn keyring(user: &str, key: &Secret, caps: &str) -> String {
    let caps = ["mon", "osd", "mgr"].map(|daemon| format!("\tcaps {daemon} = \"{caps}\"\n")).concat();
    format!("[client.{user}]\n\tkey = {}\n{caps}", key.expose())
}

impl Ceph<'_> {
    /// Creates a user for disks.
    pub async fn add_user(&self, user: &str, key: &Secret) -> Result<(), CephError> {
        self.send(json!({"prefix": "auth import"}), keyring(user, key, "profile rbd").as_bytes())
            .await
            .map(drop)
    }

    /// See [`super::CephControl::install_keys`].
    pub async fn install_keys(&self, user: &str) -> Result<(), CephError> {
        self.control.install_keys(&self.login, user).await
    }

    /// Everything that has a key: "client.pvc", "mgr.hv1".
    pub async fn entities(&self) -> Result<Vec<String>, CephError> {
        #[derive(Deserialize)]
        struct Answer {
            auth_dump: Vec<Entry>,
        }
        #[derive(Deserialize)]
        struct Entry {
            entity: String,
        }
        let answer: Answer = self.ask(json!({"prefix": "auth ls"})).await?;
        Ok(answer.auth_dump.into_iter().map(|entry| entry.entity).collect())
    }

    /// The entities of the users before this one. A later one belongs to a rotation that is not committed yet.
    pub async fn users_before(&self, user: &str) -> Result<Vec<String>, CephError> {
        let current = key_generation(user).unwrap_or(0);
        let mut entities = self.entities().await?;
        entities.retain(|entity| {
            entity.strip_prefix("client.").and_then(key_generation).is_some_and(|other| other < current)
        });
        Ok(entities)
    }

    pub async fn revoke(&self, entity: &str) -> Result<(), CephError> {
        self.tell(json!({"prefix": "auth rm", "entity": entity})).await
    }
}
