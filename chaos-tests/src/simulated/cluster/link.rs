//! The agent's connection to the coordinators over the simulated network. It replaces `pvc-client`.

use std::time::Duration;

use async_trait::async_trait;
use pvc_coordinator::core::{self, Committed, Load, Progress, SubmitError};
use pvc_model::command::PrimaryReport;
use pvc_model::guard::Guard;
use pvc_model::{Name, Revision, Uid};
use pvc_node::agent::heartbeat::ANSWER_SOON;
use pvc_node::agent::link::{
    AssignmentStream, Assignments, CoordinatorLink, GuestCount, Heartbeat, HeartbeatAck, LeasesReport,
    LinkError, PrimaryRole, Report,
};
use raft_store::Pause;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::asking::{AskError, Asking};
use crate::simulated::leases::LeaseBook;
use crate::simulated::net::{CallError, Endpoint, Net, Place};

/// Time limit for the answer to a report. After that, the agent repeats the report.
const REPORT_WITHIN: Duration = Duration::from_secs(5);
/// How long to wait for a coordinator that does not answer before asking another one.
const PATIENCE: Duration = Duration::from_secs(2);
const OPEN_WITHIN: Duration = Duration::from_secs(5);
/// Delay before a lost message is sent again, as with TCP.
const SEND_AGAIN: Duration = Duration::from_millis(300);
/// Like `pvc-client`, detect a dead connection with a ping every 10 s that must be answered within 5 s.
const PING_EVERY: Duration = Duration::from_secs(10);
const PING_WITHIN: Duration = Duration::from_secs(5);

pub struct SimLink {
    pub asking: Asking,
    pub here: Place,
    pub lease: LeaseBook,
    /// Freezes the daemon. It sends and receives nothing then.
    pub pause: Pause,
}

impl SimLink {
    /// Waits while the daemon is frozen.
    async fn awake(&self) {
        self.pause.hold(std::future::ready(())).await;
    }

    fn net(&self) -> &Net {
        self.asking.net()
    }
}

pub(crate) fn acknowledgement(ack: core::HeartbeatAck) -> HeartbeatAck {
    let core::HeartbeatAck { sequence, term, revision, incarnation, confirmed_ago, loads, no_node_is_late } =
        ack;
    HeartbeatAck { sequence, term, revision, incarnation, confirmed_ago, loads, no_node_is_late }
}

fn link_error(error: AskError) -> LinkError {
    match error {
        AskError::Rejected { rejection, .. } => LinkError::Rejected(rejection),
        AskError::NotDone(why) | AskError::Unknown(why) => LinkError::Unavailable(why),
    }
}

#[async_trait]
impl CoordinatorLink for SimLink {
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
        let progress = progress
            .into_iter()
            .map(|p| Progress { task: p.task, percent: u32::from(p.percent), text: p.text })
            .collect();
        let beat = core::Heartbeat {
            session,
            sequence,
            load: Load { load, memory_used_mib, vms_running },
            progress,
            store,
            heard,
            lacks_assignments,
        };
        let net = self.net().clone();
        let asked = self.asking.beside(deadline, ANSWER_SOON, move |there, at| {
            let (net, node, beat) = (net.clone(), node.clone(), beat.clone());
            async move {
                match there.coordinator.heartbeat(&node, beat.clone()) {
                    // Like the authentication layer, forward the call to the leader once.
                    Err(SubmitError::NotLeader { leader: Some(leader) }) if leader != at.node() => {
                        let away = || SubmitError::NotLeader { leader: None };
                        let leader = Place::of_node(&leader).ok_or_else(away)?;
                        let forwarded = net.call(at, leader, deadline, move |there| async move {
                            there.coordinator.heartbeat(&node, beat)
                        });
                        forwarded.await.unwrap_or_else(|_| Err(away()))
                    }
                    answer => answer,
                }
            }
        });
        self.awake().await;
        let ack = asked.await;
        self.awake().await;
        let ack = ack.map_err(link_error)?;
        self.lease.acknowledged(sent, ack.confirmed_ago);
        Ok(acknowledgement(ack))
    }

    async fn assignments(
        &self,
        node: &Name,
        guests: Vec<Uid>,
    ) -> Result<Box<dyn AssignmentStream>, LinkError> {
        self.awake().await;
        let at = self.asking.anyone();
        let name = node.clone();
        let guests = guests.into_iter().collect();
        let opened = self.net().call(self.here, at, OPEN_WITHIN, move |there| async move {
            let stream = there.coordinator.assignments(&name, guests).await;
            stream.map(|stream| (stream, there.gone))
        });
        let (stream, gone) = match opened.await {
            Ok(Ok(opened)) => opened,
            Ok(Err(core::AssignmentsError::Rejected(rejection))) => return Err(rejection.into()),
            Ok(Err(error)) => return Err(LinkError::Unavailable(error.to_string())),
            Err(error) => return Err(LinkError::Unavailable(error.to_string())),
        };
        let (net, here) = (self.net().clone(), self.here);
        let (sender, messages) = mpsc::channel(256);
        let serving = Serving { net: net.clone(), at, here, stream };
        tokio::spawn(serving.run(gone.clone(), sender));
        let broken = CancellationToken::new();
        let pinging = tokio::spawn(ping(net, here, at, gone, broken.clone()));
        let pause = self.pause.clone();
        Ok(Box::new(SimStream { messages, broken, pause, _pinging: AbortOnDropHandle::new(pinging) }))
    }

    async fn report_primary(
        &self,
        node: &Name,
        session: u64,
        epoch: u64,
        report: PrimaryReport,
    ) -> Result<Revision, LinkError> {
        let node = node.clone();
        let asked = self.asking.leader(PATIENCE, PATIENCE, move |there| {
            let node = node.clone();
            async move { there.coordinator.report_primary(&node, session, epoch, report).await }
        });
        self.awake().await;
        Ok(asked.await.map_err(link_error)?.revision)
    }

    async fn report_guard(
        &self,
        node: &Name,
        session: u64,
        after: u64,
        guard: Option<Guard>,
    ) -> Result<Revision, LinkError> {
        let node = node.clone();
        let asked = self.asking.leader(PATIENCE, PATIENCE, move |there| {
            let (node, guard) = (node.clone(), guard.clone());
            async move { there.coordinator.report_guard(&node, session, after, guard).await }
        });
        Ok(asked.await.map_err(link_error)?.revision)
    }

    async fn report_leases(&self, report: LeasesReport) -> Result<Revision, LinkError> {
        let asked = self.asking.leader(PATIENCE, PATIENCE, move |there| {
            let LeasesReport { node, session, epoch, put, gone } = report.clone();
            async move { there.coordinator.report_leases(&node, (session, epoch), put, gone).await }
        });
        self.awake().await;
        Ok(asked.await.map_err(link_error)?.revision)
    }

    async fn leave_node(
        &self,
        node: &Name,
        session: u64,
        within_seconds: u32,
    ) -> Result<Revision, LinkError> {
        let node = node.clone();
        let asked = self.asking.leader(PATIENCE, PATIENCE, move |there| {
            let node = node.clone();
            async move { there.coordinator.leave_node(&node, session, within_seconds).await }
        });
        let told = asked.await;
        self.awake().await;
        Ok(told.map_err(link_error)?.revision)
    }

    async fn report(&self, report: Report) -> Result<Revision, LinkError> {
        let net = self.net().clone();
        let here = self.here;
        let asked = self.asking.leader(REPORT_WITHIN, PATIENCE, move |there| {
            let net = net.clone();
            let report = report.clone();
            async move {
                let Some(way) = detour(&net, here, &there) else { return submit(there, report).await };
                let forwarded = net.call(way.via, way.leader, PATIENCE, move |leader| submit(leader, report));
                forwarded.await.unwrap_or_else(|error| Err(SubmitError::Unknown(error.to_string())))
            }
        });
        self.awake().await;
        Ok(asked.await.map_err(link_error)?.revision)
    }
}

struct Detour {
    via: Place,
    leader: Place,
}

/// Like the authentication layer, a coordinator forwards the report of a node that does not reach the leader.
fn detour(net: &Net, node: Place, there: &Endpoint) -> Option<Detour> {
    let member = there.store.status().borrow().id;
    let via = Place::of_node(&core::member_name(&there.coordinator.world(), member)?)?;
    let leader = Place::of_node(&there.coordinator.leader()?)?;
    (via != leader && !net.joined(node, leader)).then_some(Detour { via, leader })
}

async fn submit(there: Endpoint, report: Report) -> Result<Committed, SubmitError> {
    let Report { node, session, vms, volumes, facts, count, request_id } = report;
    if let Some(GuestCount { incarnation, guests }) = count {
        there.coordinator.count_guests(&node, session, incarnation, guests).await?;
    }
    there.coordinator.report(&node, session, vms, volumes, facts, Some(request_id)).await
}

/// The coordinator's end of a stream.
struct Serving {
    net: Net,
    at: Place,
    here: Place,
    stream: core::AssignmentStream,
}

impl Serving {
    /// Runs until the other end closes the stream, there is nothing more to send, or no message gets through for too
    /// long. Then the stream ends.
    async fn run(mut self, gone: CancellationToken, sender: mpsc::Sender<Assignments>) {
        loop {
            let next = tokio::select! {
                biased;
                () = gone.cancelled() => None,
                () = sender.closed() => return,
                next = self.stream.next() => next.ok(),
            };
            let since = Instant::now();
            while !self.net.carry(self.at, self.here).await {
                if since.elapsed() > PING_EVERY + PING_WITHIN {
                    return;
                }
                tokio::time::sleep(SEND_AGAIN).await;
            }
            let Some(next) = next else { return };
            if sender.send(translate(next)).await.is_err() {
                return;
            }
        }
    }
}

pub(crate) fn translate(told: core::Assignments) -> Assignments {
    Assignments {
        level: told.world.level(),
        fence_delay_seconds: told.world.fence_delay().as_secs() as u32,
        revision: told.revision,
        full: told.full,
        vms: told.vms.iter().map(|vm| (**vm).clone()).collect(),
        vms_gone: told.vms_gone,
        volumes: told.volumes.iter().map(|volume| (**volume).clone()).collect(),
        volumes_gone: told.volumes_gone,
        node: told.node.map(|node| (*node).clone()),
        coordinators: told.coordinators,
        hypervisors: told.hypervisors,
        reachable: told.reachable,
        host_addresses: told.host_addresses,
        incarnation: told.incarnation,
        count_guests: told.count_guests,
        primary: told.primary.map(|role| PrimaryRole { primary: role.primary, floating: role.floating }),
        networks: told.network.networks.iter().map(|network| (**network).clone()).collect(),
        networks_gone: told.network.networks_gone,
        leases: told.network.leases.iter().map(|lease| (**lease).clone()).collect(),
        leases_gone: told.network.leases_gone,
        fixed_addresses: told.network.fixed_addresses,
        fabric: told.network.fabric,
        ceph: None,
        pools: None,
    }
}

async fn ping(net: Net, here: Place, at: Place, gone: CancellationToken, broken: CancellationToken) {
    loop {
        tokio::time::sleep(PING_EVERY).await;
        let answer = net.call(here, at, PING_WITHIN, |_| async {}).await;
        if gone.is_cancelled() || answer == Err(CallError::Silent) {
            return broken.cancel();
        }
    }
}

struct SimStream {
    messages: mpsc::Receiver<Assignments>,
    pause: Pause,
    broken: CancellationToken,
    _pinging: AbortOnDropHandle<()>,
}

#[async_trait]
impl AssignmentStream for SimStream {
    async fn next(&mut self) -> Result<Assignments, LinkError> {
        let ended = || LinkError::Unavailable("the stream of assignments has ended".to_owned());
        tokio::select! {
            biased;
            told = self.pause.hold(self.messages.recv()) => told.ok_or_else(ended),
            () = self.broken.cancelled() => Err(ended()),
        }
    }
}
