//! `pvc vm modify`, `meta`, `tag`, `vcpu` and `memory`: changes of a VM's spec.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::vm::{Expected, MethodWord};
use crate::spec;
use crate::spec::size::parse_mib;

/// Options of `modify` that can be combined with each other, but not with `--file` and `--field`.
const SINGLE_CHANGES: [&str; 7] =
    ["vcpus", "memory", "add_tag", "remove_tag", "set", "unset", "newest_machine"];

#[derive(Clone, Debug, Default, Args)]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(true)
    .args(["file", "field"]).args(SINGLE_CHANGES))]
pub struct Modify {
    pub vm: String,
    /// Replace the whole spec from this YAML or JSON file. - reads from stdin
    #[arg(short, long, value_name = "FILE", conflicts_with = "field", conflicts_with_all = SINGLE_CHANGES)]
    pub file: Option<PathBuf>,
    #[arg(long, value_name = "FIELD=VALUE", conflicts_with_all = SINGLE_CHANGES, help = field_help())]
    pub field: Vec<String>,
    /// Number of virtual CPUs
    #[arg(long, value_name = "COUNT")]
    pub vcpus: Option<u32>,
    /// Memory in MiB, or with a unit, such as 2G
    #[arg(long, value_name = "SIZE", value_parser = parse_mib)]
    pub memory: Option<u64>,
    /// Add this tag. Can be repeated; a VM has at most 64 tags
    #[arg(long, value_name = "TAG", value_delimiter = ',')]
    pub add_tag: Vec<String>,
    /// Remove this tag. Can be repeated
    #[arg(long, value_name = "TAG", value_delimiter = ',')]
    pub remove_tag: Vec<String>,
    /// Set a note. Can be repeated; a VM has at most 64 notes of up to 1024 characters each. --unset removes notes
    #[arg(long, value_name = "KEY=VALUE")]
    pub set: Vec<String>,
    /// Remove a note. Can be repeated
    #[arg(long, value_name = "KEY")]
    pub unset: Vec<String>,
    /// Use the newest machine type that all nodes support, from the next start on
    #[arg(long)]
    pub newest_machine: bool,
    #[command(flatten)]
    pub expected: Expected,
    /// Check the request but change nothing
    #[arg(long)]
    pub dry_run: bool,
}

fn field_help() -> String {
    format!(
        "Set a field of the spec, such as machine=q35. Can be repeated. Lists have commas: tags=web,prod. No value sets \
         the default: home=. Fields: {}",
        spec::fields::NAMES
    )
}

#[derive(Clone, Debug, Args)]
pub struct Meta {
    pub vm: String,
    /// Set a note. Can be repeated; a VM has at most 64 notes of up to 1024 characters each. --unset removes notes
    #[arg(long, value_name = "KEY=VALUE")]
    pub set: Vec<String>,
    /// Remove a note. Can be repeated
    #[arg(long, value_name = "KEY")]
    pub unset: Vec<String>,
    /// Nodes that the VM may run on, such as hv1,hv2. An empty value allows all nodes
    #[arg(long, value_name = "NODES")]
    pub node_limit: Option<String>,
    /// Migration method
    #[arg(short, long, value_enum)]
    pub migration_method: Option<MethodWord>,
    /// Maximum pause during a live migration, in ms
    #[arg(short = 'd', long, value_name = "MS")]
    pub max_downtime: Option<u32>,
    /// Priority when there is not enough capacity for all VMs: the highest is placed first. 0 to 1000
    #[arg(long, value_name = "NUMBER")]
    pub priority: Option<u32>,
    /// Whether to restart the VM elsewhere when its node is dead
    #[arg(long, value_name = "BOOL")]
    pub recover: Option<bool>,
    #[command(flatten)]
    pub expected: Expected,
}

impl Meta {
    /// True if the command only shows settings and changes nothing.
    pub fn only_shows(&self) -> bool {
        self.set.is_empty()
            && self.unset.is_empty()
            && self.node_limit.is_none()
            && self.migration_method.is_none()
            && self.max_downtime.is_none()
            && self.priority.is_none()
            && self.recover.is_none()
    }
}

#[derive(Debug, Subcommand)]
pub enum TagCommand {
    /// Show a VM's tags
    #[command(visible_alias = "list")]
    Get { vm: String },
    /// Add tags to a VM (at most 64)
    #[command(visible_alias = "create")]
    Add {
        vm: String,
        #[arg(required = true)]
        tags: Vec<String>,
    },
    /// Remove tags from a VM
    Remove {
        vm: String,
        #[arg(required = true)]
        tags: Vec<String>,
    },
}

#[derive(Debug, Subcommand)]
pub enum VcpuCommand {
    /// Show the number of virtual CPUs
    #[command(visible_alias = "info")]
    Get { vm: String },
    /// Change the number of virtual CPUs
    #[command(visible_alias = "modify")]
    Set { vm: String, count: u32 },
}

#[derive(Debug, Subcommand)]
pub enum MemoryCommand {
    /// Show the memory
    #[command(visible_alias = "info")]
    Get { vm: String },
    /// Change the memory
    #[command(visible_alias = "modify")]
    Set {
        vm: String,
        /// Memory in MiB, or with a unit, such as 2G
        #[arg(value_parser = parse_mib)]
        size: u64,
    },
}
