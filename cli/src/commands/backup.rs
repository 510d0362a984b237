//! `pvc cluster backup` and `restore`. A backup file counts as good only after it has been read back completely and its
//! checksums match.

use pvc_model::written::counted;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufReader, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use pvc_client::Client;
use pvc_proto::v1::{BackupClusterRequest, RestoreClusterRequest, RestoreClusterResponse};
use raft_store::Backup;
use serde::Serialize;
use tonic::{Code, Request};

use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::output::page::Page;
use crate::show::words::duration;

/// Bytes sent in one call.
const PIECE_BYTES: usize = 1 << 20;
/// Timeout of the last call, which checks and restores everything.
const RESTORE_LIMIT: Duration = Duration::from_secs(600);
/// How long an interrupted upload is retried: longer than an election takes.
const PATIENCE: Duration = Duration::from_secs(60);
const AGAIN_AFTER: Duration = Duration::from_millis(500);

/// What a backup contains.
#[derive(Debug, Serialize)]
struct Shown {
    file: String,
    bytes: u64,
    /// BLAKE3 of the whole file.
    checksum: String,
    cluster_id: String,
    revision: u64,
    /// Number of objects in each collection.
    objects: BTreeMap<String, u64>,
}

impl Shown {
    fn page(&self, colour: bool) -> String {
        let objects: Vec<String> =
            self.objects.iter().map(|(what, count)| format!("{}: {count}", what.replace('_', " "))).collect();
        Page::new(colour)
            .row("File", &self.file)
            .row("Bytes", self.bytes.to_string())
            .row("Checksum", &self.checksum)
            .row("Cluster", &self.cluster_id)
            .row("Revision", self.revision.to_string())
            .row("Holds", objects.join(", "))
            .row("Checked", "it is complete")
            .finish()
    }
}

/// Writes a backup of the cluster to stdout, or to a file. The file appears only when it is complete.
pub async fn write(cx: &mut Context<'_>, path: &Path) -> Result<(), Failure> {
    let pieces = cx.session()?.stream(BackupClusterRequest {}).await?;
    if path == Path::new("-") {
        let mut bytes = Vec::new();
        collect(pieces, &mut bytes).await?;
        let shown = check("-", &bytes[..], bytes.len() as u64, blake3_of(&bytes[..])?).await?;
        cx.io.out.write_all(&bytes)?;
        cx.io.out.flush()?;
        cx.io.note(format!(
            "revision {} of cluster {}, {} bytes, checked",
            shown.revision, shown.cluster_id, shown.bytes
        ));
        return Ok(());
    }
    let temporary = beside(path);
    let written = write_file(pieces, &temporary, path).await;
    if written.is_err() {
        // An incomplete file is useless.
        let _ = std::fs::remove_file(&temporary);
    }
    written?;
    show(cx, read(path).await?)
}

async fn write_file(
    pieces: tonic::Streaming<pvc_proto::v1::BackupPiece>,
    temporary: &Path,
    path: &Path,
) -> Result<(), Failure> {
    let io = |error: std::io::Error| Failure::new(Exit::Other, path.display().to_string(), error.to_string());
    let mut options = std::fs::OpenOptions::new();
    // The file contains token hashes, so only its owner may read it.
    std::os::unix::fs::OpenOptionsExt::mode(options.write(true).create(true).truncate(true), 0o600);
    let mut file = options.open(temporary).map_err(io)?;
    collect(pieces, &mut file).await?;
    file.sync_all().map_err(io)?;
    drop(file);
    // Verify what is on the disk before the file gets its final name.
    read(temporary).await?;
    std::fs::rename(temporary, path).map_err(io)?;
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(folder).and_then(|folder| folder.sync_all()).map_err(io)
}

async fn collect(
    mut pieces: tonic::Streaming<pvc_proto::v1::BackupPiece>,
    to: &mut impl std::io::Write,
) -> Result<(), Failure> {
    while let Some(piece) = pieces.message().await? {
        to.write_all(&piece.data)?;
    }
    Ok(())
}

fn beside(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".part");
    PathBuf::from(name)
}

/// Verifies a backup file without a cluster.
pub async fn verify(cx: &mut Context<'_>, path: &Path) -> Result<(), Failure> {
    let shown = read(path).await?;
    show(cx, shown)
}

fn show(cx: &mut Context<'_>, shown: Shown) -> Result<(), Failure> {
    let file = shown.file.clone();
    cx.reply(&shown, |colour| shown.page(colour), || vec![file])
}

async fn read(path: &Path) -> Result<Shown, Failure> {
    let file = path.display().to_string();
    let io = |error: std::io::Error| Failure::usage(&file, error.to_string());
    let open = || File::open(path).map_err(io);
    let bytes = open()?.metadata().map_err(io)?.len();
    let checksum = blake3_of(BufReader::new(open()?)).map_err(io)?;
    check(&file, tokio::fs::File::from_std(open()?), bytes, checksum).await
}

fn blake3_of(mut reader: impl std::io::Read) -> std::io::Result<String> {
    let mut hasher = blake3::Hasher::new();
    std::io::copy(&mut reader, &mut hasher)?;
    Ok(hasher.finalize().to_hex().to_string())
}

async fn check(
    file: &str,
    reader: impl tokio::io::AsyncRead + Unpin,
    bytes: u64,
    checksum: String,
) -> Result<Shown, Failure> {
    let backup = Backup::read(reader).await.map_err(|error| {
        let help =
            "take another backup: pvc cluster backup FILE; for that of a Python PVC: pvc cluster import FILE";
        Failure::new(Exit::Refused, file, error.to_string()).rule("backup-whole").help(help)
    })?;
    let mut objects = BTreeMap::new();
    for (key, _) in backup.view().iter() {
        *objects.entry(key.collection.to_string()).or_insert(0) += 1;
    }
    Ok(Shown {
        file: file.to_owned(),
        bytes,
        checksum,
        cluster_id: backup.cluster_id().to_owned(),
        revision: backup.revision(),
        objects,
    })
}

/// Restores a backup into the cluster, which must be new and empty.
pub async fn restore(cx: &mut Context<'_>, path: &Path, ca: Option<&Path>) -> Result<(), Failure> {
    let mut ca_keys = String::new();
    if let Some(ca) = ca {
        // The second file exists while the CA is being replaced.
        let others = std::fs::read_to_string(ca.join("others.key")).unwrap_or_default();
        ca_keys = format!("{}\n{others}", crate::input::file(&ca.join("root.key"))?);
    }
    let shown = read(path).await?;
    let what = format!(
        "revision {} of cluster {} ({}) is restored into this cluster",
        shown.revision,
        shown.cluster_id,
        counted(shown.objects.get("vms").unwrap_or(&0), "VM")
    );
    cx.confirm("cluster", &what)?;
    let session = cx.session()?;
    let answer = upload(session.client(), path, &shown, &ca_keys).await?;
    let said = sentence(&answer);
    cx.done(&answer, "cluster", said)
}

/// Uploads the file in pieces. A new leader tells at which offset to resume.
async fn upload(
    client: &Client,
    path: &Path,
    shown: &Shown,
    ca_keys: &str,
) -> Result<RestoreClusterResponse, Failure> {
    let io = |error: std::io::Error| Failure::new(Exit::Other, path.display().to_string(), error.to_string());
    let mut offset = 0;
    let mut broken = None;
    loop {
        let mut file = File::open(path).map_err(io)?;
        std::io::Seek::seek(&mut file, std::io::SeekFrom::Start(offset)).map_err(io)?;
        let mut data = Vec::with_capacity(PIECE_BYTES);
        file.take(PIECE_BYTES as u64).read_to_end(&mut data).map_err(io)?;
        let last = offset + data.len() as u64 == shown.bytes;
        let mut request = Request::new(RestoreClusterRequest {
            backup: shown.checksum.clone(),
            offset,
            data,
            last,
            ca_keys: ca_keys.to_owned(),
        });
        request.set_timeout(RESTORE_LIMIT);
        match client.call(request).await {
            Ok(answer) => {
                if answer.done {
                    return Ok(answer);
                }
                offset = answer.next_offset;
                broken = None;
            }
            Err(status) if status.code() == Code::Unavailable => {
                let since = broken.get_or_insert_with(tokio::time::Instant::now);
                if since.elapsed() > PATIENCE {
                    let waited = duration(since.elapsed());
                    let failure = Failure::from(status);
                    return Err(failure.help(format!(
                        "no answer for {waited}: run this again, it continues where it stopped"
                    )));
                }
                tokio::time::sleep(AGAIN_AFTER).await;
            }
            Err(status) => return Err(status.into()),
        }
    }
}

fn sentence(answer: &RestoreClusterResponse) -> String {
    let mut said = format!(
        "restored {} and {} of revision {} of cluster {}",
        counted(answer.vms, "VM"),
        counted(answer.volumes, "volume"),
        answer.revision,
        answer.cluster_id
    );
    if !answer.awaited_nodes.is_empty() {
        said.push_str(&format!(
            "\nNo VM starts before these nodes have reported which VMs run on them: {}.\n\
             Join those that have not joined; for one on which certainly nothing runs: pvc node confirm-off NODE",
            answer.awaited_nodes.join(", ")
        ));
    }
    answer.warnings.iter().fold(said, |said, warning| format!("{said}\n{warning}"))
}
