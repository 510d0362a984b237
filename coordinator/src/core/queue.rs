//! The commands that wait for the commit pipeline. Each priority has its own limit, so that users can't crowd out a fence.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use pvc_model::Command;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::commit_pipeline::Request;
use super::controllers::ACTOR;
use super::error::SubmitError;

/// How many commands of one priority may wait. Further ones are refused as `Busy`.
pub const QUEUE_COMMANDS_MAX: usize = 1024;
/// Users' commands are also refused when this many wait, and the first of them has waited this long.
const BACKLOG: (usize, Duration) = (64, Duration::from_secs(1));

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Priority {
    /// The cluster reacts to a silent node.
    Fence,
    /// A user stops or forces something.
    Intervention,
    /// Reports of nodes, and the other controllers.
    Cluster,
    User,
}

impl Priority {
    fn of(command: &Command, actor: &str) -> Self {
        match command {
            Command::SetReachability { .. }
            | Command::BeginFence { .. }
            | Command::CallOffFence { .. }
            | Command::AcceptProof { .. }
            | Command::SetBrake { .. }
            | Command::Recover
            | Command::ElectPrimary { .. } => Priority::Fence,
            Command::FenceNode { .. }
            | Command::ReleaseBrake
            | Command::Disarm { .. }
            | Command::CancelTask { .. }
            | Command::CancelUpgrade => Priority::Intervention,
            _ if actor == ACTOR || actor.starts_with("node/") => Priority::Cluster,
            _ => Priority::User,
        }
    }
}

#[derive(Default)]
struct Waiting {
    /// By priority, each command with the time of its arrival.
    lines: [VecDeque<(Instant, Request)>; 4],
    closed: bool,
}

#[derive(Default)]
pub(super) struct Queue {
    waiting: Mutex<Waiting>,
    arrived: Notify,
}

impl Queue {
    pub fn push(&self, request: Request) -> Result<(), SubmitError> {
        let priority = Priority::of(&request.command, &request.actor);
        let mut waiting = self.waiting.lock();
        if waiting.closed {
            return Err(SubmitError::Stopped);
        }
        let line = &mut waiting.lines[priority as usize];
        let is_behind = line.len() >= BACKLOG.0 && line[0].0.elapsed() > BACKLOG.1;
        if line.len() >= QUEUE_COMMANDS_MAX || priority == Priority::User && is_behind {
            return Err(SubmitError::Busy);
        }
        line.push_back((Instant::now(), request));
        drop(waiting);
        self.arrived.notify_one();
        Ok(())
    }

    /// The most urgent command.
    pub fn pop(&self) -> Option<Request> {
        self.waiting.lock().lines.iter_mut().find_map(VecDeque::pop_front).map(|(_, request)| request)
    }

    /// Makes a command the next of its priority again.
    pub fn put_back(&self, request: Request) {
        let priority = Priority::of(&request.command, &request.actor);
        self.waiting.lock().lines[priority as usize].push_front((Instant::now(), request));
    }

    /// Resolves when a command waits.
    pub async fn filled(&self) {
        while self.waiting.lock().lines.iter().all(VecDeque::is_empty) {
            self.arrived.notified().await;
        }
    }

    pub fn refuse_all(&self, error: &SubmitError) {
        while let Some(request) = self.pop() {
            let _ = request.answer.send(Err(error.clone()));
        }
    }

    pub fn close(&self) {
        self.waiting.lock().closed = true;
        self.refuse_all(&SubmitError::Stopped);
    }
}
