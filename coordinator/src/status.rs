//! Converts refusals and failures to gRPC statuses. Nothing else does that. Each status has a
//! `google.rpc.ErrorInfo` (domain "pvc", reason = the rule, metadata: subject, detail, help), which clients
//! can display. The message has only the subject and the detail.

use std::collections::HashMap;
use std::time::Duration;

use pvc_model::written::clip;
use pvc_model::{Name, Rejection, RejectionKind};
use raft_store::MembersError;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};

use crate::core::{AssignmentsError, ReadError, SubmitError, WatchStop};

/// The domain of all `ErrorInfo`s of PVC.
pub const DOMAIN: &str = "pvc";
/// The subject of a host's refusal that is about the host itself. Coordinators replace it by the node.
pub const THIS_HOST: &str = "host";
/// Metadata key for the address (host:port) of the leader, for clients that connect to it directly.
pub const LEADER_HINT: &str = "pvc-leader";
/// Limits for the message, and for the lengths of the subject and of each sentence in an answer.
const MESSAGE_BYTES_MAX: usize = 1500;
const SUBJECT_LENGTH_MAX: usize = 160;
const DETAIL_LENGTH_MAX: usize = 700;
/// How long a client should wait before a retry, if a retry can help.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The status for a refusal by a rule.
pub fn rejected(rejection: &Rejection) -> Status {
    let code = match rejection.kind {
        RejectionKind::NotFound => Code::NotFound,
        RejectionKind::AlreadyExists => Code::AlreadyExists,
        RejectionKind::Invalid => Code::InvalidArgument,
        RejectionKind::Precondition => Code::FailedPrecondition,
        RejectionKind::RevisionMismatch => Code::Aborted,
        RejectionKind::Exhausted => Code::ResourceExhausted,
        RejectionKind::Denied => Code::PermissionDenied,
    };
    of(code, rejection.rule, &rejection.subject, &rejection.detail, &rejection.help, None)
}

/// The status for a command that was not committed, or is not known to be. `leader` is the leader's name and
/// address.
pub fn submit(error: &SubmitError, leader: Option<&(Name, String)>) -> Status {
    match error {
        SubmitError::Rejected(rejection) => rejected(rejection),
        SubmitError::NotLeader { .. } => not_leader(leader),
        SubmitError::Unknown(why) => {
            let detail = format!("the outcome is not known ({why})");
            let help = "repeat the call with the same request ID";
            of(Code::Unavailable, "outcome-unknown", "cluster", &detail, help, Some(RETRY_DELAY))
        }
        SubmitError::Busy => busy("too many commands are waiting"),
        SubmitError::Stopped => stopping(),
    }
}

/// A refusal under overload. Clients repeat the call.
pub fn busy(detail: &str) -> Status {
    of(Code::ResourceExhausted, "busy", "cluster", detail, "try again", Some(RETRY_DELAY))
}

/// The status of a coordinator that does not lead and did not forward the call.
pub fn not_leader(leader: Option<&(Name, String)>) -> Status {
    let detail = match leader {
        Some((name, _)) => format!("the leader is node {name}"),
        None => "no leader is known now; an election takes a few seconds".to_owned(),
    };
    let help = "try again; without a quorum of coordinators nothing can be changed";
    let mut status = of(Code::Unavailable, "not-leader", "cluster", &detail, help, Some(RETRY_DELAY));
    if let Some((_, address)) = leader
        && let Ok(value) = MetadataValue::try_from(address.as_str())
    {
        status.metadata_mut().insert(LEADER_HINT, value);
    }
    status
}

/// The status for a failed change of members. `leader` is the leader's name and address.
pub fn members(error: &MembersError, leader: Option<&(Name, String)>) -> Status {
    let (code, rule) = match error {
        MembersError::NotLeader { .. } => return not_leader(leader),
        MembersError::Stopped => return stopping(),
        MembersError::Busy => (Code::Unavailable, "one-change-at-a-time"),
        MembersError::KnownId { .. } => (Code::FailedPrecondition, "member-id-fresh"),
        MembersError::NoSuchMember { .. } => (Code::NotFound, "member-known"),
        MembersError::AlreadyVoter { .. } | MembersError::NotVoter { .. } => {
            (Code::FailedPrecondition, "voter")
        }
        MembersError::Unreachable { .. } => (Code::Unavailable, "member-reachable"),
        MembersError::LostData { .. } => (Code::FailedPrecondition, "member-data-kept"),
        MembersError::NotPristine { .. } => (Code::FailedPrecondition, "member-pristine"),
        MembersError::Lagging { .. } => (Code::Unavailable, "member-caught-up"),
        MembersError::LastVoter { .. } | MembersError::WouldLoseQuorum { .. } => {
            (Code::FailedPrecondition, "quorum-kept")
        }
        MembersError::Unknown(_) => (Code::Unavailable, "outcome-unknown"),
    };
    let retry = (code == Code::Unavailable).then_some(RETRY_DELAY);
    of(code, rule, "cluster", &error.to_string(), "see `pvc cluster status`", retry)
}

pub fn read(error: &ReadError) -> Status {
    match error {
        ReadError::NotConfirmed(_) => {
            let help = "try again, or read with consistency `cached`";
            of(Code::Unavailable, "no-quorum", "cluster", &error.to_string(), help, Some(RETRY_DELAY))
        }
        ReadError::Stopped => stopping(),
    }
}

pub fn watch(stop: WatchStop) -> Status {
    let (code, rule) = match stop {
        WatchStop::Compacted => (Code::OutOfRange, "compacted"),
        WatchStop::TooSlow => (Code::ResourceExhausted, "watcher-too-slow"),
        WatchStop::LostLeader => (Code::Unavailable, "no-leader"),
        WatchStop::TooMany(_) => (Code::ResourceExhausted, "too-many-watchers"),
        WatchStop::Stopped => return stopping(),
    };
    of(code, rule, "watch", &stop.to_string(), "list again, then watch from the list's revision", None)
}

pub fn assignments(error: &AssignmentsError) -> Status {
    match error {
        AssignmentsError::Rejected(rejection) => rejected(rejection),
        AssignmentsError::Read(error) => read(error),
    }
}

/// The status of a coordinator that is shutting down.
pub fn stopping() -> Status {
    of(Code::Unavailable, "stopping", "coordinator", "it is stopping", "ask another one", Some(RETRY_DELAY))
}

/// The status for a caller that could not be identified.
pub fn unauthenticated(rule: &'static str, subject: &str, detail: &str, help: &str) -> Status {
    of(Code::Unauthenticated, rule, subject, detail, help, None)
}

/// The status for a caller without permission.
pub fn denied(rule: &'static str, subject: &str, detail: &str, help: &str) -> Status {
    of(Code::PermissionDenied, rule, subject, detail, help, None)
}

/// The status for something that should be reachable but is not.
pub fn unreachable(subject: &str, detail: &str) -> Status {
    of(Code::Unavailable, "unreachable", subject, detail, "see `pvc node list`", Some(RETRY_DELAY))
}

/// A host's refusal, without the headers of its answer.
pub fn of_host(node: &Name, refusal: &Status) -> Status {
    let details = refusal.get_error_details();
    let Some(info) = details
        .error_info()
        .filter(|info| info.metadata.get("subject").is_some_and(|subject| subject == THIS_HOST))
    else {
        return Status::with_details(refusal.code(), refusal.message(), refusal.details().to_vec().into());
    };
    let text = |key| info.metadata.get(key).map_or("", String::as_str);
    of(refusal.code(), &info.reason, &format!("node/{node}"), text("detail"), text("help"), None)
}

/// The status for an inconsistent internal state: a bug, not a refusal.
pub fn internal(detail: &str) -> Status {
    of(Code::Internal, "defect", "coordinator", detail, "report this with the coordinator's log", None)
}

/// Builds a status with its details.
pub fn of(
    code: Code,
    rule: &str,
    subject: &str,
    detail: &str,
    help: &str,
    retry: Option<Duration>,
) -> Status {
    // A header that is too long breaks the whole answer, and the client would repeat the call again and
    // again.
    let (subject, detail) = (clip(subject, SUBJECT_LENGTH_MAX), clip(detail, DETAIL_LENGTH_MAX));
    let help = clip(help, DETAIL_LENGTH_MAX);
    let metadata = [("subject", &*subject), ("detail", &*detail), ("help", &*help)];
    let metadata: HashMap<String, String> = metadata
        .into_iter()
        .filter(|(_, v)| !v.is_empty())
        .map(|(k, v)| (k.to_owned(), v.to_owned()))
        .collect();
    let mut details = ErrorDetails::with_error_info(rule, DOMAIN, metadata);
    if let Some(delay) = retry {
        details.set_retry_info(Some(delay));
    }
    let message = if subject.is_empty() { detail.into_owned() } else { format!("{subject}: {detail}") };
    // The message is sent twice, once with three characters for each non-ASCII byte. The details have the
    // full text.
    let message = if message.len() > MESSAGE_BYTES_MAX {
        clip(&message, MESSAGE_BYTES_MAX / 3).into_owned()
    } else {
        message
    };
    Status::with_error_details_and_metadata(code, message, details, MetadataMap::new())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_keeps_rule_subject_and_help() {
        let rejection =
            Rejection::precondition("vm-must-be-off", "vm/web1", "it runs").help("pvc vm stop web1");
        let status = rejected(&rejection);
        assert_eq!(status.code(), Code::FailedPrecondition);
        assert_eq!(status.message(), "vm/web1: it runs");
        let details = status.get_error_details();
        let info = details.error_info().expect("error info");
        assert_eq!((info.reason.as_str(), info.domain.as_str()), ("vm-must-be-off", "pvc"));
        assert_eq!(info.metadata["help"], "pvc vm stop web1");
        assert_eq!(info.metadata["subject"], "vm/web1");
    }

    #[test]
    fn each_kind_has_its_code() {
        let code = |kind| rejected(&Rejection::new(kind, "rule", "vm/a", "detail")).code();
        assert_eq!(code(RejectionKind::NotFound), Code::NotFound);
        assert_eq!(code(RejectionKind::AlreadyExists), Code::AlreadyExists);
        assert_eq!(code(RejectionKind::Invalid), Code::InvalidArgument);
        assert_eq!(code(RejectionKind::Precondition), Code::FailedPrecondition);
        assert_eq!(code(RejectionKind::RevisionMismatch), Code::Aborted);
        assert_eq!(code(RejectionKind::Exhausted), Code::ResourceExhausted);
        assert_eq!(code(RejectionKind::Denied), Code::PermissionDenied);
    }

    #[test]
    fn an_answer_fits_its_header_whatever_it_repeats() {
        let long = "界".repeat(5000);
        let status = of(Code::InvalidArgument, "rule", &long, &long, &long, None);
        let headers: usize = status.into_http::<()>().headers().iter().map(|(_, value)| value.len()).sum();
        // Clients accept headers of up to 16 KiB.
        assert!(headers < 16 << 10, "{headers} bytes");
    }

    #[test]
    fn the_leader_is_hinted_at() {
        let leader = ("hv2".parse().expect("a name"), "10.0.0.2:7443".to_owned());
        let status = not_leader(Some(&leader));
        assert_eq!(status.metadata().get(LEADER_HINT).map(|v| v.as_bytes()), Some(&b"10.0.0.2:7443"[..]));
        assert!(status.get_error_details().retry_info().is_some());
    }
}
