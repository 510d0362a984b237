//! What PVC asks of Ceph about pools.

use std::collections::BTreeMap;

use pvc_model::Name;
use serde::Deserialize;
use serde_json::json;

use super::{Ceph, CephError};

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
    /// 0: the default.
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
        let facts = |pool: Pool| {
            let stats = used.pools.iter().find(|used| used.name == pool.pool_name).map(|used| &used.stats);
            let used_bytes = stats.map_or(0, |stats| stats.stored);
            let allowed = if pool.quota_max_bytes == 0 {
                u64::MAX
            } else {
                pool.quota_max_bytes.saturating_sub(used_bytes)
            };
            let facts = PoolFacts {
                copies: pool.size,
                least_copies: pool.min_size,
                free_bytes: stats.map_or(0, |stats| stats.max_avail.min(allowed)),
                used_bytes,
                quota_bytes: pool.quota_max_bytes,
                crush_rule: pool.crush_rule,
            };
            (pool.pool_name, facts)
        };
        Ok(pools.into_iter().map(facts).collect())
    }

    /// Makes a pool for disks.
    pub async fn add_pool(&self, name: &Name, wish: &PoolWish) -> Result<(), CephError> {
        let (pool, copies) = (name.as_str(), wish.copies);
        let groups = if wish.placement_groups == 0 { 32 } else { wish.placement_groups };
        let mut create = json!({
            "prefix": "osd pool create", "pool": pool, "pg_num": groups, "pool_type": "replicated", "size": copies
        });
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
