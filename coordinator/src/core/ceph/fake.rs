//! A small model of Ceph for tests: a blocklist, pools and health. It can be out of reach, or slow.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{CephControl, CephError, CephLogin};

#[derive(Debug, Default)]
struct State {
    /// Each entry with its expiry.
    blocked: BTreeMap<String, &'static str>,
    /// Commands with this text are refused.
    denied: Option<String>,
    /// Each with its number of copies.
    pools: BTreeMap<String, u32>,
    /// The buckets of the CRUSH map that have the flag noout.
    spared: BTreeSet<String>,
    /// The monitors' key-value store.
    values: BTreeMap<String, String>,
    removed_monitors: BTreeSet<String>,
    delay: Duration,
    /// The state of the placement groups. None: all OSDs serve some of them.
    remapped: Option<String>,
    /// Fixed answers, by command.
    answers: BTreeMap<String, Value>,
}

/// Clones share it.
#[derive(Clone, Debug, Default)]
pub struct FakeCeph {
    state: Arc<Mutex<State>>,
}

impl FakeCeph {
    #[cfg(test)]
    pub fn client(&self) -> super::Ceph<'_> {
        let keys = pvc_model::bmc::Sealed(Vec::new());
        let fsid = pvc_model::Uid::from_random(1);
        super::Ceph::at(self, CephLogin { fsid, monitors: Vec::new(), user: None, keys })
    }

    /// Addresses of the hosts that can't write.
    pub fn blocked(&self) -> BTreeSet<String> {
        self.state.lock().blocked.keys().cloned().collect()
    }

    pub fn has_removed_monitor(&self, name: &str) -> bool {
        self.state.lock().removed_monitors.contains(name)
    }

    /// Replaces the blocklist by entries that a person has made.
    pub fn set_blocked(&self, entries: &[&str]) {
        self.state.lock().blocked = entries.iter().map(|entry| ((*entry).to_owned(), "2030-01-01")).collect();
    }

    /// Only these buckets have the flag noout now.
    pub fn set_spared(&self, buckets: &[&str]) {
        self.state.lock().spared = buckets.iter().map(|bucket| (*bucket).to_owned()).collect();
    }

    /// Refuses all commands that contain this text.
    pub fn deny(&self, text: Option<&str>) {
        self.state.lock().denied = text.map(str::to_owned);
    }

    /// From now on, no OSD that is asked about serves a placement group, and these have this state.
    pub fn remap(&self, state: &str) {
        self.state.lock().remapped = Some(state.to_owned());
    }

    /// From now on, this command gets this answer.
    pub fn set_answer(&self, command: &str, answer: Value) {
        self.state.lock().answers.insert(command.to_owned(), answer);
    }

    pub fn set_delay(&self, delay: Duration) {
        self.state.lock().delay = delay;
    }

    fn answer(&self, command: &Value) -> Result<Value, CephError> {
        let mut state = self.state.lock();
        if state.denied.as_ref().is_some_and(|text| command.to_string().contains(text)) {
            return Err(CephError::Refused { detail: "access denied".to_owned() });
        }
        let text = |key: &str| command[key].as_str().unwrap_or_default().to_owned();
        if let Some(answer) = state.answers.get(&text("prefix")) {
            return Ok(answer.clone());
        }
        let bucket = command["who"][0].as_str().unwrap_or_default();
        Ok(match (text("prefix").as_str(), text("blocklistop").as_str()) {
            ("osd blocklist", "add") => json!(state.blocked.insert(text("addr"), "2099-07-01")),
            ("osd blocklist", _) => json!(state.blocked.remove(&text("addr"))),
            ("osd blocklist ls", _) => {
                state.blocked.iter().map(|(addr, until)| json!({"addr": addr, "until": until})).collect()
            }
            ("osd pool create", _) => json!(state.pools.insert(text("pool"), 3)),
            ("osd pool set", _) if text("var") == "size" => {
                json!(text("val").parse::<u32>().ok().and_then(|size| state.pools.insert(text("pool"), size)))
            }
            ("osd pool delete", _) => json!(state.pools.remove(&text("pool"))),
            ("status", _) => json!({"health": {"status": "HEALTH_OK"}, "quorum_names": ["hv1"]}),
            ("osd safe-to-destroy", _) if state.remapped.is_some() => {
                json!({"safe_to_destroy": command["ids"][0].as_str().and_then(|id| id.parse::<u32>().ok()).as_slice()})
            }
            ("pg stat", _) => {
                json!({"pg_summary": {"num_pg_by_state": [{"name": state.remapped, "num": 1}]}})
            }
            ("osd safe-to-destroy", _) => json!({"safe_to_destroy": [], "active": command["ids"]}),
            ("osd pool ls", _) => state
                .pools
                .iter()
                .map(|(pool, size)| json!({"pool_name": pool, "size": size, "min_size": 2}))
                .collect(),
            ("df", _) => json!({"pools": []}),
            ("osd metadata" | "osd crush rule dump", _) => json!([]),
            ("mon dump", _) => json!({"mons": []}),
            ("mon remove", _) => json!(state.removed_monitors.insert(text("name"))),
            ("config-key set", _) if command["val"].is_string() => {
                json!(state.values.insert(text("key"), text("val")))
            }
            ("config-key dump", _) => {
                let found: BTreeMap<_, _> =
                    state.values.iter().filter(|(key, _)| key.starts_with(&text("key"))).collect();
                json!(found)
            }
            ("osd set-group", _) => json!(state.spared.insert(bucket.to_owned())),
            ("osd unset-group", _) => json!(state.spared.remove(bucket)),
            ("osd dump", _) => {
                let flags: BTreeMap<_, _> = state.spared.iter().map(|name| (name, ["noout"])).collect();
                json!({"crush_node_flags": flags})
            }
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
