//! Tasks. In messages, the kind of a task and its arguments are two fields: "vm.migrate" and a map.

use std::collections::BTreeMap;

use pvc_model::bmc::{PowerChange, PowerOrder};
use pvc_model::task::{Subject, TaskFile, TaskKind, TaskState};
use pvc_model::vm::MigrationMethod;
use pvc_model::written::task_title;
use pvc_model::{Name, Rejection, Task};

use super::meta::{meta, subject};
use super::refuse::{FieldPath, WireEnum, wire_enum, wire_time};
use super::vm_spec::each;
use super::volume::optional_uid;
use crate::v1;

const BELOW_ADMIN: &str = "below_admin";

wire_enum!(v1::TaskState, TaskState, { Running, Succeeded, Failed, Cancelled });

/// Reads a filter. Unset means no filter.
pub fn task_state(at: &FieldPath<'_>, number: i32) -> Result<Option<TaskState>, Rejection> {
    if number == 0 { Ok(None) } else { TaskState::from_wire(number, at).map(Some) }
}

impl v1::Task {
    /// "the flush of node hv2".
    pub fn title(&self) -> String {
        task_title(&self.kind, &self.subject)
    }
}

impl From<&Task> for v1::Task {
    fn from(task: &Task) -> Self {
        v1::Task {
            meta: Some((&task.meta).into()),
            kind: task.kind.as_str().to_string(),
            subject: task.subject.to_string(),
            subject_uid: task.subject.uid().to_string(),
            arguments: arguments(task),
            actor: task.actor.clone(),
            state: v1::TaskState::from(task.state).into(),
            stage: task.stage_name().to_string(),
            stages: task.kind.stages().iter().map(ToString::to_string).collect(),
            stage_index: task.stage,
            stage_time: Some(wire_time(task.stage_since)),
            message: task.message.clone(),
            start_time: Some(wire_time(task.started)),
            end_time: task.ended.map(wire_time),
            cancel_requested: task.cancel_requested,
            percent: None,
            progress: String::new(),
            files: task.kind.files().iter().map(Into::into).collect(),
            output: if let TaskKind::ImageBuild { output, .. } = &task.kind {
                output.clone()
            } else {
                String::new()
            },
        }
    }
}

impl From<&TaskFile> for v1::TaskFile {
    fn from(file: &TaskFile) -> Self {
        let volume = file.volume.as_ref().map(|(name, uid)| (name.to_string(), uid.to_string()));
        let (volume, volume_uid) = volume.unwrap_or_default();
        let TaskFile { name, size_bytes, crc32, arrived, .. } = file.clone();
        v1::TaskFile { name, volume, volume_uid, size_bytes, crc32, arrived }
    }
}

fn file(at: &FieldPath<'_>, wire: &v1::TaskFile) -> Result<TaskFile, Rejection> {
    let v1::TaskFile { name, volume, volume_uid, size_bytes, crc32, arrived } = wire.clone();
    let volume =
        at.field("volume").optional_name(&volume)?.zip(optional_uid(&at.field("volume_uid"), &volume_uid)?);
    Ok(TaskFile { name, volume, size_bytes, crc32, arrived })
}

fn arguments(task: &Task) -> BTreeMap<String, String> {
    let mut pairs: Vec<(&str, String)> = match &task.kind {
        TaskKind::VmMigrate { to, method }
        | TaskKind::VmUnmigrate { to, method }
        | TaskKind::VmMove { to, method }
        | TaskKind::VmRebalance { to, method } => {
            vec![("to", to.to_string()), ("method", method_name(*method).to_string())]
        }
        TaskKind::VolumeSnapshotCreate { snapshot }
        | TaskKind::VolumeSnapshotDelete { snapshot }
        | TaskKind::VolumeRollBack { snapshot }
        | TaskKind::VmSnapshotCreate { snapshot }
        | TaskKind::VmSnapshotDelete { snapshot }
        | TaskKind::VmRollBackAndStart { snapshot }
        | TaskKind::VmRollBack { snapshot } => {
            vec![("snapshot", snapshot.to_string())]
        }
        TaskKind::VmClone { source, start } => {
            vec![("source", source.to_string()), ("start", start.to_string())]
        }
        TaskKind::VmExport { off_at, .. } => {
            off_at.iter().map(|generation| ("off_at", generation.to_string())).collect()
        }
        TaskKind::VmImport { ahead: true, .. } => vec![("ahead", true.to_string())],
        TaskKind::ImageBuild { image, keep, output: _ } => {
            vec![("image", image.to_string()), ("keep", keep.to_string())]
        }
        TaskKind::OsdReplace { id, device, overwrite, boot_id } => {
            let mut pairs = vec![
                ("osd", id.to_string()),
                ("device", device.clone()),
                ("overwrite", overwrite.to_string()),
            ];
            pairs.extend((!boot_id.is_empty()).then(|| ("boot_id", boot_id.clone())));
            pairs
        }
        TaskKind::NodePower(PowerChange { order: _, force, boot_id, failed_rule }) => {
            let all = [
                ("force", force.to_string()),
                ("boot_id", boot_id.clone()),
                ("failed_rule", failed_rule.clone()),
            ];
            all.into_iter().filter(|(_, value)| !value.is_empty()).collect()
        }
        TaskKind::Backup(job) => super::backup_task::arguments(job),
        TaskKind::VmAttach { volume } => vec![("volume", volume.to_string())],
        TaskKind::VolumeMove { pool } => vec![("pool", pool.to_string())],
        TaskKind::NodeFlush { vms, stop_unmovable } => {
            vec![("vms", vms.to_string()), ("stop_unmovable", stop_unmovable.to_string())]
        }
        TaskKind::ClusterShutdown { grace_seconds } => vec![("grace_seconds", grace_seconds.to_string())],
        TaskKind::NodeReady { vms } | TaskKind::NodeShutdown { vms } => vec![("vms", vms.to_string())],
        TaskKind::VmStart
        | TaskKind::VmShutdown
        | TaskKind::VmStop
        | TaskKind::VmRestart
        | TaskKind::VmDisable
        | TaskKind::VmDelete
        | TaskKind::VmImport { ahead: false, .. }
        | TaskKind::VolumeCreate
        | TaskKind::VolumeResize
        | TaskKind::VolumeDelete
        | TaskKind::VmAdopt
        | TaskKind::VolumeAdopt
        | TaskKind::VolumeRelease
        | TaskKind::ClusterBalance
        | TaskKind::ClusterNetwork
        | TaskKind::ClusterTest
        | TaskKind::ClusterUpgrade => Vec::new(),
    };
    pairs.extend(task.below_admin.then(|| (BELOW_ADMIN, true.to_string())));
    pairs.into_iter().map(|(key, value)| (key.to_string(), value)).collect()
}

fn method_name(method: MigrationMethod) -> &'static str {
    match method {
        MigrationMethod::Live => "live",
        MigrationMethod::Shutdown => "shutdown",
    }
}

fn kind(at: &FieldPath<'_>, wire: &v1::Task) -> Result<TaskKind, Rejection> {
    let arguments = at.field("arguments");
    let name = |key| -> Result<Name, Rejection> {
        arguments.field(key).name(wire.arguments.get(key).map_or("", String::as_str))
    };
    let method = || match wire.arguments.get("method").map(String::as_str) {
        Some("live") => Ok(MigrationMethod::Live),
        Some("shutdown") => Ok(MigrationMethod::Shutdown),
        other => {
            let detail = format!("must be \"live\" or \"shutdown\", not {other:?}");
            Err(arguments.field("method").refuse("unknown-value", detail))
        }
    };
    let vms = || number(&arguments, wire, "vms");
    let files = || each(&wire.files, |index, wire| file(&at.item("files", index), wire));
    let flag = |key: &str| wire.arguments.get(key).is_some_and(|yes| yes == "true");
    let text = |key: &str| wire.arguments.get(key).cloned().unwrap_or_default();
    let power = |order| {
        TaskKind::NodePower(PowerChange {
            order,
            force: flag("force"),
            boot_id: text("boot_id"),
            failed_rule: text("failed_rule"),
        })
    };
    Ok(match wire.kind.as_str() {
        "vm.start" => TaskKind::VmStart,
        "vm.shutdown" => TaskKind::VmShutdown,
        "vm.stop" => TaskKind::VmStop,
        "vm.restart" => TaskKind::VmRestart,
        "vm.disable" => TaskKind::VmDisable,
        "vm.migrate" => TaskKind::VmMigrate { to: name("to")?, method: method()? },
        "vm.unmigrate" => TaskKind::VmUnmigrate { to: name("to")?, method: method()? },
        "vm.move" => TaskKind::VmMove { to: name("to")?, method: method()? },
        "vm.rebalance" => TaskKind::VmRebalance { to: name("to")?, method: method()? },
        "node.flush" => TaskKind::NodeFlush { vms: vms()?, stop_unmovable: flag("stop_unmovable") },
        "node.shutdown" => TaskKind::NodeShutdown { vms: vms()? },
        "node.ready" => TaskKind::NodeReady { vms: vms()? },
        "node.power-on" => power(PowerOrder::On),
        "node.power-off" => power(PowerOrder::Off),
        "node.power-cycle" => power(PowerOrder::Cycle),
        "cluster.shutdown" => {
            TaskKind::ClusterShutdown { grace_seconds: number(&arguments, wire, "grace_seconds")? }
        }
        "cluster.balance" => TaskKind::ClusterBalance,
        "cluster.upgrade" => TaskKind::ClusterUpgrade,
        "cluster.network" => TaskKind::ClusterNetwork,
        "cluster.test" => TaskKind::ClusterTest,
        "vm.remove" => TaskKind::VmDelete,
        "vm.attach-disk" => TaskKind::VmAttach { volume: name("volume")? },
        "vm.clone" => TaskKind::VmClone { source: name("source")?, start: flag("start") },
        "vm.export" => {
            let off_at = wire.arguments.contains_key("off_at").then(|| number(&arguments, wire, "off_at"));
            TaskKind::VmExport { files: files()?, off_at: off_at.transpose()? }
        }
        "vm.import" => TaskKind::VmImport { files: files()?, ahead: flag("ahead") },
        "image.build" => {
            TaskKind::ImageBuild { image: name("image")?, keep: flag("keep"), output: wire.output.clone() }
        }
        "osd.replace" => TaskKind::OsdReplace {
            id: number(&arguments, wire, "osd")?,
            device: text("device"),
            overwrite: flag("overwrite"),
            boot_id: text("boot_id"),
        },
        "vm.roll-back-and-start" => TaskKind::VmRollBackAndStart { snapshot: name("snapshot")? },
        "volume.create" => TaskKind::VolumeCreate,
        "volume.resize" => TaskKind::VolumeResize,
        "volume.move" => TaskKind::VolumeMove { pool: name("pool")? },
        "volume.delete" => TaskKind::VolumeDelete,
        "vm.adopt" => TaskKind::VmAdopt,
        "volume.adopt" => TaskKind::VolumeAdopt,
        "volume.release" => TaskKind::VolumeRelease,
        "volume.snapshot" => TaskKind::VolumeSnapshotCreate { snapshot: name("snapshot")? },
        "volume.snapshot-delete" => TaskKind::VolumeSnapshotDelete { snapshot: name("snapshot")? },
        "volume.roll-back" => TaskKind::VolumeRollBack { snapshot: name("snapshot")? },
        "vm.snapshot" => TaskKind::VmSnapshotCreate { snapshot: name("snapshot")? },
        "vm.snapshot-delete" => TaskKind::VmSnapshotDelete { snapshot: name("snapshot")? },
        "vm.roll-back" => TaskKind::VmRollBack { snapshot: name("snapshot")? },
        other => match super::backup_task::work(&arguments, wire)? {
            Some(work) => work.kind(&name("repository")?, files()?),
            None => return Err(at.field("kind").refuse("unknown-value", format!("no task is a {other:?}"))),
        },
    })
}

pub(super) fn number<T: std::str::FromStr>(
    arguments: &FieldPath<'_>,
    wire: &v1::Task,
    key: &str,
) -> Result<T, Rejection> {
    let text = wire.arguments.get(key).map_or("", String::as_str);
    text.parse()
        .map_err(|_| arguments.field(key).refuse("unknown-value", format!("must be a number, not {text:?}")))
}

fn task_subject(at: &FieldPath<'_>, wire: &v1::Task) -> Result<Subject, Rejection> {
    let uid = at.field("subject_uid").uid(&wire.subject_uid)?;
    let at = at.field("subject");
    match wire.subject.split_once('/') {
        Some(("vm", name)) => Ok(Subject::Vm { uid, name: at.name(name)? }),
        Some(("volume", name)) => Ok(Subject::Volume { uid, name: at.name(name)? }),
        Some(("node", name)) => Ok(Subject::Node { uid, name: at.name(name)? }),
        Some(("repository", name)) => Ok(Subject::Repository { uid, name: at.name(name)? }),
        None if wire.subject == "cluster" => Ok(Subject::Cluster { uid }),
        Some(_) | None => {
            let detail = format!(
                "must be vm/NAME, volume/NAME, node/NAME, repository/NAME or cluster, not {:?}",
                wire.subject
            );
            Err(at.refuse("unknown-value", detail))
        }
    }
}

impl TryFrom<&v1::Task> for Task {
    type Error = Rejection;

    fn try_from(wire: &v1::Task) -> Result<Self, Rejection> {
        let subject = subject("task", wire.meta.as_ref());
        let at = FieldPath::new(&subject);
        let end = wire.end_time.as_ref().map(|time| at.field("end_time").time(Some(time)));
        Ok(Task {
            meta: meta(&at, wire.meta.as_ref())?,
            kind: kind(&at, wire)?,
            subject: task_subject(&at, wire)?,
            actor: wire.actor.clone(),
            below_admin: wire.arguments.get(BELOW_ADMIN).is_some_and(|yes| yes == "true"),
            state: TaskState::from_wire(wire.state, &at.field("state"))?,
            stage: wire.stage_index,
            stage_since: at.field("stage_time").time(wire.stage_time.as_ref())?,
            message: wire.message.clone(),
            started: at.field("start_time").time(wire.start_time.as_ref())?,
            ended: end.transpose()?,
            cancel_requested: wire.cancel_requested,
        })
    }
}

/// A task as the API shows it. `progress` is known only to the leader.
pub fn task_view(task: &Task, progress: Option<(u32, String)>) -> v1::Task {
    let mut view = v1::Task::from(task);
    if let Some((percent, figures)) = progress {
        view.percent = Some(percent.min(100));
        view.progress = figures;
    }
    view
}
