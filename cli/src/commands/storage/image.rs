//! `pvc image`. An image is a volume that never changes.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use pvc_import::checksums;
use pvc_model::boot::{BootDevice, BootKind};
use pvc_model::feature::FILE_CHECKSUMS;
use pvc_model::task::TaskKind;
use pvc_proto::v1::{
    CancelTaskRequest, CreateVolumeRequest, DeleteVolumeRequest, FileChecksum, GetClusterStatusRequest,
    GetTaskRequest, GetVolumeRequest, Import, ListVolumesRequest, Task, Volume, VolumePhase, VolumeSpec,
    WatchVolumesRequest,
};

use super::image_build;
use crate::args::Wait;
use crate::args::image::{From, ImageCommand, ImageList};
use crate::call::request_id;
use crate::commands::{question, vm};
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::follow;
use crate::listing::{self, Listing};
use crate::show;
use crate::upload;

pub async fn run(cx: &mut Context<'_>, command: ImageCommand) -> Result<(), Failure> {
    match command {
        ImageCommand::Add { name, source, sha256, sha512, checksum_file, pool, wait } => {
            let listed = checksum_file.map(|file| listed_checksum(&file, &source)).transpose()?;
            let given =
                [given_checksum("--sha256", sha256, 64)?, given_checksum("--sha512", sha512, 128)?, listed];
            let given =
                given.into_iter().flatten().map(|digits| FileChecksum { digits, ..FileChecksum::default() });
            let import = checksums::import_with(given.collect(), 0);
            refuse_unknown_checksums(cx, &import).await?;
            if is_url(&source) {
                let spec = spec_of(pool, Import { url: source, ..import });
                let request =
                    CreateVolumeRequest { name: name.clone(), spec: Some(spec), request_id: request_id() };
                let task = cx.call(request).await?;
                let (uid, made) = (task.subject_uid.clone(), follow::finish(cx, task, wait).await);
                return without_remains(cx, &name, &uid, made).await;
            }
            add_file(cx, &name, &upload::Source::open(Path::new(&source))?, spec_of(pool, import), wait).await
        }
        ImageCommand::List(list) => listing::run(cx, &list, list.watch).await,
        ImageCommand::Info { name } => {
            let volume = get(cx, &name).await?;
            cx.reply(&volume, |colour| show::volume::page(&volume, "", colour), || vec![name])
        }
        ImageCommand::Make { name, from, wait } => {
            let source = source(cx, from).await?;
            let origin = get(cx, &source).await?.spec.unwrap_or_default();
            let spec = VolumeSpec { pool: origin.pool, clone_of: source, image: true, ..Default::default() };
            create(cx, name, spec, wait).await
        }
        ImageCommand::Build(build) => image_build::run(cx, build).await,
        ImageCommand::Remove { name, wait } => remove(cx, name, wait).await,
    }
}

pub(crate) fn is_url(source: &str) -> bool {
    ["http://", "https://"].iter().any(|scheme| source.to_lowercase().starts_with(scheme))
}

/// An empty one may come from a variable that is not set.
fn given_checksum(option: &str, digits: Option<String>, count: usize) -> Result<Option<String>, Failure> {
    let digits = digits.map(|digits| digits.trim().to_ascii_lowercase());
    if digits.as_ref().is_some_and(|digits| digits.len() != count || checksums::algorithm(digits).is_none()) {
        return Err(
            Failure::usage(option, format!("it must be {count} hexadecimal digits")).rule("bad-checksum")
        );
    }
    Ok(digits)
}

fn listed_checksum(file: &Path, source: &str) -> Result<String, Failure> {
    let refuse = |detail| Failure::usage(file.display().to_string(), detail).rule("bad-checksum");
    let path =
        if source.contains("://") { source.split(['?', '#']).next().unwrap_or_default() } else { source };
    let name = path.rsplit('/').next().unwrap_or_default();
    let sums = checksums::read(&crate::input::file(file)?).map_err(|error| refuse(error.to_string()))?;
    let candidates = checksums::candidates(&sums, path);
    // A local copy's path may match several entries equally well, so its checksum decides. The upload reports a read error.
    let is_ambiguous = candidates.windows(2).any(|pair| pair[0] != pair[1]) && Path::new(source).is_file();
    let by_content = if is_ambiguous {
        File::open(source).and_then(|opened| checksums::matching(&candidates, opened)).unwrap_or_default()
    } else {
        None
    };
    by_content
        .or(candidates.last().copied())
        .map(str::to_owned)
        .ok_or_else(|| refuse(format!("it has no checksum of {name} with SHA-1, SHA-256 or SHA-512")))
}

/// A cluster of an older release would ignore them without a word.
async fn refuse_unknown_checksums(cx: &mut Context<'_>, import: &Import) -> Result<(), Failure> {
    if import.checksums.is_empty() || cx.call(GetClusterStatusRequest {}).await?.level >= FILE_CHECKSUMS {
        return Ok(());
    }
    let failure = Failure::new(Exit::Refused, "cluster", "it verifies only SHA-256").rule("feature-level");
    Err(failure.help("upgrade all nodes, or use --sha256"))
}

pub(in crate::commands) fn spec_of(pool: String, import: Import) -> VolumeSpec {
    VolumeSpec { pool, image: true, import: Some(import), ..VolumeSpec::default() }
}

/// Makes a volume of a file. If an earlier upload of this volume has broken off, it goes on.
pub(crate) async fn add_file(
    cx: &mut Context<'_>,
    name: &str,
    file: &upload::Source,
    spec: VolumeSpec,
    wait: Wait,
) -> Result<(), Failure> {
    let task = begin_upload(cx, name, spec).await?;
    fill(cx, name, task, file, Some(wait)).await
}

/// Creates the volume, or finds the one of an interrupted command. Returns its task.
pub(in crate::commands) async fn begin_upload(
    cx: &mut Context<'_>,
    name: &str,
    spec: VolumeSpec,
) -> Result<Task, Failure> {
    let request =
        CreateVolumeRequest { name: name.to_owned(), spec: Some(spec.clone()), request_id: request_id() };
    let taken = match cx.call(request).await {
        Err(taken) if taken.exit == Exit::Conflict => taken,
        created => return created,
    };
    let begun = get(cx, name).await?;
    if !awaits_file(&begun, spec.admin_only) {
        return Err(taken);
    }
    let id = begun.status.unwrap_or_default().task;
    let task = cx.call(GetTaskRequest { name: id.clone(), consistency: 0 }).await?;
    // The volumes of a restore or of a VM's import wait for a file too.
    if task.kind != TaskKind::VolumeCreate.as_str() {
        return Err(taken);
    }
    if let Some(option) = other_option(&begun.spec.unwrap_or_default(), &spec) {
        let detail = format!("an upload to it was begun with another {option}");
        let help = format!("the first command continues it; pvc task cancel {id} ends it");
        return Err(Failure::new(Exit::Conflict, format!("volume/{name}"), detail)
            .rule("name-taken")
            .help(help));
    }
    Ok(task)
}

/// The options of the first command count, so those of a later one must not contradict them.
fn other_option(first: &VolumeSpec, later: &VolumeSpec) -> Option<&'static str> {
    let differs = |first: &str, later: &str| !later.is_empty() && !later.eq_ignore_ascii_case(first);
    let [first_file, later_file] = [first, later].map(|spec| spec.import.clone().unwrap_or_default());
    let options = [
        (first.image != later.image, "command"),
        (differs(&first.pool, &later.pool), "--pool"),
        (differs(&first.node, &later.node), "--node"),
        (first_file.raw != later_file.raw, "--raw"),
        (differs(&first_file.sha256, &later_file.sha256), "--sha256"),
        (!later_file.checksums.is_empty() && first_file.checksums != later_file.checksums, "checksum"),
    ];
    options.into_iter().find_map(|(is_other, option)| is_other.then_some(option))
}

/// Sends the file for the task of [`begin_upload`].
/// Without `wait`, it is a step of another command: it waits, and prints no result.
pub(in crate::commands) async fn fill(
    cx: &mut Context<'_>,
    name: &str,
    task: Task,
    file: &upload::Source,
    wait: Option<Wait>,
) -> Result<(), Failure> {
    let cancel = format!("pvc task cancel {} ends it", task.meta.clone().unwrap_or_default().name);
    let uid = task.subject_uid.clone();
    let upload = match upload::send(cx, name, uid.clone(), file).await {
        Ok(upload) => upload,
        Err(failure) if failure.rule == "same-file" => {
            return Err(failure.help(format!("the first file continues the upload; {cancel}")));
        }
        Err(failure) if failure.exit == Exit::Refused => {
            // The file is of no use, so nothing of it stays. But another command may have completed the volume.
            let status = get(cx, name).await.ok().and_then(|volume| volume.status);
            if status.is_some_and(|status| status.phase() != VolumePhase::Ready) {
                discard(cx, name, &uid).await;
            }
            return Err(if failure.rule == "upload-expected" { failure.help("") } else { failure });
        }
        Err(failure) if failure.exit == Exit::NotFound => return Err(failure),
        Err(failure) => return Err(failure.help(format!("the same command continues the upload; {cancel}"))),
    };
    let filled = tokio::select! {
        filled = async {
            match wait {
                Some(wait) => follow::finish(cx, task, wait).await,
                None => follow::succeeded(cx, task).await,
            }
        } => filled,
        failure = upload.stand_by() => Err(failure),
    };
    without_remains(cx, name, &uid, filled).await
}

/// Refuses a name that a volume or an image has.
pub(in crate::commands) async fn require_free(
    cx: &mut Context<'_>,
    name: &str,
    help: &str,
) -> Result<(), Failure> {
    match get(cx, name).await {
        Ok(_) => {
            let taken =
                Failure::new(Exit::Conflict, format!("volume/{name}"), "a volume of that name exists");
            Err(taken.rule("name-taken").help(help))
        }
        Err(missing) if missing.exit == Exit::NotFound => Ok(()),
        Err(failure) => Err(failure),
    }
}

/// Deletes an image that could not be made, so that the user can try again with another file.
async fn without_remains(
    cx: &mut Context<'_>,
    name: &str,
    uid: &str,
    made: Result<(), Failure>,
) -> Result<(), Failure> {
    if made.as_ref().is_err_and(|failure| failure.exit == Exit::TaskFailed) {
        discard(cx, name, uid).await;
    }
    made
}

/// Deletes a volume that is not complete, or was made in vain. If this fails, the user can still remove it.
pub(in crate::commands) async fn discard(cx: &mut Context<'_>, name: &str, uid: &str) {
    let Ok(volume) = get(cx, name).await else { return };
    if volume.meta.is_none_or(|meta| meta.uid != uid) {
        return;
    }
    let status = volume.status.unwrap_or_default();
    let begun = if status.phase() == VolumePhase::Creating && !status.task.is_empty() {
        cx.call(CancelTaskRequest { name: status.task, request_id: request_id() }).await
    } else {
        let (name, expected_revision) = (name.to_owned(), 0);
        cx.call(DeleteVolumeRequest { name, expected_revision, request_id: request_id() }).await
    };
    if begun.is_ok() {
        until_gone(cx, name).await;
    }
}

/// Waits a moment until the image is deleted, so that its name is free again.
async fn until_gone(cx: &mut Context<'_>, name: &str) {
    for _ in 0..50 {
        if get(cx, name).await.is_err() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// A file for an admin-only volume must not go into a volume that an operator has made with its name.
pub(in crate::commands) fn awaits_file(volume: &Volume, admin_only: bool) -> bool {
    let uploaded = |spec: &VolumeSpec| spec.import.as_ref().is_some_and(|import| import.url.is_empty());
    let creating = volume.status.as_ref().is_some_and(|status| status.phase() == VolumePhase::Creating);
    creating && volume.spec.as_ref().is_some_and(|spec| uploaded(spec) && spec.admin_only == admin_only)
}

/// The volume that is copied.
async fn source(cx: &mut Context<'_>, from: From) -> Result<String, Failure> {
    let Some(name) = from.from_vm else { return Ok(from.from_volume.unwrap_or_default()) };
    let spec = vm::get(cx, &name).await?.spec.unwrap_or_default();
    let disks = Vec::from_iter(spec.disks.iter().filter(|disk| !disk.cdrom));
    let order = spec.boot_order.iter().filter_map(|device| device.parse::<BootDevice>().ok());
    let booted =
        order.filter(|device| device.kind == BootKind::Disk).find_map(|device| disks.get(device.index));
    let disk = booted.or(disks.first()).ok_or_else(|| {
        Failure::new(Exit::Refused, format!("vm/{name}"), "it has no disk").rule("vm-has-disk")
    })?;
    if disks.len() > 1 && cx.is_for_people() {
        cx.io.note(format!("only the boot disk of vm/{name} is copied: volume {}", disk.volume));
    }
    Ok(disk.volume.clone())
}

async fn remove(cx: &mut Context<'_>, name: String, wait: Wait) -> Result<(), Failure> {
    let volume = get(cx, &name).await?;
    if !volume.spec.as_ref().is_some_and(|spec| spec.image) {
        let failure =
            Failure::new(Exit::Refused, format!("volume/{name}"), "it is not an image").rule("must-be-image");
        return Err(failure.help(format!("pvc storage volume remove {name}")));
    }
    let status = volume.status.unwrap_or_default();
    // The task of a VM's CD is the import or the restore of the whole VM.
    if status.phase() == VolumePhase::Creating && !status.task.is_empty() && volume.used_by.is_empty() {
        let task = cx.call(CancelTaskRequest { name: status.task, request_id: request_id() }).await?;
        until_gone(cx, &name).await;
        return cx.done(&task, &name, format!("image {name} removed before it was complete"));
    }
    let loss = format!("image {name} is deleted; the disks made from it stay");
    let expected_revision = question::confirm(cx, &format!("image/{name}"), &loss).await?;
    let request = DeleteVolumeRequest { name, expected_revision, request_id: request_id() };
    let task = cx.call(request).await?;
    follow::finish(cx, task, wait).await
}

async fn create(cx: &mut Context<'_>, name: String, spec: VolumeSpec, wait: Wait) -> Result<(), Failure> {
    let request = CreateVolumeRequest { name, spec: Some(spec), request_id: request_id() };
    let task = cx.call(request).await?;
    follow::finish(cx, task, wait).await
}

pub(in crate::commands) async fn get(cx: &mut Context<'_>, name: &str) -> Result<Volume, Failure> {
    cx.call(GetVolumeRequest { name: name.to_owned(), consistency: 0 }).await
}

impl Listing for ImageList {
    type Request = ListVolumesRequest;
    type Watch = WatchVolumesRequest;

    fn request(&self) -> ListVolumesRequest {
        let name_filter = self.limit.clone().unwrap_or_default();
        ListVolumesRequest { name_filter, images: true, ..Default::default() }
    }

    fn watch(&self, start_revision: u64) -> Option<WatchVolumesRequest> {
        let name_filter = self.limit.clone().unwrap_or_default();
        Some(WatchVolumesRequest { name_filter, start_revision })
    }

    fn table(images: &[&Volume], colour: bool) -> String {
        show::volume::images(images, colour)
    }
}

#[cfg(test)]
mod tests {
    use pvc_proto::v1::VolumeStatus;

    use super::*;

    #[test]
    fn an_admin_only_upload_does_not_continue_in_an_ordinary_volume() {
        let status = Some(VolumeStatus { phase: VolumePhase::Creating.into(), ..VolumeStatus::default() });
        let begun =
            Volume { spec: Some(spec_of(String::new(), Import::default())), status, ..Volume::default() };
        assert!(awaits_file(&begun, false));
        assert!(!awaits_file(&begun, true));
    }

    #[test]
    fn only_the_same_options_continue_an_upload() {
        let plain = VolumeSpec { import: Some(Import::default()), ..VolumeSpec::default() };
        let first = VolumeSpec { pool: "own".into(), node: "hv1".into(), ..plain.clone() };
        for (later, option) in [
            (plain.clone(), None),
            (first.clone(), None),
            (VolumeSpec { image: true, ..plain.clone() }, Some("command")),
            (VolumeSpec { pool: "shared".into(), ..plain.clone() }, Some("--pool")),
            (VolumeSpec { node: "hv2".into(), ..first.clone() }, Some("--node")),
        ] {
            assert_eq!(other_option(&first, &later), option);
        }
    }
}
