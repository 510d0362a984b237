//! restic's locks: files in `locks/`. Many jobs may hold a shared one. Only the holder of the exclusive one deletes data.
//!
//! A holder stops writing well before others ignore its lock. No lock of PVC is stale by its date alone, so the hosts' clocks may differ.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Weak};
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use pvc_model::backup::short;
use rustic_core::Id;
use serde::{Deserialize, Serialize};

use crate::repository::Repository;
use crate::store::{LOCKS, SNAPSHOTS, path, uptime};
use crate::{Channel, Error, Result};

const RENEW_EVERY: Duration = Duration::from_secs(60);
const VALID_FOR: Duration = Duration::from_secs(240);
/// A last write may take five more minutes.
const STALE_AFTER: SignedDuration = SignedDuration::from_mins(12);
const STALE_FOR_RESTIC: SignedDuration = SignedDuration::from_mins(30);
/// A backup outwaits a dead holder. A prune gives up sooner, because backups wait behind it.
/// The leader has already waited for those of its own cluster.
const SHARED_WAIT: Duration = Duration::from_secs(3600);
const EXCLUSIVE_WAIT: Duration = Duration::from_secs(900);
const LOOK_EVERY: Duration = Duration::from_secs(2);

static HELD: Mutex<Vec<Weak<Held>>> = Mutex::new(Vec::new());

#[derive(Serialize, Deserialize)]
struct LockFile {
    time: Timestamp,
    exclusive: bool,
    #[serde(default)]
    hostname: String,
    #[serde(default)]
    pid: u32,
    /// Only PVC writes it: the boot and the namespace in which `pid` counts.
    #[serde(default)]
    pid_scope: String,
    /// The only backup that the holder reads. restic and earlier releases see an ordinary shared lock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    served: Option<Id>,
}

impl LockFile {
    fn now(exclusive: bool) -> Self {
        let kernel =
            |name: &str| std::fs::read_to_string(format!("/proc/sys/kernel/{name}")).unwrap_or_default();
        let namespace = std::fs::read_link("/proc/self/ns/pid").unwrap_or_default();
        LockFile {
            time: Timestamp::now(),
            exclusive,
            hostname: kernel("hostname").trim().to_owned(),
            pid: std::process::id(),
            pid_scope: format!("{} {}", kernel("random/boot_id").trim(), namespace.display()),
            served: None,
        }
    }

    /// Every job keeps the data of a listed backup, and a server follows that when it moves.
    fn excludes(&self, own: &LockFile, repository: &Repository) -> Result<bool> {
        match self.served {
            Some(backup) if own.exclusive => Ok(repository.store.size(&path(SNAPSHOTS, backup))?.is_none()),
            _ => Ok(own.exclusive || self.exclusive),
        }
    }

    fn holder(&self) -> String {
        let program = if self.pid_scope.is_empty() { "restic" } else { "PVC" };
        let holder = format!("{program} on host {} (process {})", self.hostname, self.pid);
        let Some(backup) = self.served else { return holder };
        format!("{holder}, which reads the removed backup {}", short(backup.to_hex().as_str()))
    }

    /// `watched`: how long this job has seen the file. A renewal changes its name, so that counts whatever the holder's clock says.
    fn is_stale(&self, own: &LockFile, watched: Duration) -> bool {
        let limit = if self.pid_scope.is_empty() { STALE_FOR_RESTIC } else { STALE_AFTER };
        let has_ended =
            self.pid_scope == own.pid_scope && !Path::new(&format!("/proc/{}", self.pid)).exists();
        let is_old = own.time.duration_since(self.time) > limit;
        has_ended
            || is_old && (self.pid_scope.is_empty() || watched > VALID_FOR)
            || watched > limit.unsigned_abs()
    }
}

struct Held {
    repository: Repository,
    exclusive: bool,
    served: Option<Id>,
    /// None: it is released.
    file: Mutex<Option<Id>>,
}

impl Held {
    /// A lock that has lapsed, or that somebody has removed, stays lost: a prune may have run.
    fn renew(&self) -> Result<()> {
        let (store, begun, mut file) = (&self.repository.store, uptime(), self.file.lock());
        let Some(old) = *file else { return Ok(()) };
        let new = self
            .repository
            .save(LOCKS, &LockFile { served: self.served, ..LockFile::now(self.exclusive) })?;
        let was_there = match store.read(&path(LOCKS, old)) {
            Ok(found) => found.is_some(),
            // The old file remains the lock, with its old term, and the next renewal looks for it again.
            Err(error) => {
                drop(store.remove(&path(LOCKS, new)));
                return Err(match error {
                    // No backup is damaged by that.
                    Error::Unreadable { path, cause } => Error::Storage { action: "read", path, cause },
                    error => error,
                });
            }
        };
        *file = Some(new);
        let mut until = store.locked_until.lock();
        let is_unbroken = was_there && until.is_some_and(|until| uptime() < until);
        *until = Some(if is_unbroken { begun + VALID_FOR } else { Duration::ZERO });
        drop(until);
        store.remove(&path(LOCKS, old))
    }

    fn release(&self) {
        if let Some(id) = self.file.lock().take() {
            *self.repository.store.locked_until.lock() = Some(Duration::ZERO);
            // If this fails, the lock becomes stale.
            drop(self.repository.store.remove(&path(LOCKS, id)));
        }
    }
}

/// It is renewed until it is dropped.
pub struct Lock {
    held: Arc<Held>,
    _renewing: Sender<()>,
}

impl Lock {
    /// None: the reader does without. A prune may then make it see damage, but can't give it wrong data.
    pub fn for_reading(repository: &Repository, channel: &mut Channel<'_>) -> Result<Option<Self>> {
        if repository.read_only {
            return Ok(None);
        }
        match Lock::take(repository, false, channel) {
            // A verification must work when the storage is full.
            Err(Error::Storage { action: "write", .. }) => Ok(None),
            taken => taken.map(Some),
        }
    }

    /// Tells the prunes of all clusters that a guest may run from this backup. It waits for nobody. A read-only repository gets it
    /// too, because a second site has it so. None: the storage refuses it, which must not prevent a failover.
    pub fn for_serving(repository: &Repository, backup: Id) -> Option<Self> {
        Lock::write(repository, false, Some(backup)).ok()
    }

    pub fn take(repository: &Repository, exclusive: bool, job: &mut Channel<'_>) -> Result<Self> {
        let give_up = uptime() + if exclusive { EXCLUSIVE_WAIT } else { SHARED_WAIT };
        let mut first_seen = HashMap::new();
        loop {
            // Of two that write their locks at once, at least one sees the other's afterwards.
            let holder = match conflict(repository, exclusive, None, &mut first_seen)? {
                Some(holder) => holder,
                None => {
                    let lock = Lock::write(repository, exclusive, None)?;
                    let own = *lock.held.file.lock();
                    match conflict(repository, exclusive, own, &mut first_seen)? {
                        Some(holder) => holder,
                        None => return Ok(lock),
                    }
                }
            };
            if uptime() >= give_up {
                return Err(Error::Locked(holder));
            }
            job.progress(0, format!("waits for the lock of {holder}"))?;
            // The random part keeps two from colliding again.
            std::thread::sleep(
                LOOK_EVERY.mul_f64(0.5 + f64::from(Id::random().as_u32()) / f64::from(u32::MAX)),
            );
        }
    }

    fn write(repository: &Repository, exclusive: bool, served: Option<Id>) -> Result<Self> {
        let begun = uptime();
        let file =
            Mutex::new(Some(repository.save(LOCKS, &LockFile { served, ..LockFile::now(exclusive) })?));
        *repository.store.locked_until.lock() = Some(begun + VALID_FOR);
        let held = Arc::new(Held { repository: repository.clone(), exclusive, served, file });
        HELD.lock().push(Arc::downgrade(&held));
        let ((renewing, dropped), renewed) = (channel(), held.clone());
        std::thread::spawn(move || {
            while dropped.recv_timeout(RENEW_EVERY) == Err(RecvTimeoutError::Timeout) {
                // If it keeps failing, the lock lapses.
                drop(renewed.renew());
            }
        });
        Ok(Lock { held, _renewing: renewing })
    }

    /// Fails if the lock was lost at any time.
    pub fn confirm(&self) -> Result<()> {
        self.held.renew()?;
        let until = *self.held.repository.store.locked_until.lock();
        if until > Some(uptime()) { Ok(()) } else { Err(Error::LockLost) }
    }

    /// Neither a removal nor a server waits for the exclusive lock, so there may be a conflict by now.
    pub fn refuse_new_conflict(&self) -> Result<()> {
        // A renewal meanwhile would look like another holder.
        let own = self.held.file.lock();
        let holder = conflict(&self.held.repository, self.held.exclusive, *own, &mut HashMap::new())?;
        holder.map_or(Ok(()), |holder| Err(Error::Locked(holder)))
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.held.release();
    }
}

/// For a program that is about to exit.
pub fn release_all() {
    HELD.lock().iter().filter_map(Weak::upgrade).for_each(|held| held.release());
}

/// Who holds a lock that excludes this one. Stale locks are removed, because they would stop restic.
fn conflict(
    repository: &Repository,
    exclusive: bool,
    own_file: Option<Id>,
    first_seen: &mut HashMap<Id, Duration>,
) -> Result<Option<String>> {
    let (store, own) = (&repository.store, LockFile::now(exclusive));
    let mut gone = HashSet::from_iter(own_file);
    'listing: loop {
        let ids = &HashSet::<Id>::from_iter(store.ids(LOCKS)?) - &gone;
        // All are watched at once, so that the waits for several dead holders don't add up.
        let seen =
            Vec::from_iter(ids.into_iter().map(|id| (id, *first_seen.entry(id).or_insert_with(uptime))));
        for (id, since) in seen {
            let content = match store.read(&path(LOCKS, id)) {
                Ok(Some(content)) => content,
                // It may have been renewed under another name.
                Ok(None) => {
                    gone.insert(id);
                    continue 'listing;
                }
                Err(Error::Unreadable { path, .. }) if uptime() - since <= STALE_AFTER.unsigned_abs() => {
                    return Ok(Some(format!("{path}, which can't be read")));
                }
                Err(Error::Unreadable { .. }) => {
                    drop(store.remove(&path(LOCKS, id)));
                    continue;
                }
                Err(error) => return Err(error),
            };
            match repository.cipher.open_json::<LockFile>(&content) {
                Some(other) if other.is_stale(&own, uptime() - since) => drop(store.remove(&path(LOCKS, id))),
                Some(other) if other.excludes(&own, repository)? => return Ok(Some(other.holder())),
                Some(_) | None => {}
            }
        }
        return Ok(None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_that_seems_old_is_stale_only_if_it_is_not_renewed() {
        let own = LockFile::now(false);
        let time = own.time - SignedDuration::from_hours(1);
        let other = LockFile { time, pid_scope: "another host".to_owned(), ..LockFile::now(true) };
        assert!(!other.is_stale(&own, 2 * RENEW_EVERY));
        assert!(other.is_stale(&own, VALID_FOR + LOOK_EVERY));
    }

    #[test]
    fn a_lock_from_the_future_is_stale_before_a_prune_gives_up() {
        let own = LockFile::now(true);
        let time = own.time + SignedDuration::from_hours(24 * 365);
        let other = LockFile { time, pid_scope: "another host".to_owned(), ..LockFile::now(false) };
        assert!(!other.is_stale(&own, 2 * VALID_FOR));
        assert!(other.is_stale(&own, EXCLUSIVE_WAIT - RENEW_EVERY));
    }
}
