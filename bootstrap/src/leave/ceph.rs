//! Ends Ceph's monitor and manager on this host. OSDs hold data of VMs, so they must have been removed before.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::bail;
use async_trait::async_trait;
use pvc_process::Cmd;
use serde::Deserialize;

use super::{Leaver, files, services};
use crate::step::{Finding, Step};
use crate::tool;

const UNITS: &str = "pvc-ceph-*";
const CEPH_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Ceph;

/// What `ceph osd dump` prints.
#[derive(Deserialize)]
struct OsdMap {
    osds: Vec<MappedOsd>,
}

#[derive(Deserialize)]
struct MappedOsd {
    uuid: String,
}

impl OsdMap {
    /// Asks Ceph itself, because the cluster does not answer a removed node. None: there is no answer.
    async fn fetch(dir: &Path) -> Option<OsdMap> {
        let keyring = dir.join("client.keyring");
        let entries = fs::read_to_string(&keyring).ok()?;
        let user = entries.lines().next()?.trim_matches(['[', ']']);
        let dump = Cmd::new("ceph").arg("--conf").arg(dir.join("ceph.conf")).arg("--keyring").arg(&keyring);
        let dump = dump.args(["--name", user, "--format", "json", "osd", "dump"]);
        serde_json::from_str(&tool::text_of(dump, CEPH_TIMEOUT).await.ok()?).ok()
    }

    /// Whether the OSD with this directory was removed. Its number may belong to another one by now.
    fn lacks(&self, dir: &Path) -> bool {
        let uuid = fs::read_to_string(dir.join("uuid")).unwrap_or_default();
        !uuid.trim().is_empty() && self.osds.iter().all(|osd| osd.uuid != uuid.trim())
    }
}

/// The disks that the OSDs in this data directory were given, also those for databases.
pub fn osd_disks(data: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(data.join("ceph")).into_iter().flatten().flatten();
    let osds = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("osd."));
    osds.flat_map(|osd| ["disk", "db-device"].map(|link| fs::read_link(osd.path().join(link)))).flatten()
}

async fn has_running_programs() -> anyhow::Result<bool> {
    let list = ["list-units", "--plain", "--no-legend", "--state=active,activating", UNITS];
    Ok(Path::new(services::SYSTEMD).exists() && !services::systemctl(&list).await?.trim().is_empty())
}

impl Leaver {
    fn ceph(&self) -> PathBuf {
        self.data().join("ceph")
    }

    pub(super) fn has_monitor(&self) -> bool {
        self.ceph().join(format!("mon.{}", self.config.node)).exists()
    }

    /// Refuses to go on while this host keeps data of Ceph. An OSD that was removed without its host still has a directory.
    pub async fn refuse_osds(&self) -> anyhow::Result<()> {
        if self.refuse_osds_of(None).is_ok() {
            return Ok(());
        }
        self.refuse_osds_of(OsdMap::fetch(&self.ceph()).await.as_ref())
    }

    /// Without a map, each directory counts.
    fn refuse_osds_of(&self, map: Option<&OsdMap>) -> anyhow::Result<()> {
        let entries = fs::read_dir(self.ceph()).into_iter().flatten().flatten();
        let entries = entries.filter(|entry| !map.is_some_and(|map| map.lacks(&entry.path())));
        let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
        let mut osds: Vec<String> =
            names.filter_map(|name| name.strip_prefix("osd.").map(str::to_owned)).collect();
        osds.sort();
        let Some(first) = osds.first() else { return Ok(()) };
        bail!(
            "Ceph keeps data of VMs on this host (OSD {}): `pvc storage osd out {first}`, wait until `pvc storage status` \
             says that all data has its copies, then `pvc storage osd remove {first}`. If the whole cluster shall end: \
             `pvc cluster destroy HOST…`",
            osds.join(", ")
        )
    }
}

#[async_trait]
impl Step<Leaver> for Ceph {
    fn name(&self) -> &'static str {
        "Ceph"
    }

    async fn check(&self, leaver: &mut Leaver) -> anyhow::Result<Finding> {
        let dir = leaver.ceph();
        Ok(if dir.exists() || has_running_programs().await? {
            Finding::Missing(format!("stopping its programs, and removing {}", dir.display()))
        } else {
            Finding::InPlace
        })
    }

    async fn act(&self, leaver: &mut Leaver) -> anyhow::Result<()> {
        leaver.refuse_osds().await?;
        files::refuse_others(&leaver.ceph(), leaver, &files::host_mounts()?)?;
        if Path::new(services::SYSTEMD).exists() {
            services::systemctl(&["stop", UNITS]).await?;
        }
        files::remove(&leaver.ceph())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leave::files::tests::leaver;

    #[tokio::test]
    async fn a_host_with_osds_does_not_leave_and_a_monitor_goes() {
        let dir = tempfile::tempdir().unwrap();
        let mut leaver = leaver(dir.path());
        assert!(matches!(Ceph.check(&mut leaver).await.unwrap(), Finding::InPlace));
        let ceph = dir.path().join("data/ceph");
        fs::create_dir_all(ceph.join("mon.hv1")).unwrap();
        fs::create_dir_all(ceph.join("osd.3")).unwrap();
        let refused = leaver.refuse_osds().await.unwrap_err().to_string();
        assert!(refused.contains("(OSD 3)") && refused.contains("pvc storage osd remove 3"), "{refused}");
        assert!(Ceph.act(&mut leaver).await.is_err() && ceph.join("mon.hv1").exists());

        fs::remove_dir(ceph.join("osd.3")).unwrap();
        leaver.refuse_osds().await.unwrap();
        if !Path::new(services::SYSTEMD).exists() {
            Ceph.act(&mut leaver).await.unwrap();
            assert!(!ceph.exists());
        }
    }

    #[test]
    fn an_osd_that_ceph_has_removed_does_not_hold_its_host() {
        let dir = tempfile::tempdir().unwrap();
        let leaver = leaver(dir.path());
        let osd = dir.path().join("data/ceph/osd.3");
        fs::create_dir_all(&osd).unwrap();
        let is_held = |uuid: &str| {
            let map: OsdMap =
                serde_json::from_value(serde_json::json!({"osds": [{"osd": 3, "uuid": uuid}]})).unwrap();
            leaver.refuse_osds_of(Some(&map)).is_err()
        };
        assert!(is_held("another"), "it has no uuid to compare");
        fs::write(osd.join("uuid"), "own").unwrap();
        assert!(is_held("own"));
        assert!(!is_held("another"));
        assert!(leaver.refuse_osds_of(None).is_err(), "Ceph does not answer");
    }

    #[tokio::test]
    async fn a_pool_in_the_place_of_ceph_s_files_stays() {
        let dir = tempfile::tempdir().unwrap();
        let mut leaver = leaver(dir.path());
        let pool = dir.path().join("data/ceph");
        fs::create_dir(&pool).unwrap();
        fs::write(pool.join(".pvc-pool-cephfs"), "").unwrap();
        let why = Ceph.act(&mut leaver).await.unwrap_err().to_string();
        assert!(why.contains("contains storage pool cephfs") && pool.exists(), "{why}");
    }
}
