//! `pvc cluster test`.

use clap::{Args, ValueEnum};

use super::Wait;

#[derive(Debug, Args)]
pub struct ClusterTestArgs {
    /// Only this step. Can be repeated [default: all but links and fence]
    #[arg(long = "only", value_name = "STEP", value_enum, value_delimiter = ',', ignore_case = true)]
    pub steps: Vec<StepWord>,
    /// Also the steps links and fence: they empty each node, take its bond ports down, and cut its power
    #[arg(long, conflicts_with = "steps")]
    pub all: bool,
    /// Only this node. Can be repeated [default: all]
    #[arg(long = "node", value_name = "NODE", value_delimiter = ',')]
    pub nodes: Vec<String>,
    /// Pool for the disk of the test's VM [default: one that most nodes have]
    #[arg(long)]
    pub pool: Option<String>,
    /// Show the steps and their durations, but test nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Show the last result of each step on each node, but test nothing
    #[arg(long, conflicts_with_all = ["steps", "all", "nodes", "pool", "dry_run"])]
    pub results: bool,
    #[command(flatten)]
    pub wait: Wait,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum StepWord {
    Hosts,
    Network,
    Disks,
    Vms,
    Bmcs,
    Links,
    Fence,
}
