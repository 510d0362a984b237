//! `pvc affinity`.

use clap::{Args, Subcommand, ValueEnum};

use super::Watch;

#[derive(Debug, Subcommand)]
pub enum AffinityCommand {
    /// Add an affinity rule (at most 1000). A rule that contradicts another one is refused
    #[command(after_help = ADD_EXAMPLES)]
    #[command(visible_alias = "create")]
    Add {
        name: String,
        #[arg(value_enum)]
        kind: KindWord,
        #[command(flatten)]
        about: About,
        /// Treat the rule as a preference: break it if a VM would otherwise not run
        #[arg(long)]
        should: bool,
    },
    /// Change an affinity rule. Each option replaces the old value
    Modify(Modify),
    /// List affinity rules
    List(RuleList),
    /// Show the details of an affinity rule
    #[command(visible_alias = "info")]
    Get { name: String },
    /// Remove an affinity rule
    Remove { name: String },
}

const ADD_EXAMPLES: &str = "\
Examples:
  pvc affinity add db apart --vm db1 --vm db2 --vm db3
  pvc affinity add web apart --tag web --should
  pvc affinity add licence on-nodes --vm erp --node hv1 --node hv2";

#[derive(Clone, Debug, Args)]
#[command(group = clap::ArgGroup::new("whom").required(true).args(["vms", "tag"]))]
pub struct About {
    /// VM that the rule applies to. Can be repeated, at most 1000 times
    #[arg(long = "vm", value_name = "VM", value_delimiter = ',')]
    pub vms: Vec<String>,
    /// Apply the rule to all VMs with this tag
    #[arg(short = 'g', long, value_name = "TAG")]
    pub tag: Option<String>,
    /// Node that the rule names. Can be repeated, at most 1000 times
    #[arg(long = "node", value_name = "NODE", value_delimiter = ',')]
    pub nodes: Vec<String>,
}

#[derive(Clone, Debug, Args)]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(true)
    .args(["vms", "tag", "nodes", "should", "must"]))]
pub struct Modify {
    pub name: String,
    /// Replace the rule's VMs. Can be repeated
    #[arg(long = "vm", value_name = "VM", value_delimiter = ',', conflicts_with = "tag")]
    pub vms: Vec<String>,
    /// Apply the rule to all VMs with this tag instead
    #[arg(short = 'g', long, value_name = "TAG")]
    pub tag: Option<String>,
    /// Replace the rule's nodes. Can be repeated
    #[arg(long = "node", value_name = "NODE", value_delimiter = ',')]
    pub nodes: Vec<String>,
    /// Treat the rule as a preference: break it if a VM would otherwise not run
    #[arg(long, conflicts_with = "must")]
    pub should: bool,
    /// Treat the rule as mandatory: a VM waits rather than break it
    #[arg(long)]
    pub must: bool,
    /// Fail unless the rule has this revision
    #[arg(long, value_name = "REVISION", default_value_t = 0, hide_default_value = true)]
    pub expected_revision: u64,
}

#[derive(Clone, Debug, Args)]
pub struct RuleList {
    /// Regular expression to search for in the names
    pub limit: Option<String>,
    /// Show only rules that apply to this VM
    #[arg(long, value_name = "VM", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub vm: Option<String>,
    #[command(flatten)]
    pub watch: Watch,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum KindWord {
    /// Run the VMs on the same node
    Together,
    /// Run each of the VMs on a different node
    Apart,
    /// Run the VMs on the given nodes
    OnNodes,
    /// Do not run the VMs on the given nodes
    NotOnNodes,
}
