//! `pvc cluster import`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use super::Wait;

#[derive(Debug, Args)]
pub struct Import {
    /// The JSON file that its `pvc cluster backup` has written
    pub file: PathBuf,
    /// Only list each setting as kept, changed or dropped
    #[arg(long)]
    pub dry_run: bool,
    /// Only these VMs, with their disks and networks
    #[arg(long = "vm", value_name = "NAME", num_args = 1.., value_delimiter = ',')]
    pub vms: Vec<String>,
    /// Another name for a VM, or for POOL/IMAGE without a VM. Can be repeated
    #[arg(long = "rename", value_name = "OLD=NEW")]
    pub names: Vec<String>,
    /// Attach the NICs of the network OLD to one that is here, or to bridge=NAME. An empty NEW drops them. Can be repeated
    #[arg(long = "network", value_name = "OLD=NEW")]
    pub networks: Vec<String>,
    /// The images of the pool OLD are in the pool NEW by now. Can be repeated
    #[arg(short, long = "pool", value_name = "OLD=NEW")]
    pub pools: Vec<String>,
    /// Which order of 11 or more firewall rules counts: the Python PVC applies 10 before 2
    #[arg(long, value_name = "ORDER")]
    pub rule_order: Option<RuleOrder>,
    /// Import VMs without the devices that PVC does not offer, such as SR-IOV NICs
    #[arg(long)]
    pub drop_devices: bool,
    #[command(flatten)]
    pub wait: Wait,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum RuleOrder {
    Listed,
    Applied,
}
