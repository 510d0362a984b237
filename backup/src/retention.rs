//! Which backups of a series expire.
//!
//! What must never happen here: an intact backup expires in favour of one that is damaged, or dated in the future.

use std::collections::HashSet;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use pvc_model::backup::Keep;
use pvc_proto::internal::v1::Approval;
use pvc_proto::v1::Backup;
use rustic_core::repofile::SnapshotFile;
use rustic_core::{Id, KeepOptions};

use crate::catalog::{self, Catalog, Entry};
use crate::{Error, Result};

/// The backups of one VM or volume by one plan, or those of one cluster's state.
#[derive(PartialEq, Eq, Hash)]
pub struct Series<'a> {
    owner: &'a str,
    plan: &'a str,
}

impl<'a> Series<'a> {
    pub fn of(backup: &'a Backup) -> Self {
        let owner = if backup.subject_uid.is_empty() { &backup.cluster_id } else { &backup.subject_uid };
        Series { owner, plan: &backup.plan }
    }
}

/// `is_damaged`: such a backup expires as usual, but takes no other one's place.
pub fn expired(
    series: &[&Entry],
    approval: &Approval,
    now: Timestamp,
    is_damaged: impl Fn(&Entry) -> bool,
) -> Result<HashSet<Id>> {
    if approval.keep.is_empty() {
        return Ok(HashSet::new());
    }
    let keep: Keep = approval.keep.parse().map_err(|_| Error::Protocol("an unknown retention"))?;
    let zone = TimeZone::get(&approval.time_zone).map_err(|error| Error::Rustic(error.to_string()))?;
    let mut options = KeepOptions::default();
    [
        options.keep_last,
        options.keep_hourly,
        options.keep_daily,
        options.keep_weekly,
        options.keep_monthly,
        options.keep_yearly,
    ] = keep.counts().map(|count| i32::try_from(count).ok().filter(|count| *count > 0));
    let past: Vec<&Entry> = series.iter().copied().filter(|entry| entry.snapshot.time <= now).collect();
    let intact = past.iter().copied().filter(|entry| !is_damaged(entry)).collect();
    let unused = past.iter().filter(|entry| !approval.in_use.contains(&entry.backup.id));
    let mut expired: HashSet<Id> = unused.map(|entry| entry.id).collect();
    let template = SnapshotFile::default();
    for entries in [past, intact] {
        let dated = |entry: &Entry| SnapshotFile {
            id: entry.id.into(),
            time: entry.snapshot.time.to_zoned(zone.clone()),
            ..template.clone()
        };
        for judged in options.apply(entries.into_iter().map(dated).collect(), &now.to_zoned(zone.clone()))? {
            if judged.keep {
                expired.remove(&*judged.snapshot.id);
            }
        }
    }
    Ok(expired)
}

/// Removes the backups of the new one's series that its retention does not keep. Returns their number.
pub fn after(catalog: &Catalog, new: &Backup, approval: &Approval) -> Result<usize> {
    let repository = &catalog.repository;
    let own = Series::of(new);
    let entries = catalog.mentioning(own.owner);
    let is_own = |backup: &Backup| {
        Series::of(backup) == own && (approval.is_continued || backup.cluster_id == new.cluster_id)
    };
    let series: Vec<&Entry> = entries.iter().filter(|entry| is_own(&entry.backup)).collect();
    let is_damaged = |entry: &Entry| repository.damaged_backups.contains(&entry.backup.id);
    let mut expired = expired(&series, approval, catalog::time_of(new.time)?, is_damaged)?;
    expired.remove(&catalog::parse_id(&new.id)?);
    expired.iter().try_for_each(|id| catalog::remove(repository, *id))?;
    Ok(expired.len())
}
