//! The last message of a cluster's restore or rehearsal: what is here, and what is not.

use pvc_model::Timestamp;
use pvc_model::command::BackupOutcome;
use pvc_model::written::{clip, counted};

use super::state::Saved;
use crate::services::backups::catalog::{shown_time, time_of};

/// Of each list. All of them must fit into a task's message.
const LIST_CHARS_MAX: usize = 1000;
const ENTRY_CHARS_MAX: usize = 300;

#[derive(Default)]
pub(super) struct Tally {
    pub vms: usize,
    pub volumes: usize,
    /// Those of both that were here before.
    pub kept: usize,
    /// Of the backups that were used.
    pub times: Vec<Timestamp>,
    /// Each fails the task.
    pub problems: Vec<String>,
    pub notes: Vec<String>,
    /// The subjects that are not restored, and need not be.
    pub left: Vec<String>,
}

fn sentence(heading: &str, entries: &[String], separator: &str) -> Option<String> {
    let mut chars = 0;
    let fits = |entry: &std::borrow::Cow<'_, str>| {
        chars += entry.len() + separator.len();
        chars <= LIST_CHARS_MAX
    };
    let shown: Vec<_> = entries.iter().map(|entry| clip(entry, ENTRY_CHARS_MAX)).take_while(fits).collect();
    let more = match entries.len() - shown.len() {
        0 => String::new(),
        more => format!(" and {more} more, which --dry-run lists"),
    };
    (!entries.is_empty()).then(|| format!("{heading}: {}{more}", shown.join(separator)))
}

impl Tally {
    pub fn restored(&self) -> String {
        let kept = if self.kept == 0 {
            String::new()
        } else {
            format!(" ({} of them here before, and unchanged)", self.kept)
        };
        format!("{} and {} are restored{kept}", counted(self.vms, "VM"), counted(self.volumes, "volume"))
    }

    /// `result` begins the message, and `advice` ends it.
    pub fn outcome(&self, saved: &Saved, result: &str, advice: Option<String>) -> BackupOutcome {
        let backups = match (self.times.iter().min(), self.times.iter().max()) {
            (Some(first), Some(last)) if first == last => format!(", and a backup of {}", shown_time(*first)),
            (Some(first), Some(last)) => {
                format!(", and backups of {} to {}", shown_time(*first), shown_time(*last))
            }
            _ => String::new(),
        };
        let origin = format!(
            "{result}, from {} as of {}{backups}",
            saved.cluster(),
            shown_time(time_of(&saved.backup))
        );
        let sentences = [
            Some(origin),
            sentence("Missing", &self.problems, "; "),
            sentence("Note", &self.notes, "; "),
            sentence("Left out", &self.left, ", "),
            advice,
        ];
        let message = sentences.into_iter().flatten().collect::<Vec<_>>().join(". ");
        if self.problems.is_empty() { BackupOutcome::Done(message) } else { BackupOutcome::Failed(message) }
    }
}
