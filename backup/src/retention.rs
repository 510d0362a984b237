//! Which backups of a series expire.
//!
//! What must never happen here: an intact backup expires in favour of one that is damaged, dated in the future, or of another VM.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};

use jiff::Timestamp;
use jiff::tz::{TimeZone, TimeZoneDatabase};
use pvc_model::backup::Keep;
use pvc_proto::internal::v1::Approval;
use pvc_proto::v1::{Backup, BackupDisk};
use rustic_core::Id;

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

/// Leaves out the backups of a removed VM that had the same uid, because it was imported from the same source. Those of the newest
/// one's VM share their name or a volume with a later one.
fn retain_same_vm(newest_first: &mut Vec<&Entry>) {
    let mut names: HashSet<String> = HashSet::new();
    let mut volumes: HashMap<Timestamp, HashSet<String>> = HashMap::new();
    newest_first.retain(|entry| {
        // Several VMs may have the same image.
        let is_vm = entry.backup.subject.starts_with("vm/");
        let disks = || entry.backup.disks.iter().filter(|disk| !(is_vm && disk.image));
        let is_known = |disk: &BackupDisk| match catalog::time_of(disk.create_time) {
            Ok(created) => volumes.contains_key(&created),
            // Release 0.2.0 dates no volume. Those of a later import may have the same names, but are younger than the backup.
            Err(_) => volumes
                .iter()
                .any(|(created, names)| *created <= entry.snapshot.time && names.contains(&disk.volume)),
        };
        let is_same = names.is_empty() || names.contains(&entry.backup.subject) || disks().any(is_known);
        if is_same {
            names.insert(entry.backup.subject.clone());
            for disk in disks() {
                if let Ok(created) = catalog::time_of(disk.create_time) {
                    volumes.entry(created).or_default().insert(disk.volume.clone());
                }
            }
        }
        is_same
    });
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
    let name = &approval.time_zone;
    let zone = TimeZone::get(name).or_else(|_| TimeZoneDatabase::bundled().get(name));
    let zone = zone.map_err(|error| Error::Rustic(error.to_string()))?;
    let mut past: Vec<&Entry> = series.iter().copied().filter(|entry| entry.snapshot.time <= now).collect();
    past.sort_by_key(|entry| Reverse(entry.snapshot.time));
    retain_same_vm(&mut past);
    let intact: Vec<&Entry> = past.iter().copied().filter(|entry| !is_damaged(entry)).collect();
    let unused = past.iter().filter(|entry| !approval.in_use.contains(&entry.backup.id));
    let mut expired: HashSet<Id> = unused.map(|entry| entry.id).collect();
    for entries in [past, intact] {
        let times =
            Vec::from_iter(entries.iter().map(|entry| entry.snapshot.time.to_zoned_datetime(zone.clone())));
        for index in keep.kept(&times, |time, format| time.strftime(format).to_string()) {
            expired.remove(&entries[index].id);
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
