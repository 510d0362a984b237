//! `pvc vm import`: asks the cluster for the plan of a saved VM, and carries it out.

mod map;
mod send;
mod several;

use std::path::Path;

use pvc_proto::v1::{ImportVmRequest, PlanVmImportRequest, Vm, VmImportPlan};

use self::map::Map;
use super::get;
use crate::args::vm_copy::Import;
use crate::call::request_id;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::saved_vm::{Depth, SavedVm};
use crate::show::words::name;
use crate::{show, spec};

pub async fn run(cx: &mut Context<'_>, import: Import) -> Result<(), Failure> {
    let map = Map::of(&import)?;
    let [source] = &import.sources[..] else { return several::run(cx, &import, &map).await };
    let prepared = prepare(cx, &import, &map, source).await?;
    if import.dry_run {
        let plan = prepared.into_plan();
        cx.reply(&plan, |colour| show::import::plan(&plan, colour), || vec![plan.name.clone()])?;
        return if plan.obstacles.is_empty() { Ok(()) } else { Err(Failure::only_exit(Exit::Refused)) };
    }
    let vm = prepared.import(cx).await?;
    let vm_name = name(vm.meta.as_ref());
    let has_nic = vm.spec.as_ref().is_some_and(|spec| !spec.nics.is_empty());
    let hint = if has_nic { "" } else { "; it has no NIC yet: pvc vm network add" };
    cx.done(&vm, vm_name, format!("vm/{vm_name} imported from {}{hint}", source.display()))
}

/// A saved VM with its plan. Nothing is changed yet.
struct Prepared {
    saved: SavedVm,
    request: ImportVmRequest,
    plan: VmImportPlan,
}

async fn prepare(
    cx: &mut Context<'_>,
    import: &Import,
    map: &Map,
    source: &Path,
) -> Result<Prepared, Failure> {
    let depth = match (import.without_disks, import.dry_run) {
        (true, _) => Depth::Descriptor,
        (false, true) => Depth::Headers,
        (false, false) => Depth::Everything,
    };
    let mut saved = SavedVm::open(source, &mut cx.io.input)?;
    if depth != Depth::Descriptor {
        for (disk, path) in map.disks(source) {
            saved.give(&disk, &path, &mut cx.io.input)?;
        }
    }
    let mut request = options(import)?;
    let survey = saved.describe(&mut request, depth)?;
    map.apply(&mut request, &survey);
    let plan = cx.call(PlanVmImportRequest { request: Some(request.clone()) }).await?;
    Ok(Prepared { saved, request, plan })
}

fn options(import: &Import) -> Result<ImportVmRequest, Failure> {
    Ok(ImportVmRequest {
        name: import.name.clone().unwrap_or_default(),
        nics: import.nics.iter().map(|nic| spec::nic::nic(nic)).collect::<Result<_, _>>()?,
        vm: import.vm.clone().unwrap_or_default(),
        size: import.size.clone().unwrap_or_default(),
        drop_devices: import.drop_devices,
        request_id: request_id(),
        ..ImportVmRequest::default()
    })
}

impl Prepared {
    /// With the obstacle that only this computer can see.
    fn into_plan(mut self) -> VmImportPlan {
        if !self.request.files.is_empty()
            && let Err(failure) = self.saved.check(&self.plan)
        {
            self.plan.obstacles.push(failure.detail);
        }
        self.plan
    }

    async fn import(mut self, cx: &mut Context<'_>) -> Result<Vm, Failure> {
        // The cluster's refusal of an obstacle has its rule and its exit code.
        if self.plan.obstacles.is_empty() {
            self.saved.check(&self.plan)?;
        }
        let task = cx.call(self.request).await?;
        send::files(cx, &task, &self.plan, &mut self.saved).await?;
        if !cx.global.quiet {
            show::import::notes(&self.plan).for_each(|note| cx.io.note(note));
        }
        get(cx, task.subject.trim_start_matches("vm/")).await
    }
}
