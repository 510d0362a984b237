//! The clusters in which operations meet, and the operations. Most are about the VM "a" on hv1, or its disk "a-data".

use crate::backup::{Boot, RepositorySpec, TestCriteria, TestRun, Work};
use crate::bmc::Sealed;
use crate::command::Command::*;
use crate::command::{
    BackupCommand, RestorePlan, RestoreTarget, RestoredDisk, RestoredVm, SpecPatch, spec_of_clone,
};
use crate::node::Reachability;
use crate::pool::{PoolKind, PoolSpec};
use crate::testing::{Cluster, name, spec};
use crate::vm::{Disk, MigrationMethod, VmSpec};
use crate::volume::{CloneSource, VolumeSpec};
use crate::{Command, Name, World};

use super::hosts;

pub const MIB: u64 = 1 << 20;

#[derive(Clone, Copy, Debug)]
pub struct Setting {
    pub runs: bool,
    pub is_local: bool,
    /// The VM has the snapshot "old", which keeps its disks from moving.
    pub has_snapshot: bool,
}

impl Setting {
    pub fn all() -> impl Iterator<Item = Setting> {
        (0..8).map(|bits| Setting { runs: bits & 1 == 0, is_local: bits & 2 > 0, has_snapshot: bits & 4 > 0 })
    }

    pub fn cluster(self) -> Cluster {
        let mut cluster = Cluster::newest(&["hv1", "hv2", "hv3"]);
        let mut run = |command| {
            cluster.ok(command);
            while hosts::act(&mut cluster) {}
        };
        let kind = if self.is_local { PoolKind::LocalDirectory } else { PoolKind::Directory };
        for pool in ["first", "second"] {
            let spec = PoolSpec { kind, path: format!("/srv/{pool}"), nodes: [].into() };
            run(CreatePool { name: name(pool), spec });
        }
        run(CreateVm { name: name("a"), spec: VmSpec { home: Some(name("hv1")), ..spec_of("a", &pool()) } });
        run(CreateVolume { name: name("spare"), spec: VolumeSpec::new(pool(), MIB) });
        run(StartVm { name: name("a"), node: None });
        if !self.runs {
            run(StopVm { name: name("a") });
        }
        if self.has_snapshot {
            run(take_snapshot("old"));
        }
        let spec = RepositorySpec { location: "/mnt/vault".into(), ..RepositorySpec::default() };
        let secrets = Sealed::default;
        let name = name("vault");
        let create = BackupCommand::CreateRepository {
            name,
            spec,
            secrets: secrets(),
            key_saved: true,
            then: Work::Open,
        };
        cluster.ok(create.into());
        let task = cluster.last_task().meta.name;
        cluster.ok(BackupCommand::Opened { task, id: "ab".into(), secrets: secrets() }.into());
        while hosts::act(&mut cluster) {}
        cluster
    }
}

fn pool() -> Name {
    name("first")
}

pub fn spec_of(vm: &str, pool: &Name) -> VmSpec {
    let disk = |part| Disk { create_bytes: MIB, ..Disk::new(name(&format!("{vm}-{part}")), pool.clone()) };
    VmSpec { disks: vec![disk("root"), disk("data")], ..spec() }
}

pub struct Operation {
    /// As the manual calls it. Variants of one command have the same name.
    pub name: &'static str,
    /// None: it makes no sense in this world.
    pub command: fn(&World) -> Option<Command>,
}

const fn operation(name: &'static str, command: fn(&World) -> Option<Command>) -> Operation {
    Operation { name, command }
}

pub const CANCEL: &str = "task cancel";
pub const HOST_DIES: &str = "a host dies";
pub const FENCE: &str = "a fence";
pub const HOST_SHUTDOWN: &str = "a host's shutdown";
pub const PLAN: &str = "a backup plan";

pub const ALL: &[Operation] = &[
    operation("vm start", |_| Some(StartVm { name: name("a"), node: None })),
    operation("vm shutdown", |_| Some(ShutdownVm { name: name("a"), grace_seconds: 0 })),
    operation("vm stop", |_| Some(StopVm { name: name("a") })),
    operation("vm restart", |_| Some(RestartVm { name: name("a"), grace_seconds: 0 })),
    operation("vm disable", |_| Some(DisableVm { name: name("a"), grace_seconds: 0, force: false })),
    operation("vm migrate", |_| Some(migrate(MigrationMethod::Live))),
    operation("vm migrate --method shutdown", |_| Some(migrate(MigrationMethod::Shutdown))),
    operation("vm move", |_| Some(MoveVm { name: name("a"), node: Some(name("hv3")), method: None })),
    operation("vm rename", |_| Some(RenameVm { name: name("a"), new_name: name("z"), expected_revision: 0 })),
    operation("vm remove", |_| {
        Some(DeleteVm { name: name("a"), delete_volumes: true, expected_revision: 0 })
    }),
    operation("vm disk add", |world| add_disk(world, "extra", MIB)),
    operation("vm disk add", |world| add_disk(world, "spare", 0)),
    operation("vm disk add", |world| add_disk(world, "copy", 0)),
    operation("vm disk remove", |world| change_disks(world, |disks| drop(disks.pop()))),
    operation("vm clone", |world| clone_vm(world, "b")),
    operation("vm clone", |world| clone_vm(world, "c")),
    operation("vm export", |_| Some(ExportVm { name: name("a") })),
    operation("vm snapshot add", |_| Some(take_snapshot("new"))),
    operation("vm snapshot remove", |_| Some(DeleteVmSnapshot { vm: name("a"), snapshot: name("old") })),
    operation("vm snapshot rename", |_| {
        Some(RenameVmSnapshot { vm: name("a"), snapshot: name("old"), new_name: name("older") })
    }),
    operation("vm snapshot rollback", |_| Some(RollBackVm { vm: name("a"), snapshot: name("old") })),
    operation("vm snapshot rollback --start", |_| {
        Some(RollBackAndStartVm { vm: name("a"), snapshot: name("old") })
    }),
    operation("volume clone", |_| Some(clone_volume("a-data", None))),
    operation("volume clone", |_| Some(clone_volume("a-data", Some(name("old"))))),
    operation("volume clone", |_| Some(clone_volume("spare", None))),
    operation("volume resize", |world| {
        let size_bytes = world.volumes.get(&name("a-data"))?.spec.size_bytes + MIB;
        Some(ResizeVolume { name: name("a-data"), size_bytes, expected_revision: 0 })
    }),
    operation("volume move", |_| Some(move_volume("a-data"))),
    operation("volume move", |_| Some(move_volume("a-root"))),
    operation("volume move", |_| Some(move_volume("spare"))),
    operation("volume rename", |_| {
        Some(RenameVolume { name: name("a-data"), new_name: name("other"), expected_revision: 0 })
    }),
    operation("volume remove", |_| Some(DeleteVolume { name: name("spare"), expected_revision: 0 })),
    operation("volume snapshot add", |_| {
        Some(CreateVolumeSnapshot {
            volume: name("a-data"),
            snapshot: name("one"),
            description: String::new(),
        })
    }),
    operation("volume snapshot remove", |_| {
        Some(DeleteVolumeSnapshot { volume: name("a-data"), snapshot: name("old") })
    }),
    operation("volume snapshot rollback", |_| {
        Some(RollBackVolume { volume: name("a-data"), snapshot: name("old") })
    }),
    operation("backup create", |_| Some(back_up(None))),
    operation("backup create", |_| {
        Some(
            BackupCommand::BackUpVolume { name: name("spare"), repository: name("vault"), plan: None }.into(),
        )
    }),
    operation(PLAN, |_| Some(back_up(Some(name("nightly"))))),
    operation("backup restore --replace", |_| Some(restore("a", RestoreTarget::InPlace, Boot::No))),
    operation("backup restore --instant", |_| Some(restore("a", RestoreTarget::InPlace, Boot::Instant))),
    operation("backup restore", |_| Some(restore("r", |vm| RestoreTarget::NewVm(vm, None), Boot::No))),
    operation("backup restore", |_| Some(restore_volume())),
    operation("backup test", |world| {
        let of = world.vms.get(&name("a"))?.uid();
        let run = TestRun { of, criteria: TestCriteria::default(), verdict: None };
        Some(restore("t", |vm| RestoreTarget::NewVm(vm, None), Boot::Test(Box::new(run))))
    }),
    operation("backup remove", |_| Some(maintain(Work::Remove { backup: "cd".into() }))),
    operation("backup remove", |_| {
        let before = crate::Timestamp(1);
        let filter = crate::backup::BackupFilter {
            object: None,
            states: false,
            plan: None,
            cluster: String::new(),
            before,
        };
        Some(maintain(Work::RemoveMatching(Box::new(filter))))
    }),
    operation("cluster restore --rehearse", |_| {
        let restore =
            crate::backup::ClusterRestore { rehearsal: Some(Default::default()), ..Default::default() };
        Some(maintain(Work::RestoreCluster(Box::new(restore))))
    }),
    operation("backup repository prune", |_| Some(maintain(Work::Prune))),
    operation("image build", |_| {
        let disks = vec![Disk { create_bytes: MIB, ..Disk::new(name("image"), pool()) }];
        Some(BuildImage { name: name("image"), spec: VmSpec { disks, ..spec() }, keep: false })
    }),
    operation("node flush", |_| Some(FlushNode { node: name("hv1"), stop_unmovable: true })),
    operation("node flush", |_| Some(FlushNode { node: name("hv2"), stop_unmovable: false })),
    operation("node ready", |_| Some(ReadyNode { node: name("hv1"), no_return: false })),
    operation("cluster balance", |_| Some(BalanceCluster)),
    operation(HOST_SHUTDOWN, |_| Some(LeaveNode { node: name("hv1"), session: 1, within_seconds: 900 })),
    operation("cluster shutdown", |_| Some(ShutDownCluster { grace_seconds: 60 })),
    operation(CANCEL, |world| {
        let first = world.running_tasks().min_by_key(|task| (task.started, task.kind.target().is_some()))?;
        Some(CancelTask { name: first.meta.name.clone() })
    }),
    operation(HOST_DIES, |_| {
        Some(SetReachability { node: name("hv2"), reachability: Reachability::Unreachable })
    }),
    operation(FENCE, |_| Some(FenceNode { name: name("hv1"), confirmed_off: true, force: true })),
    operation(FENCE, |_| Some(FenceNode { name: name("hv2"), confirmed_off: true, force: true })),
];

fn migrate(method: MigrationMethod) -> Command {
    MigrateVm { name: name("a"), node: Some(name("hv2")), method: Some(method) }
}

fn change_disks(world: &World, change: impl FnOnce(&mut Vec<Disk>)) -> Option<Command> {
    let mut spec = world.vms.get(&name("a"))?.spec.clone();
    change(&mut spec.disks);
    let patch = Box::new(SpecPatch { spec: Some(spec), ..SpecPatch::default() });
    Some(UpdateVm { name: name("a"), patch, expected_revision: 0 })
}

fn add_disk(world: &World, volume: &str, create_bytes: u64) -> Option<Command> {
    let pool = world.volumes.get(&name(volume)).map_or_else(pool, |volume| volume.spec.pool.clone());
    change_disks(world, |disks| disks.push(Disk { create_bytes, ..Disk::new(name(volume), pool) }))
}

fn clone_vm(world: &World, clone: &str) -> Option<Command> {
    let spec = spec_of_clone(world, world.vms.get(&name("a"))?, &name(clone)).ok()?;
    Some(CloneVm { source: name("a"), name: name(clone), spec, start: true })
}

fn take_snapshot(snapshot: &str) -> Command {
    CreateVmSnapshot { vm: name("a"), snapshot: name(snapshot), memory: false, description: String::new() }
}

fn clone_volume(volume: &str, snapshot: Option<Name>) -> Command {
    let clone_of = Some(CloneSource { volume: name(volume), snapshot });
    CreateVolume { name: name("copy"), spec: VolumeSpec { clone_of, ..VolumeSpec::new(pool(), MIB) } }
}

fn move_volume(volume: &str) -> Command {
    MoveVolume { name: name(volume), pool: name("second"), expected_revision: 0 }
}

fn back_up(plan: Option<Name>) -> Command {
    BackupCommand::BackUpVm { name: name("a"), repository: name("vault"), plan }.into()
}

fn maintain(work: Work) -> Command {
    BackupCommand::Begin { repository: name("vault"), work }.into()
}

fn restore(vm: &str, target: fn(RestoredVm) -> RestoreTarget, boot: Boot) -> Command {
    let spec = spec_of(vm, &pool());
    let volumes = spec.disks.iter().map(|disk| disk.volume.clone()).collect();
    restore_plan(name(vm), target(RestoredVm { spec, machine_type: String::new() }), volumes, boot)
}

fn restore_volume() -> Command {
    restore_plan(
        name("copy"),
        RestoreTarget::NewVolume { image: false, uid: None },
        vec![name("copy")],
        Boot::No,
    )
}

fn restore_plan(subject: Name, target: RestoreTarget, volumes: Vec<Name>, boot: Boot) -> Command {
    let is_overlay = boot != Boot::No;
    let disk = |(index, volume)| RestoredDisk {
        index,
        volume,
        pool: pool(),
        size_bytes: MIB,
        is_overlay,
        protected: false,
    };
    let plan = RestorePlan {
        repository: name("vault"),
        backup: "cd".into(),
        admin_only: false,
        name: subject,
        target,
        disks: volumes.into_iter().enumerate().map(disk).collect(),
        boot,
        course: Default::default(),
    };
    BackupCommand::Restore(Box::new(plan)).into()
}
