//! Making, changing and removing OSDs. Ceph itself keeps their list.
//!
//! What must never happen here: an OSD is removed although Ceph has not said that no data needs it.

use std::time::Duration;

use pvc_model::{Name, Rejection, Uid};
use pvc_proto::internal::v1::{HostDropOsdRequest, HostOsdRequest};
use pvc_proto::v1;
use tonic::{Code, Status};

use super::{Storage, adoption};
use crate::core::ceph::{Ceph, CephError, OsdFacts, OsdKeys};
use crate::services::hosts::{in_time, in_time_of};
use crate::services::shared::{name, refuse};
use crate::services::vm::host::host;

/// How long a host may take to prepare a disk.
pub(super) const HOST_WITHIN: Duration = Duration::from_secs(600);

pub(super) async fn create(
    storage: &Storage,
    asked: v1::CreateOsdRequest,
    uuid: Uid,
) -> Result<v1::Osd, Status> {
    let node = name("node", "node", &asked.node)?;
    let world = storage.0.core.world();
    let ceph = storage.own_ceph(&world)?;
    let mut there = host(&storage.0, &world, &node).await?;
    if let Some(id) = adoption::take_back(storage, &ceph, &node, &asked).await? {
        return Ok(v1::Osd { node: node.to_string(), ..view(&find(&ceph, id).await?) });
    }
    let like_is_dead = match asked.like {
        Some(old) => ceph.can_do_without(old).await?,
        None => false,
    };
    let key = || storage.new_keys().client;
    let keys = OsdKeys { login: key(), disk: key(), lockbox: key() };
    let id = ceph.new_osd(uuid, &keys, asked.device_class.trim()).await?;
    if (asked.encrypt || asked.like.is_some())
        && let Err(error) = storage.save_disk_keys().await
    {
        ceph.forget_osd(id).await?;
        return Err(error);
    }
    let overwrite = asked.overwrite;
    let order = HostOsdRequest {
        id,
        uuid: uuid.to_string(),
        key: keys.login.expose().to_owned(),
        lockbox_key: keys.lockbox.expose().to_owned(),
        asked: Some(asked),
        like_is_dead,
    };
    let mut made = in_time_of(HOST_WITHIN, &node, there.make_osd(order.clone())).await.map(|made| made.id);
    // The disk has an OSD already. Ceph may have forgotten that one while its host was away.
    if let Ok(old) = made
        && old != id
        && ceph.osds().await.is_ok_and(|osds| is_forgotten(&osds, old, &node))
    {
        made = if overwrite {
            in_time_of(HOST_WITHIN, &node, there.drop_osd(HostDropOsdRequest { id: old })).await?;
            in_time_of(HOST_WITHIN, &node, there.make_osd(order)).await.map(|made| made.id)
        } else {
            let detail = format!("it holds OSD {old}, which this Ceph cluster does not know");
            let refused = Rejection::precondition("device-empty", format!("node/{node}"), detail);
            Err(refuse(refused.help("--overwrite destroys it")))
        };
    }
    // Without an answer, the host may have made it nevertheless, and it may have data already.
    let is_unused = made.as_ref().map_or_else(|error| error.code() != Code::Unavailable, |made| *made != id);
    if is_unused && let Err(error) = ceph.forget_osd(id).await {
        tracing::warn!(id, %error, "an OSD that was not made stays in Ceph's list");
    }
    Ok(v1::Osd { node: node.to_string(), ..view(&find(&ceph, made?).await?) })
}

/// Whether Ceph has removed the OSD that has this number on the node. Another host's OSD may have the number by now. One without
/// a host has not started yet.
fn is_forgotten(osds: &[OsdFacts], id: u32, node: &Name) -> bool {
    !osds.iter().any(|osd| osd.id == id && (osd.host.is_empty() || osd.host == node.as_str()))
}

pub(super) async fn update(storage: &Storage, asked: v1::UpdateOsdRequest) -> Result<v1::Osd, Status> {
    let v1::UpdateOsdRequest { id, takes_data, .. } = asked;
    let ceph = storage.own_ceph(&storage.0.core.world())?;
    let osd = find(&ceph, id).await?;
    ceph.set_osd_in(id, takes_data).await?;
    Ok(v1::Osd { takes_data, ..view(&osd) })
}

pub(super) async fn locate(storage: &Storage, asked: v1::LocateOsdRequest) -> Result<v1::Osd, Status> {
    let world = storage.0.core.world();
    let osd = find(&storage.own_ceph(&world)?, asked.id).await?;
    if osd.host.is_empty() {
        let detail = "it has never started, so Ceph does not know its host";
        let refused = Rejection::precondition("osd-started", format!("osd/{}", osd.id), detail);
        return Err(refuse(refused.help("wait until `pvc storage osd list` shows its node")));
    }
    let node = name("node", "node", &osd.host)?;
    in_time(&node, host(&storage.0, &world, &node).await?.locate_osd(asked)).await?;
    Ok(view(&osd))
}

pub(super) async fn delete(
    storage: &Storage,
    asked: v1::DeleteOsdRequest,
) -> Result<v1::DeleteOsdResponse, Status> {
    let (id, world) = (asked.id, storage.0.core.world());
    let ceph = storage.own_ceph(&world)?;
    let osd = find(&ceph, id).await?;
    let needed = |detail: String, help: String| {
        refuse(Rejection::precondition("osd-expendable", format!("osd/{id}"), detail).help(help))
    };
    match ceph.require_expendable(id).await {
        Err(CephError::Refused { detail }) => {
            let help = match osd.is_in {
                true => format!("pvc storage osd out {id} moves its data"),
                false => "wait for that: pvc storage status. Each copy needs another host, so you may have to add a disk".to_owned(),
            };
            return Err(needed(detail, help));
        }
        Err(error @ CephError::LacksCopies { .. }) => {
            let help = "pvc storage status shows whether that heals by itself. If not, bring back or add a host with disks";
            return Err(needed(error.to_string(), help.to_owned()));
        }
        answer => answer?,
    }
    // A dead host has nothing to stop.
    if let Ok(node) = osd.host.parse::<Name>()
        && world.nodes.get(&node).is_some_and(|node| node.is_reachable())
    {
        let mut there = host(&storage.0, &world, &node).await?;
        in_time_of(HOST_WITHIN, &node, there.drop_osd(HostDropOsdRequest { id })).await?;
    }
    ceph.forget_osd(id).await?;
    Ok(v1::DeleteOsdResponse {})
}

pub(super) async fn find(ceph: &Ceph<'_>, id: u32) -> Result<OsdFacts, Status> {
    let found = ceph.osds().await?.into_iter().find(|osd| osd.id == id);
    found.ok_or_else(|| refuse(Rejection::not_found(format!("osd/{id}")).help("pvc storage osd list")))
}

pub(super) fn view(osd: &OsdFacts) -> v1::Osd {
    v1::Osd {
        id: osd.id,
        node: osd.host.clone(),
        up: osd.up,
        takes_data: osd.is_in,
        device_class: osd.device_class.clone(),
        size_bytes: osd.size_bytes,
        used_bytes: osd.used_bytes,
        latency_milliseconds: osd.latency_ms,
        device: osd.device.clone(),
        device_id: osd.device_id.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_osd_is_forgotten_also_if_another_host_has_got_its_number() {
        let osd = |id, host: &str| OsdFacts { id, host: host.to_owned(), ..OsdFacts::default() };
        let osds = [osd(0, "hv3"), osd(1, ""), osd(2, "hv4")];
        let node: Name = "hv3".parse().unwrap();
        assert_eq!([0, 1, 2, 3].map(|id| is_forgotten(&osds, id, &node)), [false, false, true, true]);
    }
}
