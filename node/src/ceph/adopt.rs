//! Takes an existing OSD back: its directory is made again from the label on its disk. Nothing here changes a disk's data.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pvc_identity::Secret;
use pvc_process::Cmd;

use super::files::{keyring, replace};
use super::label::{OsdDisk, scan};
use super::layers::Layers;
use super::service::Service;
use super::tool::{empty_directory, failed_at, publish, run};
use super::{OsdError, Osds};

const PRIME_TIMEOUT: Duration = Duration::from_secs(120);

pub struct Adoption {
    pub id: u32,
    pub disk: OsdDisk,
    pub key: Secret,
    /// Both are empty unless the disk is encrypted.
    pub lockbox_key: Secret,
    pub disk_key: Secret,
}

impl Osds {
    /// All disks of this host that hold an OSD of any cluster.
    pub async fn scan(&self) -> Vec<OsdDisk> {
        let known = self.numbers().into_iter().filter_map(|id| self.layers(id).link("disk"));
        let files = known.chain([self.places.dir.clone()]);
        scan(files.filter_map(|file| Some(file.parent()?.to_owned())).collect()).await
    }

    /// Waits for an OSD that is being made, whose label would be incomplete.
    pub async fn inspect(&self, device: &Path) -> Option<OsdDisk> {
        let _alone = self.preparing.lock().await;
        OsdDisk::read(device)
    }

    /// An OSD's disk may have another name by now.
    pub(super) async fn find_disk(&self, layers: &Layers) -> Result<PathBuf, String> {
        let is_own = |disk: &OsdDisk| layers.uuid() == Some(disk.uuid.to_string());
        let known = layers.link("disk").unwrap_or_default();
        if OsdDisk::read(&known).is_some_and(|disk| is_own(&disk)) {
            return Ok(known);
        }
        let found: Vec<_> = self.scan().await.into_iter().filter(is_own).collect();
        match found.as_slice() {
            [disk] => Ok(disk.device.clone()),
            others => Err(format!(
                "its disk {} is gone, and {} others have its label",
                known.display(),
                others.len()
            )),
        }
    }

    /// Makes an OSD's devices ready for its start.
    pub(super) async fn open(&self, id: u32) -> Result<(), String> {
        let layers = self.layers(id);
        let device = self.find_disk(&layers).await?;
        if layers.link("disk").as_ref() != Some(&device) {
            tracing::info!(id, device = %device.display(), "the disk of an OSD has another name");
            layers.close().await?;
            layers.point_to(&device)?;
        }
        let access = self.access.lock().clone();
        layers.open(access.as_ref()).await
    }

    /// Returns false if the OSD runs already.
    pub async fn adopt(&self, adoption: &Adoption) -> Result<bool, OsdError> {
        let Adoption { id, disk, .. } = adoption;
        let _alone = (self.preparing.lock().await, self.starting.lock().await);
        let (old, name) = (self.layers(*id), format!("osd.{id}"));
        if old.uuid().is_some_and(|uuid| uuid != disk.uuid.to_string()) {
            return Err(format!("{} belongs to another OSD; move it away", old.0.display()).into());
        }
        let keys = keyring(&name, adoption.key.expose());
        let has_key = fs::read_to_string(old.0.join("keyring")).is_ok_and(|found| found == keys);
        if has_key && Service::new(&name, &self.places).is_running().await? {
            return Ok(false);
        }
        self.stop(*id).await?;
        old.close().await?;
        let new = self.attach(disk, &adoption.disk_key).await?;
        if new.text("whoami") != Some(id.to_string()) || new.text("ready").is_none() {
            return Err(format!("{} holds no complete OSD {id}", disk.device.display()).into());
        }
        replace(&new.0.join("keyring"), &keys).map_err(failed_at(&new.0))?;
        if disk.encrypted {
            replace(&new.0.join("lockbox"), adoption.lockbox_key.expose()).map_err(failed_at(&new.0))?;
        }
        drop(fs::remove_dir_all(&old.0));
        publish(&new.0, &old.0).await?;
        self.changed.notify_one();
        Ok(true)
    }

    /// Makes a temporary directory through which Ceph's tools can open the disk. The caller holds `preparing`.
    pub(super) async fn attach(&self, disk: &OsdDisk, disk_key: &Secret) -> Result<Layers, String> {
        let layers = Layers(self.places.dir.join("attached"));
        empty_directory(&layers.0)?;
        layers.attach(disk, disk_key).await?;
        let prime = Cmd::new("ceph-bluestore-tool").args(["prime-osd-dir", "--no-mon-config"]).args([
            "--dev".into(),
            layers.0.join("block"),
            "--path".into(),
            layers.0.clone(),
        ]);
        run(prime, PRIME_TIMEOUT).await?;
        Ok(layers)
    }
}
