//! Finds damaged files, and the backups that need what is lost.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap, HashSet};

use pvc_model::backup::DAMAGE_MAX;
use pvc_model::written::{counted, show_bytes};
use pvc_proto::internal::v1::job_input::Input;
use pvc_proto::internal::v1::job_output::Output;
use pvc_proto::internal::v1::{JobMark, JobResult, VerifyJob};
use pvc_proto::v1::{Backup, DamagedBackup};
use rustic_core::Id;

use crate::error::Denial;
use crate::index::{Index, Pack};
use crate::lock::Lock;
use crate::opening::OpeningDamage;
use crate::repository::{Content, Repository};
use crate::store::{INDEXES, PACKS, SNAPSHOTS, path};
use crate::walk::{Roots, Walk};
use crate::{Channel, Error, Result, repair, window};

const READS_AT_ONCE: usize = 2;

/// Files that are corrupt or unreadable, and packs that are missing. All but `packs` include the denied ones.
#[derive(Default)]
pub struct DamagedFiles {
    pub packs: HashSet<Id>,
    pub indexes: HashSet<Id>,
    pub snapshots: HashSet<Id>,
    pub opening: OpeningDamage,
}

impl DamagedFiles {
    /// Snapshots come first, because they name backups.
    fn paths(&self) -> Vec<String> {
        let folders = [(SNAPSHOTS, &self.snapshots), (INDEXES, &self.indexes), (PACKS, &self.packs)];
        let mut paths: Vec<String> =
            folders.iter().flat_map(|(folder, ids)| ids.iter().map(|id| path(folder, *id))).collect();
        paths.sort_by(|a, b| b.cmp(a));
        self.opening.paths().chain(paths).collect()
    }
}

pub struct Findings {
    files: DamagedFiles,
    /// Newest first.
    backups: Vec<DamagedBackup>,
    stored_bytes: u64,
    read_bytes: u64,
    indexed_packs: HashSet<Id>,
    denials: Vec<Denial>,
}

impl Findings {
    pub fn has_damage(&self) -> bool {
        !self.files.paths().is_empty() || !self.backups.is_empty() || !self.denials.is_empty()
    }

    pub fn into_result(mut self, mut summary: String) -> JobResult {
        let mut paths = self.files.paths();
        let denied: BTreeSet<&str> = self.denials.iter().map(|denial| denial.file.as_str()).collect();
        paths.retain(|file| !denied.contains(file.as_str()));
        if let Some(denial) = self.denials.first() {
            summary = format!("access denied: {}; {denial}; {summary}", counted(denied.len(), "file"));
        }
        if paths.len() + self.backups.len() > 0 {
            let backups = counted(self.backups.len(), "backup");
            summary = format!("damaged: {} and {backups}; {summary}", counted(paths.len(), "file"));
        }
        if self.files.opening.has_other_password() {
            summary += "; its password was changed, so remove the repository and add it with the new one";
        }
        paths.truncate(DAMAGE_MAX);
        self.backups.truncate(DAMAGE_MAX);
        JobResult {
            summary,
            stored_bytes: self.stored_bytes,
            damaged_files: paths,
            denied_files: denied.into_iter().take(DAMAGE_MAX).map(str::to_owned).collect(),
            damaged_backups: self.backups,
            ..JobResult::default()
        }
    }
}

/// A file's name is the hash of its content. That alone proves too little: a blob may have been damaged before it was packed.
pub fn is_intact(repository: &Repository, pack: &Pack) -> Result<bool> {
    match repository.read_whole(PACKS, pack.id)? {
        Content::Intact(content) => {
            Ok(pack.blobs.iter().all(|blob| blob.open(&repository.cipher, &content).is_some()))
        }
        Content::Denied(denial) => Err(Error::Denied(denial)),
        Content::Damaged | Content::Missing => Ok(false),
    }
}

pub fn verify(repository: &Repository, job: &VerifyJob, channel: &mut Channel<'_>) -> Result<JobResult> {
    let is_read = |pack: Id| {
        pack.as_u32() % job.parts.max(1) == job.part
            || repository.has_unlisted_damage()
            || repository.damaged_files.contains(&path(PACKS, pack))
    };
    let lock = Lock::for_reading(repository, channel)?;
    let mut found = examine(repository, &is_read, channel)?;
    drop(lock);
    let mut summary = format!("{} of {} read", show_bytes(found.read_bytes), show_bytes(found.stored_bytes));
    // A repair must not count on a file that it can't read.
    if job.repair && !found.denials.is_empty() {
        summary +=
            "; nothing is repaired until each denied file can be read, or is moved out of the repository";
    } else if job.repair && found.has_damage() {
        if job.asks_first {
            channel.send(Output::Written(JobMark {}))?;
            let Input::Approval(_) = channel.receive()? else { return Err(Error::Protocol("no approval")) };
        }
        // If the repair fails, the findings still count.
        match repair_and_examine(repository, &found, job.parts <= 1, channel) {
            Ok((removed, left)) => {
                summary += &format!("; {} removed", counted(removed, "damaged file"));
                found = left;
            }
            Err(error) => summary += &format!("; the repair has failed: {error}"),
        }
    }
    Ok(found.into_result(summary))
}

/// Returns how many files are removed, and what is left.
fn repair_and_examine(
    repository: &Repository,
    found: &Findings,
    is_all_read: bool,
    channel: &mut Channel<'_>,
) -> Result<(usize, Findings)> {
    let lock = Lock::take(repository, true, channel)?;
    channel.progress(0, "repairing".to_owned())?;
    let repaired = repair::repair(repository, &found.files, is_all_read, &lock)?;
    // The blobs of a pack can be checked only when an index lists them.
    let is_doubtful = |pack: Id| {
        !found.indexed_packs.contains(&pack)
            || found.files.packs.contains(&pack)
            || repaired.suspects.contains(&pack)
    };
    Ok((repaired.removed, examine(repository, &is_doubtful, channel)?))
}

/// Reads all index and snapshot files, all trees, and these packs.
pub fn examine(
    repository: &Repository,
    is_read: &dyn Fn(Id) -> bool,
    channel: &mut Channel<'_>,
) -> Result<Findings> {
    let mut roots = Roots::read(repository)?;
    let mut index = Index::load_checked(repository)?;
    let stored = index.stored_packs()?;
    let indexed = index.packs()?;
    let to_read: HashMap<Id, u64> =
        stored.iter().map(|(id, size)| (*id, *size)).filter(|(id, _)| is_read(*id)).collect();
    let unindexed =
        to_read.keys().filter(|id| !indexed.contains_key(id)).map(|&id| Ok(Pack { id, blobs: Vec::new() }));
    let packs = index.contents(to_read.keys().copied().collect()).chain(unindexed);
    let CheckedPacks { mut damaged, mut denials } = read_packs(repository, packs, &to_read, channel)?;
    for pack in indexed.values() {
        damaged.extend((!index.is_stored(pack)?).then_some(pack.id));
    }

    if !damaged.is_empty() {
        // The backups that have ended meanwhile may need these packs too.
        roots = Roots::read(repository)?;
        index = Index::load_checked(repository)?;
        // S3 denies even the size of a denied pack, but lists it.
        index.stored_packs()?;
    }
    if !index.denials.is_empty() {
        index = index.with_unindexed()?;
    }
    index.distrusted.clone_from(&damaged);
    let mut backups = damaged_backups(&roots, &index, &mut denials)?;
    let mut opening = OpeningDamage::find(repository)?;
    denials.append(&mut opening.denials);
    backups.sort_by_key(|backup| Reverse((backup.time.map(|time| (time.seconds, time.nanos)), &backup.id)));
    let named = |backup: &Backup| DamagedBackup { id: backup.id.clone(), subject: backup.subject.clone() };
    Ok(Findings {
        backups: backups.into_iter().map(named).collect(),
        files: DamagedFiles {
            packs: damaged,
            indexes: index.damaged,
            snapshots: roots.damaged.iter().copied().collect(),
            opening,
        },
        stored_bytes: stored.values().sum(),
        read_bytes: to_read.values().sum(),
        indexed_packs: indexed.into_keys().collect(),
        denials,
    })
}

/// A denied file proves nothing: it makes no backup damaged, and none intact again. Adds the denials that it meets.
fn damaged_backups<'r>(
    roots: &'r Roots,
    index: &Index,
    denials: &mut Vec<Denial>,
) -> Result<Vec<&'r Backup>> {
    denials.extend(roots.denials.iter().chain(&index.denials).cloned());
    let mut walk = Walk::new(index);
    let mut broken = HashSet::new();
    for root in &roots.intact {
        match walk.is_whole(root) {
            Ok(false) => drop(broken.insert(root.id)),
            Ok(true) => {}
            Err(Error::Denied(denial)) => denials.push(denial),
            Err(error) => return Err(error),
        }
    }
    let stays_damaged =
        |id: Id| !denials.is_empty() && index.repository.damaged_backups.contains(id.to_hex().as_str());
    let damaged = roots.intact.iter().filter(|root| broken.contains(&root.id) || stays_damaged(root.id));
    Ok(damaged.filter_map(|root| root.backup.as_ref()).collect())
}

#[derive(Default)]
struct CheckedPacks {
    damaged: HashSet<Id>,
    denials: Vec<Denial>,
}

fn read_packs(
    repository: &Repository,
    packs: impl Iterator<Item = Result<Pack>>,
    sizes: &HashMap<Id, u64>,
    channel: &mut Channel<'_>,
) -> Result<CheckedPacks> {
    let reader = repository.clone();
    let check = move |pack: Result<Pack>| pack.map(|pack| (pack.id, is_intact(&reader, &pack)));
    let total: u64 = sizes.values().sum();
    let mut done = 0;
    let mut found = CheckedPacks::default();
    for checked in window::map(packs, READS_AT_ONCE, check) {
        let (id, is_intact) = checked?;
        match is_intact {
            Err(Error::Denied(denial)) => found.denials.push(denial),
            is_intact => found.damaged.extend((!is_intact?).then_some(id)),
        }
        done += sizes[&id];
        channel
            .progress(done * 100 / total.max(1), format!("{} of {}", show_bytes(done), show_bytes(total)))?;
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use rustic_core::repofile::MasterKey;

    use super::*;
    use crate::cipher::{Cipher, id_of};
    use crate::fake_s3::{self, Response};

    fn refusing_packs(request: &str) -> Response {
        let target = request.lines().next().unwrap();
        match (target.contains("list-type"), target.contains(PACKS)) {
            (true, true) => Response::page(&path(PACKS, id_of(b"pack")), None),
            (true, false) => {
                Response { status: 200, body: "<ListBucketResult></ListBucketResult>".to_owned() }
            }
            (false, true) => Response { status: 403, body: "<Code>InvalidObjectState</Code>".to_owned() },
            (false, false) => Response { status: 200, body: "content".repeat(10) },
        }
    }

    #[test]
    fn a_pack_that_s3_refuses_to_read_is_listed_as_denied() {
        let master_key = MasterKey::new();
        let repository = Repository {
            store: Arc::new(fake_s3::store(Duration::from_secs(300), refusing_packs)),
            cipher: Arc::new(Cipher::new(&master_key).unwrap()),
            id: String::new(),
            master_key: Arc::new(master_key),
            password: "key".into(),
            writes_receipts: false,
            read_only: true,
            damaged_files: Arc::default(),
            damaged_backups: Arc::default(),
            cache: None,
        };
        let mut channel = Channel { input: &mut std::iter::empty(), output: &mut |_| Ok(()) };
        let found = examine(&repository, &|_| true, &mut channel).unwrap();
        let JobResult { summary, denied_files, .. } = found.into_result(String::new());
        assert_eq!(denied_files, [path(PACKS, id_of(b"pack"))]);
        assert!(
            summary.contains("access denied: 1 file") && summary.contains("InvalidObjectState"),
            "{summary}"
        );
    }
}
