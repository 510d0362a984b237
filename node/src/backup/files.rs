//! Lists and reads single files in a backup. A session stays open for ten minutes, because it starts slowly.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pvc_coordinator::services::Sink;
use pvc_proto::internal::v1::job_output::Output;
use pvc_proto::internal::v1::{Job, JobOutput, JobResult, PathJob};
use pvc_proto::v1::{BackupDirectory, BackupFile, BackupFileKind, BackupFilePiece};
use tokio::time::{Instant, sleep};

use super::guestfish::{Guestfish, quoted};
use super::{BackupJobs, FILE_SESSIONS_MAX, server};
use crate::hypervisor::VirtType;

const IDLE_MAX: Duration = Duration::from_secs(600);
const ENTRIES_MAX: usize = 10_000;
const ENTRIES_AT_ONCE: usize = 200;

/// The sessions that no request uses, the oldest first.
#[derive(Default)]
pub(super) struct Sessions {
    idle: Mutex<Vec<(Session, Instant)>>,
    opening: tokio::sync::Mutex<()>,
}

impl Sessions {
    fn take(&self, backup: &str) -> Option<Session> {
        let mut idle = self.idle.lock();
        idle.retain(|(session, _)| session.server.is_open());
        idle.extract_if(.., |(session, _)| session.backup == backup).next().map(|(session, _)| session)
    }

    fn put(self: Arc<Self>, session: Session) {
        let mut idle = self.idle.lock();
        idle.push((session, Instant::now()));
        if idle.len() > FILE_SESSIONS_MAX {
            idle.remove(0);
        }
        drop(idle);
        tokio::spawn(async move {
            sleep(IDLE_MAX).await;
            self.idle.lock().retain(|(_, used)| used.elapsed() < IDLE_MAX);
        });
    }
}

pub(super) struct Session {
    guestfish: Guestfish,
    /// The sandbox has only this server's socket, so the session ends with it.
    server: server::Connection,
    backup: String,
    file_systems: Vec<String>,
    /// As in the request. None: nothing is mounted yet.
    mounted: Option<String>,
    /// The guest's mount points whose file systems could not be mounted.
    unmounted: Vec<String>,
}

/// Why a request has failed.
enum Failure {
    /// The session can go on.
    Request(String),
    /// Likewise.
    Missing(String),
    Session(String),
}

impl From<String> for Failure {
    fn from(why: String) -> Self {
        Failure::Session(why)
    }
}

pub(super) async fn run(
    jobs: &BackupJobs,
    job: Job,
    work: &PathJob,
    download: bool,
    sink: &Sink<JobOutput>,
) -> Output {
    // To libguestfs, a lost chunk is only an I/O error.
    let failure = |why| server::take_report(&work.backup).unwrap_or(Output::Failure(why));
    let mut session = match obtain(jobs, job, work).await {
        Ok(session) => session,
        Err(why) => return failure(why),
    };
    let answered = session.answer(work, download, sink).await;
    // After an I/O error, files look missing. Only a download fails by itself.
    let is_downloaded = download && answered.is_ok();
    if !is_downloaded && !session.server.is_open() {
        return failure("the repository could not be read; try again".to_owned());
    }
    let last = match answered {
        Ok(()) => Output::Result(JobResult::default()),
        Err(Failure::Request(why)) => failure(why),
        Err(Failure::Missing(why)) => server::take_report(&work.backup).unwrap_or(Output::Missing(why)),
        Err(Failure::Session(why)) => return failure(why),
    };
    jobs.sessions.clone().put(session);
    last
}

async fn obtain(jobs: &BackupJobs, job: Job, work: &PathJob) -> Result<Session, String> {
    Guestfish::require_installed()?;
    let socket = server::ensure(&jobs.program, job, &work.backup).await?;
    loop {
        if let Some(session) = jobs.sessions.take(&work.backup) {
            return Ok(session);
        }
        let (sessions, cache, socket, work) =
            (jobs.sessions.clone(), jobs.cache_dir.clone(), socket.clone(), work.clone());
        let has_kvm = jobs.settings.virt_type == VirtType::Kvm;
        // It goes on if the client gives up, so that the next request need not begin again.
        let open = tokio::spawn(async move {
            // The wait and the start can take longer than a server stays without a client.
            let server = server::Connection::open(&socket)
                .await
                .map_err(|error| format!("the backup's server has ended: {error}"))?;
            let _turn = sessions.opening.lock().await;
            let session = match sessions.take(&work.backup) {
                Some(session) => session,
                None => {
                    let guestfish = Guestfish::start(&cache, &socket, work.disks, has_kvm).await?;
                    Session::open(guestfish, server, &work).await?
                }
            };
            sessions.clone().put(session);
            Ok::<(), String>(())
        });
        open.await.map_err(|error| error.to_string())??;
    }
}

/// A mount point without its file system would look like an empty directory, also in an archive.
fn require_mounted(unmounted: &[String], path: &str, download: bool) -> Result<(), Failure> {
    let is_needed = |point: &Path| Path::new(path).starts_with(point) || download && point.starts_with(path);
    match unmounted.iter().find(|point| is_needed(Path::new(point.as_str()))) {
        Some(point) => Err(Failure::Request(format!(
            "the guest's file system at {point} can't be mounted; --file-system reads a single one"
        ))),
        None => Ok(()),
    }
}

impl Session {
    async fn open(
        mut guestfish: Guestfish,
        server: server::Connection,
        work: &PathJob,
    ) -> Result<Self, String> {
        let mut found = guestfish.table("list-filesystems").await?;
        found.retain(|(_, kind)| !matches!(kind.as_str(), "swap" | "unknown" | "crypto_LUKS" | "BitLocker"));
        let file_systems = found.into_iter().map(|(device, _)| device).collect();
        let mut session = Session {
            guestfish,
            server,
            backup: work.backup.clone(),
            file_systems,
            mounted: None,
            unmounted: Vec::new(),
        };
        match session.mount(&work.file_system).await {
            Ok(()) | Err(Failure::Request(_) | Failure::Missing(_)) => Ok(session),
            Err(Failure::Session(why)) => Err(why),
        }
    }

    /// The file systems for `wanted`, each after its mount point.
    async fn mounts(&mut self, wanted: &str) -> Result<Vec<(String, String)>, Failure> {
        if wanted.is_empty()
            && let Some(root) = self.guestfish.ask("-inspect-os").await?.lines().next()
        {
            let mut mounts =
                self.guestfish.table(&format!("inspect-get-mountpoints {}", quoted(root))).await?;
            mounts.sort_by_key(|(point, _)| point.len());
            return Ok(mounts);
        }
        let is_meant = |device: &&String| {
            wanted.is_empty() || [wanted, &format!("/dev/{wanted}")].contains(&device.as_str())
        };
        match self.file_systems.iter().find(is_meant) {
            Some(device) => Ok(vec![("/".to_owned(), device.clone())]),
            None if self.file_systems.is_empty() => Err(Failure::Request(
                "the backup has no file system that can be read; it may be encrypted".to_owned(),
            )),
            None => Err(Failure::Request(format!(
                "the backup has no such file system; it has {}",
                self.file_systems.join(", ")
            ))),
        }
    }

    async fn mount(&mut self, wanted: &str) -> Result<(), Failure> {
        if self.mounted.as_deref() == Some(wanted) {
            return Ok(());
        }
        self.mounted = None;
        self.unmounted.clear();
        self.guestfish.ask("umount-all").await?;
        for (point, device) in self.mounts(wanted).await? {
            // The guest's fstab may name disks that it no longer has.
            let optional = if point == "/" { "" } else { "-" };
            let before = self.guestfish.ask("mounts").await?;
            self.guestfish.ask(&format!("{optional}mount-ro {} {}", quoted(device), quoted(&point))).await?;
            if self.guestfish.ask("mounts").await? == before {
                self.unmounted.push(point);
            }
        }
        self.mounted = Some(wanted.to_owned());
        Ok(())
    }

    async fn describe(&mut self, path: &[u8]) -> Result<Option<BackupFile>, String> {
        let facts = self.guestfish.table(&format!("-lstatns {}", quoted(path))).await?;
        let number = |key: &str| {
            facts.iter().find(|(it, _)| it == key).and_then(|(_, value)| value.parse::<i64>().ok())
        };
        let Some(mode) = number("st_mode") else { return Ok(None) };
        let kind = match mode as u32 & libc::S_IFMT {
            libc::S_IFREG => BackupFileKind::File,
            libc::S_IFDIR => BackupFileKind::Directory,
            libc::S_IFLNK => BackupFileKind::Link,
            _ => BackupFileKind::Other,
        };
        // JSON has no years after 9999.
        let seconds = number("st_mtime_sec").filter(|seconds| (0..253_402_300_800).contains(seconds));
        Ok(Some(BackupFile {
            name: String::from_utf8_lossy(path.rsplit(|byte| *byte == b'/').next().unwrap_or_default())
                .into_owned(),
            kind: kind.into(),
            size_bytes: number("st_size").and_then(|size| size.try_into().ok()).unwrap_or(0),
            modify_time: seconds.map(|seconds| pbjson_types::Timestamp { seconds, nanos: 0 }),
        }))
    }

    /// Follows links. Another letter case is tried too, for Windows.
    async fn resolve(&mut self, path: &str) -> Result<(String, BackupFile), Failure> {
        let mut real = self.guestfish.ask(&format!("-realpath {}", quoted(path))).await?;
        if real.is_empty() {
            real = self.guestfish.ask(&format!("-case-sensitive-path {}", quoted(path))).await?;
        }
        let file = if real.is_empty() { None } else { self.describe(real.as_bytes()).await? };
        let file = file.ok_or_else(|| Failure::Missing(format!("the backup has no file {path}")))?;
        Ok((real, BackupFile { name: path.rsplit('/').next().unwrap_or_default().to_owned(), ..file }))
    }

    async fn answer(
        &mut self,
        work: &PathJob,
        download: bool,
        sink: &Sink<JobOutput>,
    ) -> Result<(), Failure> {
        let send = async |output| {
            sink.send(JobOutput { output: Some(output) }).await.map_err(|status| status.message().to_owned())
        };
        self.mount(&work.file_system).await?;
        require_mounted(&self.unmounted, &work.path, download)?;
        let (path, file) = self.resolve(&work.path).await?;
        require_mounted(&self.unmounted, &path, download)?;
        if download {
            let command = match file.kind() {
                BackupFileKind::File => format!("download {} /dev/stdout", quoted(&path)),
                BackupFileKind::Directory => {
                    format!("tar-out {} /dev/stdout numericowner:true xattrs:true acls:true", quoted(&path))
                }
                _ => {
                    return Err(Failure::Request(format!("{} is neither a file nor a directory", work.path)));
                }
            };
            send(Output::Content(BackupFilePiece { file: Some(file), ..Default::default() })).await?;
            self.guestfish.send(&command).await;
            while let Some(data) = self.guestfish.next().await? {
                send(Output::Content(BackupFilePiece { data, file: None })).await?;
            }
            return Ok(());
        }
        let mut directory = BackupDirectory { file_systems: self.file_systems.clone(), ..Default::default() };
        if file.kind() != BackupFileKind::Directory {
            return Ok(send(Output::Directory(BackupDirectory { files: vec![file], ..directory })).await?);
        }
        let listed = self.guestfish.bytes(&format!("ls0 {} /dev/stdout", quoted(&path))).await?;
        let mut names: Vec<&[u8]> = listed.split(|byte| *byte == 0).filter(|name| !name.is_empty()).collect();
        names.sort_unstable();
        directory.truncated = names.len() > ENTRIES_MAX;
        for name in names.into_iter().take(ENTRIES_MAX) {
            let described = self.describe(&[path.as_bytes(), name].join(&b'/')).await?;
            // An entry whose inode can't be read has only its name. Reading it reports the damage.
            directory.files.push(described.unwrap_or_else(|| BackupFile {
                name: String::from_utf8_lossy(name).into_owned(),
                ..BackupFile::default()
            }));
            if directory.files.len() == ENTRIES_AT_ONCE {
                send(Output::Directory(std::mem::take(&mut directory))).await?;
            }
        }
        Ok(send(Output::Directory(directory)).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_system_that_is_not_mounted_does_not_look_empty() {
        let unmounted = ["/srv/data".to_owned()];
        let paths = ["/srv/data", "/srv/data/a", "/srv", "/srv/database"];
        let allowed = |download: bool| paths.map(|path| require_mounted(&unmounted, path, download).is_ok());
        assert_eq!(allowed(false), [false, false, true, true]);
        assert_eq!(allowed(true), [false, false, false, true]);
    }
}
