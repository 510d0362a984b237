//! The services of one coordinator, called without a network. Callers are given by name, and simulated nodes
//! report what the test wants.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use pvc_coordinator::audit::AuditLog;
use pvc_coordinator::core::{Coordinator, CoordinatorOptions};
use pvc_coordinator::services::{Caller, ClusterInfo, Holders, Shared, Tokens, Vms};
use pvc_identity::{Ca, Vault};
use pvc_model::command::VmReport;
use pvc_model::node::NodeFacts;
use pvc_model::vm::{Observed, ObservedPhase};
use pvc_model::{Role, Timestamp, Vm};
use pvc_proto::v1;
use pvc_proto::v1::vm_service_server::VmService;
use raft_store::MemberId;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Request, Response, Status};
use tonic_types::StatusExt;

use super::cluster::{CLUSTER_ID, Cluster, beat, name, options};
use super::hosts::{FakeHosts, NoImage};

pub struct TestApi {
    pub cluster: Cluster,
    pub hosts: Arc<FakeHosts>,
    pub closing: CancellationToken,
    /// The directory with the cluster's CA.
    pub ca: tempfile::TempDir,
}

impl TestApi {
    /// Three coordinators that also run VMs. Each has 4 CPUs and 4096 MiB, and sends heartbeats.
    pub async fn open() -> TestApi {
        TestApi::with(options()).await
    }

    pub async fn with(options: CoordinatorOptions) -> TestApi {
        TestApi::of(Cluster::three_with(options).await, &["hv1", "hv2", "hv3"]).await
    }

    /// One coordinator, hv1.
    pub async fn alone() -> TestApi {
        TestApi::of(Cluster::founded(options()).await, &["hv1"]).await
    }

    async fn of(cluster: Cluster, nodes: &[&str]) -> TestApi {
        let (_, leader) = cluster.leader().await;
        for node in nodes {
            keep_beating(&cluster, node);
            let facts = NodeFacts { cpus: 4, memory_mib: 4096, ..NodeFacts::default() };
            leader.report(&name(node), 1, vec![], vec![], Some(facts), None).await.expect("reported");
            heard(&leader, node).await;
        }
        let ca = tempfile::tempdir().expect("a folder");
        let made = Ca::create("2f1f4f2e-0000-4000-8000-000000000001", jiff::Timestamp::now()).expect("a CA");
        made.save(&ca.path().join("root.pem"), &ca.path().join("root.key")).expect("saved");
        TestApi { cluster, hosts: Arc::default(), closing: CancellationToken::new(), ca }
    }

    /// The state that a coordinator's services share.
    pub fn shared(&self, id: MemberId) -> Shared {
        let core = self.cluster.coordinators[&id].clone();
        let node =
            core.world().nodes.values().find(|n| n.status.member_id == id).expect("a node").meta.name.clone();
        Shared {
            core,
            node,
            cluster_id: CLUSTER_ID.to_owned(),
            vault: Vault::new(self.ca.path()),
            hosts: self.hosts.clone(),
            holders: Holders::default(),
            renewals: Default::default(),
            rotation: Default::default(),
            image: Arc::new(NoImage),
            closing: self.closing.clone(),
            usage: Default::default(),
            lists: Default::default(),
            audit: AuditLog::new(self.ca.path().join(format!("audit-{id}"))),
            quorum: Default::default(),
            outside: Arc::new(pvc_coordinator::outside::NoOutside),
        }
    }

    pub async fn leading(&self) -> Shared {
        self.shared(self.cluster.leader().await.0)
    }

    /// A follower that is up to date.
    pub async fn following(&self) -> Shared {
        let (leader, _) = self.cluster.leader().await;
        let id = self.cluster.coordinators.keys().find(|id| **id != leader).expect("a follower");
        self.cluster.coordinators[id].linearizable_world().await.expect("a world");
        self.shared(*id)
    }

    pub async fn vms(&self) -> Vms {
        Vms(self.leading().await)
    }

    pub async fn tokens(&self) -> Tokens {
        Tokens(self.leading().await)
    }

    pub async fn info(&self) -> ClusterInfo {
        ClusterInfo::new(self.leading().await)
    }

    /// Defines a VM of 1 vCPU and 128 MiB.
    pub async fn define(&self, vm: &str, tags: &[&str]) -> v1::Vm {
        let spec = v1::VmSpec { tags: tags.iter().map(ToString::to_string).collect(), ..spec() };
        let request = v1::CreateVmRequest { name: vm.to_owned(), spec: Some(spec), ..Default::default() };
        self.vms().await.create_vm(admin(request)).await.expect("defined").into_inner()
    }

    /// Starts a VM, and lets its node report that it runs.
    pub async fn run(&self, vm: &str, node: &str) {
        let request = v1::StartVmRequest { name: vm.to_owned(), node: node.to_owned(), ..Default::default() };
        self.vms().await.start_vm(admin(request)).await.expect("started");
        self.says(vm, ObservedPhase::Running, "").await;
    }

    /// Lets the VM's node report a phase, with the newest intent.
    pub async fn says(&self, vm: &str, phase: ObservedPhase, reason: &str) {
        let (_, leader) = self.cluster.leader().await;
        let vm = Vm::clone(leader.world().vm(&name(vm)).expect("a VM"));
        let node = &vm.placement.as_ref().expect("placed").node;
        leader
            .report(node, 1, vec![report_of(&vm, phase, reason)], vec![], None, None)
            .await
            .expect("reported");
    }

    /// Stops a node's heartbeats, and waits until the leader has noticed.
    pub async fn silence(&self, node: &str) {
        self.cluster.silent.write().insert(name(node));
        let (_, leader) = self.cluster.leader().await;
        let silent = |world: &pvc_model::World| !world.nodes[&name(node)].is_reachable();
        leader.worlds().wait_for(silent).await.expect("noticed");
    }
}

/// The report of a node that knows the VM's newest intent.
pub fn report_of(vm: &Vm, phase: ObservedPhase, reason: &str) -> VmReport {
    let placement = vm.placement.clone().expect("placed");
    let observed = Observed {
        node: placement.node,
        epoch: placement.epoch,
        phase,
        reason: reason.to_owned(),
        seen_intent: vm.intent,
        boot_generation: vm.boot_generation,
        spec_generation: if phase == ObservedPhase::Running { vm.spec_generation } else { 0 },
        restarts: 0,
        since: Timestamp(0),
        removed_disks: Default::default(),
        applied_devices: if phase == ObservedPhase::Running { vm.spec.devices_checksum() } else { 0 },
        defers_devices: false,
        paused: false,
        forced_off: false,
        start_refused: false,
    };
    VmReport { observed: Some(observed), ..VmReport::new(vm.uid()) }
}

/// Sends a node's heartbeats to the current leader, except while the node is silenced.
fn keep_beating(cluster: &Cluster, node: &str) {
    let (node, silent) = (name(node), Arc::clone(&cluster.silent));
    let coordinators: Vec<Coordinator> = cluster.coordinators.values().cloned().collect();
    tokio::spawn(async move {
        for sequence in 1..u64::MAX {
            if !silent.read().contains(&node) {
                for leader in coordinators.iter().filter(|coordinator| coordinator.leading().is_some()) {
                    let _ = leader.heartbeat(&node, beat(sequence));
                }
            }
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    });
}

async fn heard(leader: &Coordinator, node: &str) {
    let node = name(node);
    leader.worlds().wait_for(|world| world.nodes[&node].is_reachable()).await.expect("heard");
}

pub fn spec() -> v1::VmSpec {
    v1::VmSpec { vcpus: 1, memory_mib: 128, ..Default::default() }
}

/// A request from admin/root.
pub fn admin<T>(message: T) -> Request<T> {
    from("admin/root", Some(Role::Admin), message)
}

pub fn from<T>(identity: &str, role: Option<Role>, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.extensions_mut().insert(Caller::new(identity, role));
    request
}

/// The code of a refusal, and the rule that it names.
pub fn refused<T>(answer: Result<Response<T>, Status>) -> (Code, String) {
    let status = answer.err().expect("refused");
    (status.code(), rule(&status))
}

pub fn rule(status: &Status) -> String {
    let details = status.get_error_details();
    details.error_info().map(|info| info.reason.clone()).unwrap_or_default()
}

pub fn help(status: &Status) -> String {
    let details = status.get_error_details();
    details.error_info().and_then(|info| info.metadata.get("help").cloned()).unwrap_or_default()
}

/// The next answer of a stream. Fails if it does not come soon.
pub async fn next<T>(
    stream: &mut (impl futures::Stream<Item = Result<T, Status>> + Unpin),
) -> Result<T, Status> {
    let next = tokio::time::timeout(Duration::from_secs(20), stream.next());
    next.await.expect("an answer in time").expect("an open stream")
}
