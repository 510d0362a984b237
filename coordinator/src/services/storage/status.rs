//! How the storage is now. Ceph and the hosts are asked, because their figures are not stored.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{join, join_all};
use pvc_model::pool::PoolKind;
use pvc_model::storage::Pools;
use pvc_model::{Name, World};
use pvc_proto::internal::v1::{HostPools, HostPoolsRequest, HostVolumeRequest};
use pvc_proto::v1;
use tonic::Status;

use super::{Storage, osds};
use crate::core::ceph::{Problem, Report, problems};
use crate::core::controllers::faults_beyond_health;
use crate::peers::Line;
use crate::services::hosts::{in_time, in_time_of};
use crate::services::shared::{Shared, name, refuse};
use crate::services::storage::volume_download::{no_reader, readers};
use crate::services::vm::host::{fresh, host, host_on};

const HOSTS_WITHIN: Duration = Duration::from_secs(3);

type Measured<'w> = BTreeMap<&'w Name, HostPools>;

impl Storage {
    pub(crate) async fn look(&self, world: &World) -> v1::Storage {
        self.look_over(Line::Users, world).await
    }

    pub(crate) async fn look_over(&self, line: Line, world: &World) -> v1::Storage {
        let ((mut ceph, report), hosts) = join(self.look_at_ceph(world), self.measure(line, world)).await;
        if let Some(ceph) = &mut ceph {
            ceph.problems.extend(faults_beyond_health(world).map(|fault| v1::StorageProblem {
                message: fault.message.clone(),
                help: fault.help.clone(),
                detail: String::new(),
            }));
            let broken = hosts.iter().filter(|(_, host)| !host.ceph_problem.is_empty());
            ceph.problems.extend(broken.map(|(node, host)| {
                v1::StorageProblem {
                    message: format!("not all programs of Ceph run on {node}"),
                    help: if host.ceph_problem.starts_with("OSD ") {
                        "pvc storage osd add takes its disk back; pvc storage osd replace takes another one"
                    } else {
                        "see pvc node log; the host needs ceph-mon, ceph-mgr, ceph-osd and qemu-block-extra"
                    }
                    .to_owned(),
                    detail: host.ceph_problem.clone(),
                }
            }));
        }
        let pools =
            world.pool_names().into_iter().flat_map(|pool| rows(world, pool, &report, &hosts)).collect();
        v1::Storage { ceph, pools, osds: report.osds.iter().map(osds::view).collect(), warnings: Vec::new() }
    }

    async fn look_at_ceph(&self, world: &World) -> (Option<v1::CephStatus>, Report) {
        let (Some(stored), Ok(ceph)) = (world.ceph(), self.ceph(world)) else { return Default::default() };
        let (found, report) = if stored.founder.is_some() {
            let message = "it is being created".to_owned();
            (
                vec![Problem {
                    message,
                    help: "this takes a few seconds",
                    detail: String::new(),
                    affected: Vec::new(),
                }],
                Report::default(),
            )
        } else {
            let report = ceph.report().await;
            (problems(&report, &stored.pools).into_values().collect(), report.unwrap_or_default())
        };
        let view = |Problem { message, help, detail, .. }| v1::StorageProblem {
            message,
            help: help.to_owned(),
            detail,
        };
        let status = v1::CephStatus {
            fsid: stored.fsid.to_string(),
            own: stored.is_own(),
            monitors: report.monitors.clone(),
            health: report.health.to_owned(),
            problems: found.into_iter().map(view).collect(),
            complete_percent: report.complete_percent,
            recovery_seconds: report.recovery_seconds,
        };
        (Some(status), report)
    }

    /// Hosts that do not answer are left out.
    async fn measure<'w>(&self, line: Line, world: &'w World) -> Measured<'w> {
        let ask = |node: &'w Name| async move {
            let call =
                async { host_on(&self.0, line, world, node).await?.measure_pools(HostPoolsRequest {}).await };
            Some((node, in_time_of(HOSTS_WITHIN, node, call).await.ok()?))
        };
        let asked: Vec<_> = world
            .nodes
            .values()
            .filter(|node| node.is_reachable())
            .map(|node| ask(&node.meta.name))
            .collect();
        join_all(asked).await.into_iter().flatten().collect()
    }
}

/// Adds up the rows of two nodes of a local pool.
pub(super) fn sum(first: v1::StoragePool, second: v1::StoragePool) -> v1::StoragePool {
    v1::StoragePool {
        free_bytes: first.free_bytes + second.free_bytes,
        used_bytes: first.used_bytes + second.used_bytes,
        volumes: first.volumes + second.volumes,
        problem: if first.problem.is_empty() { second.problem } else { first.problem },
        ..first
    }
}

/// One row for a shared pool, and one for each node of a local pool.
fn rows(world: &World, pool: &Name, report: &Report, hosts: &Measured<'_>) -> Vec<v1::StoragePool> {
    let added = world.pools.get(pool).map(|pool| &pool.spec);
    let configured = world.nodes.values().find_map(|node| node.status.facts.pool_directories.get(pool));
    let kind = match added.map(|spec| spec.kind) {
        _ if world.is_ceph_pool(pool) => "ceph",
        None | Some(PoolKind::Directory) => "directory",
        Some(PoolKind::LocalDirectory) => "local-directory",
        Some(PoolKind::LvmThin) => "lvm-thin",
    };
    let in_ceph = report.pools.get(pool.as_str()).filter(|_| kind == "ceph").cloned().unwrap_or_default();
    let states = Pools::of(world);
    let row = |holder: Option<&Name>| {
        let nodes = world.nodes.values().filter(|node| holder.is_none_or(|holder| *holder == node.meta.name));
        let nodes = nodes.filter(|node| node.status.facts.storage.pools.contains_key(pool));
        let lacks: Vec<_> = nodes.map(|node| (&node.meta.name, states.lack(node, pool))).collect();
        let mut able = lacks.iter().filter(|(_, lack)| lack.is_none());
        let space = able.find_map(|(node, _)| hosts.get(node)?.pools.get(pool.as_str()));
        let volumes =
            world.volumes.values().filter(|one| one.spec.pool == *pool && one.spec.node.as_ref() == holder);
        v1::StoragePool {
            name: pool.to_string(),
            kind: kind.to_owned(),
            path: added.map(|spec| &spec.path).or(configured).cloned().unwrap_or_default(),
            copies: in_ceph.copies,
            least_copies: in_ceph.least_copies,
            free_bytes: space.map_or(in_ceph.free_bytes, |space| space.free_bytes),
            used_bytes: space
                .map_or(in_ceph.used_bytes, |space| space.total_bytes.saturating_sub(space.free_bytes)),
            volumes: u32::try_from(volumes.count()).unwrap_or(u32::MAX),
            device_class: if kind == "ceph" {
                report.class_of(pool.as_str()).to_owned()
            } else {
                String::new()
            },
            quota_bytes: in_ceph.quota_bytes,
            nodes: added.iter().flat_map(|spec| &spec.nodes).map(Name::to_string).collect(),
            node: holder.map(Name::to_string).unwrap_or_default(),
            problem: lacks
                .iter()
                .find_map(|(node, lack)| Some(format!("{node}: {}", lack.as_ref()?)))
                .unwrap_or_default(),
        }
    };
    match added.filter(|spec| spec.is_local()) {
        Some(spec) => {
            world.nodes.keys().filter(|node| spec.is_on(node)).map(|node| row(Some(node))).collect()
        }
        None => vec![row(None)],
    }
}

pub(super) async fn usage(shared: &Shared, volume: &str) -> Result<v1::VolumeUsage, Status> {
    let world = fresh(shared).await?;
    let volume = world.volume(&name("volume", "name", volume)?).map_err(refuse)?;
    let node = readers(&world, volume).next().ok_or_else(|| no_reader(volume))?;
    let request = HostVolumeRequest {
        pool: volume.spec.pool.to_string(),
        uid: volume.meta.uid.to_string(),
        may_be_absent: false,
    };
    let measured = in_time(node, host(shared, &world, node).await?.measure_volume(request)).await?;
    let size_bytes = volume.status.size_bytes;
    Ok(v1::VolumeUsage { size_bytes, used_bytes: measured.used_bytes.min(size_bytes) })
}
