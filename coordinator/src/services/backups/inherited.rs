//! Backups know their plan only by its name, so a new plan inherits those of a removed one.
//!
//! What must never happen here: they expire by a retention that nobody has named.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use jiff::tz::TimeZone;
use pvc_model::backup::{Keep, PlanSpec};
use pvc_model::written::counted;
use pvc_model::{Name, Rejection, Timestamp, World};
use pvc_proto::v1::Backup;
use tonic::Status;

use super::choice::Here;
use super::{catalog, repository};
use crate::services::shared::{Shared, refuse};

/// For each of [`Keep::counts`], a format that is equal for all times of one period.
const PERIODS: [&str; 6] = ["%s%.f", "%F %H", "%F", "%G %V", "%Y %m", "%Y"];

/// A repository in which a plan begins to apply a retention that the request does not name.
pub(super) struct UnnamedRetention<'a> {
    plan: &'a Name,
    spec: &'a PlanSpec,
    repository: &'a Name,
    /// It would name the retention.
    option: &'static str,
}

impl<'a> UnnamedRetention<'a> {
    pub fn of_backups(plan: &'a Name, spec: &'a PlanSpec) -> Self {
        UnnamedRetention { plan, spec, repository: &spec.repository, option: "--keep" }
    }

    pub fn of_copies(world: &World, plan: &'a Name, spec: &'a PlanSpec) -> Option<Self> {
        let copy = spec.copy.as_ref().filter(|copy| copy.keep.is_none())?;
        let old = world.backup_plans.get(plan);
        let is_new = old.is_none_or(|old| old.spec.copy_keep(&copy.repository).is_none());
        is_new.then_some(UnnamedRetention { plan, spec, repository: &copy.repository, option: "--copy-keep" })
    }

    pub async fn check(&self, shared: &Shared, world: &World) -> Result<(), Status> {
        let target = repository(world, self.repository.as_str(), true)?;
        let all = catalog::list(shared, &target).await?;
        self.refuse_expiry(Here::of(shared, world), &all).map_err(refuse)
    }

    fn refuse_expiry(&self, here: Here<'_>, all: &[Backup]) -> Result<(), Rejection> {
        let created = here.world.backup_plans.get(self.plan).map(|plan| plan.meta.created);
        let is_inherited = |backup: &&Backup| {
            backup.plan == self.plan.as_str()
                && backup.cluster_id == here.cluster_id
                && created.is_none_or(|created| catalog::time_of(backup) < created)
        };
        let mut series: BTreeMap<&str, Vec<Timestamp>> = BTreeMap::new();
        for backup in all.iter().filter(is_inherited) {
            series.entry(&backup.subject_uid).or_default().push(catalog::time_of(backup));
        }
        let zone = TimeZone::get(&self.spec.time_zone).unwrap_or(TimeZone::UTC);
        let count: usize =
            series.into_values().map(|times| count_expiring(times, self.spec.keep, &zone)).sum();
        if count == 0 {
            return Ok(());
        }
        let detail = format!(
            "{} of an earlier plan with this name would expire in repository/{}",
            counted(count, "backup"),
            self.repository,
        );
        Err(Rejection::precondition("retention-kept", format!("backup-plan/{}", self.plan), detail)
            .help(format!("name the retention with {}, or give the plan another name", self.option)))
    }
}

/// Predicts what `pvc-backup` would remove. It keeps the newest backup of each period, and the oldest one while periods are left.
fn count_expiring(mut times: Vec<Timestamp>, keep: Keep, zone: &TimeZone) -> usize {
    times.sort_by_key(|time| Reverse(*time));
    let local = |time: &Timestamp| {
        let time = jiff::Timestamp::from_millisecond(i64::try_from(time.0).unwrap_or(0));
        time.unwrap_or_default().to_zoned(zone.clone())
    };
    let times = Vec::from_iter(times.iter().map(local));
    let mut kept = BTreeSet::new();
    for (count, format) in keep.counts().into_iter().zip(PERIODS) {
        let period = |index: usize| times[index].strftime(format).to_string();
        let is_candidate =
            |index: &usize| *index == 0 || *index == times.len() - 1 || period(*index) != period(*index - 1);
        kept.extend((0..times.len()).filter(is_candidate).take(count as usize));
    }
    times.len() - kept.len()
}

#[cfg(test)]
mod tests {
    use pvc_proto::convert::{FieldPath, plan_spec};
    use pvc_proto::v1::BackupPlanSpec;

    use super::super::testing::{self, LOST, OWN, name};
    use super::*;

    const DAY: u64 = 24 * 3600;

    #[test]
    fn a_new_plan_is_refused_only_if_backups_of_its_predecessor_would_expire() {
        let wire = BackupPlanSpec { repository: "vault".into(), keep: "3d,2m".into(), ..Default::default() };
        let spec = plan_spec(&FieldPath::new("plan"), &wire).unwrap();
        let plan = name("nightly");
        let refusal = |cluster: &str, days: &[u64]| {
            let backup = |day: &u64| Backup {
                plan: "nightly".into(),
                ..testing::of(cluster, testing::backup("vm/web", 1, day * DAY, &[]))
            };
            let all = Vec::from_iter(days.iter().map(backup));
            let retention = UnnamedRetention::of_backups(&plan, &spec);
            retention.refuse_expiry(testing::here(&World::default()), &all).err()
        };
        // Day 30 is the last one of January.
        assert!(refusal(OWN, &[30, 40, 41, 42]).is_none());
        assert!(refusal(OWN, &[35, 40, 41, 42]).is_none());
        assert!(refusal(OWN, &[29, 30, 39, 40, 41, 42]).unwrap().detail.starts_with("2 backups"));
        assert!(refusal(LOST, &[29, 30, 39, 40, 41, 42]).is_none());
    }
}
