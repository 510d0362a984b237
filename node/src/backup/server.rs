//! Starts the process that serves a backup's disks on this host. It must survive this daemon, because guests read from it.

use std::fs::Permissions;
use std::io::{self, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use prost::Message as _;
use pvc_process::{Cmd, DaemonLogs};
use pvc_proto::internal::v1::job::Work;
use pvc_proto::internal::v1::job_output::Output;
use pvc_proto::internal::v1::{Job, JobDamage, JobResult};
use tokio::net::UnixStream;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use crate::storage::overlay::{SOCKETS, socket_of};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(20);
/// Longer than the program's own timeouts.
const START_TIMEOUT: Duration = Duration::from_secs(400);
const LOOK_EVERY: Duration = Duration::from_millis(50);

static STARTING: Mutex<()> = Mutex::const_new(());

/// A server does not end for idleness while it has one.
pub(super) struct Connection(std::os::unix::net::UnixStream);

impl Connection {
    pub async fn open(socket: &Path) -> io::Result<Self> {
        UnixStream::connect(socket).await?.into_std().map(Connection)
    }

    /// False: the server has ended. It discards the server's greeting, and does not block.
    pub fn is_open(&self) -> bool {
        io::copy(&mut &self.0, &mut io::sink()).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }
}

/// Makes sure that the backup is served, and reports what its server could not read since the last time.
pub(super) async fn run(program: &Path, job: Job, backup: &str) -> Output {
    let served = ensure(program, job, backup).await;
    take_report(backup)
        .unwrap_or_else(|| served.map_or_else(Output::Outage, |_| Output::Result(JobResult::default())))
}

/// Why the backup's server has answered with an I/O error.
pub(super) fn take_report(backup: &str) -> Option<Output> {
    take_report_at(&socket_of(backup))
}

fn take_report_at(socket: &Path) -> Option<Output> {
    let take = |extension| {
        let report = socket.with_extension(extension);
        std::fs::read(&report).inspect(|_| drop(std::fs::remove_file(&report))).ok()
    };
    match take("damage") {
        Some(damage) => JobDamage::decode(&damage[..]).ok().map(Output::Damage),
        None => String::from_utf8(take("denial")?).ok().map(Output::Failure),
    }
}

/// Returns the socket.
pub(super) async fn ensure(program: &Path, job: Job, backup: &str) -> Result<PathBuf, String> {
    let (program, socket) = (program.to_owned(), socket_of(backup));
    if UnixStream::connect(&socket).await.is_ok() {
        return Ok(socket);
    }
    let job = Job { work: Some(Work::Serve(backup.to_owned())), ..job };
    // A start goes on if its caller leaves, so that the next one does not start a second server.
    let start = tokio::spawn(async move {
        let _turn = STARTING.lock().await;
        if UnixStream::connect(&socket).await.is_ok() {
            return Ok(socket);
        }
        let (file, log) = (socket.with_extension("job"), socket.with_extension("log"));
        let started = start(&program, &job, [&file, &socket, &log]).await.map_err(|error| error.to_string());
        for leftover in [file, log] {
            drop(std::fs::remove_file(leftover));
        }
        started.map(|()| socket)
    });
    start.await.map_err(|error| error.to_string())?
}

async fn start(
    program: &Path,
    job: &Job,
    [file, socket, log]: [&Path; 3],
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    // Guests get the sockets' group, and can't list their names. Without that group, QEMU runs as root.
    std::fs::create_dir_all(SOCKETS)?;
    Cmd::new("chgrp").args(["libvirt-qemu", SOCKETS]).accept_codes([0, 1]).run(COMMAND_TIMEOUT).await?;
    std::fs::set_permissions(SOCKETS, Permissions::from_mode(0o2710))?;
    let create =
        |path| std::fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(path);
    create(log).and_then(|_| create(file))?.write_all(&job.encode_to_vec())?;
    if crate::systemd::runs() {
        // When the host shuts down, it runs until its guests have ended.
        let order = "Before=pvcd.service libvirt-guests.service";
        let settings = [
            order,
            "After=network.target remote-fs.target",
            &format!("StandardError=file:{}", log.display()),
        ];
        let start = Cmd::new("systemd-run").args(["--collect", "--quiet", "--description=PVC backup server"]);
        let start = start.args(settings.map(|setting| format!("--property={setting}")));
        start.arg("--").arg(program).arg("serve").args([file, socket]).run(COMMAND_TIMEOUT).await?;
    } else {
        let mut daemon =
            Cmd::new(program).arg("serve").args([file, socket]).spawn_daemon(&DaemonLogs::joined(log))?;
        tokio::spawn(async move {
            while daemon.exited().is_ok_and(|exit| exit.is_none()) {
                sleep(COMMAND_TIMEOUT).await;
            }
        });
    }
    let give_up = Instant::now() + START_TIMEOUT;
    while UnixStream::connect(socket).await.is_err() {
        match std::fs::read_to_string(log)? {
            failure if failure.ends_with('\n') => return Err(failure.trim_end().into()),
            _ if Instant::now() > give_up => return Err("the backup's server did not start".into()),
            _ => sleep(LOOK_EVERY).await,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::net::Shutdown;
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn a_denied_read_is_reported_once() {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("backup.sock");
        std::fs::write(socket.with_extension("denial"), "Permission denied").unwrap();
        assert_eq!(take_report_at(&socket), Some(Output::Failure("Permission denied".to_owned())));
        assert_eq!(take_report_at(&socket), None);
    }

    #[tokio::test]
    async fn a_connection_shows_that_its_server_has_ended() {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("backup.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        let connection = Connection::open(&socket).await.unwrap();
        let mut accepted = listener.accept().unwrap().0;
        accepted.write_all(b"NBDMAGIC").unwrap();
        assert!(connection.is_open());
        accepted.shutdown(Shutdown::Both).unwrap();
        assert!(!connection.is_open());
    }
}
