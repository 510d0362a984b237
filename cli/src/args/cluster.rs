//! `pvc cluster`.

use std::path::PathBuf;

use clap::{Subcommand, ValueEnum};

use super::authority::AuthorityCommand;
use super::node::OnOff;
use super::upgrade::UpgradeArgs;
use super::{Last, Wait, parse_duration};

#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Make a cluster of Debian servers, over ssh: with storage, a network, an image and the web interface
    Create(Box<super::install::Create>),
    /// End a cluster for good, over ssh: power its VMs off, wipe Ceph's disks, and clean the hosts
    #[command(visible_alias = "remove")]
    Destroy(super::install::Destroy),
    /// Show the state and health of the cluster. With --verbose also its settings, and the internals of the store
    #[command(visible_alias = "info")]
    Status,
    /// Show the cluster's past events: changes of the primary, storm brake, restores
    History {
        /// Include the events of all objects: VMs, volumes, nodes and networks, also removed ones
        #[arg(short, long)]
        all: bool,
        #[command(flatten)]
        newest: Last,
    },
    /// Change the cluster's settings
    #[command(group = clap::ArgGroup::new("setting").required(true).multiple(true)
        .args([
            "name",
            "web_address",
            "web_on_coordinators",
            "replace_voter_after",
            "fence_delay",
            "hang_timeout",
            "admission",
            "migrations_per_node",
            "migration_bandwidth",
            "migration_network",
            "storage_network",
            "balance",
            "floating_address",
            "floating_device",
            "strict_roles",
        ]))]
    #[command(visible_alias = "modify")]
    Set {
        /// What people call the cluster
        #[arg(long)]
        name: Option<String>,
        /// Where `pvc ui` finds the web interface, such as https://pvc.example.org:7370
        #[arg(long, value_name = "URL")]
        web_address: Option<String>,
        /// Whether `pvc node add` starts the web interface on a new coordinator
        #[arg(long, value_enum, ignore_case = true)]
        web_on_coordinators: Option<OnOff>,
        /// Replace a voter with a standby after it has been unreachable for this time: 5s to 1d, or `never`
        #[arg(long, value_name = "TIME", value_parser = parse_replace_after)]
        replace_voter_after: Option<u32>,
        /// How long a host must be silent before it is powered off or blocked: 3s to 10m. One that is off is recovered sooner
        #[arg(long, value_name = "TIME", value_parser = parse_seconds)]
        fence_delay: Option<u32>,
        /// How long a VM's QEMU or storage may hang before the VM is restarted where it can run: 30s to 1h, or `never`
        #[arg(long, value_name = "TIME", value_parser = parse_seconds_or_never)]
        hang_timeout: Option<u32>,
        /// What to do about the start of a VM that leaves too little capacity to recover from the death of any one node
        #[arg(long, value_enum)]
        admission: Option<AdmissionWord>,
        /// Maximum number of simultaneous migrations from one node, and to one node: 1 to 16
        #[arg(long, value_name = "COUNT")]
        migrations_per_node: Option<u32>,
        /// Limit of each migration per second, such as 500M; or `none`
        #[arg(long, value_name = "SIZE", value_parser = parse_bandwidth)]
        migration_bandwidth: Option<u32>,
        /// Subnet that carries migrations, such as 10.0.20.0/24; or `none` for the cluster network
        #[arg(long, value_name = "SUBNET")]
        migration_network: Option<String>,
        /// Subnet of PVC's own Ceph, or `none` for the cluster network. A running Ceph moves there host by host
        #[arg(long, value_name = "SUBNET")]
        storage_network: Option<String>,
        /// Whether the cluster moves VMs to better nodes automatically
        #[arg(long, value_enum)]
        balance: Option<BalanceWord>,
        /// Floating address of the primary, such as 10.0.0.9/24 or 2001:db8::9/64; or `none`
        #[arg(long, value_name = "ADDRESS")]
        floating_address: Option<String>,
        /// Network device for the floating address. A coordinator without it uses its device in that subnet
        #[arg(long, value_name = "DEVICE")]
        floating_device: Option<String>,
        /// Keep console logs and user-data from viewers, and the hosts' networks from operators
        #[arg(long, value_enum, ignore_case = true)]
        strict_roles: Option<OnOff>,
        /// Fail unless the cluster's settings have this revision
        #[arg(long, value_name = "REVISION", default_value_t = 0, hide_default_value = true)]
        expected_revision: u64,
    },
    /// Show for each node which VMs would stay off if it died
    Failures,
    /// Show or carry out moves that balance the cluster: first for broken affinity rules, then for memory load
    Balance {
        /// Show the moves but change nothing (default)
        #[arg(long, conflicts_with = "apply")]
        dry_run: bool,
        /// Carry out the moves
        #[arg(long)]
        apply: bool,
        #[command(flatten)]
        wait: Wait,
    },
    /// Prove the hardware: hosts, networks, disks, migrations and BMCs; on request also bond ports and fences
    Test(super::cluster_test::ClusterTestArgs),
    /// Install new packages on all nodes, one after the other. VMs keep running
    Upgrade(UpgradeArgs),
    /// Shut all VMs down, then power all hosts off. The VMs start again when their hosts return
    Shutdown {
        /// Power off the VMs that still run after this time, up to 1h. A VM's own shorter --shutdown-grace counts
        #[arg(long, value_name = "TIME", default_value = "5m", value_parser = parse_duration)]
        grace: std::time::Duration,
        #[command(flatten)]
        wait: Wait,
    },
    /// Write a backup of the cluster's whole state to a file, and verify it
    Backup {
        /// Backup file. `-` writes to stdout
        file: PathBuf,
        /// Only verify an existing backup file. Needs no cluster
        #[arg(long)]
        verify: bool,
    },
    /// Restore a backup file into a new, empty cluster, where running VMs are found and adopted; or all from a repository
    Restore {
        // `requires = "from"` refuses none of these: clap waives it, because --from conflicts with the file.
        #[arg(required_unless_present = "from", conflicts_with_all = [
            "from", "access_key", "secret_key_file", "region", "s3_ca", "key_file", "pools", "start",
            "cluster", "at", "state", "tags", "instant", "rehearse", "text", "command", "within", "hold", "dry_run",
        ])]
        file: Option<PathBuf>,
        /// Copy of the old cluster's /etc/pvc/ca. It decrypts the keys of Ceph and its disks, and the BMCs' passwords
        #[arg(long, value_name = "DIR", conflicts_with = "from")]
        ca: Option<PathBuf>,
        #[command(flatten)]
        repository: Box<super::repository::FromRepository>,
        #[command(flatten)]
        choices: Box<super::cluster_restore::Choices>,
    },
    /// Take over the networks, VMs and volumes of a Python PVC from its backup. The disks stay in its Ceph, and VMs arrive off
    Import(Box<super::cluster_import::Import>),
    /// `disarm` and `arm`, which also succeed if nothing changes
    #[command(hide = true)]
    Maintenance { state: OnOff },
    /// Disable automatic fencing and recovery, for example during work on the network or the power supply
    Disarm {
        /// Reason, shown to other administrators
        #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
        reason: String,
    },
    /// Enable automatic fencing and recovery again
    Arm,
    /// Confirm that nodes which became unreachable together are dead. They are fenced, and their VMs start elsewhere
    ReleaseBrake,
    /// Manage the nodes that vote: 1, 3 or 5 of them
    #[command(subcommand)]
    Voter(VoterCommand),
    /// Show which node is the leader, or transfer leadership
    Leader {
        /// Transfer leadership to any other voter
        #[arg(long, conflicts_with = "to")]
        hand_over: bool,
        /// Transfer leadership to this voter
        #[arg(long, value_name = "NODE")]
        to: Option<String>,
    },
    /// Manage the cluster's CA, which signs all certificates
    #[command(subcommand)]
    Ca(AuthorityCommand),
    /// Manage faults: problems that need an administrator's attention
    #[command(subcommand)]
    Fault(FaultCommand),
    /// Show the outages of hosts and of the quorum, oldest first
    Incidents {
        /// Only those that have not ended
        #[arg(long)]
        open: bool,
    },
    /// Print the health in one line, for Nagios. Exit codes: 0 ok, 1 warning, 2 critical, 3 unknown
    Check,
    /// Write a support bundle without secrets: the state, and each host's settings and log
    Report {
        /// Such as report.tar.gz
        file: std::path::PathBuf,
    },
    /// Show changes, accesses and refusals, newest first
    Audit(Box<crate::commands::audit::Audit>),
    /// Manage single sign-on by OpenID Connect
    #[command(subcommand)]
    Oidc(crate::commands::oidc::OidcCommand),
    /// Show your identity and role in the cluster
    Whoami,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum AdmissionWord {
    /// Start the VM
    Off,
    /// Start the VM and report a fault
    Warn,
    /// Do not start the VM
    Refuse,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum BalanceWord {
    Manual,
    Automatic,
}

#[derive(Debug, Subcommand)]
pub enum VoterCommand {
    /// Make a coordinator a voter
    Add { node: String },
    /// Make a voter a standby. It keeps its copy of the state, and replaces a voter that dies
    Standby { node: String },
    /// Make a voter a plain hypervisor again
    Remove { node: String },
}

#[derive(Debug, Subcommand)]
pub enum FaultCommand {
    /// List faults
    List,
    /// Acknowledge faults
    Ack {
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
}

/// Parses seconds. 0 means never.
fn parse_replace_after(text: &str) -> Result<u32, String> {
    if text == "never" {
        return Ok(0);
    }
    let seconds = parse_duration(text).map_err(|error| error.to_string())?.as_secs();
    match u32::try_from(seconds) {
        Ok(seconds @ 5..=86_400) => Ok(seconds),
        _ => Err("5s to 1d, or never".to_owned()),
    }
}

fn parse_seconds_or_never(text: &str) -> Result<u32, String> {
    if text.eq_ignore_ascii_case("never") {
        return Ok(0);
    }
    Some(parse_seconds(text)?).filter(|seconds| *seconds > 0).ok_or_else(|| "it is too short".to_owned())
}

pub(super) fn parse_seconds(text: &str) -> Result<u32, String> {
    let seconds = parse_duration(text).map_err(|error| error.to_string())?.as_secs();
    u32::try_from(seconds).map_err(|_| "it is too long".to_owned())
}

/// In MiB per second. 0: no limit.
fn parse_bandwidth(text: &str) -> Result<u32, String> {
    if text.trim().eq_ignore_ascii_case("none") {
        return Ok(0);
    }
    let mib = pvc_model::written::parse_mib(text.trim().trim_end_matches("/s"))
        .map_err(|error| error.to_string())?;
    u32::try_from(mib).map_err(|_| "it is too large; use `none`".to_owned())
}
