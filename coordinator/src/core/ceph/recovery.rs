//! Requests to Ceph for taking OSDs back, and for replacing dead ones.

use std::collections::BTreeMap;

use pvc_identity::Secret;
use serde::Deserialize;
use serde_json::json;

use super::{Ceph, CephError};

/// The capabilities that Ceph gives a new OSD.
pub const OSD_CAPS: [[&str; 2]; 3] =
    [["mon", "allow profile osd"], ["mgr", "allow profile osd"], ["osd", "allow *"]];
const DISK_KEYS: &str = "dm-crypt/osd/";

#[derive(Debug, Default, Deserialize)]
pub struct OsdMap {
    pub epoch: u64,
    pub osds: Vec<MappedOsd>,
}

#[derive(Debug, Deserialize)]
pub struct MappedOsd {
    #[serde(rename = "osd")]
    pub id: u32,
    pub uuid: String,
    up: u8,
    /// The epoch of its last start.
    pub up_from: u64,
    #[serde(default)]
    state: Vec<String>,
}

impl MappedOsd {
    pub fn is_up(&self) -> bool {
        self.up != 0
    }

    /// Ceph itself has marked it out, and marks it in again at its next start.
    pub fn is_auto_out(&self) -> bool {
        self.state.iter().any(|state| state == "autoout")
    }
}

impl OsdMap {
    pub fn find(&self, uuid: &str) -> Option<&MappedOsd> {
        self.osds.iter().find(|osd| osd.uuid == uuid)
    }
}

impl Ceph<'_> {
    pub async fn osd_map(&self) -> Result<OsdMap, CephError> {
        self.ask(json!({"prefix": "osd dump"})).await
    }

    /// The LUKS keys, by the OSDs' uuids.
    pub async fn disk_keys(&self) -> Result<BTreeMap<String, Secret>, CephError> {
        let all: BTreeMap<String, String> =
            self.ask(json!({"prefix": "config-key dump", "key": DISK_KEYS})).await?;
        let by_uuid = |(name, key): (String, String)| {
            Some((name.strip_circumfix(DISK_KEYS, "/luks")?.to_owned(), Secret::new(key)))
        };
        Ok(all.into_iter().filter_map(by_uuid).collect())
    }

    /// Stores the LUKS key of an OSD. Returns the key of the login that may read it.
    pub async fn lockbox(&self, uuid: &str, disk_key: &Secret) -> Result<Secret, CephError> {
        let name = format!("{DISK_KEYS}{uuid}/luks");
        self.send(json!({"prefix": "config-key set", "key": name}), disk_key.expose().as_bytes()).await?;
        let cap = format!("allow command \"config-key get\" with key=\"{name}\"");
        self.login_key(&format!("client.osd-lockbox.{uuid}"), &["mon", &cap]).await
    }

    pub async fn osd_key(&self, id: u32) -> Result<Secret, CephError> {
        self.login_key(&format!("osd.{id}"), OSD_CAPS.as_flattened()).await
    }

    /// Creates the login if it is missing.
    async fn login_key(&self, entity: &str, caps: &[&str]) -> Result<Secret, CephError> {
        #[derive(Deserialize)]
        struct Login {
            key: String,
        }
        let login: Login = match self.ask(json!({"prefix": "auth get-key", "entity": entity})).await {
            Err(CephError::Refused { .. }) => {
                self.ask(json!({"prefix": "auth get-or-create-key", "entity": entity, "caps": caps})).await?
            }
            found => found?,
        };
        Ok(Secret::new(login.key))
    }

    /// Whether the OSD is down, and all data is available from others.
    pub async fn can_do_without(&self, id: u32) -> Result<bool, CephError> {
        #[derive(Deserialize)]
        struct Status {
            pgmap: Groups,
        }
        #[derive(Default, Deserialize)]
        #[serde(default)]
        struct Groups {
            pgs_by_state: Vec<State>,
            unfound_objects: u64,
        }
        #[derive(Deserialize)]
        struct State {
            state_name: String,
        }
        if self.osd_map().await?.osds.iter().any(|osd| osd.id == id && osd.is_up()) {
            return Ok(false);
        }
        // The states below are some seconds old, and may still count this OSD.
        if self.tell(json!({"prefix": "osd ok-to-stop", "ids": [id.to_string()]})).await.is_err() {
            return Ok(false);
        }
        let Status { pgmap } = self.ask(json!({"prefix": "status"})).await?;
        let is_available = |state: &State| state.state_name.split('+').next() == Some("active");
        Ok(pgmap.unfound_objects == 0 && pgmap.pgs_by_state.iter().all(is_available))
    }
}
