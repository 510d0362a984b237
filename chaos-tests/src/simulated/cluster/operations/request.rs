//! Turns an operation into a request that makes sense in the present state. Users sometimes err.

use pvc_model::backup::Work;
use pvc_model::bmc::PowerOrder;
use pvc_model::cluster_test::{Scope, Step};
use pvc_model::command::{ClusterTestCommand, ImportRun};
use pvc_model::vm::{MigrationMethod, Power};
use pvc_model::{Command, Name, Vm, World};
use pvc_proto::v1;

use super::Operation;
use crate::dice::Dice;
use crate::simulated::cluster::context::SimContext;
use crate::simulated::cluster::osds::Osds;
use crate::simulated::cluster::services::repository::Listed;
use crate::simulated::net::Place;

/// How many of a thousand beliefs about the state are wrong.
const MISTAKES: u64 = 50;
/// A draw gives up after so many operations that make no sense now.
const ATTEMPTS_MAX: usize = 20;

#[derive(Debug)]
pub enum Request {
    Command(Command),
    /// A coordinator plans these from what the repository has.
    Restore(v1::RestoreBackupRequest),
    TestBackup(v1::TestBackupRequest),
    RestoreCluster(Box<v1::RestoreFromRepositoryRequest>),
    /// A coordinator asks Ceph for its host.
    ReplaceOsd(v1::ReplaceOsdRequest),
    /// The leader asks the hosts for their packages first.
    Upgrade(v1::UpgradeClusterRequest),
    /// A coordinator encrypts its key.
    AddRepository(&'static str),
    ShutDownHost(Place),
}

impl From<Command> for Request {
    fn from(command: Command) -> Request {
        Request::Command(command)
    }
}

/// What a user sees.
pub struct Draw<'a> {
    pub dice: &'a Dice,
    pub world: &'a World,
    /// The request is about this VM, its disks, its backups or its host, if it can be.
    pub vm: &'a Vm,
    pub backups: Vec<Listed>,
    /// The images in Ceph that are no volumes.
    pub images: Vec<String>,
    pub osds: &'a Osds,
}

impl<'a> Draw<'a> {
    pub fn new(sim: &'a SimContext, dice: &'a Dice, world: &'a World, vm: &'a Vm) -> Draw<'a> {
        let backups = sim.services.repositories.all();
        Draw { dice, world, vm, backups, images: sim.storage.contents.image_names(), osds: &sim.osds }
    }

    /// `weight`: how often an operation is chosen, compared with the others.
    pub fn any(&self, weight: impl Fn(Operation) -> usize) -> Option<Request> {
        let lots: Vec<Operation> = Operation::all()
            .flat_map(|operation| std::iter::repeat_n(operation, weight(operation)))
            .collect();
        (0..ATTEMPTS_MAX).find_map(|_| self.request(*self.dice.pick(&lots)?))
    }

    /// It may also be a request that prepares the operation, such as the removal of the last clone. None: it makes no sense now.
    pub fn request(&self, operation: Operation) -> Option<Request> {
        use Operation::*;
        let name = self.vm.meta.name.clone();
        let grace_seconds = 1 + self.dice.roll(5) as u32;
        let is_on = self.believes(self.vm.desired == Power::On);
        let command = match operation {
            VmStart => (!is_on).then(|| Command::StartVm { name, node: self.perhaps_a_node(400) }),
            VmShutdown => is_on.then_some(Command::ShutdownVm { name, grace_seconds }),
            VmStop => is_on.then_some(Command::StopVm { name }),
            VmRestart => is_on.then_some(Command::RestartVm { name, grace_seconds }),
            VmDisable => {
                is_on.then(|| Command::DisableVm { name, grace_seconds, force: self.dice.per_mille(500) })
            }
            VmMigrate => {
                is_on.then(|| self.migrate(self.dice.per_mille(800).then_some(MigrationMethod::Live)))
            }
            VmMigrateByShutdown => is_on.then(|| self.migrate(Some(MigrationMethod::Shutdown))),
            VmUnmigrate => self
                .believes(self.vm.migrated_from.is_some())
                .then(|| Command::UnmigrateVm { name, method: self.any_method() }),
            VmMove => {
                Some(Command::MoveVm { name, node: self.perhaps_a_node(900), method: self.any_method() })
            }
            VmRemove => (!is_on).then(|| Command::DeleteVm {
                name,
                delete_volumes: self.dice.per_mille(800),
                expected_revision: 0,
            }),
            VmAttachDisk => Some(self.add_or_remove_a_new_disk()),
            VmClone => self.clone_vm(),
            VmExport => Some(Command::ExportVm { name }),
            VmImport => Some(self.import_vm(ImportRun::Once)),
            VmImportAhead => Some(self.import_ahead()),
            VmAdopt => self.adopt_vm(),
            VmSnapshot => self.snapshot_vm(),
            VmSnapshotDelete => {
                self.vm_snapshot().map(|snapshot| Command::DeleteVmSnapshot { vm: name, snapshot })
            }
            VmRollBack => self
                .vm_snapshot()
                .filter(|_| !is_on)
                .map(|snapshot| Command::RollBackVm { vm: name, snapshot }),
            VmRollBackAndStart => {
                self.vm_snapshot().map(|snapshot| Command::RollBackAndStartVm { vm: name, snapshot })
            }
            VolumeCreate => self.create_volume(),
            VolumeResize => self.resize_volume(),
            VolumeMove => self.move_volume(),
            VolumeDelete => self.delete_volume(),
            VolumeSnapshot => self.snapshot_volume(),
            VolumeSnapshotDelete => self.delete_volume_snapshot(),
            VolumeRollBack => self.roll_back_volume(),
            VolumeAdopt => self.adopt_volume(),
            VolumeRelease => self.release_volume(),
            ImageBuild => self.build_image(),
            OsdReplace => return self.osds.any_replacement(self.dice).map(Request::ReplaceOsd),
            NodeFlush => {
                self.host().map(|node| Command::FlushNode { node, stop_unmovable: self.dice.per_mille(300) })
            }
            NodeShutdown => return Place::of_node(&self.host()?).map(Request::ShutDownHost),
            NodeReady => self.ready_node(),
            NodePowerOff => self.order_power(PowerOrder::Off),
            NodePowerOn => self.order_power(PowerOrder::On),
            NodePowerCycle => self.order_power(PowerOrder::Cycle),
            ClusterUpgrade => return self.upgrade(false),
            ClusterUpgradeWithReboot => return self.upgrade(true),
            ClusterUpgradeRollback => self.roll_back_upgrade(),
            ClusterLayout => self.apply_layout(),
            ClusterBalance | VmRebalance => Some(Command::BalanceCluster),
            ClusterShutdown => Some(Command::ShutDownCluster { grace_seconds }),
            ClusterTest => self.test_links(),
            Backup => self.back_up(),
            BackupByPlan => self.run_plan(),
            BackupOfCluster => self.maintain(Work::SaveCluster),
            BackupRemove => self.remove_backup(),
            BackupRemoveMatching => self.remove_old_backups(),
            BackupTest => return self.test_backup(),
            RestoreNewVm => return self.restore_new_vm(false),
            RestoreInstantly => return self.restore_new_vm(true),
            RestoreNewVolume => return self.restore_new_volume(),
            RestoreInPlace => return self.restore_in_place(false),
            RestoreInPlaceInstantly => return self.restore_in_place(true),
            RestoreDisk => return self.restore_disk(),
            RepositoryAdd => return self.add_mirror(),
            RestoreCluster => return self.restore_cluster(false),
            RestoreRehearsal => return self.restore_cluster(true),
            RepositoryCopy => return self.in_mirror(Work::Copy { from: self.repository()?, plan: None }),
            RepositoryCopyByPlan => return self.copy_by_plan(),
            RepositoryLock => return self.in_mirror(Work::ExtendLocks),
            RepositoryUndelete => return self.in_mirror(Work::Undelete),
            RepositoryVerify => {
                self.maintain(Work::Verify { daily: false, repair: self.dice.per_mille(500) })
            }
            RepositoryPrune => self.maintain(Work::Prune),
        };
        command.map(Request::Command)
    }

    pub(super) fn believes(&self, fact: bool) -> bool {
        fact != self.dice.per_mille(MISTAKES)
    }

    pub(super) fn host(&self) -> Option<Name> {
        Some(self.vm.placement.as_ref()?.node.clone())
    }

    pub(super) fn perhaps_a_node(&self, per_mille: u64) -> Option<Name> {
        let nodes: Vec<&Name> = self.world.nodes.keys().collect();
        self.dice.pick(&nodes).filter(|_| self.dice.per_mille(per_mille)).map(|node| Name::clone(node))
    }

    fn any_method(&self) -> Option<MigrationMethod> {
        match self.dice.roll(6) {
            0 => Some(MigrationMethod::Shutdown),
            1 => None,
            _ => Some(MigrationMethod::Live),
        }
    }

    fn migrate(&self, method: Option<MigrationMethod>) -> Command {
        Command::MigrateVm { name: self.vm.meta.name.clone(), node: self.perhaps_a_node(500), method }
    }

    fn ready_node(&self) -> Option<Command> {
        let node = self.world.nodes.values().find(|node| self.believes(node.spec.maintenance))?;
        Some(Command::ReadyNode { node: node.meta.name.clone(), no_return: self.dice.per_mille(300) })
    }

    /// Its controller runs only in clusters with services, and those have a repository.
    fn test_links(&self) -> Option<Command> {
        let nodes = self.host().into_iter().chain(self.perhaps_a_node(1000)).collect();
        let scope = Scope { steps: [Step::Links].into(), nodes, pool: None };
        (!self.world.repositories.is_empty())
            .then_some(Command::ClusterTest(ClusterTestCommand::Begin(scope)))
    }

    /// The next step of the removal of a VM that has the name of a new one. None: the name is free.
    pub(super) fn make_room_for(&self, name: &Name) -> Option<Command> {
        let name = name.clone();
        Some(match self.world.vms.get(&name)?.is_proven_off() {
            true => Command::DeleteVmAndAllVolumes { name, expected_revision: 0 },
            false => Command::StopVm { name },
        })
    }
}
