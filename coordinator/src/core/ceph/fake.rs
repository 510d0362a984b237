//! A small model of Ceph for tests: a blocklist, pools and health. It can be out of reach, or slow.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{CephControl, CephError, CephLogin};

#[derive(Debug, Default)]
struct State {
    blocked: BTreeSet<String>,
    pools: BTreeSet<String>,
    unreachable: bool,
    delay: Duration,
}

/// Clones share it.
#[derive(Clone, Debug, Default)]
pub struct FakeCeph {
    state: Arc<Mutex<State>>,
}

impl FakeCeph {
    /// Addresses of the hosts that can't write.
    pub fn blocked(&self) -> BTreeSet<String> {
        self.state.lock().blocked.clone()
    }

    pub fn set_unreachable(&self, unreachable: bool) {
        self.state.lock().unreachable = unreachable;
    }

    pub fn set_delay(&self, delay: Duration) {
        self.state.lock().delay = delay;
    }

    fn answer(&self, command: &Value) -> Result<Value, CephError> {
        let mut state = self.state.lock();
        if state.unreachable {
            return Err(CephError::Unreachable { detail: "timed out".to_owned() });
        }
        let text = |key: &str| command[key].as_str().unwrap_or_default().to_owned();
        Ok(match (text("prefix").as_str(), text("blocklistop").as_str()) {
            ("osd blocklist", "add") => json!(state.blocked.insert(text("addr"))),
            ("osd blocklist", _) => json!(state.blocked.remove(&text("addr"))),
            ("osd blocklist ls", _) => state.blocked.iter().map(|addr| json!({"addr": addr})).collect(),
            ("osd pool create", _) => json!(state.pools.insert(text("pool"))),
            ("osd pool delete", _) => json!(state.pools.remove(&text("pool"))),
            ("status", _) => json!({"health": {"status": "HEALTH_OK"}, "quorum_names": ["hv1"]}),
            ("osd safe-to-destroy", _) => json!({"safe_to_destroy": [], "active": command["ids"]}),
            ("osd pool ls", _) => {
                state.pools.iter().map(|pool| json!({"pool_name": pool, "size": 3, "min_size": 2})).collect()
            }
            ("df", _) => json!({"pools": []}),
            ("osd metadata", _) => json!([]),
            ("mon dump", _) => json!({"mons": []}),
            ("osd dump", _) => json!({}),
            _ => json!({}),
        })
    }
}

#[async_trait]
impl CephControl for FakeCeph {
    async fn command(&self, _: &CephLogin, command: &str, _: &[u8]) -> Result<Vec<u8>, CephError> {
        let delay = self.state.lock().delay;
        tokio::time::sleep(delay).await;
        let command: Value = serde_json::from_str(command)
            .map_err(|error| CephError::Refused { detail: error.to_string() })?;
        Ok(self.answer(&command)?.to_string().into_bytes())
    }
}
