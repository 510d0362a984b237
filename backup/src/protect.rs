//! Protects a repository in S3 from somebody who has its credentials: extends the object locks, and brings old versions back.

use jiff::{SignedDuration, Timestamp};
use pvc_model::written::counted;
use pvc_proto::internal::v1::JobResult;
use rustic_core::Id;

use crate::bucket::{Retained, Version};
use crate::cipher::id_of;
use crate::repository::REQUESTS_AT_ONCE;
use crate::store::{CONFIG, INDEXES, KEYS, PACKS, SNAPSHOTS, Store, path};
use crate::{Channel, Error, Result, window};

/// The cluster extends the locks at least weekly, and may be a day late.
const EXTRA_DAYS: u32 = 8;
/// No file of restic is larger, so such a version is not read.
const FILE_BYTES_MAX: u64 = 256 << 20;
/// Nothing is brought back before what it refers to.
const FOLDERS: [&str; 4] = [KEYS, PACKS, INDEXES, SNAPSHOTS];

/// Old packs stay in use, but the bucket locks a file only when it is written.
pub fn extend_locks(store: &std::sync::Arc<Store>, channel: &mut Channel<'_>) -> Result<JobResult> {
    let retention = store.bucket()?.default_retention()?;
    let lock_days = retention.days();
    if lock_days == 0 {
        return Ok(JobResult {
            summary: "the bucket has no default retention".to_owned(),
            ..JobResult::default()
        });
    }
    let days = SignedDuration::from_hours(24 * (i64::from(lock_days) + i64::from(EXTRA_DAYS)));
    let until = Timestamp::now().checked_add(days).unwrap_or(Timestamp::MAX);
    let mut files = vec![CONFIG.to_owned()];
    for folder in FOLDERS {
        files.extend(store.ids(folder)?.into_iter().map(|id| path(folder, id)));
    }
    let (store, count) = (store.clone(), files.len());
    let refusal_of = move |file: String| -> Result<Option<Error>> {
        let failure = match store.bucket()?.retain(&file, &retention.mode, until) {
            Ok(Retained::Locked) => return Ok(None),
            Ok(Retained::Refused(refusal)) => Ok(Some(refusal)),
            Err(outage) => Err(outage),
        };
        match store.size(&file) {
            // It has expired or was pruned since the list, and S3 refuses to lock a delete marker.
            Ok(None) => Ok(None),
            Ok(Some(_)) => failure,
            Err(denial @ Error::Denied(_)) => Ok(Some(denial)),
            Err(outage) => Err(outage),
        }
    };
    let mut outcome = Ok(());
    for (done, refusal) in window::map(files, REQUESTS_AT_ONCE, refusal_of).enumerate() {
        // The locks of the other files must not run out because of one.
        if let Some(refusal) = refusal? {
            outcome = Err(refusal);
        }
        channel.progress((done * 100 / count) as u64, format!("{done} of {count} files"))?;
    }
    outcome?;
    let summary = format!("{} locked until {}", counted(count, "file"), until.strftime("%F"));
    Ok(JobResult { summary, lock_days, ..JobResult::default() })
}

/// Gives each file the version whose hash is its name. Times would not do: extending a lock may change them.
pub fn undelete(store: &Store, channel: &mut Channel<'_>) -> Result<JobResult> {
    let (bucket, mut count) = (store.bucket()?, 0);
    let mut bring_back = |versions: &[Version], is_right: &dyn Fn(&[u8]) -> bool| {
        // A file that was never touched is left to the verification.
        if matches!(versions, [only] if only.is_latest) {
            return Ok::<(), Error>(());
        }
        for version in versions.iter().filter(|version| version.size <= FILE_BYTES_MAX) {
            let Some(content) = bucket.read(version)?.filter(|content| is_right(content)) else { continue };
            if !version.is_latest {
                store.write(&version.key, content)?;
                count += 1;
                channel.progress(0, counted(count, "file"))?;
            }
            break;
        }
        Ok(())
    };
    // It never changes, and its name is no hash. So the first version is the right one.
    let configs: Vec<Version> = bucket.versions(CONFIG)?.into_iter().filter(|it| it.key == CONFIG).collect();
    let first = configs.last().ok_or_else(|| Error::Absent(store.location.clone()))?;
    let original = bucket.read(first)?;
    bring_back(&configs, &|content| original.as_deref() == Some(content))?;
    for folder in FOLDERS {
        for versions in bucket.versions(&format!("{folder}/"))?.chunk_by(|a, b| a.key == b.key) {
            let id = versions[0].key.rsplit('/').next().and_then(|name| name.parse::<Id>().ok());
            if let Some(id) = id.filter(|id| path(folder, *id) == versions[0].key) {
                bring_back(versions, &|content| id_of(content) == id)?;
            }
        }
    }
    Ok(JobResult { summary: format!("{} brought back", counted(count, "file")), ..JobResult::default() })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use super::*;
    use crate::fake_s3::{self, Response};

    /// `lock` and `head`: the statuses of requests for the lock and the size of its only snapshot file.
    fn answer(request: &str, lock: u16, head: u16) -> Response {
        let rule = "<Rule><DefaultRetention><Mode>COMPLIANCE</Mode><Days>30</Days></DefaultRetention></Rule>";
        if request.contains("?object-lock") {
            Response {
                status: 200,
                body: format!("<ObjectLockConfiguration>{rule}</ObjectLockConfiguration>"),
            }
        } else if request.contains("list-type") {
            Response::page(&path(SNAPSHOTS, Id::random()), None)
        } else if request.starts_with("HEAD") {
            Response::empty(head)
        } else if request.contains("/snapshots/") {
            Response::empty(lock)
        } else {
            Response { status: 200, body: "content".to_owned() }
        }
    }

    fn extend(answer: fn(&str) -> Response) -> Result<JobResult> {
        let store = Arc::new(fake_s3::store(Duration::from_secs(300), answer));
        extend_locks(&store, &mut Channel { input: &mut std::iter::empty(), output: &mut |_| Ok(()) })
    }

    #[test]
    fn only_a_file_that_was_deleted_meanwhile_needs_no_lock() {
        assert_eq!(extend(|request| answer(request, 405, 404)).unwrap().lock_days, 30);
        assert_eq!(extend(|request| answer(request, 404, 404)).unwrap().lock_days, 30);
        assert!(extend(|request| answer(request, 405, 200)).is_err());
        assert!(extend(|request| answer(request, 404, 200)).is_err());
    }

    const FILES: usize = 3 * REQUESTS_AT_ONCE;

    /// Like `answer`, with `FILES` snapshot files. It counts the attempts to lock them.
    fn answer_for_many(request: &str, lock: u16, head: u16, attempts: &AtomicUsize) -> Response {
        if request.contains("list-type") {
            let token =
                request.split(['?', '&', ' ']).find_map(|part| part.strip_prefix("continuation-token="));
            let page: usize = token.map_or(1, |token| token.parse().unwrap());
            return Response::page(&path(SNAPSHOTS, Id::random()), (page < FILES).then_some(page + 1));
        }
        if request.starts_with("PUT") && request.contains("/snapshots/") {
            attempts.fetch_add(1, Ordering::Relaxed);
        }
        answer(request, lock, head)
    }

    #[test]
    fn a_denied_file_keeps_no_other_one_from_its_lock() {
        static ATTEMPTS: AtomicUsize = AtomicUsize::new(0);
        let extended = extend(|request| answer_for_many(request, 403, 403, &ATTEMPTS));
        assert!(matches!(extended, Err(Error::Denied(_))));
        assert_eq!(ATTEMPTS.load(Ordering::Relaxed), FILES);
    }

    #[test]
    fn a_refused_lock_keeps_no_other_file_from_its_lock() {
        static ATTEMPTS: AtomicUsize = AtomicUsize::new(0);
        let extended = extend(|request| answer_for_many(request, 400, 200, &ATTEMPTS));
        assert!(matches!(extended, Err(Error::Storage { action: "extend a lock in", .. })), "{extended:?}");
        assert_eq!(ATTEMPTS.load(Ordering::Relaxed), FILES);
    }

    #[test]
    fn a_server_that_can_not_extend_locks_fails_only_if_the_bucket_has_a_retention() {
        assert!(extend(|request| answer(request, 501, 200)).is_err());
        assert_eq!(extend(|_| Response::empty(501)).unwrap().lock_days, 0);
    }
}
