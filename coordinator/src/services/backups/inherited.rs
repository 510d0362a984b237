//! Backups know their plan only by its name, so a new plan inherits those of a removed one.
//!
//! What must never happen here: they expire by a retention that nobody has named.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use jiff::tz::TimeZone;
use pvc_model::backup::{DAY_SECONDS, Keep, PlanSpec, Repository};
use pvc_model::written::counted;
use pvc_model::{Name, Rejection, Timestamp, World};
use pvc_proto::v1::Backup;
use tonic::Status;

use super::catalog::{self, is_state, time_of};
use super::choice::Here;
use super::history::{History, RepositoryArchive};
use crate::services::shared::{Shared, refuse};

/// Checks a new or changed plan. `has_keep`: the retention is not left to its default.
pub(super) async fn check(
    shared: &Shared,
    world: &World,
    plan: &Name,
    spec: &PlanSpec,
    has_keep: bool,
) -> Result<(), Status> {
    for retention in UnnamedRetention::all(world, plan, spec, has_keep) {
        let all = catalog::list(shared, retention.repository).await?;
        let archive = RepositoryArchive::new(shared, retention.repository);
        retention.refuse_expiry(Here::of(shared, world), History { all: &all, archive: &archive }).await?;
    }
    for retention in UnnamedRetention::restored(world, plan, spec) {
        let all = catalog::list(shared, retention.repository).await?;
        let archive = RepositoryArchive::new(shared, retention.repository);
        retention.refuse_outdated(Here::of(shared, world), History { all: &all, archive: &archive }).await?;
    }
    Ok(())
}

/// A repository in which a plan begins to apply a retention that the request does not name.
struct UnnamedRetention<'a> {
    plan: &'a Name,
    spec: &'a PlanSpec,
    repository: &'a Repository,
    keep: Keep,
    /// It would name the retention.
    option: &'static str,
}

impl<'a> UnnamedRetention<'a> {
    /// A change repeats the retentions that it does not name. The model checks a return to an earlier repository.
    fn all(world: &'a World, plan: &'a Name, spec: &'a PlanSpec, has_keep: bool) -> Vec<Self> {
        let old = world.backup_plans.get(plan);
        let unnamed = |target: &Name, option: &'static str| {
            let repository: &Repository = world.repositories.get(target)?;
            let keep = spec.keep_in(target)?;
            let is_new = old.is_none_or(|old| old.last_keep(world, &repository.status.id).is_none());
            is_new.then_some(UnnamedRetention { plan, spec, repository, keep, option })
        };
        let mut all = Vec::new();
        if !has_keep || old.is_some_and(|old| old.spec.keep == spec.keep) {
            all.extend(unnamed(&spec.repository, "--keep"));
        }
        let old_copy_keep = old.and_then(|old| old.spec.copy.as_ref()?.keep);
        if let Some(copy) =
            spec.copy.as_ref().filter(|copy| copy.keep.is_none() || copy.keep == old_copy_keep)
        {
            all.extend(unnamed(&copy.repository, "--copy-keep"));
        }
        all
    }

    /// Those of a restored plan that is resumed, or gets another repository.
    fn restored(world: &'a World, plan: &'a Name, spec: &'a PlanSpec) -> Vec<Self> {
        let Some(old) = world.backup_plans.get(plan).filter(|old| old.restored) else { return Vec::new() };
        let is_resumed = old.spec.paused && !spec.paused;
        let unnamed = |target: &Name| {
            let repository: &Repository = world.repositories.get(target)?;
            let keep = spec.keep_in(target)?;
            let is_copy = *target != spec.repository;
            let is_inherited = is_copy && spec.copy.as_ref().is_some_and(|copy| copy.keep.is_none());
            let is_unnamed = match old.spec.keep_in(target) {
                Some(kept) => is_resumed && (is_inherited || keep == kept),
                None => {
                    is_inherited || old.spec.repositories().any(|other| old.spec.keep_in(other) == Some(keep))
                }
            };
            let option = if is_copy { "--copy-keep" } else { "--keep" };
            is_unnamed.then_some(UnnamedRetention { plan, spec, repository, keep, option })
        };
        spec.repositories().filter_map(unnamed).collect()
    }

    /// The restored state may be older than the lost cluster's last retention. That matters until the plan's first backup here.
    async fn refuse_outdated(&self, here: Here<'_>, history: History<'_>) -> Result<(), Status> {
        let mut newest: BTreeMap<&str, &Backup> = BTreeMap::new();
        for backup in history.all.iter().filter(|backup| backup.plan == self.plan.as_str()) {
            newest.entry(&backup.cluster_id).or_insert(backup);
        }
        if newest.contains_key(here.cluster_id) {
            return Ok(());
        }
        for backup in newest.into_values() {
            if let Some(kept) = self.former(history, backup).await?.filter(|kept| !self.keep.covers(*kept)) {
                let detail = format!(
                    "the earlier cluster has last kept {kept} in {}, but this plan would keep only {}",
                    self.repository.subject(),
                    self.keep
                );
                let refusal =
                    Rejection::precondition("retention-kept", format!("backup-plan/{}", self.plan), detail);
                return Err(refuse(
                    refusal.help(format!("add {} {kept}; you can shorten it afterwards", self.option)),
                ));
            }
        }
        Ok(())
    }

    /// Newest first, like `all`.
    fn inherited<'b>(&self, here: Here<'_>, all: &'b [Backup]) -> Vec<&'b Backup> {
        let created = here.world.backup_plans.get(self.plan).map(|plan| plan.meta.created);
        let is_inherited = |backup: &&Backup| {
            backup.plan == self.plan.as_str()
                && backup.cluster_id == here.cluster_id
                && created.is_none_or(|created| time_of(backup) < created)
        };
        all.iter().filter(is_inherited).collect()
    }

    /// The last retention of the plan that has made this backup. None: no saved state has that plan.
    async fn former(&self, history: History<'_>, backup: &Backup) -> Result<Option<Keep>, Status> {
        let find = |state: &World| {
            let plan =
                state.backup_plans.get(self.plan).filter(|plan| plan.meta.created <= time_of(backup))?;
            plan.last_keep(state, &self.repository.status.id)
        };
        let newest = history
            .all
            .iter()
            .find(|state| is_state(state) && !state.damaged && state.cluster_id == backup.cluster_id);
        if let Some(kept) = history.readable(newest).await?.and_then(|state| find(&state)) {
            return Ok(Some(kept));
        }
        history.near(backup, find).await
    }

    fn expiring_now(&self, inherited: &[&Backup]) -> usize {
        let mut series: BTreeMap<&str, Vec<Timestamp>> = BTreeMap::new();
        for backup in inherited {
            series.entry(&backup.subject_uid).or_default().push(time_of(backup));
        }
        let zone = super::slots::time_zone(self.spec).unwrap_or(TimeZone::UTC);
        series.into_values().map(|times| count_expiring(times, self.keep, &zone)).sum()
    }

    /// A sparse history expires only when new backups arrive, so the retentions themselves are compared.
    async fn refuse_expiry(&self, here: Here<'_>, history: History<'_>) -> Result<(), Status> {
        let inherited = self.inherited(here, history.all);
        let (Some(newest), Some(oldest)) = (inherited.first(), inherited.last()) else { return Ok(()) };
        let former = self.former(history, newest).await?;
        let expiring = self.expiring_now(&inherited);
        let target = self.repository.subject();
        let detail = match former {
            Some(kept) if !self.keep.covers(kept) => {
                format!(
                    "an earlier plan with this name has kept {kept} in {target}, which would get a shorter retention"
                )
            }
            _ if expiring > 0 => format!(
                "{} of an earlier plan with this name would expire in {target}",
                counted(expiring, "backup")
            ),
            // A plan that was only just tried out is in no state.
            None if time_of(oldest).is_older_than(DAY_SECONDS.into(), here.now) => {
                format!("{target} has backups of an earlier plan with this name, whose retention is unknown")
            }
            _ => return Ok(()),
        };
        let help = match former.filter(|kept| !self.keep.covers(*kept)) {
            Some(kept) => format!("add {} {kept}", self.option),
            None => format!("name the retention with {}, or give the plan another name", self.option),
        };
        Err(refuse(
            Rejection::precondition("retention-kept", format!("backup-plan/{}", self.plan), detail)
                .help(help),
        ))
    }
}

/// Predicts what `pvc-backup` would remove.
fn count_expiring(mut times: Vec<Timestamp>, keep: Keep, zone: &TimeZone) -> usize {
    times.sort_by_key(|time| Reverse(*time));
    let local = |time: &Timestamp| {
        let time = jiff::Timestamp::from_millisecond(i64::try_from(time.0).unwrap_or(0));
        time.unwrap_or_default().to_zoned_datetime(zone.clone())
    };
    let times = Vec::from_iter(times.iter().map(local));
    times.len() - keep.kept(&times, |time, format| time.strftime(format).to_string()).len()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use pvc_model::Object;
    use pvc_model::backup::BackupPlan;

    use super::super::testing::{
        FakeArchive, LOST, OWN, backup, id, newest_first, of, plan, repository, world,
    };
    use super::*;

    const DAY: u64 = 24 * 3600;
    const NOW: u64 = 43 * DAY;

    fn cluster_with(plan: Option<BackupPlan>) -> World {
        let repositories = ["vault", "other"].map(|name| Object::Repository(repository(name)));
        world(repositories.into_iter().chain(plan.map(Object::BackupPlan)))
    }

    /// A removed plan's backups in "vault".
    #[derive(Default)]
    struct Vault {
        all: Vec<Backup>,
        archive: FakeArchive,
    }

    impl Vault {
        fn with(cluster: &str, days: &[u64]) -> Self {
            let planned = |day: &u64| Backup {
                plan: "nightly".into(),
                ..of(cluster, backup("vm/web", 1, day * DAY + 1, &[]))
            };
            Vault { all: newest_first(days.iter().map(planned).collect()), ..Vault::default() }
        }

        /// A state from after the backups has that plan with this retention.
        fn kept(mut self, keep: &str) -> Self {
            self.archive.states.insert(id(NOW), Arc::new(cluster_with(Some(plan("vault", keep, 0)))));
            self.all.insert(0, of(OWN, backup("cluster", 0, NOW, &[])));
            self
        }

        /// Why a plan can't write here with `3d,2m`. `old`: the plan before the request.
        async fn refusal(&self, old: Option<BackupPlan>, has_keep: bool) -> Option<String> {
            let world = cluster_with(old);
            let new = plan("vault", "3d,2m", NOW);
            let here = Here { world: &world, cluster_id: OWN, now: Timestamp(NOW * 1000) };
            let history = History { all: &self.all, archive: &self.archive };
            let retention = UnnamedRetention::all(&world, &new.meta.name, &new.spec, has_keep).pop()?;
            let result = retention.refuse_expiry(here, history).await;
            result.err().map(|status| status.message().to_owned())
        }
    }

    #[tokio::test]
    async fn a_new_plan_is_refused_only_if_backups_of_its_predecessor_would_expire() {
        // Day 30 is the last one of January.
        assert_eq!(Vault::with(OWN, &[30, 40, 41, 42]).kept("3d,2m").refusal(None, false).await, None);
        assert_eq!(Vault::with(OWN, &[35, 40, 41, 42]).kept("3d").refusal(None, false).await, None);
        let dense = [29, 30, 39, 40, 41, 42];
        assert!(Vault::with(OWN, &dense).refusal(None, false).await.unwrap().contains("2 backups"));
        assert_eq!(Vault::with(LOST, &dense).refusal(None, false).await, None);
    }

    #[tokio::test]
    async fn a_sparse_history_gets_no_shorter_retention_unasked() {
        let yearly = Vault::with(OWN, &[1, 42]).kept("10y");
        assert!(yearly.refusal(None, false).await.unwrap().contains("has kept 10y"));
        assert_eq!(yearly.refusal(None, true).await, None);
        assert!(Vault::with(OWN, &[1, 42]).refusal(None, false).await.unwrap().contains("unknown"));
        assert_eq!(Vault::with(OWN, &[42]).refusal(None, false).await, None);
    }

    #[tokio::test]
    async fn a_restored_plan_is_not_resumed_with_less_than_the_lost_cluster_has_last_kept() {
        let refusal = async |last: &str, next: &str, was_in: &str| {
            let mut vault = Vault::with(LOST, &[1, 42]).kept(last);
            vault.all[0].cluster_id = LOST.to_owned();
            let mut old = BackupPlan { restored: true, ..plan(was_in, "3d", 0) };
            old.spec.paused = true;
            let world = cluster_with(Some(old));
            let new = plan("vault", next, 0);
            let here = Here { world: &world, cluster_id: OWN, now: Timestamp(NOW * 1000) };
            let history = History { all: &vault.all, archive: &vault.archive };
            let retention = UnnamedRetention::restored(&world, &new.meta.name, &new.spec).pop()?;
            retention.refuse_outdated(here, history).await.err().map(|status| status.message().to_owned())
        };
        for was_in in ["vault", "other"] {
            assert!(refusal("10y", "3d", was_in).await.unwrap().contains("last kept 10y"));
            assert_eq!(refusal("3d", "3d", was_in).await, None);
            assert_eq!(refusal("10y", "4d", was_in).await, None, "it is named");
        }
    }

    #[test]
    fn a_restored_plan_does_not_name_the_retention_of_its_copies_by_that_of_its_backups() {
        let world = cluster_with(Some(BackupPlan { restored: true, ..plan("vault", "3d", 0) }));
        let mut new = plan("vault", "1y", 0);
        new.spec.copy =
            Some(pvc_model::backup::PlanCopy { repository: "other".parse().unwrap(), keep: None });
        let unnamed = UnnamedRetention::restored(&world, &new.meta.name, &new.spec);
        assert_eq!(Vec::from_iter(unnamed.iter().map(|retention| retention.option)), ["--copy-keep"]);
    }

    #[tokio::test]
    async fn a_plan_that_moves_to_the_backups_of_its_predecessor_is_checked_too() {
        let yearly = Vault::with(OWN, &[1, 42]).kept("10y");
        assert!(yearly.refusal(Some(plan("other", "3d,2m", NOW)), true).await.is_some());
        assert_eq!(yearly.refusal(Some(plan("other", "7d", NOW)), true).await, None, "it is named");
        assert_eq!(yearly.refusal(Some(plan("vault", "3d,2m", NOW)), true).await, None, "it stays");
    }
}
