//! `pvc node bmc` and `pvc node power`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

use super::cluster::parse_seconds;

#[derive(Debug, Subcommand)]
pub enum BmcCommand {
    /// Set the BMC that can power a node off when the node does not answer. The BMC is contacted first, as a test
    #[command(visible_alias = "modify")]
    Set(BmcSet),
    /// Show a node's BMC, its identity and the power state. Switches nothing
    Check { node: String },
    /// Remove a node's BMC settings. The node can then no longer be fenced by power
    #[command(visible_alias = "remove")]
    Clear { node: String },
}

#[derive(Debug, Args)]
pub struct BmcSet {
    pub node: String,
    /// Address of the BMC: HOST or HOST:PORT for IPMI, https://HOST for Redfish, which may end with /redfish/v1/Systems/ID. Put an IPv6 address with a port in brackets
    #[arg(long, value_name = "HOST[:PORT]")]
    pub address: String,
    /// User name on the BMC. The privilege level OPERATOR is sufficient
    #[arg(long)]
    pub user: String,
    /// Read the password from the first line of this file [default: ask on the terminal]
    #[arg(long, value_name = "FILE", conflicts_with = "password_stdin")]
    pub password_file: Option<PathBuf>,
    /// Read the password from the first line of stdin
    #[arg(long)]
    pub password_stdin: bool,
    /// Client for the BMC: for IPMI the built-in one or the program ipmitool, Redfish, or whichever works
    #[arg(long, value_enum, default_value_t = AdapterWord::Auto)]
    pub adapter: AdapterWord,
    /// Accept the BMC as this node's, even if the BMC and the node report different identities
    #[arg(long)]
    pub trust_wiring: bool,
    /// How long the BMC may take for one answer, up to 5m [default: 60s with Redfish, 5s with IPMI]
    #[arg(long, value_name = "TIME", value_parser = parse_seconds)]
    pub answer_timeout: Option<u32>,
    /// How long the power may take to change after an order, up to 5m [default: 60s]
    #[arg(long, value_name = "TIME", value_parser = parse_seconds)]
    pub power_timeout: Option<u32>,
    /// Fail unless the node has this revision
    #[arg(long, value_name = "REVISION", default_value_t = 0, hide_default_value = true)]
    pub expected_revision: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum AdapterWord {
    Auto,
    Native,
    Ipmitool,
    Redfish,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum PowerWord {
    Status,
    On,
    Off,
    Cycle,
}
