//! `pvc vm network`.

use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use pvc_proto::v1::NicRate;

use super::vm::Expected;
use crate::spec::nic::{parse_rate, parse_rate_or_none};

#[derive(Debug, Subcommand)]
pub enum NetworkCommand {
    /// List a VM's NICs
    #[command(visible_alias = "list")]
    Get { vm: String },
    /// Add a NIC to a VM (at most 16). A running VM gets it immediately
    #[command(after_help = ADD_EXAMPLES)]
    #[command(visible_alias = "create")]
    Add(NicAdd),
    /// Change a VM's NIC, or move it to another network. Takes effect immediately in a running VM
    #[command(after_help = MODIFY_EXAMPLES)]
    Modify(NicModify),
    /// Remove a NIC from a VM. A running VM loses it immediately
    Remove {
        vm: String,
        /// The NIC's MAC address; or its network or bridge, if the VM has only one NIC there
        nic: String,
        #[command(flatten)]
        expected: Expected,
    },
}

const ADD_EXAMPLES: &str = "\
Examples:
  pvc vm network add web1 1001
  pvc vm network add web1 lan
  pvc vm network add web1 upstream --mac 52:54:00:12:34:56 --rate-out 100M
  pvc vm network add web1 --bridge br0 --link-down";

const MODIFY_EXAMPLES: &str = "\
Examples:
  pvc vm network modify web1 52:54:00:12:34:56 --network 1002
  pvc vm network modify web1 1001 --link down
  pvc vm network modify web1 1001 --rate-in 1G/2G/4M --rate-out none";

#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("attachment").required(true).args(["network", "bridge"]))]
pub struct NicAdd {
    pub vm: String,
    /// Client network (its number or description), or upstream, cluster or storage
    pub network: Option<String>,
    /// Attach the NIC to this bridge instead. The hosts' administrator must have created it
    #[arg(long, value_name = "NAME")]
    pub bridge: Option<String>,
    /// MAC address [default: chosen by the cluster]
    #[arg(long, value_name = "MAC")]
    pub mac: Option<String>,
    /// PCI address in the guest, such as 00:12 [default: the first free one]
    #[arg(long, value_name = "BUS:SLOT")]
    pub pci: Option<String>,
    /// NIC model: virtio, e1000e, e1000, vmxnet3 or rtl8139 [default: virtio]
    #[arg(long, value_name = "MODEL")]
    pub model: Option<String>,
    /// A name by which a spec refers to the NIC
    #[arg(long = "name", value_name = "NAME")]
    pub nic_name: Option<String>,
    /// Add the NIC with its link down, as if its cable were unplugged
    #[arg(long)]
    pub link_down: bool,
    /// Limit for traffic to the VM: bits/s, such as 100M; optionally with a peak rate and a burst in bytes:
    /// 100M/200M/1M
    #[arg(long, value_name = "RATE", value_parser = parse_rate)]
    pub rate_in: Option<NicRate>,
    /// Limit for traffic from the VM, in the same form
    #[arg(long, value_name = "RATE", value_parser = parse_rate)]
    pub rate_out: Option<NicRate>,
    /// Allow the VM to send with any MAC address and any IP address
    #[arg(long)]
    pub no_spoof_check: bool,
    /// Additional IP address that the VM may use. Can be repeated, at most 64 times
    #[arg(long = "address", value_name = "IP")]
    pub addresses: Vec<String>,
    /// With the model virtio: how many vCPUs can work on the NIC's traffic at the same time [default: 1]
    #[arg(long, value_name = "COUNT", default_value_t = 0, hide_default_value = true)]
    pub queues: u32,
    #[command(flatten)]
    pub expected: Expected,
}

#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("change").required(true).multiple(true).args([
    "network", "bridge", "link", "model", "rate_in", "rate_out", "spoof_check", "addresses", "no_addresses",
]))]
pub struct NicModify {
    pub vm: String,
    /// The NIC's MAC address; or its network or bridge, if the VM has only one NIC there
    pub nic: String,
    /// Move the NIC to this network: a number, or upstream, cluster or storage
    #[arg(long, value_name = "NETWORK", conflicts_with = "bridge")]
    pub network: Option<String>,
    /// Move the NIC to this bridge on the host
    #[arg(long, value_name = "NAME")]
    pub bridge: Option<String>,
    /// Set the link up or down, as if its cable were plugged in or unplugged
    #[arg(long, value_enum)]
    pub link: Option<LinkWord>,
    /// NIC model: virtio, e1000e, e1000, vmxnet3 or rtl8139. Takes effect at the next start
    #[arg(long, value_name = "MODEL")]
    pub model: Option<String>,
    /// Limit for traffic to the VM, such as 100M or 100M/200M/1M; or none
    #[arg(long, value_name = "RATE", value_parser = parse_rate_or_none)]
    pub rate_in: Option<NicRate>,
    /// Limit for traffic from the VM, in the same form
    #[arg(long, value_name = "RATE", value_parser = parse_rate_or_none)]
    pub rate_out: Option<NicRate>,
    /// Whether to drop packets from the VM that do not have its own MAC address and IP addresses
    #[arg(long, value_enum, value_name = "ON|OFF")]
    pub spoof_check: Option<SwitchWord>,
    /// Replace the additional IP addresses that the VM may use. Can be repeated
    #[arg(long = "address", value_name = "IP")]
    pub addresses: Vec<String>,
    /// Remove all additional IP addresses
    #[arg(long, conflicts_with = "addresses")]
    pub no_addresses: bool,
    #[command(flatten)]
    pub expected: Expected,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LinkWord {
    Up,
    Down,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum SwitchWord {
    On,
    Off,
}
