//! `pvc backup`.

use std::time::Duration;

use clap::{Args, Subcommand};
use pvc_model::written::parse_bytes;

use super::repository::RepositoryCommand;
use super::{Wait, Watch, parse_duration};

#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Show each VM's last good backup, and the VMs that no plan covers
    Status(StateList),
    /// Back up a VM now, also while it runs. The backup stays until it is removed
    Create {
        /// A VM, or volume/NAME for an image or a volume that no VM uses
        #[arg(required_unless_present = "cluster")]
        vm: Option<String>,
        /// Back up the cluster's own state. The cluster does this hourly after changes, and daily
        #[arg(long, conflicts_with = "vm")]
        cluster: bool,
        #[command(flatten)]
        repository: Chosen,
        #[command(flatten)]
        wait: Wait,
    },
    /// List the backups in a repository, newest first
    List {
        /// A VM, or volume/NAME [default: all]
        vm: Option<String>,
        #[command(flatten)]
        repository: Chosen,
    },
    /// Restore a VM, one of its disks, or a volume. Nothing that exists changes before the new data is complete
    #[command(after_help = RESTORE_EXAMPLES)]
    Restore(Restore),
    /// Remove a backup. The next prune frees its space
    Remove {
        /// The backup's ID, as `pvc backup list` shows it
        id: String,
        #[command(flatten)]
        repository: Chosen,
        #[command(flatten)]
        wait: Wait,
    },
    /// Manage backup plans: which VMs are backed up when
    #[command(subcommand)]
    Plan(PlanCommand),
    /// Manage repositories: the directories and S3 buckets that hold backups
    #[command(subcommand)]
    Repository(RepositoryCommand),
}

const RESTORE_EXAMPLES: &str = "\
Examples:
  pvc backup restore web1
  pvc backup restore web1@2026-12-24 --as web1-old
  pvc backup restore web1@4f2a91c7 --replace
  pvc backup restore web1 --disk web1-data --as data-old";

#[derive(Clone, Debug, Args)]
pub struct Chosen {
    /// Repository to use [default: the only one]
    #[arg(short, long, value_name = "NAME", default_value = "", hide_default_value = true)]
    pub repository: String,
}

#[derive(Clone, Debug, Args)]
pub struct StateList {
    /// Regular expression to search for in the VMs' names
    pub limit: Option<String>,
    #[command(flatten)]
    pub watch: Watch,
}

#[derive(Clone, Debug, Args)]
pub struct Restore {
    /// A VM or volume/NAME. After @: a backup's ID, or a time in UTC until which the last backup counts [default: the newest]
    #[arg(value_name = "VM[@BACKUP]")]
    pub vm: String,
    /// Restore a copy with this name, and with new MAC addresses. With --disk: a volume with this name
    #[arg(long = "as", value_name = "NAME", conflicts_with = "replace")]
    pub name: Option<String>,
    /// Replace the disks and settings of the VM, which must be off. Their snapshots are deleted
    #[arg(long)]
    pub replace: bool,
    /// Restore only this disk
    #[arg(long, value_name = "VOLUME")]
    pub disk: Option<String>,
    /// Storage pool for the disks [default: where each disk is, or was]
    #[arg(long)]
    pub pool: Option<String>,
    #[command(flatten)]
    pub repository: Chosen,
    #[command(flatten)]
    pub wait: Wait,
}

#[derive(Debug, Subcommand)]
pub enum PlanCommand {
    /// Add a backup plan (at most 64)
    #[command(after_help = PLAN_EXAMPLES)]
    Add(PlanSettings),
    /// Change a backup plan. Each option replaces the old value
    Modify(PlanSettings),
    /// List backup plans
    List(PlanList),
    /// Show the details of a backup plan
    Info { name: String },
    /// Start the backups of a plan now
    Run { name: String },
    /// Remove a backup plan. Its backups stay
    Remove { name: String },
}

const PLAN_EXAMPLES: &str = "\
Examples:
  pvc backup plan add nightly
  pvc backup plan add databases --to vault --tag db --every 1h --keep 24h,7d --rate 200M";

#[derive(Clone, Debug, Args)]
pub struct PlanList {}

#[derive(Clone, Debug, Args)]
pub struct PlanSettings {
    pub name: String,
    /// Repository to write to [default: the only one]
    #[arg(long, alias = "repository", value_name = "REPOSITORY")]
    pub to: Option<String>,
    /// Cover the VMs with this tag. Can be repeated [default: all VMs]
    #[arg(short = 'g', long = "tag", value_name = "TAG", value_delimiter = ',')]
    pub tags: Vec<String>,
    /// Cover all VMs
    #[arg(long, conflicts_with = "tags")]
    pub all: bool,
    /// Also cover images, and volumes that no VM uses [default: true without --tag]
    #[arg(long, value_name = "BOOL", value_parser = clap::builder::BoolishValueParser::new())]
    pub volumes: Option<bool>,
    /// Time of day [default: 02:00]
    #[arg(long, value_name = "HH:MM")]
    pub at: Option<String>,
    /// Interval, 1m to 1d [default: 1d]
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub every: Option<Duration>,
    /// Days of the week, such as sat,sun, or all [default: all]
    #[arg(long, value_name = "DAYS", value_delimiter = ',')]
    pub days: Vec<String>,
    /// Time zone, such as Europe/Berlin [default: this computer's]
    #[arg(long, value_name = "ZONE")]
    pub time_zone: Option<String>,
    /// Backups to keep of each VM: the last of N hours (h), days (d), weeks (w), months (m) and years (y), and the last N [default: 7d,4w,12m]
    #[arg(long, value_name = "LIST")]
    pub keep: Option<String>,
    /// How much of its disks each backup reads per second, such as 200M, or none [default: none]
    #[arg(long, value_name = "SIZE", value_parser = rate)]
    pub rate: Option<u64>,
    /// Start no backups
    #[arg(long, value_name = "BOOL", value_parser = clap::builder::BoolishValueParser::new())]
    pub paused: Option<bool>,
}

fn rate(text: &str) -> Result<u64, String> {
    match text.trim().trim_end_matches("/s") {
        "none" | "0" => Ok(0),
        size => parse_bytes(size).map_err(|error| error.to_string()),
    }
}
