//! Single files of a backup. This coordinator's own host reads them.

use std::time::Duration;

use pvc_model::Rejection;
use pvc_proto::convert::FieldPath;
use pvc_proto::internal::v1::PathJob;
use pvc_proto::internal::v1::job::Work;
use pvc_proto::internal::v1::job_output::Output;
use pvc_proto::v1::{Backup, BrowseBackupRequest};
use tokio::time::timeout;
use tonic::{Request, Status};

use super::catalog::{self, Subject};
use super::choice::{self, Here};
use super::job::{Job, is_damage};
use super::restore::note_damage;
use crate::services::answers::{Answers, buffered_answers};
use crate::services::caller::Identified;
use crate::services::hosts::PIECES_WAITING_MAX;
use crate::services::shared::{Shared, refuse};
use crate::services::vm::host::fresh;

const PATH_BYTES_MAX: usize = 4096;
/// An empty message keeps proxies from closing the stream.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// Also takes a path of Windows, and one without its first slash. Without a file system, only drive C: is mounted.
fn absolute(at: &FieldPath<'_>, text: &str, file_system: &str) -> Result<String, Rejection> {
    at.at_most(text.len(), PATH_BYTES_MAX, "bytes")?;
    if text.contains('\0') {
        return Err(at.refuse("bad-text", "can't contain a NUL"));
    }
    let text = match text.as_bytes() {
        [drive, b':'] | [drive, b':', b'\\' | b'/', ..] if drive.is_ascii_alphabetic() => {
            if file_system.is_empty() && !drive.eq_ignore_ascii_case(&b'c') {
                return Err(at
                    .refuse("bad-text", "another drive than C: needs its file system")
                    .help("--file-system DEVICE"));
            }
            text[2..].replace('\\', "/")
        }
        _ => text.to_owned(),
    };
    Ok(format!("/{}", text.trim_matches('/')))
}

/// A damaged backup is not passed over: most of its files can be read, and nothing would tell the user that these are older ones.
fn meant(here: Here<'_>, subject: &Subject, mut all: Vec<Backup>, wanted: &str) -> Result<Backup, Status> {
    all.iter_mut().for_each(|backup| backup.damaged = false);
    Ok(choice::choose(here, subject, &all, wanted)?.backup)
}

/// `answer`: the client's message for an output of the job.
pub(super) async fn stream<T: Default + Send + 'static>(
    shared: &Shared,
    request: Request<BrowseBackupRequest>,
    work: fn(PathJob) -> Work,
    answer: fn(Output) -> Option<T>,
) -> Result<Answers<T>, Status> {
    let (caller, world, request) = (Identified::of(&request)?, fresh(shared).await?, request.into_inner());
    let (repository, subject) =
        (super::repository(&world, &request.repository, false)?, Subject::parse(&request.subject)?);
    let (about, file_system) = (subject.to_string(), request.file_system.trim().to_owned());
    let at = FieldPath::new(&about);
    let path = absolute(&at.field("path"), &request.path, &file_system).map_err(refuse)?;
    at.field("file_system").at_most(file_system.len(), PATH_BYTES_MAX, "bytes").map_err(refuse)?;
    let all = catalog::list_for_restore(shared, &repository).await?;
    let backup = meant(Here::of(shared, &world), &subject, all, &request.backup)?;
    if backup.admin_only && caller.pass.below_admin {
        return Err(refuse(Rejection::admin_only(about)));
    }
    if backup.disks.is_empty() {
        return Err(refuse(Rejection::precondition("backup-has-disks", about, "its backup has no disks")));
    }
    tracing::info!(who = %caller.identity, backup = backup.id, ?path, "a backup's files are read");
    let work =
        work(PathJob { backup: backup.id.clone(), disks: backup.disks.len() as u32, path, file_system });
    let (closing, shared) = (&shared.closing, shared.clone());
    Ok(buffered_answers(closing, PIECES_WAITING_MAX, move |sink| async move {
        let mut job = Job::start(&shared, &world, &shared.node, &repository, work, None).await?.about(about);
        loop {
            let output = timeout(SILENCE_MAX, job.next()).await.ok().transpose();
            if let Err(failure) = &output
                && is_damage(failure)
            {
                note_damage(&shared, &repository, &backup, failure).await?;
            }
            match output? {
                Some(Output::Result(_)) => return Ok(()),
                output => sink.send(output.and_then(answer).unwrap_or_default()).await?,
            }
        }
    }))
}

#[cfg(test)]
mod tests {
    use super::super::testing::{backup, here, id, name, world};
    use super::*;

    #[test]
    fn files_do_not_come_from_an_older_backup_unasked() {
        let all =
            vec![Backup { damaged: true, ..backup("vm/web", 1, 20, &[]) }, backup("vm/web", 1, 10, &[])];
        assert_eq!(meant(here(&world([])), &Subject::Vm(name("web")), all, "").unwrap().id, id(20));
    }

    #[test]
    fn paths() {
        for (text, path) in
            [("", "/"), ("etc/", "/etc"), ("c:", "/"), (r"C:\Users\a b", "/Users/a b"), (r"/a\b", r"/a\b")]
        {
            assert_eq!(absolute(&FieldPath::new("x"), text, "").unwrap(), path);
        }
    }

    #[test]
    fn a_path_on_another_drive_is_not_read_from_the_first() {
        assert!(absolute(&FieldPath::new("x"), r"D:\data", "").is_err());
        assert_eq!(absolute(&FieldPath::new("x"), r"D:\data", "sdb1").unwrap(), "/data");
    }
}
