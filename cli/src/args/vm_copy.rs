//! `pvc vm snapshot`, `clone`, `export` and `import`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::Wait;

#[derive(Clone, Debug, Args)]
pub struct Clone {
    /// VM to copy. If it runs, its disks are copied as they are at one moment
    pub vm: String,
    /// Name of the copy
    pub new_name: String,
    /// Start the copy
    #[arg(long)]
    pub start: bool,
    /// NIC of the copy, as for `vm create`, instead of those of the source. Can be repeated
    #[arg(long = "nic", value_name = "network=NETWORK")]
    pub nics: Vec<String>,
    #[command(flatten)]
    pub wait: Wait,
}

#[derive(Clone, Debug, Args)]
pub struct Export {
    /// VM to save. If it runs, its disks are saved as they are at one moment
    pub vm: String,
    /// New folder, for the VM's spec (NAME.yaml) and its disks as raw images
    pub folder: PathBuf,
}

#[derive(Clone, Debug, Args)]
pub struct Import {
    /// Folder that `pvc vm export` has made, or an OVA file
    pub source: PathBuf,
    /// NIC of the VM, as for `vm create`, instead of the saved ones. A VM from an OVA has only these. Can be repeated
    #[arg(long = "nic", value_name = "network=NETWORK")]
    pub nics: Vec<String>,
    /// Another name for the VM. Its volumes are renamed too, and its NICs get new MAC addresses
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Storage pool for the disks
    #[arg(short, long, default_value = "shared")]
    pub pool: String,
}

#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Take a snapshot of all disks of a VM, also while it runs
    Add {
        vm: String,
        snapshot: String,
        /// Save the memory of the running VM too. It stands still meanwhile. After `roll-back`, the VM goes on at this moment when
        /// it is started
        #[arg(long)]
        memory: bool,
        #[command(flatten)]
        wait: Wait,
    },
    /// List the snapshots of a VM
    List { vm: String },
    /// Give all disks of a VM that is off the content of a snapshot again. Snapshots stay
    RollBack {
        vm: String,
        snapshot: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// Rename a snapshot of a VM
    Rename { vm: String, snapshot: String, new_name: String },
    /// Delete a snapshot of a VM
    Remove {
        vm: String,
        snapshot: String,
        #[command(flatten)]
        wait: Wait,
    },
}
