//! `pvc backup files`.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use pvc_proto::v1::{
    BackupDirectory, BackupFile, BackupFileKind, BackupFilePiece, BrowseBackupRequest,
    DownloadBackupFileRequest,
};
use tonic::Streaming;

use crate::args::backup::{FilesCommand, InBackup};
use crate::context::Context;
use crate::download::part_of;
use crate::failure::{Exit, Failure};
use crate::{show, upload};

pub async fn run(cx: &mut Context<'_>, command: FilesCommand) -> Result<(), Failure> {
    let (FilesCommand::Ls { at, path } | FilesCommand::Get { at, path, .. }) = &command;
    let (InBackup { vm, file_system, repository }, path) = (at.clone(), path.clone());
    let ((subject, backup), repository) = (super::subject_and_backup(&vm), repository.repository);
    let file_system = file_system.unwrap_or_default();
    match command {
        FilesCommand::Ls { .. } => {
            list(cx, BrowseBackupRequest { repository, subject, backup, path, file_system }).await
        }
        FilesCommand::Get { file, .. } => {
            get(cx, DownloadBackupFileRequest { repository, subject, backup, path, file_system }, file).await
        }
    }
}

/// Says once why the answer takes long.
async fn first<T: Default + PartialEq>(
    cx: &mut Context<'_>,
    answers: &mut Streaming<T>,
) -> Result<T, Failure> {
    let mut is_quiet = cx.global.quiet;
    while let Some(answer) = answers.message().await? {
        if answer != T::default() {
            return Ok(answer);
        }
        if !std::mem::replace(&mut is_quiet, true) {
            cx.io.note("opening the backup; without KVM, that takes minutes");
        }
    }
    Ok(T::default())
}

async fn list(cx: &mut Context<'_>, request: BrowseBackupRequest) -> Result<(), Failure> {
    let mut parts = cx.session()?.stream(request).await?;
    let mut all: BackupDirectory = first(cx, &mut parts).await?;
    while let Some(part) = parts.message().await? {
        all.files.extend(part.files);
    }
    cx.reply(
        &all,
        |colour| show::backup::files(&all.files, colour),
        || all.files.iter().map(|it| it.name.clone()).collect(),
    )?;
    if all.truncated {
        cx.io.note(format!("only the first {} entries are listed", all.files.len()));
    }
    if all.file_systems.len() > 1 && !cx.global.quiet {
        cx.io.note(format!("--file-system shows one of these: {}", all.file_systems.join(", ")));
    }
    Ok(())
}

async fn get(
    cx: &mut Context<'_>,
    request: DownloadBackupFileRequest,
    target: Option<PathBuf>,
) -> Result<(), Failure> {
    // Opening the backup can take minutes.
    if let Some(target) = target.as_deref().filter(|target| target.as_os_str() != "-") {
        refuse_existing(target)?;
    }
    // The name comes from the user, never from the guest.
    let name = request
        .path
        .rsplit(['/', '\\'])
        .find(|name| !matches!(*name, "" | "." | ".."))
        .unwrap_or("root")
        .to_owned();
    let mut pieces = cx.session()?.stream(request).await?;
    let file: BackupFile = first(cx, &mut pieces).await?.file.unwrap_or_default();
    let is_archive = file.kind() == BackupFileKind::Directory;
    let target = target.unwrap_or_else(|| if is_archive { format!("{name}.tar") } else { name }.into());
    let (shown, bar) = (
        target.display().to_string(),
        upload::bar(cx, "download", if is_archive { 0 } else { file.size_bytes }),
    );
    if shown == "-" {
        if cx.io.out_terminal {
            return Err(Failure::usage("stdout", "it is a terminal, which a guest's file could control")
                .help("add: | less"));
        }
        return copy(&mut pieces, &mut cx.io.out, &shown, &bar).await;
    }
    let refuse = |error: io::Error| Failure::usage(&shown, error.to_string()).rule("file-must-be-new");
    refuse_existing(&target)?;
    let part = part_of(&target);
    drop(fs::remove_file(&part));
    let mut output = File::options().write(true).create_new(true).mode(0o600).open(&part).map_err(refuse)?;
    let saved = tokio::select! {
        saved = copy(&mut pieces, &mut output, &shown, &bar) => saved,
        _ = tokio::signal::ctrl_c() => Err(Failure::new(Exit::Interrupted, &shown, "the download was interrupted")),
    };
    saved.inspect_err(|_| drop(fs::remove_file(&part)))?;
    output.sync_all().and_then(|()| fs::rename(&part, &target)).map_err(refuse)?;
    cx.done(&file, &shown, format!("saved as {shown}"))
}

fn refuse_existing(target: &Path) -> Result<(), Failure> {
    if target.symlink_metadata().is_err() {
        return Ok(());
    }
    let shown = target.display().to_string();
    let detail = if target.is_dir() { "it is a directory" } else { "it exists" };
    Err(Failure::usage(&shown, detail).rule("file-must-be-new").help("name a file that does not exist yet"))
}

async fn copy(
    pieces: &mut Streaming<BackupFilePiece>,
    output: &mut impl Write,
    shown: &str,
    bar: &indicatif::ProgressBar,
) -> Result<(), Failure> {
    let failed = |error: io::Error| Failure::new(Exit::Other, shown, error.to_string());
    while let Some(piece) = pieces.message().await? {
        output.write_all(&piece.data).map_err(failed)?;
        bar.inc(piece.data.len() as u64);
    }
    bar.finish_and_clear();
    output.flush().map_err(failed)
}
