//! The command-line interface as a tree of clap types. It contains only declarations, no behaviour.
//!
//! The man pages, the shell completions and docs/cli.md are generated from this tree.

pub mod affinity;
pub mod authority;
pub mod backup;
pub mod bmc;
pub mod certificate;
pub mod cluster;
pub mod cluster_import;
pub mod cluster_restore;
pub mod cluster_test;
pub mod connection;
pub mod connectivity;
pub mod enrollment;
pub mod guest;
pub mod image;
pub mod install;
pub mod layout;
pub mod network;
pub mod network_parts;
pub mod network_translation;
pub mod node;
pub mod profile;
pub mod repository;
pub mod storage;
pub mod task;
pub mod token;
pub mod upgrade;
pub mod vm;
pub mod vm_copy;
pub mod vm_disk;
pub mod vm_edit;
pub mod vm_network;
pub mod why;

use std::time::Duration;

use clap::{Args, Parser, ValueEnum};
pub use pvc_model::written::parse_duration;

const EXIT_CODES: &str = "\
Exit codes:
  0  it is done
  1  another failure
  2  the command line or a file given to it is wrong
  3  the object does not exist
  4  refused by a rule: not in this state, or the request is not valid
  5  permission denied
  6  the cluster can't be reached, or it has no leader
  7  a task failed
  8  interrupted, or the task was cancelled
  9  conflict: the name is taken, or the object has changed meanwhile";

/// The Parallel Virtual Cluster.
///
/// Shows and changes a cluster: its nodes, VMs, volumes, tasks, faults and tokens. A named connection selects the
/// cluster; see `pvc connection`.
#[derive(Debug, Parser)]
#[command(
    name = "pvc",
    version,
    after_help = EXIT_CODES,
    disable_help_subcommand = true,
    propagate_version = false,
    subcommand_required = true,
    arg_required_else_help = true
)]
pub struct Cli {
    #[command(flatten)]
    pub global: Global,
    #[command(subcommand)]
    pub command: crate::commands::Command,
}

/// Options that every command accepts.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Global options")]
pub struct Global {
    /// Connection to use [default: the default connection]
    #[arg(short, long, global = true, env = "PVC_CONNECTION", value_name = "NAME")]
    pub connection: Option<String>,
    /// Output format
    #[arg(short, long, global = true, value_enum, default_value_t = Output::Table)]
    pub output: Output,
    /// Print only results and errors
    #[arg(short, long, global = true)]
    pub quiet: bool,
    /// Print on stderr which connection is used. `status` also shows settings and internals
    #[arg(short, long, global = true)]
    pub verbose: bool,
    /// Do not ask for confirmation before destructive actions
    #[arg(short, long, global = true)]
    pub yes: bool,
    /// Disable colours. The environment variable NO_COLOR does the same
    #[arg(long, global = true)]
    pub no_color: bool,
    /// Maximum time to wait for the answer to one call: 30, 30s, 2m
    #[arg(long, global = true, value_name = "TIME", value_parser = parse_duration)]
    pub timeout: Option<Duration>,
}

impl Global {
    /// As with only `--quiet`.
    pub fn quiet() -> Self {
        Global {
            connection: None,
            output: Output::Table,
            quiet: true,
            verbose: false,
            yes: false,
            no_color: false,
            timeout: None,
        }
    }
}

/// Output formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// Text and tables for people
    Table,
    /// JSON, the same as over HTTP
    Json,
    /// YAML
    Yaml,
    /// Only names, one per line
    Name,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Shell {
    Bash,
    Zsh,
    Fish,
}

/// Options of commands that start a task.
#[derive(Clone, Copy, Debug, Args)]
pub struct Wait {
    /// Wait until the task has ended (default)
    #[arg(short = 'w', long, overrides_with = "no_wait")]
    pub wait: bool,
    /// Print the task and return immediately
    #[arg(short = 'W', long, overrides_with = "wait")]
    pub no_wait: bool,
}

/// Options of commands that list objects.
#[derive(Clone, Copy, Debug, Default, Args)]
pub struct Watch {
    /// Keep showing changes: redraw on a terminal, otherwise print a line for each change
    #[arg(long)]
    pub watch: bool,
}

/// Options of commands that show past events.
#[derive(Clone, Copy, Debug, Args)]
pub struct Last {
    /// Show only the newest events, 1 to 1000 [default: all stored ones, up to 50 for each object]
    #[arg(short = 'n', long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub last: Option<u32>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tree_is_sound() {
        <Cli as clap::CommandFactory>::command().debug_assert();
    }

    #[test]
    fn repeatable_options_for_names_take_commas() {
        let mut commands = vec![<Cli as clap::CommandFactory>::command()];
        while let Some(command) = commands.pop() {
            for option in command.get_arguments().filter(|option| option.get_long().is_some()) {
                let value =
                    option.get_value_names().and_then(|names| names.first()).map(|name| name.as_str());
                let takes_names = matches!(value, Some("VM" | "NODE" | "TAG" | "PROFILE"));
                if takes_names && matches!(option.get_action(), clap::ArgAction::Append) {
                    assert_eq!(
                        option.get_value_delimiter(),
                        Some(','),
                        "{} {}",
                        command.get_name(),
                        option.get_id()
                    );
                }
            }
            commands.extend(command.get_subcommands().cloned());
        }
    }
}
