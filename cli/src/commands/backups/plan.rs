//! `pvc backup plan`.

use jiff::tz::TimeZone;
use pvc_proto::v1::{
    BackupPlan, BackupPlanSpec, CreateBackupPlanRequest, DeleteBackupPlanRequest, GetBackupPlanRequest,
    ListBackupPlansRequest, RunBackupPlanRequest, UpdateBackupPlanRequest, WatchAllRequest,
};

use crate::args::Watch;
use crate::args::backup::{PlanCommand, PlanList, PlanSettings};
use crate::call::request_id;
use crate::context::Context;
use crate::failure::Failure;
use crate::listing::{self, Listing};
use crate::show;

pub async fn run(cx: &mut Context<'_>, command: PlanCommand) -> Result<(), Failure> {
    match command {
        PlanCommand::Add(settings) => {
            let time_zone = TimeZone::system().iana_name().unwrap_or_default().to_owned();
            let defaults =
                BackupPlanSpec { time_zone, volumes: settings.tags.is_empty(), ..Default::default() };
            let (name, spec) = (settings.name.clone(), Some(changed(defaults, *settings)));
            let plan = cx
                .call(CreateBackupPlanRequest { name: name.clone(), spec, request_id: request_id() })
                .await?;
            cx.done(&plan, &name, format!("backup-plan/{name} created; {}", show::backup::next_run(&plan)))
        }
        PlanCommand::Modify(settings) => {
            refuse_empty_retention(&settings)?;
            let name = settings.name.clone();
            let old = cx.call(GetBackupPlanRequest { name: name.clone(), consistency: 0 }).await?;
            let request = UpdateBackupPlanRequest {
                name: name.clone(),
                spec: Some(changed(old.spec.unwrap_or_default(), *settings)),
                expected_revision: old.meta.map_or(0, |meta| meta.revision),
                update_mask: None,
                request_id: request_id(),
            };
            let plan = cx.call(request).await?;
            cx.done(&plan, &name, format!("backup-plan/{name} changed; {}", show::backup::next_run(&plan)))
        }
        PlanCommand::List(list) => listing::run(cx, &list, Watch::default()).await,
        PlanCommand::Info { name } => {
            let plan = cx.call(GetBackupPlanRequest { name: name.clone(), consistency: 0 }).await?;
            cx.reply(&plan, |colour| show::backup::plan(&plan, colour), || vec![name])
        }
        PlanCommand::Run { name } => {
            let plan = cx.call(RunBackupPlanRequest { name: name.clone(), request_id: request_id() }).await?;
            cx.done(
                &plan,
                &name,
                format!("backup-plan/{name} runs now; follow it with: pvc backup status --watch"),
            )
        }
        PlanCommand::Remove { name } => {
            let reply = cx
                .call(DeleteBackupPlanRequest {
                    name: name.clone(),
                    expected_revision: 0,
                    request_id: request_id(),
                })
                .await?;
            cx.done(&reply, &name, format!("backup-plan/{name} removed; its backups stay"))
        }
    }
}

/// The cluster reads an empty retention as the default one, which may be shorter than the plan's.
fn refuse_empty_retention(settings: &PlanSettings) -> Result<(), Failure> {
    let is_empty = |text: Option<&str>| text.is_some_and(|text| text.trim().is_empty());
    let option = if is_empty(settings.keep.as_deref()) {
        "--keep"
    } else if is_empty(settings.copy_keep.as_deref()) && !is_empty(settings.copy_to.as_deref()) {
        "--copy-keep"
    } else {
        return Ok(());
    };
    Err(Failure::usage(option, "it is empty, and backups could expire")
        .help("give a list, such as 7d,4w,12m"))
}

fn changed(old: BackupPlanSpec, new: PlanSettings) -> BackupPlanSpec {
    let copy_to = new.copy_to.or(old.copy_to).unwrap_or_default();
    let old_copy_keep = if copy_to.is_empty() { String::new() } else { old.copy_keep };
    BackupPlanSpec {
        copy_to: Some(copy_to),
        copy_keep: new.copy_keep.unwrap_or(old_copy_keep),
        repository: new.to.unwrap_or(old.repository),
        tags: if new.tags.is_empty() && !new.all { old.tags } else { new.tags },
        volumes: new.volumes.unwrap_or(old.volumes),
        at: new.at.unwrap_or(old.at),
        every_seconds: new
            .every
            .map_or(old.every_seconds, |every| every.as_secs().try_into().unwrap_or(u32::MAX)),
        days: match new.days.as_slice() {
            [] => old.days,
            [all] if all.eq_ignore_ascii_case("all") => Vec::new(),
            _ => new.days,
        },
        time_zone: new.time_zone.unwrap_or(old.time_zone),
        keep: new.keep.unwrap_or(old.keep),
        rate_bytes: new.rate.unwrap_or(old.rate_bytes),
        paused: new.paused.unwrap_or(old.paused),
        test_days: new.test.unwrap_or(old.test_days),
        test_criteria: Some(super::criteria(
            old.test_criteria.unwrap_or_default(),
            new.test_text,
            new.test_command,
            new.test_within,
        )),
    }
}

impl Listing for PlanList {
    type Request = ListBackupPlansRequest;
    type Watch = WatchAllRequest;

    fn request(&self) -> ListBackupPlansRequest {
        ListBackupPlansRequest::default()
    }

    fn watch(&self, _: u64) -> Option<WatchAllRequest> {
        None
    }

    fn table(plans: &[&BackupPlan], colour: bool) -> String {
        show::backup::plans(plans, colour)
    }
}
