//! Adding, changing and removing storage pools of all kinds.

use std::time::Duration;

use pvc_model::pool_risks::{PoolBefore, PoolChange};
use pvc_model::written::show_bytes;
use pvc_model::{Command, Name, Rejection, World};
use pvc_proto::convert::{FieldPath, pool_spec};
use pvc_proto::v1;
use tokio::time::{Instant, sleep};
use tonic::{Response, Status};

use super::{Storage, pool_checks};
use crate::audit::calls;
use crate::core::ceph::{PoolFacts, PoolWish, Report};
use crate::services::caller::Caller;
use crate::services::objects::Reply;
use crate::services::shared::{name, refuse};

const COPIES_DEFAULT: u32 = 3;
const COPIES_MAX: u32 = 10;
/// How long to wait for the nodes' first reports about a pool. The answer then shows their problems. A node reports all its pools
/// together, and LVM first scans all disks.
const REPORTS_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn create(
    storage: &Storage,
    caller: &Caller,
    asked: v1::CreateStoragePoolRequest,
) -> Reply<v1::Storage> {
    let pool = name("pool", "name", &asked.name)?;
    let subject = format!("pool/{pool}");
    let command = match &asked.spec {
        Some(spec) => {
            let spec = pool_spec(&FieldPath::new(&subject).field("spec"), spec).map_err(refuse)?;
            Command::CreatePool { name: pool.clone(), spec }
        }
        None => Command::AddCephPool { name: pool.clone() },
    };
    let world = storage.0.core.world();
    let mut warnings = Vec::new();
    // `submit` reports a refusal, or the result of this request's first attempt.
    if asked.spec.is_none() && storage.0.check(caller, &world, &command).is_ok() {
        warnings = provide_in_ceph(storage, &world, &pool, &asked).await?;
    }
    storage.0.submit(caller, command, &asked.request_id).await?;
    when_reported(storage, &pool, warnings).await
}

/// Returns the warnings.
async fn provide_in_ceph(
    storage: &Storage,
    world: &World,
    pool: &Name,
    asked: &v1::CreateStoragePoolRequest,
) -> Result<Vec<String>, Status> {
    let ceph = storage.ceph(world)?;
    if storage.own_ceph(world).is_ok() {
        // A pool that Ceph has already may hold data, so it keeps the settings that the request leaves out.
        let old = ceph.pools().await?.remove(pool.as_str()).unwrap_or_default();
        let usual = if (2..=COPIES_MAX).contains(&old.copies) { old.copies } else { COPIES_DEFAULT };
        let copies = if asked.copies == 0 { usual } else { asked.copies };
        let keeps_least = asked.least_copies == 0 && copies == old.copies;
        let least = if keeps_least { old.least_copies } else { asked.least_copies };
        let wish = PoolWish {
            copies,
            least_copies: least_copies(pool, copies, least)?,
            placement_groups: asked.placement_groups,
            device_class: asked.device_class.trim().to_owned(),
            quota_bytes: if asked.quota_bytes == 0 { old.quota_bytes } else { asked.quota_bytes },
        };
        // OSDs may be added later, and so may the hosts for the default.
        if wish.least_copies > 2 {
            pool_checks::enough_hosts(pool, wish.least_copies, world.nodes.len()).map_err(refuse)?;
        }
        ceph.add_pool(pool, &wish).await?;
        let ours = world.ceph().into_iter().flat_map(|ceph| &ceph.pools).chain([pool]).cloned().collect();
        let report = ceph.report().await?;
        ceph.align_classes(&report, &ours).await?;
        let change = PoolChange {
            copies: Some(asked.copies).filter(|copies| *copies > 0),
            least_copies: Some(asked.least_copies).filter(|least| *least > 0),
            quota_bytes: Some(asked.quota_bytes),
        };
        return Ok(change.warnings(before(&old, &report)));
    }
    let pools = ceph.pools().await?;
    if pools.contains_key(pool.as_str()) {
        return Ok(Vec::new());
    }
    let (subject, detail) = (format!("pool/{pool}"), "the site's Ceph cluster has no such pool");
    let there = pools.into_keys().collect::<Vec<_>>().join(", ");
    Err(refuse(Rejection::precondition("pool-must-exist", subject, detail).help(format!("there is {there}"))))
}

fn before(pool: &PoolFacts, report: &Report) -> PoolBefore {
    PoolBefore {
        copies: pool.copies,
        least_copies: pool.least_copies,
        used_bytes: pool.used_bytes,
        hosts: report.hosts().all.len(),
    }
}

/// Checks both numbers. An `asked` of 0 means the default.
fn least_copies(pool: &Name, copies: u32, asked: u32) -> Result<u32, Status> {
    if !(2..=COPIES_MAX).contains(&copies) || asked > copies {
        let detail = format!("copies: 2 to {COPIES_MAX}; least_copies: not more than copies");
        return Err(refuse(Rejection::invalid("out-of-range", format!("pool/{pool}"), detail)));
    }
    Ok(if asked == 0 { (copies - 1).min(2) } else { asked })
}

async fn when_reported(storage: &Storage, pool: &Name, warnings: Vec<String>) -> Reply<v1::Storage> {
    let until = Instant::now() + REPORTS_TIMEOUT;
    loop {
        let world = storage.0.core.world();
        let has_it = |node: &Name| world.pools.get(pool).is_none_or(|pool| pool.spec.is_on(node));
        let reported = world.nodes.iter().all(|(name, node)| {
            !node.is_reachable() || !has_it(name) || node.status.facts.storage.pools.contains_key(pool)
        });
        if reported || Instant::now() >= until {
            return Ok(Response::new(v1::Storage { warnings, ..storage.look(&world).await }));
        }
        sleep(Duration::from_millis(50)).await;
    }
}

pub(super) async fn update(
    storage: &Storage,
    caller: &Caller,
    asked: v1::UpdateStoragePoolRequest,
) -> Reply<v1::Storage> {
    let pool = name("pool", "name", &asked.name)?;
    let (world, subject) = (storage.0.core.world(), format!("pool/{pool}"));
    if !world.pool_names().contains(&pool) {
        return Err(refuse(Rejection::not_found(subject).help("pvc storage pool list")));
    }
    let for_ceph = asked.copies.or(asked.least_copies).is_some()
        || asked.quota_bytes.is_some()
        || asked.device_class.is_some();
    let mut warnings = Vec::new();
    match (world.is_ceph_pool(&pool), for_ceph, asked.nodes.is_empty()) {
        (true, _, true) => {
            let ceph = storage.own_ceph(&world)?;
            let report = ceph.report().await?;
            let old = report.pools.get(pool.as_str()).cloned().unwrap_or_default();
            let copies = asked.copies.unwrap_or(old.copies);
            let kept = if copies == old.copies { old.least_copies } else { 0 };
            let least = least_copies(&pool, copies, asked.least_copies.unwrap_or(kept))?;
            let old_class = report.class_of(pool.as_str());
            let class = asked.device_class.as_deref().map_or(old_class, str::trim);
            pool_checks::stays_usable(&report, &pool, least, class).map_err(refuse)?;
            if class != old_class {
                ceph.set_class(pool.as_str(), class).await?;
            }
            let quota = asked.quota_bytes.unwrap_or(old.quota_bytes);
            ceph.change_pool(&pool, copies, least, quota).await?;
            // Only Ceph stores these settings, so no commit records the change.
            let was = settings(old.copies, old.least_copies, old.quota_bytes, old_class);
            let summary = format!("modify {subject}: {} (was {was})", settings(copies, least, quota, class));
            calls::access(&storage.0, &caller.pass.origin, &caller.identity, &summary);
            let change = PoolChange {
                copies: asked.copies,
                least_copies: asked.least_copies,
                quota_bytes: asked.quota_bytes,
            };
            warnings = change.warnings(before(&old, &report));
        }
        (false, false, false) => {
            let nodes = FieldPath::new(&subject).names("nodes", &asked.nodes).map_err(refuse)?;
            storage
                .0
                .submit(caller, Command::SetPoolNodes { name: pool.clone(), nodes }, &asked.request_id)
                .await?;
        }
        _ => {
            let detail = "pools in Ceph have copies, a class and a quota, and other pools have nodes";
            return Err(refuse(Rejection::invalid("setting-of-pool", subject, detail)));
        }
    }
    when_reported(storage, &pool, warnings).await
}

fn settings(copies: u32, least_copies: u32, quota_bytes: u64, class: &str) -> String {
    let quota = if quota_bytes == 0 { "none".to_owned() } else { show_bytes(quota_bytes) };
    let class = if class.is_empty() { "any" } else { class };
    format!("{copies} replicas, at least {least_copies}, quota {quota}, class {class}")
}

pub(super) async fn delete(
    storage: &Storage,
    caller: &Caller,
    asked: v1::DeleteStoragePoolRequest,
) -> Reply<v1::Storage> {
    let name = name("pool", "name", &asked.name)?;
    let world = storage.0.core.world();
    if !world.is_ceph_pool(&name) {
        return storage.change(caller, Command::DeletePool { name }, &asked.request_id).await;
    }
    let command = Command::RemoveCephPool { name: name.clone() };
    if let Ok(ceph) = storage.own_ceph(&world) {
        storage.0.check(caller, &world, &command).map_err(refuse)?;
        pool_checks::require_empty(&ceph, &name).await?;
    }
    let answer = storage.change(caller, command, &asked.request_id).await?;
    // A repeated request gets its old answer, and a new pool may have this name by now.
    let world = storage.0.core.world();
    if let Ok(ceph) = storage.own_ceph(&world)
        && !world.is_ceph_pool(&name)
    {
        ceph.remove_pool(&name).await?;
    }
    Ok(answer)
}
