//! Backup plans, and when their backups are due. The leader computes a plan's times, because that needs the time zones.

use std::collections::{BTreeMap, BTreeSet};

use super::{Keep, Maintenance, RestoreTest, Runs, Series, TestCriteria, Verdict};
use crate::Meta;
use crate::name::Name;
use crate::time::Timestamp;
use crate::vm::Vm;
use crate::volume::{Volume, VolumePhase};
use crate::world::World;

pub const DAY_SECONDS: u32 = 86_400;
pub const DAYS: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];
/// A failed backup is repeated after this time, until this many attempts have failed. Then it waits for the plan's next time.
const RETRY_SECONDS: u64 = 600;
const ATTEMPTS_MAX: u32 = 3;
/// A copy may take this long, however short the interval is.
const COPY_SECONDS_MIN: u64 = 3600;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupPlan {
    pub meta: Meta,
    pub spec: PlanSpec,
    /// When a user last requested a run.
    pub requested: Option<Timestamp>,
    /// From another cluster, whose series it continues.
    pub restored: bool,
    /// The retentions that it had in the repositories which it no longer writes or copies to, by their IDs.
    pub former_copies: BTreeMap<String, Keep>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlanSpec {
    pub repository: Name,
    /// Empty: all VMs.
    pub tags: BTreeSet<Name>,
    /// It also covers images, and volumes that no VM uses.
    pub volumes: bool,
    /// Seconds after midnight.
    pub at_seconds: u32,
    /// At most a day.
    pub every_seconds: u32,
    /// Indexes of [`DAYS`]. Empty: all.
    pub days: BTreeSet<usize>,
    pub time_zone: String,
    pub keep: Keep,
    /// Per second. 0: no limit.
    pub rate_bytes: u64,
    pub paused: bool,
    /// 0: its backups are not tested.
    pub test_days: u32,
    pub test_criteria: TestCriteria,
    pub copy: Option<PlanCopy>,
}

/// Where a plan's backups are copied to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlanCopy {
    pub repository: Name,
    /// None: that of the plan.
    pub keep: Option<Keep>,
}

impl PlanSpec {
    /// The retention of its copies, if they go into this repository.
    pub fn copy_keep(&self, repository: &Name) -> Option<Keep> {
        Some(self.copy.as_ref().filter(|copy| copy.repository == *repository)?.keep.unwrap_or(self.keep))
    }

    /// The retention of its backups or copies in this repository. None: it does not write there.
    pub fn keep_in(&self, repository: &Name) -> Option<Keep> {
        if self.repository == *repository { Some(self.keep) } else { self.copy_keep(repository) }
    }

    /// Those that it writes to.
    pub fn repositories(&self) -> impl Iterator<Item = &Name> {
        [&self.repository].into_iter().chain(self.copy.as_ref().map(|copy| &copy.repository))
    }
}

/// A time in the future does not count.
fn unless_future(time: Timestamp, now: Timestamp) -> Timestamp {
    if time.is_in_future(now) { Timestamp(0) } else { time }
}

/// A plan's last two times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Slots {
    pub previous: Timestamp,
    pub last: Timestamp,
}

impl BackupPlan {
    pub fn subject(&self) -> String {
        format!("backup-plan/{}", self.meta.name)
    }

    /// The retention that it has, or last had, in the repository with this ID.
    pub fn last_keep(&self, world: &World, id: &str) -> Option<Keep> {
        let is_meant =
            |name: &&Name| world.repositories.get(*name).is_some_and(|known| known.status.id == id);
        let present = self.spec.repositories().find(is_meant).and_then(|name| self.spec.keep_in(name));
        present.or(self.former_copies.get(id).copied())
    }

    pub fn covers(&self, world: &World, vm: &Vm) -> bool {
        !vm.deleting
            && world.copied_ahead(&vm.meta.name).is_none()
            && (self.spec.tags.is_empty() || !self.spec.tags.is_disjoint(&vm.spec.tags))
    }

    pub fn covers_volume(&self, world: &World, volume: &Volume) -> bool {
        self.spec.volumes
            && volume.status.phase == VolumePhase::Ready
            && world.backed_up_with(volume).is_none()
            && !world.is_replaced_disk(volume)
    }

    /// The time for which an object needs a backup. Missed times before it need none.
    fn needed(&self, slots: Slots, object: &Meta, now: Timestamp) -> Option<Timestamp> {
        let slot = Some(slots.last).filter(|slot| *slot > unless_future(self.meta.created, now));
        let requested = self.requested.filter(|time| *time <= now);
        slot.max(requested).filter(|time| *time > unless_future(object.created, now) && !self.spec.paused)
    }

    /// Whether a backup should begin. `series`: the object's, of this plan.
    pub fn is_due(&self, slots: Slots, object: &Meta, series: Option<&Series>, now: Timestamp) -> bool {
        let Some(needed) = self.needed(slots, object, now) else { return false };
        series.is_none_or(|series| {
            let retries = !series.attempts.is_multiple_of(ATTEMPTS_MAX);
            unless_future(series.attempted, now) < needed
                || retries && series.attempted.is_older_than(RETRY_SECONDS, now)
        })
    }

    /// Whether the last backup of the series should be tested. A backup is tested once. After a failure, a newer one is.
    /// `all`: the VM's series, of all plans.
    pub fn is_test_due(
        &self,
        series: &Series,
        all: &[Series],
        last: Option<&RestoreTest>,
        now: Timestamp,
    ) -> bool {
        let Some(good) = series.good.as_ref().filter(|_| self.spec.test_days > 0 && !self.spec.paused) else {
            return false;
        };
        let interval = u64::from(self.spec.test_days) * u64::from(DAY_SECONDS);
        last.is_none_or(|last| {
            let tested =
                all.iter().filter_map(|other| other.good.as_ref()).find(|other| other.id == last.backup);
            let is_newer = tested.is_none_or(|tested| unless_future(tested.time, now) < good.time);
            last.backup != good.id
                && (last.verdict == Verdict::Failed && is_newer || last.time.is_older_than(interval, now))
        })
    }

    /// Whether all attempts have failed, or a whole interval has passed without a backup.
    pub fn is_overdue(&self, world: &World, slots: Slots, object: &Meta, now: Timestamp) -> bool {
        let series = world.series_of_plan(object.uid, self);
        let good = series.and_then(|series| series.good.as_ref()).map(|good| good.time);
        let times = [self.meta.created, object.created].into_iter().chain(good);
        let since = times.map(|time| unless_future(time, now)).max().unwrap_or_default();
        let failures =
            series.map_or(0, |series| series.attempts.saturating_sub(world.is_backup_running(series).into()));
        !self.spec.paused && (failures >= ATTEMPTS_MAX || since < slots.previous)
    }

    /// Whether it has been paused, and unchanged, for its last two times.
    pub fn is_long_paused(&self, slots: Slots, now: Timestamp) -> bool {
        self.spec.paused && unless_future(self.meta.updated, now) < slots.previous
    }

    /// None: it makes no copies, or has not begun.
    pub fn copy_runs<'w>(&self, world: &'w World) -> Option<&'w Runs> {
        let target = world.repositories.get(&self.spec.copy.as_ref()?.repository)?;
        target.status.maintenance.get(&Maintenance::Copy { plan: self.meta.name.clone() })
    }

    /// When its last backup was recorded. None: it has none.
    pub fn last_change(&self, world: &World, now: Timestamp) -> Option<Timestamp> {
        let is_own = |series: &Series| {
            series.is(&self.spec.repository, Some(&self.meta.name)) && series.good.is_some()
        };
        let records = world.backup_records.values().filter(|record| record.series.iter().any(is_own));
        records.map(|record| record.meta.updated).filter(|time| *time <= now).max()
    }

    /// Whether its last copy has failed or takes an interval, or none could begin for its last two runs.
    pub fn is_copy_behind(&self, world: &World, slots: Slots, now: Timestamp) -> bool {
        let limit = u64::from(self.spec.every_seconds).max(COPY_SECONDS_MIN);
        let runs = self.copy_runs(world);
        let began = runs.map_or(self.meta.updated, |runs| runs.began);
        let is_held_up = !self.spec.paused
            && began < slots.previous
            && began.is_older_than(limit, now)
            && self.last_change(world, now).is_some_and(|changed| changed > began);
        is_held_up || runs.is_some_and(|runs| !runs.failure.is_empty() || runs.is_unfinished_for(limit, now))
    }
}
