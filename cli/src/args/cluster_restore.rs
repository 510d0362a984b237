//! What `pvc cluster restore --from` chooses, and its rehearsal.

use std::time::Duration;

use clap::Args;

use super::backup::{Words, test_time, words};
use super::parse_duration;

/// Each option of a rehearsal names these: clap waives `requires = "rehearse"` beside an option that --rehearse conflicts with.
const REAL_START: [&str; 2] = ["instant", "start"];

#[derive(Clone, Debug, Args)]
pub struct Choices {
    /// With --from: the lost cluster's name or ID [default: the only other one in the repository]
    #[arg(long, value_name = "CLUSTER", requires = "from", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub cluster: Option<String>,
    /// With --from: use the last state and backups until this time in UTC, or until the state with this ID [default: the newest]
    #[arg(long, value_name = "TIME", requires = "from", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub at: Option<String>,
    /// With --from: use the saved state with this ID, but the newest backups
    #[arg(long, value_name = "ID", requires = "from", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub state: Option<String>,
    /// With --from: only the VMs with this tag, and their volumes, networks and rules. Can be repeated
    #[arg(short = 'g', long = "tag", value_name = "TAG", value_delimiter = ',', requires = "from")]
    pub tags: Vec<String>,
    /// With --from: start the VMs that were running from their backups at once, highest priority first
    #[arg(long, requires = "from")]
    pub instant: bool,
    /// With --from: boot the VMs that were running in networks without a gateway, check them, and remove everything
    #[arg(long, requires = "from", conflicts_with_all = REAL_START)]
    pub rehearse: bool,
    /// With --rehearse: a VM passes when its serial console shows this [default: when its guest agent answers]
    #[arg(long, requires = "rehearse", conflicts_with_all = REAL_START)]
    pub text: Option<String>,
    /// With --rehearse: a VM passes when its guest agent has run this, and it has exited with 0
    #[arg(long, value_parser = words, requires = "rehearse", conflicts_with_all = REAL_START)]
    pub command: Option<Words>,
    /// With --rehearse: how long a guest may take, 10s to 1h [default: 5m]
    #[arg(long, value_name = "TIME", value_parser = test_time, requires = "rehearse", conflicts_with_all = REAL_START)]
    pub within: Option<Duration>,
    /// With --rehearse: let the VMs run this long after their checks, up to 7d, or until the task is cancelled
    #[arg(long, value_name = "TIME", value_parser = parse_duration, requires = "rehearse", conflicts_with_all = REAL_START)]
    pub hold: Option<Duration>,
    /// With --from: show the plan, and change nothing
    #[arg(long, requires = "from")]
    pub dry_run: bool,
}

impl Choices {
    pub fn are_default(&self) -> bool {
        self.cluster.is_none()
            && self.at.is_none()
            && self.state.is_none()
            && self.tags.is_empty()
            && !self.instant
            && !self.rehearse
            && !self.dry_run
    }
}
