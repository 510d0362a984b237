//! `pvc cluster upgrade`.

use std::path::PathBuf;

use clap::Args;

use super::Wait;
use super::install::Login;

#[derive(Debug, Args)]
pub struct UpgradeArgs {
    /// Show each node's version, the available one, and what stands in the way. Change nothing
    #[arg(long, group = "action")]
    pub check: bool,
    /// Continue an upgrade that has stopped. Nodes that are off are skipped
    #[arg(long = "continue", group = "action")]
    pub resume: bool,
    /// Install the earlier version again, on each node that has got a newer one
    #[arg(long = "rollback", alias = "back", group = "action")]
    pub back: bool,
    /// Cancel the upgrade. The node that is being upgraded is finished first
    #[arg(long, group = "action")]
    pub cancel: bool,
    /// Also reboot each host, for example for a new kernel. Its VMs move away first, and return afterwards
    #[arg(long, conflicts_with_all = ["resume", "back", "cancel"])]
    pub reboot: bool,
    /// Also install the updates of all other Debian packages
    #[arg(long, conflicts_with_all = ["resume", "back", "cancel"])]
    pub all_packages: bool,
    /// Upgrade only this node. May be repeated
    #[arg(long = "node", value_name = "NODE", value_delimiter = ',', conflicts_with_all = ["resume", "back", "cancel"])]
    pub nodes: Vec<String>,
    /// Copy the packages in this directory to the hosts first, over ssh [default: the hosts' own sources]
    #[arg(long, value_name = "DIR", conflicts_with = "action")]
    pub packages: Option<PathBuf>,
    /// For --packages: the servers as ssh names them, with commas between them [default: the nodes' names]
    #[arg(
        long,
        value_name = "LIST",
        value_delimiter = ',',
        requires = "packages",
        conflicts_with = "action"
    )]
    pub hosts: Vec<String>,
    #[command(flatten)]
    pub login: Login,
    #[command(flatten)]
    pub wait: Wait,
}
