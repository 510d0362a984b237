//! Plans the restore of one VM or volume. `restore_stages` carries it out.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pvc_model::backup::{Boot, Repository, RestoreCourse};
use pvc_model::command::{BackupCommand, RestorePlan, RestoreStep, RestoreTarget, RestoredDisk};
use pvc_model::storage::Pools;
use pvc_model::vm::{Disk, Mac};
use pvc_model::written::clip;
use pvc_model::{Name, Rejection, Uid, World};
use pvc_proto::convert::wire_time;
use pvc_proto::internal::v1::host_volume_usage::Presence;
use pvc_proto::internal::v1::{HostVolumeRequest, HostVolumeUsage};
use pvc_proto::v1::{Backup, BackupDisk};
use tonic::Status;

use super::catalog::{Subject, described, time_of};
use super::choice::Choice;
use super::driver::submit;
use super::fit::{Fitted, Fitting, check_replaced, renamed_disks};
use super::history::History;
use super::job::damaged_pack;
use crate::core::Committed;
use crate::services::caller::Caller;
use crate::services::hosts::in_time;
use crate::services::shared::{Shared, name, refuse};
use crate::services::vm::host::host;

const SUMMARY_CHARS_MAX: usize = 2000;

pub(super) async fn report(shared: &Shared, step: RestoreStep) -> Result<Committed, Status> {
    submit(shared, BackupCommand::RestoreStep(step)).await
}

/// `failure`: of the job that has found the damage.
pub(super) async fn note_damage(
    shared: &Shared,
    repository: &Repository,
    backup: &Backup,
    failure: &Status,
) -> Result<(), Status> {
    let step = RestoreStep::NoteDamage {
        repository: repository.meta.name.clone(),
        backup: backup.id.clone(),
        subject: backup.subject.clone(),
        file: damaged_pack(failure),
    };
    report(shared, step).await.map(drop)
}

#[derive(Clone, Default)]
pub(super) struct Options {
    /// None: the name in the request.
    pub name: Option<Name>,
    /// It gets a new uid, and a VM new volume names and MAC addresses.
    pub is_copy: bool,
    pub pool: Option<Name>,
    /// The new pool for each old one.
    pub pools: BTreeMap<Name, Name>,
    pub disk: Option<Name>,
    pub replace: bool,
    pub boot: Boot,
    pub course: RestoreCourse,
    /// The rest are of a cluster's restore. This is its saved state.
    pub state: Option<Arc<World>>,
    /// The present names of the state's volumes.
    pub volumes: BTreeMap<Uid, Name>,
    /// Disks of the backup that come from another one.
    pub without: BTreeSet<Name>,
    /// Disks of the backup whose names belong to others.
    pub namesakes: BTreeSet<Name>,
    /// MAC addresses of the backup that these VMs have got after the state.
    pub lost_macs: BTreeMap<Mac, Name>,
    /// Disks whose volumes are restored already.
    pub attach: Vec<Disk>,
    /// For a new volume, instead of the one in the backup.
    pub volume_uid: Option<Uid>,
}

impl Options {
    /// `volume`: its name after the restore.
    pub fn disk(
        &self,
        world: &World,
        backup: &Backup,
        index: usize,
        volume: Name,
    ) -> Result<RestoredDisk, Status> {
        let disk = &backup.disks[index];
        let old = name("pool", "pool", &disk.pool)?;
        let replaced =
            world.volumes.get(&volume).filter(|_| self.replace).map(|replaced| &replaced.spec.pool);
        let chosen = self.pool.as_ref().or(replaced).or(self.pools.get(&old));
        let pool = match chosen.or(Some(&old).filter(|old| world.pool_names().contains(old))) {
            Some(pool) => pool.clone(),
            None => world.default_pool(),
        };
        let protected = disk.protected
            && !self.is_copy
            && !matches!(self.boot, Boot::Test(_))
            && !self.was_unprotected_later(backup, disk);
        Ok(RestoredDisk { index, volume, pool, size_bytes: disk.size_bytes, is_overlay: false, protected })
    }

    /// Whether the state of a cluster's restore shows that the protection was turned off after the backup.
    fn was_unprotected_later(&self, backup: &Backup, disk: &BackupDisk) -> bool {
        let saved =
            self.state.as_ref().and_then(|state| state.volumes.get(&disk.volume.parse::<Name>().ok()?));
        saved.is_some_and(|saved| {
            disk.create_time == Some(wire_time(saved.meta.created))
                && saved.meta.updated > time_of(backup)
                && !saved.spec.protected
        })
    }
}

pub(super) struct Planned {
    pub plan: RestorePlan,
    pub backup: Backup,
    pub notes: Vec<String>,
}

impl Planned {
    pub fn command(self) -> BackupCommand {
        BackupCommand::Restore(Box::new(self.plan))
    }
}

#[derive(Clone, Copy)]
pub(super) struct Restorer<'a> {
    pub shared: &'a Shared,
    pub caller: &'a Caller,
    pub repository: &'a Repository,
    pub history: History<'a>,
}

impl Restorer<'_> {
    pub async fn plan(self, subject: &Subject, choice: Choice, options: &Options) -> Result<Planned, Status> {
        let Choice { backup, mut notes } = choice;
        let invalid =
            |detail: &str| refuse(Rejection::invalid("restore-options", subject.to_string(), detail));
        if backup.admin_only && self.caller.pass.below_admin {
            return Err(refuse(Rejection::admin_only(subject.to_string())));
        }
        let (Subject::Vm(own_name) | Subject::Volume(own_name)) = subject else {
            return Err(invalid("restore it with `pvc cluster restore --from`"));
        };
        let is_vm = matches!(subject, Subject::Vm(_));
        if options.replace && !is_vm {
            return Err(invalid("only a VM can be replaced; restore the volume with --as NAME instead"));
        }
        if options.replace && options.name.is_some() {
            return Err(invalid("a VM is replaced only under its own name; leave out --as or --replace"));
        }
        if options.boot != Boot::No && (options.disk.is_some() || !is_vm) {
            return Err(invalid("only a whole VM can be restored instantly"));
        }
        let world = self.shared.core.world();
        let mut name = options.name.as_ref().unwrap_or(own_name).clone();
        let target;
        let disks;
        if is_vm && options.disk.is_none() {
            let fitting = Fitting { restorer: self, options, world: &world, backup: &backup, name: &name };
            let Fitted { vm, uid, disks: fitted, notes: differences } = fitting.fit().await?;
            notes.extend(differences);
            target = if options.replace { RestoreTarget::InPlace(vm) } else { RestoreTarget::NewVm(vm, uid) };
            disks = fitted;
        } else {
            let is_meant =
                |disk: &BackupDisk| options.disk.as_ref().is_none_or(|meant| meant.as_str() == disk.volume);
            let Some(index) = backup.disks.iter().position(is_meant) else {
                let names: Vec<&str> = backup.disks.iter().map(|disk| disk.volume.as_str()).collect();
                return Err(invalid(&format!("the backup has no such disk; it has {}", names.join(", "))));
            };
            let mut volume = options.name.as_ref().or(options.disk.as_ref()).unwrap_or(own_name).clone();
            if let Some(vm) = world.vms.get(&name).filter(|_| options.replace)
                && let Some(own) = renamed_disks(self.history, &world, vm, &backup).await?.remove(&volume)
            {
                volume = own.volume;
            }
            let disk = options.disk(&world, &backup, index, volume)?;
            target = if options.replace {
                RestoreTarget::Disk
            } else {
                name = disk.volume.clone();
                let own_uid = backup.subject_uid.parse().ok().filter(|_| !is_vm && !options.is_copy);
                let mut uid = options.volume_uid.or(own_uid);
                let image = backup.disks[index].image;
                if let Some(wanted) = uid
                    && !is_vacant(self.shared, &world, &disk.pool, wanted).await
                {
                    notes.push(format!(
                        "pool {} may still have its old data, so it gets a new uid",
                        disk.pool
                    ));
                    uid = None;
                }
                let saved = options.state.as_ref().zip(uid);
                let first_uid =
                    saved.and_then(|(state, uid)| state.volumes_with_uid(uid).next()?.status.first_uid);
                // By that, a repeated restore of the cluster knows the image. Otherwise it would bring it again under another name.
                let first_uid = first_uid.or(options.volume_uid.filter(|_| image && uid.is_none()));
                let known = options.state.as_deref().unwrap_or(&world);
                let object = backup.subject_uid.parse().ok().map(|uid| known.present_uid(uid));
                let node = options.volume_uid.or(object).and_then(|object| node_of(known, object));
                RestoreTarget::NewVolume { image, uid, first_uid, node }
            };
            disks = vec![disk];
        }
        if options.replace {
            notes.extend(
                check_replaced(self.history, &self.shared.cluster_id, &world, &name, &backup, &disks).await?,
            );
        }
        let summary =
            [format!("from backup {}", described(&backup))].into_iter().chain(notes.iter().cloned());
        let summary = clip(&summary.collect::<Vec<_>>().join("; "), SUMMARY_CHARS_MAX).into_owned();
        let plan = RestorePlan {
            repository: self.repository.meta.name.clone(),
            backup: backup.id.clone(),
            admin_only: backup.admin_only,
            name,
            target,
            disks,
            matched: None,
            boot: options.boot.clone(),
            course: RestoreCourse { summary, has_notes: !notes.is_empty(), ..options.course.clone() },
        };
        Ok(Planned { plan, backup, notes })
    }
}

/// Where the local disks of this VM or volume belong. No VM can use them elsewhere.
pub(super) fn node_of(world: &World, object: Uid) -> Option<Name> {
    let volume = world.volumes_with_uid(object).next();
    let user = volume.and_then(|volume| world.vms.get(world.volume_user(&volume.meta.name)?));
    let vm = world.vm_by_uid(object).or(user);
    let disks = vm.into_iter().flat_map(|vm| world.local_volumes(vm));
    let node = volume.into_iter().chain(disks).find_map(|volume| volume.spec.node.clone());
    node.or_else(|| vm?.spec.home.clone())
}

/// Whether the pool certainly has no volume with this uid. It has if it has survived its cluster, and a failed restore would
/// then delete that data.
async fn is_vacant(shared: &Shared, world: &World, pool: &Name, uid: Uid) -> bool {
    let pool = world.meant_pool(pool);
    let pools = Pools::of(world);
    let is_local = world.is_local_pool(&pool);
    // A directory gets its marker with its first volume. A host that finds the volume there makes the marker too.
    let may_be_new = is_local || !world.is_ceph_pool(&pool) && !pools.is_marked(&pool);
    let is_absent = |usage: HostVolumeUsage| {
        usage.presence() == Presence::Absent || may_be_new && usage.presence() == Presence::Unmarked
    };
    let has_pool = |node: &&Arc<pvc_model::Node>| match world.pools.get(&pool).filter(|_| is_local) {
        Some(local) => local.spec.is_on(&node.meta.name),
        None => node.is_reachable() && (may_be_new || pools.lack(node, &pool).is_none()),
    };
    let nodes = world.nodes.values().filter(has_pool).take(if may_be_new { usize::MAX } else { 1 });
    let nodes: Vec<Name> = nodes.map(|node| node.meta.name.clone()).collect();
    for node in &nodes {
        let request = HostVolumeRequest { pool: pool.to_string(), uid: uid.to_string(), may_be_absent: true };
        let measured =
            async { in_time(node, host(shared, world, node).await?.measure_volume(request)).await };
        if !measured.await.is_ok_and(is_absent) {
            return false;
        }
    }
    !nodes.is_empty()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use pvc_model::{Meta, Object, Timestamp, World};
    use pvc_proto::convert::wire_time;

    use super::super::testing::{backup, meta, name, uid, vm, volume, world};
    use super::{Options, node_of};

    #[test]
    fn a_volume_belongs_where_it_was_or_where_its_vm_is() {
        let mut local = volume(meta("spare", 3, 10));
        if let Object::Volume(local) = &mut local {
            local.spec.node = Some(name("hv3"));
        }
        let mut db = vm(meta("db", 1, 10), &["data"]);
        db.spec.home = Some(name("hv2"));
        let world = world([local, volume(meta("data", 2, 10)), Object::Vm(db)]);
        let nodes = [1, 2, 3, 4].map(|object| node_of(&world, uid(object)));
        assert_eq!(nodes, [Some(name("hv2")), Some(name("hv2")), Some(name("hv3")), None]);
    }

    #[test]
    fn a_clusters_restore_keeps_the_protection_in_a_backup_unless_the_state_is_newer() {
        let mut saved = backup("vm/db", 1, 50, &["data"]);
        saved.disks[0].protected = true;
        saved.disks[0].create_time = Some(wire_time(Timestamp(10_000)));
        let is_protected = |unprotected: Option<Meta>| {
            let options = Options {
                state: Some(Arc::new(world(unprotected.map(volume)))),
                pool: Some(name("shared")),
                ..Options::default()
            };
            options.disk(&World::default(), &saved, 0, name("data")).unwrap().protected
        };
        assert!(is_protected(None), "it is newer than the state");
        assert!(is_protected(Some(meta("data", 2, 10))), "it was protected after the state");
        assert!(is_protected(Some(meta("data", 3, 60))), "another volume has its name");
        assert!(!is_protected(Some(Meta { updated: Timestamp(60_000), ..meta("data", 2, 10) })));
    }
}
