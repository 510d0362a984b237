//! The agents' connection to the leader, and to the coordinators that send them assignments. A frozen daemon sends and
//! receives nothing. Messages that were on their way to it arrive when it resumes.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use pvc_coordinator::core::{self, LeaderContext, Load, Progress, SentState, SubmitError};
use pvc_model::command::PrimaryReport;
use pvc_model::guard::Guard;
use pvc_model::{Command, Name, Revision, Uid, World};
use pvc_node::agent::link::{
    AssignmentStream, Assignments, CoordinatorLink, GuestCount, Heartbeat, HeartbeatAck, LeasesReport,
    LinkError, Report,
};
use raft_store::Pause;
use tokio::sync::watch;
use tokio::time::Instant;

use super::context::LongrunContext;
use super::leader_term::LeaderTerm;
use super::sabotage::Sabotage;
use crate::simulated::cluster::link::{acknowledgement, translate};
use crate::simulated::leases::LeaseBook;
use crate::simulated::net::Place;

/// How long a report waits for a leader that does not answer.
const PATIENCE: Duration = Duration::from_secs(2);
const OPEN_WITHIN: Duration = Duration::from_secs(5);
/// A stream without any incoming data is closed after this time: pings are sent every 10 s and must be answered within
/// 5 s.
const STREAM_PATIENCE: Duration = Duration::from_secs(15);
/// Like a real coordinator, report a revision without changes for this node with this delay.
const BOOKMARK_DELAY: Duration = Duration::from_millis(500);

pub struct AgeLink {
    pub context: LongrunContext,
    pub here: Place,
    pub pause: Pause,
    pub lease: LeaseBook,
    /// The last leader that this agent knows.
    pub known: Mutex<Option<LeaderTerm>>,
}

fn away(why: &str) -> LinkError {
    LinkError::Unavailable(why.to_owned())
}

impl AgeLink {
    /// Waits while the daemon is frozen.
    async fn awake(&self) {
        if self.pause.is_stopped() {
            self.pause.hold(std::future::ready(())).await;
        }
    }

    /// The leader, if the connection to it has no faults. Then an answer arrives immediately.
    fn at_hand(&self) -> Option<LeaderTerm> {
        let leader_term = self.known.lock().clone().filter(|leader_term| !leader_term.is_over())?;
        let (here, there) = (self.here, leader_term.place());
        let open = !self.pause.is_stopped() && self.context.net.is_fair(here, there);
        (open && self.context.is_awake(there)).then_some(leader_term)
    }

    /// Sends a request to the known leader, or else to the newest one.
    async fn ask<T, F>(&self, within: Duration, serve: impl FnOnce(LeaderTerm) -> F) -> Result<T, LinkError>
    where
        F: Future<Output = Result<T, SubmitError>>,
    {
        self.awake().await;
        let until = Instant::now() + within;
        let known = self.known.lock().clone().filter(|leader_term| !leader_term.is_over());
        let Some(leader_term) = known.or_else(|| self.context.leader()) else {
            return Err(away("nobody leads"));
        };
        let (here, there) = (self.here, leader_term.place());
        *self.known.lock() = Some(leader_term.clone());
        let asked = async {
            if !self.context.carry(here, there).await {
                return None;
            }
            // A request to a frozen process waits until the process resumes.
            let pause = self.context.pause(there);
            let answer = pause.hold(serve(leader_term.clone())).await;
            self.context.carry(there, here).await.then_some(answer)
        };
        let answer = tokio::time::timeout_at(until, async {
            match asked.await {
                Some(answer) => answer,
                None => std::future::pending().await,
            }
        });
        let answer = answer.await;
        self.awake().await;
        match answer {
            Ok(Ok(done)) => Ok(done),
            Ok(Err(error)) => Err(self.refused(error, &leader_term)),
            Err(_) => Err(self.refused(SubmitError::Busy, &leader_term)),
        }
    }

    /// Forgets a leader that does not do what it is asked, and uses another one next time. A rejection is a valid
    /// answer.
    fn refused(&self, error: SubmitError, leader_term: &LeaderTerm) -> LinkError {
        if let SubmitError::Rejected(rejection) = error {
            return rejection.into();
        }
        self.known.lock().take_if(|known| known.term() == leader_term.term());
        away("the leader does not answer, or leads no more")
    }
}

#[async_trait]
impl CoordinatorLink for AgeLink {
    async fn heartbeat(&self, heartbeat: Heartbeat, deadline: Duration) -> Result<HeartbeatAck, LinkError> {
        let sent = Instant::now();
        let Heartbeat {
            node,
            session,
            sequence,
            load,
            memory_used_mib,
            vms_running,
            progress,
            store,
            heard,
            lacks_assignments,
        } = heartbeat;
        let told = |p: pvc_node::agent::link::WorkProgress| Progress {
            task: p.task,
            percent: u32::from(p.percent),
            text: p.text,
        };
        let beat = core::Heartbeat {
            session,
            sequence,
            load: Load { load, memory_used_mib, vms_running },
            progress: progress.into_iter().map(told).collect(),
            store,
            heard,
            lacks_assignments,
        };
        let denied_too = self.context.sabotage == Some(Sabotage::LeaseWhileFenced);
        let hear =
            |leader_term: &LeaderTerm| match leader_term.handle_heartbeat(leader_term.term(), &node, beat) {
                Err(SubmitError::Rejected(_)) if denied_too => {
                    let (term, revision) = (leader_term.term(), leader_term.world().revision);
                    Ok(core::HeartbeatAck {
                        sequence,
                        term,
                        revision,
                        incarnation: 0,
                        confirmed_ago: Duration::ZERO,
                        loads: Vec::new(),
                        no_node_is_late: true,
                    })
                }
                answer => answer,
            };
        let ack = match self.at_hand() {
            Some(leader_term) => hear(&leader_term).map_err(|error| self.refused(error, &leader_term))?,
            None => self.ask(deadline, async |leader_term: LeaderTerm| hear(&leader_term)).await?,
        };
        self.lease.acknowledged(sent, ack.confirmed_ago);
        Ok(acknowledgement(ack))
    }

    async fn assignments(
        &self,
        node: &Name,
        guests: Vec<Uid>,
    ) -> Result<Box<dyn AssignmentStream>, LinkError> {
        self.awake().await;
        // A node that has not joined yet is unknown to the coordinators.
        let known = self.context.store.world().nodes.contains_key(node);
        let at =
            self.context.dice.pick(&self.context.voters).copied().ok_or_else(|| away("no coordinator"))?;
        let stream = Stream {
            worlds: self.context.store.worlds(),
            changes: self.context.changes(),
            context: self.context.clone(),
            node: node.clone(),
            here: self.here,
            at,
            pause: self.pause.clone(),
            told: None,
            said: (0, None),
            guests,
            broken_since: None,
        };
        if !known || !stream.is_open() {
            tokio::time::sleep(OPEN_WITHIN).await;
            return Err(away("that coordinator does not answer"));
        }
        Ok(Box::new(stream))
    }

    async fn report_primary(
        &self,
        _: &Name,
        _: u64,
        _: u64,
        _: PrimaryReport,
    ) -> Result<Revision, LinkError> {
        Err(away("no primary in these clusters"))
    }

    async fn report_guard(&self, _: &Name, _: u64, _: u64, _: Option<Guard>) -> Result<Revision, LinkError> {
        Err(away("no guard in these clusters"))
    }

    async fn report_leases(&self, _: LeasesReport) -> Result<Revision, LinkError> {
        Err(away("no primary in these clusters"))
    }

    async fn leave_node(
        &self,
        node: &Name,
        session: u64,
        within_seconds: u32,
    ) -> Result<Revision, LinkError> {
        let asked = self.ask(PATIENCE, async |leader_term: LeaderTerm| {
            let command = Command::LeaveNode { node: node.clone(), session, within_seconds };
            Ok(leader_term.submit(command, &format!("node/{node}"), None).await?.revision)
        });
        asked.await
    }

    async fn report(&self, report: Report) -> Result<Revision, LinkError> {
        let Report { node, session, vms, volumes, facts, count, .. } = report;
        let asked = self.ask(PATIENCE, async |leader_term: LeaderTerm| {
            let actor = format!("node/{node}");
            if let Some(GuestCount { incarnation, guests }) = count {
                let count = Command::CountGuests { node: node.clone(), session, incarnation, guests };
                leader_term.submit(count, &actor, None).await?;
            }
            let command = Command::Report { node, session, vms, volumes, facts };
            Ok(leader_term.submit(command, &actor, None).await?.revision)
        });
        asked.await
    }
}

/// A stream from one coordinator. The coordinator receives what the newest leader commits as long as it is connected to
/// it.
struct Stream {
    context: LongrunContext,
    node: Name,
    here: Place,
    at: Place,
    pause: Pause,
    worlds: watch::Receiver<World>,
    changes: watch::Receiver<u64>,
    guests: Vec<Uid>,
    told: Option<SentState>,
    /// The last reported revision, and when a newer revision without changes must be reported.
    said: (Revision, Option<Instant>),
    broken_since: Option<Instant>,
}

impl Stream {
    fn is_open(&self) -> bool {
        let context = &self.context;
        let knows = context.leader().is_some_and(|leader| context.net.joined(self.at, leader.place()));
        knows && context.is_awake(self.at) && context.net.joined(self.here, self.at)
    }
}

#[async_trait]
impl AssignmentStream for Stream {
    async fn next(&mut self) -> Result<Assignments, LinkError> {
        loop {
            self.changes.mark_unchanged();
            if !self.context.is_up(self.at) {
                return Err(away("the coordinator has ended"));
            }
            if !self.is_open() {
                let since = *self.broken_since.get_or_insert_with(Instant::now);
                let patience = tokio::time::sleep_until(since + STREAM_PATIENCE);
                tokio::select! {
                    biased;
                    changed = self.changes.changed() => changed.map_err(|_| away("it is over"))?,
                    () = patience => return Err(away("nothing comes over the stream")),
                }
                continue;
            }
            self.broken_since = None;
            self.pause.hold(std::future::ready(())).await;
            let world = self.worlds.borrow_and_update().clone();
            let Some(told) = &mut self.told else {
                let guests = self.guests.iter().copied().collect();
                let (told, first) = SentState::begin(&self.node, guests, &world);
                self.told = Some(told);
                self.said = (first.revision, None);
                return Ok(translate(first));
            };
            let message = told.step(&self.node, &world);
            let due = match self.said {
                (said, _) if message.revision <= said => None,
                (_, due) => Some(due.unwrap_or_else(|| Instant::now() + BOOKMARK_DELAY)),
            };
            if !message.is_empty() || due.is_some_and(|due| due <= Instant::now()) {
                self.said = (message.revision, None);
                return Ok(translate(message));
            }
            self.said.1 = due;
            let bookmark = async {
                match due {
                    Some(due) => tokio::time::sleep_until(due).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = bookmark => {}
                changed = self.worlds.changed() => changed.map_err(|_| away("it is over"))?,
                changed = self.changes.changed() => changed.map_err(|_| away("it is over"))?,
            }
        }
    }
}

/// Creates the link of a daemon.
pub fn link(context: &LongrunContext, here: Place, lease: &LeaseBook) -> Arc<AgeLink> {
    Arc::new(AgeLink {
        context: context.clone(),
        here,
        pause: context.pause(here),
        lease: lease.clone(),
        known: Mutex::default(),
    })
}
