//! Imports several VMs, one after the other, and ends with a summary. One that fails does not stop the others.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use pvc_import::RUNNING_SOURCE;
use pvc_proto::v1::{Vm, VmImportPlan};

use super::map::Map;
use super::prepare;
use crate::args::vm_copy::Import;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::output::safe::shown;
use crate::show::import::Outcome;
use crate::show::words::name;
use crate::{download, show};

pub async fn run(cx: &mut Context<'_>, import: &Import, map: &Map) -> Result<(), Failure> {
    let of_one_vm = [
        ("--name", import.name.is_some()),
        ("--nic", !import.nics.is_empty()),
        ("--disk", !import.disks.is_empty()),
        ("--vm", import.vm.is_some()),
    ];
    if let Some((option, _)) = of_one_vm.iter().find(|(_, is_given)| *is_given) {
        return Err(Failure::usage(*option, "it is for one source"));
    }
    map.refuse_shared_disks(&import.sources)?;
    let mut summary = Summary::default();
    for source in &import.sources {
        let mut outcome = Outcome { source: source.display().to_string(), ..Outcome::default() };
        if !summary.is_stopped {
            let result = summary.take(cx, import, map, source, &mut outcome).await;
            summary.note(cx, result, &mut outcome);
        }
        summary.outcomes.push(outcome);
    }
    summary.print(cx, import)
}

#[derive(Default)]
struct Summary {
    outcomes: Vec<Outcome>,
    plans: Vec<VmImportPlan>,
    vms: Vec<Vm>,
    /// By the names of their VMs. A second source of a name could pass for the first one's continuation.
    sources: BTreeMap<String, String>,
    /// The source that has each file of a libvirt domain.
    owners: BTreeMap<PathBuf, String>,
    /// Of the first failure.
    exit: Option<Exit>,
    is_stopped: bool,
}

impl Summary {
    async fn take(
        &mut self,
        cx: &mut Context<'_>,
        import: &Import,
        map: &Map,
        source: &Path,
        outcome: &mut Outcome,
    ) -> Result<(), Failure> {
        let prepared = prepare(cx, import, map, source).await?;
        outcome.vm.clone_from(&prepared.plan.name);
        if let Some(first) = self.sources.get(&outcome.vm) {
            let failure =
                Failure::new(Exit::Conflict, &outcome.source, format!("the VM of {first} has the same name"));
            return Err(failure.rule("name-taken").help("import it alone, with --name"));
        }
        self.sources.insert(outcome.vm.clone(), outcome.source.clone());
        self.refuse_shared(prepared.saved.files_of_domain(&prepared.plan), &outcome.source)?;
        let running = prepared.plan.settings.iter().find(|setting| setting.name == RUNNING_SOURCE);
        outcome.note = running.map(|setting| setting.detail.clone()).unwrap_or_default();
        if !import.dry_run {
            let imported = prepared.import(cx).await?;
            outcome.note.extend(imported.sent);
            self.vms.push(imported.vm);
            return Ok(());
        }
        let plan = prepared.into_plan();
        if cx.is_for_people() && !cx.global.quiet {
            let text = show::import::plan(&plan, cx.io.out_colour());
            cx.io.line(format!("{}\n{text}", shown(&outcome.source)))?;
        }
        let obstacle = plan.obstacles.first().cloned();
        self.plans.push(plan);
        obstacle.map_or(Ok(()), |detail| Err(Failure { detail, ..Failure::only_exit(Exit::Refused) }))
    }

    fn refuse_shared(&mut self, files: Vec<PathBuf>, source: &str) -> Result<(), Failure> {
        for file in files {
            let first = self.owners.entry(file.clone()).or_insert_with(|| source.to_owned());
            if first.as_str() != source {
                let detail = format!("{} is also taken for the VM of {first}", file.display());
                return Err(Failure::new(Exit::Refused, source, detail)
                    .rule("file-of-one-disk")
                    .help("keep each VM in a directory of its own; if both may have this file, import them separately"));
            }
        }
        Ok(())
    }

    fn note(&mut self, cx: &mut Context<'_>, result: Result<(), Failure>, outcome: &mut Outcome) {
        if let Err(failure) = &result {
            failure.print(cx.io);
            self.exit.get_or_insert(failure.exit);
            self.is_stopped = download::can_resume(failure);
        }
        outcome.result = Some(result.map_err(|failure| failure.detail));
    }

    fn print(self, cx: &mut Context<'_>, import: &Import) -> Result<(), Failure> {
        let table = |colour| show::import::summary(&self.outcomes, import.dry_run, import.ahead, colour);
        if import.dry_run {
            cx.reply(&self.plans, table, || self.plans.iter().map(|plan| plan.name.clone()).collect())?;
        } else {
            cx.reply(&self.vms, table, || {
                self.vms.iter().map(|vm| name(vm.meta.as_ref()).to_owned()).collect()
            })?;
        }
        self.exit.map_or(Ok(()), |exit| Err(Failure::only_exit(exit)))
    }
}
