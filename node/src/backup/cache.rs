//! Deletes from this host's cache the indexes of removed repositories, and old screenshots.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

pub(super) const FOLDER: &str = "backup-cache";
pub(super) const SCREENSHOTS: &str = "screenshots";
const SCREENSHOT_KEPT_FOR: Duration = Duration::from_secs(100 * 86_400);
/// Every host opens each of the cluster's repositories every five minutes.
const UNUSED_KEPT_FOR: Duration = Duration::from_secs(86_400);
const CLEAN_EVERY: Duration = Duration::from_secs(3600);
const ID_DIGITS: usize = 64;

/// Each repository has a folder that is named after its ID.
pub(super) fn mark_used(cache: &Path, id: &str) {
    // The folder may not exist yet.
    drop(File::open(cache.join(id)).and_then(|folder| folder.set_modified(SystemTime::now())));
}

fn older_than(folder: &Path, limit: Duration) -> Vec<PathBuf> {
    let is_old = |entry: &fs::DirEntry| {
        let modified = entry.metadata().and_then(|metadata| metadata.modified());
        modified.is_ok_and(|time| time.elapsed().is_ok_and(|age| age > limit))
    };
    folder.read_dir().into_iter().flatten().flatten().filter(is_old).map(|entry| entry.path()).collect()
}

/// What can't be deleted is tried again the next time.
fn clean(cache: &Path) {
    for path in older_than(cache, UNUSED_KEPT_FOR) {
        if path.file_name().is_some_and(|name| name.len() == ID_DIGITS) {
            drop(fs::remove_dir_all(path));
        }
    }
    for path in older_than(&cache.join(SCREENSHOTS), SCREENSHOT_KEPT_FOR) {
        drop(fs::remove_file(path));
    }
}

/// It needs a timer, because no job comes after the last repository is removed.
pub async fn keep_cache_clean(data_dir: PathBuf) {
    loop {
        // After a start, the repositories are opened first.
        tokio::time::sleep(CLEAN_EVERY).await;
        let cache = data_dir.join(FOLDER);
        drop(tokio::task::spawn_blocking(move || clean(&cache)).await);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unused_repositories_and_old_screenshots_are_deleted() {
        let folder = tempfile::tempdir().unwrap();
        let cache = folder.path();
        let used = "a".repeat(ID_DIGITS);
        let removed = "b".repeat(ID_DIGITS);
        let folders =
            [used.as_str(), removed.as_str(), "appliance", SCREENSHOTS].map(|name| cache.join(name));
        for path in &folders {
            fs::create_dir(path).unwrap();
            fs::write(path.join("new"), "").unwrap();
        }
        let old = cache.join(SCREENSHOTS).join("old");
        fs::write(&old, "").unwrap();
        for path in folders.iter().chain([&old]) {
            File::open(path).unwrap().set_modified(SystemTime::now() - 2 * SCREENSHOT_KEPT_FOR).unwrap();
        }
        mark_used(cache, &used);
        clean(cache);
        assert_eq!(folders.map(|path| path.join("new").exists()), [true, false, true, true]);
        assert!(!old.exists());
    }
}
