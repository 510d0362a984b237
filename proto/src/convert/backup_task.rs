//! The arguments of the tasks that use a repository.

use pvc_model::backup::{BackupTask, Boot, RestoreMode, TestRun, Verdict, Work};
use pvc_model::{Name, Rejection};

use super::refuse::{FieldPath, wire_name};
use super::restore_task::{Stored, of_cluster, of_course, of_criteria, of_filter};
use super::task::number;
use crate::v1;

const MODES: [(RestoreMode, &str); 4] = [
    (RestoreMode::NewVm, "new-vm"),
    (RestoreMode::NewVolume, "new-volume"),
    (RestoreMode::InPlace, "in-place"),
    (RestoreMode::Disk, "disk"),
];

pub(super) fn arguments(job: &BackupTask) -> Vec<(&'static str, String)> {
    let mut pairs = match &job.work {
        Work::Create { plan, off_at, summary } => vec![
            ("plan", wire_name(plan.as_ref())),
            ("off_at", off_at.map(|generation| generation.to_string()).unwrap_or_default()),
            ("summary", summary.clone()),
        ],
        Work::Restore { backup, mode, replaces, boot, .. } => vec![
            ("instant", if *boot == Boot::Instant { "true" } else { "" }.to_owned()),
            ("backup", backup.clone()),
            ("mode", MODES.iter().filter(|(it, _)| it == mode).map(|(_, name)| *name).collect()),
            ("volumes", replaces.iter().map(Name::as_str).collect::<Vec<_>>().join(",")),
        ],
        Work::Remove { backup } => vec![("backup", backup.clone())],
        Work::Copy { from, plan } => vec![("from", from.to_string()), ("plan", wire_name(plan.as_ref()))],
        Work::Verify { daily, .. } => vec![("daily", daily.to_string())],
        Work::RemoveMatching(filter) => of_filter(filter),
        Work::RestoreCluster(restore) => of_cluster(restore),
        Work::Open | Work::Prune | Work::ExtendLocks | Work::Undelete | Work::SaveCluster => Vec::new(),
    };
    if let Some(TestRun { of, criteria, verdict }) = job.work.test() {
        pairs.extend([("of", of.to_string()), ("verdict", verdict.map_or("", Verdict::as_str).to_owned())]);
        pairs.extend(of_criteria(criteria));
    }
    pairs.extend(job.work.course().into_iter().flat_map(of_course));
    pairs.push(("repository", job.repository.to_string()));
    pairs.retain(|(_, value)| !value.is_empty());
    pairs
}

/// None: it is another kind of task. `at` is the path of the arguments.
pub(super) fn work(at: &FieldPath<'_>, wire: &v1::Task) -> Result<Option<Work>, Rejection> {
    let text = |key: &str| wire.arguments.get(key).map_or("", String::as_str);
    let list = |key| text(key).split(',').filter(|item| !item.is_empty());
    let stored = Stored { at, wire };
    let boot = || match wire.kind.as_str() {
        "backup.test" => {
            let criteria = stored.criteria()?;
            let verdict = Verdict::ALL.into_iter().find(|it| it.as_str() == text("verdict"));
            Ok(Boot::Test(Box::new(TestRun { of: at.field("of").uid(text("of"))?, criteria, verdict })))
        }
        _ => Ok::<_, Rejection>(if text("instant") == "true" { Boot::Instant } else { Boot::No }),
    };
    Ok(Some(match wire.kind.as_str() {
        "backup.create" => Work::Create {
            plan: at.field("plan").optional_name(text("plan"))?,
            off_at: wire.arguments.contains_key("off_at").then(|| number(at, wire, "off_at")).transpose()?,
            summary: text("summary").to_owned(),
        },
        "backup.restore" | "backup.test" => Work::Restore {
            boot: boot()?,
            course: Box::new(stored.course()?),
            backup: text("backup").to_owned(),
            mode: at.field("mode").present(MODES.iter().find(|(_, name)| *name == text("mode")))?.0,
            replaces: list("volumes").map(|name| at.field("volumes").name(name)).collect::<Result<_, _>>()?,
        },
        "backup.remove" => Work::Remove { backup: text("backup").to_owned() },
        "repository.add" => Work::Open,
        "repository.verify" => Work::Verify { daily: text("daily") == "true", repair: false },
        "repository.repair" => Work::Verify { daily: text("daily") == "true", repair: true },
        "repository.prune" => Work::Prune,
        "repository.copy" => Work::Copy {
            from: at.field("from").name(text("from"))?,
            plan: at.field("plan").optional_name(text("plan"))?,
        },
        "repository.lock" => Work::ExtendLocks,
        "repository.undelete" => Work::Undelete,
        "cluster.backup" => Work::SaveCluster,
        "backup.remove-matching" => Work::RemoveMatching(Box::new(stored.filter()?)),
        "cluster.restore" => Work::RestoreCluster(Box::new(stored.cluster(false)?)),
        "cluster.rehearse" => Work::RestoreCluster(Box::new(stored.cluster(true)?)),
        _ => return Ok(None),
    }))
}
