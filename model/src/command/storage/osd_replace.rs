//! The task that replaces an OSD. Ceph has the facts, so the leader asks it, does what is decided here, and reports each stage.
//!
//! What must never happen here: another OSD is removed that has got the number of the old one. Such an OSD is marked in. Or a
//! disk is overwritten that has got the path of the new one in a reboot.

use std::ops::ControlFlow::{self, Break, Continue};

use crate::Uid;
use crate::change::{Changes, Collection};
use crate::command::draft::Draft;
use crate::context::Context;
use crate::feature;
use crate::name::Name;
use crate::rejection::Rejection;
use crate::task::{Subject, Task, TaskKind, TaskState};
use crate::world::World;

const ADD_STAGE: u32 = 0;
const MOVE_STAGE: u32 = 1;
const TASK_BITS: u128 = u128::MAX << 64;

/// What the leader has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OsdProgress {
    /// The task is at this stage, and waits for this.
    At(u32, String),
    Ended(TaskState, String),
}

/// What the leader does next. Each round begins with `Find`, so the next leader can repeat it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OsdAction {
    Find,
    MarkIn,
    Add { overwrite: bool },
    AwaitStart { new: u32 },
    MarkOut { new: u32 },
    Remove,
}

/// The result of an [`OsdAction`]. It is about the old OSD, unless it has the number of the new one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OsdFact {
    Found {
        host: String,
        is_in: bool,
    },
    Gone,
    MarkedIn,
    /// The disk has this OSD, perhaps since earlier.
    Added {
        new: u32,
        uuid: Option<Uid>,
    },
    Started {
        new: u32,
    },
    MarkedOut {
        new: u32,
    },
    /// Ceph can't do without it yet.
    Needed,
    /// Ceph or the host does not answer.
    Unavailable(String),
    Failed(String),
}

/// The next action, or what to report at the end of this round.
pub fn next_osd_step(world: &World, task: &Task, fact: OsdFact) -> ControlFlow<OsdProgress, OsdAction> {
    let ended = |state, message: String| Break(OsdProgress::Ended(state, message));
    let TaskKind::OsdReplace { id, device, overwrite, boot_id } = &task.kind else {
        return ended(TaskState::Failed, "it replaces no OSD".to_owned());
    };
    let is_adding = task.stage == ADD_STAGE;
    let cancelled = || {
        let message = format!("OSD {id} stays; pvc storage osd list shows the new one, if it was added");
        ended(TaskState::Cancelled, message)
    };
    match fact {
        OsdFact::Gone if is_adding => {
            ended(TaskState::Failed, format!("OSD {id} does not exist; pvc storage osd list"))
        }
        OsdFact::Gone => ended(TaskState::Succeeded, format!("OSD {id} is removed")),
        // If it is out at this stage, somebody else has marked it so.
        OsdFact::Found { .. } if task.cancel_requested && is_adding => cancelled(),
        OsdFact::Found { .. } if task.cancel_requested => Continue(OsdAction::MarkIn),
        OsdFact::MarkedIn => cancelled(),
        OsdFact::Found { host, .. } if is_adding => {
            Continue(OsdAction::Add { overwrite: *overwrite && boot_id.as_str() == boot_of(world, &host) })
        }
        OsdFact::Added { new, .. } if new == *id => {
            ended(TaskState::Failed, format!("OSD {id} can't be replaced by its own disk"))
        }
        // The old OSD keeps its data until the new one runs. Otherwise the data could move to others, and the task would succeed
        // with one disk less.
        OsdFact::Added { new, uuid: Some(uuid) } if is_successor(world, *id, uuid) => {
            Continue(OsdAction::AwaitStart { new })
        }
        OsdFact::Added { new, .. } => ended(
            TaskState::Failed,
            format!(
                "{device} is already OSD {new}; to go on with one disk less: pvc storage osd remove {id}"
            ),
        ),
        OsdFact::Started { new } => Continue(OsdAction::MarkOut { new }),
        OsdFact::MarkedOut { new } => Break(OsdProgress::At(MOVE_STAGE, format!("OSD {new} is added"))),
        OsdFact::Found { is_in: true, .. } => {
            ended(TaskState::Failed, format!("OSD {id} is marked in again, so it stays"))
        }
        OsdFact::Found { is_in: false, .. } => Continue(OsdAction::Remove),
        OsdFact::Needed => {
            let reason = "while any data lacks copies, or its own data moves";
            let message = format!("OSD {id} stays {reason}: pvc storage status shows which");
            Break(OsdProgress::At(MOVE_STAGE, message))
        }
        OsdFact::Unavailable(why) if task.cancel_requested && is_adding => ended(TaskState::Cancelled, why),
        OsdFact::Unavailable(why) => Break(OsdProgress::At(task.stage, why)),
        OsdFact::Failed(why) => ended(TaskState::Failed, why),
    }
}

fn boot_of<'w>(world: &'w World, host: &str) -> &'w str {
    let node = world.nodes.values().find(|node| node.meta.name.as_str() == host);
    node.map_or("", |node| node.status.facts.boot_id.as_str())
}

/// The consent to overwrite a disk holds only for the boot of its host in which it was given.
pub fn overwrite_expired(subject: &str, device: &str) -> Rejection {
    let detail = format!(
        "{device} is not overwritten: its host has booted since the request, so it may be another disk"
    );
    Rejection::precondition("same-boot", subject, detail)
        .help("check the path with `pvc storage osd devices NODE`, and give the command again")
}

/// A new OSD's uuid begins like the uid of its task, so Ceph's map shows who has made it. The rest is random, because Ceph refuses
/// a known uuid with new keys.
pub fn osd_uuid(task: &Task, random: u128) -> Uid {
    Uid::from_random((task.meta.uid.as_u128() & TASK_BITS) | (random & !TASK_BITS))
}

pub fn is_osd_of(task: &Task, uuid: Uid) -> bool {
    osd_uuid(task, uuid.as_u128()) == uuid
}

/// Whether a task has made the OSD with this uuid to replace `old`. It may be an earlier task that was cancelled or has failed.
fn is_successor(world: &World, old: u32, uuid: Uid) -> bool {
    let mut tasks =
        world.tasks.values().filter(|task| matches!(task.kind, TaskKind::OsdReplace { id, .. } if id == old));
    tasks.any(|task| task.state != TaskState::Succeeded && is_osd_of(task, uuid))
}

fn replacement_of(world: &World, old: u32) -> Option<&Task> {
    let mut tasks = world.running_tasks().map(AsRef::<Task>::as_ref);
    tasks.find(|task| matches!(task.kind, TaskKind::OsdReplace { id, .. } if id == old))
}

/// A task knows its old OSD only by the number. After a removal, Ceph would give that number to the next new OSD.
pub fn refuse_osd_in_replacement(world: &World, id: u32) -> Result<(), Rejection> {
    let Some(task) = replacement_of(world, id) else { return Ok(()) };
    let name = &task.meta.name;
    Err(Rejection::precondition("osd-busy", format!("osd/{id}"), format!("task {name} is replacing it"))
        .help(format!("pvc task watch {name}, or pvc task cancel {name}")))
}

/// The same request returns the task that is running.
pub(in crate::command) fn request(
    world: &World,
    id: u32,
    host: &str,
    device: &str,
    overwrite: bool,
    shown_boot_id: &str,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let subject = format!("osd/{id}");
    feature::refuse_below(world, feature::SERVER_TASKS, &subject, "a replacement of an OSD")?;
    let mut draft = Draft::new(world, format!("replace {subject} by {device}"), context);
    if let Some(task) = replacement_of(world, id)
        && matches!(&task.kind, TaskKind::OsdReplace { device: same, .. } if same == device)
    {
        return Ok(draft.finish_replying(Collection::Tasks, &task.meta.name));
    }
    refuse_osd_in_replacement(world, id)?;
    let uid = world.cluster.as_ref().ok_or_else(|| Rejection::not_found("cluster"))?.meta.uid;
    let boot_id = if overwrite { boot_of(world, host).to_owned() } else { String::new() };
    if overwrite && !shown_boot_id.is_empty() && shown_boot_id != boot_id {
        return Err(overwrite_expired(&subject, device));
    }
    let task = draft.start_task(
        TaskKind::OsdReplace { id, device: device.to_owned(), overwrite, boot_id },
        Subject::Cluster { uid },
    )?;
    Ok(draft.finish_replying(Collection::Tasks, &task))
}

pub(in crate::command) fn advance(
    world: &World,
    task: &Name,
    progress: &OsdProgress,
    context: &mut Context,
) -> Changes {
    let mut draft = Draft::new(world, "", context);
    match progress {
        OsdProgress::At(stage, message) if world.tasks.get(task).is_some_and(|task| task.stage <= *stage) => {
            draft.set_stage(task, *stage, message);
        }
        OsdProgress::At(..) => {}
        OsdProgress::Ended(state, message) => draft.end_task(task, *state, message),
    }
    draft.finish()
}
