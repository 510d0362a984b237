//! The state of the whole Ceph cluster at one moment.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pvc_model::Name;
use pvc_model::ceph::OsdHosts;
use serde::Deserialize;
use serde_json::json;
use tokio::time::timeout;

use super::{Ceph, CephError, OsdFacts, PoolFacts};

/// People wait for this answer. Dead monitors take longer.
const STATUS_WITHIN: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Report {
    /// "ok", "warning" or "error".
    pub health: &'static str,
    /// What is wrong: Ceph's name for it, and its words.
    pub checks: BTreeMap<String, String>,
    /// The monitors that answer.
    pub monitors: Vec<String>,
    /// The monitors in its map, also those that are away. Only in a Ceph that PVC runs.
    pub listed_monitors: Vec<String>,
    /// Percentage of the data that has all its copies.
    pub complete_percent: f64,
    /// Some data lacks copies, or Ceph does not know yet.
    pub lacks_copies: bool,
    /// How long recovery takes at its present speed. 0: nothing is copied.
    pub recovery_seconds: u64,
    pub pools: BTreeMap<String, PoolFacts>,
    /// The device class of each pool that has one. Only in a Ceph that PVC runs.
    pub classes: BTreeMap<String, String>,
    pub osds: Vec<OsdFacts>,
}

#[derive(Deserialize)]
struct Status {
    health: Health,
    #[serde(default)]
    quorum_names: Vec<String>,
    #[serde(default)]
    pgmap: Data,
}

#[derive(Deserialize)]
struct Health {
    status: String,
    #[serde(default)]
    checks: BTreeMap<String, Check>,
}

#[derive(Deserialize)]
struct Check {
    summary: Summary,
    #[serde(default)]
    muted: bool,
}

#[derive(Deserialize)]
struct Summary {
    message: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Data {
    degraded_ratio: f64,
    degraded_objects: u64,
    misplaced_objects: u64,
    recovering_objects_per_sec: u64,
    pgs_by_state: Vec<Groups>,
}

#[derive(Deserialize)]
pub(super) struct Groups {
    /// Such as "active+undersized+degraded". `pg stat` has another key for it.
    #[serde(alias = "name")]
    pub state_name: String,
}

impl Groups {
    pub fn lack_copies(&self) -> bool {
        let is = |word| self.state_name.split('+').any(|part| part == word);
        !is("active") || is("degraded") || is("undersized") || is("stale")
    }
}

impl Ceph<'_> {
    pub async fn report(&self) -> Result<Report, CephError> {
        let late = |_| CephError::Unreachable { detail: "they take too long".to_owned() };
        let status: Status =
            timeout(STATUS_WITHIN, self.ask(json!({"prefix": "status"}))).await.map_err(late)??;
        // Whether a host may be switched off depends on the fault of a monitor that is down.
        let checks =
            status.health.checks.into_iter().filter(|(name, check)| !check.muted || name == "MON_DOWN");
        let data = status.pgmap;
        let to_copy = data.degraded_objects + data.misplaced_objects;
        let pools = self.pools().await?;
        let is_own = self.login.user.is_none();
        let classes = if is_own { self.classes(&pools).await? } else { BTreeMap::new() };
        Ok(Report {
            health: match status.health.status.as_str() {
                "HEALTH_OK" => "ok",
                "HEALTH_WARN" => "warning",
                _ => "error",
            },
            checks: checks.map(|(name, check)| (name, check.summary.message)).collect(),
            monitors: status.quorum_names,
            listed_monitors: if is_own { self.monitors().await? } else { Vec::new() },
            complete_percent: 100.0 * (1.0 - data.degraded_ratio),
            lacks_copies: data.pgs_by_state.iter().any(Groups::lack_copies),
            recovery_seconds: to_copy.checked_div(data.recovering_objects_per_sec).unwrap_or_default(),
            pools,
            classes,
            osds: self.osds().await?,
        })
    }

    /// [`Report::hosts`], checked with Ceph. The living OSDs of a host with a dead one may have copies that another host still lacks.
    pub async fn hosts(&self, report: &Report) -> OsdHosts {
        let mut hosts = report.hosts();
        if !report.lacks_copies {
            return hosts;
        }
        let unneeded = &hosts.all - &hosts.needed;
        for host in unneeded {
            let living = report.osds.iter().filter(|osd| osd.up && osd.host == host.as_str());
            let ids = Vec::from_iter(living.map(|osd| osd.id.to_string()));
            if ids.is_empty() {
                continue;
            }
            let check = self.tell(json!({"prefix": "osd ok-to-stop", "ids": ids}));
            if !matches!(timeout(STATUS_WITHIN, check).await, Ok(Ok(()))) {
                hosts.needed.insert(host);
            }
        }
        hosts
    }
}

impl Report {
    /// An OSD that is down, and should have data. One without a host has never run: its creation was interrupted.
    fn missing_osd(&self) -> Option<&OsdFacts> {
        self.osds.iter().find(|osd| osd.is_in && !osd.up && !osd.host.is_empty())
    }

    /// Why no OSD may stop now.
    pub fn degraded(&self) -> Option<String> {
        let down = self.missing_osd().map(|osd| format!("OSD {} on {} is down", osd.id, osd.host));
        down.or_else(|| self.lacks_copies.then(|| "some data lacks replicas".to_owned()))
    }

    /// A host whose own OSDs are the only dead ones is not needed: it must go off for its repair. Nor is one on which no OSD
    /// runs: a replaced host needs its layout before its OSDs can return.
    pub fn hosts(&self) -> OsdHosts {
        let of = |counts: fn(&OsdFacts) -> bool| -> BTreeSet<Name> {
            self.osds.iter().filter(|osd| counts(osd)).filter_map(|osd| osd.host.parse().ok()).collect()
        };
        let (all, hurt) = (of(|_| true), of(|osd| !osd.up));
        let lacks = self.lacks_copies || self.missing_osd().is_some();
        let needed = of(|osd| osd.up).into_iter().filter(|host| lacks && !hurt.iter().eq([host])).collect();
        OsdHosts { all, needed }
    }
}

#[cfg(test)]
mod tests {

    use super::super::FakeCeph;
    use super::*;

    #[tokio::test]
    async fn a_host_with_a_dead_osd_is_needed_while_data_depends_on_its_other_ones() {
        let fake = FakeCeph::default();
        let ceph = fake.client();
        let osd =
            |id, host: &str, up| OsdFacts { id, host: host.to_owned(), up, is_in: up, ..OsdFacts::default() };
        let osds = vec![osd(0, "hv1", false), osd(1, "hv1", true), osd(2, "hv2", true)];
        let mut report = Report { osds, lacks_copies: true, ..Report::default() };
        assert_eq!(ceph.hosts(&report).await.needed.len(), 1);
        fake.deny(Some("ok-to-stop"));
        assert_eq!(ceph.hosts(&report).await.needed.len(), 2);
        report.osds[1].up = false;
        assert_eq!(ceph.hosts(&report).await.needed.len(), 1, "nothing runs there");
    }

    #[tokio::test]
    async fn a_monitor_that_is_down_cannot_be_muted() {
        let fake = FakeCeph::default();
        let muted = json!({"summary": {"message": ""}, "muted": true});
        let checks = json!({"MON_DOWN": muted, "MON_DISK_LOW": muted});
        fake.set_answer("status", json!({"health": {"status": "HEALTH_OK", "checks": checks}}));
        let report = fake.client().report().await.expect("it answers");
        assert_eq!(Vec::from_iter(report.checks.keys()), ["MON_DOWN"]);
    }

    #[test]
    fn a_host_without_a_running_osd_is_not_needed() {
        let osd =
            |id, host: &str, up| OsdFacts { id, host: host.to_owned(), up, is_in: up, ..OsdFacts::default() };
        let osds = vec![osd(0, "hv1", true), osd(1, "hv2", false), osd(2, "hv3", true), osd(3, "hv3", false)];
        let hosts = Report { osds, lacks_copies: true, ..Report::default() }.hosts();
        assert_eq!(Vec::from_iter(hosts.needed.iter().map(Name::as_str)), ["hv1", "hv3"]);
    }
}
