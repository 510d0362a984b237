//! `PlanningService`. Its queries can pass over all nodes or networks, so they run outside the async threads.

use pvc_model::network::connectivity;
use pvc_model::{Rejection, plan};
use pvc_proto::v1::planning_service_server::PlanningService;
use pvc_proto::{convert, v1};
use tonic::{Request, Response};

use super::caller::Identified;
use super::objects::Reply;
use super::shared::{Shared, name, refuse};
use crate::status;

pub struct Planning(pub Shared);

#[tonic::async_trait]
impl PlanningService for Planning {
    async fn plan_fit(&self, request: Request<v1::PlanFitRequest>) -> Reply<v1::FitPlan> {
        let caller = Identified::of(&request)?;
        let request = request.into_inner();
        let vm = name("vm", "name", &request.name)?;
        let world = self.0.world(request.consistency).await?;
        compute(move || {
            let fit = plan::fit(&world, world.vm(&vm)?, |other| caller.vm(&world, &other.meta.name).is_ok());
            Ok(convert::fit_plan(fit, world.revision))
        })
        .await
    }

    async fn check_connectivity(
        &self,
        request: Request<v1::CheckConnectivityRequest>,
    ) -> Reply<v1::Connectivity> {
        let request = request.into_inner();
        let (source, destination, service) = convert::connection(&request).map_err(refuse)?;
        let world = self.0.world(request.consistency).await?;
        compute(move || {
            let paths = connectivity::check(&world, &source, &destination, service)?;
            Ok(convert::connectivity(paths, world.revision))
        })
        .await
    }
}

async fn compute<T: Send + 'static>(
    query: impl FnOnce() -> Result<T, Rejection> + Send + 'static,
) -> Reply<T> {
    let result = tokio::task::spawn_blocking(query).await.map_err(|_| status::stopping())?;
    result.map(Response::new).map_err(refuse)
}
