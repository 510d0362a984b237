//! Gives a local cluster its own Ceph: monitors on the coordinators, a small disk on each host, and the storage pool `vms`.

use std::fs::File;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use pvc_client::{Client, request_id};
use pvc_proto::v1::{
    CreateOsdRequest, CreateStoragePoolRequest, GetStorageRequest, InitCephRequest, Storage,
};
use tokio::time::{Instant, sleep};

use crate::cluster;
use crate::state::{ClusterDir, ClusterState};

pub const POOL: &str = "vms";

const FOLDER: &str = "/var/lib/pvc";
const DISK: &str = "ceph-disk.img";
const DISK_BYTES: u64 = 6 << 30;
const WITHIN: Duration = Duration::from_secs(120);
const LOOK: Duration = Duration::from_millis(300);

/// Completes what an interrupted run has left.
pub async fn set_up(
    dir: &ClusterDir,
    state: &ClusterState,
    progress: &mut (dyn FnMut(&str) + Send),
) -> anyhow::Result<()> {
    let client = cluster::client(dir, state)?;
    if look(&client).await?.ceph.is_none() {
        cluster::at_best_level(&client).await?;
        client.storage().init_ceph(InitCephRequest { request_id: request_id() }).await?;
    }
    let answers = |storage: &Storage| {
        storage.ceph.as_ref().is_some_and(|ceph| ceph.monitors.len() >= state.voters.into())
    };
    until(&client, "Ceph's monitors", answers).await?;
    progress("Ceph's monitors answer");
    let known = look(&client).await?.osds;
    for host in state.hosts.iter().filter(|host| !known.iter().any(|osd| osd.node == host.name.to_string())) {
        let disk = dir.host(host.name).of(FOLDER).join(DISK);
        File::options().create(true).append(true).open(&disk).and_then(|file| file.set_len(DISK_BYTES))?;
        let request = CreateOsdRequest {
            node: host.name.to_string(),
            device: format!("{FOLDER}/{DISK}"),
            overwrite: false,
            request_id: request_id(),
            ..CreateOsdRequest::default()
        };
        let made = client.storage().create_osd(request).await;
        made.with_context(|| format!("host {} got no OSD", host.name))?;
    }
    let up = |storage: &Storage| storage.osds.iter().filter(|osd| osd.up).count() >= state.hosts.len();
    until(&client, "Ceph's disks", up).await?;
    if !look(&client).await?.pools.iter().any(|pool| pool.name == POOL) {
        let copies = u32::try_from(state.hosts.len()).unwrap_or(3).clamp(2, 3);
        let (name, request_id) = (POOL.to_owned(), request_id());
        let request = CreateStoragePoolRequest { name, copies, request_id, ..Default::default() };
        client.storage().create_storage_pool(request).await?;
    }
    progress(&format!("Ceph has the storage pool {POOL}"));
    Ok(())
}

async fn look(client: &Client) -> anyhow::Result<Storage> {
    Ok(client.storage().get_storage(GetStorageRequest {}).await?.into_inner())
}

async fn until(client: &Client, what: &str, so: impl Fn(&Storage) -> bool) -> anyhow::Result<()> {
    let begun = Instant::now();
    while !so(&look(client).await?) {
        ensure!(begun.elapsed() < WITHIN, "{what} are not complete after {} s", WITHIN.as_secs());
        sleep(LOOK).await;
    }
    Ok(())
}
