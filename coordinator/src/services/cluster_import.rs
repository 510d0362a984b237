//! `ClusterImportService`. `pvc_import::python` makes the plan; each of its parts is one command.

use futures::{StreamExt as _, stream};
use pvc_import::python::{self, Part};
use pvc_model::change::Collection;
use pvc_model::command::NetworkCommand;
use pvc_model::network::NetworkKind;
use pvc_model::{Command, Rejection};
use pvc_proto::v1;
use pvc_proto::v1::cluster_import_service_server::ClusterImportService;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

use super::caller::Caller;
use super::network::try_raw_rules;
use super::objects::Reply;
use super::shared::{Shared, refuse, reply_name};
use super::vm::host::fresh;
use crate::status;

/// Commands that wait together are committed together.
const SUBMITTED_MAX: usize = 32;

pub struct ClusterImports(pub Shared);

#[tonic::async_trait]
impl ClusterImportService for ClusterImports {
    async fn plan_cluster_import(
        &self,
        request: Request<v1::PlanClusterImportRequest>,
    ) -> Reply<v1::ClusterImport> {
        let caller = Caller::of(&request)?;
        Ok(view(self.plan(&caller, request.into_inner().request.unwrap_or_default()).await?))
    }

    async fn import_cluster(&self, request: Request<v1::ImportClusterRequest>) -> Reply<v1::ClusterImport> {
        let caller = Caller::of(&request)?;
        let mut networks = self.plan(&caller, request.into_inner()).await?;
        if let Some((part, obstacle)) =
            networks.iter().find_map(|part| Some((part, part.report.obstacles.first()?)))
        {
            return Err(refuse(Rejection { subject: part.subject.clone(), ..obstacle.clone() }));
        }
        let last_network =
            networks.iter().rposition(|part| matches!(part.command, Some(Command::Network(_))));
        let others = networks.split_off(last_network.map_or(0, |last| last + 1));
        let mut parts = Vec::new();
        for group in [networks, others] {
            let mut submitted =
                stream::iter(group).map(|part| self.submit(&caller, part)).buffered(SUBMITTED_MAX);
            while let Some(part) = submitted.next().await {
                parts.push(part?);
            }
        }
        Ok(view(parts))
    }
}

impl ClusterImports {
    async fn plan(&self, caller: &Caller, request: v1::ImportClusterRequest) -> Result<Vec<Part>, Status> {
        let (mut world, core, actor) = (fresh(&self.0).await?, self.0.core.clone(), caller.identity.clone());
        let abandoned = CancellationToken::new();
        let _guard = abandoned.clone().drop_guard();
        let plan = move || {
            let mut parts = python::plan(&request, &world)?;
            // Each command is checked against the world after those before it.
            for part in parts.iter_mut().take_while(|_| !abandoned.is_cancelled()) {
                match part.command.as_ref().map(|command| core.check(&world, command, &actor)) {
                    Some(Ok(changes)) => world.apply(&changes, world.revision),
                    Some(Err(refusal)) if refusal.rule == "name-taken" => {
                        let detail = format!(
                            "{} exists, or an earlier part of this import gets that name",
                            refusal.subject
                        );
                        part.report.obstacles.push(Rejection { detail, ..refusal }.help("--rename OLD=NEW"));
                    }
                    Some(Err(refusal)) => part.report.obstacles.push(refusal),
                    None => {}
                }
            }
            Ok(parts)
        };
        let mut parts = tokio::task::spawn_blocking(plan)
            .await
            .map_err(|error| status::internal(&error.to_string()))?
            .map_err(refuse)?;
        for Part { command, report, .. } in parts.iter_mut().filter(|part| part.report.obstacles.is_empty()) {
            if let Some(Command::Network(command)) = command
                && let NetworkCommand::CreateNetwork { vni, spec } = &**command
                && let NetworkKind::Managed(managed) = &spec.kind
            {
                report.obstacles.extend(try_raw_rules(&self.0, *vni, &managed.acl.rules).await.err());
            }
        }
        Ok(parts)
    }

    async fn submit(&self, caller: &Caller, mut part: Part) -> Result<Part, Status> {
        if let Some(command) = part.command.take() {
            part.task =
                reply_name(&self.0.submit(caller, command, "").await?, Collection::Tasks).ok().cloned();
        }
        Ok(part)
    }
}

fn view(parts: Vec<Part>) -> Response<v1::ClusterImport> {
    let view = |Part { subject, report, task, .. }| v1::ImportPart {
        subject,
        obstacles: report.obstacle_sentences(),
        settings: report.settings,
        advice: report.advice,
        task: task.map(|task| task.to_string()).unwrap_or_default(),
    };
    Response::new(v1::ClusterImport { parts: parts.into_iter().map(view).collect() })
}
