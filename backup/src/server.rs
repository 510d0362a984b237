//! The process that serves a backup. It outlives `pvcd`, because a guest may run from it, and ends when nobody uses it.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use prost::Message as _;
use pvc_proto::internal::v1::Job;
use pvc_proto::internal::v1::job::Work;

use crate::lock::Lock;
use crate::repository::Repository;
use crate::served::ServedBackup;
use crate::{Error, Result, catalog, nbd};

/// While a guest may still come, `pvcd` connects every few seconds.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// Guests reach the next server only when this one has ended, so it must not wait for a repository that hangs.
const RELEASE_MAX: Duration = Duration::from_secs(3);

enum Event {
    Came,
    Left,
    Failed(Error),
}

/// Clients only get an I/O error. `pvcd` takes the file with its cause, and the cluster marks a damaged backup. If that fails,
/// the guest's next read or a verification does.
fn report(socket: &Path, error: &Error) {
    let (extension, content) = match error.as_damage() {
        Some(damage) => ("damage", damage.encode_to_vec()),
        None if matches!(error, Error::Denied(_)) => ("denial", error.to_string().into_bytes()),
        None => return,
    };
    let unfinished = socket.with_extension("new");
    let written = std::fs::write(&unfinished, content);
    drop(written.and_then(|()| std::fs::rename(unfinished, socket.with_extension(extension))));
}

/// Returns when it is idle, or when the repository has gone. `pvcd` then starts another one, with the current credentials.
pub fn serve(job: Job, socket: &Path) -> Result<()> {
    let (Some(access), Some(work @ Work::Serve(id))) = (&job.access, &job.work) else {
        return Err(Error::Protocol("not a job for a server"));
    };
    let repository = Repository::open(access, work)?;
    let lock = Lock::for_serving(&repository, catalog::parse_id(id)?);
    let ended = listen(&repository, id, socket);
    let (done, released) = channel();
    std::thread::spawn(move || {
        drop(lock);
        let _ = done.send(());
    });
    // A lock that stays becomes stale.
    let _ = released.recv_timeout(RELEASE_MAX);
    ended
}

fn listen(repository: &Repository, id: &str, socket: &Path) -> Result<()> {
    let backup = Arc::new(ServedBackup::open(repository, id).inspect_err(|error| report(socket, error))?);
    drop(std::fs::remove_file(socket));
    let listener = UnixListener::bind(socket)
        .and_then(|listener| {
            std::fs::set_permissions(socket, Permissions::from_mode(0o660)).map(|()| listener)
        })
        .map_err(|error| Error::Storage {
            action: "listen at",
            path: socket.display().to_string(),
            cause: error.to_string(),
        })?;
    let (events, received) = channel();
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let (backup, events) = (backup.clone(), events.clone());
            drop(events.send(Event::Came));
            std::thread::spawn(move || {
                drop(nbd::serve(&backup, &client, |error| drop(events.send(Event::Failed(error)))));
                drop(events.send(Event::Left));
            });
        }
    });
    let mut clients = 0;
    let ended = loop {
        match received.recv_timeout(IDLE_MAX) {
            Ok(Event::Came) => clients += 1,
            Ok(Event::Left) => clients -= 1,
            Ok(Event::Failed(error @ (Error::Damaged(_) | Error::Denied(_)))) => report(socket, &error),
            Ok(Event::Failed(error)) => break Err(error),
            Err(RecvTimeoutError::Timeout) if clients > 0 => {}
            Err(_) => break Ok(()),
        }
    };
    drop(std::fs::remove_file(socket));
    ended
}
