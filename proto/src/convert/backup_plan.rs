//! Backup plans.

use pvc_model::Rejection;
use pvc_model::backup::{BackupPlan, DAY_SECONDS, DAYS, Keep, PlanCopy, PlanSpec};
use pvc_model::command::TAGS_MAX;

use super::backup::optional_time;
use super::backup_test::test_criteria;
use super::meta::{meta, subject};
use super::refuse::{FieldPath, wire_time};
use super::vm_spec::each;
use crate::v1;

const DEFAULT_TIME: &str = "02:00";
const RATE_BYTES_MIN: u64 = 64 << 10;
const ZONE_BYTES_MAX: usize = 64;
const DAY_NAMES: [&str; 7] = ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];

impl From<&PlanSpec> for v1::BackupPlanSpec {
    fn from(spec: &PlanSpec) -> Self {
        v1::BackupPlanSpec {
            repository: spec.repository.to_string(),
            tags: spec.tags.iter().map(ToString::to_string).collect(),
            volumes: spec.volumes,
            at: wire_time_of_day(spec.at_seconds),
            every_seconds: spec.every_seconds,
            days: spec.days.iter().map(|day| DAYS[*day].to_owned()).collect(),
            time_zone: spec.time_zone.clone(),
            keep: spec.keep.to_string(),
            rate_bytes: spec.rate_bytes,
            paused: spec.paused,
            test_days: spec.test_days,
            test_criteria: Some(&spec.test_criteria).filter(|it| **it != Default::default()).map(Into::into),
            copy_to: spec.copy.as_ref().map(|copy| copy.repository.to_string()),
            copy_keep: spec
                .copy
                .as_ref()
                .and_then(|copy| copy.keep)
                .map(|keep| keep.to_string())
                .unwrap_or_default(),
        }
    }
}

/// `at` is the path of the spec. Whether its time zone exists is not checked.
pub fn plan_spec(at: &FieldPath<'_>, wire: &v1::BackupPlanSpec) -> Result<PlanSpec, Rejection> {
    at.field("tags").at_most(wire.tags.len(), TAGS_MAX, "tags")?;
    at.field("time_zone").at_most(wire.time_zone.len(), ZONE_BYTES_MAX, "bytes")?;
    let or =
        |text: &str, default: &str| if text.trim().is_empty() { default } else { text.trim() }.to_owned();
    let day = |index, text: &String| {
        let text = text.trim().to_ascii_lowercase();
        let found = DAY_NAMES.iter().position(|name| text.len() >= 2 && name.starts_with(&text));
        found.ok_or_else(|| {
            at.item("days", index).refuse("unknown-value", format!("must be one of {}", DAYS.join(", ")))
        })
    };
    let keep = or(&wire.keep, &Keep::default().to_string());
    Ok(PlanSpec {
        repository: at.field("repository").name(&wire.repository)?,
        tags: at.names("tags", &wire.tags)?,
        volumes: wire.volumes,
        at_seconds: seconds_of_day(&at.field("at"), &or(&wire.at, DEFAULT_TIME))?,
        every_seconds: match wire.every_seconds {
            0 => DAY_SECONDS,
            seconds => at.field("every_seconds").within(seconds, 60..=DAY_SECONDS)?,
        },
        days: each(&wire.days, day)?,
        time_zone: or(&wire.time_zone, "UTC"),
        keep: keep.parse().map_err(|error| at.field("keep").refuse("bad-retention", error))?,
        rate_bytes: match wire.rate_bytes {
            0 => 0,
            rate => at.field("rate_bytes").within(rate, RATE_BYTES_MIN..=1 << 40)?,
        },
        paused: wire.paused,
        test_days: at.field("test_days").within(wire.test_days, 0..=365)?,
        test_criteria: test_criteria(&at.field("test_criteria"), wire.test_criteria.as_ref())?,
        copy: plan_copy(at, wire)?,
    })
}

fn plan_copy(at: &FieldPath<'_>, wire: &v1::BackupPlanSpec) -> Result<Option<PlanCopy>, Rejection> {
    let keep = Some(wire.copy_keep.trim()).filter(|keep| !keep.is_empty()).map(str::parse::<Keep>);
    let keep = keep.transpose().map_err(|error| at.field("copy_keep").refuse("bad-retention", error))?;
    match at.field("copy_to").optional_name(wire.copy_to())? {
        Some(repository) => Ok(Some(PlanCopy { repository, keep })),
        None if keep.is_some() => Err(at.field("copy_keep").refuse("bad-retention", "needs copy_to")),
        None => Ok(None),
    }
}

pub(super) fn wire_time_of_day(seconds: u32) -> String {
    format!("{:02}:{:02}", seconds / 3600, seconds / 60 % 60)
}

pub(super) fn seconds_of_day(at: &FieldPath<'_>, text: &str) -> Result<u32, Rejection> {
    time_of_day(text).ok_or_else(|| at.refuse("bad-time", "must be a time from 00:00 to 23:59"))
}

/// "2", "2:30", "02.30" or "02:30:00", in seconds.
fn time_of_day(text: &str) -> Option<u32> {
    let parts: Vec<&str> = text.split([':', '.']).collect();
    let (hours, minutes) = match parts[..] {
        [hours] => (hours, "00"),
        [hours, minutes] | [hours, minutes, "00"] if minutes.len() == 2 => (hours, minutes),
        _ => return None,
    };
    let number =
        |text: &str, limit| text.parse::<u32>().ok().filter(|it| *it < limit && !text.starts_with('+'));
    Some(number(hours, 24)? * 3600 + number(minutes, 60)? * 60)
}

impl From<&BackupPlan> for v1::BackupPlan {
    fn from(plan: &BackupPlan) -> Self {
        v1::BackupPlan {
            meta: Some((&plan.meta).into()),
            spec: Some((&plan.spec).into()),
            request_time: plan.requested.map(wire_time),
            next_time: None,
            restored: plan.restored,
            former_copies: plan
                .former_copies
                .iter()
                .map(|(id, keep)| (id.clone(), keep.to_string()))
                .collect(),
        }
    }
}

impl TryFrom<&v1::BackupPlan> for BackupPlan {
    type Error = Rejection;

    fn try_from(wire: &v1::BackupPlan) -> Result<Self, Rejection> {
        let subject = subject("backup-plan", wire.meta.as_ref());
        let at = FieldPath::new(&subject);
        let spec = at.field("spec").present(wire.spec.as_ref())?;
        let former = |(id, keep): (&String, &String)| {
            Ok((id.clone(), at.field("former_copies").present(keep.parse().ok())?))
        };
        Ok(BackupPlan {
            meta: meta(&at, wire.meta.as_ref())?,
            spec: plan_spec(&at.field("spec"), spec)?,
            requested: optional_time(&at.field("request_time"), wire.request_time.as_ref())?,
            restored: wire.restored,
            former_copies: wire.former_copies.iter().map(former).collect::<Result<_, Rejection>>()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_of_day() {
        for text in ["2:30", "02:30", "02.30", "02:30:00"] {
            assert_eq!(time_of_day(text), Some(9000), "{text}");
        }
        assert_eq!(time_of_day("23"), Some(82_800));
        for text in ["24:00", "2:5", "2:60", "2pm", "+2", "02:30:15", ":30", "230"] {
            assert_eq!(time_of_day(text), None, "{text}");
        }
    }
}
