//! The agent's connection to the coordinators, over gRPC. It also updates the list of coordinators from each stream of
//! assignments.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use pvc_client::Coordinators;
use pvc_coordinator::core::Load;
use pvc_identity::Secret;
use pvc_model::command::PrimaryReport;
use pvc_model::guard::Guard;
use pvc_model::network::Network;
use pvc_model::network::lease::AddressLease;
use pvc_model::{Name, Node, Pool, Rejection, RejectionKind, Revision, Uid, Vm, Volume};
use pvc_proto::convert::fixed_addresses;
use pvc_proto::convert::{FieldPath, fabric, host_addresses, primary_role};
use pvc_proto::internal::v1 as wire;
use pvc_proto::internal::v1::agent_service_client::AgentServiceClient;
use pvc_proto::v1::NodeLoad;
use tokio::sync::watch;
use tonic::{Code, Request, Status, Streaming};
use tonic_types::StatusExt;

use super::host_auth::KnownCoordinators;
use super::overdue::Overdue;
use crate::agent::link::{
    AssignmentStream, Assignments, CoordinatorLink, Heartbeat, HeartbeatAck, LeasesReport, LinkError,
    PrimaryRole, Report,
};
use crate::ceph::{CephAccess, CephAdmin};

/// A report is retried for this long. Then the agent makes a new one.
const REPORT_DEADLINE: Duration = Duration::from_secs(10);
/// How long a report about the primary's role is tried before the sender makes a new one.
const PRIMARY_DEADLINE: Duration = Duration::from_secs(2);
/// The same for a report about the guard.
const GUARD_DEADLINE: Duration = Duration::from_secs(2);
/// Enough for the assignments of a host with thousands of VMs of the largest size.
const ANSWER_BYTES_MAX: usize = 1 << 30;

#[derive(Clone)]
pub struct ClusterLink {
    cluster: Coordinators,
    /// Only for heartbeats, so that other traffic does not delay them.
    pulse: Coordinators,
    known: KnownCoordinators,
    /// The leader's revision in the last answer to a heartbeat.
    acknowledged: watch::Sender<Revision>,
}

impl ClusterLink {
    pub fn new(cluster: Coordinators, pulse: Coordinators, known: KnownCoordinators) -> Self {
        ClusterLink { cluster, pulse, known, acknowledged: watch::Sender::new(0) }
    }

    fn client(&self) -> AgentServiceClient<Coordinators> {
        AgentServiceClient::new(self.cluster.clone()).max_decoding_message_size(ANSWER_BYTES_MAX)
    }
}

#[async_trait]
impl CoordinatorLink for ClusterLink {
    async fn heartbeat(&self, heartbeat: Heartbeat, deadline: Duration) -> Result<HeartbeatAck, LinkError> {
        let progress = heartbeat.progress.into_iter().map(|work| wire::WorkProgress {
            task: work.task.to_string(),
            percent: work.percent.into(),
            text: work.text,
        });
        let request = wire::HeartbeatRequest {
            node: heartbeat.node.to_string(),
            session: heartbeat.session,
            sequence: heartbeat.sequence,
            load: heartbeat.load,
            memory_used_mib: heartbeat.memory_used_mib,
            vms_running: heartbeat.vms_running,
            progress: progress.collect(),
            store: heartbeat.store.as_ref().map(Into::into),
            heard: heartbeat.heard.iter().map(heard).collect(),
            lacks_assignments: heartbeat.lacks_assignments,
            clock_ms: jiff::Timestamp::now().as_millisecond(),
        };
        let ack = self.pulse.heartbeat(request, deadline).await.map_err(|status| failure(&status))?;
        self.acknowledged.send_if_modified(|known| std::mem::replace(known, ack.revision) != ack.revision);
        Ok(HeartbeatAck {
            sequence: ack.sequence,
            term: ack.term,
            revision: ack.revision,
            incarnation: ack.incarnation,
            confirmed_ago: Duration::from_millis(ack.confirmed_milliseconds_ago.into()),
            loads: ack.loads.into_iter().filter_map(load).collect(),
            no_node_is_late: ack.no_node_is_late,
        })
    }

    async fn assignments(
        &self,
        node: &Name,
        guests: Vec<Uid>,
    ) -> Result<Box<dyn AssignmentStream>, LinkError> {
        let guests = guests.iter().map(Uid::to_string).collect();
        let request = wire::WatchAssignmentsRequest { node: node.to_string(), guests };
        let stream = self.client().watch_assignments(request).await.map_err(|status| failure(&status))?;
        let overdue = Overdue::new(self.acknowledged.subscribe());
        Ok(Box::new(GrpcStream { stream: stream.into_inner(), overdue, link: self.clone() }))
    }

    async fn report_primary(
        &self,
        node: &Name,
        session: u64,
        epoch: u64,
        report: PrimaryReport,
    ) -> Result<Revision, LinkError> {
        let node = node.to_string();
        let report = wire::PrimaryReport::from(report).into();
        let mut request = Request::new(wire::ReportPrimaryRequest { node, session, epoch, report });
        request.set_timeout(PRIMARY_DEADLINE);
        let answer = self.client().report_primary(request).await.map_err(|status| failure(&status))?;
        Ok(answer.into_inner().revision)
    }

    async fn report_guard(
        &self,
        node: &Name,
        session: u64,
        after: u64,
        guard: Option<Guard>,
    ) -> Result<Revision, LinkError> {
        let (node, guard) = (node.to_string(), guard.as_ref().map(Into::into));
        let mut request = Request::new(wire::ReportGuardRequest { node, session, after, guard });
        request.set_timeout(GUARD_DEADLINE);
        let answer = self.client().report_guard(request).await.map_err(|status| failure(&status))?;
        Ok(answer.into_inner().revision)
    }

    async fn report_leases(&self, report: LeasesReport) -> Result<Revision, LinkError> {
        let mut request = Request::new(wire::ReportLeasesRequest {
            node: report.node.to_string(),
            session: report.session,
            epoch: report.epoch,
            put: report.put.iter().map(Into::into).collect(),
            gone: report.gone.iter().map(Name::to_string).collect(),
        });
        request.set_timeout(REPORT_DEADLINE);
        let answer = self.client().report_leases(request).await.map_err(|status| failure(&status))?;
        Ok(answer.into_inner().revision)
    }

    async fn leave_node(
        &self,
        node: &Name,
        session: u64,
        within_seconds: u32,
    ) -> Result<Revision, LinkError> {
        let mut request =
            Request::new(wire::LeaveNodeRequest { node: node.to_string(), session, within_seconds });
        request.set_timeout(REPORT_DEADLINE);
        let answer = self.client().leave_node(request).await.map_err(|status| failure(&status))?;
        Ok(answer.into_inner().revision)
    }

    async fn report(&self, report: Report) -> Result<Revision, LinkError> {
        let mut request = Request::new(wire::ReportRequest {
            node: report.node.to_string(),
            session: report.session,
            vms: report.vms.iter().map(Into::into).collect(),
            volumes: report.volumes.iter().map(Into::into).collect(),
            node_report: report.facts.as_ref().map(|facts| wire::NodeReport { status: Some(facts.into()) }),
            request_id: report.request_id,
            guest_count: report.count.map(|count| wire::GuestCount {
                incarnation: count.incarnation,
                guests: count.guests.iter().map(Into::into).collect(),
            }),
        });
        request.set_timeout(REPORT_DEADLINE);
        let answer = self.client().report(request).await.map_err(|status| failure(&status))?;
        Ok(answer.into_inner().revision)
    }
}

fn heard((node, ago): &(Name, Duration)) -> wire::HeardNode {
    wire::HeardNode {
        node: node.to_string(),
        milliseconds_ago: u32::try_from(ago.as_millis()).unwrap_or(u32::MAX),
    }
}

/// None: this version can't read the name. The node is then shown without its load.
fn load(told: wire::LoadOfNode) -> Option<(Name, Load, Duration)> {
    let NodeLoad { load, memory_used_mib, vms_running, heartbeat_age_seconds } = told.load?;
    let age = Duration::try_from_secs_f64(heartbeat_age_seconds).ok()?;
    Some((told.node.parse().ok()?, Load { load, memory_used_mib, vms_running }, age))
}

struct GrpcStream {
    stream: Streaming<wire::Assignments>,
    overdue: Overdue,
    link: ClusterLink,
}

#[async_trait]
impl AssignmentStream for GrpcStream {
    async fn next(&mut self) -> Result<Assignments, LinkError> {
        let ClusterLink { cluster, pulse, known, .. } = &self.link;
        let told = tokio::select! {
            biased;
            told = self.stream.message() => told.map_err(|status| failure(&status))?,
            () = self.overdue.wait() => {
                cluster.reconnect_like(pulse);
                return Err(LinkError::Unavailable("it has fallen behind the leader".to_owned()));
            }
        };
        let told = told.ok_or_else(|| LinkError::Unavailable("the stream has ended".to_owned()))?;
        self.overdue.received(told.revision);
        if !told.coordinators.is_empty() {
            let addresses: Vec<String> = told.coordinators.iter().map(|c| c.address.clone()).collect();
            cluster.replace(&addresses);
            pulse.replace(&addresses);
        }
        known.update(&told);
        assignments(&told).map_err(|rejection| {
            // A newer coordinator may send what this version can't read. The earlier assignments remain valid.
            LinkError::Unavailable(format!("the assignments can't be read: {rejection}"))
        })
    }
}

fn assignments(told: &wire::Assignments) -> Result<Assignments, Rejection> {
    let at = pvc_proto::convert::FieldPath::new("assignments");
    let uids = |field: &'static str, texts: &[String]| {
        texts.iter().enumerate().map(|(i, text)| at.item(field, i).uid(text)).collect::<Result<Vec<_>, _>>()
    };
    let names = |field: &'static str, texts: &[String]| {
        texts.iter().enumerate().map(|(i, text)| at.item(field, i).name(text)).collect::<Result<Vec<_>, _>>()
    };
    Ok(Assignments {
        revision: told.revision,
        full: told.full,
        vms: told.vms.iter().map(Vm::try_from).collect::<Result<_, _>>()?,
        vms_gone: uids("vms_gone", &told.vms_gone)?,
        volumes: told.volumes.iter().map(Volume::try_from).collect::<Result<_, _>>()?,
        volumes_gone: uids("volumes_gone", &told.volumes_gone)?,
        node: told.node.as_ref().map(Node::try_from).transpose()?,
        coordinators: (!told.coordinators.is_empty())
            .then(|| {
                let each = told.coordinators.iter().enumerate();
                let named = each.map(|(i, known)| {
                    Ok((at.item("coordinators", i).name(&known.node)?, known.address.clone()))
                });
                named.collect::<Result<_, Rejection>>()
            })
            .transpose()?,
        hypervisors: node_addresses(&at.field("hypervisors"), told.hypervisors.as_ref())?.map(Vec::from_iter),
        reachable: node_addresses(&at.field("reachable"), told.reachable.as_ref())?,
        host_addresses: told
            .host_addresses
            .as_ref()
            .map(|told| host_addresses(&at.field("host_addresses"), told))
            .transpose()?,
        incarnation: told.incarnation,
        count_guests: told.count_guests,
        level: told.level,
        fence_delay_seconds: told.fence_delay_seconds,
        primary: told
            .primary
            .as_ref()
            .map(|role| {
                let (primary, floating) = primary_role(&at.field("primary"), role)?;
                Ok(PrimaryRole { primary, floating })
            })
            .transpose()?,
        networks: told.networks.iter().map(Network::try_from).collect::<Result<_, _>>()?,
        networks_gone: names("networks_gone", &told.networks_gone)?,
        leases: told.leases.iter().map(AddressLease::try_from).collect::<Result<_, _>>()?,
        leases_gone: names("leases_gone", &told.leases_gone)?,
        fixed_addresses: told
            .fixed_addresses
            .as_ref()
            .map(|fixed| fixed_addresses(&at.field("fixed_addresses"), fixed))
            .transpose()?,
        fabric: told.fabric.as_ref().map(|told| fabric(&at.field("fabric"), told)).transpose()?,
        pools: told
            .pools
            .as_ref()
            .map(|added| added.pools.iter().map(Pool::try_from).collect())
            .transpose()?,
        ceph: told.ceph.as_ref().map(|told| ceph(&at.field("ceph"), told)).transpose()?,
    })
}

fn node_addresses(
    at: &FieldPath<'_>,
    nodes: Option<&wire::NodeAddresses>,
) -> Result<Option<BTreeMap<Name, String>>, Rejection> {
    let named = |(node, address): (&String, &String)| Ok((at.name(node)?, address.clone()));
    nodes.map(|nodes| nodes.addresses.iter().map(named).collect()).transpose()
}

fn ceph(at: &FieldPath<'_>, told: &wire::CephAccess) -> Result<Option<CephAccess>, Rejection> {
    if told.fsid.is_empty() {
        return Ok(None);
    }
    let admin = CephAdmin {
        key: Secret::new(&told.admin_key),
        monitor_key: Secret::new(&told.monitor_key),
        founds: told.founds,
        begun: told.begun,
    };
    let pools = told.pools.iter().enumerate().map(|(index, pool)| at.item("pools", index).name(pool));
    Ok(Some(CephAccess {
        fsid: at.field("fsid").uid(&told.fsid)?,
        own: told.own,
        monitors: told.monitors.clone(),
        address: told.address.parse().ok(),
        restart: pvc_proto::convert::ceph_part(told.restart),
        user: told.user.clone(),
        key: Secret::new(&told.key),
        admin: (!told.admin_key.is_empty()).then_some(admin),
        pools: pools.collect::<Result<_, _>>()?,
    }))
}

/// Distinguishes a refusal by a rule from a coordinator that can't answer now.
fn failure(status: &Status) -> LinkError {
    let kind = match status.code() {
        Code::NotFound => RejectionKind::NotFound,
        Code::InvalidArgument => RejectionKind::Invalid,
        Code::FailedPrecondition => RejectionKind::Precondition,
        Code::PermissionDenied | Code::Unauthenticated => RejectionKind::Denied,
        Code::ResourceExhausted
            if status.get_details_error_info().is_some_and(|info| info.reason == "too-large") =>
        {
            RejectionKind::Exhausted
        }
        _ => return LinkError::Unavailable(status.message().to_owned()),
    };
    let details = status.get_error_details();
    let Some(info) = details.error_info().filter(|info| info.domain == pvc_coordinator::status::DOMAIN)
    else {
        return LinkError::Unavailable(status.message().to_owned());
    };
    let text = |key: &str| info.metadata.get(key).cloned().unwrap_or_default();
    let rule = match info.reason.as_str() {
        // The agent reacts to these two rules by name.
        "stale-session" => "stale-session",
        "primary-epoch" => "primary-epoch",
        _ => "refused",
    };
    let detail = format!("{} ({})", text("detail"), info.reason);
    LinkError::Rejected(Rejection::new(kind, rule, text("subject"), detail).help(text("help")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_are_told_apart_from_silence() {
        let stale = Rejection::precondition("stale-session", "node/hv1", "session 3 is over, 4 has begun");
        match failure(&pvc_coordinator::status::rejected(&stale)) {
            LinkError::Rejected(refusal) => assert_eq!(refusal.rule, "stale-session"),
            other => panic!("{other:?}"),
        }
        let gone = Rejection::not_found("node/hv1");
        assert!(matches!(failure(&pvc_coordinator::status::rejected(&gone)), LinkError::Rejected(_)));
        let away = pvc_coordinator::status::not_leader(None);
        assert!(matches!(failure(&away), LinkError::Unavailable(_)));
        // Not from a coordinator: a proxy, or a server that does not know the method.
        assert!(matches!(failure(&Status::not_found("nothing here")), LinkError::Unavailable(_)));
    }
}
