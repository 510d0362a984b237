//! `pvc storage`.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};

use super::{Wait, Watch};
use crate::spec::size::{SizeError, parse_bytes};

#[derive(Debug, Subcommand)]
pub enum StorageCommand {
    /// Show the storage pools, and what Ceph says of itself
    #[command(alias = "util")]
    Status,
    /// Measure a pool from each node, on a scratch volume
    Benchmark {
        pool: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// Manage volumes, the disks of VMs
    #[command(subcommand)]
    Volume(VolumeCommand),
    /// Manage storage pools
    #[command(subcommand)]
    Pool(PoolCommand),
    /// Manage OSDs: disks on which Ceph stores data
    #[command(subcommand)]
    Osd(OsdCommand),
    /// Begin a Ceph cluster, or use one of the site
    #[command(subcommand)]
    Ceph(CephCommand),
}

#[derive(Debug, Subcommand)]
pub enum CephCommand {
    /// Begin a Ceph cluster on the nodes. Coordinators get its monitors; `pvc storage osd add` gives it disks
    Init,
    /// Use a Ceph cluster that the site has already. Repeat it to change monitors, user or key
    Connect {
        /// Address of a monitor; can be given several times
        #[arg(long = "monitor", value_name = "ADDRESS", required = true)]
        monitors: Vec<String>,
        /// Name with which hosts log in: pvc for client.pvc
        #[arg(long, default_value = "pvc")]
        user: String,
        /// File with the key, as `ceph auth get-key client.pvc` prints it; - reads standard input
        #[arg(long, value_name = "FILE")]
        key_file: PathBuf,
    },
    /// Use the site's Ceph cluster no more
    Disconnect,
    /// Make new monitors from the OSDs after all were lost, and take the OSDs of all nodes back
    Rebuild {
        /// Go on although nodes or OSDs are missing. They must never return
        #[arg(long)]
        force: bool,
    },
    /// Replace the keys of the cluster's own Ceph, such as after a host was removed. VMs keep running
    RotateKeys,
}

#[derive(Debug, Subcommand)]
pub enum PoolCommand {
    /// Add a storage pool: in Ceph, or in a directory or an LVM thin pool that the hosts have
    #[command(visible_alias = "create")]
    Add(PoolAdd),
    /// Change a storage pool
    Modify {
        name: String,
        /// In Ceph: move the data to OSDs of this class, such as ssd; default means all OSDs
        #[arg(long, value_name = "CLASS")]
        class: Option<String>,
        #[command(flatten)]
        settings: PoolSettings,
    },
    /// List the storage pools
    List,
    /// Show a storage pool. For a local pool, the sums of all its nodes
    Info { name: String },
    /// Remove an empty storage pool
    Remove { name: String },
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("outside").conflicts_with_all(["placement_groups", "copies", "least", "class", "quota", "replcfg"]))]
pub struct PoolAdd {
    /// In a Ceph cluster of the site, a pool of this name must exist
    pub name: String,
    /// The least number of placement groups [default: they follow the number of OSDs]
    pub placement_groups: Option<u32>,
    /// Use this directory, which all hosts share, instead of Ceph
    #[arg(long, value_name = "DIRECTORY", group = "outside")]
    pub directory: Option<String>,
    /// Use this directory of each host's own
    #[arg(long, value_name = "DIRECTORY", group = "outside")]
    pub local_directory: Option<String>,
    /// Use this LVM thin pool of each host's own
    #[arg(long, value_name = "GROUP/THINPOOL", group = "outside")]
    pub lvm_thin: Option<String>,
    /// In Ceph: keep the data only on OSDs of this class, such as ssd
    #[arg(short = 't', long, alias = "tier", value_name = "CLASS")]
    pub class: Option<String>,
    /// --replicas and --least, as the Python PVC writes them
    #[arg(long, value_name = "copies=3,mincopies=2", value_parser = replication, conflicts_with_all = ["copies", "least"])]
    pub replcfg: Option<(u32, u32)>,
    #[command(flatten)]
    pub settings: PoolSettings,
}

#[derive(Debug, Args)]
pub struct PoolSettings {
    /// In Ceph: number of replicas of all data, each on another host [default: 3]
    #[arg(long = "replicas", alias = "copies", value_name = "COUNT")]
    pub copies: Option<u32>,
    /// In Ceph: VMs wait while there are fewer copies than this [default: 2, or 1 for fewer than 3 copies]
    #[arg(long, value_name = "COPIES")]
    pub least: Option<u32>,
    /// In Ceph: take no more data than this, such as 500G, or none
    #[arg(long, value_name = "SIZE", value_parser = quota)]
    pub quota: Option<u64>,
    /// Outside Ceph: the nodes that have the pool, separated by commas [default: all]
    #[arg(long, value_name = "NODES", value_delimiter = ',')]
    pub nodes: Vec<String>,
}

fn quota(text: &str) -> Result<u64, SizeError> {
    if matches!(text, "none" | "0") { Ok(0) } else { parse_bytes(text) }
}

fn memory_target(text: &str) -> Result<u64, SizeError> {
    if text == "default" { Ok(0) } else { parse_bytes(text) }
}

fn replication(text: &str) -> Result<(u32, u32), &'static str> {
    let number = |key| text.split(',').find_map(|part| part.trim().strip_prefix(key)?.parse().ok());
    number("copies=").zip(number("mincopies=")).ok_or("it must have the form copies=3,mincopies=2")
}

#[derive(Debug, Subcommand)]
pub enum OsdCommand {
    /// Give disks of a node to Ceph
    #[command(visible_alias = "create")]
    Add {
        node: String,
        /// Such as /dev/sdb; `pvc storage osd devices NODE` lists them
        #[arg(required = true)]
        devices: Vec<String>,
        /// Destroy what the disks hold
        #[arg(long)]
        overwrite: bool,
        /// Keep their databases on this faster disk. Several OSDs can share it
        #[arg(long, value_name = "DEVICE")]
        db: Option<String>,
        /// Room for each database [default: 4 % of its disk]
        #[arg(long, value_name = "SIZE", value_parser = parse_bytes, requires = "db")]
        db_size: Option<u64>,
        /// Encrypt the disks. Ceph's monitors keep the keys
        #[arg(long)]
        encrypt: bool,
        /// Class of the disks, such as ssd [default: what they say]
        #[arg(long, value_name = "CLASS")]
        class: Option<String>,
    },
    /// Put a new disk in the place of an OSD, on the same node: its data moves first
    Replace {
        id: u32,
        /// Such as /dev/sdb
        device: String,
        /// Destroy what the disk holds
        #[arg(long)]
        overwrite: bool,
        #[command(flatten)]
        wait: super::Wait,
    },
    /// List the OSDs
    List,
    /// List the disks of a node, and which of them Ceph could use
    Devices { node: String },
    /// Let the light of an OSD's disk blink
    Locate {
        id: u32,
        /// Turn it off again
        #[arg(long)]
        off: bool,
    },
    /// Set how much memory each OSD aims to use
    Memory {
        /// Such as 2G; or default: a tenth of the host's memory, from 896M to 4G
        #[arg(value_parser = memory_target)]
        size: u64,
        /// Only for the OSDs of this node
        #[arg(long)]
        node: Option<String>,
    },
    /// Set a flag of all OSDs: noout, noin, nobackfill, norebalance, norecover, noscrub or nodeep-scrub
    Set { flag: String },
    /// Clear a flag of all OSDs
    Unset { flag: String },
    /// Move the data of an OSD to others
    Out { id: u32 },
    /// Let an OSD have data again
    In { id: u32 },
    /// Remove an OSD. Refused while any data needs it
    Remove { id: u32 },
}

#[derive(Debug, Subcommand)]
pub enum VolumeCommand {
    /// Create an empty volume
    #[command(visible_alias = "create")]
    Add {
        name: String,
        /// Size, such as 10G; up to 64T
        #[arg(value_parser = parse_bytes)]
        size: u64,
        /// Storage pool
        #[arg(short, long, default_value = "shared")]
        pool: String,
        /// In a local pool: the node for the volume
        #[arg(long)]
        node: Option<String>,
        #[command(flatten)]
        wait: Wait,
    },
    /// Create a volume from a disk image on this computer, in any format that `pvc image add` takes
    #[command(alias = "upload")]
    Import {
        name: String,
        /// File, block device or pipe; - is stdin. A pipe is first stored in TMPDIR
        file: PathBuf,
        /// The file is the content of the disk, as `export` writes it, whatever it looks like
        #[arg(long)]
        raw: bool,
        /// Storage pool
        #[arg(short, long, default_value = "shared")]
        pool: String,
        /// In a local pool: the node for the volume
        #[arg(long)]
        node: Option<String>,
        #[command(flatten)]
        wait: Wait,
    },
    /// Save a volume in a new file, as a raw image. Its VM must be off, unless you name a snapshot
    Export {
        name: String,
        file: PathBuf,
        /// Save this snapshot of the volume
        #[arg(long, value_name = "SNAPSHOT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
        snapshot: Option<String>,
    },
    /// List volumes
    List(VolumeList),
    /// Show the details of a volume
    Info { name: String },
    /// Take an RBD image over as a volume, with its snapshots. It is renamed, not copied. Refused while it is open
    Adopt {
        #[arg(value_name = "POOL/IMAGE")]
        image: String,
        /// Name of the volume [default: like the image's]
        name: Option<String>,
        #[command(flatten)]
        wait: Wait,
    },
    /// Undo an adoption: the image gets its earlier name, and keeps its data
    Release {
        name: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// Protect a volume or an image against its removal, or end that
    Modify {
        name: String,
        #[arg(long, value_enum)]
        protected: super::node::OnOff,
    },
    /// Rename a volume, also while a VM uses it
    Rename { name: String, new_name: String },
    /// Move a volume to another storage pool, also while its VM runs
    Move {
        name: String,
        pool: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// Enlarge a volume. Volumes cannot shrink
    Resize {
        name: String,
        /// New size, such as 20G
        #[arg(value_parser = parse_bytes)]
        size: u64,
        #[command(flatten)]
        wait: Wait,
    },
    /// Copy a volume
    Clone {
        source: String,
        name: String,
        /// Copy this snapshot of the volume
        #[arg(long, value_name = "SNAPSHOT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
        snapshot: Option<String>,
        /// Storage pool for the copy [default: the source's]
        #[arg(short, long)]
        pool: Option<String>,
        /// Size of the copy [default: the source's]
        #[arg(long, value_parser = parse_bytes)]
        size: Option<u64>,
        #[command(flatten)]
        wait: Wait,
    },
    /// Delete a volume and its snapshots. No VM may use it
    Remove {
        name: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// Manage the snapshots of a volume
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
}

#[derive(Clone, Debug, Args)]
pub struct VolumeList {
    /// Regular expression to search for in the names
    pub limit: Option<String>,
    /// Show only volumes in this pool
    #[arg(short, long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub pool: Option<String>,
    #[command(flatten)]
    pub watch: Watch,
}

#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Create a snapshot (at most 64 of a volume), also while a VM uses the volume
    #[command(visible_alias = "create")]
    Add {
        volume: String,
        snapshot: String,
        /// One line about the snapshot
        #[arg(long, value_name = "TEXT")]
        description: Option<String>,
        #[command(flatten)]
        wait: Wait,
    },
    /// Delete a snapshot
    Remove {
        volume: String,
        snapshot: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// Roll a volume back to a snapshot. The VM that uses the volume must be off
    #[command(name = "rollback", alias = "roll-back")]
    RollBack {
        volume: String,
        snapshot: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// Rename a snapshot
    Rename { volume: String, snapshot: String, new_name: String },
    /// List a volume's snapshots
    List { volume: String },
}
