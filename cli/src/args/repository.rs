//! `pvc backup repository`, and the options of `pvc cluster restore --from`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::Wait;

#[derive(Debug, Subcommand)]
pub enum RepositoryCommand {
    /// Add a repository (at most 16). An empty location is initialized; an existing one needs --key-file
    #[command(after_help = ADD_EXAMPLES)]
    #[command(group = clap::ArgGroup::new("location").required(true).args(["directory", "s3"]))]
    #[command(visible_alias = "create")]
    Add {
        name: String,
        #[command(flatten)]
        location: Location,
        #[command(flatten)]
        s3: S3,
        /// File whose first line is the key, which is restic's password; - for stdin [default: a new key]
        #[arg(long, value_name = "FILE")]
        key_file: Option<PathBuf>,
        /// Only restore from it
        #[arg(long, requires = "key_file")]
        read_only: bool,
        /// First bring back its deleted files from the bucket's old versions
        #[arg(long, requires = "key_file", requires = "s3", conflicts_with = "directory")]
        undelete: bool,
        #[command(flatten)]
        verification: Verification,
        #[command(flatten)]
        wait: Wait,
    },
    /// Change where a repository is reached, its credentials, its verifications, or whether it is read-only
    Modify {
        name: String,
        #[command(flatten)]
        location: Location,
        #[command(flatten)]
        s3: S3,
        /// Only restore from it
        #[arg(long, value_name = "BOOL", value_parser = clap::builder::BoolishValueParser::new())]
        read_only: Option<bool>,
        #[command(flatten)]
        verification: Verification,
    },
    /// List repositories
    List(RepositoryList),
    /// Show the details of a repository, its maintenance, and its damaged or missing backups
    Info { name: String },
    /// Print a repository's new key. This works until the key is confirmed
    Key { name: String },
    /// Confirm that the key is saved outside the cluster, by giving it back
    ConfirmKey {
        name: String,
        /// File whose first line is the key; - for stdin [default: ask for it]
        #[arg(long, value_name = "FILE")]
        key_file: Option<PathBuf>,
    },
    /// Read the whole repository, and find damaged backups
    Verify {
        name: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// Verify, save what is intact of damaged files, and delete these. Later backups store the lost data again
    Repair {
        name: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// Delete the data that no backup needs. The cluster does this daily
    Prune {
        name: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// Copy the backups that another repository lacks into it
    Copy {
        name: String,
        target: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// Bring back deleted and overwritten files from the old versions in an S3 bucket, and repair
    Undelete {
        name: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// Remove a repository from the cluster. Its files stay
    Remove { name: String },
}

const ADD_EXAMPLES: &str = "\
Examples:
  pvc backup repository add vault --directory /mnt/nas/pvc
  pvc backup repository add offsite --s3 https://s3.example.org/bucket/pvc --access-key pvc --secret-key-file secret.txt";

#[derive(Clone, Debug, Args)]
pub struct RepositoryList {}

#[derive(Clone, Debug, Args)]
pub struct Verification {
    /// The daily verifications read all data once in this many days, 1 to 365 [default: 30]
    #[arg(long, value_name = "DAYS", value_parser = clap::value_parser!(u32).range(1..=365))]
    pub verify_days: Option<u32>,
    /// The time of day in UTC at which they begin, such as 05:00; "" for a day after the last one [default: ""]
    #[arg(long, value_name = "TIME")]
    pub verify_at: Option<String>,
}

#[derive(Clone, Debug, Args)]
pub struct Location {
    /// Directory that all hosts have mounted at this path
    #[arg(long, value_name = "PATH", conflicts_with = "s3")]
    pub directory: Option<String>,
    /// S3 bucket: https://SERVER/BUCKET[/PREFIX]
    #[arg(long, value_name = "URL")]
    pub s3: Option<String>,
}

#[derive(Clone, Debug, Args)]
pub struct S3 {
    /// S3 access key
    #[arg(long, value_name = "KEY")]
    pub access_key: Option<String>,
    /// File whose first line is the S3 secret key; - for stdin [default: ask for it]
    #[arg(long, value_name = "FILE", requires = "access_key")]
    pub secret_key_file: Option<PathBuf>,
    /// S3 region [default: us-east-1]
    #[arg(long)]
    pub region: Option<String>,
    /// Certificate of the CA that has signed the S3 server's, if the hosts do not trust it
    #[arg(long, value_name = "FILE")]
    pub s3_ca: Option<PathBuf>,
}

#[derive(Clone, Debug, Args)]
pub struct FromRepository {
    /// Restore a lost cluster with its disks from this backup repository: a directory, an S3 URL, or the name of one that is added
    #[arg(long, value_name = "REPOSITORY")]
    pub from: Option<String>,
    /// With --from: file whose first line is the repository's key; - for stdin [default: ask for it]
    #[arg(long, value_name = "FILE", requires = "from")]
    pub key_file: Option<PathBuf>,
    /// With --from: restore the disks of an old pool into this one. Can be repeated
    #[arg(long = "pool", value_name = "OLD=NEW", requires = "from", value_parser = pools)]
    pub pools: Vec<(String, String)>,
    /// With --from: start the VMs that were running
    #[arg(long, requires = "from")]
    pub start: bool,
    #[command(flatten)]
    pub s3: S3,
    #[command(flatten)]
    pub wait: Wait,
}

fn pools(text: &str) -> Result<(String, String), &'static str> {
    let (old, new) = text.split_once('=').ok_or("it must be like OLD=NEW")?;
    Ok((old.trim().to_owned(), new.trim().to_owned()))
}
