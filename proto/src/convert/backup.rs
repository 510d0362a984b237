//! Repositories, and the records of backups.

use pvc_model::backup::{
    BackupRecord, Damage, GoodBackup, Inventory, LastCopy, Maintenance, MissingBackup, Repository,
    RepositorySpec, RepositoryStatus, Runs, Series,
};
use pvc_model::bmc::Sealed;
use pvc_model::{Rejection, Timestamp};

use super::backup_plan::{seconds_of_day, wire_time_of_day};
use super::backup_test::restore_test;
use super::meta::{meta, subject};
use super::refuse::{FieldPath, wire_name, wire_time};
use super::vm_spec::each;
use crate::v1;

const LOCATION_BYTES_MAX: usize = 1024;
const REGION_BYTES_MAX: usize = 64;
const CA_BYTES_MAX: usize = 32 << 10;

pub(super) fn optional_time(
    at: &FieldPath<'_>,
    wire: Option<&pbjson_types::Timestamp>,
) -> Result<Option<Timestamp>, Rejection> {
    wire.map(|time| at.time(Some(time))).transpose()
}

impl From<&RepositorySpec> for v1::RepositorySpec {
    fn from(spec: &RepositorySpec) -> Self {
        let RepositorySpec { location, region, ca_pem, read_only, verify_days, verify_at_seconds } =
            spec.clone();
        let verify_at = verify_at_seconds.map(wire_time_of_day).unwrap_or_default();
        v1::RepositorySpec { location, region, ca_pem, read_only, verify_days, verify_at }
    }
}

/// `at` is the path of the spec.
pub fn repository_spec(at: &FieldPath<'_>, wire: &v1::RepositorySpec) -> Result<RepositorySpec, Rejection> {
    let (region, ca_pem) = (wire.region.trim().to_owned(), wire.ca_pem.clone());
    at.field("region").at_most(region.len(), REGION_BYTES_MAX, "bytes")?;
    at.field("ca_pem").at_most(ca_pem.len(), CA_BYTES_MAX, "bytes")?;
    if !region.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c)) {
        return Err(at.field("region").refuse("bad-region", "must be like eu-central-1"));
    }
    if !ca_pem.is_empty() && (!ca_pem.contains("BEGIN CERTIFICATE") || ca_pem.contains("PRIVATE KEY")) {
        return Err(at
            .field("ca_pem")
            .refuse("bad-certificate", "must be certificates in PEM format, without a key"));
    }
    let location = location(&at.field("location"), &wire.location)?;
    let verify_at = Some(wire.verify_at.trim()).filter(|text| !text.is_empty());
    Ok(RepositorySpec {
        location,
        region,
        ca_pem,
        read_only: wire.read_only,
        verify_days: at.field("verify_days").within(wire.verify_days, 0..=365)?,
        verify_at_seconds: verify_at.map(|text| seconds_of_day(&at.field("verify_at"), text)).transpose()?,
    })
}

pub fn missing_backup(v1::MissingBackup { id, subject, has_receipt }: v1::MissingBackup) -> MissingBackup {
    MissingBackup { id, subject, has_receipt }
}

fn wire_maintenance((kind, runs): (&Maintenance, &Runs)) -> v1::Maintenance {
    v1::Maintenance {
        kind: kind.as_str().to_owned(),
        plan: wire_name(kind.plan()),
        start_time: Some(wire_time(runs.began)),
        success_time: runs.succeeded.map(wire_time),
        unfinished_time: runs.unfinished_since.map(wire_time),
        failure: runs.failure.clone(),
        task: runs.task.to_string(),
        last_copy: runs.last_copy.as_ref().map(|copy| v1::LastCopy {
            id: copy.good.id.clone(),
            time: Some(wire_time(copy.good.time)),
            subject: copy.subject.clone(),
            subject_uid: copy.uid.to_string(),
        }),
    }
}

fn last_copy(at: &FieldPath<'_>, wire: &v1::LastCopy) -> Result<LastCopy, Rejection> {
    Ok(LastCopy {
        uid: at.field("subject_uid").uid(&wire.subject_uid)?,
        subject: wire.subject.clone(),
        good: GoodBackup { id: wire.id.clone(), time: at.field("time").time(wire.time.as_ref())? },
    })
}

fn maintenance(at: &FieldPath<'_>, wire: &v1::Maintenance) -> Result<(Maintenance, Runs), Rejection> {
    let copy = at.field("plan").optional_name(&wire.plan)?.map(|plan| Maintenance::Copy { plan });
    let kind = Maintenance::OWN.into_iter().chain(copy).find(|kind| kind.as_str() == wire.kind);
    let runs = Runs {
        began: at.field("start_time").time(wire.start_time.as_ref())?,
        succeeded: optional_time(&at.field("success_time"), wire.success_time.as_ref())?,
        unfinished_since: optional_time(&at.field("unfinished_time"), wire.unfinished_time.as_ref())?,
        failure: wire.failure.clone(),
        task: at.field("task").name(&wire.task)?,
        last_copy: wire.last_copy.as_ref().map(|copy| last_copy(&at.field("last_copy"), copy)).transpose()?,
    };
    Ok((at.field("kind").present(kind)?, runs))
}

/// Also takes restic's "s3:https://…".
fn location(at: &FieldPath<'_>, text: &str) -> Result<String, Rejection> {
    at.at_most(text.len(), LOCATION_BYTES_MAX, "bytes")?;
    let text = text.trim_start().trim_end_matches(|c: char| c == '/' || c.is_whitespace());
    if text.starts_with('/') && !text.contains(char::is_control) && !text.split('/').any(|part| part == "..")
    {
        return Ok(text.to_owned());
    }
    let (scheme, rest) = text.strip_prefix("s3:").unwrap_or(text).split_once("://").unwrap_or_default();
    let (scheme, (server, path)) = (scheme.to_ascii_lowercase(), rest.split_once('/').unwrap_or_default());
    if server.contains('@') {
        return Err(at.refuse("bad-location", "can't contain credentials"));
    }
    let is_plain = |text: &str, more: &str| {
        !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || more.contains(c))
    };
    let is_path = path.split('/').all(|part| is_plain(part, "-_.") && !matches!(part, "." | ".."));
    if matches!(scheme.as_str(), "http" | "https") && is_plain(server, "-.:[]") && is_path {
        return Ok(format!("{scheme}://{rest}"));
    }
    Err(at.refuse(
        "bad-location",
        "must be an absolute directory, or like https://s3.example.org/BUCKET/PREFIX",
    ))
}

impl From<&Repository> for v1::Repository {
    fn from(repository: &Repository) -> Self {
        let status = &repository.status;
        let backup =
            |(id, subject): &(String, String)| v1::DamagedBackup { id: id.clone(), subject: subject.clone() };
        let missing =
            |MissingBackup { id, subject, has_receipt }| v1::MissingBackup { id, subject, has_receipt };
        v1::Repository {
            meta: Some((&repository.meta).into()),
            spec: Some((&repository.spec).into()),
            status: Some(v1::RepositoryStatus {
                id: status.id.clone(),
                key_saved: status.key_saved,
                problem: status.problem.clone(),
                stored_bytes: status.stored_bytes,
                verify_time: status.verified.map(wire_time),
                prune_time: status.pruned.map(wire_time),
                cluster_backup_time: status.cluster_saved.map(wire_time),
                lock_time: status.locked.map(wire_time),
                lock_days: status.lock_days,
                verified_parts: status.verified_parts,
                damaged_files: status.damage.files.clone(),
                denied_files: status.damage.denied_files.clone(),
                damaged_backups: status.damage.backups.iter().map(backup).collect(),
                missing_backups: status.inventory.missing.iter().cloned().map(missing).collect(),
                future_backups: status.inventory.future.iter().map(backup).collect(),
                unused_bytes: status.unused_bytes,
                maintenance: status.maintenance.iter().map(wire_maintenance).collect(),
            }),
            sealed_secrets: repository.secrets.0.clone(),
        }
    }
}

/// A repository as the API shows it.
pub fn repository_view(repository: &Repository) -> v1::Repository {
    v1::Repository { sealed_secrets: Vec::new(), ..repository.into() }
}

impl TryFrom<&v1::Repository> for Repository {
    type Error = Rejection;

    fn try_from(wire: &v1::Repository) -> Result<Self, Rejection> {
        let subject = subject("repository", wire.meta.as_ref());
        let at = FieldPath::new(&subject);
        let (spec, of_status) = (at.field("spec").present(wire.spec.as_ref())?, at.field("status"));
        let status = of_status.present(wire.status.clone())?;
        let named = |backup: v1::DamagedBackup| (backup.id, backup.subject);
        let backups = status.damaged_backups.into_iter().map(named).collect();
        Ok(Repository {
            meta: meta(&at, wire.meta.as_ref())?,
            spec: repository_spec(&at.field("spec"), spec)?,
            secrets: Sealed(wire.sealed_secrets.clone()),
            status: RepositoryStatus {
                id: status.id,
                key_saved: status.key_saved,
                problem: status.problem,
                stored_bytes: status.stored_bytes,
                verified: optional_time(&of_status.field("verify_time"), status.verify_time.as_ref())?,
                pruned: optional_time(&of_status.field("prune_time"), status.prune_time.as_ref())?,
                cluster_saved: optional_time(
                    &of_status.field("cluster_backup_time"),
                    status.cluster_backup_time.as_ref(),
                )?,
                locked: optional_time(&of_status.field("lock_time"), status.lock_time.as_ref())?,
                lock_days: status.lock_days,
                verified_parts: status.verified_parts,
                damage: Damage { files: status.damaged_files, denied_files: status.denied_files, backups },
                inventory: Inventory {
                    missing: status.missing_backups.into_iter().map(missing_backup).collect(),
                    future: status.future_backups.into_iter().map(named).collect(),
                },
                unused_bytes: status.unused_bytes,
                maintenance: each(&status.maintenance, |index, wire| {
                    maintenance(&of_status.item("maintenance", index), wire)
                })?,
            },
        })
    }
}

impl From<&BackupRecord> for v1::BackupRecord {
    fn from(record: &BackupRecord) -> Self {
        let series = |series: &Series| v1::BackupSeries {
            repository: series.repository.to_string(),
            plan: wire_name(series.plan.as_ref()),
            good_id: series.good.as_ref().map(|good| good.id.clone()).unwrap_or_default(),
            good_time: series.good.as_ref().map(|good| wire_time(good.time)),
            attempt_time: Some(wire_time(series.attempted)),
            attempts: series.attempts,
            task: series.task.to_string(),
            missed_changes: series.missed_changes,
            expiry_error: series.expiry_error.clone(),
            read_failures: series.read_failures,
        };
        v1::BackupRecord {
            meta: Some((&record.meta).into()),
            series: record.series.iter().map(series).collect(),
            test: record.test.as_ref().map(Into::into),
        }
    }
}

impl TryFrom<&v1::BackupRecord> for BackupRecord {
    type Error = Rejection;

    fn try_from(wire: &v1::BackupRecord) -> Result<Self, Rejection> {
        let subject = subject("backup-record", wire.meta.as_ref());
        let at = FieldPath::new(&subject);
        let series = |index, wire: &v1::BackupSeries| {
            let at = at.item("series", index);
            let time = optional_time(&at.field("good_time"), wire.good_time.as_ref())?;
            Ok(Series {
                repository: at.field("repository").name(&wire.repository)?,
                plan: at.field("plan").optional_name(&wire.plan)?,
                good: time.map(|time| GoodBackup { id: wire.good_id.clone(), time }),
                attempted: at.field("attempt_time").time(wire.attempt_time.as_ref())?,
                attempts: wire.attempts,
                task: at.field("task").name(&wire.task)?,
                missed_changes: wire.missed_changes,
                expiry_error: wire.expiry_error.clone(),
                read_failures: wire.read_failures,
            })
        };
        let test = wire.test.as_ref().map(|wire| restore_test(&at.field("test"), wire)).transpose()?;
        Ok(BackupRecord { meta: meta(&at, wire.meta.as_ref())?, series: each(&wire.series, series)?, test })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locations() {
        let read = |text| location(&FieldPath::new("x"), text).ok();
        assert_eq!(read(" /mnt/my backups/ ").as_deref(), Some("/mnt/my backups"));
        assert_eq!(read("/mnt / /").as_deref(), Some("/mnt"));
        for text in ["https://s3.test:9000/b/p", "s3:https://s3.test:9000/b/p/", "HTTPS://s3.test:9000/b/p"] {
            assert_eq!(read(text).as_deref(), Some("https://s3.test:9000/b/p"), "{text}");
        }
        for text in [
            "",
            "/",
            "/ /",
            "/a/.. /",
            "mnt",
            "/a/../b",
            "/a\nb",
            "s3://b",
            "https://s3.test",
            "https://a:b@s3.test/b",
            "https://s/b?x",
        ] {
            assert_eq!(read(text), None, "{text}");
        }
    }
}
