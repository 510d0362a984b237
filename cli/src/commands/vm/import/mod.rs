//! `pvc vm import`: asks the cluster for the plan of a saved VM, and carries it out.

mod ahead;
mod files;
mod map;
mod send;
mod several;

use std::path::Path;

use pvc_model::written::show_bytes;
use pvc_proto::v1::{ImportVmRequest, PlanVmImportRequest, Vm, VmImportPlan};

use self::map::{DiskSource, Map};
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
    let Imported { vm, sent } = prepared.import(cx).await?;
    let vm_name = name(vm.meta.as_ref());
    let has_nic = vm.spec.as_ref().is_some_and(|spec| !spec.nics.is_empty());
    let (result, hint) = match (import.ahead, has_nic) {
        (true, _) => ("copied ahead", "; shut the source down, and import it again without --ahead"),
        (false, true) => ("imported", ""),
        (false, false) => ("imported", "; it has no NIC yet: pvc vm network add"),
    };
    let sent = sent.map(|sent| format!(" ({sent})")).unwrap_or_default();
    cx.done(&vm, vm_name, format!("vm/{vm_name} {result} from {}{sent}{hint}", source.display()))
}

struct Imported {
    vm: Vm,
    /// "12 MiB of 20 GiB sent". None: it was not copied ahead.
    sent: Option<String>,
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
    let mut request = options(import)?;
    for (disk, given) in map.disks(source).into_iter().filter(|_| depth != Depth::Descriptor) {
        match given {
            DiskSource::File(path) => saved.give(&disk, &path, &mut cx.io.input)?,
            DiskSource::Rbd(image) => drop(request.images.insert(disk, image)),
        }
    }
    let survey = saved.describe(&mut request, depth)?;
    map.apply(&mut request, &survey);
    if map.has_mappings() && pvc_import::ending(&request.descriptor_name) == "yaml" {
        cx.io.note(format!(
            "{} is an export, whose networks and pools are not mapped: use --nic and --pool",
            source.display()
        ));
    }
    let plan = cx.call(PlanVmImportRequest { request: Some(request.clone()) }).await?;
    let is_new = request.ahead || request.bus != 0 || !request.buses.is_empty() || !request.images.is_empty();
    if is_new && plan.spec.is_none() {
        let detail = "the cluster has an older version, which ignores --ahead, --bus and rbd:";
        return Err(Failure::new(Exit::Other, source.display().to_string(), detail).help("upgrade it first"));
    }
    saved.refuse_file_of_neighbour(&plan)?;
    Ok(Prepared { saved, request, plan })
}

fn options(import: &Import) -> Result<ImportVmRequest, Failure> {
    Ok(ImportVmRequest {
        name: import.name.clone().unwrap_or_default(),
        nics: import.nics.iter().map(|nic| spec::nic::nic(nic)).collect::<Result<_, _>>()?,
        vm: import.vm.clone().unwrap_or_default(),
        size: import.size.clone().unwrap_or_default(),
        drop_devices: import.drop_devices,
        ahead: import.ahead,
        use_copy: true,
        request_id: request_id(),
        ..ImportVmRequest::default()
    })
}

impl Prepared {
    /// With the obstacle that only this computer can see.
    fn into_plan(mut self) -> VmImportPlan {
        if !self.request.files.is_empty()
            && let Err(failure) = self.saved.check(&self.plan, self.request.ahead)
        {
            self.plan.obstacles.push(failure.detail);
        }
        self.plan
    }

    async fn import(mut self, cx: &mut Context<'_>) -> Result<Imported, Failure> {
        // The cluster's refusal of an obstacle has its rule and its exit code.
        if self.plan.obstacles.is_empty() {
            self.saved.check(&self.plan, self.request.ahead)?;
        }
        let is_ahead = self.request.ahead;
        let task = cx.call(self.request).await?;
        let sent = send::files(cx, &task, &self.plan, &mut self.saved, is_ahead).await?;
        if !cx.global.quiet {
            show::import::notes(&self.plan).for_each(|note| cx.io.note(note));
        }
        let size = task.files.iter().filter(|file| files::is_disk(file)).map(|file| file.size_bytes).sum();
        let sent = sent.map(|bytes| format!("{} of {} sent", show_bytes(bytes), show_bytes(size)));
        Ok(Imported { vm: get(cx, task.subject.trim_start_matches("vm/")).await?, sent })
    }
}
