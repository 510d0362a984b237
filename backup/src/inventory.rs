//! Finds the backups that have vanished, by their [receipts](crate::receipt). If both are gone, as after a rollback of the storage,
//! the cluster still knows each VM's last backup.

use std::collections::{BTreeMap, HashMap, HashSet};

use jiff::Timestamp;
use pvc_model::backup::DAMAGE_MAX;
use pvc_proto::internal::v1::{InventoryJob, JobResult};
use pvc_proto::v1::{Backup, DamagedBackup, MissingBackup};
use rustic_core::Id;

use crate::catalog::{self, Catalog, Entry};
use crate::index::Index;
use crate::receipt::{self, Receipt};
use crate::repository::{REQUESTS_AT_ONCE, Repository};
use crate::retention::Series;
use crate::store::{RECEIPTS, SNAPSHOTS, path};
use crate::{Error, Result, window};

pub fn take(repository: &Repository, job: &InventoryJob) -> Result<JobResult> {
    let receipts: HashSet<Id> = repository.store.ids(RECEIPTS)?.into_iter().collect();
    let catalog = Catalog::load(repository)?;
    let entries = catalog.all();
    let mut missing = BTreeMap::new();
    let latest = catalog::time_of(job.latest_time)?;
    let own = entries.iter().filter(|entry| entry.backup.cluster_id == job.cluster_id);
    for backup in absent(&job.expected, &catalog, own.clone().filter(|entry| entry.snapshot.time <= latest))?
    {
        let subject = backup.subject.clone();
        missing
            .insert(backup.id.clone(), MissingBackup { id: backup.id.clone(), subject, has_receipt: false });
    }
    let mut orphans: Vec<Id> = receipts.difference(&catalog.listed).copied().collect();
    orphans.sort();
    for id in orphans.into_iter().take(DAMAGE_MAX) {
        let receipt = match receipt::read(&repository.store, &repository.cipher, id) {
            Err(Error::Denied(_)) => Some(Receipt::default()),
            receipt => receipt?,
        };
        // The backup may have expired since the receipts were listed.
        if let Some(Receipt { subject, .. }) = receipt {
            let id = id.to_hex().to_string();
            missing.insert(id.clone(), MissingBackup { id, subject, has_receipt: true });
        }
    }
    if !repository.read_only {
        write_receipts(repository, own.filter(|entry| !receipts.contains(&entry.id)))?;
    }
    // A restore then finds it up to date.
    Index::load(repository)?;

    let future = entries.iter().take_while(|entry| entry.snapshot.time > latest).take(DAMAGE_MAX);
    let named =
        |entry: &Entry| DamagedBackup { id: entry.backup.id.clone(), subject: entry.backup.subject.clone() };
    Ok(JobResult {
        missing_backups: missing.into_values().take(DAMAGE_MAX).collect(),
        future_backups: future.map(named).collect(),
        ..JobResult::default()
    })
}

/// The cluster learns only afterwards that a new backup has made the last one expire. So a later one of its series stands for it.
/// `entries`: the cluster's own backups that are not dated in the future, newest first.
fn absent<'e>(
    expected: &'e [Backup],
    catalog: &Catalog,
    entries: impl Iterator<Item = &'e Entry>,
) -> Result<Vec<&'e Backup>> {
    let mut newest: HashMap<Series<'_>, Timestamp> = HashMap::new();
    for entry in entries {
        newest.entry(Series::of(&entry.backup)).or_insert(entry.snapshot.time);
    }
    let mut absent = Vec::new();
    for backup in expected {
        let is_replaced = !backup.subject_uid.is_empty()
            && newest.get(&Series::of(backup)) > Some(&catalog::time_of(backup.time)?);
        if !is_replaced && !catalog.listed.contains(&catalog::parse_id(&backup.id)?) {
            absent.push(backup);
        }
    }
    Ok(absent)
}

fn write_receipts<'e>(repository: &Repository, entries: impl Iterator<Item = &'e Entry>) -> Result<()> {
    let repository = repository.clone();
    let write = move |Entry { id, backup, snapshot }| {
        let store = &repository.store;
        let has_expired = receipt::write(&repository, id, &backup.subject, &snapshot)
            && store.size(&path(SNAPSHOTS, id))?.is_none();
        if has_expired { store.remove(&path(RECEIPTS, id)) } else { Ok(()) }
    };
    window::map(entries.cloned(), REQUESTS_AT_ONCE, write).collect()
}
