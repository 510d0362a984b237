//! `pvc cluster import`: sends the backup of a Python PVC, and follows the tasks that adopt its disks.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::Path;
use std::time::Duration;

use pvc_proto::v1::{self, ClusterImport, ImportClusterRequest, PlanClusterImportRequest, TaskState};

use crate::args::cluster_import::{Import, RuleOrder};
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::output::safe::shown;
use crate::{follow, show};

/// Most of it is logs, which are not sent.
const FILE_BYTES_MAX: u64 = 256 << 20;
/// For thousands of VMs.
const TIMEOUT: Duration = Duration::from_secs(600);

pub async fn run(cx: &mut Context<'_>, import: Import) -> Result<(), Failure> {
    cx.global.timeout.get_or_insert(TIMEOUT);
    let request = ImportClusterRequest {
        names: pairs("--rename", &import.names)?,
        networks: pairs("--network", &import.networks)?,
        pools: pairs("--pool", &import.pools)?,
        backup: read(&import.file)?,
        vms: import.vms,
        drop_devices: import.drop_devices,
        rule_order: match import.rule_order {
            None => v1::RuleOrder::Unspecified,
            Some(RuleOrder::Listed) => v1::RuleOrder::Listed,
            Some(RuleOrder::Applied) => v1::RuleOrder::Applied,
        }
        .into(),
        request_id: crate::call::request_id(),
    };
    let subjects = |plan: &ClusterImport| plan.parts.iter().map(|part| part.subject.clone()).collect();
    if import.dry_run {
        let plan = cx.call(PlanClusterImportRequest { request: Some(request) }).await?;
        cx.reply(&plan, |colour| show::import::cluster_plan(&plan, colour), || subjects(&plan))?;
        let is_possible = plan.parts.iter().all(|part| part.obstacles.is_empty());
        return if is_possible { Ok(()) } else { Err(Failure::only_exit(Exit::Refused)) };
    }
    let begun = cx.call(request).await?;
    if !cx.global.quiet || !cx.is_for_people() {
        cx.reply(&begun, |colour| show::import::cluster_changes(&begun, colour), || subjects(&begun))?;
    }
    if import.wait.no_wait { Ok(()) } else { wait(cx, &begun).await }
}

/// One that fails does not stop the others.
async fn wait(cx: &mut Context<'_>, begun: &ClusterImport) -> Result<(), Failure> {
    let (mut failed, mut count) = (0, 0);
    for part in begun.parts.iter().filter(|part| !part.task.is_empty()) {
        let task = follow::to_its_end(cx, &part.task).await?;
        count += 1;
        if task.state() != TaskState::Succeeded {
            failed += 1;
            cx.io.note(shown(&format!("{} is not imported: {}", part.subject, task.message)));
        }
    }
    if failed > 0 {
        let detail =
            format!("{failed} of {count} VMs and volumes are not imported; their images are as they were");
        return Err(Failure::new(Exit::TaskFailed, "cluster", detail)
            .rule("task-failed")
            .help("the same command imports the rest"));
    }
    if !cx.global.quiet {
        cx.io.note(format!("VMs and volumes imported: {count}"));
    }
    Ok(())
}

/// From the values of an option that is OLD=NEW.
pub(super) fn pairs(option: &str, values: &[String]) -> Result<BTreeMap<String, String>, Failure> {
    let pair = |value: &String| match value.split_once('=') {
        Some((old, new)) => Ok((old.to_owned(), new.to_owned())),
        None => Err(Failure::usage(format!("{option} {value}"), "it must be OLD=NEW")),
    };
    values.iter().map(pair).collect()
}

fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    let refuse = |detail: String| Failure::usage(path.display().to_string(), detail);
    let mut bytes = Vec::new();
    let read =
        std::fs::File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    if read.map_err(|error| refuse(error.to_string()))? as u64 > FILE_BYTES_MAX {
        return Err(refuse(format!("it has more than {} MiB", FILE_BYTES_MAX >> 20)).rule("too-large"));
    }
    pvc_import::python::compact(&bytes)
        .map_err(|refusal| refuse(refusal.detail).rule(refusal.rule).help(refusal.help))
}
