//! Operations that meet, where more matters than `pairs` checks: a slow or failing host, a third command, or the rights.

mod backups;
mod flushes;
mod rights;
mod snapshots;
mod unmovable;
mod volumes;

use crate::backup::Boot;
use crate::command::Command::*;
use crate::command::tests::saved_vms::{MIB, begin};
use crate::command::{
    BackupCommand, ClusterPatch, RestorePlan, RestoreTarget, RestoredDisk, RestoredVm, SpecPatch,
    VolumeReport,
};
use crate::pool::{PoolKind, PoolSpec};
use crate::testing::{Cluster, disk, name, spec};
use crate::vm::{Disk, VmSpec};
use crate::volume::VolumeStatus;
use crate::{Command, Name};

/// The VM "a" runs on hv1, with the disk "root".
fn running(is_local: bool) -> Cluster {
    let mut c = Cluster::newest(&["hv1", "hv2", "hv3"]);
    if is_local {
        let spec = PoolSpec { kind: PoolKind::LocalDirectory, path: "/srv/own".into(), nodes: [].into() };
        c.ok(CreatePool { name: name("own"), spec });
    }
    c.ok(CreateVm { name: name("a"), spec: VmSpec { disks: vec![disk("root", MIB)], ..spec() } });
    c.work_volumes();
    c.running_as_made("a", "hv1");
    c
}

fn changed(c: &Cluster, change: impl FnOnce(&mut VmSpec)) -> Command {
    let mut spec = c.vm("a").spec;
    change(&mut spec);
    let patch = Box::new(SpecPatch { spec: Some(spec), ..SpecPatch::default() });
    UpdateVm { name: name("a"), patch, expected_revision: 0 }
}

fn add_disk(c: &mut Cluster, disk: Disk) -> Name {
    let command = changed(c, |spec| spec.disks.push(disk));
    begin(c, command)
}

fn worker_reports(c: &mut Cluster, volume: &str, change: impl FnOnce(&mut VolumeStatus)) {
    let old = c.world.volumes[&name(volume)].clone();
    let mut status = old.status.clone();
    change(&mut status);
    let volumes = vec![VolumeReport { name: name(volume), uid: old.meta.uid, status, deleted: false }];
    let node = old.status.worker.clone().unwrap();
    c.ok(Report { node, session: 1, vms: vec![], volumes, facts: None });
}

fn guest_keeps_disk(c: &mut Cluster) {
    let mut vm = c.vm("a");
    vm.observed.as_mut().unwrap().reason = "its operating system has not released the disk data yet".into();
    c.put(crate::Object::Vm(vm));
}

fn take_snapshot() -> Command {
    CreateVmSnapshot { vm: name("a"), snapshot: name("s"), memory: false, description: String::new() }
}

fn flush(stop_unmovable: bool) -> Command {
    FlushNode { node: name("hv1"), stop_unmovable }
}

fn host_dies(c: &mut Cluster, node: &str) {
    c.unreachable(node);
    c.ok(FenceNode { name: name(node), confirmed_off: true, force: false });
}

fn restore(vm: &RestoredVm, boot: Boot) -> Command {
    let is_overlay = boot != Boot::No;
    let restored = |(index, disk): (usize, &Disk)| RestoredDisk {
        index,
        volume: disk.volume.clone(),
        pool: name("shared"),
        size_bytes: MIB,
        is_overlay,
        protected: false,
    };
    let plan = RestorePlan {
        repository: name("vault"),
        backup: "cd".into(),
        admin_only: false,
        name: name("a"),
        target: RestoreTarget::InPlace(vm.clone()),
        disks: vm.spec.disks.iter().enumerate().map(restored).collect(),
        matched: None,
        boot,
        course: Default::default(),
    };
    BackupCommand::Restore(Box::new(plan)).into()
}

pub(super) fn strict_roles() -> Command {
    UpdateCluster {
        patch: ClusterPatch { strict_roles: Some(true), ..ClusterPatch::default() },
        expected_revision: 0,
    }
}
