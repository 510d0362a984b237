//! `pvc node`.

use clap::{Args, Subcommand, ValueEnum};

use super::bmc::{BmcCommand, PowerWord};
use super::enrollment::EnrollmentCommand;
use super::{Last, Wait, Watch};

#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// List nodes
    List(NodeList),
    /// Show the details of a node
    Info { node: String },
    /// Show the log of a node's daemon
    Log {
        node: String,
        /// Number of lines to start with, 1 to 10000
        #[arg(short, long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10000))]
        lines: u32,
        /// Keep printing new lines
        #[arg(short, long)]
        follow: bool,
    },
    /// Show a node's past events: silences, fences, maintenance
    History {
        node: String,
        #[command(flatten)]
        newest: Last,
    },
    /// Change a node's settings
    #[command(visible_alias = "modify")]
    Update {
        node: String,
        /// Whether new VMs may be placed on the node
        #[arg(long, value_enum, required_unless_present_any = ["on_return", "isolation", "on_shutdown"])]
        schedulable: Option<OnOff>,
        /// What the node does when it returns after a fence
        #[arg(long, value_enum)]
        on_return: Option<OnReturnWord>,
        /// What happens to the node's VMs when it is cut off from the cluster. keep: they continue to run. stop: the
        /// node's guard stops them after the fence delay, so that they can start elsewhere even if the BMC is dead
        #[arg(long, value_enum)]
        isolation: Option<IsolationWord>,
        /// What happens to the node's VMs when its host shuts down. move: they move away and return later. stop: they
        /// are shut down, and started when the host is back. keep: they end with the host, and are started when it is
        /// back
        #[arg(long, value_enum)]
        on_shutdown: Option<OnShutdownWord>,
        /// Fail unless the node has this revision
        #[arg(long, value_name = "REVISION", default_value_t = 0, hide_default_value = true)]
        expected_revision: u64,
    },
    /// Make a coordinator the primary, which holds the floating address, gateways and DHCP
    Primary {
        #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
        node: String,
    },
    /// Transfer the primary's role to any other coordinator
    Secondary {
        #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
        node: String,
    },
    /// Exit with 0 if a node is the primary, otherwise with 1
    #[command(hide = true)]
    IsPrimary {
        /// Default: this host
        node: Option<String>,
    },
    /// Put a node into maintenance: move its VMs away, and place no new ones there
    #[command(alias = "drain")]
    Flush {
        node: String,
        /// Show where each VM would go, but change nothing
        #[arg(long)]
        dry_run: bool,
        /// Shut down VMs that fit nowhere else or cannot be moved, until the node is ready again
        #[arg(long)]
        stop_unmovable: bool,
        #[command(flatten)]
        wait: Wait,
    },
    /// End a node's maintenance. It accepts VMs again, and the VMs that left it return
    Ready {
        node: String,
        /// Do not bring back the VMs that left it
        #[arg(long)]
        no_return: bool,
        #[command(flatten)]
        wait: Wait,
    },
    /// Confirm that no VM runs on a node, when the cluster waits for its VMs after a restore or recovery
    ConfirmOff { node: String },
    /// Make certain that a node can no longer write to VM disks, and start its VMs elsewhere
    Fence {
        node: String,
        /// Confirm that the node is off. This is accepted as proof, unless a coordinator hears the node. If it is wrong, VMs run twice
        #[arg(long, conflicts_with = "force")]
        confirm_off: bool,
        /// Fence the node even if it is reachable. Its VMs are killed
        #[arg(long)]
        force: bool,
    },
    /// Manage the BMC that can power a node off when the node does not answer
    #[command(subcommand)]
    Bmc(BmcCommand),
    /// Manage the hosts' bonds, VLANs and addresses
    #[command(subcommand)]
    Network(super::layout::LayoutCommand),
    /// Power a node on or off through its BMC, like its power button, or show the power state
    Power {
        node: String,
        #[arg(value_enum)]
        to: PowerWord,
        /// Cut the power even if VMs are placed on the node, or the quorum or Ceph needs it
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        wait: Wait,
    },
    #[command(flatten)]
    Enrollment(EnrollmentCommand),
    /// Make a Debian server a node of this cluster, over ssh, or let it replace a dead node
    #[command(visible_alias = "create")]
    Add(Box<super::install::AddNode>),
    /// Remove a node that has no VMs. Its certificate is then refused
    Remove { node: String },
}

#[derive(Clone, Debug, Default, Args)]
pub struct NodeList {
    /// Regular expression to search for in the names
    pub limit: Option<String>,
    /// Show only nodes with this role
    #[arg(long, value_enum)]
    pub role: Option<RoleWord>,
    /// Show only nodes in this state
    #[arg(short, long, value_enum)]
    pub state: Option<ReachabilityWord>,
    #[command(flatten)]
    pub watch: Watch,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum OnOff {
    On,
    Off,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum OnReturnWord {
    /// Accept VMs again after one minute without problems
    Automatic,
    /// Like automatic, and bring back the VMs that left the node
    Home,
    /// Wait for `pvc node ready`
    Manual,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum IsolationWord {
    Keep,
    Stop,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum OnShutdownWord {
    Move,
    Stop,
    Keep,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum RoleWord {
    Coordinator,
    Hypervisor,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ReachabilityWord {
    NeverSeen,
    Reachable,
    Unreachable,
}
