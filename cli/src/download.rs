//! Saves the content of a volume in a file. Parts without data need no room there.
//!
//! The file gets its name only when its checksum is right. Until then it is `NAME.pvc-part`, with which the same command
//! resumes.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use indicatif::ProgressBar;
use pvc_client::content::Checksum;
use pvc_proto::v1::{DownloadExportFileRequest, DownloadVolumeRequest};
use tokio::time::{Instant, sleep};

use crate::call::Session;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::upload::{self, RETRY_AFTER, RETRY_FOR, Source};

/// What is downloaded.
#[derive(Clone)]
pub enum Origin {
    Volume(DownloadVolumeRequest),
    Export(DownloadExportFileRequest),
}

/// Saves it in a new file. `earlier`: of as much of its part as the caller has read.
pub async fn save(
    cx: &mut Context<'_>,
    origin: Origin,
    path: &Path,
    earlier: Checksum,
) -> Result<Checksum, Failure> {
    let shown = path.display().to_string();
    let refuse = |error: io::Error| Failure::usage(&shown, error.to_string()).rule("file-must-be-new");
    let require_new = || match path.symlink_metadata() {
        Ok(_) => Err(refuse(io::Error::from_raw_os_error(libc::EEXIST))),
        Err(_) => Ok(()),
    };
    require_new()?;
    let part = part_of(path);
    let mut download = Download {
        session: cx.session()?,
        origin,
        file: open(&part).map_err(refuse)?,
        shown: part.display().to_string(),
        sum: earlier,
        progressed: None,
        bar: upload::bar(cx, "download", 0),
    };
    let saved = tokio::select! {
        saved = download.run() => saved,
        _ = tokio::signal::ctrl_c() => {
            Err(Failure::new(Exit::Interrupted, &shown, "the download was interrupted"))
        }
    };
    download.bar.finish_and_clear();
    if let Err(failure) = saved {
        let has_data = part.metadata().is_ok_and(|file| file.len() > 0);
        // A request that was refused at once says nothing about the earlier part.
        let is_spoilt = download.progressed.is_some() && !can_resume(&failure);
        if !has_data || is_spoilt {
            // The error that matters is that of the download.
            drop(fs::remove_file(&part));
        }
        return Err(failure);
    }
    require_new()?;
    fs::rename(&part, path).map_err(refuse)?;
    sync_name(path).map_err(refuse)?;
    Ok(download.sum)
}

/// Makes a rename durable. Some mounts of FUSE and SMB can't sync a directory.
pub fn sync_name(path: &Path) -> io::Result<()> {
    match pvc_atomic_file::sync_directory_of(path) {
        Err(error) if matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported) => {
            Ok(())
        }
        synced => synced,
    }
}

/// Reads what an interrupted command has saved: the whole file, or its part.
pub async fn read_earlier(path: &Path) -> Result<Checksum, Failure> {
    let Ok(file) = File::open(path).or_else(|_| File::open(part_of(path))) else {
        return Ok(Checksum::default());
    };
    let shown = path.display().to_string();
    let failed = |error: io::Error| Failure::new(Exit::Other, &shown, error.to_string());
    let length = file.metadata().map_err(failed)?.len();
    let source = Source::of_file(&shown, file).map_err(failed)?;
    source.checksum(Checksum::default(), length).await
}

/// Whether the same command may continue after this failure.
pub fn can_resume(failure: &Failure) -> bool {
    matches!(failure.exit, Exit::Interrupted | Exit::Unreachable)
}

/// The name of a file until it is complete.
pub fn part_of(path: &Path) -> PathBuf {
    path.with_added_extension("pvc-part")
}

fn open(part: &Path) -> io::Result<File> {
    let mut options = File::options();
    locked(options.read(true).write(true).create(true).custom_flags(libc::O_NOFOLLOW).open(part)?)
}

/// Refuses a file or a directory that another command has locked.
pub fn locked(file: File) -> io::Result<File> {
    match file.try_lock().map_err(io::Error::from) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => {
            Err(io::Error::other("another command is saving it"))
        }
        // Some file systems have no locks.
        _ => Ok(file),
    }
}

struct Download {
    session: Session,
    origin: Origin,
    file: File,
    shown: String,
    /// Of what the file has.
    sum: Checksum,
    /// When the file last grew. None: no download has begun.
    progressed: Option<Instant>,
    bar: ProgressBar,
}

impl Download {
    fn failed(&self, why: impl ToString) -> Failure {
        Failure::new(Exit::Other, &self.shown, why.to_string())
    }

    async fn run(&mut self) -> Result<(), Failure> {
        let length = self.file.metadata().map_err(|error| self.failed(error))?.len();
        // The part was removed since the caller has read it.
        if length < self.sum.bytes {
            self.sum = Checksum::default();
        }
        let begun = self.file.try_clone().and_then(|file| Source::of_file(&self.shown, file));
        self.sum = begun.map_err(|error| self.failed(error))?.checksum(self.sum, length).await?;
        loop {
            let resumed = self.sum.bytes > 0;
            match self.receive().await {
                Ok(true) => return self.file.sync_all().map_err(|error| self.failed(error)),
                // The earlier part is of other content.
                Ok(false) if resumed => self.sum = Checksum::default(),
                Ok(false) => {
                    return Err(self.failed("its checksum is not that of the volume").rule("checksum-equal"));
                }
                Err((failure, transient)) => {
                    if !transient || self.progressed.is_none_or(|at| at.elapsed() > RETRY_FOR) {
                        return Err(failure);
                    }
                    sleep(RETRY_AFTER).await;
                }
            }
        }
    }

    /// Returns whether the file is right. A failure comes with whether another attempt may succeed.
    async fn receive(&mut self) -> Result<bool, (Failure, bool)> {
        let remote = |failure: Failure| {
            // A broken connection has various codes, but names no rule.
            let transient =
                matches!(failure.exit, Exit::Unreachable | Exit::Conflict) || failure.rule.is_empty();
            (failure, transient)
        };
        let offset = self.sum.bytes;
        let pieces = match self.origin.clone() {
            Origin::Volume(request) => self.session.stream(DownloadVolumeRequest { offset, ..request }).await,
            Origin::Export(request) => {
                self.session.stream(DownloadExportFileRequest { offset, ..request }).await
            }
        };
        let mut pieces = pieces.map_err(remote)?;
        let first = pieces.message().await.map_err(|status| remote(status.into()))?;
        // Older versions always begin at 0.
        let Some(first) = first.filter(|first| first.offset == self.sum.bytes) else { return Ok(false) };
        self.progressed.get_or_insert_with(Instant::now);
        self.file.set_len(first.offset).map_err(|error| (self.failed(error), false))?;
        self.bar.set_length(first.size_bytes);
        let mut crc32 = String::new();
        while let Some(piece) = pieces.message().await.map_err(|status| remote(status.into()))? {
            raft_store::reuse_large_buffers();
            self.file.write_all_at(&piece.data, piece.offset).map_err(|error| (self.failed(error), false))?;
            self.sum.add(piece.offset, &piece.data);
            self.progressed = Some(Instant::now());
            self.bar.set_position(self.sum.bytes);
            crc32 = piece.crc32;
        }
        self.sum.pad_to(first.size_bytes);
        self.file.set_len(first.size_bytes).map_err(|error| (self.failed(error), false))?;
        // Older versions send no checksum.
        Ok(crc32 == self.sum.crc32() || crc32.is_empty() && first.offset == 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_whole_file_of_an_earlier_command_counts_before_its_part() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a.raw");
        assert_eq!(read_earlier(&path).await, Ok(Checksum::default()));
        for (file, content) in [(part_of(&path), "part"), (path.clone(), "whole")] {
            fs::write(file, content).unwrap();
            let mut expected = Checksum::default();
            expected.add(0, content.as_bytes());
            assert_eq!(read_earlier(&path).await, Ok(expected));
        }
    }
}
