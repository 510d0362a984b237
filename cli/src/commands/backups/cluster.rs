//! `pvc cluster restore --from`: shows the plan, asks, and follows the task.

use pvc_proto::v1::{
    ClusterRestorePlan, PlanClusterRestoreRequest, Rehearsal, RestoreAction, RestoreFromRepositoryRequest,
    TestCriteria,
};

use super::access::{credentials, secret, spec};
use crate::args::cluster_restore::Choices;
use crate::args::repository::FromRepository;
use crate::call::request_id;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::{follow, show};

/// The name of the repository that it adds.
const RESTORED: &str = "restored";
const TAKE_OVER: &str =
    "The old cluster must be off, or on another network: this one takes over its VMs' addresses";

pub async fn restore(cx: &mut Context<'_>, options: FromRepository, choices: Choices) -> Result<(), Failure> {
    let mut request = request(cx, &options, &choices)?;
    // Nobody reads a plan then, and an older cluster has none. That one would ignore the choices, so they need the plan.
    if cx.global.yes && choices.are_default() {
        let task = cx.call(request).await?;
        return follow::finish(cx, task, options.wait).await;
    }
    let plan = plan(cx, &request).await?;
    if choices.dry_run {
        let subjects = || plan.parts.iter().map(|part| part.subject.clone()).collect();
        cx.reply(&plan, |colour| show::restore::cluster(&plan, colour), subjects)?;
        let is_complete = plan.parts.iter().all(|part| part.action() != RestoreAction::Missing);
        return if is_complete { Ok(()) } else { Err(Failure::only_exit(Exit::Refused)) };
    }
    if !cx.global.quiet || !cx.global.yes {
        cx.io.note(show::restore::cluster(&plan, false));
    }
    if !choices.rehearse {
        cx.confirm("cluster", TAKE_OVER)?;
    }
    request.state = plan.state.map(|state| state.id).unwrap_or_default();
    let task = cx.call(request).await?;
    follow::finish(cx, task, options.wait).await
}

async fn plan(
    cx: &mut Context<'_>,
    request: &RestoreFromRepositoryRequest,
) -> Result<ClusterRestorePlan, Failure> {
    cx.call(PlanClusterRestoreRequest { request: Some(request.clone()) }).await
}

fn request(
    cx: &mut Context<'_>,
    options: &FromRepository,
    choices: &Choices,
) -> Result<RestoreFromRepositoryRequest, Failure> {
    let from = options.from.clone().unwrap_or_default();
    let rehearsal = choices.rehearse.then(|| Rehearsal {
        criteria: Some(super::criteria(
            TestCriteria::default(),
            choices.text.clone(),
            choices.command.clone(),
            choices.within,
        )),
        hold_seconds: choices.hold.unwrap_or_default().as_secs().try_into().unwrap_or(u32::MAX),
    });
    let mut request = RestoreFromRepositoryRequest {
        repository: from.clone(),
        pools: options.pools.iter().cloned().collect(),
        start: options.start,
        cluster: choices.cluster.clone().unwrap_or_default(),
        at: choices.at.clone().unwrap_or_default(),
        state: choices.state.clone().unwrap_or_default(),
        tags: choices.tags.clone(),
        instant: choices.instant,
        rehearsal,
        request_id: request_id(),
        ..Default::default()
    };
    if from.contains('/') {
        RESTORED.clone_into(&mut request.repository);
        request.spec = Some(spec(from, &options.s3)?);
        request.key = secret(cx, "key", "--key-file", options.key_file.as_deref())?;
        request.credentials = credentials(cx, &options.s3)?;
    }
    Ok(request)
}
