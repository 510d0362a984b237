//! Options for the operating system of a VM: its image, its cloud-init settings, its screen.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use super::vm::Define;
use crate::spec::size::{parse_bytes, parse_mib};

#[derive(Clone, Debug, Args)]
pub struct Create {
    #[command(flatten)]
    pub define: Define,
    /// Start the VM
    #[arg(long, conflicts_with = "dry_run")]
    pub start: bool,
    /// Wait until cloud-init in the VM has finished
    #[arg(short, long, requires = "start")]
    pub wait: bool,
}

#[derive(Clone, Debug, Args)]
pub struct Screen {
    pub vm: String,
    /// Save a picture of the screen in this file
    #[arg(long, value_name = "FILE", conflicts_with_all = ["viewer", "no_viewer"])]
    pub png: Option<PathBuf>,
    /// Program to show it with [default: remote-viewer or vncviewer]
    #[arg(long, value_name = "PROGRAM")]
    pub viewer: Option<PathBuf>,
    /// Only print the address for your own viewer
    #[arg(long, conflicts_with = "viewer")]
    pub no_viewer: bool,
}

#[derive(Clone, Debug, Args)]
pub struct Password {
    pub vm: String,
    /// User in the VM, such as root
    pub user: String,
    /// File whose first line is the password [default: asked for on the terminal]
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
    /// Read the password from the first line of stdin
    #[arg(long, conflicts_with = "password_file")]
    pub password_stdin: bool,
}

#[derive(Clone, Debug, Args)]
pub struct SshKeys {
    pub vm: String,
    /// User in the VM, such as root
    pub user: String,
    /// File with public keys to add, or one key. Can be repeated
    #[arg(long, value_name = "FILE")]
    pub add: Vec<String>,
    /// File with public keys to remove, or one key. Can be repeated
    #[arg(long, value_name = "FILE")]
    pub remove: Vec<String>,
}

/// How a VM gets its operating system.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Operating system")]
pub struct GuestFlags {
    /// Make the VM's first disk from this image
    #[arg(long, value_name = "IMAGE")]
    pub image: Option<String>,
    /// Size of the disk from --image or from the image of a profile, such as 20G [default: the image's]
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    pub size: Option<u64>,
    /// Storage pool for that disk [default: the image's]
    #[arg(long, value_name = "POOL")]
    pub pool: Option<String>,
    /// Put this CD image into a drive. The VM starts from it as long as its first disk is empty. Can be repeated
    #[arg(long, value_name = "IMAGE")]
    pub cdrom: Vec<String>,
    /// Kind of operating system: windows gets the devices, the clock and the firmware that it expects
    #[arg(long, value_enum)]
    pub os: Option<OsWord>,
    /// Firmware [default: bios]
    #[arg(long, value_enum)]
    pub firmware: Option<FirmwareWord>,
    /// Give the VM a TPM 2.0
    #[arg(long)]
    pub tpm: bool,
    /// Where to look for an operating system: disk, cdrom, network, or disk2 and so on, separated by commas [default: disk,cdrom]
    #[arg(long, value_name = "DEVICES", value_delimiter = ',')]
    pub boot_order: Vec<String>,
    /// How many vCPUs the VM can get while it runs
    #[arg(long, value_name = "COUNT")]
    pub max_vcpus: Option<u32>,
    /// How much memory the VM can get while it runs, such as 8G
    #[arg(long, value_name = "SIZE", value_parser = parse_mib)]
    pub max_memory: Option<u64>,
    /// Number of processor sockets that the VM sees [default: 1 for Windows, or if all hosts have Debian 13; else one for each core]
    #[arg(long, value_name = "COUNT")]
    pub sockets: Option<u32>,
    /// Number of vCPUs that the VM sees as threads of one core [default: 1]
    #[arg(long, value_name = "COUNT")]
    pub threads: Option<u32>,
    /// Serve the virtio and SCSI disks by a thread of their own
    #[arg(long)]
    pub io_thread: bool,
    /// Add a watchdog device: the VM restarts if its guest has armed it, and then hangs
    #[arg(long)]
    pub watchdog: bool,
    /// Only admins may change the VM, or use its console and its disks. Cannot be changed later
    #[arg(long)]
    pub admin_only: bool,
    /// Refuse the VM's removal
    #[arg(long)]
    pub protected: bool,
    /// No screen, keyboard and mouse, only the serial console
    #[arg(long)]
    pub no_screen: bool,
    /// File with public SSH keys for the image's own user, or one key. Can be repeated
    #[arg(long, value_name = "FILE")]
    pub ssh_key: Vec<String>,
    /// Another name for the image's own user
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// File with user-data for cloud-init: a cloud-config or a script. - reads from stdin
    #[arg(long, value_name = "FILE")]
    pub user_data: Option<PathBuf>,
    /// File with a network-config for cloud-init (version 2) [default: made from the NICs]
    #[arg(long, value_name = "FILE")]
    pub network_config: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum OsWord {
    /// Linux and all others
    Linux,
    Windows,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum FirmwareWord {
    Bios,
    Uefi,
    /// UEFI that starts only signed systems
    SecureBoot,
}
