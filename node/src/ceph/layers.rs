//! What lies between an OSD and its disks: encryption, and a logical volume for its database. Links in the OSD's directory record it:
//!
//! ```text
//! block    ─▶ /dev/mapper/… if encrypted ─▶ disk
//! block.db ─▶ /dev/mapper/… if encrypted ─▶ disk.db, a logical volume on db-device
//! ```
//! The key of the encryption is never on this host's disks. The file `lockbox` has a login with which the monitors hand it out.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pvc_identity::Secret;
use pvc_process::Cmd;
use serde_json::json;

use super::files::replace;
use super::{CephAccess, OsdOrder};
use crate::sparse;
use crate::storage::lvm;

const LIMIT: Duration = Duration::from_secs(120);
/// For data and database: the link that Ceph opens, and the link to what is under it.
const LINKS: [(&str, &str); 2] = [("block", "disk"), ("block.db", "disk.db")];
const GROUP_PREFIX: &str = "pvc-db-";
const DB_BYTES_MIN: u64 = 1 << 30;

/// The directory of an OSD.
pub(super) struct Layers(pub PathBuf);

impl Layers {
    pub fn link(&self, name: &str) -> Option<PathBuf> {
        fs::read_link(self.0.join(name)).ok()
    }

    fn text(&self, name: &str) -> Option<String> {
        Some(fs::read_to_string(self.0.join(name)).ok()?.trim().to_owned())
    }

    pub fn uuid(&self) -> Option<String> {
        self.text("uuid")
    }

    pub fn is_encrypted(&self) -> bool {
        self.0.join("lockbox").exists()
    }

    /// The disks must be blank, or the one for the database must have others already.
    pub async fn make(&self, order: &OsdOrder, access: &CephAccess) -> Result<(), String> {
        let failed = |error: std::io::Error| format!("{}: {error}", self.0.display());
        let link = |name: &str, to: &Path| symlink(to, self.0.join(name)).map_err(failed);
        let uuid = order.uuid.to_string();
        replace(&self.0.join("uuid"), &uuid).map_err(failed)?;
        link("disk", &lasting_name(&order.device))?;
        if let Some(device) = &order.db_device {
            link("db-device", &lasting_name(device))?;
            link("disk.db", &make_database(order, device).await?)?;
        }
        if order.encrypt {
            replace(&self.0.join("lockbox"), order.lockbox_key.expose()).map_err(failed)?;
        }
        for (block, disk) in LINKS.into_iter().filter_map(|(block, disk)| Some((block, self.link(disk)?))) {
            if !order.encrypt {
                link(block, &disk)?;
                continue;
            }
            // The key is random, so making guesses slow would gain nothing.
            let format = Cmd::new("cryptsetup").args([
                "luksFormat",
                "--batch-mode",
                "--pbkdf=pbkdf2",
                "--pbkdf-force-iterations=1000",
            ]);
            self.with_key(format.args(["--label", &uuid]).arg(disk), Some(access)).await?;
            link(block, &Path::new("/dev/mapper").join(format!("pvc-{uuid}-{block}")))?;
        }
        self.open(Some(access)).await
    }

    /// Makes the devices that Ceph opens, unless they exist.
    pub async fn open(&self, access: Option<&CephAccess>) -> Result<(), String> {
        if let Some(database) = self.link("disk.db").filter(|database| !database.exists()) {
            lvm::run(&["lvchange", "--activate=y", &database.to_string_lossy()]).await?;
        }
        for (block, disk) in self.encrypted().into_iter().filter(|(block, _)| !block.exists()) {
            let open = Cmd::new("cryptsetup").args(["open", "--allow-discards"]).arg(disk);
            self.with_key(open.arg(block.file_name().unwrap_or_default()), access).await?;
        }
        Ok(())
    }

    /// Undoes `make`, as far as it has come. The OSD must not run.
    pub async fn remove(&self) -> Result<(), String> {
        for (block, _) in self.encrypted().into_iter().filter(|(block, _)| block.exists()) {
            Cmd::new("cryptsetup")
                .arg("close")
                .arg(block)
                .run(LIMIT)
                .await
                .map_err(|error| error.to_string())?;
        }
        if let Some(database) = self.link("disk.db").filter(|database| database.exists()) {
            lvm::run(&["lvremove", "--yes", &database.to_string_lossy()]).await?;
        }
        Ok(())
    }

    /// Each decrypted device with the disk under it.
    fn encrypted(&self) -> Vec<(PathBuf, PathBuf)> {
        let pairs = LINKS.into_iter().filter_map(|(block, disk)| self.link(block).zip(self.link(disk)));
        pairs.filter(|_| self.is_encrypted()).collect()
    }

    async fn with_key(&self, cryptsetup: Cmd, access: Option<&CephAccess>) -> Result<(), String> {
        let access = access.ok_or("it waits for the cluster, which knows where its key is")?;
        let (uuid, lockbox) = self.uuid().zip(self.text("lockbox")).ok_or("its directory is damaged")?;
        let client = access.client_as(&format!("osd-lockbox.{uuid}"), &Secret::new(lockbox));
        let key = client
            .ask(json!({"prefix": "config-key get", "key": format!("dm-crypt/osd/{uuid}/luks")}))
            .await?;
        cryptsetup
            .arg("--key-file=-")
            .secret_stdin(key)
            .run(LIMIT)
            .await
            .map(drop)
            .map_err(|error| error.to_string())
    }
}

/// The volume group for databases that PVC has made on this disk.
pub(super) async fn database_group(device: &Path) -> Result<Option<String>, String> {
    let rows = lvm::report("pvs", "pv_name,vg_name", &format!("vg_name=~^{GROUP_PREFIX}")).await?;
    let real = fs::canonicalize(device).map_err(|error| format!("{}: {error}", device.display()))?;
    Ok(rows
        .iter()
        .find(|row| lvm::value::<PathBuf>(row, "pv_name") == real)
        .map(|row| lvm::value(row, "vg_name")))
}

async fn make_database(order: &OsdOrder, device: &Path) -> Result<PathBuf, String> {
    let group = match database_group(device).await? {
        Some(group) => group,
        None => {
            let group = format!("{GROUP_PREFIX}{}", order.uuid);
            lvm::run(&["vgcreate", &group, &device.to_string_lossy()]).await?;
            group
        }
    };
    let data_bytes = fs::File::open(&order.device)
        .and_then(|disk| sparse::length(&disk))
        .map_err(|error| error.to_string())?;
    // Ceph's manual recommends up to 4 %.
    let bytes = if order.db_bytes == 0 { data_bytes / 25 } else { order.db_bytes };
    let (name, size) = (format!("osd-{}", order.uuid), format!("{}m", bytes.max(DB_BYTES_MIN) >> 20));
    lvm::run(&["lvcreate", "--yes", "--name", &name, "--size", &size, &group]).await?;
    Ok(format!("/dev/{group}/{name}").into())
}

/// The name of a disk that stays the same after a reboot, if it has one.
fn lasting_name(device: &Path) -> PathBuf {
    let real = fs::canonicalize(device).unwrap_or_else(|_| device.to_owned());
    let links = fs::read_dir("/dev/disk/by-id").into_iter().flatten().flatten().map(|entry| entry.path());
    let mut names: Vec<PathBuf> =
        links.filter(|link| fs::canonicalize(link).is_ok_and(|to| to == real)).collect();
    names.sort();
    names.into_iter().next().unwrap_or(real)
}
