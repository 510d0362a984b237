//! The parts of one network, and what all networks share: `pvc network dhcp|lease|acl|peer|fabric`.

use clap::{ArgGroup, Args, Subcommand, ValueEnum};

use super::Watch;
use super::network::Expected;

#[derive(Debug, Subcommand)]
pub enum DhcpCommand {
    /// Reserve an address and a host name for a NIC
    #[command(after_help = "Examples:
  pvc network dhcp add lan web1 52:54:00:12:34:56 10.1.0.10
  pvc network dhcp add 1001 db1 52:54:00:ab:cd:ef 10.1.0.11 2001:db8:1::11")]
    #[command(visible_alias = "create")]
    Add {
        /// Number or description of the network
        network: String,
        /// Host name, a single DNS label. The network's domain is appended
        hostname: String,
        /// MAC address of the NIC
        mac: String,
        /// An IPv4 address, an IPv6 address, or one of each
        #[arg(required = true, num_args = 1..=2, value_name = "IP")]
        addresses: Vec<std::net::IpAddr>,
        #[command(flatten)]
        expected: Expected,
    },
    /// Remove a reservation
    Remove {
        /// Number or description of the network
        network: String,
        /// Host name, MAC address or IP address of the reservation
        reservation: String,
        #[command(flatten)]
        expected: Expected,
    },
    /// List the reservations of a network
    List {
        /// Number or description of the network
        network: String,
    },
}

#[derive(Debug, Subcommand)]
pub enum LeaseCommand {
    /// List DHCP leases
    List(LeaseList),
    /// Release a lease. Its address can then be given to another NIC
    Remove {
        /// Number or description of the network
        network: String,
        address: std::net::IpAddr,
    },
}

#[derive(Clone, Debug, Default, Args)]
pub struct LeaseList {
    /// Show only the leases of this network, given by number or description
    pub network: Option<String>,
    #[command(flatten)]
    pub watch: Watch,
}

#[derive(Debug, Subcommand)]
pub enum AclCommand {
    /// Add a firewall rule (at most 2000 in a network). The first match decides; traffic without a match is accepted
    #[command(after_help = ADD_EXAMPLES)]
    #[command(visible_alias = "create")]
    Add(AclAdd),
    /// Change a rule. Each option replaces the old value
    #[command(after_help = "Examples:
  pvc network acl modify lan ssh --from 192.0.2.0/24 --order 5
  pvc network acl modify lan web --port none")]
    Modify(AclModify),
    /// Remove a rule
    Remove {
        /// Number or description of the network
        network: String,
        rule: String,
        #[command(flatten)]
        expected: Expected,
    },
    /// List a network's rules in the order of their evaluation
    List {
        /// Number or description of the network
        network: String,
        /// Show only rules for traffic to the VMs
        #[arg(long = "in", conflicts_with = "out")]
        in_: bool,
        /// Show only rules for traffic from the VMs
        #[arg(long)]
        out: bool,
    },
    /// Replace all rules of a network in one step
    #[command(after_help = "Example:
  pvc network acl list lan -o yaml > rules.yaml
  pvc network acl load lan rules.yaml")]
    Load {
        /// Number or description of the network
        network: String,
        /// YAML or JSON file as printed by `pvc network acl list -o yaml`. - reads from stdin
        file: String,
        #[command(flatten)]
        expected: Expected,
    },
}

const ADD_EXAMPLES: &str = "\
Examples:
  pvc network acl add lan ssh --in --protocol tcp --port 22 --from 192.0.2.0/24 --accept --order 10
  pvc network acl add lan no-ssh --in --protocol tcp --port 22 --reject --order 20
  pvc network acl add lan no-mail --out --protocol tcp --port 25,465,587 --drop
  pvc network acl add lan slow-ping --in --raw 'icmp type echo-request limit rate over 10/second drop'";

#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("direction").required(true).args(["in_", "out"]))]
#[command(group = ArgGroup::new("effect").required(true).args(["accept", "drop", "reject", "raw"]))]
pub struct AclAdd {
    /// Number or description of the network
    pub network: String,
    /// Name of the rule, unique in the network
    pub rule: String,
    #[command(flatten)]
    pub settings: AclSettings,
    #[command(flatten)]
    pub expected: Expected,
}

#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("change").required(true).multiple(true).args([
    "in_", "out", "accept", "drop", "reject", "raw", "protocol", "from", "to", "ports", "order", "description",
]))]
pub struct AclModify {
    /// Number or description of the network
    pub network: String,
    pub rule: String,
    #[command(flatten)]
    pub settings: AclSettings,
    #[command(flatten)]
    pub expected: Expected,
}

#[derive(Clone, Debug, Default, Args)]
pub struct AclSettings {
    /// Match traffic to the VMs
    #[arg(long = "in", conflicts_with = "out")]
    pub in_: bool,
    /// Match traffic from the VMs
    #[arg(long)]
    pub out: bool,
    /// Accept the packet
    #[arg(long, conflicts_with_all = ["drop", "reject", "raw"])]
    pub accept: bool,
    /// Drop the packet silently
    #[arg(long, conflicts_with_all = ["reject", "raw"])]
    pub drop: bool,
    /// Drop the packet and notify the sender
    #[arg(long, conflicts_with = "raw")]
    pub reject: bool,
    /// Use this single nftables statement instead of the match options and the action
    #[arg(long, value_name = "STATEMENT", conflicts_with_all = ["protocol", "from", "to", "ports"])]
    pub raw: Option<String>,
    #[arg(long, value_enum)]
    pub protocol: Option<ProtocolWord>,
    /// Source address or subnet. Up to 64; none: any
    #[arg(long, value_name = "NET", value_delimiter = ',')]
    pub from: Vec<String>,
    /// Destination address or subnet. Up to 64; none: any
    #[arg(long, value_name = "NET", value_delimiter = ',')]
    pub to: Vec<String>,
    /// Destination port, or a range such as 8000-8080. Up to 64; none: any
    #[arg(long = "port", value_name = "PORT", value_delimiter = ',')]
    pub ports: Vec<String>,
    /// Position, 0 to 65535. Lower numbers are evaluated first [default: after all existing rules]
    #[arg(long, value_name = "NUMBER")]
    pub order: Option<u32>,
    /// Description, up to 256 characters
    #[arg(short, long, value_name = "TEXT")]
    pub description: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ProtocolWord {
    Any,
    Tcp,
    Udp,
    Sctp,
    Icmp,
    Icmpv6,
}

#[derive(Debug, Subcommand)]
pub enum PeerCommand {
    /// Add an upstream router (at most 16). All coordinators announce the client networks to it
    #[command(after_help = "Example:\n  pvc network peer add rtr1 192.0.2.1 --asn 65001")]
    #[command(visible_alias = "create")]
    Add {
        name: String,
        address: std::net::IpAddr,
        /// The router's autonomous system number. It must differ from the cluster's
        #[arg(long, value_name = "NUMBER")]
        asn: u32,
        /// Do not monitor the link with BFD. A dead link is then detected only after seconds
        #[arg(long)]
        no_bfd: bool,
    },
    /// Remove an upstream router
    Remove { name: String },
    /// List upstream routers
    List,
}

#[derive(Debug, Subcommand)]
pub enum FabricCommand {
    /// Show the settings that all client networks share
    Info,
    /// Change the settings that all client networks share
    #[command(after_help = "Examples:
  pvc network fabric set --asn 65500
  pvc network fabric set --zone-secondary 192.0.2.53 --zone-secondary 192.0.2.54 --forwarder 9.9.9.9
  pvc network fabric set --forwarder host")]
    #[command(visible_alias = "modify")]
    Set(FabricSet),
}

#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("change").required(true).multiple(true)
    .args(["asn", "zone_secondaries", "forwarders"]))]
pub struct FabricSet {
    /// Autonomous system number of the cluster
    #[arg(long, value_name = "NUMBER")]
    pub asn: Option<u32>,
    /// Replace the secondary name servers, which may copy the zones. Up to 16; or none
    #[arg(long = "zone-secondary", value_name = "IP")]
    pub zone_secondaries: Vec<String>,
    /// Replace the DNS servers that resolve names outside the cluster. Up to 16; host: each host's own servers; none:
    /// such names are not found
    #[arg(long = "forwarder", value_name = "IP")]
    pub forwarders: Vec<String>,
    /// Fail unless the cluster's settings have this revision
    #[arg(long, value_name = "REVISION", default_value_t = 0, hide_default_value = true)]
    pub expected_revision: u64,
}
