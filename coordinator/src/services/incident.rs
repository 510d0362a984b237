//! `IncidentService`.

use pvc_model::fault::{Severity, UNFENCEABLE};
use pvc_model::incident::Incident;
use pvc_model::written::{clip, counted};
use pvc_model::{World, plan};
use pvc_proto::convert::incident_view;
use pvc_proto::v1;
use pvc_proto::v1::incident_service_server::IncidentService;
use tonic::{Request, Response};

use super::answers::Answers;
use super::objects::{Reply, Shown};
use super::quorum::STALLED;
use super::shared::Shared;
use super::{states, support};

const PROBLEMS_MAX: usize = 5;

pub struct Incidents(pub Shared);

impl Shown for Incident {
    type Message = v1::Incident;

    fn message(shared: &Shared, world: &World, incident: &Self) -> v1::Incident {
        incident_view(world, incident, shared.wall_now())
    }
}

#[tonic::async_trait]
impl IncidentService for Incidents {
    async fn list_incidents(
        &self,
        request: Request<v1::ListIncidentsRequest>,
    ) -> Reply<v1::ListIncidentsResponse> {
        let open = request.get_ref().open;
        self.0.list(request.into_inner(), |_| Ok(move |incident: &Incident| !(open && incident.closed))).await
    }

    async fn get_quorum(&self, _: Request<v1::GetQuorumRequest>) -> Reply<v1::Quorum> {
        Ok(Response::new(self.0.quorum.view(&self.0)))
    }

    async fn check_cluster(&self, _: Request<v1::CheckClusterRequest>) -> Reply<v1::ClusterCheck> {
        let check = match self.0.quorum.outage(&self.0).filter(|outage| !outage.others_have_leader) {
            Some(outage) => v1::ClusterCheck {
                severity: v1::Severity::Critical.into(),
                summary: outage.message(&self.0.node),
                figures: [].into(),
            },
            None => check(&self.0, &self.0.world(0).await?),
        };
        Ok(Response::new(check))
    }

    type GetSupportReportStream = Answers<v1::ReportFile>;

    async fn get_support_report(
        &self,
        _: Request<v1::GetSupportReportRequest>,
    ) -> Reply<Self::GetSupportReportStream> {
        Ok(Response::new(support::report(&self.0)))
    }
}

/// Acknowledged faults don't count, and an incident counts through its faults.
fn check(shared: &Shared, world: &World) -> v1::ClusterCheck {
    let (now, faults) =
        (shared.wall_now(), world.faults.values().filter(|fault| fault.acknowledged_by.is_none()));
    let mut problems: Vec<(Severity, String)> = faults
        // Its nodes are listed below.
        .filter(|fault| fault.meta.name.as_str() != UNFENCEABLE)
        .map(|fault| {
            let incident = world.open_incidents().find(|incident| incident.explains(fault, now));
            (
                Severity::of(&fault.meta.name),
                incident.map_or_else(
                    || format!("{}: {}", fault.subject, clip(&fault.message, 200)),
                    Incident::title,
                ),
            )
        })
        .collect();
    let acknowledged = world
        .faults
        .values()
        .find(|fault| fault.meta.name.as_str() == UNFENCEABLE && fault.acknowledged_by.is_some());
    let unfenceable = plan::unfenceable(world).filter(|node| {
        acknowledged.is_none_or(|fault| !fault.affected.contains_key(&format!("node/{node}")))
    });
    problems.extend(unfenceable.map(|node| (Severity::Warning, format!("{node} can't be fenced"))));
    problems.extend(
        shared
            .audit
            .problem()
            .map(|_| (Severity::Warning, format!("{} can't write its audit log", shared.node))),
    );
    // The world has all that is committed. If later entries still wait here, then the leader can't commit them.
    let store = shared.core.store().status().borrow().clone();
    if store.is_stalled() && store.applied >= world.revision {
        problems.push((Severity::Critical, STALLED.to_owned()));
    }
    problems.sort_by_key(|(severity, _)| std::cmp::Reverse(*severity));
    let (severity, mut seen) =
        (problems.first().map(|(severity, _)| *severity), std::collections::HashSet::new());
    let mut texts: Vec<String> =
        problems.into_iter().map(|(_, text)| text).filter(|text| seen.insert(text.clone())).collect();
    if texts.len() > PROBLEMS_MAX {
        let more = texts.split_off(PROBLEMS_MAX).len();
        texts.push(format!("and {more} more"));
    }
    let reachable = world.nodes.values().filter(|node| node.is_reachable()).count();
    let running = world.vms.values().filter(|vm| states::is_running(world, vm)).count();
    let figures = [
        ("nodes", world.nodes.len()),
        ("nodes_reachable", reachable),
        ("vms", world.vms.len()),
        ("vms_running", running),
        ("faults", world.faults.len()),
    ];
    v1::ClusterCheck {
        severity: severity.map_or(v1::Severity::Unspecified, Into::into).into(),
        summary: if texts.is_empty() {
            format!("{} reachable, {} running", counted(reachable, "node"), counted(running, "VM"))
        } else {
            texts.join("; ")
        },
        figures: figures.into_iter().map(|(name, count)| (name.to_owned(), count as u64)).collect(),
    }
}
