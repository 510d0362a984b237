//! The clusters in which operations meet, and the operations. Most are about the VM "a" on hv1, or its disk "a-data".

use crate::backup::{Boot, RepositorySpec, TestCriteria, TestRun, Work};
use crate::bmc::{PowerOrder, Sealed};
use crate::cluster_test::{Scope, Step};
use crate::command::Command::*;
use crate::command::{
    Adoption, BackupCommand, ClusterTestCommand, ImportPlan, ImportRun, NetworkChangeCommand, RestorePlan,
    RestoreTarget, RestoredDisk, RestoredVm, SpecPatch, VmAdoption, spec_of_clone,
};
use crate::layout::{Layout, Link, Segment};
use crate::node::Reachability;
use crate::pool::{PoolKind, PoolSpec};
use crate::task::TaskFile;
use crate::testing::{Cluster, name, spec};
use crate::upgrade::UpgradeOptions;
use crate::vm::{Disk, MigrationMethod, VmSpec};
use crate::volume::{CloneSource, Import, VolumeSpec};
use crate::{Command, Name, Object, Uid, World};

use super::{hosts, leader};

pub const MIB: u64 = 1 << 20;

const HV1_ADDRESS: &str = "192.0.2.0";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Storage {
    Directory,
    Local,
    Ceph,
}

#[derive(Clone, Copy, Debug)]
pub struct Setting {
    pub runs: bool,
    pub storage: Storage,
    /// The VM has the snapshot "old", which keeps its disks from moving.
    pub has_snapshot: bool,
    /// Its home is hv3.
    pub is_away: bool,
}

impl Setting {
    pub fn all() -> impl Iterator<Item = Setting> {
        let in_directories = (0..8).map(|bits| Setting {
            runs: bits & 1 == 0,
            storage: if bits & 2 > 0 { Storage::Local } else { Storage::Directory },
            has_snapshot: bits & 4 > 0,
            is_away: false,
        });
        let in_ceph =
            |is_away| Setting { runs: true, storage: Storage::Ceph, has_snapshot: is_away, is_away };
        in_directories.chain([false, true].map(in_ceph))
    }

    pub fn is_local(self) -> bool {
        self.storage == Storage::Local
    }

    pub fn operations(self) -> Vec<&'static Operation> {
        let has_all = self.storage == Storage::Ceph && !self.is_away;
        EVERYWHERE.iter().chain(ONCE.iter().filter(|_| has_all)).collect()
    }

    pub fn cluster(self) -> Cluster {
        let mut cluster = Cluster::newest(&["hv1", "hv2", "hv3"]);
        let mut facts = cluster.world.nodes[&name("hv1")].status.facts.clone();
        facts.addresses = vec![HV1_ADDRESS.parse().expect("an address")];
        cluster.tells_facts("hv1", facts);
        let mut run = |command| complete(&mut cluster, command);
        let is_ceph = self.storage == Storage::Ceph;
        if is_ceph {
            run(SetCeph(Box::new(crate::command::tests::ceph::own("hv1"))));
        }
        let kind = if self.is_local() { PoolKind::LocalDirectory } else { PoolKind::Directory };
        for pool in ["first", "second"] {
            let spec = PoolSpec { kind, path: format!("/srv/{pool}"), nodes: [].into() };
            run(if is_ceph {
                AddCephPool { name: name(pool) }
            } else {
                CreatePool { name: name(pool), spec }
            });
        }
        let home = Some(name(if self.is_away { "hv3" } else { "hv1" }));
        run(CreateVm { name: name("a"), spec: VmSpec { home, ..spec_of("a", &pool()) } });
        if is_ceph {
            run(AdoptVolume(image("spare")));
        } else {
            run(CreateVolume { name: name("spare"), spec: VolumeSpec::new(pool(), MIB) });
        }
        run(StartVm { name: name("a"), node: None });
        if self.is_away {
            run(MigrateVm { name: name("a"), node: Some(name("hv1")), method: None });
        }
        if !self.runs {
            run(StopVm { name: name("a") });
        }
        if self.has_snapshot {
            run(take_snapshot("old"));
        }
        run(add_repository("vault"));
        run(add_repository("mirror"));
        cluster
    }
}

fn complete(cluster: &mut Cluster, command: Command) {
    cluster.ok(command);
    while hosts::act(cluster) {}
}

fn pool() -> Name {
    name("first")
}

pub fn spec_of(vm: &str, pool: &Name) -> VmSpec {
    let disk = |part| Disk { create_bytes: MIB, ..Disk::new(name(&format!("{vm}-{part}")), pool.clone()) };
    VmSpec { disks: vec![disk("root"), disk("data")], ..spec() }
}

/// The operations on nodes concern hv1. Without a home, local disks would go to an emptier node.
fn spec_on_hv1(vm: &str) -> VmSpec {
    VmSpec { home: Some(name("hv1")), ..spec_of(vm, &pool()) }
}

pub struct Operation {
    /// As the manual calls it. Variants of one command have the same name.
    pub name: &'static str,
    /// None: it makes no sense in this world.
    pub command: fn(&World) -> Option<Command>,
    /// Gives it something to do, when it is the first of a pair.
    pub before: fn(&mut Cluster),
}

const fn operation(name: &'static str, command: fn(&World) -> Option<Command>) -> Operation {
    Operation { name, command, before: |_| {} }
}

pub const CANCEL: &str = "task cancel";
pub const HOST_DIES: &str = "a host dies";
pub const FENCE: &str = "a fence";
pub const HOST_SHUTDOWN: &str = "a host's shutdown";
pub const PLAN: &str = "a backup plan";
pub const ADOPTION: &str = "a VM's adoption";
pub const LOCKS: &str = "a renewal of locks";
pub const SAVE_CLUSTER: &str = "a backup of the cluster";
pub const POWER: &str = "node power";
pub const UPGRADE: &str = "cluster upgrade";
pub const LAYOUT: &str = "node network apply";
pub const TEST: &str = "cluster test";

pub const EVERYWHERE: &[Operation] = &[
    operation("vm start", |_| Some(StartVm { name: name("a"), node: None })),
    operation("vm shutdown", |_| Some(ShutdownVm { name: name("a"), grace_seconds: 0 })),
    operation("vm stop", |_| Some(StopVm { name: name("a") })),
    operation("vm restart", |_| Some(RestartVm { name: name("a"), grace_seconds: 0 })),
    operation("vm disable", |_| Some(DisableVm { name: name("a"), grace_seconds: 0, force: false })),
    operation("vm migrate", |_| Some(migrate(MigrationMethod::Live))),
    operation("vm migrate --method shutdown", |_| Some(migrate(MigrationMethod::Shutdown))),
    operation("vm unmigrate", |world| {
        let is_away = world.vms.get(&name("a"))?.migrated_from.is_some();
        is_away.then(|| UnmigrateVm { name: name("a"), method: None })
    }),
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
    operation("image build", |_| {
        let disks = vec![Disk { create_bytes: MIB, ..Disk::new(name("image"), pool()) }];
        Some(BuildImage { name: name("image"), spec: VmSpec { disks, ..spec() }, keep: false })
    }),
    operation("node flush", |_| Some(FlushNode { node: name("hv1"), stop_unmovable: true })),
    operation("node flush", |_| Some(FlushNode { node: name("hv2"), stop_unmovable: false })),
    operation("node ready", |_| Some(ReadyNode { node: name("hv1"), no_return: false })),
    operation("cluster balance", |_| Some(BalanceCluster)),
    operation(HOST_SHUTDOWN, |world| {
        let session = world.nodes[&name("hv1")].status.session;
        Some(LeaveNode { node: name("hv1"), session, within_seconds: 900 })
    }),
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

/// They have long stages, or do not depend on the VM's state and its pool. So one setting is enough.
pub const ONCE: &[Operation] = &[
    operation("vm import", |_| Some(import())),
    operation(ADOPTION, |_| Some(adopt_vm())),
    operation("volume adopt", |_| Some(AdoptVolume(image("copy")))),
    operation("volume release", |_| Some(ReleaseVolume { name: name("spare") })),
    operation("osd replace", |_| {
        Some(ReplaceOsd {
            id: 0,
            host: "hv1".into(),
            device: "/dev/sdb".into(),
            overwrite: false,
            boot_id: String::new(),
        })
    }),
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
    operation("backup repository add", |_| Some(add_repository("third"))),
    operation("backup repository verify", |_| Some(maintain(Work::Verify { daily: false, repair: false }))),
    operation("backup repository copy", |_| Some(maintain(Work::Copy { from: name("mirror"), plan: None }))),
    operation("backup repository undelete", |_| Some(maintain(Work::Undelete))),
    operation(LOCKS, |_| Some(maintain(Work::ExtendLocks))),
    operation(SAVE_CLUSTER, |_| Some(maintain(Work::SaveCluster))),
    operation("cluster restore", |_| Some(maintain(Work::RestoreCluster(Box::default())))),
    Operation {
        before: |cluster| complete(cluster, FlushNode { node: name("hv1"), stop_unmovable: false }),
        ..operation("node ready", |_| Some(ReadyNode { node: name("hv1"), no_return: false }))
    },
    Operation { before: crowd_hv1, ..operation("cluster balance", |_| Some(BalanceCluster)) },
    operation(POWER, |_| Some(OrderPower { node: name("hv3"), order: PowerOrder::Cycle, force: false })),
    operation(UPGRADE, |world| {
        let options = UpgradeOptions { reboot: true, all_packages: false };
        let sight = leader::sight(world, crate::Timestamp(0));
        Some(BeginUpgrade { options, nodes: [name("hv1")].into(), sight })
    }),
    operation(LAYOUT, |_| Some(apply_layout())),
    // The links of the only coordinator would be skipped.
    operation(TEST, |_| {
        let scope =
            Scope { steps: [Step::Hosts, Step::Links].into(), nodes: [name("hv2")].into(), pool: None };
        Some(ClusterTest(ClusterTestCommand::Begin(scope)))
    }),
];

/// A balance then moves the VM "a".
fn crowd_hv1(cluster: &mut Cluster) {
    let spec = VmSpec { home: Some(name("hv1")), ..VmSpec::new(1, 1024) };
    complete(cluster, CreateVm { name: name("big"), spec });
    complete(cluster, StartVm { name: name("big"), node: None });
    let mut vm = cluster.vm("a");
    vm.spec.home = None;
    cluster.put(Object::Vm(vm));
}

fn apply_layout() -> Command {
    let link = Link { name: "eno1".into(), ports: Vec::new(), mode: None, mtu: None };
    let network = Segment {
        name: "cluster".into(),
        link: link.name.clone(),
        vlan: None,
        subnet: "192.0.0.0/16".parse().expect("a subnet"),
        gateway: None,
        mtu: None,
        bridge: false,
        addresses: [].into(),
    };
    let layout = Layout { links: vec![link], networks: vec![network], bridged_link: String::new() };
    NetworkChange(NetworkChangeCommand::ApplyLayout { layout, nodes: [name("hv1")].into() })
}

fn image(volume: &str) -> Adoption {
    Adoption { volume: name(volume), pool: pool(), image: format!("old-{volume}") }
}

fn adopt_vm() -> Command {
    let images = vec![image("m-root"), image("m-data")];
    let disks = images.iter().map(|image| Disk::new(image.volume.clone(), pool())).collect();
    let spec = VmSpec { disks, ..spec() };
    AdoptVm(Box::new(VmAdoption { name: name("m"), uid: Uid::from_random(1), spec, disabled: false, images }))
}

fn import() -> Command {
    let file = TaskFile { name: "i-root.raw".into(), size_bytes: MIB, ..TaskFile::default() };
    ImportVm(Box::new(ImportPlan {
        name: name("i"),
        uid: None,
        spec: spec_on_hv1("i"),
        machine_type: String::new(),
        seed_nics: Vec::new(),
        files: vec![(file, Some((name("i-root"), Import { raw: true, ..Import::default() })))],
        images: Vec::new(),
        run: ImportRun::Once,
    }))
}

fn add_repository(repository: &str) -> Command {
    BackupCommand::CreateRepository {
        name: name(repository),
        spec: RepositorySpec { location: format!("/mnt/{repository}"), ..RepositorySpec::default() },
        secrets: Sealed::default(),
        key_saved: true,
        then: Work::Open,
    }
    .into()
}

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
    let spec = spec_on_hv1(vm);
    let volumes = spec.disks.iter().map(|disk| disk.volume.clone()).collect();
    restore_plan(name(vm), target(RestoredVm { spec, machine_type: String::new() }), volumes, boot)
}

fn restore_volume() -> Command {
    restore_plan(
        name("copy"),
        RestoreTarget::NewVolume { image: false, uid: None, first_uid: None, node: None },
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
        matched: None,
        boot,
        course: Default::default(),
    };
    BackupCommand::Restore(Box::new(plan)).into()
}
