//! The device classes of pools. Ceph's autoscaler stops for all pools while one with a class shares OSDs with one that has none.

use std::collections::{BTreeMap, BTreeSet};

use pvc_model::Name;
use serde::Deserialize;
use serde_json::json;

use super::{Ceph, CephError, PoolFacts, Report};

/// The manager's own small pool, in Ceph 16 and 18.
const MANAGER_POOLS: [&str; 2] = ["device_health_metrics", ".mgr"];
const DEFAULT_RULE: &str = "replicated_rule";

impl Ceph<'_> {
    /// The class of each of these pools that has one.
    pub(super) async fn classes(
        &self,
        pools: &BTreeMap<String, PoolFacts>,
    ) -> Result<BTreeMap<String, String>, CephError> {
        #[derive(Deserialize)]
        struct Rule {
            rule_id: u32,
            steps: Vec<Step>,
        }
        #[derive(Deserialize)]
        struct Step {
            /// "default~ssd"
            #[serde(default)]
            item_name: String,
        }
        let rules: Vec<Rule> = self.ask(json!({"prefix": "osd crush rule dump"})).await?;
        let class = |(name, pool): (&String, &PoolFacts)| {
            let rule = rules.iter().find(|rule| rule.rule_id == pool.crush_rule)?;
            let (_, class) = rule.steps.iter().find_map(|step| step.item_name.split_once('~'))?;
            Some((name.clone(), class.to_owned()))
        };
        Ok(pools.iter().filter_map(class).collect())
    }

    /// Creates the CRUSH rule for a class unless it exists, and returns its name. An empty class means all OSDs.
    pub(super) async fn rule_for(&self, class: &str) -> Result<String, CephError> {
        if class.is_empty() {
            return Ok(DEFAULT_RULE.to_owned());
        }
        let rule = format!("only-{class}");
        self.tell(json!({
            "prefix": "osd crush rule create-replicated", "name": rule, "root": "default", "type": "host", "class": class
        }))
        .await?;
        Ok(rule)
    }

    /// Ceph moves the pool's data in the background.
    pub async fn set_class(&self, pool: &str, class: &str) -> Result<(), CephError> {
        let rule = self.rule_for(class).await?;
        self.tell(json!({"prefix": "osd pool set", "pool": pool, "var": "crush_rule", "val": rule})).await
    }

    /// Keeps the autoscaler working as far as nobody has to choose: see [`Report::class_changes`]. Also fits the manager's pool
    /// to the hosts of its class: see [`Report::manager_copies`].
    pub async fn align_classes(&self, report: &Report, pools: &BTreeSet<Name>) -> Result<(), CephError> {
        if let Some((pool, copies)) = report.manager_copies() {
            tracing::info!(pool, copies, "fitting the pool of Ceph's manager to the number of hosts");
            for (var, value) in [("size", copies), ("min_size", copies - 1)] {
                self.tell(
                    json!({"prefix": "osd pool set", "pool": pool, "var": var, "val": value.to_string()}),
                )
                .await?;
            }
        }
        for (pool, class) in report.class_changes(pools) {
            tracing::info!(pool, class, "setting the device class of a pool, for Ceph's autoscaler");
            self.set_class(pool, class).await?;
        }
        Ok(())
    }
}

impl Report {
    /// The number of hosts that can hold a replica on this class now. An empty class means all OSDs.
    pub fn hosts_with(&self, class: &str) -> usize {
        let osds = self
            .osds
            .iter()
            .filter(|osd| osd.up && osd.is_in && (class.is_empty() || osd.device_class == class));
        osds.map(|osd| &osd.host).collect::<BTreeSet<_>>().len()
    }

    /// Empty: the pool uses all OSDs.
    pub fn class_of(&self, pool: &str) -> &str {
        self.classes.get(pool).map_or("", String::as_str)
    }

    /// The pools that stop the autoscaler, because they have no class and others have one.
    pub(super) fn pools_lacking_class(&self) -> Vec<String> {
        let lacks = |pool: &&String| !self.classes.is_empty() && !self.classes.contains_key(*pool);
        self.pools.keys().filter(lacks).cloned().collect()
    }

    /// The number of hosts that this pool may use. A host that is only down still counts, so that a reboot changes nothing.
    fn hosts_for(&self, pool: &str) -> usize {
        let class = self.class_of(pool);
        let usable =
            self.osds.iter().filter(|osd| osd.is_in && (class.is_empty() || osd.device_class == class));
        usable.map(|osd| &osd.host).filter(|host| !host.is_empty()).collect::<BTreeSet<_>>().len()
    }

    /// The manager's pool, if it needs another number of copies. The manager asks for three as soon as three OSDs run, on however
    /// few hosts. Ceph would then lack copies for ever, and neither an OSD nor a host could go.
    fn manager_copies(&self) -> Option<(&str, u32)> {
        let (name, pool) = self.pools.iter().find(|(name, _)| MANAGER_POOLS.contains(&name.as_str()))?;
        let hosts = self.hosts_for(name);
        let others_have_two = self.pools.iter().all(|(other, facts)| other == name || facts.copies <= 2);
        match pool.copies {
            3 if hosts < 3 && others_have_two => Some((name.as_str(), 2)),
            2 if hosts >= 3 => Some((name.as_str(), 3)),
            _ => None,
        }
    }

    /// The manager's pool has a class as long as another pool has one. Those of `pools` get it if all OSDs are of that class.
    /// Pools with a CRUSH rule that somebody else has chosen keep it. But the manager's pool leaves a class with too few hosts:
    /// it would keep the last OSDs of that class from being removed.
    fn class_changes(&self, pools: &BTreeSet<Name>) -> Vec<(&str, &str)> {
        let is_managers = |pool: &str| MANAGER_POOLS.contains(&pool);
        if self.classes.keys().all(|pool| is_managers(pool)) {
            return self.classes.keys().map(|pool| (pool.as_str(), "")).collect();
        }
        let classes: BTreeSet<&str> =
            self.osds.iter().map(|osd| osd.device_class.as_str()).filter(|class| !class.is_empty()).collect();
        let Some(widest) = classes.iter().copied().max_by_key(|class| self.hosts_with(class)) else {
            return Vec::new();
        };
        let gets_it = |(name, pool): &(&String, &PoolFacts)| {
            let copies = pool.copies as usize;
            let has_room = self.hosts_with(widest) >= copies;
            if is_managers(name) && has_room && self.hosts_for(name) < copies {
                return true;
            }
            let fits = classes.len() == 1 || has_room;
            let is_ours =
                is_managers(name) || classes.len() == 1 && pools.iter().any(|ours| ours.as_str() == *name);
            pool.crush_rule == 0 && self.class_of(name).is_empty() && fits && is_ours
        };
        self.pools.iter().filter(gets_it).map(|(name, _)| (name.as_str(), widest)).collect()
    }
}

#[cfg(test)]
mod tests {

    use super::super::{FakeCeph, OsdFacts};
    use super::*;

    #[tokio::test]
    async fn the_managers_pool_is_not_the_only_one_that_lacks_a_third_host() {
        let fake = FakeCeph::default();
        let ceph = fake.client();
        ceph.tell(json!({"prefix": "osd pool create", "pool": ".mgr"})).await.unwrap();
        let osd = |host: &str, up, is_in| OsdFacts { host: host.into(), up, is_in, ..OsdFacts::default() };
        for (third, copies_of_vms, expected) in [
            (osd("hv2", true, true), 3, 3),
            (osd("hv2", true, true), 2, 2),
            (osd("hv3", true, true), 2, 3),
            (osd("hv3", false, true), 2, 3),
            (osd("hv3", false, false), 2, 2),
        ] {
            let mut pools = ceph.pools().await.unwrap();
            pools.insert("vms".into(), PoolFacts { copies: copies_of_vms, ..PoolFacts::default() });
            let osds = vec![osd("hv1", true, true), osd("hv2", true, true), third];
            let report = Report { pools, osds, ..Report::default() };
            ceph.align_classes(&report, &BTreeSet::new()).await.unwrap();
            assert_eq!(ceph.pools().await.unwrap()[".mgr"].copies, expected, "{report:?}");
        }
    }

    fn osd(host: &str, class: &str) -> OsdFacts {
        OsdFacts {
            host: host.into(),
            device_class: class.into(),
            up: true,
            is_in: true,
            ..OsdFacts::default()
        }
    }

    #[test]
    fn the_managers_pool_leaves_a_class_whose_disks_are_retired() {
        let pool = PoolFacts { copies: 3, crush_rule: 1, ..PoolFacts::default() };
        let disks = |class| ["hv1", "hv2", "hv3"].map(|host| osd(host, class));
        let mut report = Report {
            osds: [disks("hdd"), disks("ssd")].concat(),
            pools: [(".mgr".into(), pool.clone()), ("vms".into(), pool)].into(),
            classes: [(".mgr".into(), "hdd".into()), ("vms".into(), "ssd".into())].into(),
            ..Report::default()
        };
        let ours = BTreeSet::new();
        report.osds[0].up = false;
        assert!(report.class_changes(&ours).is_empty(), "a reboot changes nothing");
        report.osds[0].is_in = false;
        assert_eq!(report.class_changes(&ours), [(".mgr", "ssd")]);
        report.osds[3].is_in = false;
        assert!(report.class_changes(&ours).is_empty(), "no class has enough hosts");
    }

    #[test]
    fn pools_get_a_class_only_where_there_is_no_choice() {
        let pool = |name: &str| (name.to_owned(), PoolFacts { copies: 2, ..PoolFacts::default() });
        let mut report = Report {
            osds: vec![osd("hv1", "ssd"), osd("hv2", "ssd")],
            pools: [".mgr", "fast", "foreign", "vms"].map(pool).into(),
            ..Report::default()
        };
        let ours = ["fast", "vms"].map(|name| name.parse().unwrap()).into();
        assert!(report.class_changes(&ours).is_empty() && report.pools_lacking_class().is_empty());
        report.classes.insert("fast".into(), "ssd".into());
        assert_eq!(report.class_changes(&ours), [(".mgr", "ssd"), ("vms", "ssd")]);
        report.osds.push(osd("hv1", "hdd"));
        assert_eq!(report.class_changes(&ours), [(".mgr", "ssd")]);
        report.classes.insert(".mgr".into(), "ssd".into());
        assert_eq!(report.pools_lacking_class(), ["foreign", "vms"]);
        report.classes.remove("fast");
        assert_eq!(report.class_changes(&ours), [(".mgr", "")]);
    }
}
