//! Lists the backups of a repository, and finds the one that a request means.

use jiff::civil::{Date, DateTime};
use jiff::tz::TimeZone;
use pvc_model::backup::Repository;
use pvc_model::written::clip;
use pvc_model::{Name, Rejection, RejectionKind, World};
use pvc_proto::internal::v1::JobMark;
use pvc_proto::internal::v1::job::Work;
use pvc_proto::v1::Backup;
use tonic::Status;

use super::job;
use crate::services::shared::{Shared, name, refuse};

const ID_DIGITS_MIN: usize = 8;

/// Later backups have greater keys.
pub(super) fn order(backup: &Backup) -> String {
    let time = backup.time.unwrap_or_default();
    format!("{:020}-{:09}-{}", time.seconds, time.nanos, backup.id)
}

/// Newest first.
pub(super) async fn list(shared: &Shared, repository: &Repository) -> Result<Vec<Backup>, Status> {
    let mut all = job::run(shared, repository, Work::List(JobMark {}), None).await?.backups;
    all.iter_mut().for_each(|backup| backup.damaged = repository.status.damage.has(&backup.id));
    all.sort_by_cached_key(|backup| std::cmp::Reverse(order(backup)));
    Ok(all)
}

fn not_found(subject: String, detail: &str) -> Status {
    refuse(Rejection::new(RejectionKind::NotFound, "must-exist", subject, detail).help("pvc backup list"))
}

pub(super) fn by_id<'b>(all: &'b [Backup], id: &str) -> Result<&'b Backup, Status> {
    let id = id.trim().to_ascii_lowercase();
    let subject = format!("backup/{}", clip(&id, 64));
    match all.iter().filter(|it| id.len() >= ID_DIGITS_MIN && it.id.starts_with(&id)).collect::<Vec<_>>()[..]
    {
        [only] => Ok(only),
        [] => Err(not_found(subject, "no backup has this ID")),
        _ => Err(refuse(Rejection::invalid(
            "backup-named",
            subject,
            "several IDs begin like this; give more digits",
        ))),
    }
}

/// The last second that a date or a time stands for. Without an offset, it is UTC, as in lists.
fn until(text: &str) -> Option<i64> {
    let text = text.replacen('_', "T", 1);
    let in_utc = |time: DateTime| TimeZone::UTC.to_timestamp(time).ok();
    if !text.contains(':') {
        return Some(in_utc(text.parse::<Date>().ok()?.at(23, 59, 59, 0))?.as_second());
    }
    let time = text.parse::<jiff::Timestamp>().ok().or_else(|| in_utc(text.parse().ok()?))?;
    let clock = text.get(11..)?.split(['+', '-', 'Z', 'z']).next()?;
    Some(time.as_second() + if clock.matches(':').count() == 1 { 59 } else { 0 })
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Subject {
    Vm(Name),
    Volume(Name),
    Cluster,
}

impl std::fmt::Display for Subject {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Subject::Vm(name) => write!(f, "vm/{name}"),
            Subject::Volume(name) => write!(f, "volume/{name}"),
            Subject::Cluster => f.write_str("cluster"),
        }
    }
}

impl Subject {
    pub fn parse(text: &str) -> Result<Self, Status> {
        match text.split_once('/') {
            Some(("vm", vm)) => name("vm", "subject", vm).map(Subject::Vm),
            Some(("volume" | "image", volume)) => name("volume", "subject", volume).map(Subject::Volume),
            None if text == "cluster" => Ok(Subject::Cluster),
            _ => Err(refuse(Rejection::invalid(
                "unknown-value",
                "request",
                "subject: must be vm/NAME, volume/NAME or cluster",
            ))),
        }
    }

    fn uid(&self, world: &World) -> Option<String> {
        let meta = match self {
            Subject::Vm(name) => &world.vms.get(name)?.meta,
            Subject::Volume(name) => &world.volumes.get(name)?.meta,
            Subject::Cluster => return None,
        };
        Some(meta.uid.to_string())
    }

    /// The backups under this name, and those of the object that has it now.
    pub fn select(&self, world: &World, all: &[Backup]) -> Vec<Backup> {
        let (subject, uid) = (self.to_string(), self.uid(world));
        all.iter()
            .filter(|it| it.subject == subject || uid.as_ref() == Some(&it.subject_uid))
            .cloned()
            .collect()
    }

    /// `wanted`: an ID, a time, or nothing. Without an ID, the object's own backups come before those of a namesake.
    pub fn choose(&self, world: &World, all: &[Backup], wanted: &str) -> Result<Backup, Status> {
        let (mut all, wanted, uid) = (self.select(world, all), wanted.trim(), self.uid(world));
        let is_newest = wanted.is_empty() || wanted.eq_ignore_ascii_case("latest");
        if !is_newest && wanted.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return by_id(&all, wanted).cloned();
        }
        let bad = || {
            Rejection::invalid(
                "bad-time",
                self.to_string(),
                "backup: must be an ID, or a time like 2026-12-24 18:00",
            )
        };
        let limit = if is_newest { i64::MAX } else { until(wanted).ok_or_else(|| refuse(bad()))? };
        let is_own = |backup: &Backup| uid.as_ref() == Some(&backup.subject_uid);
        if all.iter().any(is_own) {
            all.retain(is_own);
        }
        let detail = match (all.is_empty(), is_newest) {
            (true, _) => "it has no backup in this repository",
            (false, true) => "all its backups are damaged",
            (false, false) => "it has no intact backup from before that time",
        };
        let found = all.into_iter().find(|it| !it.damaged && it.time.unwrap_or_default().seconds <= limit);
        found.ok_or_else(|| not_found(self.to_string(), detail))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_includes_all_that_it_stands_for() {
        let second = |text: &str| text.parse::<jiff::Timestamp>().ok().map(|time| time.as_second());
        for (text, last) in [
            ("2026-12-24", "2026-12-24T23:59:59Z"),
            ("2026-12-24 18:00", "2026-12-24T18:00:59Z"),
            ("2026-12-24T18:00+01:00", "2026-12-24T17:00:59Z"),
            ("2026-12-24 18:00:00Z", "2026-12-24T18:00:00Z"),
            ("2026-12-24_18:00:07", "2026-12-24T18:00:07Z"),
        ] {
            assert_eq!(until(text), second(last), "{text}");
        }
        assert!(
            ["24.12.2026", "yesterday", "18:00", "2026-13-01", "ääääää:ääääää"]
                .iter()
                .all(|text| until(text).is_none())
        );
    }
}
