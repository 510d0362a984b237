//! Tasks.

use pvc_proto::v1::{Task, TaskState};

use super::words::{between, choice, name, time};
use crate::output::Tone;
use crate::output::page::Page;
use crate::output::table::{self, Cell, Columns, optional, text};

const COLUMNS: &Columns<Task> = &[
    (text("NAME"), |task| name(task.meta.as_ref()).into()),
    (text("KIND"), |task| task.kind.as_str().into()),
    (text("SUBJECT"), |task| task.subject.as_str().into()),
    (text("STATE"), |task| Cell::toned(state(task), tone(task))),
    (text("STAGE"), |task| task.stage.as_str().into()),
    (text("STARTED"), |task| time(task.start_time.as_ref()).into()),
    (text("TOOK"), |task| between(task.start_time.as_ref(), task.end_time.as_ref()).into()),
    (text("BY"), |task| task.actor.as_str().into()),
    (optional("NOTE"), |task| task.message.as_str().into()),
];

/// The state in one word.
pub fn state(task: &Task) -> String {
    choice(task.state().as_str_name(), "TASK_STATE_")
}

fn tone(task: &Task) -> Tone {
    match task.state() {
        TaskState::Succeeded => Tone::Good,
        TaskState::Running => Tone::Busy,
        TaskState::Failed => Tone::Bad,
        TaskState::Cancelled | TaskState::Unspecified => Tone::Dim,
    }
}

pub fn table(tasks: &[&Task], colour: bool) -> String {
    table::table(COLUMNS, tasks.iter().copied(), colour)
}

/// The details of a task.
pub fn page(task: &Task, colour: bool) -> String {
    let meta = task.meta.clone().unwrap_or_default();
    let stages: Vec<String> = task
        .stages
        .iter()
        .map(|stage| if *stage == task.stage { format!("{stage}  ←") } else { stage.clone() })
        .collect();
    Page::new(colour)
        .row("Name", &meta.name)
        .row("Kind", &task.kind)
        .row("Subject", &task.subject)
        .row("Asked by", &task.actor)
        .toned("State", state(task), tone(task))
        .row("Message", &task.message)
        .section("Console", &task.output.lines().map(str::to_owned).collect::<Vec<_>>())
        .row("Progress", progress(task))
        .row("Cancel requested", if task.cancel_requested { "yes" } else { "" })
        .section("Stages", &stages)
        .row("Started", time(task.start_time.as_ref()))
        .row("Stage began", time(task.stage_time.as_ref()))
        .row("Ended", time(task.end_time.as_ref()))
        .row("Took", between(task.start_time.as_ref(), task.end_time.as_ref()))
        .finish()
}

/// "42 %, 83 of 128 MiB". Empty if the progress is unknown.
pub fn progress(task: &Task) -> String {
    match (task.percent, task.progress.as_str()) {
        (None, figures) => figures.to_owned(),
        (Some(percent), "") => format!("{percent} %"),
        (Some(percent), figures) => format!("{percent} %, {figures}"),
    }
}
