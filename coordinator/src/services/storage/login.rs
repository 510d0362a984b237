//! How the cluster logs in to Ceph: connecting to a site's Ceph, and rotating the keys of PVC's own.
//!
//! What must never happen here: nodes get a key for disks that Ceph does not accept yet.

use std::collections::BTreeSet;
use std::time::Duration;

use pvc_identity::Secret;
use pvc_model::ceph::Ceph as StoredCeph;
use pvc_model::node::NodeRole;
use pvc_model::{Command, Rejection, Uid, World, feature};
use pvc_proto::v1;
use tokio::time::{sleep, timeout};
use tonic::{Response, Status};

use super::{SUBJECT, Storage};
use crate::core::ceph::{Ceph, CephError, CephKeys, CephLogin, KEYS_OWNER, next_user};
use crate::services::caller::Caller;
use crate::services::objects::Reply;
use crate::services::shared::refuse;

const MONITOR_CAPS: &str = r#"profile rbd, allow r, allow command "osd blocklist""#;
/// How long the monitors may take to restart with their new key.
const RESTART_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) async fn connect(
    storage: &Storage,
    caller: &Caller,
    request: v1::ConnectCephRequest,
) -> Reply<v1::Storage> {
    let v1::ConnectCephRequest { monitors, user, key, request_id } = request;
    let invalid = |rule, detail: &str| refuse(Rejection::invalid(rule, SUBJECT, detail.to_owned()));
    let monitors: Vec<String> = monitors.iter().map(|text| text.trim().to_owned()).collect();
    let is_address = |text: &String| {
        !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || ".:-[]".contains(c))
    };
    if monitors.is_empty() || !monitors.iter().all(is_address) {
        return Err(invalid("must-be-set", "monitors: one or more addresses, such as 10.0.0.1"));
    }
    let user = user.trim().trim_start_matches("client.").to_owned();
    if user.is_empty() || !user.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c)) {
        return Err(invalid("must-be-set", "user: a name such as pvc, for client.pvc"));
    }
    let keys = storage.seal(&CephKeys {
        client: Secret::new(key.trim()),
        admin: None,
        monitor: None,
        disks: Default::default(),
    })?;
    let login = CephLogin {
        fsid: Uid::from_random(0),
        monitors: monitors.clone(),
        user: Some(user.clone()),
        keys: keys.clone(),
    };
    let ceph = Ceph::at(storage.0.core.ceph(), login);
    let fsid = ceph.fsid().await?;
    ceph.check_blocklist_caps().await.map_err(|error| lacks_caps(error, &user, "block and unblock hosts"))?;
    let world = storage.0.core.world();
    let command = match world.ceph().filter(|old| old.fsid == fsid && !old.is_own()) {
        Some(old) => {
            for pool in &old.pools {
                ceph.pool_content(pool)
                    .await
                    .map_err(|error| lacks_caps(error, &user, &format!("read pool {pool}")))?;
            }
            Command::SetCephLogin { old_keys: old.keys.clone(), monitors, user, keys }
        }
        None => {
            let (pools, hosts, moving) = Default::default();
            Command::SetCeph(Box::new(StoredCeph {
                fsid,
                monitors,
                user,
                keys,
                founder: None,
                pools,
                hosts,
                moving,
                restart: None,
            }))
        }
    };
    storage.change(caller, command, &request_id).await
}

fn lacks_caps(error: CephError, user: &str, action: &str) -> Status {
    let CephError::Refused { detail } = error else { return error.into() };
    let refusal =
        Rejection::precondition("ceph-caps", SUBJECT, format!("client.{user} can't {action}: {detail}"));
    refuse(
        refusal
            .help(format!("ceph auth caps client.{user} mon '{MONITOR_CAPS}' osd 'profile rbd pool=POOL'")),
    )
}

/// All that follows the commit happens without this request: the coordinators restart their monitors with the new key, and the
/// leader's controller installs the admin key and revokes the earlier user.
pub(super) async fn rotate(storage: &Storage, caller: &Caller, request_id: &str) -> Reply<v1::Storage> {
    let world = storage.0.world(v1::Consistency::Linearizable.into()).await?;
    // An earlier leader may have stored the keys of this request. The monitors then restart, and would fail the checks.
    if storage.0.core.recorded(request_id, caller.asked).is_none() {
        store_new_keys(storage, caller, &world, request_id).await?;
    }

    let world = storage.0.core.world();
    let ceph = storage.ceph(&world)?;
    let restarted = async {
        while require_all_monitors(&world, &ceph).await.is_err() {
            sleep(Duration::from_secs(1)).await;
        }
    };
    timeout(RESTART_TIMEOUT, restarted).await.map_err(|_| {
        let detail = "the new keys are stored, but not all monitors have restarted with them";
        refuse(
            Rejection::precondition("monitors-restarted", SUBJECT, detail)
                .help("the cluster keeps trying: pvc storage status"),
        )
    })?;
    Ok(Response::new(storage.look(&world).await))
}

async fn store_new_keys(
    storage: &Storage,
    caller: &Caller,
    world: &World,
    request_id: &str,
) -> Result<(), Status> {
    let ceph = storage.own_ceph(world)?;
    let old = world.ceph().expect("own_ceph has found it");
    let disks = open_keys(storage, old)?.disks;
    let (user, keys) = (next_user(&old.user, storage.0.wall_now()), CephKeys { disks, ..storage.new_keys() });
    let command = Command::SetCephLogin {
        old_keys: old.keys.clone(),
        monitors: Vec::new(),
        user: user.clone(),
        keys: storage.seal(&keys)?,
    };
    storage.0.check(caller, world, &command).map_err(refuse)?;
    let monitors = require_all_monitors(world, &ceph).await?;
    for entity in ceph.entities().await? {
        // A rebuild of 0.2.0 has stored the monitors' key, which would override the new one.
        if entity == "mon." || entity.strip_prefix("mgr.").is_some_and(|host| !monitors.contains(host)) {
            ceph.revoke(&entity).await?;
        }
    }
    ceph.add_user(&user, &keys.client).await?;
    storage.0.submit(caller, command, request_id).await?;
    Ok(())
}

/// Shuts out the monitors from before a rebuild. They have higher map numbers, so the new ones would copy their outdated stores.
pub(super) async fn replace_monitor_key(storage: &Storage, caller: &Caller) -> Result<(), Status> {
    let world = storage.0.core.world();
    let Some(old) = world.ceph().filter(|_| world.level() >= feature::CEPH_ADDRESSES) else { return Ok(()) };
    let keys = CephKeys { monitor: storage.new_keys().monitor, ..open_keys(storage, old)? };
    let command = Command::SetCephLogin {
        old_keys: old.keys.clone(),
        monitors: Vec::new(),
        user: old.user.clone(),
        keys: storage.seal(&keys)?,
    };
    storage.0.submit(caller, command, "").await.map(drop)
}

fn open_keys(storage: &Storage, ceph: &StoredCeph) -> Result<CephKeys, CephError> {
    let opened = storage.0.vault.open(KEYS_OWNER, &ceph.keys.0).map_err(|error| error.to_string());
    let keys = opened.and_then(|text| CephKeys::read(&text).ok_or("they are damaged".to_owned()));
    keys.map_err(|detail| CephError::Sealed { detail })
}

/// Monitors with different keys can't form a quorum, so all must get the new one together. Returns their names.
async fn require_all_monitors(world: &World, ceph: &Ceph<'_>) -> Result<BTreeSet<String>, Status> {
    let (all, quorum) = (ceph.monitors().await?, ceph.report().await?.monitors);
    let coordinators = || world.nodes.values().filter(|node| node.spec.role == NodeRole::Coordinator);
    let names: BTreeSet<String> = coordinators().map(|node| node.meta.name.to_string()).chain(all).collect();
    let is_ready = |name: &String| {
        quorum.contains(name)
            && coordinators().any(|node| node.meta.name.as_str() == name && node.is_reachable())
    };
    if let Some(name) = names.iter().find(|name| !is_ready(name)) {
        let detail = format!("{name} is not a reachable coordinator with a monitor in the quorum");
        return Err(refuse(
            Rejection::precondition("all-monitors", SUBJECT, detail).help("pvc storage status"),
        ));
    }
    Ok(names)
}
