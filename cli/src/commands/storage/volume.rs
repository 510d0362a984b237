//! `pvc storage volume`.

use std::time::Duration;

use pvc_client::content::Checksum;
use pvc_proto::v1::{
    AdoptVolumeRequest, CreateVolumeRequest, CreateVolumeSnapshotRequest, DeleteVolumeRequest,
    DeleteVolumeSnapshotRequest, DownloadVolumeRequest, GetVolumeRequest, GetVolumeUsageRequest, Import,
    ListVolumesRequest, MoveVolumeRequest, ReleaseVolumeRequest, RenameVolumeRequest,
    RenameVolumeSnapshotRequest, ResizeVolumeRequest, RollBackVolumeRequest, Task, UpdateVolumeRequest,
    Volume, VolumeSpec, WatchVolumesRequest,
};

use crate::args::Wait;
use crate::args::node::OnOff;
use crate::args::storage::{SnapshotCommand, VolumeCommand, VolumeList};
use crate::call::request_id;
use crate::commands::question;
use crate::context::Context;
use crate::failure::Failure;
use crate::listing::{self, Listing};
use crate::show;
use crate::upload::VolumeFile;
use crate::{download, follow};

const USAGE_WITHIN: Duration = Duration::from_millis(1500);

pub async fn run(cx: &mut Context<'_>, command: VolumeCommand) -> Result<(), Failure> {
    match command {
        VolumeCommand::Add { name, size, pool, node, wait } => {
            let spec = VolumeSpec {
                pool,
                size_bytes: size,
                node: node.unwrap_or_default(),
                ..VolumeSpec::default()
            };
            create(cx, name, spec, wait).await
        }
        VolumeCommand::Import { name, file, raw, pool, node, wait } => {
            let file = VolumeFile::open(&file, &mut cx.io.input)?;
            let import = Some(Import { raw: file.is_raw.unwrap_or(raw), ..Import::default() });
            let spec = VolumeSpec { pool, node: node.unwrap_or_default(), import, ..VolumeSpec::default() };
            super::image::add_file(cx, &name, &file.source, spec, wait).await
        }
        VolumeCommand::Export { name, file, snapshot } => {
            let volume = get(cx, &name).await?;
            let request = DownloadVolumeRequest {
                name: name.clone(),
                snapshot: snapshot.unwrap_or_default(),
                offset: 0,
            };
            download::save(cx, download::Origin::Volume(request), &file, Checksum::default()).await?;
            cx.done(&volume, &name, format!("volume/{name} saved in {}", file.display()))
        }
        VolumeCommand::List(list) => listing::run(cx, &list, list.watch).await,
        VolumeCommand::Info { name } => {
            let volume = get(cx, &name).await?;
            let used = usage(cx, &name).await.unwrap_or_default();
            cx.reply(&volume, |colour| show::volume::page(&volume, &used, colour), || vec![name])
        }
        VolumeCommand::Adopt { image, name, wait } => {
            let (pool, image) =
                image.split_once('/').ok_or_else(|| Failure::usage(&image, "it must be POOL/IMAGE"))?;
            let (pool, image, name) = (pool.to_owned(), image.to_owned(), name.unwrap_or_default());
            let task = cx.call(AdoptVolumeRequest { pool, image, name, request_id: request_id() }).await?;
            follow::finish(cx, task, wait).await
        }
        VolumeCommand::Release { name, wait } => {
            let task = cx.call(ReleaseVolumeRequest { name, request_id: request_id() }).await?;
            follow::finish(cx, task, wait).await
        }
        VolumeCommand::Modify { name, protected } => {
            let is_protected = protected == OnOff::On;
            let request = UpdateVolumeRequest {
                name: name.clone(),
                protected: Some(is_protected),
                expected_revision: 0,
                request_id: request_id(),
            };
            let volume = cx.call(request).await?;
            cx.done(
                &volume,
                &name,
                format!("volume/{name} is {}protected", if is_protected { "" } else { "not " }),
            )
        }
        VolumeCommand::Rename { name, new_name } => {
            let request = RenameVolumeRequest {
                name: name.clone(),
                new_name: new_name.clone(),
                expected_revision: 0,
                request_id: request_id(),
            };
            let volume = cx.call(request).await?;
            cx.done(&volume, &new_name, format!("volume/{name} is now volume/{new_name}"))
        }
        VolumeCommand::Move { name, pool, wait } => {
            let request = MoveVolumeRequest { name, pool, expected_revision: 0, request_id: request_id() };
            let task = cx.call(request).await?;
            follow::finish(cx, task, wait).await
        }
        VolumeCommand::Resize { name, size, wait } => {
            let request = ResizeVolumeRequest {
                name,
                size_bytes: size,
                expected_revision: 0,
                request_id: request_id(),
            };
            let task = cx.call(request).await?;
            follow::finish(cx, task, wait).await
        }
        VolumeCommand::Clone { source, name, snapshot, pool, size, wait } => {
            let origin = get(cx, &source).await?.spec.unwrap_or_default();
            let spec = VolumeSpec {
                pool: pool.unwrap_or(origin.pool),
                size_bytes: size.unwrap_or(origin.size_bytes),
                clone_of: source,
                clone_snapshot: snapshot.unwrap_or_default(),
                ..VolumeSpec::default()
            };
            create(cx, name, spec, wait).await
        }
        VolumeCommand::Remove { name, wait } => {
            let subject = format!("volume/{name}");
            let loss = format!("{subject} is deleted, with its data and its snapshots");
            let expected_revision = question::confirm(cx, &subject, &loss).await?;
            let request = DeleteVolumeRequest { name, expected_revision, request_id: request_id() };
            let task = cx.call(request).await?;
            follow::finish(cx, task, wait).await
        }
        VolumeCommand::Snapshot(command) => snapshot(cx, command).await,
    }
}

async fn snapshot(cx: &mut Context<'_>, command: SnapshotCommand) -> Result<(), Failure> {
    let (task, wait): (Task, Wait) = match command {
        SnapshotCommand::Add { volume, snapshot, description, wait } => {
            let description = description.unwrap_or_default();
            let request =
                CreateVolumeSnapshotRequest { volume, snapshot, description, request_id: request_id() };
            (cx.call(request).await?, wait)
        }
        SnapshotCommand::Remove { volume, snapshot, wait } => {
            let subject = format!("volume/{volume}@{snapshot}");
            let loss = format!("snapshot {snapshot} of volume/{volume} is deleted");
            question::confirm(cx, &subject, &loss).await?;
            let request = DeleteVolumeSnapshotRequest { volume, snapshot, request_id: request_id() };
            (cx.call(request).await?, wait)
        }
        SnapshotCommand::RollBack { volume, snapshot, wait } => {
            let subject = format!("volume/{volume}");
            question::confirm(cx, &subject, &format!("the current content of {subject} is lost")).await?;
            let request = RollBackVolumeRequest { volume, snapshot, request_id: request_id() };
            (cx.call(request).await?, wait)
        }
        SnapshotCommand::Rename { volume, snapshot, new_name } => {
            let sentence = format!("snapshot {snapshot} of volume/{volume} is now {new_name}");
            let request = RenameVolumeSnapshotRequest {
                volume: volume.clone(),
                snapshot,
                new_name,
                request_id: request_id(),
            };
            let renamed = cx.call(request).await?;
            return cx.done(&renamed, &volume, sentence);
        }
        SnapshotCommand::List { volume } => {
            // Reply with the volume itself, because its status contains the snapshots.
            let reply = get(cx, &volume).await?;
            let snapshots = reply.status.as_ref().map_or(&[][..], |status| &status.snapshots);
            let names = || snapshots.iter().map(|snapshot| snapshot.name.clone()).collect();
            return cx.reply(&reply, |colour| show::volume::snapshots(snapshots, colour), names);
        }
    };
    follow::finish(cx, task, wait).await
}

/// Asks for confirmation before a VM is removed. Lists the volumes that are deleted with it and those that stay.
/// Returns the revision of the VM that had these disks; 0 with `-y`.
pub async fn confirm_removal(cx: &mut Context<'_>, vm: &str, attached_too: bool) -> Result<u64, Failure> {
    let subject = format!("vm/{vm}");
    if cx.global.yes {
        return Ok(0);
    }
    let shown = crate::commands::vm::get(cx, vm).await?;
    let (mut going, mut staying) = (Vec::new(), Vec::new());
    for disk in shown.spec.unwrap_or_default().disks {
        let volume = get(cx, &disk.volume).await?;
        let place = if attached_too || volume.goes_with_vm { &mut going } else { &mut staying };
        place.push(format!("{} ({})", disk.volume, show::volume::size(&volume)));
    }
    let rules = crate::commands::affinity::leaving(cx, vm).await?;
    cx.confirm(&subject, &(removal(&subject, &going, &staying) + &rules))?;
    Ok(shown.meta.map_or(0, |meta| meta.revision))
}

/// "vm/web1 is removed, and with all their data its volumes web1-root (10G)".
fn removal(subject: &str, going: &[String], staying: &[String]) -> String {
    let mut text = match going {
        [] => format!("{subject} is removed"),
        [one] => format!("{subject} is removed, and with all its data the volume {one}"),
        many => format!("{subject} is removed, and with all their data the volumes {}", many.join(", ")),
    };
    if !staying.is_empty() {
        let staying = staying.join(", ");
        text.push_str(&format!(
            ". Kept, because they were probably not created with it: {staying} (--attached-volumes deletes all)"
        ));
    } else if going.is_empty() {
        text.push_str("; it has no volumes");
    }
    text
}

/// For people: how full a volume is. None: its pool does not answer at once.
pub(in crate::commands) async fn usage(cx: &mut Context<'_>, name: &str) -> Option<String> {
    if !cx.is_for_people() {
        return None;
    }
    let asked = cx.call(GetVolumeUsageRequest { name: name.to_owned() });
    Some(show::volume::usage(&tokio::time::timeout(USAGE_WITHIN, asked).await.ok()?.ok()?))
}

pub(in crate::commands) async fn get(cx: &mut Context<'_>, name: &str) -> Result<Volume, Failure> {
    cx.call(GetVolumeRequest { name: name.to_owned(), consistency: 0 }).await
}

async fn create(cx: &mut Context<'_>, name: String, spec: VolumeSpec, wait: Wait) -> Result<(), Failure> {
    let request = CreateVolumeRequest { name, spec: Some(spec), request_id: request_id() };
    let task = cx.call(request).await?;
    follow::finish(cx, task, wait).await
}

impl Listing for VolumeList {
    type Request = ListVolumesRequest;
    type Watch = WatchVolumesRequest;

    fn request(&self) -> ListVolumesRequest {
        ListVolumesRequest {
            name_filter: self.limit.clone().unwrap_or_default(),
            pool: self.pool.clone().unwrap_or_default(),
            ..Default::default()
        }
    }

    fn watch(&self, start_revision: u64) -> Option<WatchVolumesRequest> {
        let name_filter = self.limit.clone().unwrap_or_default();
        Some(WatchVolumesRequest { name_filter, start_revision })
    }

    fn table(volumes: &[&Volume], colour: bool) -> String {
        show::volume::table(volumes, colour)
    }
}

#[cfg(test)]
mod tests {
    use super::removal;

    #[test]
    fn the_question_names_each_volume() {
        let volumes = |names: &[&str]| names.iter().map(|name| name.to_string()).collect::<Vec<_>>();
        assert_eq!(removal("vm/a", &[], &[]), "vm/a is removed; it has no volumes");
        let text = removal("vm/a", &volumes(&["root (10G)", "log (1G)"]), &volumes(&["data (2T)"]));
        assert_eq!(
            text,
            "vm/a is removed, and with all their data the volumes root (10G), log (1G). Kept, because they were \
             probably not created with it: data (2T) (--attached-volumes deletes all)"
        );
    }
}
