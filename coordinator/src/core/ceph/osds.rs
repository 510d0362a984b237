//! What PVC asks of Ceph about OSDs.

use std::time::Duration;

use futures::future::try_join;
use pvc_identity::Secret;
use pvc_model::Uid;
use serde::Deserialize;
use serde_json::json;
use tokio::time::timeout;

use super::CephError;
use super::commands::{Ceph, read};
use super::report::Groups;

const FIGURES_WITHIN: Duration = Duration::from_secs(2);

/// The keys of a new OSD.
pub struct OsdKeys {
    pub login: Secret,
    /// For the encryption of its disks, if it has one. Only the monitors store it.
    pub disk: Secret,
    /// With this one, its host can ask the monitors for `disk`.
    pub lockbox: Secret,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OsdFacts {
    pub id: u32,
    pub host: String,
    pub up: bool,
    pub is_in: bool,
    pub device_class: String,
    pub size_bytes: u64,
    pub used_bytes: u64,
    pub latency_ms: u32,
    pub device: String,
    pub device_id: String,
    /// As of its last start. Only known in a Ceph that PVC runs. False if that is unknown: rebuilt monitors know
    /// nothing of a dead OSD.
    pub lacks_encryption: bool,
    /// Its database is on the disk of its data, as of its last start. False if that is unknown.
    pub lacks_db_device: bool,
}

impl Ceph<'_> {
    pub async fn osds(&self) -> Result<Vec<OsdFacts>, CephError> {
        #[derive(Default, Deserialize)]
        struct Use {
            nodes: Vec<OsdUse>,
        }
        #[derive(Deserialize)]
        struct OsdUse {
            id: i64,
            kb: u64,
            kb_used: u64,
        }
        #[derive(Default, Deserialize)]
        struct Speeds {
            osdstats: Infos,
        }
        #[derive(Default, Deserialize)]
        struct Infos {
            osd_perf_infos: Vec<Speed>,
        }
        #[derive(Deserialize)]
        struct Speed {
            id: i64,
            perf_stats: Latency,
        }
        #[derive(Deserialize)]
        struct Latency {
            commit_latency_ms: f64,
        }
        #[derive(Deserialize)]
        struct Hardware {
            id: i64,
            #[serde(default, rename = "bluestore_bdev_devices")]
            devices: String,
            /// "sdb=VENDOR_MODEL_SERIAL"
            #[serde(default)]
            device_ids: String,
            /// "blk" or "file".
            #[serde(default, rename = "bluestore_bdev_access_mode")]
            access_mode: String,
            /// The block device that the OSD has opened.
            #[serde(default, rename = "bluestore_bdev_partition_path")]
            path: String,
            /// "0" or "1".
            #[serde(default)]
            bluefs_dedicated_db: String,
        }
        let tree = self.tree().await?;
        let hardware: Vec<Hardware> = self.ask(json!({"prefix": "osd metadata"})).await?;
        // Only a manager knows these figures. It may be away, and a login of the site may not ask it.
        let figures =
            try_join(self.ask(json!({"prefix": "osd df"})), self.ask(json!({"prefix": "osd perf"})));
        let (used, speeds): (Use, Speeds) =
            timeout(FIGURES_WITHIN, figures).await.ok().and_then(Result::ok).unwrap_or_default();
        let hosts = || tree.nodes.iter().filter(|branch| branch.kind == "host");
        // PVC takes only whole disks, so a device of the device mapper is that of LUKS.
        let is_luks = |path: &str| path.starts_with("/dev/dm-") || path.starts_with("/dev/mapper/");
        let lacks_encryption = |osd: &Hardware| {
            osd.access_mode == "file" || osd.path.starts_with("/dev/") && !is_luks(&osd.path)
        };
        let facts = |branch: &Branch| {
            let host = hosts().find(|host| host.children.contains(&branch.id));
            let used = used.nodes.iter().find(|used| used.id == branch.id);
            let speed = speeds.osdstats.osd_perf_infos.iter().find(|speed| speed.id == branch.id);
            let hardware = hardware.iter().find(|hardware| hardware.id == branch.id);
            let device_id = hardware.and_then(|hardware| {
                hardware
                    .device_ids
                    .split(',')
                    .filter_map(|one| one.split_once('='))
                    .find(|(device, _)| *device == hardware.devices)
            });
            Some(OsdFacts {
                id: u32::try_from(branch.id).ok()?,
                host: host.map(|host| host.name.clone()).unwrap_or_default(),
                up: branch.status == "up",
                is_in: branch.reweight > 0.0,
                device_class: branch.device_class.clone(),
                size_bytes: used.map_or(0, |used| used.kb << 10),
                used_bytes: used.map_or(0, |used| used.kb_used << 10),
                latency_ms: speed.map_or(0, |speed| speed.perf_stats.commit_latency_ms.round() as u32),
                device: hardware.map(|hardware| hardware.devices.clone()).unwrap_or_default(),
                device_id: device_id.map(|(_, id)| id.to_owned()).unwrap_or_default(),
                lacks_encryption: hardware.is_some_and(lacks_encryption),
                lacks_db_device: hardware.is_some_and(|hardware| hardware.bluefs_dedicated_db == "0"),
            })
        };
        Ok(tree
            .nodes
            .iter()
            .chain(&tree.stray)
            .filter(|branch| branch.kind == "osd")
            .filter_map(facts)
            .collect())
    }

    /// Gives a new OSD its number. If repeated with the same `uuid`: the same one.
    pub async fn new_osd(&self, uuid: Uid, keys: &OsdKeys, class: &str) -> Result<u32, CephError> {
        #[derive(Deserialize)]
        struct Answer {
            osdid: u32,
        }
        let mut params = json!({
            "cephx_secret": keys.login.expose(), "dmcrypt_key": keys.disk.expose(), "cephx_lockbox_secret": keys.lockbox.expose()
        });
        if !class.is_empty() {
            params["crush_device_class"] = json!(class);
        }
        let command = json!({"prefix": "osd new", "uuid": uuid.to_string()});
        let answer = self.send(command, params.to_string().as_bytes()).await?;
        let answer: Answer = read("osd new", &answer)?;
        Ok(answer.osdid)
    }

    /// An OSD that is marked out here stays so, also if it is down and starts again.
    pub async fn set_osd_in(&self, id: u32, is_in: bool) -> Result<(), CephError> {
        let command = |prefix: &str| json!({"prefix": prefix, "ids": [id.to_string()]});
        // `osd out` does nothing to an OSD that is out already. Only `osd in` clears the flag that lets it return.
        if !is_in && self.osd_map().await?.osds.iter().any(|osd| osd.id == id && osd.is_auto_out()) {
            self.tell(command("osd in")).await?;
        }
        self.tell(command(if is_in { "osd in" } else { "osd out" })).await
    }

    /// Fails if any data would be lost with the OSD, or would have fewer copies.
    pub async fn require_expendable(&self, id: u32) -> Result<(), CephError> {
        #[derive(Deserialize)]
        struct Answer {
            safe_to_destroy: Vec<u32>,
            #[serde(default)]
            missing_stats: Vec<u32>,
        }
        // With an answer in JSON, the command itself succeeds in any case.
        let answer: Answer =
            self.ask(json!({"prefix": "osd safe-to-destroy", "ids": [id.to_string()]})).await?;
        if answer.safe_to_destroy.contains(&id) {
            // The manager discards the figures of an OSD that is out. So it calls one safe that is still a source of a recovery.
            return self.require_all_copies().await;
        }
        let detail = match answer.missing_stats.contains(&id) {
            true => "it does not answer, and it may have data that lacks copies elsewhere",
            false => "its data has not moved to other OSDs yet",
        };
        Err(CephError::Refused { detail: detail.to_owned() })
    }

    /// Asks the manager, because the figures of `status` are some seconds older.
    async fn require_all_copies(&self) -> Result<(), CephError> {
        #[derive(Deserialize)]
        struct Answer {
            pg_summary: Summary,
        }
        #[derive(Deserialize)]
        struct Summary {
            num_pg_by_state: Vec<Groups>,
        }
        let answer: Answer = self.ask(json!({"prefix": "pg stat"})).await?;
        match answer.pg_summary.num_pg_by_state.into_iter().find(Groups::lack_copies) {
            Some(groups) => Err(CephError::LacksCopies { state: groups.state_name }),
            None => Ok(()),
        }
    }

    /// Forgets an OSD that has been stopped. Succeeds if it is not known.
    pub async fn forget_osd(&self, id: u32) -> Result<(), CephError> {
        self.tell(json!({"prefix": "osd down", "ids": [id.to_string()]})).await?;
        self.tell(json!({"prefix": "osd purge-actual", "id": id, "yes_i_really_mean_it": true})).await
    }

    pub(super) async fn tree(&self) -> Result<Tree, CephError> {
        self.ask(json!({"prefix": "osd tree"})).await
    }
}

/// Hosts and their OSDs.
#[derive(Deserialize)]
pub(super) struct Tree {
    #[serde(default)]
    nodes: Vec<Branch>,
    /// OSDs that have never run.
    #[serde(default)]
    stray: Vec<Branch>,
}

#[derive(Deserialize)]
struct Branch {
    id: i64,
    name: String,
    #[serde(rename = "type")]
    kind: String,
    #[serde(default)]
    children: Vec<i64>,
    #[serde(default)]
    status: String,
    #[serde(default)]
    reweight: f64,
    #[serde(default)]
    device_class: String,
}

impl Tree {
    pub fn of_host(&self, host: &str) -> Vec<String> {
        let found = self.nodes.iter().find(|branch| branch.kind == "host" && branch.name == host);
        found.into_iter().flat_map(|host| &host.children).map(i64::to_string).collect()
    }
}

#[cfg(test)]
mod tests {

    use super::super::FakeCeph;
    use super::*;

    #[tokio::test]
    async fn only_an_osd_that_ceph_has_marked_out_is_marked_in_first() {
        let fake = FakeCeph::default();
        let osd =
            |id: u32, state: &str| json!({"osd": id, "uuid": "", "up": 0, "up_from": 1, "state": [state]});
        fake.set_answer("osd dump", json!({"epoch": 2, "osds": [osd(3, "autoout"), osd(4, "exists")]}));
        let ceph = fake.client();
        fake.deny(Some("osd in"));
        assert!(ceph.set_osd_in(3, false).await.is_err());
        ceph.set_osd_in(4, false).await.expect("it is only marked out");
        fake.deny(Some("osd out"));
        assert!(ceph.set_osd_in(3, false).await.is_err(), "it must not stay in");
    }

    #[tokio::test]
    async fn an_osd_with_data_is_not_expendable_although_the_command_succeeds() {
        let fake = FakeCeph::default();
        let refused = fake.client().require_expendable(3).await;
        assert!(matches!(refused, Err(CephError::Refused { .. })), "{refused:?}");
    }

    #[tokio::test]
    async fn an_osd_that_serves_nothing_is_not_expendable_before_the_recovery_has_ended() {
        let fake = FakeCeph::default();
        let ceph = fake.client();
        fake.remap("active+recovery_wait+degraded");
        let refused = ceph.require_expendable(3).await.expect_err("it may be a source").to_string();
        assert!(refused.contains("lacks copies") && refused.contains("recovery_wait+degraded"), "{refused}");
        fake.remap("active+clean");
        ceph.require_expendable(3).await.expect("all data has its copies");
    }
}
