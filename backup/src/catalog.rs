//! The list of backups. Each is a snapshot file, whose tags say all that a list shows. Snapshots of others are left alone.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::fs;
use std::time::Duration;

use jiff::Timestamp;
use pvc_model::backup::short;
use pvc_proto::internal::v1::JobResult;
use pvc_proto::internal::v1::job_output::Output;
use pvc_proto::v1::{Backup, BackupDisk};
use rustic_core::Id;
use serde::{Deserialize, Serialize};

use crate::receipt::Receipt;
use crate::repository::{Content, REQUESTS_AT_ONCE, Repository};
use crate::store::{RECEIPTS, REMOVED, SNAPSHOTS, path, uptime};
use crate::tree::disk_folder;
use crate::{Channel, Error, Result, receipt, window};

const CACHE_FILE: &str = "catalog";
/// The cache is rewritten when it lacks one of so many backups. Until then, each job reads these from the repository.
const REWRITE_AT_ONE_OF: usize = 256;
/// A request may time out before all files are read. The next one then continues.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);
const OWN_TAG: &str = "pvc";
const ADMIN_TAG: &str = "admin-only";
const CREATED: &str = "created=";

/// The fields of a snapshot file that PVC uses.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    pub time: Timestamp,
    pub tree: Id,
    #[serde(default)]
    paths: Vec<String>,
    #[serde(default)]
    hostname: String,
    #[serde(default)]
    tags: Vec<String>,
}

#[derive(Clone)]
pub struct Entry {
    pub id: Id,
    pub backup: Backup,
    pub snapshot: Snapshot,
}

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

    pub fn of(snapshot: &Snapshot, disk: usize) -> Option<Self> {
        let [volume_uid, name, seconds] =
            value(snapshot, &format!("mark{disk}"))?.split(':').collect::<Vec<_>>()[..]
        else {
            return None;
        };
        let read_all = Timestamp::from_second(seconds.parse().ok()?).ok()?;
        Some(Mark { volume_uid: volume_uid.to_owned(), name: name.to_owned(), read_all })
    }
}

fn value<'s>(snapshot: &'s Snapshot, key: &str) -> Option<&'s str> {
    snapshot.tags.iter().find_map(|tag| tag.strip_prefix(key)?.strip_prefix('='))
}

pub fn time_of(time: Option<pbjson_types::Timestamp>) -> Result<Timestamp> {
    let time = time.and_then(|time| Timestamp::new(time.seconds, time.nanos).ok());
    time.ok_or(Error::Protocol("a time is missing"))
}

fn disk_tag(index: usize, disk: &BackupDisk) -> String {
    let BackupDisk { volume, pool, size_bytes, image, create_time, protected } = disk;
    let image = if *image { ":image" } else { "" };
    let protected = if *protected { ":protected" } else { "" };
    let created =
        time_of(*create_time).map(|time| format!(":{CREATED}{}", time.as_millisecond())).unwrap_or_default();
    format!("{}={volume}:{pool}:{size_bytes}{image}{protected}{created}", disk_folder(index))
}

fn wire_time(time: Timestamp) -> pbjson_types::Timestamp {
    pbjson_types::Timestamp { seconds: time.as_second(), nanos: time.subsec_nanosecond() }
}

/// Returns the backup's ID. `marks`: more tags.
pub fn save(catalog: &Catalog, backup: &Backup, tree: Id, marks: Vec<String>) -> Result<String> {
    let values = [
        ("subject", &backup.subject),
        ("uid", &backup.subject_uid),
        ("cluster", &backup.cluster_id),
        ("plan", &backup.plan),
    ];
    let values =
        values.iter().filter(|(_, value)| !value.is_empty()).map(|(key, value)| format!("{key}={value}"));
    let disks = backup.disks.iter().enumerate().map(|(index, disk)| disk_tag(index, disk));
    let flags = [OWN_TAG].into_iter().chain(backup.admin_only.then_some(ADMIN_TAG)).map(str::to_owned);
    let snapshot = Snapshot {
        time: time_of(backup.time)?,
        tree,
        paths: vec!["/".to_owned()],
        hostname: backup.subject.strip_prefix("vm/").unwrap_or(&backup.subject).to_owned(),
        tags: flags.chain(values).chain(disks).chain(marks).collect(),
    };
    // A new leader repeats a job whose result was not committed. The catalog is as old as this job, so the file is read again.
    let repository = &catalog.repository;
    let earlier =
        catalog.mentioning(tree.to_hex().as_str()).into_iter().find(|entry| entry.snapshot == snapshot);
    let id = match earlier {
        Some(Entry { id, .. })
            if matches!(repository.load::<Snapshot>(SNAPSHOTS, id)?, Content::Intact(_)) =>
        {
            id
        }
        _ => publish(repository, &snapshot, &backup.subject)?,
    };
    Ok(id.to_hex().to_string())
}

/// From now on, the backup is listed.
pub fn publish(repository: &Repository, snapshot: &Snapshot, subject: &str) -> Result<Id> {
    let id = repository.save(SNAPSHOTS, snapshot)?;
    receipt::write(repository, id, subject, snapshot);
    Ok(id)
}

/// None: it is not of PVC.
pub fn described(id: Id, snapshot: &Snapshot) -> Option<Backup> {
    let value = |key: &str| value(snapshot, key);
    let disk = |text: &str| match text.split(':').collect::<Vec<_>>()[..] {
        [volume, pool, size, ref more @ ..] => Some(BackupDisk {
            volume: volume.to_owned(),
            pool: pool.to_owned(),
            size_bytes: size.parse().ok()?,
            image: more.contains(&"image"),
            protected: more.contains(&"protected"),
            create_time: more
                .iter()
                .find_map(|part| Timestamp::from_millisecond(part.strip_prefix(CREATED)?.parse().ok()?).ok())
                .map(wire_time),
        }),
        _ => None,
    };
    let has_tag = |wanted: &str| snapshot.tags.iter().any(|tag| tag == wanted);
    Some(Backup {
        id: id.to_hex().to_string(),
        subject: value("subject").filter(|_| has_tag(OWN_TAG))?.to_owned(),
        subject_uid: value("uid").unwrap_or_default().to_owned(),
        time: Some(wire_time(snapshot.time)),
        plan: value("plan").unwrap_or_default().to_owned(),
        cluster_id: value("cluster").unwrap_or_default().to_owned(),
        admin_only: has_tag(ADMIN_TAG),
        disks: (0..).map_while(|index| value(&disk_folder(index))).map(disk).collect::<Option<_>>()?,
        damaged: false,
    })
}

/// The snapshot files that the repository has now. They never change, so a host reads each once. Damaged ones are left to the
/// verification.
pub struct Catalog {
    pub repository: Repository,
    /// As JSON, because most jobs need only a few of them.
    snapshots: HashMap<Id, String>,
    /// With the damaged ones.
    pub listed: HashSet<Id>,
}

impl Catalog {
    pub fn load(repository: &Repository) -> Result<Self> {
        let snapshots = read_cache(repository).unwrap_or_default();
        let mut catalog = Catalog { repository: repository.clone(), snapshots, listed: HashSet::new() };
        catalog.refresh()?;
        Ok(catalog)
    }

    pub fn refresh(&mut self) -> Result<()> {
        self.listed = self.repository.store.ids(SNAPSHOTS)?.into_iter().collect();
        self.snapshots.retain(|id, _| self.listed.contains(id));
        let known = self.snapshots.len();
        let new = self.listed.iter().filter(|id| !self.snapshots.contains_key(id)).copied().collect();
        let files = self.repository.load_all::<Snapshot>(SNAPSHOTS, new);
        self.add(files, CHECKPOINT_INTERVAL)?;
        if self.snapshots.len() - known > known / REWRITE_AT_ONE_OF {
            // Without it, the next job is only slower.
            drop(self.write_cache());
        }
        Ok(())
    }

    fn add(
        &mut self,
        files: impl Iterator<Item = Result<(Id, Content<Snapshot>)>>,
        checkpoint_interval: Duration,
    ) -> Result<()> {
        let mut checkpoint = uptime();
        for file in files {
            if let (id, Content::Intact(snapshot)) = file? {
                self.snapshots.insert(id, serde_json::to_string(&snapshot).expect("texts and numbers"));
            }
            if uptime() >= checkpoint + checkpoint_interval {
                drop(self.write_cache());
                checkpoint = uptime();
            }
        }
        Ok(())
    }

    /// It is encrypted, so one that was written badly does not open.
    fn write_cache(&self) -> std::io::Result<()> {
        let Some(folder) = &self.repository.cache else { return Ok(()) };
        let lines: String =
            self.snapshots.iter().map(|(id, json)| format!("{} {json}\n", id.to_hex().as_str())).collect();
        fs::create_dir_all(folder)?;
        // Release 0.2.0 kept a copy of each file there.
        drop(fs::remove_dir_all(folder.join(SNAPSHOTS)));
        fs::write(folder.join(CACHE_FILE), self.repository.cipher.seal_blob(lines.as_bytes()))
    }

    /// The backups that have this text in a tag or as their tree, and maybe some more. Newest first.
    pub fn mentioning(&self, text: &str) -> Vec<Entry> {
        let entry = |(&id, json): (&Id, &String)| {
            let snapshot = serde_json::from_str(json).ok()?;
            Some(Entry { id, backup: described(id, &snapshot)?, snapshot })
        };
        let mut entries: Vec<Entry> =
            self.snapshots.iter().filter(|(_, json)| json.contains(text)).filter_map(entry).collect();
        entries.sort_by_key(|entry| Reverse((entry.snapshot.time, entry.id)));
        entries
    }

    /// The listed files that are corrupt, denied, or gone since.
    pub fn unreadable(&self) -> impl Iterator<Item = Id> {
        self.listed.iter().copied().filter(|id| !self.snapshots.contains_key(id))
    }

    /// Newest first.
    pub fn all(&self) -> Vec<Entry> {
        self.mentioning(OWN_TAG)
    }
}

fn read_cache(repository: &Repository) -> Option<HashMap<Id, String>> {
    let sealed = fs::read(repository.cache.as_ref()?.join(CACHE_FILE)).ok()?;
    let lines = String::from_utf8(repository.cipher.open_compressed(&sealed)?).ok()?;
    let parse =
        |line: &str| line.split_once(' ').and_then(|(id, json)| Some((id.parse().ok()?, json.to_owned())));
    lines.lines().map(parse).collect()
}

pub fn list(repository: &Repository, with_lost: bool, channel: &mut Channel<'_>) -> Result<JobResult> {
    // A backup that is published meanwhile must not look lost.
    let receipts = if with_lost { repository.store.ids(RECEIPTS)? } else { Vec::new() };
    let catalog = Catalog::load(repository)?;
    catalog.all().into_iter().try_for_each(|entry| channel.send(Output::Backup(entry.backup)))?;
    let known = receipts.iter().chain(catalog.listed.iter().filter(|_| with_lost));
    let lost: HashSet<Id> = known.filter(|id| !catalog.snapshots.contains_key(id)).copied().collect();
    let reader = repository.clone();
    let describe = move |id| describe_lost(&reader, id, catalog.listed.contains(&id));
    for backup in window::map(lost, REQUESTS_AT_ONCE, describe) {
        backup?.map_or(Ok(()), |backup| channel.send(Output::Backup(backup)))?;
    }
    Ok(JobResult::default())
}

/// None: it has expired meanwhile. `is_corrupt`: its file is there, so nobody has meant to delete it.
fn describe_lost(repository: &Repository, id: Id, is_corrupt: bool) -> Result<Option<Backup>> {
    match one(repository, id.to_hex().as_str()) {
        Ok(entry) => Ok(Some(Backup { damaged: !is_corrupt, ..entry.backup })),
        Err(Error::NoBackup(_)) => Ok(None),
        Err(Error::Damaged(_) | Error::Denied(_)) => {
            Ok(Some(Backup { id: id.to_hex().to_string(), damaged: true, ..Backup::default() }))
        }
        Err(error) => Err(error),
    }
}

pub fn parse_id(backup: &str) -> Result<Id> {
    backup.parse().map_err(|_| Error::NoBackup(short(backup).to_owned()))
}

/// If its snapshot file is lost, its receipt stands in.
pub fn one(repository: &Repository, backup: &str) -> Result<Entry> {
    let id = parse_id(backup)?;
    let snapshot = match repository.load(SNAPSHOTS, id)? {
        Content::Intact(snapshot) => Some(snapshot),
        lost => match (lost, receipt::read(&repository.store, &repository.cipher, id)?) {
            (_, Some(Receipt { snapshot: Some(snapshot), .. })) => Some(snapshot),
            (Content::Missing, None) => return Err(Error::NoBackup(short(backup).to_owned())),
            (Content::Denied(denial), _) => return Err(Error::Denied(denial)),
            _ => None,
        },
    };
    let entry = snapshot.and_then(|snapshot| Some(Entry { id, backup: described(id, &snapshot)?, snapshot }));
    entry.ok_or_else(|| Error::damaged(format!("{} is missing or corrupt", path(SNAPSHOTS, id))))
}

/// For a guest that runs from the backup. A retention that was approved before its restore began, or that of another cluster, may
/// have removed it.
pub fn one_or_removed(repository: &Repository, backup: &str) -> Result<Entry> {
    let listed = one(repository, backup);
    if !matches!(listed, Err(Error::NoBackup(_))) {
        return listed;
    }
    let id = parse_id(backup)?;
    let Content::Intact(snapshot) = repository.load::<Snapshot>(REMOVED, id)? else { return listed };
    described(id, &snapshot).map_or(listed, |backup| Ok(Entry { id, backup, snapshot }))
}

/// It needs no lock and no room, so it works when the storage is full.
pub fn remove(repository: &Repository, id: Id) -> Result<()> {
    if let Content::Intact(sealed) = repository.read_whole(SNAPSHOTS, id)? {
        drop(repository.store.write(&path(REMOVED, id), sealed));
    }
    // An inventory may write the receipt again for as long as the snapshot exists.
    [RECEIPTS, SNAPSHOTS, RECEIPTS]
        .into_iter()
        .try_for_each(|folder| repository.store.remove(&path(folder, id)))
}

#[cfg(test)]
mod tests {
    use pvc_proto::internal::v1::job::Work;
    use pvc_proto::internal::v1::{JobMark, RepositoryAccess, RepositorySecrets};
    use pvc_proto::v1::RepositorySpec;

    use super::*;

    #[test]
    fn a_backup_says_which_disks_were_protected() {
        let disks = [false, true].map(|protected| BackupDisk { protected, ..Default::default() });
        let mut tags = vec![OWN_TAG.to_owned(), "subject=vm/db".to_owned()];
        tags.extend(disks.iter().enumerate().map(|(index, disk)| disk_tag(index, disk)));
        let id = Id::random();
        let snapshot = Snapshot {
            time: Timestamp::UNIX_EPOCH,
            tree: id,
            paths: Vec::new(),
            hostname: String::new(),
            tags,
        };
        assert_eq!(described(id, &snapshot).unwrap().disks, disks);
    }

    #[test]
    fn an_interrupted_job_leaves_what_it_has_read_in_the_cache() {
        let folder = tempfile::tempdir().unwrap();
        let location = folder.path().join("vault").display().to_string();
        let access = RepositoryAccess {
            spec: Some(RepositorySpec { location, ..Default::default() }),
            secrets: Some(RepositorySecrets { key: "key".into(), ..Default::default() }),
            cache_dir: folder.path().join("cache").display().to_string(),
            ..Default::default()
        };
        let repository = Repository::open(&access, &Work::Open(JobMark {})).unwrap();
        let id = Id::random();
        let snapshot = Snapshot {
            time: Timestamp::UNIX_EPOCH,
            tree: id,
            paths: Vec::new(),
            hostname: String::new(),
            tags: Vec::new(),
        };
        let files = [Ok((id, Content::Intact(snapshot))), Err(Error::Protocol("it is interrupted"))];
        assert!(Catalog::load(&repository).unwrap().add(files.into_iter(), Duration::ZERO).is_err());
        assert!(read_cache(&repository).unwrap().contains_key(&id));
    }
}
