//! Copies the backups of another repository. Each is listed only when all its data is durable, so a copy may be repeated.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use jiff::Timestamp;
use pvc_model::backup::short;
use pvc_model::written::{counted, show_bytes};
use pvc_proto::internal::v1::job_input::Input;
use pvc_proto::internal::v1::job_output::Output;
use pvc_proto::internal::v1::{Approval, CopyPlanJob, JobMark, JobResult, SourceDamage};
use pvc_proto::v1::{Backup, DamagedBackup};
use rustic_core::Id;
use rustic_core::repofile::BlobType;

use crate::blobs::Blobs;
use crate::catalog::{self, Catalog, Entry};
use crate::error::Denial;
use crate::index::{Index, LiveIndex};
use crate::lock::Lock;
use crate::repository::{REQUESTS_AT_ONCE, Repository};
use crate::retention::{self, Series};
use crate::store::{SNAPSHOTS, path};
use crate::tree::Tree;
use crate::walk::Walk;
use crate::{Channel, Error, Result, window};

const NAMED_MAX: usize = 10;

/// A copy has another ID, because that is the hash of the encrypted file.
#[derive(PartialEq, Eq, Hash)]
struct Identity {
    tree: Id,
    time: Timestamp,
}

impl Identity {
    fn of(entry: &Entry) -> Self {
        Identity { tree: entry.snapshot.tree, time: entry.snapshot.time }
    }
}

/// Copies all that the target lacks, and heals its damaged copies.
pub fn all(source: &Repository, target: &Repository, channel: &mut Channel<'_>) -> Result<JobResult> {
    let lock = Lock::take(target, false, channel)?;
    let present = Catalog::load(target)?.all();
    let mut report = Report::default();
    let backups = originals(source, &mut report)?;
    copy(source, target, &lock, &Vec::from_iter(&backups), &present, &mut report, channel)?;
    report.into_result(0)
}

/// The source's backups. A receipt stands in for a snapshot file that can't be read. Without one, the backup may be of any plan.
fn originals(source: &Repository, report: &mut Report) -> Result<Vec<Entry>> {
    let catalog = Catalog::load(source)?;
    let mut backups = catalog.all();
    for id in catalog.unreadable().map(|id| id.to_hex()) {
        match catalog::one(source, id.as_str()) {
            Ok(entry) => backups.push(entry),
            Err(Error::NoBackup(_)) => {}
            Err(Error::Damaged(_)) => report.damaged.push(short(id.as_str()).to_owned()),
            Err(Error::Denied(denial)) => report.denial = Some(denial),
            Err(error) => return Err(error),
        }
    }
    backups.sort_by_key(|entry| Reverse((entry.snapshot.time, entry.id)));
    Ok(backups)
}

/// Copies the plan's backups that the retention of its copies keeps, and heals the copies that are known to be damaged. It outputs
/// the newest copy.
pub fn of_plan(
    source: &Repository,
    target: &Repository,
    job: &CopyPlanJob,
    channel: &mut Channel<'_>,
) -> Result<JobResult> {
    let lock = Lock::take(target, false, channel)?;
    let mut catalog = Catalog::load(target)?;
    let is_own = |entry: &Entry| {
        entry.backup.cluster_id == job.cluster_id
            || job.retention.as_ref().is_some_and(|approval| approval.is_continued)
    };
    let present: Vec<Entry> = catalog.all().into_iter().filter(is_own).collect();
    let mut report = Report::default();
    let mut backups = originals(source, &mut report)?;
    backups.retain(|entry| entry.backup.cluster_id == job.cluster_id && entry.backup.plan == job.plan);
    let is_damaged =
        |entry: &Entry| [source, target].iter().any(|side| side.damaged_backups.contains(&entry.backup.id));
    let copies: HashMap<Identity, &Entry> =
        present.iter().map(|entry| (Identity::of(entry), entry)).collect();
    let lacking = backups.iter().filter(|entry| !copies.contains_key(&Identity::of(entry)));
    let now = catalog::time_of(job.now)?;
    let unwanted =
        expired(&job.retention.clone().unwrap_or_default(), now, present.iter().chain(lacking), is_damaged)?;
    let is_wanted = |entry: &&Entry| match copies.get(&Identity::of(entry)) {
        Some(copy) => is_damaged(copy),
        None => !unwanted.contains(&entry.id),
    };
    let wanted = Vec::from_iter(backups.iter().filter(is_wanted));
    copy(source, target, &lock, &wanted, &present, &mut report, channel)?;

    // A restore may have begun meanwhile.
    channel.send(Output::Written(JobMark {}))?;
    let Input::Approval(approval) = channel.receive()? else { return Err(Error::Protocol("no approval")) };
    // Only what has arrived makes others expire. Series that the source does not have are left alone.
    catalog.refresh()?;
    let series: HashSet<Series<'_>> = backups.iter().map(|entry| Series::of(&entry.backup)).collect();
    let now_present = catalog.all();
    let own = now_present.iter().filter(|entry| is_own(entry) && series.contains(&Series::of(&entry.backup)));
    let expired = expired(&approval, now, own, is_damaged)?;
    expired.iter().try_for_each(|id| catalog::remove(target, *id))?;
    let is_kept = |entry: &&Entry| {
        entry.backup.plan == job.plan
            && is_own(entry)
            && entry.snapshot.time <= now
            && !expired.contains(&entry.id)
    };
    if let Some(newest) = now_present.iter().find(is_kept) {
        channel.send(Output::Backup(newest.backup.clone()))?;
    }
    report.into_result(expired.len())
}

fn expired<'e>(
    approval: &Approval,
    now: Timestamp,
    entries: impl Iterator<Item = &'e Entry>,
    is_damaged: impl Fn(&Entry) -> bool,
) -> Result<HashSet<Id>> {
    let mut all_series: HashMap<Series<'_>, Vec<&Entry>> = HashMap::new();
    entries.for_each(|entry| all_series.entry(Series::of(&entry.backup)).or_default().push(entry));
    let mut expired = HashSet::new();
    for series in all_series.values() {
        expired.extend(retention::expired(series, approval, now, &is_damaged)?);
    }
    Ok(expired)
}

#[derive(Default)]
struct Report {
    count: usize,
    stored_bytes: u64,
    /// The backups that could not be read.
    damaged: Vec<String>,
    denial: Option<Denial>,
}

/// `present`: the target's backups. The source is not locked, so a slow copy does not hold up its prune.
fn copy(
    source: &Repository,
    target: &Repository,
    lock: &Lock,
    backups: &[&Entry],
    present: &[Entry],
    report: &mut Report,
    channel: &mut Channel<'_>,
) -> Result<()> {
    let present: HashSet<Identity> = present.iter().map(Identity::of).collect();
    let mut copier = Copier {
        source: Arc::new(LiveIndex::load(source)?),
        blobs: Blobs::new(Index::load(target)?),
        copied: HashSet::new(),
    };
    let known = copier.blobs.known();
    let mut in_target = Walk::new(known.index());
    for (number, entry) in backups.iter().enumerate() {
        let is_listed = present.contains(&Identity::of(entry));
        if is_listed && in_target.size(entry.snapshot.tree)?.is_some() {
            continue;
        }
        let text = format!("{}, backup {} of {}", entry.backup.subject, number + 1, backups.len());
        channel.progress((number * 100 / backups.len()) as u64, text)?;
        match copier.tree(entry.snapshot.tree) {
            Err(Error::Damaged(damage)) => {
                let has_expired = source.store.size(&path(SNAPSHOTS, entry.id))?.is_none();
                if !has_expired {
                    let Backup { id, subject, .. } = entry.backup.clone();
                    report.damaged.push(format!("{subject}@{}", short(&id)));
                    let backup = Some(DamagedBackup { id, subject });
                    channel.send(Output::SourceDamage(SourceDamage {
                        backup,
                        pack: damage.pack.unwrap_or_default(),
                    }))?;
                }
                continue;
            }
            Err(Error::Denied(denial)) => {
                report.denial = Some(denial);
                continue;
            }
            result => result?,
        }
        copier.blobs.packer.flush()?;
        copier.blobs.packer.confirm()?;
        lock.confirm()?;
        if !is_listed {
            catalog::publish(target, &entry.snapshot, &entry.backup.subject)?;
        }
        report.count += 1;
    }
    report.stored_bytes = copier.blobs.packer.stored_bytes;
    Ok(())
}

impl Report {
    fn into_result(self, expired: usize) -> Result<JobResult> {
        if let Some(denial) = self.denial {
            return Err(Error::Denied(denial));
        }
        let mut summary =
            format!("{} copied, {} stored", counted(self.count, "backup"), show_bytes(self.stored_bytes));
        if expired > 0 {
            summary += &format!(", {expired} expired");
        }
        if self.damaged.is_empty() {
            return Ok(JobResult { summary, ..JobResult::default() });
        }
        let named = self.damaged[..self.damaged.len().min(NAMED_MAX)].join(", ");
        let count = counted(self.damaged.len(), "damaged backup");
        Err(Error::NotCopied(format!("{count} not copied: {named}; {summary}")))
    }
}

struct Copier {
    source: Arc<LiveIndex>,
    blobs: Blobs,
    /// Trees with all that they refer to.
    copied: HashSet<Id>,
}

impl Copier {
    fn tree(&mut self, id: Id) -> Result<()> {
        if self.copied.contains(&id) {
            return Ok(());
        }
        for node in self.source.with(|index| Tree::read(index, id))?.nodes {
            let source = self.source.clone();
            let known = self.blobs.known();
            let mut seen = HashSet::new();
            let mut chunks = Vec::new();
            for chunk in node.content.into_iter().flatten().filter(|chunk| seen.insert(*chunk)) {
                chunks.extend((!known.has(BlobType::Data, chunk)?).then_some(chunk));
            }
            let read = move |chunk| {
                known.seal(BlobType::Data, &source.with(|index| index.read(BlobType::Data, chunk))?)
            };
            // A sealed chunk counts as stored, so those after one that fails must be packed too.
            let mut failure = Ok(());
            for sealed in window::map(chunks, REQUESTS_AT_ONCE, read) {
                match sealed {
                    Err(error @ (Error::Damaged(_) | Error::Denied(_))) => failure = Err(error),
                    sealed => drop(self.blobs.pack(sealed?)?),
                }
            }
            failure?;
            node.subtree.map_or(Ok(()), |subtree| self.tree(subtree))?;
        }
        self.blobs.add(BlobType::Tree, &self.source.with(|index| index.read(BlobType::Tree, id))?)?;
        self.copied.insert(id);
        Ok(())
    }
}
