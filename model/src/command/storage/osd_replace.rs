//! The task that replaces an OSD. Ceph has the facts, so the leader does the work and reports each step here.

use crate::change::{Changes, Collection};
use crate::command::draft::Draft;
use crate::context::Context;
use crate::feature;
use crate::name::Name;
use crate::rejection::Rejection;
use crate::task::{Subject, TaskKind, TaskState};
use crate::world::World;

/// What the leader has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OsdProgress {
    /// The task is at this stage, and waits for this.
    At(u32, String),
    Ended(TaskState, String),
}

/// The same request returns the task that is running.
pub(in crate::command) fn request(
    world: &World,
    id: u32,
    device: &str,
    overwrite: bool,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    let subject = format!("osd/{id}");
    feature::refuse_below(world, feature::SERVER_TASKS, &subject, "a replacement of an OSD")?;
    let mut draft = Draft::new(world, format!("replace {subject} by {device}"), context);
    for task in world.running_tasks() {
        let name = &task.meta.name;
        match &task.kind {
            TaskKind::OsdReplace { id: other, device: same, .. } if *other == id && same == device => {
                return Ok(draft.finish_replying(Collection::Tasks, name));
            }
            TaskKind::OsdReplace { id: other, .. } if *other == id => {
                return Err(Rejection::precondition(
                    "osd-busy",
                    subject,
                    format!("task {name} is replacing it"),
                )
                .help(format!("pvc task watch {name}, or pvc task cancel {name}")));
            }
            _ => {}
        }
    }
    let uid = world.cluster.as_ref().ok_or_else(|| Rejection::not_found("cluster"))?.meta.uid;
    let task = draft.start_task(
        TaskKind::OsdReplace { id, device: device.to_owned(), overwrite },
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
