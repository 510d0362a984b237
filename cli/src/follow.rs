//! Follows a task: prints its stages and progress to stderr, and its outcome at the end.
//!
//! The task runs in the cluster. It continues when the user stops following it.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use pvc_proto::v1::{CancelTaskRequest, Task, TaskState};

use crate::args::{Output, Wait};
use crate::call::request_id;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::output::safe::shown;
use crate::show;
use crate::show::words::{between, name};

/// Follows the task that a command has started. With `--no-wait`, prints the task and returns.
pub async fn finish(cx: &mut Context<'_>, task: Task, wait: Wait) -> Result<(), Failure> {
    if wait.no_wait {
        return started(cx, &task);
    }
    let task = to_its_end(cx, name(task.meta.as_ref())).await?;
    outcome(cx, &task)
}

/// Waits for a step, which is no news for the user if it succeeds.
pub async fn succeeded(cx: &mut Context<'_>, task: Task) -> Result<(), Failure> {
    succeeded_with(cx, task).await.map(drop)
}

/// The same, and returns the task's message.
pub async fn succeeded_with(cx: &mut Context<'_>, task: Task) -> Result<String, Failure> {
    let task = to_its_end(cx, name(task.meta.as_ref())).await?;
    require_success(&task).map(|()| task.message)
}

/// Cancels a task whose client can't do its part, and waits until it has cleaned up. Returns the cause: the task's own
/// failure, otherwise `failure`.
pub async fn cancelled(cx: &mut Context<'_>, task_name: &str, failure: Failure) -> Failure {
    // It may have ended already. If the cluster is unreachable, the task ends by its timeout.
    let cancelled = cx.call(CancelTaskRequest { name: task_name.to_owned(), request_id: request_id() }).await;
    if failure.exit == Exit::Interrupted || cancelled.is_err_and(|refusal| refusal.exit == Exit::Unreachable)
    {
        return failure;
    }
    match to_its_end(cx, task_name).await {
        Ok(task) if task.state() == TaskState::Failed => outcome(cx, &task).err().unwrap_or(failure),
        _ => failure,
    }
}

/// Follows a task until it is at this stage. Any end before is a failure.
pub async fn until_stage(cx: &mut Context<'_>, task_name: &str, stage: &str) -> Result<(), Failure> {
    let task = until(cx, task_name, |task| task.stage == stage).await?;
    if task.state() == TaskState::Running { Ok(()) } else { outcome(cx, &task) }
}

fn started(cx: &mut Context<'_>, task: &Task) -> Result<(), Failure> {
    let task_name = name(task.meta.as_ref()).to_owned();
    let sentence = format!("task {task_name}: {}", task.title());
    cx.done(task, &task_name, sentence)?;
    if !cx.global.quiet && cx.global.output == Output::Table {
        cx.io.note(format!("follow it with: pvc task watch {task_name}"));
    }
    Ok(())
}

/// Prints the outcome of a finished task. Every outcome other than success is returned as a failure.
pub fn outcome(cx: &mut Context<'_>, task: &Task) -> Result<(), Failure> {
    require_success(task)?;
    let took = between(task.start_time.as_ref(), task.end_time.as_ref());
    let took = if took.is_empty() { String::new() } else { format!(" in {took}") };
    let message = if task.message.is_empty() { String::new() } else { format!(": {}", task.message) };
    let sentence = format!("{}: succeeded{took}{message}", task.title());
    cx.done(task, name(task.meta.as_ref()), sentence)
}

pub fn require_success(task: &Task) -> Result<(), Failure> {
    let task_name = name(task.meta.as_ref());
    match task.state() {
        TaskState::Succeeded => Ok(()),
        TaskState::Cancelled => {
            let detail = if task.message.is_empty() { "cancelled" } else { &task.message };
            Err(Failure::new(Exit::Interrupted, &task.subject, detail).rule("task-cancelled"))
        }
        TaskState::Failed | TaskState::Running | TaskState::Unspecified => {
            let detail = if task.message.is_empty() { "the task failed" } else { &task.message };
            let detail = match task.output.as_str() {
                "" => detail.to_owned(),
                output => format!("{detail}\nThe last lines of the console:\n{output}"),
            };
            Err(Failure::new(Exit::TaskFailed, &task.subject, detail)
                .rule("task-failed")
                .help(format!("pvc task info {task_name}")))
        }
    }
}

/// Follows a task until it ends or the user interrupts.
pub async fn to_its_end(cx: &mut Context<'_>, task_name: &str) -> Result<Task, Failure> {
    until(cx, task_name, |_| false).await
}

/// Follows a task until it is in this state, or has ended.
pub async fn until(
    cx: &mut Context<'_>,
    task_name: &str,
    is_reached: impl Fn(&Task) -> bool,
) -> Result<Task, Failure> {
    let (sender, mut reached) = tokio::sync::mpsc::channel(1);
    let client = cx.session()?.client().clone();
    let mut meter = Meter::new(cx);
    let seen = |task: &Task| {
        if is_reached(task) {
            // One is enough.
            drop(sender.try_send(task.clone()));
        } else if task.state() == TaskState::Running {
            meter.show(cx, task);
        }
    };
    let ended = tokio::select! {
        ended = client.follow_task(task_name, seen) => Some(ended),
        task = reached.recv() => task.map(Ok),
        _ = tokio::signal::ctrl_c() => None,
    };
    meter.end();
    match ended {
        Some(ended) => ended.map_err(|error| {
            let failure = Failure::from(error);
            if failure.exit == Exit::Unreachable {
                failure.help(format!("pvc task watch {task_name}"))
            } else {
                failure
            }
        }),
        None => {
            let failure = Failure::new(
                Exit::Interrupted,
                format!("task/{task_name}"),
                "no longer watching; the task continues in the cluster",
            );
            Err(failure.help(format!("pvc task watch {task_name}\npvc task cancel {task_name}")))
        }
    }
}

/// Shows progress: a bar on a terminal, otherwise one line for each stage.
enum Meter {
    Silent,
    Bar(ProgressBar),
    Lines { last: String },
}

impl Meter {
    fn new(cx: &Context<'_>) -> Meter {
        if cx.global.quiet {
            return Meter::Silent;
        }
        if !cx.io.err_terminal {
            return Meter::Lines { last: String::new() };
        }
        let bar = ProgressBar::with_draw_target(Some(100), ProgressDrawTarget::stderr());
        bar.set_style(style(false));
        bar.enable_steady_tick(Duration::from_millis(120));
        Meter::Bar(bar)
    }

    fn show(&mut self, cx: &mut Context<'_>, task: &Task) {
        let stage = stage(task);
        match self {
            Meter::Silent => {}
            Meter::Bar(bar) => {
                bar.set_style(style(task.percent.is_some()));
                bar.set_position(task.percent.unwrap_or(0).min(100).into());
                let extra = [task.progress.as_str(), task.message.as_str()];
                let extra: Vec<&str> = extra.into_iter().filter(|text| !text.is_empty()).collect();
                let message = format!("{} {stage} {}", task.subject, extra.join("; "));
                bar.set_message(shown(&message).into_owned());
            }
            Meter::Lines { last } => {
                let line = match task.message.as_str() {
                    "" => format!("{}: {stage}", task.title()),
                    message => format!("{}: {stage}: {message}", task.title()),
                };
                if *last != line {
                    cx.io.note(&line);
                    *last = line;
                }
            }
        }
    }

    fn end(&self) {
        if let Meter::Bar(bar) = self {
            bar.finish_and_clear();
        }
    }
}

fn style(with_bar: bool) -> ProgressStyle {
    let template = if with_bar {
        "{spinner} {msg} [{bar:24}] {percent} % {elapsed}"
    } else {
        "{spinner} {msg} {elapsed}"
    };
    ProgressStyle::with_template(template)
        .unwrap_or_else(|_| ProgressStyle::default_spinner())
        .progress_chars("=> ")
}

/// "stage 2 of 3, transfer".
fn stage(task: &Task) -> String {
    let count = task.stages.len();
    match task.stages.iter().position(|stage| *stage == task.stage) {
        Some(place) if count > 1 => format!("stage {} of {count}, {}", place + 1, task.stage),
        _ if task.stage.is_empty() => show::task::state(task),
        _ => task.stage.clone(),
    }
}
