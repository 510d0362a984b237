//! `AgentService`: the heartbeats, assignments and reports of nodes. A node can speak only for itself.

use std::collections::BTreeSet;
use std::future::ready;
use std::time::Duration;

use pvc_identity::{Secret, Vault};
use pvc_model::node::NodeRole;
use pvc_model::{Name, Uid, World};
use pvc_proto::convert::wire_fixed_addresses;
use pvc_proto::convert::{
    FieldPath, counted_guest, guard, lease_report, node_facts, primary_report, store_health, vm_report,
    volume_report, wire_primary_role,
};
use pvc_proto::internal::v1::agent_service_server::AgentService;
use pvc_proto::internal::v1::{
    Assignments, CephAccess, Coordinator, HeardNode, HeartbeatRequest, HeartbeatResponse, LeaveNodeRequest,
    LeaveNodeResponse, LoadOfNode, NodeAddresses, NodePools, RenewTransferRequest, RenewTransferResponse,
    ReportGuardRequest, ReportGuardResponse, ReportLeasesRequest, ReportLeasesResponse, ReportPrimaryRequest,
    ReportPrimaryResponse, ReportRequest, ReportResponse, StreamedCall, StreamedReply,
    WatchAssignmentsRequest, WorkProgress,
};
use tonic::{Request, Response, Status, Streaming};

use super::answers::{Answers, answers};
use super::call_stream;
use super::caller::{Caller, Identified};
use super::objects::Reply;
use super::shared::{Shared, checked_request_id, load_view, name, refuse};

use crate::auth_layer::HEARTBEAT;
use crate::core::ceph::{CephKeys, KEYS_OWNER};
use crate::core::{self, Heartbeat, Load, Progress};
use crate::status;

/// How many guests a node may name.
const GUESTS_MAX: usize = 10_000;

pub struct Agents(pub Shared);

impl Agents {
    fn acknowledge(
        &self,
        caller: &Identified,
        request: HeartbeatRequest,
    ) -> Result<HeartbeatResponse, Status> {
        let node = name("node", "node", &request.node)?;
        caller.must_be_node(&node)?;
        let at = FieldPath::new("heartbeat");
        let progress = request.progress.into_iter().enumerate().map(|(index, work)| {
            let task = at.item("progress", index).field("task").name(&work.task).map_err(refuse)?;
            let WorkProgress { percent, text, .. } = work;
            Ok(Progress { task, percent: percent.min(100), text })
        });
        let beat = Heartbeat {
            session: request.session,
            sequence: request.sequence,
            load: Load {
                load: request.load,
                memory_used_mib: request.memory_used_mib,
                vms_running: request.vms_running,
            },
            progress: progress.collect::<Result<_, Status>>()?,
            store: request.store.as_ref().map(store_health),
            heard: request.heard.iter().enumerate().map(heard).collect::<Result<_, Status>>()?,
            lacks_assignments: request.lacks_assignments,
        };
        let ack = self.0.core.heartbeat(&node, beat);
        let ack = ack.map_err(|error| status::submit(&error, self.0.leader().as_ref()))?;
        if request.clock_ms != 0 {
            self.0
                .core
                .heartbeats()
                .note_clock(&node, request.clock_ms.saturating_sub_unsigned(self.0.wall_now().0));
        }
        Ok(acknowledgement(ack))
    }
}

#[tonic::async_trait]
impl AgentService for Agents {
    async fn renew_transfer(&self, request: Request<RenewTransferRequest>) -> Reply<RenewTransferResponse> {
        let task = name("task", "task", &request.get_ref().task)?;
        self.0.submit(&Caller::of(&request)?, pvc_model::Command::RenewTransfer { task }, "").await?;
        Ok(Response::new(RenewTransferResponse {}))
    }

    async fn heartbeat(&self, request: Request<HeartbeatRequest>) -> Reply<HeartbeatResponse> {
        self.acknowledge(&Identified::of(&request)?, request.into_inner()).map(Response::new)
    }

    type HeartbeatsStream = Answers<StreamedReply>;

    async fn heartbeats(&self, request: Request<Streaming<StreamedCall>>) -> Reply<Self::HeartbeatsStream> {
        let agents = Agents(self.0.clone());
        Ok(call_stream::serve(&self.0, HEARTBEAT, request, move |caller, beat| {
            ready(agents.acknowledge(&caller, beat))
        }))
    }

    type WatchAssignmentsStream = Answers<Assignments>;

    async fn watch_assignments(
        &self,
        request: Request<WatchAssignmentsRequest>,
    ) -> Reply<Self::WatchAssignmentsStream> {
        let caller = Caller::of(&request)?;
        let request = request.into_inner();
        let node = name("node", "node", &request.node)?;
        caller.must_be_node(&node)?;
        let at = FieldPath::new("request");
        at.field("guests").at_most(request.guests.len(), GUESTS_MAX, "guests").map_err(refuse)?;
        let guests = request.guests.iter().enumerate().map(|(i, uid)| at.item("guests", i).uid(uid));
        let guests: BTreeSet<Uid> = guests.collect::<Result<_, _>>().map_err(refuse)?;
        let stream = self.0.core.assignments(&node, guests).await;
        let mut stream = stream.map_err(|error| status::assignments(&error))?;
        let vault = self.0.vault.clone();
        Ok(Response::new(answers(&self.0.closing, move |sink| async move {
            loop {
                let told = stream.next().await.map_err(status::watch)?;
                let ceph = told.ceph.as_ref().map(|role| ceph_access(&vault, role, &node, &told.world));
                sink.send(Assignments { ceph, ..message(&told) }).await?;
            }
        })))
    }

    async fn report_primary(&self, request: Request<ReportPrimaryRequest>) -> Reply<ReportPrimaryResponse> {
        let caller = Caller::of(&request)?;
        let ReportPrimaryRequest { node, session, epoch, report } = request.into_inner();
        let node = name("node", "node", &node)?;
        caller.must_be_node(&node)?;
        let report = primary_report(&FieldPath::new("request").field("report"), report).map_err(refuse)?;
        let committed = self.0.core.report_primary(&node, session, epoch, report).await;
        let committed = committed.map_err(|error| status::submit(&error, self.0.leader().as_ref()))?;
        Ok(Response::new(ReportPrimaryResponse { revision: committed.revision }))
    }

    async fn report_guard(&self, request: Request<ReportGuardRequest>) -> Reply<ReportGuardResponse> {
        let caller = Caller::of(&request)?;
        let ReportGuardRequest { node, session, after, guard: armed } = request.into_inner();
        let node = name("node", "node", &node)?;
        caller.must_be_node(&node)?;
        let armed = armed.map(|armed| guard(&FieldPath::new("request").field("guard"), &armed)).transpose();
        let committed = self.0.core.report_guard(&node, session, after, armed.map_err(refuse)?).await;
        let committed = committed.map_err(|error| status::submit(&error, self.0.leader().as_ref()))?;
        Ok(Response::new(ReportGuardResponse { revision: committed.revision }))
    }

    async fn report_leases(&self, request: Request<ReportLeasesRequest>) -> Reply<ReportLeasesResponse> {
        let caller = Caller::of(&request)?;
        let ReportLeasesRequest { node, session, epoch, put, gone } = request.into_inner();
        let node = name("node", "node", &node)?;
        caller.must_be_node(&node)?;
        let at = FieldPath::new("request");
        let put = put.iter().enumerate().map(|(i, lease)| lease_report(&at.item("put", i), lease));
        let put = put.collect::<Result<_, _>>().map_err(refuse)?;
        let gone = gone.iter().enumerate().map(|(i, lease)| at.item("gone", i).name(lease));
        let gone = gone.collect::<Result<_, _>>().map_err(refuse)?;
        let committed = self.0.core.report_leases(&node, (session, epoch), put, gone).await;
        let committed = committed.map_err(|error| status::submit(&error, self.0.leader().as_ref()))?;
        Ok(Response::new(ReportLeasesResponse { revision: committed.revision }))
    }

    async fn leave_node(&self, request: Request<LeaveNodeRequest>) -> Reply<LeaveNodeResponse> {
        let caller = Caller::of(&request)?;
        let LeaveNodeRequest { node, session, within_seconds } = request.into_inner();
        let node = name("node", "node", &node)?;
        caller.must_be_node(&node)?;
        let committed = self.0.core.leave_node(&node, session, within_seconds).await;
        let committed = committed.map_err(|error| status::submit(&error, self.0.leader().as_ref()))?;
        Ok(Response::new(LeaveNodeResponse { revision: committed.revision }))
    }

    async fn report(&self, request: Request<ReportRequest>) -> Reply<ReportResponse> {
        let caller = Caller::of(&request)?;
        let request = request.into_inner();
        let node: Name = name("node", "node", &request.node)?;
        caller.must_be_node(&node)?;
        let subject = format!("node/{node}");
        let root = FieldPath::new(&subject);
        let refuse = |refusal| {
            self.0.core.note_refused_report(&node, &refusal);
            refuse(refusal)
        };
        let vms = request.vms.iter().enumerate().map(|(i, vm)| vm_report(&root.item("vms", i), vm));
        let vms = vms.collect::<Result<_, _>>().map_err(refuse)?;
        let volumes =
            request.volumes.iter().enumerate().map(|(i, v)| volume_report(&root.item("volumes", i), v));
        let volumes = volumes.collect::<Result<_, _>>().map_err(refuse)?;
        if let Some(count) = &request.guest_count {
            let counted = root.field("guest_count");
            counted.field("guests").at_most(count.guests.len(), GUESTS_MAX, "guests").map_err(refuse)?;
            let guests = count.guests.iter().enumerate();
            let guests = guests.map(|(i, guest)| counted_guest(&counted.item("guests", i), guest));
            let guests = guests.collect::<Result<_, _>>().map_err(refuse)?;
            let counted = self.0.core.count_guests(&node, request.session, count.incarnation, guests).await;
            counted.map_err(|error| status::submit(&error, self.0.leader().as_ref()))?;
        }
        let facts = request.node_report.and_then(|report| report.status);
        let (facts, id) = (facts.as_ref().map(node_facts), checked_request_id(&request.request_id)?);
        let committed = self.0.core.report(&node, request.session, vms, volumes, facts, id).await;
        let committed = committed.map_err(|error| status::submit(&error, self.0.leader().as_ref()))?;
        Ok(Response::new(ReportResponse { revision: committed.revision }))
    }
}

fn heard((index, heard): (usize, &HeardNode)) -> Result<(Name, Duration), Status> {
    let node =
        FieldPath::new("heartbeat").item("heard", index).field("node").name(&heard.node).map_err(refuse)?;
    Ok((node, Duration::from_millis(heard.milliseconds_ago.into())))
}

fn acknowledgement(ack: core::HeartbeatAck) -> HeartbeatResponse {
    let core::HeartbeatAck { sequence, term, revision, incarnation, confirmed_ago, loads, no_node_is_late } =
        ack;
    let loads = loads
        .into_iter()
        .map(|(node, load, age)| LoadOfNode { node: node.to_string(), load: Some(load_view(load, age)) });
    HeartbeatResponse {
        sequence,
        term,
        revision,
        incarnation,
        // Rounded up, so that the node's lease is never too long.
        confirmed_milliseconds_ago: u32::try_from(confirmed_ago.as_millis() + 1).unwrap_or(u32::MAX),
        loads: loads.collect(),
        no_node_is_late,
    }
}

/// How this node reaches Ceph. Only coordinators get the keys with which it is run.
fn ceph_access(vault: &Vault, role: &core::CephRole, node: &Name, world: &World) -> CephAccess {
    let Some(ceph) = &role.ceph else { return CephAccess::default() };
    let opened = vault.open(KEYS_OWNER, &ceph.keys.0);
    let keys = opened.map_err(|error| tracing::error!(%error, "the keys of Ceph can't be decrypted"));
    let keys = keys.ok().and_then(|text| CephKeys::read(&text));
    let runs = world.nodes.get(node).is_some_and(|node| node.spec.role == NodeRole::Coordinator);
    let text = |key: Option<&Secret>| key.map(|key| key.expose().to_owned()).unwrap_or_default();
    let own = keys.as_ref().filter(|_| runs);
    CephAccess {
        fsid: ceph.fsid.to_string(),
        own: ceph.is_own(),
        monitors: role.monitors.clone(),
        address: role.address.map(|address| address.to_string()).unwrap_or_default(),
        user: ceph.user.clone(),
        key: text(keys.as_ref().map(|keys| &keys.client)),
        admin_key: text(own.and_then(|keys| keys.admin.as_ref())),
        monitor_key: text(own.and_then(|keys| keys.monitor.as_ref())),
        founds: ceph.founder.as_ref() == Some(node),
        begun: ceph.founder.is_none(),
        restart: ceph
            .restart
            .as_ref()
            .filter(|(on, _)| on == node)
            .map_or(0, |(_, part)| pvc_proto::v1::CephPart::from(*part).into()),
        pools: ceph.pools.iter().map(ToString::to_string).collect(),
    }
}

/// A host can be replaced while the list of coordinators stays the same, so every message has these. Hypervisors refuse all other
/// names anyway.
fn former_keys(world: &World) -> Vec<String> {
    let names_coordinator = |key: &&String| {
        let node = key.split_once(':').and_then(|(node, _)| world.nodes.get(&node.parse::<Name>().ok()?));
        node.is_some_and(|node| node.spec.role == NodeRole::Coordinator)
    };
    let keys = world.cluster.iter().flat_map(|cluster| &cluster.status.former_keys);
    keys.filter(names_coordinator).cloned().collect()
}

fn message(told: &core::Assignments) -> Assignments {
    let coordinator =
        |(node, address): &(Name, String)| Coordinator { node: node.to_string(), address: address.clone() };
    Assignments {
        revision: told.revision,
        full: told.full,
        vms: told.vms.iter().map(|vm| (&**vm).into()).collect(),
        vms_gone: told.vms_gone.iter().map(Uid::to_string).collect(),
        volumes: told.volumes.iter().map(|volume| (&**volume).into()).collect(),
        volumes_gone: told.volumes_gone.iter().map(Uid::to_string).collect(),
        node: told.node.as_deref().map(Into::into),
        coordinators: told.coordinators.iter().flatten().map(coordinator).collect(),
        former_keys: former_keys(&told.world),
        incarnation: told.incarnation,
        count_guests: told.count_guests,
        level: told.world.level(),
        fence_delay_seconds: told.world.fence_delay().as_secs() as u32,
        primary: told
            .primary
            .as_ref()
            .map(|role| wire_primary_role(role.primary.as_ref(), role.floating.as_ref())),
        networks: told.network.networks.iter().map(|network| (&**network).into()).collect(),
        networks_gone: told.network.networks_gone.iter().map(ToString::to_string).collect(),
        leases: told.network.leases.iter().map(|lease| (&**lease).into()).collect(),
        leases_gone: told.network.leases_gone.iter().map(ToString::to_string).collect(),
        ceph: None,
        host_addresses: told.host_addresses.as_ref().map(Into::into),
        pools: told.pools.as_ref().map(|pools| NodePools { pools: pools.iter().map(Into::into).collect() }),
        fixed_addresses: told.network.fixed_addresses.as_deref().map(wire_fixed_addresses),
        fabric: told.network.fabric.as_ref().map(Into::into),
        reachable: told.reachable.as_ref().map(|nodes| NodeAddresses {
            addresses: nodes.iter().map(|(node, at)| (node.to_string(), at.clone())).collect(),
        }),
        hypervisors: told.hypervisors.as_ref().map(|hypervisors| NodeAddresses {
            addresses: hypervisors.iter().map(|(node, at)| (node.to_string(), at.clone())).collect(),
        }),
    }
}
