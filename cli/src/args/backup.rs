//! `pvc backup`.

use std::path::PathBuf;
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
    /// Save the screen at the end of a VM's last restore test, as PNG
    Screenshot { vm: String, file: std::path::PathBuf },
    /// Boot a backup as a temporary VM without a network, and check it
    Test {
        /// As for restore
        #[arg(value_name = "VM[@BACKUP]", value_parser = vm_and_backup)]
        vm: String,
        /// Pass when the serial console shows this [default: when the guest agent answers]
        #[arg(long)]
        text: Option<String>,
        /// Pass when the guest agent has run this, and it has exited with 0
        #[arg(long, value_parser = words)]
        command: Option<Words>,
        /// How long the guest may take, 10s to 1h [default: 5m]
        #[arg(long, value_name = "TIME", value_parser = test_time)]
        within: Option<Duration>,
        /// Storage pool for its writes [default: where each disk was]
        #[arg(long)]
        pool: Option<String>,
        #[command(flatten)]
        repository: Chosen,
        #[command(flatten)]
        wait: Wait,
    },
    /// List and get single files of a backup. The coordinators need the package guestfish
    #[command(subcommand)]
    Files(FilesCommand),
    /// Remove a backup, or all that match. The next prune frees their space
    #[command(after_help = REMOVE_EXAMPLES)]
    Remove(Remove),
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
  pvc backup restore web1 --replace --instant
  pvc backup restore web1 --disk web1-data --as data-old";

const REMOVE_EXAMPLES: &str = "\
Examples:
  pvc backup remove 4f2a91c7
  pvc backup remove --vm web1 --older-than 90d
  pvc backup remove --plan hourly --dry-run";

#[derive(Clone, Debug, Args)]
#[command(group = clap::ArgGroup::new("filter").multiple(true).args(["vm", "states", "uid", "plan", "cluster", "older_than"]))]
pub struct Remove {
    /// The backup's ID, as `pvc backup list` shows it
    #[arg(required_unless_present = "filter", conflicts_with_all = ["filter", "dry_run"])]
    pub id: Option<String>,
    /// The backups of this VM, or of volume/NAME
    #[arg(long, value_name = "VM")]
    pub vm: Option<String>,
    /// The saved states of clusters, instead of backups of VMs and volumes
    #[arg(long, conflicts_with_all = ["vm", "uid", "plan"])]
    pub states: bool,
    /// The backups of the VM or volume with this uid, if several have had the name
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub uid: Option<String>,
    /// Those that this plan has made
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub plan: Option<String>,
    /// Those that the cluster with this ID has made
    #[arg(long, value_name = "ID", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub cluster: Option<String>,
    /// Those that are older than this, such as 90d
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub older_than: Option<Duration>,
    /// List the backups that match, and remove none
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub repository: Chosen,
    #[command(flatten)]
    pub wait: Wait,
}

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
    #[arg(value_name = "VM[@BACKUP]", value_parser = vm_and_backup)]
    pub vm: String,
    /// Restore a copy with this name, and with new MAC addresses. With --disk: a volume with this name
    #[arg(long = "as", value_name = "NAME", conflicts_with = "replace")]
    pub name: Option<String>,
    /// Replace the disks and settings of the VM, which must be off. Their snapshots are deleted
    #[arg(long)]
    pub replace: bool,
    /// Start the VM from the backup at once. Its disks are copied while it runs
    #[arg(long, conflicts_with = "disk")]
    pub instant: bool,
    /// Restore the damaged backup with this ID, with zeroes in place of what is lost
    #[arg(long, conflicts_with_all = ["replace", "instant"])]
    pub salvage: bool,
    /// Restore only this disk
    #[arg(long, value_name = "VOLUME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub disk: Option<String>,
    /// Storage pool for the disks [default: where each disk is, or was]
    #[arg(long)]
    pub pool: Option<String>,
    /// Use only the backups of the cluster with this ID
    #[arg(long, value_name = "ID", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub cluster: Option<String>,
    /// Show which backup it would restore, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub repository: Chosen,
    #[command(flatten)]
    pub wait: Wait,
}

#[derive(Debug, Subcommand)]
pub enum FilesCommand {
    /// List a directory
    #[command(visible_alias = "list")]
    Ls {
        #[command(flatten)]
        at: InBackup,
        #[arg(default_value = "/")]
        path: String,
    },
    /// Save a file, or a directory as a tar archive
    Get {
        #[command(flatten)]
        at: InBackup,
        path: String,
        /// New file to write; - for stdout [default: its name, in the current directory]
        file: Option<PathBuf>,
    },
}

#[derive(Clone, Debug, Args)]
pub struct InBackup {
    /// As for restore
    #[arg(value_name = "VM[@BACKUP]", value_parser = vm_and_backup)]
    pub vm: String,
    /// Such as /dev/sdb1 [default: those of the guest's operating system, or else the first one]
    #[arg(long, value_name = "DEVICE")]
    pub file_system: Option<String>,
    #[command(flatten)]
    pub repository: Chosen,
}

#[derive(Debug, Subcommand)]
pub enum PlanCommand {
    /// Add a backup plan (at most 64)
    #[command(after_help = PLAN_EXAMPLES)]
    #[command(visible_alias = "create")]
    Add(Box<PlanSettings>),
    /// Change a backup plan. Each option replaces the old value
    Modify(Box<PlanSettings>),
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
    /// After each run, copy its backups into this repository; "" for none [default: none]
    #[arg(long, value_name = "REPOSITORY")]
    pub copy_to: Option<String>,
    /// Copies to keep of each VM, as in --keep [default: as many as backups]
    #[arg(long, value_name = "LIST")]
    pub copy_keep: Option<String>,
    /// How much of its disks each backup reads per second, such as 200M, or none [default: none]
    #[arg(long, value_name = "SIZE", value_parser = rate)]
    pub rate: Option<u64>,
    /// Test each VM's last backup: daily, weekly, monthly, every N days (14d), or never [default: never]
    #[arg(long, value_name = "WHEN", value_parser = test_days)]
    pub test: Option<u32>,
    /// Tests pass when the serial console shows this [default: when the guest agent answers]
    #[arg(long, value_name = "TEXT")]
    pub test_text: Option<String>,
    /// Tests pass when the guest agent has run this, and it has exited with 0
    #[arg(long, value_name = "COMMAND", value_parser = words)]
    pub test_command: Option<Words>,
    /// How long the guest of a test may take, 10s to 1h [default: 5m]
    #[arg(long, value_name = "TIME", value_parser = test_time)]
    pub test_within: Option<Duration>,
    /// Start no backups
    #[arg(long, value_name = "BOOL", value_parser = clap::builder::BoolishValueParser::new())]
    pub paused: Option<bool>,
}

/// A variable that is not set must not select the newest backup.
fn vm_and_backup(text: &str) -> Result<String, &'static str> {
    if text.trim_end().ends_with('@') {
        return Err("after @, give a backup's ID or a time; @latest is the newest backup");
    }
    Ok(text.to_owned())
}

fn rate(text: &str) -> Result<u64, String> {
    match text.trim().trim_end_matches("/s") {
        "none" | "0" => Ok(0),
        size => parse_bytes(size).map_err(|error| error.to_string()),
    }
}

/// A program and its arguments.
#[derive(Clone, Debug)]
pub struct Words(pub Vec<String>);

pub(super) fn words(text: &str) -> Result<Words, &'static str> {
    shlex::split(text).map(Words).ok_or("a quotation mark is not closed")
}

fn test_days(text: &str) -> Result<u32, &'static str> {
    match text.trim().to_ascii_lowercase().as_str() {
        "never" => Ok(0),
        "daily" => Ok(1),
        "weekly" => Ok(7),
        "monthly" => Ok(30),
        days => days
            .trim_end_matches('d')
            .parse()
            .map_err(|_| "must be daily, weekly, monthly, never, or like 14d"),
    }
}

pub(super) fn test_time(text: &str) -> Result<Duration, String> {
    let time = parse_duration(text).map_err(|error| error.to_string())?;
    Some(time)
        .filter(|time| (10..=3600).contains(&time.as_secs()))
        .ok_or_else(|| "it must be 10s to 1h".to_owned())
}
