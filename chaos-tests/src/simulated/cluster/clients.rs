//! The simulated users of the cluster. They send commands, repeat unanswered ones with the same request ID, give up
//! after a while, and record the answers. They have their own place in the network.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pvc_coordinator::core::Committed;
use pvc_coordinator::services::{Backups, Shared};
use pvc_model::{Command, Name, ObjectKey, Rejection, Uid};
use pvc_proto::v1;
use raft_store::Key;
use tonic::{Response, Status};

use super::asking::{AskError, Asking};
use super::context::SimContext;
use super::services;
use crate::dice::Dice;
use crate::invariants::Invariant;
use crate::simulated::net::{Endpoint, Place};

/// A user gives up after a random time in this range.
const WITHIN_MIN_MS: u64 = 3_000;
const WITHIN_MAX_MS: u64 = 15_000;
/// How long to wait for a coordinator that does not answer before asking the next one.
const PATIENCE: Duration = Duration::from_secs(2);

/// A refusal that names this file of a backup blames the backup itself.
const DESCRIPTOR: &str = "vm.yaml";

/// The answer to a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallState {
    Waiting,
    Done {
        revision: u64,
        reply: Option<ObjectKey>,
        vm: Option<Uid>,
    },
    /// `sure` means that no other call of this command can have been accepted, or be accepted later.
    Rejected {
        rejection: Rejection,
        sure: bool,
    },
    NotDone(String),
    Unknown(String),
}

/// A command that was sent, with its answer.
#[derive(Clone, Debug)]
pub struct Deed {
    pub command: Command,
    /// A unique name, by which the effects of this command can be found.
    pub actor: String,
    pub request_id: String,
    pub told: CallState,
}

#[derive(Default)]
struct Book {
    deeds: Vec<Deed>,
    /// The newest revision that any user has been shown.
    seen: u64,
    reads: u64,
}

/// Clones share the same users.
#[derive(Clone)]
pub struct Clients {
    sim: SimContext,
    asking: Asking,
    dice: Dice,
    book: Arc<Mutex<Book>>,
}

/// The name of the actor for the command with this number.
pub fn actor(number: usize) -> String {
    format!("admin/deed-{number}")
}

/// A note that the command with this number leaves in the objects that it edits.
pub fn mark(number: usize) -> String {
    format!("deed-{number}")
}

impl Clients {
    pub fn new(sim: &SimContext) -> Clients {
        let dice = Dice::new(sim.seed, "people");
        let asking = Asking::new(sim.net.clone(), Place::PEOPLE, sim.coordinators.clone(), dice.clone());
        Clients { sim: sim.clone(), asking, dice, book: Arc::default() }
    }

    /// The number of the next command.
    pub fn next(&self) -> usize {
        self.book.lock().deeds.len()
    }

    pub fn deeds(&self) -> Vec<Deed> {
        self.book.lock().deeds.clone()
    }

    pub fn reads(&self) -> u64 {
        self.book.lock().reads
    }

    /// Number of commands that are still waiting for an answer.
    pub fn waiting(&self) -> usize {
        self.book.lock().deeds.iter().filter(|deed| deed.told == CallState::Waiting).count()
    }

    /// Sends a command without waiting for the answer.
    pub fn send(&self, command: Command) {
        let (clients, number) = (self.clone(), self.resolve(&command));
        tokio::spawn(async move { clients.carry_out(number, command).await });
    }

    /// Sends a command, and repeats it until there is an answer or the user gives up.
    pub async fn ask(&self, command: Command) -> CallState {
        self.carry_out(self.resolve(&command), command).await
    }

    /// Calls a method that plans a restore, once. What it does shows in the tasks.
    pub fn restore<F>(&self, at: Place, method: impl FnOnce(Backups) -> F + Send + 'static)
    where
        F: Future<Output = Result<Response<v1::Task>, Status>> + Send + 'static,
    {
        let sim = self.sim.clone();
        tokio::spawn(async move {
            let Err(refusal) = services::call(&sim, at, |shared| method(Backups::new(shared))).await else {
                return;
            };
            sim.trace.say(format!("the restore is refused: {}", refusal.message()));
            if refusal.message().contains(DESCRIPTOR) {
                let detail = format!("a good backup can't be restored: {}", refusal.message());
                sim.invariants.violated(Invariant::CopiesAreFaithful, detail);
            }
        });
    }

    /// Calls a method that starts a task, once. What it does shows in the tasks.
    pub fn call<F>(&self, at: Place, method: impl FnOnce(Shared) -> F + Send + 'static)
    where
        F: Future<Output = Result<Response<v1::Task>, Status>> + Send + 'static,
    {
        let sim = self.sim.clone();
        tokio::spawn(async move {
            if let Err(refusal) = services::call(&sim, at, method).await {
                sim.trace.say(format!("the call is refused: {}", refusal.message()));
            }
        });
    }

    /// Records an acknowledgement for a command that was never sent, to test the checks.
    pub fn pretend(&self, command: &Command, vm: Uid) {
        let number = self.resolve(command);
        self.book.lock().deeds[number].told = CallState::Done { revision: 1, reply: None, vm: Some(vm) };
    }

    /// Records a command before it is sent.
    fn resolve(&self, command: &Command) -> usize {
        let mut book = self.book.lock();
        let number = book.deeds.len();
        let request_id = format!("request-{number}");
        let deed =
            Deed { command: command.clone(), actor: actor(number), request_id, told: CallState::Waiting };
        book.deeds.push(deed);
        number
    }

    async fn carry_out(&self, number: usize, command: Command) -> CallState {
        self.sim.trace.say(format!("deed {number}: {command:?}"));
        let asked_for = command.clone();
        let within = self.dice.millis(WITHIN_MIN_MS, WITHIN_MAX_MS);
        let asked = self.asking.leader(within, PATIENCE, move |there| {
            let (command, actor, id) = (asked_for.clone(), actor(number), format!("request-{number}"));
            async move {
                let done = there.coordinator.submit(command.clone(), &actor, Some(id)).await?;
                let vm = vm_of(&command).and_then(|name| vm_at(&there, name, &done));
                Ok((done, vm))
            }
        });
        let told = match asked.await {
            Ok((done, vm)) => CallState::Done { revision: done.revision, reply: done.reply, vm },
            Err(AskError::Rejected { rejection, sure }) => CallState::Rejected { rejection, sure },
            Err(AskError::NotDone(why)) => CallState::NotDone(why),
            Err(AskError::Unknown(why)) => CallState::Unknown(why),
        };
        self.sim.trace.say(format!("deed {number}: {}", in_short(&told)));
        let mut book = self.book.lock();
        if let CallState::Done { revision, .. } = &told {
            book.seen = book.seen.max(*revision);
        }
        book.deeds[number].told = told.clone();
        told
    }

    /// Reads from any coordinator. The result must include everything that any user was shown before.
    pub fn read(&self) {
        let clients = self.clone();
        tokio::spawn(async move {
            let before = clients.book.lock().seen;
            let at = clients.asking.anyone();
            let net = clients.sim.net.clone();
            let read = net.call(Place::PEOPLE, at, PATIENCE, |there| async move {
                there.coordinator.linearizable_world().await
            });
            let Ok(Ok(world)) = read.await else { return };
            if world.revision < before {
                let detail = format!("{at} read revision {} after {before} was told", world.revision);
                clients.sim.invariants.violated(Invariant::NothingLost, detail);
            }
            let mut book = clients.book.lock();
            book.seen = book.seen.max(world.revision);
            book.reads += 1;
        });
    }
}

/// The VM of a command, by its name after the command.
pub fn vm_of(command: &Command) -> Option<&Name> {
    match command {
        Command::CreateVm { name, .. } => Some(name),
        Command::RenameVm { new_name, .. } => Some(new_name),
        other => other.vm(),
    }
}

/// The VM that had this name when the command was carried out. `None` if another VM may have the name by now.
fn vm_at(there: &Endpoint, name: &Name, done: &Committed) -> Option<Uid> {
    let key = Key::new("vms", name.as_str()).ok()?;
    let defined = there.store.view().get(&key)?.create_revision;
    let vm = done.world.vms.get(name)?;
    (defined <= done.revision).then(|| vm.uid())
}

fn in_short(told: &CallState) -> String {
    match told {
        CallState::Waiting => "waiting".to_owned(),
        CallState::Done { revision, reply, .. } => {
            let reply = reply.as_ref().map(ToString::to_string).unwrap_or_default();
            format!("done at {revision} {reply}")
        }
        CallState::Rejected { rejection, .. } => format!("refused: {rejection}"),
        CallState::NotDone(why) => format!("not done: {why}"),
        CallState::Unknown(why) => format!("unknown: {why}"),
    }
}
