//! Fills new volumes with disk images and CD images that people bring.
//!
//! ```text
//! upload ──┐              ┌─ raw ──────────────────────────────┐
//!          ├─▶ `intake` ──┤                                    ├─▶ pool ─▶ verified ─▶ reported ─▶ published
//! address ─┘      ▲       └─ other ─▶ staged file ─▶ `convert` ┘
//!                 └────── `unpack` ◀──────┘
//! ```
//! The cluster learns what the file was before the volume is published. So a host that dies at the very end loses nothing.
//!
//! What must never happen here: a program that opens such a file outside the sandbox (`sandbox`), because the file may
//! name other files of this host; a volume that is filled with half of a file, or with parts of two.

mod blocks;
mod convert;
mod fetch;
mod format;
mod inbox;
mod intake;
mod receive;
pub(crate) mod sandbox;
pub mod scratch;
#[cfg(test)]
mod tests;
mod truncation;
mod unpack;

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use pvc_import::checksums::algorithm;
use pvc_model::Name;
use pvc_model::volume::{Import, Imported, Volume};
use pvc_proto::v1;

use crate::storage::StorageError;
use crate::storage::across::NewVolume;
use crate::storage::stream::{Checkpoint, Digest, Source, Target as _, Writer, blocking};
use format::{Content, Format, VHD_FOOTER_BYTES};
pub use inbox::{Refusal, Uploads};
use intake::{Arrived, Intake, staged};

/// The reason that a worker reports while only the client can go on.
pub const AWAITS_UPLOAD: &str = "waits for the upload of its file";
/// What users read of a transfer that has no place yet.
pub const AWAITS_TURN: &str = "waits until one of its node's other imports and copies ends";
/// The largest volume: 64 TiB.
const DISK_BYTES_MAX: u64 = 64 << 40;
/// How often a file may be packed: a tar archive in a gzip file, with a disk in it.
const LAYERS_MAX: usize = 3;
/// SHA-256 can't skip holes. A raw file with more of them is hashed only on request.
const HASHED_HOLES_MAX: u64 = 256 << 20;

/// How far an import has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stage {
    AwaitsUpload,
    /// It goes on when the cluster has recorded this.
    Verified(Imported),
    Published {
        size_bytes: u64,
    },
}

/// The import of one volume.
pub struct Job<'a> {
    pub new: NewVolume<'a>,
    pub import: &'a Import,
    pub recorded: Option<&'a Imported>,
    pub uploads: &'a Uploads,
    /// The disks of a VM arrive one after the other, so it may wait for days until its first piece.
    pub is_of_vm: bool,
    /// The cluster has recorded [`AWAITS_UPLOAD`].
    pub is_reported_waiting: bool,
    /// Where the cluster itself can be reached. Nothing is fetched from there.
    pub own_addresses: &'a [IpAddr],
    /// The URL of an HTTP proxy.
    pub proxy: Option<&'a str>,
}

/// Whether this node takes the volume's file from a user.
pub fn awaits_upload(volume: &Volume, me: &Name) -> bool {
    volume.awaits_upload() && volume.status.worker.as_ref() == Some(me)
}

/// Whether the volume has reported that it waits for blocks, and none are there. That may last for weeks. After a restore or a
/// recovery it has no task, and that report may be outdated.
pub fn is_dormant(volume: &Volume, uploads: &Uploads) -> bool {
    volume.awaits_blocks()
        && volume.status.task.is_some()
        && volume.status.reason == AWAITS_UPLOAD
        && !uploads.has_piece(volume.meta.uid)
}

fn bad(detail: impl Into<String>) -> StorageError {
    StorageError::BadFile { detail: detail.into() }
}

fn unreadable(error: std::io::Error) -> StorageError {
    bad(format!("it can't be read: {error}"))
}

/// Whole MiB, as all pools can store them.
fn volume_size(length: u64) -> u64 {
    length.next_multiple_of(1 << 20)
}

impl Job<'_> {
    /// Takes the import to its next stage.
    pub async fn advance(&self) -> Result<Stage, StorageError> {
        self.new.attempt(Box::pin(self.next_stage())).await
    }

    /// A report of waiting must be withdrawn first. The next one comes only when the file is verified, which may be hours later.
    fn can_take_piece(&self) -> bool {
        !self.is_reported_waiting && self.uploads.has_piece(self.new.uid)
    }

    async fn next_stage(&self) -> Result<Stage, StorageError> {
        let mut target = self.new.target().await?;
        if target.published().await?.is_none() {
            let Some(Checkpoint { imported: Some(approved), capacity, .. }) = target.checkpoint().await?
            else {
                let filled = match Box::pin(self.fill()).await {
                    Err(StorageError::Corrupt { .. })
                        if self.import.by_blocks && self.staged_file().await?.is_none() =>
                    {
                        blocks::reopen(self).await.map(|()| None)?
                    }
                    filled => filled?,
                };
                return Ok(filled.map_or(Stage::AwaitsUpload, |file| Stage::Verified(imported(file))));
            };
            // A leader of an older version does not record the CRC.
            let is_it = |file: &Imported| {
                (file.file_bytes, &file.sha256) == (approved.file_bytes, &approved.sha256)
                    && (file.crc32.is_empty() || file.crc32 == approved.crc32)
            };
            if !self.recorded.is_some_and(is_it) {
                return Ok(Stage::Verified(imported(approved)));
            }
            // Until its approval, the footer was needed to verify the file.
            if approved.format == Format::Vhd.name() {
                target.truncate(capacity).await?;
            }
            target.publish().await?;
        }
        Ok(Stage::Published { size_bytes: self.new.finish().await? })
    }

    /// None: the file has not arrived yet.
    async fn fill(&self) -> Result<Option<v1::Imported>, StorageError> {
        let Some(arrived) = self.arrive().await? else { return Ok(None) };
        let (mut writer, mut format, file) = match arrived {
            Arrived::InPool(writer) => {
                let (written, data_bytes) = (writer.state().written, writer.state().data_bytes);
                // The final run of a copy ahead is its VM's downtime.
                let is_cheap = !self.import.by_blocks && written.bytes - data_bytes <= HASHED_HOLES_MAX;
                let hashed =
                    !self.import.sha256.is_empty() || is_cheap && !self.uploads.skips_hash(self.new.uid);
                let file = receive::confirming(self, written, writer.verify(hashed, self.new.work)).await?;
                // A file that has announced its size, as every restore does, was examined at its first piece.
                if self.may_be_prefixed() && writer.state().file_bytes == 0 {
                    format::refuse_prefixed(&file.head, written.bytes).map_err(bad)?;
                }
                receive::confirming(self, written, Box::pin(self.check(&file, writer.read()))).await?;
                (writer, self.plain_format(&file), file)
            }
            Arrived::Staged(path) => {
                let source = Source::file(path.clone(), Arc::new(unreadable)).await?;
                let length = source.size();
                let file = source.digest(length, true, self.new.work).await?;
                let again = Source::file(path.clone(), Arc::new(unreadable));
                receive::confirming(self, file.checksum, Box::pin(self.check(&file, again))).await?;
                let extract = Box::pin(self.extract(path, &file));
                let (writer, format) = receive::confirming(self, file.checksum, extract).await?;
                (writer, format, file)
            }
        };
        let may_have_footer = format == Format::Raw && !self.import.raw;
        let footer_offset = if may_have_footer { disk_in_fixed_vhd(&writer).await? } else { None };
        if let Some(disk_bytes) = footer_offset {
            format = Format::Vhd;
            writer.expect(volume_size(disk_bytes));
        }
        let imported = v1::Imported {
            format: format.name().to_owned(),
            file_bytes: file.checksum.bytes,
            sha256: file.sha256,
            crc32: file.checksum.crc32(),
        };
        writer.approve(imported.clone()).await?;
        // What is within the volume's last MiB is not cut off. Before the approval, a restart would find the file damaged.
        if let Some(offset) = footer_offset {
            let within = VHD_FOOTER_BYTES.min(volume_size(offset) - offset);
            writer.patch(offset, vec![0_u8; within as usize].into()).await?;
            writer.pause().await?;
        }
        Ok(Some(imported))
    }

    /// The user's file, if it is complete and verified.
    async fn staged_file(&self) -> Result<Option<PathBuf>, StorageError> {
        let Ok(file) = staged(self.new, 0) else { return Ok(None) };
        Ok(file.published().await?.map(|_| file.path))
    }

    async fn arrive(&self) -> Result<Option<Arrived>, StorageError> {
        if let Some(path) = self.staged_file().await? {
            return Ok(Some(Arrived::Staged(path)));
        }
        if self.import.by_blocks {
            let Some(intake) = blocks::receive(self).await? else { return Ok(None) };
            return receive::confirming(self, intake.state().written, intake.finish()).await.map(Some);
        }
        let mut intake = Intake::resume(self.new, self.import.raw).await?;
        if !intake.state().complete {
            if !self.import.url.is_empty() {
                intake = fetch::fetch(self).await?;
            } else if !receive::receive(self, &mut intake).await? {
                return Ok(None);
            }
        }
        intake.finish().await.map(Some)
    }

    /// `source` reads the file again.
    async fn check(
        &self,
        file: &Digest,
        source: impl Future<Output = Result<Source, StorageError>>,
    ) -> Result<(), StorageError> {
        let Import { sha256, checksums, .. } = self.import;
        if !sha256.is_empty() && *sha256 != file.sha256 {
            return Err(bad(format!("its SHA-256 is {}, not {sha256}", file.sha256)));
        }
        if checksums.is_empty() {
            return Ok(());
        }
        let (mut source, bytes) = (source.await?, file.checksum.bytes);
        let mut result = Ok(());
        for sum in checksums {
            let (name, algorithm) =
                algorithm(&sum.digits).ok_or_else(|| bad("a checksum is of an unknown kind"))?;
            let end = if sum.length == 0 { bytes } else { sum.offset.saturating_add(sum.length).min(bytes) };
            let found = source.hash(sum.offset..end, algorithm, self.new.work).await?;
            if found != sum.digits {
                let part = if (sum.offset, end) == (0, bytes) {
                    String::new()
                } else {
                    format!(" from byte {} to {end}", sum.offset)
                };
                result = Err(bad(format!("its {name}{part} is {found}, not {}", sum.digits)));
                break;
            }
        }
        source.close().await;
        result
    }

    /// Whether only its first bytes can tell a raw disk from a file of `pvesm export`. A guest can write any bytes there, so they
    /// don't count for a disk from a backup, or for one that the plan of a VM's import has compared with its descriptor.
    fn may_be_prefixed(&self) -> bool {
        let is_from_backup = self.uploads.skips_hash(self.new.uid);
        self.import.raw && !self.is_of_vm && !is_from_backup
    }

    fn plain_format(&self, image: &Digest) -> Format {
        let is_iso = !self.import.raw && format::look(&image.head) == Ok(Content::Disk(Format::Iso));
        if is_iso { Format::Iso } else { Format::Raw }
    }

    /// Unpacks a staged file as often as necessary, and writes the disk in it to the pool.
    async fn extract(&self, mut path: PathBuf, file: &Digest) -> Result<(Writer, Format), StorageError> {
        let work = self.new.work;
        for layer in 1..=LAYERS_MAX + 1 {
            let looked_at = path.clone();
            let content = match self.import.raw {
                true => Content::Disk(Format::Raw),
                false => blocking(move || Ok(format::look_at(&looked_at)))
                    .await
                    .map_err(unreadable)?
                    .map_err(bad)?,
            };
            let unpack = match content {
                Content::Disk(format) => {
                    let source = convert::open(format, &path).await?;
                    let mut writer = Writer::resume(self.new.target().await?, &file.sha256).await?;
                    let size_bytes = volume_size(source.size().max(1));
                    writer.copy(source, size_bytes, work).await?;
                    writer.verify(false, work).await?;
                    return Ok((writer, format));
                }
                _ if layer > LAYERS_MAX => break,
                Content::Packed(packing) => unpack::packed(packing, &path),
                Content::Archive => unpack::archive(&path).await?,
            };
            let mut intake = Intake::new(self.new, layer, false);
            let unpacked = intake.pipe(unpack.cmd, "unpacking").await?;
            unpacked.map_err(|error| sandbox::failed("it can't be decompressed", &error))?;
            if layer > 1 {
                // Errors are ignored: it is deleted with the volume's other files.
                drop(tokio::fs::remove_file(&path).await);
            }
            let length = intake.state().written.bytes;
            let arrived = intake.finish().await?;
            if let Some(digits) = unpack.digits {
                Box::pin(self.compare_with_manifest(&arrived, length, &digits)).await?;
            }
            match arrived {
                Arrived::Staged(next) => path = next,
                Arrived::InPool(writer) => {
                    let format = self.plain_format(&writer.verify(false, work).await?);
                    return Ok((writer, format));
                }
            }
        }
        Err(bad("it is compressed too many times"))
    }

    async fn compare_with_manifest(
        &self,
        disk: &Arrived,
        length: u64,
        digits: &str,
    ) -> Result<(), StorageError> {
        let (name, algorithm) = algorithm(digits).ok_or_else(|| bad("a checksum is of an unknown kind"))?;
        let mut source = match disk {
            Arrived::Staged(path) => Source::file(path.clone(), Arc::new(unreadable)).await?,
            Arrived::InPool(writer) => writer.read().await?,
        };
        let found = source.hash(0..length, algorithm, self.new.work).await?;
        source.close().await;
        if found != digits {
            return Err(bad(format!(
                "the {name} of its disk is not the one in its manifest; copy it again, or unpack it and give the disk alone"
            )));
        }
        Ok(())
    }
}

/// Its size. With the footer, the volume would be larger, and the backup of a GPT would not be at its end.
async fn disk_in_fixed_vhd(writer: &Writer) -> Result<Option<u64>, StorageError> {
    let length = writer.state().written.bytes;
    if length <= VHD_FOOTER_BYTES || length == volume_size(length) {
        return Ok(None);
    }
    let disk_bytes = length - VHD_FOOTER_BYTES;
    let mut source = writer.read().await?;
    let footer = source.read_padded(disk_bytes, VHD_FOOTER_BYTES as usize).await?;
    source.close().await;
    Ok(format::is_vhd_footer(&footer, disk_bytes).then_some(disk_bytes))
}

fn imported(v1::Imported { format, file_bytes, sha256, crc32 }: v1::Imported) -> Imported {
    Imported { format, file_bytes, sha256, crc32 }
}
