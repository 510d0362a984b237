//! Brings the operations to their end that chance rarely does, because they need others before them.

use pvc_model::task::{TaskKind, TaskState};
use pvc_model::vm::VmSpec;
use pvc_model::{Name, Task};

use super::crossings::{MEMORY_MIB, topology};
use super::operations::Operation::{self, *};
use super::operations::{Draw, Request};
use super::script::Fixture;
use super::scripts;
use super::workload::{VMS, name, spec, spec_in};
use crate::dice::Dice;
use crate::invariants::Invariant;
use crate::simulated::run::Outcome;
use crate::topology::Topology;

/// Users err, and a move may choose the VM's own node.
const ATTEMPTS_MAX: usize = 10;
const TRANSFERS: usize = 3;

/// The last operation of each is its goal.
const ROUTES: &[&[Operation]] = &[
    &[VmStart, VmMigrateByShutdown],
    &[VmStart, VmMove, VmRebalance],
    &[VmStart, VmMigrate, VmUnmigrate],
    &[VmSnapshot, VmRollBackAndStart],
    &[VmSnapshot, VmStop, VmRollBack],
    &[VmSnapshot, VmStop, VolumeRollBack],
    &[VmSnapshot, VmSnapshotDelete],
    &[VolumeSnapshot, VolumeSnapshotDelete],
    &[VolumeCreate, VolumeDelete],
    // From here on, a restore takes a backup or its copy.
    &[RepositoryAdd, Backup, RepositoryCopy],
    &[Backup, BackupTest],
    &[Backup, RestoreNewVm],
    &[Backup, RestoreInstantly, RestoreInstantly],
    &[Backup, VmStop, RestoreDisk],
    &[Backup, VmStop, RestoreInPlace],
    &[Backup, VmStop, RestoreInPlaceInstantly],
    &[Backup, VmStop, VmStart, BackupRemoveMatching],
    &[ClusterTest],
    &[VolumeAdopt, VolumeRelease],
    &[VmAdopt],
    &[VmImportAhead],
    &[NodePowerOff, NodePowerOn],
    &[NodePowerCycle],
    &[ClusterUpgrade, ClusterUpgradeRollback],
    &[ClusterUpgradeWithReboot],
    &[ClusterLayout],
];

/// Other seeds hardly ever get to these goals.
const RARE_ROUTES: &[&[Operation]] = &[
    &[ImageBuild],
    &[OsdReplace],
    &[OsdReplace, OsdReplace],
    &[RepositoryAdd, RepositoryCopyByPlan, RepositoryCopyByPlan, RepositoryCopyByPlan],
    &[RepositoryAdd, RepositoryCopyByPlan, RepositoryCopyByPlan, RepositoryCopyByPlan, RepositoryUndelete],
    &[VmStart, Backup, BackupOfCluster, VmStop, VmRemove, RestoreCluster],
    &[VmStart, Backup, BackupOfCluster, VmStop, VmRemove, RestoreRehearsal],
];

/// For the first seeds. One tour would last longer than the store remembers requests.
pub const TOURS: [&[&[Operation]]; 2] = [ROUTES, RARE_ROUTES];

pub async fn tour(routes: &[&[Operation]], seed: u64, verbose: bool) -> Outcome {
    let dice = Dice::new(seed, "tour");
    let mut fixture = Fixture::set(&Topology { own_ceph: true, ..topology() }, seed, verbose).await;
    fixture.start_guests_of(2, |vm| VmSpec { memory_mib: MEMORY_MIB, ..spec(vm) }).await;
    for route in routes {
        for _ in 0..ATTEMPTS_MAX {
            if route.last().is_some_and(|goal| fixture.cluster.sim.ledger.has_succeeded(*goal)) {
                break;
            }
            for operation in *route {
                carry_out(&mut fixture, &dice, &name(VMS[0]), *operation).await;
            }
        }
    }
    fixture.end().await
}

/// The last operation of a route meets faults and users, or only changes of the leader. Then it must not fail.
pub async fn a_route_in_a_storm(seed: u64, verbose: bool) -> Outcome {
    let dice = Dice::new(seed, "route");
    let routes = dice.pick(&TOURS).expect("a tour");
    let (goal, way) = dice.pick(routes).and_then(|route| route.split_last()).expect("a route");
    let topology = Topology { coordinators: 3, hypervisors: 1, own_ceph: *goal == OsdReplace, ..topology() };
    let mut fixture = Fixture::set(&topology, seed, verbose).await;
    let world = fixture.cluster.world();
    fixture.start_guests_of(2, |vm| spec_in(&dice, &world, vm)).await;
    for operation in way {
        carry_out(&mut fixture, &dice, &name(VMS[0]), *operation).await;
    }
    let before = fixture.cluster.world();
    draw(&fixture, &dice, &name(VMS[0]), *goal).into_iter().for_each(|request| fixture.send(request));
    if dice.per_mille(600) {
        fixture.storm(&dice, 6 + dice.roll(10)).await;
        return fixture.end().await;
    }
    for _ in 0..TRANSFERS {
        fixture.cluster.pass(dice.millis(200, 3000)).await;
        fixture.nemesis.transfer(&fixture.cluster);
    }
    fixture.heal().await;
    let after = fixture.cluster.world();
    let new = after.tasks.values().filter(|task| !before.tasks.contains_key(&task.meta.name));
    for task in new.filter(|task| Operation::of(&task.kind) == *goal && is_unexpected_failure(task)) {
        fixture.violated(Invariant::AsTold, format!("{goal} has failed: {}", task.message));
    }
    fixture.end().await
}

async fn carry_out(fixture: &mut Fixture, dice: &Dice, vm: &Name, operation: Operation) {
    if let Some(request) = draw(fixture, dice, vm, operation) {
        fixture.send(request);
        fixture.heal().await;
    }
}

/// A VM that has been removed can only be restored.
pub(super) fn draw(fixture: &Fixture, dice: &Dice, vm: &Name, operation: Operation) -> Option<Request> {
    let world = fixture.cluster.world();
    let other = world.vms.values().next().filter(|_| matches!(operation, RestoreCluster | RestoreRehearsal));
    let vm = world.vms.get(vm).or(other)?;
    Draw::new(&fixture.cluster.sim, dice, &world, vm).request(operation)
}

/// A new leader can't tell whether its predecessor has cut the power. A test takes no links from the leader.
fn is_unexpected_failure(task: &Task) -> bool {
    let has_lost_leader = task.kind.power().is_some() && task.message.contains("the leader has changed");
    let has_met_leader =
        task.kind == TaskKind::ClusterTest && task.message.contains("it has become the leader");
    let is_excused = has_lost_leader || has_met_leader || scripts::has_failed_by_itself(task);
    task.state == TaskState::Failed && !is_excused
}
