//! Volumes and their snapshots.

use pvc_proto::v1::{VmSnapshot, Volume, VolumePhase, VolumeSnapshot, VolumeUsage};

use super::words::{choice, name, time};
use crate::output::Tone;
use crate::output::page::Page;
use crate::output::table::{self, Cell, Columns, figures, optional, text};
use crate::spec::size::show_bytes;

const COLUMNS: &Columns<Volume> = &[
    (text("NAME"), |volume| name(volume.meta.as_ref()).into()),
    (text("POOL"), |volume| volume.spec.as_ref().map_or("", |spec| &spec.pool).into()),
    (optional("NODE"), |volume| volume.spec.as_ref().map_or("", |spec| &spec.node).into()),
    (text("STATE"), |volume| Cell::toned(state(volume), tone(volume))),
    (figures("SIZE"), |volume| size(volume).into()),
    (text("USED BY"), |volume| volume.used_by.as_str().into()),
    (figures("SNAPSHOTS"), |volume| {
        volume.status.as_ref().map_or(0, |status| status.snapshots.len()).to_string().into()
    }),
    (optional("CLONE OF"), |volume| origin(volume).into()),
    (optional("NOTE"), |volume| volume.status.as_ref().map_or("", |status| &status.reason).into()),
];
const IMAGES: &Columns<Volume> = &[
    (text("NAME"), |volume| name(volume.meta.as_ref()).into()),
    (text("STATE"), |volume| Cell::toned(state(volume), tone(volume))),
    (figures("SIZE"), |volume| size(volume).into()),
    (text("FORMAT"), |volume| format(volume).into()),
    (text("POOL"), |volume| volume.spec.as_ref().map_or("", |spec| &spec.pool).into()),
    (text("CREATED"), |volume| time(volume.meta.as_ref().and_then(|meta| meta.create_time.as_ref())).into()),
    (optional("NOTE"), |volume| volume.status.as_ref().map_or("", |status| &status.reason).into()),
];
const SNAPSHOTS: &Columns<VolumeSnapshot> = &[
    (text("NAME"), |snapshot| snapshot.name.as_str().into()),
    (text("STATE"), |snapshot| state_cell(snapshot.deleting, snapshot.ready)),
    (figures("SIZE"), |snapshot| show_bytes(snapshot.size_bytes).into()),
    (optional("CREATED"), |snapshot| time(snapshot.create_time.as_ref()).into()),
    (optional("AUTHOR"), |snapshot| snapshot.author.as_str().into()),
    (optional("DESCRIPTION"), |snapshot| snapshot.description.as_str().into()),
    (optional("NOTE"), |snapshot| if snapshot.memory { "with memory" } else { "" }.into()),
];
const VM_SNAPSHOTS: &Columns<VmSnapshot> = &[
    (text("NAME"), |snapshot| snapshot.name.as_str().into()),
    (text("STATE"), |snapshot| match snapshot.missing_volumes.is_empty() {
        true => state_cell(snapshot.deleting, snapshot.ready),
        false => Cell::toned("incomplete", Tone::Bad),
    }),
    (figures("SIZE"), |snapshot| show_bytes(snapshot.size_bytes).into()),
    (optional("CREATED"), |snapshot| time(snapshot.create_time.as_ref()).into()),
    (optional("AUTHOR"), |snapshot| snapshot.author.as_str().into()),
    (optional("DESCRIPTION"), |snapshot| snapshot.description.as_str().into()),
    (optional("NOTE"), |snapshot| match &snapshot.missing_volumes[..] {
        [] => if snapshot.memory { "with memory" } else { "" }.into(),
        missing => format!("lacks {}", missing.join(", ")).into(),
    }),
];

fn phase(volume: &Volume) -> VolumePhase {
    volume.status.as_ref().map_or(VolumePhase::Unspecified, |status| status.phase())
}

/// The state in one word.
pub fn state(volume: &Volume) -> String {
    let keeps_image =
        volume.status.as_ref().and_then(|status| status.adopted.as_ref()).is_some_and(|it| it.keeps_image);
    match phase(volume) {
        VolumePhase::Deleting if keeps_image => "releasing".to_owned(),
        phase => choice(phase.as_str_name(), "VOLUME_PHASE_"),
    }
}

fn tone(volume: &Volume) -> Tone {
    match phase(volume) {
        VolumePhase::Ready => Tone::Good,
        VolumePhase::Creating | VolumePhase::Deleting => Tone::Busy,
        VolumePhase::Failed | VolumePhase::Unspecified => Tone::Bad,
    }
}

/// The volume's current size, or the requested size before it exists.
pub fn size(volume: &Volume) -> String {
    let wanted = volume.spec.as_ref().map_or(0, |spec| spec.size_bytes);
    let has = volume.status.as_ref().map_or(0, |status| status.size_bytes);
    show_bytes(if has == 0 { wanted } else { has })
}

fn origin(volume: &Volume) -> String {
    let Some(spec) = &volume.spec else { return String::new() };
    if spec.clone_snapshot.is_empty() {
        spec.clone_of.clone()
    } else {
        format!("{}@{}", spec.clone_of, spec.clone_snapshot)
    }
}

/// The format of the file that the volume was filled with.
fn format(volume: &Volume) -> &str {
    let imported = volume.status.as_ref().and_then(|status| status.imported.as_ref());
    imported.map_or("", |imported| &imported.format)
}

pub fn images(images: &[&Volume], colour: bool) -> String {
    table::table(IMAGES, images.iter().copied(), colour)
}

pub fn table(volumes: &[&Volume], colour: bool) -> String {
    table::table(COLUMNS, volumes.iter().copied(), colour)
}

pub fn usage(usage: &VolumeUsage) -> String {
    let percent = usage.used_bytes * 100 / usage.size_bytes.max(1);
    format!("{} of {} ({percent} %)", show_bytes(usage.used_bytes), show_bytes(usage.size_bytes))
}

/// The details of a volume.
pub fn page(volume: &Volume, used: &str, colour: bool) -> String {
    let meta = volume.meta.clone().unwrap_or_default();
    let spec = volume.spec.clone().unwrap_or_default();
    let status = volume.status.clone().unwrap_or_default();
    let growing = status.size_bytes != 0 && spec.size_bytes > status.size_bytes;
    let snapshots: Vec<String> = status.snapshots.iter().map(snapshot_line).collect();
    Page::new(colour)
        .row("Name", &meta.name)
        .row("UID", &meta.uid)
        .row("Pool", &spec.pool)
        .row("Node", &spec.node)
        .row(
            "Adopted from",
            status.adopted.as_ref().map(|it| format!("{}/{}", spec.pool, it.image)).unwrap_or_default(),
        )
        .toned("State", state(volume), tone(volume))
        .row("Reason", &status.reason)
        .row("Size", size(volume))
        .row("Data", used)
        .row("Grows to", if growing { show_bytes(spec.size_bytes) } else { String::new() })
        .row(
            "Reads from",
            status
                .overlay
                .as_ref()
                .map(|it| format!("backup {} in {}", pvc_model::backup::short(&it.backup), it.repository))
                .unwrap_or_default(),
        )
        .row("Clone of", origin(volume))
        .row("Image", if spec.image { "yes: it never changes" } else { "" })
        .row("Protected", if spec.protected { "yes" } else { "" })
        .row("Admin-only", if spec.admin_only { "yes" } else { "" })
        .row("Fetched from", spec.import.map(|import| import.url).unwrap_or_default())
        .row("Format", format(volume))
        .row("SHA-256", status.imported.clone().map(|imported| imported.sha256).unwrap_or_default())
        .row("Used by", if volume.used_by.is_empty() { "no VM" } else { &volume.used_by })
        .row("Removed with it", if volume.goes_with_vm { "yes: it was made with that VM" } else { "" })
        .row("Worker", &status.worker)
        .row("Task", &status.task)
        .section("Snapshots", &snapshots)
        .row("Revision", meta.revision.to_string())
        .row("Created", time(meta.create_time.as_ref()))
        .finish()
}

fn state_cell(deleting: bool, ready: bool) -> Cell {
    let (state, tone) = snapshot_state(deleting, ready);
    Cell::toned(state, tone)
}

fn snapshot_state(deleting: bool, ready: bool) -> (&'static str, Tone) {
    match (deleting, ready) {
        (true, _) => ("deleting", Tone::Busy),
        (false, true) => ("ready", Tone::Good),
        (false, false) => ("creating", Tone::Busy),
    }
}

fn snapshot_line(snapshot: &VolumeSnapshot) -> String {
    format!(
        "{} ({}, {})",
        snapshot.name,
        show_bytes(snapshot.size_bytes),
        snapshot_state(snapshot.deleting, snapshot.ready).0
    )
}

pub fn vm_snapshots(snapshots: &[VmSnapshot], colour: bool) -> String {
    table::table(VM_SNAPSHOTS, snapshots, colour)
}

/// " (2026-12-24 10:00, before the upgrade)". Empty: neither is known.
pub fn taken(snapshot: &VmSnapshot) -> String {
    let parts = [time(snapshot.create_time.as_ref()), snapshot.description.clone()];
    let parts: Vec<String> = parts.into_iter().filter(|part| !part.is_empty()).collect();
    if parts.is_empty() { String::new() } else { format!(" ({})", parts.join(", ")) }
}

/// The snapshots of one volume.
pub fn snapshots(snapshots: &[VolumeSnapshot], colour: bool) -> String {
    table::table(SNAPSHOTS, snapshots, colour)
}
