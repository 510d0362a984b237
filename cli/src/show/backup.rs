//! Backups, backup plans, and how well each VM is backed up.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use pvc_model::backup::{DAY_SECONDS, short};
use pvc_model::written::show_bytes;
use pvc_proto::v1::{
    Backup, BackupFile, BackupFileKind, BackupHealth, BackupPlan, BackupPlanSpec, BackupState, TestVerdict,
};

use super::words::{between, choice, name, time};
use crate::output::Tone;
use crate::output::page::Page;
use crate::output::table::{self, Cell, Columns, figures, optional, text};

/// A backup in a list.
struct Listed<'a> {
    backup: &'a Backup,
    /// Another VM or volume in the list has had its name.
    has_namesake: bool,
    /// The list has the backups of several clusters.
    is_mixed: bool,
}

pub(super) fn size(backup: &Backup) -> String {
    match backup.disks.iter().map(|disk| disk.size_bytes).fold(0, u64::saturating_add) {
        0 => String::new(),
        bytes => show_bytes(bytes),
    }
}

const STATES: &Columns<BackupState> = &[
    (text("VM"), |it| name(it.meta.as_ref()).into()),
    (text("STATE"), |it| Cell::toned(choice(it.health().as_str_name(), "BACKUP_HEALTH_"), tone(it.health()))),
    (text("PLANS"), |it| it.plans.join(",").into()),
    (text("LAST GOOD"), |it| time(it.backup_time.as_ref()).into()),
    (optional("AGE"), |it| {
        let now = pbjson_types::Timestamp { seconds: Timestamp::now().as_second(), nanos: 0 };
        between(it.backup_time.as_ref(), Some(&now)).into()
    }),
    (optional("ID"), |it| short(&it.backup_id).into()),
    (optional("REPOSITORY"), |it| (&it.repository).into()),
    (optional("TEST"), |it| match &it.test {
        Some(test) => {
            let tone = if test.verdict() == TestVerdict::Failed { Tone::Bad } else { Tone::Plain };
            Cell::toned(
                format!(
                    "{} {}",
                    choice(test.verdict().as_str_name(), "TEST_VERDICT_"),
                    time(test.time.as_ref())
                ),
                tone,
            )
        }
        None => "".into(),
    }),
    (optional("NOTE"), |it| match it.test.as_ref().filter(|test| test.verdict() == TestVerdict::Failed) {
        Some(test) if it.failure.is_empty() => (&test.message).into(),
        _ if it.failure.is_empty() && !it.left_out.is_empty() => {
            format!("left out: {}", it.left_out.join(", ")).into()
        }
        _ => (&it.failure).into(),
    }),
];

const FILES: &Columns<BackupFile> = &[
    (text("NAME"), |it| (&it.name).into()),
    (text("KIND"), |it| choice(it.kind().as_str_name(), "BACKUP_FILE_KIND_").into()),
    (figures("SIZE"), |it| {
        if it.kind() == BackupFileKind::File { show_bytes(it.size_bytes) } else { String::new() }.into()
    }),
    (text("MODIFIED"), |it| time(it.modify_time.as_ref()).into()),
];

const PLANS: &Columns<BackupPlan> = &[
    (text("NAME"), |it| name(it.meta.as_ref()).into()),
    (text("REPOSITORY"), |it| spec(it).repository.into()),
    (text("COVERS"), |it| covers(&spec(it)).into()),
    (text("WHEN"), |it| when(&spec(it)).into()),
    (text("KEEP"), |it| spec(it).keep.into()),
    (optional("COPY TO"), |plan| spec(plan).copy_to.unwrap_or_default().into()),
    (text("NEXT"), |it| next(it).into()),
];

fn tone(health: BackupHealth) -> Tone {
    match health {
        BackupHealth::Good => Tone::Good,
        BackupHealth::Failed | BackupHealth::Overdue | BackupHealth::Damaged | BackupHealth::Incomplete => {
            Tone::Bad
        }
        BackupHealth::Uncovered | BackupHealth::Running | BackupHealth::Pending => Tone::Busy,
        BackupHealth::Unspecified => Tone::Plain,
    }
}

fn spec(plan: &BackupPlan) -> BackupPlanSpec {
    plan.spec.clone().unwrap_or_default()
}

fn covers(spec: &BackupPlanSpec) -> String {
    let vms =
        if spec.tags.is_empty() { "all VMs".to_owned() } else { format!("tag {}", spec.tags.join(",")) };
    if spec.volumes { format!("{vms}, images, unused volumes") } else { vms }
}

fn when(spec: &BackupPlanSpec) -> String {
    let every = match spec.every_seconds {
        DAY_SECONDS => String::new(),
        seconds if seconds % 3600 == 0 => format!(", every {}h", seconds / 3600),
        seconds if seconds % 60 == 0 => format!(", every {}m", seconds / 60),
        seconds => format!(", every {seconds}s"),
    };
    format!("{} {} {}{every}", spec.days.join(","), spec.at, spec.time_zone).trim_start().to_owned()
}

fn next(plan: &BackupPlan) -> String {
    if spec(plan).paused { "paused".to_owned() } else { time(plan.next_time.as_ref()) }
}

pub fn next_run(plan: &BackupPlan) -> String {
    if spec(plan).paused { "it is paused".to_owned() } else { format!("it runs next at {}", next(plan)) }
}

pub fn table(backups: &[Backup], colour: bool) -> String {
    let columns: &Columns<Listed<'_>> = &[
        (text("ID"), |row| short(&row.backup.id).into()),
        (text("OF"), |row| (&row.backup.subject).into()),
        (text("TIME"), |row| time(row.backup.time.as_ref()).into()),
        (optional("PLAN"), |row| (&row.backup.plan).into()),
        (figures("SIZE"), |row| size(row.backup).into()),
        (optional("DISKS"), |row| {
            row.backup.disks.iter().map(|disk| disk.volume.as_str()).collect::<Vec<_>>().join(",").into()
        }),
        (optional("UID"), |row| if row.has_namesake { short(&row.backup.subject_uid) } else { "" }.into()),
        (optional("CLUSTER"), |row| if row.is_mixed { short(&row.backup.cluster_id) } else { "" }.into()),
        (optional("NOTE"), |row| Cell::toned(if row.backup.damaged { "damaged" } else { "" }, Tone::Bad)),
    ];
    let mut uids: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for backup in backups {
        uids.entry(&backup.subject).or_default().insert(&backup.subject_uid);
    }
    let is_mixed = backups.iter().any(|backup| backup.cluster_id != backups[0].cluster_id);
    let rows = backups.iter().map(|backup| Listed {
        backup,
        has_namesake: uids[backup.subject.as_str()].len() > 1,
        is_mixed,
    });
    table::table(columns, &rows.collect::<Vec<_>>(), colour)
}

pub fn files(files: &[BackupFile], colour: bool) -> String {
    table::table(FILES, files, colour)
}

pub fn states(states: &[&BackupState], colour: bool) -> String {
    table::table(STATES, states.iter().copied(), colour)
}

pub fn plans(plans: &[&BackupPlan], colour: bool) -> String {
    table::table(PLANS, plans.iter().copied(), colour)
}

pub fn plan(plan: &BackupPlan, colour: bool) -> String {
    let (meta, spec) = (plan.meta.clone().unwrap_or_default(), spec(plan));
    let criteria = spec.test_criteria.clone().unwrap_or_default();
    Page::new(colour)
        .row("Name", &meta.name)
        .row("Repository", &spec.repository)
        .row("Covers", covers(&spec))
        .row("When", when(&spec))
        .row("Next", next(plan))
        .row("Keep", &spec.keep)
        .row("Copy to", spec.copy_to())
        .row("Retention of copies", &spec.copy_keep)
        .row(
            "Rate",
            if spec.rate_bytes == 0 { String::new() } else { format!("{}/s", show_bytes(spec.rate_bytes)) },
        )
        .row("Tests", if spec.test_days == 0 { String::new() } else { format!("every {}d", spec.test_days) })
        .row("Test text", &criteria.text)
        .row("Test command", shlex::try_join(criteria.command.iter().map(String::as_str)).unwrap_or_default())
        .row(
            "Test within",
            if criteria.timeout_seconds == 0 {
                String::new()
            } else {
                format!("{}s", criteria.timeout_seconds)
            },
        )
        .row("Revision", meta.revision.to_string())
        .row("Created", time(meta.create_time.as_ref()))
        .finish()
}
