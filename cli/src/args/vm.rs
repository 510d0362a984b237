//! `pvc vm`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};

use super::guest::{Create, GuestFlags, Password, Screen, SshKeys};
use super::vm_copy;
use super::vm_disk::{CdCommand, DiskCommand};
use super::vm_edit::{MemoryCommand, Meta, Modify, TagCommand, VcpuCommand};
use super::vm_network::NetworkCommand;
use super::{Last, Wait, Watch, parse_duration};
use crate::spec::size::parse_mib;

#[derive(Debug, Subcommand)]
pub enum VmCommand {
    /// Create a VM from an image or a CD. --start starts it
    #[command(after_help = CREATE_EXAMPLES)]
    Create(Box<Create>),
    /// Define a VM without starting it
    #[command(after_help = DEFINE_EXAMPLES)]
    Define(Define),
    /// List VMs
    List(VmList),
    /// Show the details of a VM
    Info { vm: String },
    /// Print a VM's libvirt XML or its spec
    Dump {
        vm: String,
        /// Print the spec as YAML, in the form that `define` and `modify` accept
        #[arg(long)]
        spec: bool,
    },
    /// Start a VM, also from the states `failed` and `disabled`
    Start {
        #[command(flatten)]
        vms: Vms,
        /// Start the VM on this node, this time only
        #[arg(short = 't', long, value_name = "NODE")]
        node: Option<String>,
        #[command(flatten)]
        wait: Wait,
    },
    /// Shut a VM down through its power button. It is powered off if it does not stop within the grace period
    Shutdown {
        #[command(flatten)]
        vms: Vms,
        #[command(flatten)]
        grace: Grace,
        #[command(flatten)]
        wait: Wait,
    },
    /// Power a VM off immediately. It may lose data
    Stop {
        #[command(flatten)]
        vms: Vms,
        #[command(flatten)]
        wait: Wait,
    },
    /// Shut a VM down, as `shutdown` does, and start it again
    Restart {
        #[command(flatten)]
        vms: Vms,
        #[command(flatten)]
        grace: Grace,
        #[command(flatten)]
        wait: Wait,
    },
    /// Shut a VM down and disable it. Only `start` starts it again
    Disable {
        #[command(flatten)]
        vms: Vms,
        /// Power the VM off immediately. It may lose data
        #[arg(long, conflicts_with = "grace")]
        force: bool,
        #[command(flatten)]
        grace: Grace,
        #[command(flatten)]
        wait: Wait,
    },
    /// Rename a VM that is off
    Rename {
        vm: String,
        new_name: String,
        #[command(flatten)]
        expected: Expected,
    },
    /// Change a VM's spec: replace all of it from a file, or change only the given fields
    Modify(Modify),
    /// Change a VM's spec in an editor: $VISUAL, $EDITOR or `editor`
    Edit { vm: String },
    /// Show or change a VM's notes and its settings for placement and migration
    Meta(Meta),
    /// Manage a VM's tags
    #[command(subcommand)]
    Tag(TagCommand),
    /// Show or change a VM's number of virtual CPUs
    #[command(subcommand)]
    Vcpu(VcpuCommand),
    /// Show or change a VM's memory
    #[command(subcommand)]
    Memory(MemoryCommand),
    /// Manage a VM's disks
    #[command(subcommand)]
    Disk(DiskCommand),
    /// Change the CDs in a VM's drives
    #[command(subcommand)]
    Cd(CdCommand),
    /// Manage a VM's NICs
    #[command(subcommand)]
    Network(NetworkCommand),
    /// Remove a VM that is off, but keep its volumes
    Undefine {
        #[command(flatten)]
        vms: Vms,
        #[command(flatten)]
        expected: Expected,
        #[command(flatten)]
        wait: Wait,
    },
    /// Remove a VM that is off, and the volumes that were created with it
    ///
    /// Keeps volumes that were attached to the VM, and volumes of unknown origin. The confirmation prompt lists both.
    #[command(visible_alias = "delete")]
    Remove {
        #[command(flatten)]
        vms: Vms,
        /// Delete all volumes of the VM, also those that were attached to it
        #[arg(long)]
        attached_volumes: bool,
        #[command(flatten)]
        expected: Expected,
        #[command(flatten)]
        wait: Wait,
    },
    /// Show which live migrations would free enough memory and vCPUs for a VM. Changes nothing
    Fit { vm: String },
    /// Move a VM to another node temporarily. Its home node stays the same
    Migrate {
        #[command(flatten)]
        vms: Vms,
        /// Target node [default: chosen by the scheduler]
        #[arg(short = 't', long, value_name = "NODE")]
        node: Option<String>,
        #[command(flatten)]
        method: Method,
        #[command(flatten)]
        wait: Wait,
    },
    /// Move a migrated VM back to its home node
    Unmigrate {
        #[command(flatten)]
        vms: Vms,
        #[command(flatten)]
        method: Method,
        #[command(flatten)]
        wait: Wait,
    },
    /// Move a VM permanently: the target becomes its home node
    Move {
        #[command(flatten)]
        vms: Vms,
        /// Target node [default: chosen by the scheduler]
        #[arg(short = 't', long, value_name = "NODE")]
        node: Option<String>,
        #[command(flatten)]
        method: Method,
        #[command(flatten)]
        wait: Wait,
    },
    /// Open a VM's serial console. Press Ctrl-] to detach
    Console {
        vm: String,
        /// If stdin is not a terminal: after its end, detach when the VM has been silent for this long
        #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "2s")]
        linger: Duration,
    },
    /// Show a VM's screen in a viewer for VNC
    Screen(Screen),
    /// Manage the snapshots of a VM: copies of all its disks from one moment
    #[command(subcommand)]
    Snapshot(vm_copy::SnapshotCommand),
    /// Copy a VM with its disks, also while it runs
    Clone(vm_copy::Clone),
    /// Save a VM in a new directory, with its disks
    Export(vm_copy::Export),
    /// Create a VM from a directory that `export` has made, or from the files of VMware, Proxmox or libvirt
    Import(vm_copy::Import),
    /// Set the password of a user in a VM. The VM needs the package qemu-guest-agent
    Password(Password),
    /// Show or change the SSH keys of a user in a VM. The VM needs the package qemu-guest-agent
    SshKeys(SshKeys),
    /// Show a VM's cloud-init data
    Seed { vm: String },
    /// Make the operating system of a VM set itself up again at its next start, with new host keys
    Reseed { vm: String },
    /// Show a VM's past events: starts, moves, ends
    History {
        vm: String,
        #[command(flatten)]
        newest: Last,
    },
    /// Show the log of a VM's serial console
    Log {
        vm: String,
        /// Number of lines to start with, 1 to 10000
        #[arg(short, long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10000))]
        lines: u32,
        /// Keep printing new output
        #[arg(short, long)]
        follow: bool,
    },
}

const CREATE_EXAMPLES: &str = "\
Examples:
  pvc vm create web1 --image debian-13 --size 20G --nic network=lan --ssh-key ~/.ssh/id_ed25519.pub --start --wait
  pvc vm create win1 --os windows --cdrom windows-2025 --disk win1-root:60G --nic network=lan --start
Without --vcpus and --memory, the VM gets 2 vCPUs and 2 GiB.";

const DEFINE_EXAMPLES: &str = "\
Examples:
  pvc vm define web1 -f web1.yaml
  pvc vm define web1 --vcpus 2 --memory 2G --disk web1-root:10G --nic network=1001 --tag web
  pvc vm define old1 --xml old1.xml

A spec file holds the fields of VmSpec; sizes may have K, M, G or T:
  vcpus: 2
  memory: 2G
  disks:
    - volume: web1-root
      size: 10G
  nics:
    - network: 1001";

#[derive(Clone, Debug, Args)]
pub struct Define {
    pub vm: String,
    /// YAML or JSON file with the spec. - reads from stdin
    #[arg(short, long, value_name = "FILE", conflicts_with = "xml")]
    pub file: Option<PathBuf>,
    /// File with a libvirt domain XML, such as the output of `dump`. - reads from stdin
    #[arg(long, value_name = "FILE")]
    pub xml: Option<PathBuf>,
    #[command(flatten)]
    pub spec: SpecFlags,
    #[command(flatten)]
    pub guest: GuestFlags,
    /// Profile whose settings the VM gets, unless they are given here. Can be repeated: later ones override earlier ones
    #[arg(long = "profile", value_name = "PROFILE", value_delimiter = ',')]
    pub profiles: Vec<String>,
    /// Value of a variable of the profiles. Can be repeated
    #[arg(long = "var", value_name = "NAME=VALUE", requires = "profiles")]
    pub variables: Vec<String>,
    /// UUID of the VM, which its guest sees too [default: that of the XML, or a new one]
    #[arg(long)]
    pub uuid: Option<String>,
    /// Check the request but change nothing
    #[arg(long)]
    pub dry_run: bool,
}

/// The VMs that a command is for.
#[derive(Clone, Debug, Args)]
#[group(required = true, multiple = false)]
pub struct Vms {
    /// One VM or several
    #[arg(value_name = "VM")]
    pub vms: Vec<String>,
    /// All VMs with this tag. Can be repeated: then they need all these tags
    #[arg(short = 'g', long = "tag", value_name = "TAG", value_delimiter = ',')]
    pub tags: Vec<String>,
}

/// A VM's spec as options. They take precedence over a spec file or an XML.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Spec")]
pub struct SpecFlags {
    /// Number of virtual CPUs, 1 to 512
    #[arg(long, value_name = "COUNT")]
    pub vcpus: Option<u32>,
    /// Memory in MiB, or with a unit, such as 2G
    #[arg(long, value_name = "SIZE", value_parser = parse_mib)]
    pub memory: Option<u64>,
    /// Disk. VOLUME uses an existing volume, VOLUME:SIZE creates it if missing. Optional: ,bus=scsi ,pool=NAME ,ro
    /// ,image=IMAGE ,cdrom ,serial= ,pci= ,iops=COUNT and ,rate=SIZE per second
    #[arg(long = "disk", value_name = "VOLUME[:SIZE]")]
    pub disks: Vec<String>,
    /// NIC (at most 16): network=NUMBER, network=upstream, cluster or storage, or bridge=NAME. Optional: ,mac= ,model=
    /// ,link=up|down ,rate-in= ,rate-out= ,spoof-check=on|off ,address=IP ,queues=COUNT ,name= ,pci=
    #[arg(long = "nic", value_name = "network=NETWORK")]
    pub nics: Vec<String>,
    /// Tag. Can be repeated; a VM has at most 64 tags
    #[arg(short = 'g', long = "tag", value_name = "TAG", value_delimiter = ',')]
    pub tags: Vec<String>,
    /// Note. Can be repeated; a VM has at most 64 notes of up to 1024 characters each
    #[arg(long = "meta", value_name = "KEY=VALUE")]
    pub meta: Vec<String>,
    /// Node that the VM may run on. Can be repeated
    #[arg(long = "node-limit", value_name = "NODE", value_delimiter = ',')]
    pub node_limit: Vec<String>,
    /// Home node [default: chosen at the first start]
    #[arg(long, value_name = "NODE")]
    pub home: Option<String>,
    /// Boot this kernel directly. The path is on the host, in a storage pool's directory
    #[arg(long, value_name = "PATH")]
    pub kernel: Option<String>,
    /// Initrd for the kernel
    #[arg(long, value_name = "PATH", requires = "kernel")]
    pub initrd: Option<String>,
    /// Command line for the kernel
    #[arg(long, value_name = "TEXT", requires = "kernel")]
    pub cmdline: Option<String>,
    /// Migration method
    #[arg(long = "migration-method", value_name = "METHOD", value_enum)]
    pub migration_method: Option<MethodWord>,
    /// Maximum pause during a live migration, in ms
    #[arg(long = "max-downtime", value_name = "MS")]
    pub max_downtime: Option<u32>,
    /// Time that the VM gets to shut down before it is powered off: seconds, or with a unit, such as 3m
    #[arg(long = "shutdown-grace", value_name = "TIME", value_parser = parse_duration)]
    pub shutdown_grace: Option<Duration>,
    /// Number of restarts within ten minutes before a crashing VM is no longer restarted
    #[arg(long = "max-restarts", value_name = "COUNT")]
    pub max_restarts: Option<u32>,
    /// Priority when there is not enough capacity for all VMs: the highest is placed first. 0 to 1000 [default: 100]
    #[arg(long, value_name = "NUMBER")]
    pub priority: Option<u32>,
    /// Do not restart the VM elsewhere automatically when its node is dead
    #[arg(long = "no-recover")]
    pub no_recover: bool,
    /// CPU model as named by libvirt [default: the host's]
    #[arg(long = "cpu-model", value_name = "NAME")]
    pub cpu_model: Option<String>,
    /// Machine type: pc or q35
    #[arg(long, value_name = "TYPE")]
    pub machine: Option<String>,
}

#[derive(Clone, Debug, Default, Args)]
pub struct VmList {
    /// Regular expression to search for in the names
    pub limit: Option<String>,
    /// Show only VMs on this node
    #[arg(short = 't', long, value_name = "NODE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub node: Option<String>,
    /// Show only VMs in this state
    #[arg(short, long, value_enum)]
    pub state: Option<PhaseWord>,
    /// Show only VMs with this tag. Can be repeated
    #[arg(short = 'g', long = "tag", value_name = "TAG", value_delimiter = ',')]
    pub tags: Vec<String>,
    /// Invert the filters: list the VMs that do not match
    #[arg(short, long)]
    pub negate: bool,
    /// Show the addresses that the VMs report. They need the package qemu-guest-agent
    #[arg(short, long, conflicts_with = "watch")]
    pub addresses: bool,
    #[command(flatten)]
    pub watch: Watch,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum PhaseWord {
    Stopped,
    /// Off until an administrator starts it
    Disabled,
    Pending,
    Starting,
    Running,
    Blocked,
    ShuttingDown,
    Migrating,
    Backoff,
    Failed,
    Unknown,
    Deleting,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum MethodWord {
    /// Move the VM while it runs
    Live,
    /// Shut the VM down, and start it on the target
    Shutdown,
}

#[derive(Clone, Copy, Debug, Args)]
pub struct Method {
    /// Migration method [default: the VM's setting]
    #[arg(short, long, value_enum)]
    pub method: Option<MethodWord>,
}

#[derive(Clone, Copy, Debug, Args)]
pub struct Grace {
    /// Time that the VM gets to shut down, such as 60s [default: the VM's setting]
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub grace: Option<Duration>,
}

#[derive(Clone, Copy, Debug, Default, Args)]
pub struct Expected {
    /// Fail unless the VM has this revision
    #[arg(long, value_name = "REVISION", default_value_t = 0, hide_default_value = true)]
    pub expected_revision: u64,
}
