//! A simulated hypervisor. It has the connections and heartbeats of a real one, and reports each order as done at once.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use jiff::Timestamp;
use parking_lot::Mutex;
use pvc_client::{Coordinators, KeepAlive, Options, Trust, request_id};
use pvc_host::daemon_config::Role;
use pvc_identity::{
    Alpn, ClientAuth, Credentials, ExpectedPeer, KeyPair, ListenerOptions, TlsListener, TlsStore,
};
use pvc_proto::internal::v1::agent_service_client::AgentServiceClient;
use pvc_proto::internal::v1::{self as wire, MigrationEvent};
use pvc_proto::v1::{self, MigrationPhase, Power, VmPhase, VolumePhase};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, sleep};
use tonic::{Request, Response, Status};

use super::Release;
use crate::daemons::Cluster;

const HEARTBEAT_EVERY: Duration = Duration::from_millis(500);
const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(1500);
/// A heartbeat also goes to the next coordinator after this time.
const HEARTBEAT_HEAD_START: Duration = Duration::from_millis(250);
const LEASE: Duration = Duration::from_millis(2500);
const RETRY_AFTER: Duration = Duration::from_millis(500);

type Agent = AgentServiceClient<Coordinators>;

#[derive(Default)]
struct State {
    /// The VMs that the cluster knows to run here, by uid.
    running: BTreeSet<String>,
    due_vms: BTreeMap<String, wire::VmReport>,
    due_volumes: BTreeMap<String, wire::VolumeReport>,
    lost_leases: u64,
}

struct Shared {
    name: String,
    state: Mutex<State>,
    due: Notify,
}

/// Dropping it is the host's death.
pub struct Host {
    shared: Arc<Shared>,
    _tasks: JoinSet<()>,
}

impl Host {
    pub async fn join(
        cluster: &Cluster,
        number: usize,
        facts: v1::NodeStatus,
        release: Release,
    ) -> Result<Host> {
        let name = format!("sim{number:04}");
        let address = Ipv4Addr::from_bits(Ipv4Addr::new(127, 1, 0, 1).to_bits() + number as u32);
        let socket = tokio::net::TcpListener::bind(SocketAddr::from((address, 0))).await?;
        let (mut host, key) = (cluster.host(&name, Role::Hypervisor, 0), KeyPair::generate()?);
        host.config.listen = socket.local_addr()?;
        let joined = cluster.redeem(&cluster.join_token().await, &host, &key).await?;
        let tls = TlsStore::new(
            Credentials::new(joined.certificate_pem, key.pem(), joined.ca_pem)?,
            Timestamp::now(),
        )?;
        let listener =
            TlsListener::new(socket, tls.clone(), ListenerOptions::new(ClientAuth::Required, Alpn::H2))?;

        let mut addresses: Vec<String> = cluster.hosts.iter().map(|host| host.address()).collect();
        addresses.rotate_left(number % cluster.hosts.len());
        let connect = |keep_alive, beside| {
            let trust = Trust::Mutual(tls.clone(), ExpectedPeer::AnyNode);
            let options = Options { keep_alive, beside, retry_busy: false, ..Options::default() };
            Coordinators::new(&addresses, trust, options)
        };
        let keep_alive = match release {
            Release::Current => KeepAlive::HYPERVISOR_ASSIGNMENTS,
            Release::Baseline => KeepAlive::ASSIGNMENTS,
        };
        let mut orders = Agent::new(connect(keep_alive, None));
        let node_report = Some(wire::NodeReport { status: Some(facts) });
        orders
            .report(wire::ReportRequest { node: name.clone(), session: 1, node_report, ..Default::default() })
            .await?;

        let shared = Arc::new(Shared { name, state: Mutex::default(), due: Notify::new() });
        let mut tasks = JoinSet::new();
        tasks.spawn(shared.clone().beat(connect(KeepAlive::NODE, Some(HEARTBEAT_HEAD_START)), release));
        tasks.spawn(shared.clone().listen(orders.clone()));
        tasks.spawn(shared.clone().report(orders));
        tasks.spawn(shared.clone().serve_usage(listener));
        Ok(Host { shared, _tasks: tasks })
    }

    pub fn name(&self) -> &str {
        &self.shared.name
    }

    pub fn running(&self) -> usize {
        self.shared.state.lock().running.len()
    }

    pub fn lost_leases(&self) -> u64 {
        self.shared.state.lock().lost_leases
    }
}

/// Returns whether it was acknowledged. Agents of 0.1.0 have no stream for heartbeats.
async fn send_heartbeat(cluster: Coordinators, beat: wire::HeartbeatRequest, release: Release) -> bool {
    if release == Release::Current {
        return cluster.heartbeat(beat, HEARTBEAT_TIMEOUT).await.is_ok();
    }
    let mut request = Request::new(beat);
    request.set_timeout(HEARTBEAT_TIMEOUT);
    Agent::new(cluster).heartbeat(request).await.is_ok()
}

impl Shared {
    async fn beat(self: Arc<Self>, cluster: Coordinators, release: Release) {
        // Unlike those of 0.1.0, agents send them at multiples of the interval on the wall clock.
        let past = Timestamp::now().as_microsecond().unsigned_abs() % HEARTBEAT_EVERY.as_micros() as u64;
        let past = Duration::from_micros(if release == Release::Current { past } else { 0 });
        let mut ticks = tokio::time::interval_at(Instant::now() - past, HEARTBEAT_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let (mut calls, mut lease_ends, mut sequence) = (JoinSet::new(), None, 0);
        loop {
            tokio::select! {
                biased;
                Some(Ok(Some(sent))) = calls.join_next() => lease_ends = lease_ends.max(Some(sent + LEASE)),
                due = ticks.tick() => {
                    let now = Instant::now();
                    if lease_ends.take_if(|ends| *ends < now).is_some() {
                        eprintln!("scale: {} has lost its lease; its own timer was {:.0?} late", self.name, now - due);
                        self.state.lock().lost_leases += 1;
                    }
                    sequence += 1;
                    let (node, vms_running) = (self.name.clone(), self.state.lock().running.len() as u32);
                    let beat = wire::HeartbeatRequest { node, session: 1, sequence, vms_running, ..Default::default() };
                    let sending = send_heartbeat(cluster.clone(), beat, release);
                    calls.spawn(async move { sending.await.then_some(now) });
                }
            }
        }
    }

    async fn listen(self: Arc<Self>, mut agent: Agent) {
        loop {
            let request = wire::WatchAssignmentsRequest { node: self.name.clone(), guests: Vec::new() };
            if let Ok(mut stream) = agent.watch_assignments(request).await {
                while let Ok(Some(assignments)) = stream.get_mut().message().await {
                    self.take(assignments);
                }
            }
            sleep(RETRY_AFTER).await;
        }
    }

    fn take(&self, assignments: wire::Assignments) {
        let mut state = self.state.lock();
        state.running.retain(|uid| !assignments.full && !assignments.vms_gone.contains(uid));
        for vm in assignments.vms {
            self.take_vm(&mut state, vm);
        }
        for volume in assignments.volumes {
            let (meta, status) = (volume.meta.unwrap_or_default(), volume.status.unwrap_or_default());
            if status.worker == self.name && status.phase() == VolumePhase::Creating {
                let size_bytes = volume.spec.unwrap_or_default().size_bytes;
                let status =
                    Some(v1::VolumeStatus { phase: VolumePhase::Ready.into(), size_bytes, ..status });
                let report =
                    wire::VolumeReport { name: meta.name, uid: meta.uid.clone(), status, deleted: false };
                state.due_volumes.insert(meta.uid, report);
            }
        }
        if !state.due_vms.is_empty() || !state.due_volumes.is_empty() {
            self.due.notify_one();
        }
    }

    fn take_vm(&self, state: &mut State, vm: v1::Vm) {
        let runs = vm.desired() == Power::On && !vm.release;
        let (uid, status) = (vm.meta.unwrap_or_default().uid, vm.status.unwrap_or_default());
        let (placement, seen) = (status.placement.unwrap_or_default(), status.observed.unwrap_or_default());
        let is_here = placement.node == self.name;
        if is_here
            && (&seen.node, seen.epoch, seen.phase()) == (&self.name, placement.epoch, VmPhase::Running)
        {
            state.running.insert(uid.clone());
        } else {
            state.running.remove(&uid);
        }
        let mut report = wire::VmReport { uid: uid.clone(), ..Default::default() };
        match status.migration {
            Some(migration) => {
                let event = match migration.phase() {
                    MigrationPhase::Preparing if migration.to == self.name => MigrationEvent::Ready,
                    MigrationPhase::Transferring if is_here => MigrationEvent::Arrived,
                    MigrationPhase::Transferring if migration.source_absent => MigrationEvent::Absent,
                    _ => return,
                };
                let (task, event, address) = (migration.task, event.into(), "127.0.0.1".to_owned());
                report.migration = Some(wire::MigrationReport { task, event, address, ..Default::default() });
            }
            None => {
                let observed = v1::Observed {
                    node: self.name.clone(),
                    epoch: placement.epoch,
                    phase: if runs { VmPhase::Running } else { VmPhase::Stopped }.into(),
                    seen_intent: vm.intent,
                    boot_generation: vm.boot_generation,
                    spec_generation: if runs { vm.spec_generation } else { 0 },
                    since: seen.since,
                    ..Default::default()
                };
                if !is_here || observed == seen {
                    return;
                }
                report.observed = Some(observed);
            }
        }
        state.due_vms.insert(uid, report);
    }

    async fn report(self: Arc<Self>, mut agent: Agent) {
        loop {
            self.due.notified().await;
            let request = {
                let mut state = self.state.lock();
                wire::ReportRequest {
                    node: self.name.clone(),
                    session: 1,
                    vms: std::mem::take(&mut state.due_vms).into_values().collect(),
                    volumes: std::mem::take(&mut state.due_volumes).into_values().collect(),
                    request_id: request_id(),
                    ..Default::default()
                }
            };
            let is_empty = request.vms.is_empty() && request.volumes.is_empty();
            while !is_empty && let Err(status) = agent.report(request.clone()).await {
                eprintln!("scale: a report of {} failed: {}", self.name, status.message());
                sleep(RETRY_AFTER).await;
            }
        }
    }

    /// Every call is taken for `MeasureUsage`. It is the only one that coordinators make by themselves.
    async fn serve_usage(self: Arc<Self>, listener: TlsListener) {
        let measure = move |request: axum::extract::Request| {
            let usage = || v1::Usage { cpus_used: 0.1, ..Default::default() };
            let vms = self.state.lock().running.iter().map(|uid| (uid.clone(), usage())).collect();
            let answer = wire::HostUsage { host: Some(usage()), vms, totals: [].into() };
            let service = tower::service_fn(move |_: Request<wire::HostUsageRequest>| {
                std::future::ready(Ok::<_, Status>(Response::new(answer.clone())))
            });
            async move {
                tonic::server::Grpc::new(tonic_prost::ProstCodec::default()).unary(service, request).await
            }
        };
        let routes = axum::Router::new().fallback(measure);
        let server = tonic::transport::Server::builder().add_routes(routes.into());
        drop(server.serve_with_incoming(pvc_client::incoming(listener)).await);
    }
}
