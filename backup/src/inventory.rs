//! Finds the backups that have vanished. Each backup has a receipt, a small file that PVC deletes before the backup. A receipt
//! without a backup shows that something else has deleted it. If both are gone, as after a rollback of the storage, the cluster
//! still knows each VM's last backup.

use std::collections::{BTreeMap, HashMap, HashSet};

use jiff::Timestamp;
use pvc_model::backup::DAMAGE_MAX;
use pvc_proto::internal::v1::{InventoryJob, JobResult};
use pvc_proto::v1::{Backup, DamagedBackup, MissingBackup};
use rustic_core::Id;
use serde::{Deserialize, Serialize};

use crate::catalog::{self, Catalog, Entry};
use crate::index::Index;
use crate::repository::{REQUESTS_AT_ONCE, Repository};
use crate::retention::Series;
use crate::store::{RECEIPTS, SNAPSHOTS, path};
use crate::{Error, Result, window};

/// Its file has the name of the backup.
#[derive(Default, Serialize, Deserialize)]
struct Receipt {
    subject: String,
}

pub fn take(repository: &Repository, job: &InventoryJob) -> Result<JobResult> {
    let receipts: HashSet<Id> = repository.store.ids(RECEIPTS)?.into_iter().collect();
    let catalog = Catalog::load(repository)?;
    let entries = catalog.all();
    let mut missing = BTreeMap::new();
    for backup in absent(&job.expected, &catalog, &entries)? {
        let subject = backup.subject.clone();
        missing
            .insert(backup.id.clone(), MissingBackup { id: backup.id.clone(), subject, has_receipt: false });
    }
    let mut orphans: Vec<Id> = receipts.difference(&catalog.listed).copied().collect();
    orphans.sort();
    for id in orphans.into_iter().take(DAMAGE_MAX) {
        // The backup may have expired since the receipts were listed.
        if let Some(Receipt { subject }) = read_receipt(repository, id)? {
            let id = id.to_hex().to_string();
            missing.insert(id.clone(), MissingBackup { id, subject, has_receipt: true });
        }
    }
    if !repository.read_only {
        let own = entries.iter().filter(|entry| entry.backup.cluster_id == job.cluster_id);
        write_receipts(repository, own.filter(|entry| !receipts.contains(&entry.id)))?;
    }
    // A restore then finds it up to date.
    Index::load(repository)?;

    let latest = catalog::time_of(job.latest_time)?;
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
fn absent<'e>(expected: &'e [Backup], catalog: &Catalog, entries: &[Entry]) -> Result<Vec<&'e Backup>> {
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

/// One that is damaged has no subject.
fn read_receipt(repository: &Repository, id: Id) -> Result<Option<Receipt>> {
    match repository.store.read(&path(RECEIPTS, id)) {
        Err(Error::Unreadable { .. }) => Ok(Some(Receipt::default())),
        read => Ok(read?.map(|sealed| repository.cipher.open_json(&sealed).unwrap_or_default())),
    }
}

/// If that fails, as on a full storage, the next inventory tries again.
pub fn write_receipt(repository: &Repository, id: Id, subject: &str) -> bool {
    let sealed = repository.cipher.seal_json(&Receipt { subject: subject.to_owned() });
    repository.writes_receipts && repository.store.write(&path(RECEIPTS, id), sealed.into()).is_ok()
}

fn write_receipts<'e>(repository: &Repository, entries: impl Iterator<Item = &'e Entry>) -> Result<()> {
    let repository = repository.clone();
    let write = move |(id, subject): (Id, String)| {
        let store = &repository.store;
        let has_expired =
            write_receipt(&repository, id, &subject) && store.size(&path(SNAPSHOTS, id))?.is_none();
        if has_expired { store.remove(&path(RECEIPTS, id)) } else { Ok(()) }
    };
    let receipts = entries.map(|entry| (entry.id, entry.backup.subject.clone()));
    window::map(receipts, REQUESTS_AT_ONCE, write).collect()
}
