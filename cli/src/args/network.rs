//! `pvc network`.

use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand, ValueEnum};

use super::network_parts::{AclCommand, DhcpCommand, FabricCommand, LeaseCommand, PeerCommand};
use super::network_translation::{AddressCommand, ForwardCommand};
use super::vm_network::SwitchWord;
use super::{Last, Watch, parse_duration};

#[derive(Debug, Subcommand)]
pub enum NetworkCommand {
    /// Create a client network (at most 4096 in a cluster)
    #[command(after_help = ADD_EXAMPLES)]
    #[command(visible_alias = "create")]
    Add(Box<NetworkAdd>),
    /// Change a network. Each option replaces the old value
    #[command(after_help = MODIFY_EXAMPLES)]
    Modify(Box<NetworkModify>),
    /// Remove a network. No VM may have a NIC in it
    Remove {
        /// Number or description of the network
        network: String,
        #[command(flatten)]
        expected: Expected,
    },
    /// List networks
    List(NetworkList),
    /// Show the details of a network: addresses, reservations, rules, NICs, DHCP leases, and its state on the hosts
    #[command(after_help = "Examples:\n  pvc network info lan\n  pvc network info lan --state -o json")]
    Info {
        /// Number or description of the network
        network: String,
        /// Show only the state on the hosts: bridges, BGP sessions, VMs, rules that have matched, DNS names
        #[arg(long)]
        state: bool,
    },
    /// Show a network's past events: changes of its settings, addresses and rules
    History {
        /// Number or description of the network
        network: String,
        #[command(flatten)]
        last: Last,
    },
    /// Draw how routers, coordinators, networks, hosts and NICs are connected
    #[command(after_help = "Examples:\n  pvc network topology\n  pvc network topology lan")]
    Topology {
        /// Draw only this network, given by number or description
        network: Option<String>,
    },
    /// Show whether routing and firewall allow a connection between two VMs or addresses. Sends no packet
    Check(super::connectivity::ConnectivityArgs),
    /// Manage DHCP reservations: a fixed address and host name for a NIC
    #[command(subcommand)]
    Dhcp(DhcpCommand),
    /// Manage DHCP leases
    #[command(subcommand)]
    Lease(LeaseCommand),
    /// Manage firewall rules for traffic into and out of a network
    #[command(subcommand)]
    Acl(Box<AclCommand>),
    /// Manage port forwards, which lead from a port outside to a VM
    #[command(subcommand)]
    Forward(ForwardCommand),
    /// Manage external IPs that belong to one VM each
    #[command(subcommand)]
    Address(AddressCommand),
    /// Manage upstream routers, to which the client networks are announced
    #[command(subcommand)]
    Peer(PeerCommand),
    /// Manage what all client networks share: autonomous system, secondary name servers, DNS forwarders
    #[command(subcommand)]
    Fabric(FabricCommand),
}

const ADD_EXAMPLES: &str = "\
Examples:
  pvc network add 1001 -d lan -n lan.example.org -i 10.1.0.0/24 -g 10.1.0.1 --dhcp 10.1.0.100-10.1.0.199
  pvc network add 1003 -d shop -n shop.example.org -i 10.3.0.0/24 -g 10.3.0.1 --dhcp 10.3.0.100-10.3.0.199 --nat
  pvc network add 1002 -d dmz -n dmz.example.org --subnet6 2001:db8:2::/64 --gateway6 2001:db8:2::1
  pvc network add 100 -d office -p bridged --device eth1";

const MODIFY_EXAMPLES: &str = "\
Examples:
  pvc network modify lan --dhcp 10.1.0.50-10.1.0.199 --name-server 10.9.0.53
  pvc network modify 1001 --mtu auto --ntp-server none
  pvc network modify lan --nat on
  pvc network modify lan --subnet6 2001:db8:1::/64 --gateway6 2001:db8:1::1 --dhcp6 none";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum KindWord {
    /// Overlay network that PVC provides on all hosts, with gateway, DHCP and DNS
    Managed,
    /// Existing VLAN of the site
    Bridged,
}

#[derive(Clone, Debug, Args)]
pub struct NetworkAdd {
    /// Number of the network. Managed: the VXLAN ID, 1 to 16777214. Bridged: the VLAN ID, 1 to 4094
    pub vni: u32,
    #[arg(short = 'p', long = "type", value_enum, default_value = "managed")]
    pub kind: KindWord,
    #[command(flatten)]
    pub settings: Settings,
    /// Let the VMs reach the outside with an address of the primary (source NAT). No router needs to know the subnet
    #[arg(long, help_heading = "IPv4")]
    pub nat: bool,
}

#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("change").required(true).multiple(true).args([
    "description", "mtu", "device", "domain", "name_servers", "ntp_servers", "subnet", "gateway", "dhcp", "subnet6",
    "gateway6", "dhcp6", "lease_time", "nat", "boot_server", "boot_file", "uefi_boot_file",
]))]
pub struct NetworkModify {
    /// Number or description of the network
    pub network: String,
    #[command(flatten)]
    pub settings: Settings,
    /// Whether the VMs reach the outside with an address of the primary (source NAT)
    #[arg(long, value_enum, value_name = "ON|OFF", help_heading = "IPv4")]
    pub nat: Option<SwitchWord>,
    #[command(flatten)]
    pub expected: Expected,
}

/// A network's settings. An option that accepts "none" removes the setting.
#[derive(Clone, Debug, Default, Args)]
pub struct Settings {
    /// Unique name for the network: a single DNS label that is not a number
    #[arg(short, long, value_name = "LABEL")]
    pub description: Option<String>,
    /// Maximum packet size in bytes; auto: the largest that the underlying network allows
    #[arg(short, long, value_name = "BYTES", value_parser = parse_mtu)]
    pub mtu: Option<u32>,
    /// Bridged: network device that carries the VLAN on each host; none: `bridge_device` from the host's configuration
    #[arg(long, value_name = "DEVICE")]
    pub device: Option<String>,
    /// DNS domain of the network's VMs. Must be unique
    #[arg(short = 'n', long, value_name = "DOMAIN")]
    pub domain: Option<String>,
    /// Name server that DHCP announces instead of the gateway. Up to 8; none: the gateway
    #[arg(long = "name-server", value_name = "IP")]
    pub name_servers: Vec<String>,
    /// Time server that DHCP announces. Up to 8; or none
    #[arg(long = "ntp-server", value_name = "IP")]
    pub ntp_servers: Vec<String>,
    /// TFTP server from which VMs start that boot from the network; or none
    #[arg(long, value_name = "IP")]
    pub boot_server: Option<String>,
    /// File that VMs with a BIOS load from the boot server
    #[arg(long, value_name = "NAME")]
    pub boot_file: Option<String>,
    /// File that VMs with UEFI load from the boot server
    #[arg(long, value_name = "NAME")]
    pub uefi_boot_file: Option<String>,
    /// IPv4 subnet, such as 10.1.0.0/24; or none
    #[arg(short = 'i', long, alias = "ipnet", value_name = "SUBNET", help_heading = "IPv4")]
    pub subnet: Option<String>,
    /// Gateway address in the subnet; none: the network is not routed
    #[arg(short = 'g', long, value_name = "IP", help_heading = "IPv4")]
    pub gateway: Option<String>,
    /// Address range for DHCP, such as 10.1.0.100-10.1.0.199; or none
    #[arg(long, value_name = "FIRST-LAST", help_heading = "IPv4")]
    pub dhcp: Option<String>,
    /// IPv6 subnet, such as 2001:db8:1::/64; or none
    #[arg(long, alias = "ipnet6", value_name = "SUBNET", help_heading = "IPv6")]
    pub subnet6: Option<String>,
    /// Gateway address in the subnet; none: the network is not routed
    #[arg(long, value_name = "IP", help_heading = "IPv6")]
    pub gateway6: Option<String>,
    /// Address range for DHCP; none: the VMs choose their own addresses from the prefix
    #[arg(long, value_name = "FIRST-LAST", help_heading = "IPv6")]
    pub dhcp6: Option<String>,
    /// Duration of a DHCP lease, 2m to 365d [default: 2d]
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub lease_time: Option<Duration>,
}

#[derive(Clone, Debug, Default, Args)]
pub struct NetworkList {
    /// Regular expression to search for in the numbers and descriptions
    pub limit: Option<String>,
    /// Show only networks in which this VM has a NIC
    #[arg(long, value_name = "VM", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub vm: Option<String>,
    /// Include reservations and rules, for -o json and yaml
    #[arg(long)]
    pub details: bool,
    #[command(flatten)]
    pub watch: Watch,
}

#[derive(Clone, Copy, Debug, Args)]
pub struct Expected {
    /// Fail unless the network has this revision
    #[arg(long, value_name = "REVISION", default_value_t = 0, hide_default_value = true)]
    pub expected_revision: u64,
}

/// "auto" is 0, as in the API.
fn parse_mtu(text: &str) -> Result<u32, String> {
    match text {
        "auto" => Ok(0),
        number => number.parse().map_err(|_| "a number of bytes, or auto".to_owned()),
    }
}
