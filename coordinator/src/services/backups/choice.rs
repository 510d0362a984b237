//! Finds the backup that a request for one VM or volume means.
//!
//! What must never happen here: a request without an ID gets the backup of another object that had the same name.

use std::collections::BTreeSet;

use pvc_model::backup::short;
use pvc_model::written::listed;
use pvc_model::{Meta, Rejection, Timestamp, World};
use pvc_proto::v1::Backup;
use tonic::Status;

use super::catalog::{self, Subject, described, not_found, time_of};
use crate::services::shared::{Shared, refuse};

/// The cluster that restores.
#[derive(Clone, Copy)]
pub(super) struct Here<'a> {
    pub world: &'a World,
    pub cluster_id: &'a str,
    pub now: Timestamp,
}

impl<'a> Here<'a> {
    pub fn of(shared: &'a Shared, world: &'a World) -> Self {
        Here { world, cluster_id: &shared.cluster_id, now: shared.wall_now() }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Choice {
    pub backup: Backup,
    /// Why it is not the backup that one would expect.
    pub notes: Vec<String>,
}

/// The first of the candidates that is intact and not from the future. If there is none, the first that may still be read.
pub(super) fn best(
    candidates: &[&Backup],
    is_damaged: impl Fn(&Backup) -> bool,
    now: Timestamp,
) -> Option<Choice> {
    let is_early = |backup: &Backup| time_of(backup).is_in_future(now);
    let rank = |index: &usize| (is_damaged(candidates[*index]), is_early(candidates[*index]));
    let chosen = (0..candidates.len()).min_by_key(rank)?;
    let (damaged, early): (Vec<&Backup>, Vec<&Backup>) =
        candidates[..chosen].iter().partition(|backup| is_damaged(backup));
    let mut notes = Vec::from_iter(passed_over(&damaged, "damaged"));
    notes.extend(passed_over(&early, "dated in the future"));
    Some(Choice { backup: candidates[chosen].clone(), notes })
}

/// Names a newer backup that `world` knows, and the repository does not list.
pub(super) fn lacking(
    world: &World,
    all: &[Backup],
    chosen: &Backup,
    until: Option<Timestamp>,
) -> Option<String> {
    let last = world.backup_series(world.present_uid(chosen.subject_uid.parse().ok()?)).iter();
    let last = last.filter_map(|series| Some((&series.repository, series.good.as_ref()?)));
    let is_listed =
        |time| all.iter().any(|backup| backup.subject_uid == chosen.subject_uid && time_of(backup) == time);
    let newer =
        last.filter(|(_, good)| good.time > time_of(chosen) && until.is_none_or(|until| good.time <= until));
    let (repository, good) =
        newer.filter(|(_, good)| !is_listed(good.time)).max_by_key(|(_, good)| good.time)?;
    let backup = format!("{} of {}", short(&good.id), catalog::shown_time(good.time));
    Some(format!("the newer backup {backup}, made into repository {repository}, is not here"))
}

/// Names the backups of which nothing but the ID is left.
pub(super) fn unknown(all: &[Backup]) -> Option<String> {
    let ids: Vec<&str> =
        all.iter().filter(|backup| backup.subject.is_empty()).map(|backup| short(&backup.id)).collect();
    (!ids.is_empty())
        .then(|| format!("a newer backup may be among those that can't be identified: {}", listed(ids)))
}

pub(super) fn passed_over(backups: &[&Backup], reason: &str) -> Option<String> {
    match backups {
        [] => None,
        [only] => Some(format!("the newer backup {} is {reason}", described(only))),
        _ => Some(format!(
            "the newer backups {} are {reason}",
            listed(backups.iter().map(|backup| short(&backup.id)))
        )),
    }
}

/// The newest backup for each value of `key`, for a refusal.
pub(super) fn newest_of_each<'b>(
    backups: &[&'b Backup],
    noun: &str,
    key: fn(&'b Backup) -> &'b str,
) -> String {
    let mut seen = BTreeSet::new();
    let newest = backups.iter().filter(|backup| seen.insert(key(backup)));
    listed(newest.map(|backup| format!("{} ({noun} {})", described(backup), short(key(backup)))))
}

pub(super) fn are_several<'b>(backups: &[&'b Backup], key: fn(&'b Backup) -> &'b str) -> bool {
    backups.iter().any(|backup| key(backup) != key(backups[0]))
}

pub(super) fn uid(backup: &Backup) -> &str {
    &backup.subject_uid
}

pub(super) fn cluster(backup: &Backup) -> &str {
    &backup.cluster_id
}

fn is_newest(wanted: &str) -> bool {
    wanted.is_empty() || wanted.eq_ignore_ascii_case("latest")
}

pub(super) fn is_id(wanted: &str) -> bool {
    let wanted = wanted.trim();
    !wanted.is_empty() && wanted.bytes().all(|digit| digit.is_ascii_hexdigit())
}

/// The last moment that `wanted` stands for. None: any time.
pub(super) fn limit(subject: &str, field: &str, wanted: &str) -> Result<Option<Timestamp>, Status> {
    let wanted = wanted.trim();
    if is_newest(wanted) {
        return Ok(None);
    }
    let detail = format!("{field}: must be an ID, or a time like 2026-12-24 18:00");
    let seconds =
        catalog::until(wanted).ok_or_else(|| refuse(Rejection::invalid("bad-time", subject, detail)))?;
    Ok(Some(Timestamp(u64::try_from(seconds).unwrap_or(0) * 1000 + 999)))
}

fn is_own(here: Here<'_>, subject: &Subject, object: &Meta, backup: &Backup) -> bool {
    // A move by an earlier release has not recorded the volume's first uid.
    let is_gone = |uid| here.world.volumes_with_uid(here.world.present_uid(uid)).next().is_none();
    let was_moved = || {
        matches!(subject, Subject::Volume(_))
            && backup.cluster_id == here.cluster_id
            && time_of(backup) >= object.created
            && backup.subject_uid.parse().is_ok_and(is_gone)
    };
    backup.subject_uid == here.world.backup_uid(object.uid).to_string() || was_moved()
}

/// `all`: newest first. `wanted`: an ID, a time, or nothing.
pub(super) fn choose(
    here: Here<'_>,
    subject: &Subject,
    all: &[Backup],
    wanted: &str,
) -> Result<Choice, Status> {
    let named = subject.select(here.world, all);
    let object = subject.meta(here.world);
    if let Some(backup) = catalog::by_id(all, wanted).ok().filter(|backup| backup.subject.is_empty()) {
        let about = format!("backup/{}", short(&backup.id));
        let detail = "its files in snapshots/ and receipts/ can't be read";
        let help = "`pvc backup repository verify` shows whether they are damaged, or access is denied";
        return Err(refuse(Rejection::precondition("backup-named", &about, detail).help(help)));
    }
    let mut choice = match is_id(wanted) {
        true => Choice { backup: catalog::by_id(&named, wanted)?.clone(), notes: Vec::new() },
        false => by_time(here, subject, &named, wanted)?,
    };
    choice.notes.extend(unknown(all).filter(|_| !is_id(wanted)));
    if object.is_some_and(|object| !is_own(here, subject, object, &choice.backup)) {
        let uid = short(&choice.backup.subject_uid);
        choice
            .notes
            .push(format!("it is a backup of another {} that had this name, with uid {uid}", subject.noun()));
    }
    if choice.backup.cluster_id != here.cluster_id {
        choice.notes.push(format!("cluster {} has made it", short(&choice.backup.cluster_id)));
    }
    Ok(choice)
}

fn by_time(here: Here<'_>, subject: &Subject, named: &[Backup], wanted: &str) -> Result<Choice, Status> {
    let about = subject.to_string();
    let limit = limit(&about, "backup", wanted)?;
    let ambiguous = |detail: String| {
        let help = format!("name the backup by its ID, as {about}@ID; `pvc backup list {about}` shows all");
        Err(refuse(Rejection::precondition("backup-named", &about, detail).help(help)))
    };
    let mut candidates: Vec<&Backup> = named.iter().collect();
    let object = subject.meta(here.world);
    if let Some(object) = object.filter(|_| !candidates.is_empty()) {
        let namesakes = newest_of_each(&candidates, "uid", uid);
        candidates.retain(|backup| is_own(here, subject, object, backup));
        if candidates.is_empty() {
            return ambiguous(format!(
                "it has no backup, but another {} with its name has: {namesakes}",
                subject.noun()
            ));
        }
    }
    if candidates.is_empty() {
        return Err(not_found(about, "it has no backup in this repository"));
    }
    candidates.retain(|backup| limit.is_none_or(|limit| time_of(backup) <= limit));
    if object.is_none() && *subject != Subject::Cluster && are_several(&candidates, uid) {
        let each = newest_of_each(&candidates, "uid", uid);
        return ambiguous(format!("several {}s have had this name: {each}", subject.noun()));
    }
    // This cluster's own backups follow those of the one that it was restored from. Anything else is a fork.
    if are_several(&candidates, cluster) && candidates[0].cluster_id != here.cluster_id {
        return ambiguous(format!(
            "several clusters have backed it up: {}",
            newest_of_each(&candidates, "cluster", cluster)
        ));
    }
    let detail = match limit {
        None => "all its backups are damaged; with an ID and --salvage, a restore brings back what is left",
        Some(_) => "it has no intact backup from before that time",
    };
    let choice = best(&candidates, |backup| backup.damaged, here.now);
    let mut choice =
        choice.filter(|choice| !choice.backup.damaged).ok_or_else(|| not_found(about, detail))?;
    choice.notes.extend(lacking(here.world, named, &choice.backup, limit));
    Ok(choice)
}

#[cfg(test)]
mod tests {
    use pvc_model::Object;

    use super::super::testing::{
        self, OWN, backup, here, id, meta, newest_first, of, rule, vm, volume, world,
    };
    use super::*;

    fn chosen(world: &World, all: &[Backup], subject: &str, wanted: &str) -> Result<String, String> {
        let choice =
            choose(here(world), &Subject::parse(subject).unwrap(), &newest_first(all.to_vec()), wanted);
        choice.map(|choice| choice.backup.id).map_err(|status| rule(&status))
    }

    #[test]
    fn the_backup_of_a_namesake_needs_its_id() {
        let present = world([Object::Vm(vm(meta("web", 2, 20), &[]))]);
        let mut all = vec![of(OWN, backup("vm/web", 1, 10, &[]))];
        assert_eq!(chosen(&present, &all, "vm/web", ""), Err("backup-named".into()));
        assert_eq!(chosen(&present, &all, "vm/web", "1970-01-01"), Err("backup-named".into()));
        let by_id = choose(here(&present), &Subject::Vm(testing::name("web")), &all, &id(10)).unwrap();
        assert!(by_id.notes[0].contains("another VM"));
        assert_eq!(chosen(&world([]), &all, "vm/web", ""), Ok(id(10)));

        all.push(of(OWN, backup("vm/web", 2, 30, &[])));
        assert_eq!(chosen(&present, &all, "vm/web", ""), Ok(id(30)));
        assert_eq!(chosen(&world([]), &all, "vm/web", ""), Err("backup-named".into()));
        assert_eq!(chosen(&world([]), &all, "vm/web", "1970-01-01 00:00:20"), Ok(id(10)));
    }

    #[test]
    fn a_backup_that_cannot_be_read_is_not_called_absent() {
        let all = [Backup { id: id(10), damaged: true, ..Backup::default() }];
        assert_eq!(chosen(&world([]), &all, "vm/web", &id(10)), Err("backup-named".into()));
        assert_eq!(chosen(&world([]), &all, "vm/web", &id(20)), Err("must-exist".into()));
    }

    #[test]
    fn a_volume_keeps_its_backups_when_it_moves() {
        let moved = world([volume(meta("data", 2, 20))]);
        for (time, wanted) in [(10, Err("backup-named".into())), (30, Ok(id(30)))] {
            assert_eq!(
                chosen(&moved, &[of(OWN, backup("volume/data", 1, time, &[]))], "volume/data", ""),
                wanted
            );
        }
    }

    #[test]
    fn a_volume_that_has_moved_keeps_the_backups_under_its_former_name() {
        let mut moved = volume(meta("new", 2, 20));
        if let Object::Volume(moved) = &mut moved {
            moved.status.first_uid = Some(testing::uid(1));
        }
        let all = [of(OWN, backup("volume/old", 1, 30, &[]))];
        assert_eq!(chosen(&world([moved]), &all, "volume/new", ""), Ok(id(30)));
    }

    #[test]
    fn a_fork_in_another_cluster_is_not_taken_unasked() {
        let inherited = [backup("vm/web", 1, 10, &[]), of(OWN, backup("vm/web", 1, 20, &[]))];
        assert_eq!(chosen(&world([]), &inherited, "vm/web", ""), Ok(id(20)));
        let forked = [of(OWN, backup("vm/web", 1, 10, &[])), backup("vm/web", 1, 20, &[])];
        assert_eq!(chosen(&world([]), &forked, "vm/web", ""), Err("backup-named".into()));
    }

    #[test]
    fn damaged_and_future_backups_are_passed_over_with_a_note() {
        let own = |time| of(OWN, backup("vm/web", 1, time, &[]));
        let all = [own(90_000), Backup { damaged: true, ..own(20) }, own(10)];
        let choice = choose(here(&world([])), &Subject::Vm(testing::name("web")), &all, "").unwrap();
        assert_eq!((choice.backup.id, choice.notes.len()), (id(10), 2));
        assert_eq!(chosen(&world([]), &all[..2], "vm/web", ""), Ok(id(90_000)));
        assert_eq!(chosen(&world([]), &all[1..2], "vm/web", ""), Err("must-exist".into()));
    }
}
