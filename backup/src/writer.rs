//! Writes a backup: its packs, then their index, and after the coordinator's approval its snapshot file.

use std::collections::BTreeMap;

use pvc_model::backup::short;
use pvc_model::written::show_bytes;
use pvc_proto::internal::v1::job_input::Input;
use pvc_proto::internal::v1::job_output::Output;
use pvc_proto::internal::v1::{DiskPiece, JobMark, JobResult, Parents, StoreJob};
use pvc_proto::v1::Backup;
use rustic_core::repofile::BlobType;

use crate::blobs::Blobs;
use crate::catalog::{Catalog, Mark};
use crate::disk_writer::DiskWriter;
use crate::index::Index;
use crate::lock::Lock;
use crate::parent::{self, Parent};
use crate::repository::Repository;
use crate::tree::{CHUNK_BYTES, Node, Tree, disk_folder};
use crate::{Channel, Error, Result, catalog, retention};

pub fn store(repository: &Repository, job: StoreJob, channel: &mut Channel<'_>) -> Result<JobResult> {
    let backup = job.backup.unwrap_or_default();
    let time = catalog::time_of(backup.time)?;
    let lock = Lock::take(repository, false, channel)?;
    let mut blobs = Blobs::new(Index::load(repository)?);
    let mut catalog = Catalog::load(repository)?;
    let parents = parent::find(&catalog, blobs.index(), &job.origins, time)?;
    channel.send(Output::Parents(Parents { disks: parents.iter().map(Parent::message).collect() }))?;
    let mut files = BTreeMap::from([("RESTORE.txt".to_owned(), instructions(&backup).into_bytes())]);
    let (mut input, mut nodes, mut marks) = (channel.receive()?, Vec::new(), Vec::new());
    let (mut read_bytes, mut missed_changes) = (0, false);
    while let Input::File(piece) = input {
        files.entry(piece.name).or_default().extend(piece.data);
        input = channel.receive()?;
    }
    for (index, disk) in backup.disks.iter().enumerate() {
        let mut unchanged = Vec::new();
        if let Input::Unchanged(claim) = &mut input
            && claim.disk as usize == index
        {
            unchanged = std::mem::take(&mut claim.chunks);
            input = channel.receive()?;
        }
        let parent = parents.get(index).and_then(Option::as_ref).filter(|_| !unchanged.is_empty());
        let mut writer = DiskWriter::new(&mut blobs, disk.size_bytes, parent, unchanged);
        while let Input::Piece(DiskPiece { disk, offset, data }) = &input
            && *disk as usize == index
        {
            read_bytes += data.len() as u64;
            writer.write(*offset, data.clone())?;
            input = channel.receive()?;
        }
        let (tree, has_missed) = writer.finish()?;
        nodes.push(Node::folder(&disk_folder(index), tree));
        missed_changes |= has_missed;
        if let Some(origin) = job.origins.get(index).filter(|origin| !origin.mark.is_empty()) {
            let read_all = parent.filter(|it| !it.is_audit).map_or(time, |it| it.mark.read_all);
            marks.push(
                Mark { volume_uid: origin.volume_uid.clone(), name: origin.mark.clone(), read_all }
                    .tag(index),
            );
        }
    }
    let Input::End(_) = input else { return Err(Error::Protocol("data for no disk")) };
    for (name, content) in files {
        let chunks = content.chunks(CHUNK_BYTES as usize).map(|chunk| blobs.add(BlobType::Data, chunk));
        nodes.push(Node::file(&name, content.len() as u64, chunks.collect::<Result<_>>()?));
    }
    let tree = blobs.add(BlobType::Tree, &Tree::encode(nodes))?;
    blobs.packer.flush()?;

    channel.send(Output::Written(JobMark {}))?;
    let Input::Approval(approval) = channel.receive()? else { return Err(Error::Protocol("no approval")) };
    blobs.packer.confirm()?;
    lock.confirm()?;
    let id = catalog::save(&catalog, &backup, tree, marks)?;
    let (read, stored) = (show_bytes(read_bytes), show_bytes(blobs.packer.stored_bytes));
    let mut summary = format!("backup {}: {read} read, {stored} stored", short(&id));
    let mut expiry_error = String::new();
    match catalog
        .refresh()
        .and_then(|()| retention::after(&catalog, &Backup { id: id.clone(), ..backup }, &approval))
    {
        Ok(0) => {}
        Ok(expired) => summary += &format!(", {expired} expired"),
        Err(error) => {
            summary += &format!("; old backups were not removed: {error}");
            expiry_error = error.to_string();
        }
    }
    Ok(JobResult { id, summary, missed_changes, expiry_error, ..JobResult::default() })
}

fn instructions(backup: &Backup) -> String {
    let mut text =
        format!("A backup of {} by PVC. restic alone restores its disks, as raw images:\n\n", backup.subject);
    for (index, disk) in backup.disks.iter().enumerate() {
        text += &format!("    restic dump SNAPSHOT /{} | tar xO > {}.raw\n", disk_folder(index), disk.volume);
    }
    text
}
