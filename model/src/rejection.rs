//! A refusal as a value: it contains the rule, the object and a command that helps.

use std::fmt;

use crate::written::clip;

/// The longest subject, in characters. It consists of a kind, a name, and the name of a part.
const SUBJECT_LENGTH_MAX: usize = 160;
/// The longest text, in characters. The header of an answer must have room for it several times.
const DETAIL_LENGTH_MAX: usize = 700;

/// The kind of a refusal. One file in `coordinator` maps it to gRPC and HTTP codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RejectionKind {
    /// The object does not exist.
    NotFound,
    /// The name is taken.
    AlreadyExists,
    /// The request is never valid, whatever the state of the cluster is.
    Invalid,
    /// The request is not possible in the present state. Another command, or waiting, may change that.
    Precondition,
    /// `expected_revision` is not the object's revision.
    RevisionMismatch,
    /// A limit or a capacity is reached.
    Exhausted,
    /// The caller has no permission.
    Denied,
}

/// A refused command. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    pub kind: RejectionKind,
    /// The stable short name of the rule: "name-taken", "vm-must-be-off".
    pub rule: &'static str,
    /// The object: "vm/web1".
    pub subject: String,
    /// The reason, as a sentence without a full stop.
    pub detail: String,
    /// A command or a step that helps. It may be empty.
    pub help: String,
}

impl Rejection {
    /// Somebody who is no admin has asked for an admin-only object.
    pub fn admin_only(subject: impl Into<String>) -> Self {
        Rejection::new(RejectionKind::Denied, "admin-only", subject, "only admins may use or change it")
    }

    pub fn new(
        kind: RejectionKind,
        rule: &'static str,
        subject: impl Into<String>,
        detail: impl Into<String>,
    ) -> Self {
        // Both may contain text from the caller, which can have any length.
        let (subject, detail): (String, String) = (subject.into(), detail.into());
        Rejection {
            kind,
            rule,
            subject: clip(&subject, SUBJECT_LENGTH_MAX).into_owned(),
            detail: clip(&detail, DETAIL_LENGTH_MAX).into_owned(),
            help: String::new(),
        }
    }

    #[must_use]
    pub fn help(mut self, help: impl Into<String>) -> Self {
        let help: String = help.into();
        self.help = clip(&help, DETAIL_LENGTH_MAX).into_owned();
        self
    }

    /// `subject` is like "vm/web1".
    pub fn not_found(subject: impl Into<String>) -> Self {
        let subject = subject.into();
        let (kind, _) = subject.split_once('/').unwrap_or((&subject, ""));
        let list = match kind {
            "volume" => "storage volume list",
            "pool" => "storage pool list",
            "osd" => "storage osd list",
            "fault" | "incident" => "cluster fault list",
            "repository" => "backup repository list",
            "backup-plan" => "backup plan list",
            "backup-record" => "backup status",
            "lease" => "network lease list",
            "notifier" => "notify list",
            "provider" => "cluster oidc info",
            "new-host" => "node pending",
            "cluster" => "cluster status",
            "vm-snapshot" => "vm snapshot list VM",
            other => &format!("{other} list"),
        };
        let help = format!("see `pvc {list}`");
        let detail = format!("there is no such {kind}");
        Rejection::new(RejectionKind::NotFound, "must-exist", subject, detail).help(help)
    }

    pub fn invalid(rule: &'static str, subject: impl Into<String>, detail: impl Into<String>) -> Self {
        Rejection::new(RejectionKind::Invalid, rule, subject, detail)
    }

    pub fn precondition(rule: &'static str, subject: impl Into<String>, detail: impl Into<String>) -> Self {
        Rejection::new(RejectionKind::Precondition, rule, subject, detail)
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {} [{}]", self.subject, self.detail, self.rule)?;
        if !self.help.is_empty() {
            write!(f, "; {}", self.help)?;
        }
        Ok(())
    }
}

impl std::error::Error for Rejection {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_short_whatever_it_is_about() {
        let long = "a".repeat(5000);
        let refused = Rejection::invalid("bad-name", format!("vm/{long}"), format!("no name is {long}"))
            .help(format!("pvc vm info {long}"));
        assert!(refused.subject.starts_with("vm/aaa"), "{refused}");
        assert!(refused.to_string().len() < 2500, "{} bytes", refused.to_string().len());
    }
}
