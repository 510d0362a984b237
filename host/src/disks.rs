//! The disks of this host, and which of them may become an OSD.

use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::time::Duration;

use pvc_process::Cmd;
use serde::Deserialize;

/// Devices that programs create.
const VIRTUAL: [&str; 5] = ["/dev/zram", "/dev/rbd", "/dev/nbd", "/dev/drbd", "/dev/zd"];
const ASK: Duration = Duration::from_secs(20);
const IN_USE: &str = "it is in use";
/// Ceph needs some room for itself.
pub const SIZE_MIN: u64 = 1 << 30;

#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    #[error(transparent)]
    Tool(#[from] pvc_process::CmdError),
    #[error("the output of lsblk or wipefs can't be read: {0}")]
    Output(#[from] serde_json::Error),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Device {
    pub path: String,
    pub size_bytes: u64,
    pub model: String,
    pub serial: String,
    /// Its worldwide name. Empty: it has none.
    pub wwn: String,
    pub rotates: bool,
    /// Why it can't become an OSD. Empty: it can.
    pub obstacle: String,
    /// It can if its data is overwritten.
    pub overwritable: bool,
    /// LVM or RAID has found old data on it, and nothing of that is mounted.
    pub is_only_activated: bool,
    /// It is removable or virtual, so it is used only if a person names it.
    pub is_transient: bool,
}

#[derive(Deserialize)]
struct Listed {
    blockdevices: Vec<Block>,
}

#[derive(Deserialize)]
struct Block {
    path: String,
    size: u64,
    #[serde(rename = "type")]
    kind: String,
    #[serde(default)]
    model: Option<String>,
    #[serde(default)]
    serial: Option<String>,
    #[serde(default)]
    wwn: Option<String>,
    #[serde(default)]
    fstype: Option<String>,
    #[serde(default)]
    rota: bool,
    #[serde(default)]
    ro: bool,
    #[serde(default)]
    rm: bool,
    #[serde(default)]
    mountpoints: Vec<Option<String>>,
    #[serde(default)]
    children: Vec<Block>,
}

impl Block {
    fn is_used(&self) -> bool {
        self.mountpoints.iter().any(Option::is_some)
            || self.children.iter().any(|child| child.kind != "part" || child.is_used())
    }

    fn is_mounted(&self) -> bool {
        self.mountpoints.iter().any(Option::is_some) || self.children.iter().any(Block::is_mounted)
    }

    fn holder(&self) -> Option<&Block> {
        self.children.iter().find_map(|child| if child.kind == "part" { child.holder() } else { Some(child) })
    }

    /// Its state with the remedy, if LVM or RAID holds it, and nothing is mounted.
    fn activation(&self) -> Option<String> {
        let Block { path, kind, .. } = self.holder().filter(|_| !self.is_mounted())?;
        let remedy = match kind.as_str() {
            "lvm" => "vgchange -an GROUP".to_owned(),
            raid if raid.starts_with("raid") || raid == "md" => format!("mdadm --stop {path}"),
            _ => return None,
        };
        Some(format!("{IN_USE} by {path}; if that is old, `{remedy}` frees it"))
    }
}

#[derive(Deserialize)]
struct Signatures {
    signatures: Vec<Signature>,
}

#[derive(Deserialize)]
struct Signature {
    #[serde(rename = "type")]
    kind: String,
}

pub async fn devices() -> Result<Vec<Device>, DiskError> {
    let columns = "PATH,SIZE,TYPE,MODEL,SERIAL,WWN,FSTYPE,ROTA,RO,RM,MOUNTPOINTS";
    // Without --tree, partitions are not listed under their disks.
    let list = Cmd::new("lsblk").args(["--json", "--tree", "--bytes", "--output", columns]);
    let listed = list.run(ASK).await?;
    if listed.stdout.trim_ascii().is_empty() {
        return Ok(Vec::new());
    }
    let listed: Listed = serde_json::from_slice(&listed.stdout)?;
    let mut devices = Vec::new();
    for block in listed.blockdevices.into_iter().filter(|block| block.kind == "disk" && block.size > 0) {
        let (obstacle, overwritable) = obstacle(&block).await;
        devices.push(Device {
            is_only_activated: block.activation().is_some(),
            // The kernel makes such a name up for an NVMe disk that has none.
            wwn: block.wwn.filter(|wwn| !wwn.starts_with("nvme.")).unwrap_or_default(),
            is_transient: block.rm || VIRTUAL.iter().any(|kind| block.path.starts_with(kind)),
            path: block.path,
            size_bytes: block.size,
            model: block.model.unwrap_or_default().trim().to_owned(),
            serial: block.serial.unwrap_or_default().trim().to_owned(),
            rotates: block.rota,
            obstacle,
            overwritable,
        });
    }
    refuse_other_paths(&mut devices);
    Ok(devices)
}

/// Without multipathd, each path to a disk is a device of its own, and the kernel protects only the one that is used.
fn refuse_other_paths(devices: &mut [Device]) {
    let is_used = |device: &Device| device.obstacle.starts_with(IN_USE);
    let used = Vec::from_iter(devices.iter().filter(|device| is_used(device)).cloned());
    for device in devices.iter_mut().filter(|device| !device.wwn.is_empty() && !is_used(device)) {
        // Some firmware gives all its disks one WWN.
        if let Some(other) =
            used.iter().find(|other| other.wwn == device.wwn && other.serial == device.serial)
        {
            device.obstacle = format!("{IN_USE} as {}", other.path);
            device.overwritable = false;
        }
    }
}

/// The disk that has this path or link. Tests use a regular file.
pub async fn examine(path: &Path) -> Result<Device, DiskError> {
    let named = Device { path: path.display().to_string(), ..Device::default() };
    let real = match path.canonicalize() {
        Ok(real) => real,
        Err(error) => return Ok(Device { obstacle: error.to_string(), ..named }),
    };
    if let Some(file) = real.metadata().ok().filter(|file| file.is_file() && file.len() >= SIZE_MIN) {
        let (obstacle, overwritable) = data_obstacle(&real.to_string_lossy()).await;
        return Ok(Device { size_bytes: file.len(), obstacle, overwritable, ..named });
    }
    Ok(match devices().await?.into_iter().find(|listed| Path::new(&listed.path) == real) {
        Some(listed) => Device { path: named.path, ..listed },
        None => Device { obstacle: "it is not a whole disk".to_owned(), ..named },
    })
}

/// Why the disk can't become an OSD, and whether its data is the only reason.
async fn obstacle(block: &Block) -> (String, bool) {
    // The kernel refuses this while anything has claimed the disk: also ZFS, or a mount in a container.
    let claimed = File::options()
        .read(true)
        .custom_flags(nix::libc::O_EXCL)
        .open(&block.path)
        .is_err_and(|error| error.kind() == ErrorKind::ResourceBusy);
    if claimed || block.is_used() {
        return (block.activation().unwrap_or_else(|| IN_USE.to_owned()), false);
    }
    if block.ro {
        return ("it can only be read".to_owned(), false);
    }
    if block.size < SIZE_MIN {
        return ("it is smaller than 1 GiB".to_owned(), false);
    }
    if !block.children.is_empty() {
        let kinds =
            Vec::from_iter(block.children.iter().map(|part| part.fstype.as_deref().unwrap_or("unknown")));
        return (format!("it has partitions ({})", kinds.join(", ")), true);
    }
    data_obstacle(&block.path).await
}

async fn data_obstacle(path: &str) -> (String, bool) {
    match content(path).await {
        Ok(None) => (String::new(), false),
        Ok(Some(found)) => (format!("it holds data ({found})"), true),
        Err(error) => (error.to_string(), false),
    }
}

/// What kind of data a disk or a file holds. None: it is blank, as far as can be seen.
async fn content(path: &str) -> Result<Option<String>, DiskError> {
    let looked = Cmd::new("wipefs").args(["--no-act", "--json", "--", path]).run(ASK).await?;
    let mut kinds = Vec::new();
    if !looked.stdout.iter().all(u8::is_ascii_whitespace) {
        let found: Signatures = serde_json::from_slice(&looked.stdout)?;
        kinds.extend(found.signatures.into_iter().map(|found| found.kind));
    }
    if kinds.is_empty() && starts_with_data(path) {
        kinds.push("of unknown kind".to_owned());
    }
    Ok((!kinds.is_empty()).then(|| kinds.join(", ")))
}

/// Ceph's own label at the beginning of a disk is not known to all versions of wipefs.
fn starts_with_data(path: &str) -> bool {
    use std::io::Read as _;
    let mut start = [0; 4096];
    let read = File::open(Path::new(path)).and_then(|mut file| file.read_exact(&mut start));
    read.is_err() || start.iter().any(|byte| *byte != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_with_old_lvm_or_raid_names_what_frees_it() {
        let activation = |kind: &str, mountpoint: Option<&str>| {
            let holder =
                serde_json::json!({"path": "/dev/old", "size": 1, "type": kind, "mountpoints": [mountpoint]});
            let part =
                serde_json::json!({"path": "/dev/sdb1", "size": 1, "type": "part", "children": [holder]});
            let disk = serde_json::json!({"path": "/dev/sdb", "size": 1, "type": "disk", "children": [part]});
            serde_json::from_value::<Block>(disk).unwrap().activation()
        };
        assert!(activation("lvm", None).unwrap().contains("vgchange"));
        assert!(activation("raid1", None).unwrap().contains("`mdadm --stop /dev/old`"));
        assert_eq!([activation("lvm", Some("/")), activation("mpath", None)], [None, None]);
    }

    #[test]
    fn another_path_to_a_disk_in_use_is_not_overwritten() {
        let device = |path: &str, wwn: &str, obstacle: &str| Device {
            path: path.to_owned(),
            wwn: wwn.to_owned(),
            obstacle: obstacle.to_owned(),
            overwritable: obstacle != IN_USE,
            ..Device::default()
        };
        let mut devices = [
            device("/dev/sda", "0x5001", "it has partitions"),
            device("/dev/sdb", "0x5001", IN_USE),
            device("/dev/sdc", "0x5002", "it has partitions"),
            device("/dev/vda", "", IN_USE),
            device("/dev/vdb", "", "it has partitions"),
        ];
        refuse_other_paths(&mut devices);
        assert_eq!(devices[0].obstacle, "it is in use as /dev/sdb");
        assert_eq!(devices.map(|device| device.overwritable), [false, false, true, false, true]);
    }

    #[tokio::test]
    async fn data_is_recognised() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(8 << 20).unwrap();
        let path = file.path().to_str().unwrap().to_owned();
        assert_eq!(content(&path).await.unwrap(), None);
        std::fs::write(&path, [&b"bluestore block device\n"[..], &[0; 8192]].concat()).unwrap();
        assert!(content(&path).await.unwrap().is_some());
        std::fs::write(&path, vec![0; 1 << 20]).unwrap();
        let made = Cmd::new("mkswap").arg(&path).run(ASK).await;
        made.unwrap();
        assert_eq!(content(&path).await.unwrap().as_deref(), Some("swap"));
    }

    #[tokio::test]
    async fn a_disk_is_not_empty_after_wipefs() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(SIZE_MIN).unwrap();
        assert_eq!(examine(file.path()).await.unwrap().obstacle, "");
        Cmd::new("mkswap").arg(file.path()).run(ASK).await.unwrap();
        Cmd::new("wipefs").arg("--all").arg(file.path()).run(ASK).await.unwrap();
        let found = examine(file.path()).await.unwrap();
        assert_eq!((found.obstacle.as_str(), found.overwritable), ("it holds data (of unknown kind)", true));
        for unfit in ["/dev/null", "/dev/no-such-disk"] {
            let found = examine(Path::new(unfit)).await.unwrap();
            assert!(!found.obstacle.is_empty() && !found.overwritable, "{found:?}");
        }
    }
}
