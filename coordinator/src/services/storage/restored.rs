//! Ceph's keys in backups and restores. The cluster's state has them encrypted with the CA, together with a copy of the OSDs'
//! LUKS keys. Without the old CA, a restore takes the logins from the hosts.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use pvc_identity::Secret;
use pvc_model::ceph::Ceph as StoredCeph;
use pvc_model::ceph_upgrade::release_of;
use pvc_model::node::NodeRole;
use pvc_model::{Command, Name, Node, Rejection};
use pvc_proto::internal::v1::{HostCeph, InspectCephRequest};
use tonic::Status;

use super::{SUBJECT, Storage};
use crate::core::ceph::{Ceph, CephError, CephKeys, CephLogin, KEYS_OWNER};
use crate::services::caller::Caller;
use crate::services::hosts::in_time_of;
use crate::services::shared::refuse;
use crate::services::vm::host::host;
use crate::status;

const INSPECT_TIMEOUT: Duration = Duration::from_secs(30);
/// The keys are part of the cluster's own object, whose size is limited.
const DISK_KEYS_MAX: usize = 1500;

type DiskKeys = BTreeMap<String, Secret>;

impl Storage {
    pub(super) async fn inspect(&self, node: &Name, request: InspectCephRequest) -> Result<HostCeph, Status> {
        let mut there = host(&self.0, &self.0.core.world(), node).await?;
        in_time_of(INSPECT_TIMEOUT, node, there.inspect_ceph(request)).await
    }

    /// Hosts that do not answer are left out.
    async fn inspect_all(&self) -> BTreeMap<Name, HostCeph> {
        let world = self.0.core.world();
        let inspect = |node: Name| async move {
            let found = self.inspect(&node, InspectCephRequest::default()).await.ok()?;
            Some((node, found))
        };
        let nodes = world.nodes.values().filter(|node| node.is_reachable());
        let calls: Vec<_> = nodes.map(|node| inspect(node.meta.name.clone())).collect();
        join_all(calls).await.into_iter().flatten().collect()
    }

    /// The coordinator with the oldest Ceph: a monitor can't join those of a later release. Of equal ones, this one.
    pub(super) async fn founder(&self) -> Name {
        let world = self.0.core.world();
        let is_coordinator =
            |name: &Name| world.nodes.get(name).is_some_and(|node| node.spec.role == NodeRole::Coordinator);
        let hosts = self.inspect_all().await.into_iter().filter(|(name, _)| is_coordinator(name));
        let releases = hosts.filter_map(|(name, host)| Some((release_of(&host.version)?, name)));
        let oldest = releases.min_by_key(|(release, name)| (*release, *name != self.0.node));
        oldest.map_or_else(|| self.0.node.clone(), |(_, name)| name)
    }

    /// A new Ceph would overwrite the keys that a restore needs.
    pub(super) async fn refuse_earlier_ceph(&self) -> Result<(), Status> {
        if self.0.core.world().ceph().is_some() {
            return Ok(());
        }
        let hosts = self.inspect_all().await;
        let Some((node, host)) = hosts.iter().find(|(_, host)| !host.monitor_fsid.is_empty()) else {
            return Ok(());
        };
        let detail = format!("node {node} has a monitor of Ceph {}", host.monitor_fsid);
        let help =
            "pvc cluster restore takes it over; if its data is not needed, move /var/lib/pvc/ceph away there";
        Err(refuse(Rejection::precondition("one-ceph", SUBJECT, detail).help(help)))
    }

    fn unseal(&self, ceph: &StoredCeph) -> Result<CephKeys, CephError> {
        let text = self.0.vault.open(KEYS_OWNER, &ceph.keys.0);
        let text = text.map_err(|error| CephError::Sealed { detail: error.to_string() })?;
        CephKeys::read(&text).ok_or_else(|| CephError::Sealed { detail: "they are damaged".to_owned() })
    }

    pub(super) fn saved_disk_keys(&self) -> Result<DiskKeys, Status> {
        let keys = self.0.core.world().ceph().map(|ceph| self.unseal(ceph)).transpose()?;
        Ok(keys.map(|keys| keys.disks).unwrap_or_default())
    }

    /// Copies the monitors' LUKS keys into the cluster's state. A key is dropped only with its OSD: rebuilt monitors lack it.
    pub(crate) async fn save_disk_keys(&self) -> Result<(), Status> {
        let Ok(ceph) = self.own_ceph(&self.0.core.world()) else { return Ok(()) };
        let mut removed = self.saved_disk_keys()?;
        let (present, map) = (ceph.disk_keys().await?, ceph.osd_map().await?);
        removed.retain(|uuid, _| map.find(uuid).is_none());
        self.change_disk_keys(&present, &removed).await
    }

    async fn change_disk_keys(&self, added: &DiskKeys, removed: &DiskKeys) -> Result<(), Status> {
        // The command changes nothing if the keys were changed meanwhile.
        for _ in 0..10 {
            let world = self.0.core.world();
            let Some(stored) = world.ceph() else { return Ok(()) };
            let mut keys = self.unseal(stored)?;
            let before = keys.disks.clone();
            keys.disks.retain(|uuid, _| !removed.contains_key(uuid));
            keys.disks.extend(added.clone());
            if keys.disks == before {
                return Ok(());
            }
            if keys.disks.len() > DISK_KEYS_MAX {
                let detail = format!("the keys of at most {DISK_KEYS_MAX} OSDs can be saved");
                return Err(refuse(Rejection::precondition("too-large", SUBJECT, detail)));
            }
            let command = Command::SealCephAnew { old: stored.keys.clone(), new: self.seal(&keys)? };
            self.0.submit(&Caller::new("pvc".to_owned(), None), command, "").await?;
        }
        Err(status::unreachable(SUBJECT, "its keys keep changing"))
    }

    /// The backup's Ceph with keys that this cluster can decrypt. `saved`: those of the backup, if the user gave its CA.
    /// None: there are no keys, or the cluster has this Ceph already.
    pub(crate) async fn with_found_keys(
        &self,
        old: &StoredCeph,
        saved: Option<CephKeys>,
        old_nodes: &[Node],
    ) -> Result<Option<StoredCeph>, Status> {
        let (world, fsid) = (self.0.core.world(), old.fsid.to_string());
        let disks = saved.as_ref().map(|keys| keys.disks.clone()).unwrap_or_default();
        if world.ceph().is_some_and(|present| present.fsid == old.fsid) {
            return self.change_disk_keys(&disks, &DiskKeys::new()).await.map(|()| None);
        }
        // The hosts come first, because the keys may have been rotated since the backup.
        let hosts = self.inspect_all().await;
        let mut logins: Vec<(String, CephKeys)> = Vec::new();
        for host in hosts.values().filter(|host| host.fsid == fsid && !host.key.is_empty()) {
            let key = |text: &String| (old.is_own() && !text.is_empty()).then(|| Secret::new(text));
            let (admin, monitor) = (key(&host.admin_key), key(&host.monitor_key));
            if !old.is_own() || admin.is_some() && monitor.is_some() {
                let keys = CephKeys { client: Secret::new(&host.key), admin, monitor, disks: disks.clone() };
                logins.push((host.user.clone(), keys));
            }
        }
        logins.extend(saved.map(|keys| (old.user.clone(), keys)));
        logins.dedup_by_key(|(_, keys)| keys.text());
        // Rebuilt monitors can have any keys.
        let has_lost_monitor = |name: &Name| match hosts.get(name) {
            Some(host) => host.monitor_fsid != fsid,
            None => !world.nodes.contains_key(name) && !world.awaits(name),
        };
        let are_lost = old_nodes
            .iter()
            .all(|old| old.spec.role != NodeRole::Coordinator || has_lost_monitor(&old.meta.name));
        if logins.is_empty() && old.is_own() && are_lost {
            logins.push((old.user.clone(), self.new_keys()));
        }
        let mut first = None;
        for (user, keys) in &logins {
            let ceph = StoredCeph { user: user.clone(), keys: self.seal(keys)?, ..old.clone() };
            let user = (!old.is_own()).then(|| user.clone());
            let login =
                CephLogin { fsid: old.fsid, monitors: old.addresses(&world), user, keys: ceph.keys.clone() };
            if logins.len() == 1 || Ceph::at(self.0.core.ceph(), login).fsid().await.is_ok() {
                return Ok(Some(ceph));
            }
            first.get_or_insert(ceph);
        }
        Ok(first)
    }

    /// What the user must still do for the backup's Ceph.
    pub(crate) async fn after_restore(&self, old: &StoredCeph) -> Option<String> {
        let world = self.0.core.world();
        let fsid = old.fsid;
        match world.ceph() {
            Some(present) if present.fsid == fsid => {
                let error = self.ceph(&world).ok()?.fsid().await.err()?;
                let help = if old.is_own() { ". If all are lost: pvc storage ceph rebuild" } else { "" };
                Some(format!("Ceph is restored, but {error}{help}"))
            }
            Some(present) => Some(format!("Ceph {fsid} is not restored: this cluster uses Ceph {}", present.fsid)),
            None => Some("Ceph is not restored, because its keys are missing: join all hosts, and restore again with --ca".to_owned()),
        }
    }
}
