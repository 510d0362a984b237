//! The list of backups. Each is a snapshot file, whose tags say all that a list shows. Snapshots of others are left alone.

use jiff::tz::TimeZone;
use jiff::{Timestamp, Zoned};
use pvc_model::backup::{Keep, short};
use pvc_proto::internal::v1::job_output::Output;
use pvc_proto::internal::v1::{Approval, JobResult};
use pvc_proto::v1::{Backup, BackupDisk};
use rustic_core::repofile::SnapshotFile;
use rustic_core::{Id, KeepOptions};

use crate::repository::Repository;
use crate::store::{SNAPSHOTS, path};
use crate::tree::disk_folder;
use crate::{Channel, Error, Result};

const OWN_TAG: &str = "pvc";
const ADMIN_TAG: &str = "admin-only";

/// Names the content that a disk of a backup has.
pub struct Mark {
    pub volume_uid: String,
    pub name: String,
    /// When all its chunks were last read.
    pub read_all: Timestamp,
}

impl Mark {
    pub fn tag(&self, disk: usize) -> String {
        format!("mark{disk}={}:{}:{}", self.volume_uid, self.name, self.read_all.as_second())
    }

    pub fn of(snapshot: &SnapshotFile, disk: usize) -> Option<Self> {
        let [volume_uid, name, seconds] =
            value(snapshot, &format!("mark{disk}"))?.split(':').collect::<Vec<_>>()[..]
        else {
            return None;
        };
        let read_all = Timestamp::from_second(seconds.parse().ok()?).ok()?;
        Some(Mark { volume_uid: volume_uid.to_owned(), name: name.to_owned(), read_all })
    }
}

fn value<'s>(snapshot: &'s SnapshotFile, key: &str) -> Option<&'s str> {
    snapshot.tags.iter().find_map(|tag| tag.strip_prefix(key)?.strip_prefix('='))
}

pub fn time_of(backup: &Backup) -> Result<Timestamp> {
    let time = backup.time.and_then(|time| Timestamp::new(time.seconds, time.nanos).ok());
    time.ok_or(Error::Protocol("a backup without a time"))
}

/// Returns the backup's ID. `marks`: more tags.
pub fn save(repository: &Repository, backup: &Backup, tree: Id, marks: Vec<String>) -> Result<String> {
    let values = [
        ("subject", &backup.subject),
        ("uid", &backup.subject_uid),
        ("cluster", &backup.cluster_id),
        ("plan", &backup.plan),
    ];
    let values =
        values.iter().filter(|(_, value)| !value.is_empty()).map(|(key, value)| format!("{key}={value}"));
    let disks =
        backup.disks.iter().enumerate().map(|(index, BackupDisk { volume, pool, size_bytes, image })| {
            format!(
                "{}={volume}:{pool}:{size_bytes}{}",
                disk_folder(index),
                if *image { ":image" } else { "" }
            )
        });
    let flags = [OWN_TAG].into_iter().chain(backup.admin_only.then_some(ADMIN_TAG)).map(str::to_owned);
    let snapshot = serde_json::json!({
        "time": time_of(backup)?,
        "tree": tree,
        "paths": ["/"],
        "hostname": backup.subject.strip_prefix("vm/").unwrap_or(&backup.subject),
        "tags": flags.chain(values).chain(disks).chain(marks).collect::<Vec<_>>(),
    });
    Ok(repository.save(SNAPSHOTS, &snapshot)?.to_hex().to_string())
}

/// None: it is not of PVC.
pub fn described(id: Id, snapshot: &SnapshotFile) -> Option<Backup> {
    let value = |key: &str| value(snapshot, key);
    let disk = |text: &str| match text.split(':').collect::<Vec<_>>()[..] {
        [volume, pool, size, ref more @ ..] => Some(BackupDisk {
            volume: volume.to_owned(),
            pool: pool.to_owned(),
            size_bytes: size.parse().ok()?,
            image: more.contains(&"image"),
        }),
        _ => None,
    };
    let time = snapshot.time.timestamp();
    Some(Backup {
        id: id.to_hex().to_string(),
        subject: value("subject").filter(|_| snapshot.tags.contains(OWN_TAG))?.to_owned(),
        subject_uid: value("uid").unwrap_or_default().to_owned(),
        time: Some(pbjson_types::Timestamp { seconds: time.as_second(), nanos: time.subsec_nanosecond() }),
        plan: value("plan").unwrap_or_default().to_owned(),
        cluster_id: value("cluster").unwrap_or_default().to_owned(),
        admin_only: snapshot.tags.contains(ADMIN_TAG),
        disks: (0..).map_while(|index| value(&disk_folder(index))).map(disk).collect::<Option<_>>()?,
        damaged: false,
    })
}

/// Damaged snapshot files are left to the verification.
pub fn all(repository: &Repository) -> Result<Vec<(Backup, SnapshotFile)>> {
    let mut all = Vec::new();
    for file in repository.load_all::<SnapshotFile>(SNAPSHOTS)? {
        if let (id, Some(mut snapshot)) = file? {
            snapshot.id = id.into();
            all.extend(described(id, &snapshot).map(|backup| (backup, snapshot)));
        }
    }
    Ok(all)
}

pub fn list(repository: &Repository, channel: &mut Channel<'_>) -> Result<JobResult> {
    all(repository)?.into_iter().try_for_each(|(backup, _)| channel.send(Output::Backup(backup)))?;
    Ok(JobResult::default())
}

fn id_of(backup: &str) -> Result<Id> {
    backup.parse().map_err(|_| Error::NoBackup(short(backup).to_owned()))
}

fn file_of(backup: &str) -> Result<String> {
    Ok(path(SNAPSHOTS, id_of(backup)?))
}

/// A backup with its tree.
pub fn one(repository: &Repository, backup: &str) -> Result<(Backup, Id)> {
    let file = file_of(backup)?;
    let sealed = repository.store.read(&file)?.ok_or_else(|| Error::NoBackup(short(backup).to_owned()))?;
    let (id, snapshot) = (id_of(backup)?, repository.cipher.open_json::<SnapshotFile>(&sealed));
    let found = snapshot.and_then(|snapshot| Some((described(id, &snapshot)?, *snapshot.tree)));
    found.ok_or_else(|| Error::Damaged(format!("{file} is corrupt")))
}

/// It needs no lock, so it works when the storage is full.
pub fn remove(repository: &Repository, backup: &str, channel: &mut Channel<'_>) -> Result<JobResult> {
    repository.store.remove(&file_of(backup)?)?;
    list(repository, channel)
}

/// Removes the backups of the new one's series that its retention does not keep. Returns their number.
pub fn retain(repository: &Repository, new: &Backup, approval: &Approval) -> Result<usize> {
    if approval.keep.is_empty() {
        return Ok(0);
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
    let series = |it: &Backup| (it.subject_uid.clone(), it.cluster_id.clone(), it.plan.clone());
    let same = all(repository)?.into_iter().filter(|(backup, _)| series(backup) == series(new));
    let same =
        same.map(|(_, old)| SnapshotFile { time: old.time.with_time_zone(zone.clone()), ..old }).collect();
    let judged = options.apply(same, &Zoned::now().with_time_zone(zone.clone()))?;
    let ids = judged.iter().filter(|it| !it.keep).map(|it| it.snapshot.id.to_hex().to_string());
    let expired: Vec<String> = ids.filter(|id| *id != new.id && !approval.in_use.contains(id)).collect();
    expired.iter().try_for_each(|id| repository.store.remove(&file_of(id)?))?;
    Ok(expired.len())
}
