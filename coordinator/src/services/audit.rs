//! Merges the audit logs of all coordinators.

use std::time::Duration;

use futures::future::join_all;
use pvc_model::node::NodeRole;
use pvc_model::{Name, Node};
use pvc_proto::internal::v1::{AuditGap, AuditPart};
use pvc_proto::v1::{ListAuditRequest, ListAuditResponse};
use tonic::Status;

use super::hosts::in_time_of;
use super::peer::{look, peer};
use super::shared::{Shared, refuse};
use crate::audit::query::{Key, Query};
use crate::status;

/// A search may read all files.
const READ_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn read_own(shared: &Shared, request: &ListAuditRequest) -> Result<AuditPart, Status> {
    let (query, log, core) =
        (Query::parse(request).map_err(refuse)?, shared.audit.clone(), shared.core.clone());
    let part =
        tokio::task::spawn_blocking(move || log.read(&core, &query)).await.map_err(|_| status::stopping())?;
    part.map_err(|error| {
        status::unreachable(
            &format!("node/{}", shared.node),
            &format!("its audit log can't be read: {error}"),
        )
    })
}

async fn read(shared: &Shared, node: &Node, request: &ListAuditRequest) -> Result<AuditPart, Status> {
    if node.meta.name == shared.node {
        return read_own(shared, request).await;
    }
    // A dead host must not cost the long timeout.
    look(shared, node).await?;
    in_time_of(READ_TIMEOUT, &node.meta.name, peer(shared, node)?.read_audit(request.clone())).await
}

pub(super) async fn list(
    shared: &Shared,
    mut request: ListAuditRequest,
) -> Result<ListAuditResponse, Status> {
    // With a quorum, this replica then has every acknowledged change.
    let world = shared.world(0).await.unwrap_or_else(|_| shared.core.world());
    // Entries name a network by its number.
    let network = request.about.trim().strip_prefix("network/").and_then(|name| name.parse::<Name>().ok());
    if let Some(network) = network.and_then(|name| world.network(&name).ok()) {
        request.about = format!("network/{}", network.vni);
    }
    let query = Query::parse(&request).map_err(refuse)?;
    let nodes: Vec<_> = world.nodes.values().filter(|node| node.spec.role == NodeRole::Coordinator).collect();
    let parts = join_all(nodes.iter().map(|node| read(shared, node, &request)).collect::<Vec<_>>()).await;
    let (mut entries, mut gaps, mut lacking) = (Vec::new(), Vec::new(), None::<Vec<AuditGap>>);
    let mut is_cut_at = None;
    for (node, part) in nodes.iter().zip(parts) {
        match part {
            Ok(part) => {
                // What follows a coordinator's last entry may be missing, if its page was full.
                let (_, next) = query.page(part.entries.clone());
                is_cut_at = is_cut_at.max(next.as_ref().map(Key::of));
                entries.extend(part.entries);
                lacking = Some(lacking.map_or(part.gaps.clone(), |others| common(&others, &part.gaps)));
            }
            Err(status) => gaps.push(format!(
                "the accesses and refusals at {} are missing: {}",
                node.meta.name,
                status.message()
            )),
        }
    }
    let lacking = lacking.ok_or_else(|| status::unreachable("cluster", &gaps.join("; ")))?;
    gaps.extend(lacking.iter().map(|gap| {
        format!("no coordinator that answers has the changes of revisions {} to {}", gap.first, gap.last)
    }));
    entries.retain(|entry| Some(Key::of(entry)) > is_cut_at);
    let (entries, next) = query.page(entries);
    let last = entries.last().filter(|_| next.is_some() || is_cut_at.is_some());
    Ok(ListAuditResponse {
        next_cursor: last.map(|last| Key::of(last).cursor()).unwrap_or_default(),
        entries,
        gaps,
    })
}

fn common(some: &[AuditGap], others: &[AuditGap]) -> Vec<AuditGap> {
    let both = some.iter().flat_map(|a| {
        others.iter().map(move |b| AuditGap { first: a.first.max(b.first), last: a.last.min(b.last) })
    });
    both.filter(|gap| gap.first <= gap.last).take(100).collect()
}
