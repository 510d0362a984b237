//! `pvc profile`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::Watch;
use super::guest::GuestFlags;
use super::vm::SpecFlags;

#[derive(Debug, Subcommand)]
pub enum ProfileCommand {
    /// Add a profile (at most 1000)
    #[command(after_help = ADD_EXAMPLES)]
    #[command(visible_alias = "create")]
    Add(Box<Settings>),
    /// Change a profile. VMs that were made with it stay as they are
    ///
    /// Each option replaces the old value, and --file replaces everything. --disk keeps a root disk from an image, unless
    /// its first disk has an image too.
    Modify(Box<Settings>),
    /// List profiles
    List(ProfileList),
    /// Show the details of a profile
    Info { name: String },
    /// Remove a profile. VMs that were made with it stay as they are
    Remove { name: String },
}

const ADD_EXAMPLES: &str = "\
Examples:
  pvc profile add small --vcpus 1 --memory 1G --nic network=1001 --ssh-key ~/.ssh/id_ed25519.pub
  pvc profile add web --image debian-13 --size 20G --user-data web.yaml --var domain --var workers=4
  pvc vm create web1 --profile small --profile web --var domain=example.org --start

Texts can contain variables: ${domain}. ${name} is always the name of the VM.";

#[derive(Clone, Debug, Args)]
pub struct Settings {
    pub name: String,
    /// YAML or JSON file with the profile, as `pvc profile info -o yaml` prints its spec. - reads from stdin
    #[arg(short, long, value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// What it is for
    #[arg(long, value_name = "TEXT")]
    pub description: Option<String>,
    /// Variable with its default value. Without a value, each VM must have one. Can be repeated
    #[arg(long = "var", value_name = "NAME[=VALUE]")]
    pub variables: Vec<String>,
    #[command(flatten)]
    pub spec: SpecFlags,
    #[command(flatten)]
    pub guest: GuestFlags,
}

#[derive(Clone, Debug, Args)]
pub struct ProfileList {
    /// Regular expression to search for in the names
    pub limit: Option<String>,
    #[command(flatten)]
    pub watch: Watch,
}
