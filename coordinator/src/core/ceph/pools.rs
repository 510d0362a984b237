//! What PVC asks of Ceph about pools.

use std::collections::BTreeMap;

use pvc_model::Name;
use serde::Deserialize;
use serde_json::json;

use super::osds::OsdFacts;
use super::{Ceph, CephError};

/// Of Ceph 16 and 18.
const MANAGER_POOLS: [&str; 2] = ["device_health_metrics", ".mgr"];
/// Ceph's goal, for all pools together.
const GROUPS_PER_OSD: usize = 100;
/// The autoscaler's least.
const GROUPS_MIN: usize = 32;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PoolFacts {
    pub copies: u32,
    pub least_copies: u32,
    /// After copies and quota.
    pub free_bytes: u64,
    pub used_bytes: u64,
    /// 0: no limit.
    pub quota_bytes: u64,
    pub crush_rule: u32,
    /// Ceph holds back its writes, because of the quota or a full disk.
    pub is_full: bool,
}

/// What a pool holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PoolContent {
    pub images: Vec<String>,
    /// Some of the objects with data, in any namespace. Images in the trash appear only here.
    pub objects: Vec<String>,
}

impl PoolContent {
    /// False for the objects that stay when all volumes are deleted: the indexes of RBD, and PVC's own notes.
    pub fn is_data(object: &str) -> bool {
        let is_index = |name| {
            matches!(name, "directory" | "info" | "children" | "trash" | "namespace" | "mirroring" | "task")
        };
        !object.starts_with("pvc.") && !object.strip_prefix("rbd_").is_some_and(is_index)
    }
}

/// What a new pool shall be like.
#[derive(Clone, Debug)]
pub struct PoolWish {
    pub copies: u32,
    pub least_copies: u32,
    /// 0: they follow the number of OSDs.
    pub placement_groups: u32,
    /// Empty: all OSDs.
    pub device_class: String,
    /// 0: no limit.
    pub quota_bytes: u64,
}

impl Ceph<'_> {
    pub async fn pools(&self) -> Result<BTreeMap<String, PoolFacts>, CephError> {
        #[derive(Deserialize)]
        struct Pool {
            pool_name: String,
            size: u32,
            min_size: u32,
            #[serde(default)]
            quota_max_bytes: u64,
            #[serde(default)]
            crush_rule: u32,
            /// Such as "hashpspool,full,full_quota".
            #[serde(default)]
            flags_names: String,
        }
        #[derive(Deserialize)]
        struct Use {
            pools: Vec<PoolUse>,
        }
        #[derive(Deserialize)]
        struct PoolUse {
            name: String,
            stats: Stats,
        }
        #[derive(Deserialize)]
        struct Stats {
            stored: u64,
            max_avail: u64,
        }
        let pools: Vec<Pool> = self.ask(json!({"prefix": "osd pool ls", "detail": "detail"})).await?;
        let used: Use = self.ask(json!({"prefix": "df"})).await?;
        let mut found = BTreeMap::new();
        for pool in pools {
            let stats = used.pools.iter().find(|used| used.name == pool.pool_name).map(|used| &used.stats);
            let mut used_bytes = stats.map_or(0, |stats| stats.stored);
            let mut allowed = u64::MAX;
            if pool.quota_max_bytes > 0 {
                if used_bytes > 0 {
                    used_bytes = self.bytes_against_quota(&pool.pool_name).await.unwrap_or(used_bytes);
                }
                allowed = pool.quota_max_bytes.saturating_sub(used_bytes);
            }
            let facts = PoolFacts {
                copies: pool.size,
                least_copies: pool.min_size,
                free_bytes: stats.map_or(0, |stats| stats.max_avail.min(allowed)),
                used_bytes,
                quota_bytes: pool.quota_max_bytes,
                crush_rule: pool.crush_rule,
                is_full: pool.flags_names.split(',').any(|flag| flag == "full"),
            };
            found.insert(pool.pool_name, facts);
        }
        Ok(found)
    }

    /// What Ceph compares with the quota. The figure of `df` is an estimate, which is half too high while one of three hosts is down.
    async fn bytes_against_quota(&self, pool: &str) -> Result<u64, CephError> {
        #[derive(Deserialize)]
        struct Quota {
            current_num_bytes: u64,
        }
        let quota: Quota = self.ask(json!({"prefix": "osd pool get-quota", "pool": pool})).await?;
        Ok(quota.current_num_bytes)
    }

    /// Makes a pool for disks.
    pub async fn add_pool(&self, name: &Name, wish: &PoolWish) -> Result<(), CephError> {
        let (pool, copies) = (name.as_str(), wish.copies);
        let mut create =
            json!({"prefix": "osd pool create", "pool": pool, "pool_type": "replicated", "size": copies});
        if wish.placement_groups == 0 {
            let is_used =
                |osd: &&OsdFacts| wish.device_class.is_empty() || osd.device_class == wish.device_class;
            let osds = self.osds().await?.iter().filter(is_used).count();
            let pools =
                self.pools().await?.keys().filter(|other| !MANAGER_POOLS.contains(&other.as_str())).count();
            create["pg_num"] = json!(first_groups(osds, pools + 1, copies));
            // Otherwise the autoscaler follows the data, not the OSDs.
            create["bulk"] = json!(true);
        } else {
            create["pg_num"] = json!(wish.placement_groups);
            create["pg_num_min"] = json!(wish.placement_groups);
        }
        if !wish.device_class.is_empty() {
            create["rule"] = json!(self.rule_for(&wish.device_class).await?);
        }
        self.tell(create).await?;
        self.change_pool(name, copies, wish.least_copies, wish.quota_bytes).await?;
        self.tell(json!({"prefix": "osd pool application enable", "pool": pool, "app": "rbd", "yes_i_really_mean_it": true}))
            .await
    }

    /// Each change takes a second, so only what differs is set.
    pub async fn change_pool(
        &self,
        name: &Name,
        copies: u32,
        least: u32,
        quota_bytes: u64,
    ) -> Result<(), CephError> {
        let pool = name.as_str();
        let old = self.pools().await?.remove(pool).unwrap_or_default();
        let set = |var: &str, value: u32| json!({"prefix": "osd pool set", "pool": pool, "var": var, "val": value.to_string()});
        if old.copies != copies {
            self.tell(set("size", copies)).await?;
        }
        if (old.copies, old.least_copies) != (copies, least) {
            self.tell(set("min_size", least)).await?;
        }
        if old.quota_bytes != quota_bytes {
            let quota = quota_bytes.to_string();
            self.tell(
                json!({"prefix": "osd pool set-quota", "pool": pool, "field": "max_bytes", "val": quota}),
            )
            .await?;
        }
        Ok(())
    }

    pub async fn pool_content(&self, name: &Name) -> Result<PoolContent, CephError> {
        self.control.pool_content(&self.login, name.as_str()).await
    }

    pub async fn remove_pool(&self, name: &Name) -> Result<(), CephError> {
        let pool = name.as_str();
        let allow = |allow: bool| json!({"prefix": "config set", "who": "mon", "name": "mon_allow_pool_delete", "value": allow.to_string()});
        self.tell(allow(true)).await?;
        let sure = json!({
            "prefix": "osd pool delete", "pool": pool, "pool2": pool, "yes_i_really_really_mean_it": true
        });
        let removed = self.tell(sure).await;
        self.tell(allow(false)).await?;
        removed
    }
}

/// A pool's share of the goal, rounded down: Ceph refuses a pool that brings an OSD above 250.
fn first_groups(osds: usize, pools: usize, copies: u32) -> usize {
    let share = osds * GROUPS_PER_OSD / (pools * copies.max(1) as usize);
    1 << share.max(GROUPS_MIN).ilog2()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::FakeCeph;
    use super::first_groups;

    #[tokio::test]
    async fn a_dead_host_takes_nothing_from_a_quota() {
        let fake = FakeCeph::default();
        let pool = json!({"pool_name": "vms", "size": 3, "min_size": 2, "quota_max_bytes": 100});
        fake.set_answer("osd pool ls", json!([pool]));
        fake.set_answer(
            "df",
            json!({"pools": [{"name": "vms", "stats": {"stored": 105, "max_avail": 900}}]}),
        );
        fake.set_answer("osd pool get-quota", json!({"current_num_bytes": 70}));
        let pools = fake.client().pools().await.unwrap();
        assert_eq!((pools["vms"].used_bytes, pools["vms"].free_bytes), (70, 30));
    }

    #[test]
    fn the_groups_follow_the_osds_and_leave_room_for_further_pools() {
        assert_eq!([0, 3, 24, 120].map(|osds| first_groups(osds, 1, 3)), [32, 64, 512, 2048]);
        for osds in 3..200 {
            let groups: usize = (1..=6).map(|pools| first_groups(osds, pools, 3)).sum();
            assert!(groups * 3 / osds < 250, "{osds} OSDs");
        }
    }
}
