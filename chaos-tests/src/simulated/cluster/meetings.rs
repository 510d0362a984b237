//! Stories of two operations that meet at a moment which chance seldom hits.

use std::time::Duration;

use pvc_model::vm::{Disk, MigrationMethod, VmSpec};
use pvc_model::volume::VolumeSpec;
use pvc_model::{Command, Name};

use super::clients::CallState;
use super::crossings::topology;
use super::script::Fixture;
use super::workload::{DISK_BYTES, attach_or_detach, name, spec};
use crate::invariants::Invariant;
use crate::simulated::run::Outcome;
use crate::simulated::{CEPH_POOL, POOL, SECOND_POOL};
use crate::topology::Topology;

const VM: &str = "a";
const DISK: &str = "a-disk";
const ATTEMPTS_MAX: usize = 30;

/// A calm cluster with one guest, and only shared directories.
async fn one_guest(seed: u64, verbose: bool) -> Fixture {
    let mut fixture = Fixture::of_story(&Topology { full_storage: false, ..topology() }, seed, verbose).await;
    fixture.start_guests(1).await;
    fixture.heal().await;
    fixture
}

/// The story would test nothing without this command. The backup of a plan may be in its way for a while.
async fn insist(fixture: &mut Fixture, command: Command) -> Option<Name> {
    for _ in 0..ATTEMPTS_MAX {
        if let CallState::Done { reply, .. } = fixture.clients.ask(command.clone()).await {
            return reply.map(|reply| reply.name);
        }
        fixture.cluster.pass(Duration::from_secs(1)).await;
    }
    fixture.violated(Invariant::AsTold, format!("{command:?} is not accepted"));
    None
}

fn slow_copies_down(fixture: &Fixture, time: Duration) {
    for pool in fixture.cluster.sim.pools() {
        pool.faults(|faults| faults.copy = time);
    }
}

/// A migration is requested while the guest's host takes a snapshot in Ceph. No other host may begin the same snapshot.
pub async fn a_snapshot_meets_a_migration(seed: u64, verbose: bool) -> Outcome {
    const COPY_TIME: Duration = Duration::from_secs(12);
    let mut fixture = Fixture::of_story(&topology(), seed, verbose).await;
    let disk = Disk { create_bytes: DISK_BYTES, ..Disk::new(name(DISK), name(CEPH_POOL)) };
    fixture.start_guests_of(1, |vm| VmSpec { disks: vec![disk.clone()], ..spec(vm) }).await;
    fixture.heal().await;
    slow_copies_down(&fixture, COPY_TIME);
    let snapshot = Command::CreateVmSnapshot {
        vm: name(VM),
        snapshot: name("snap"),
        memory: false,
        description: String::new(),
    };
    insist(&mut fixture, snapshot).await;
    fixture.cluster.pass(Duration::from_secs(1)).await;
    fixture
        .clients
        .ask(Command::MigrateVm { name: name(VM), node: None, method: Some(MigrationMethod::Live) })
        .await;
    fixture.cluster.pass(COPY_TIME).await;
    fixture.end().await
}

/// The creation of a volume is cancelled when a VM already has it as a disk. The VM must not keep a disk without a volume.
pub async fn a_cancel_meets_a_new_disk(seed: u64, verbose: bool) -> Outcome {
    let mut fixture = one_guest(seed, verbose).await;
    for pool in fixture.cluster.sim.pools() {
        pool.faults(|faults| faults.delay = Duration::from_secs(3));
    }
    let create = Command::CreateVolume { name: name("extra"), spec: VolumeSpec::new(name(POOL), DISK_BYTES) };
    let Some(task) = insist(&mut fixture, create).await else { return fixture.end().await };
    let attach =
        attach_or_detach(&fixture.cluster.world().vms[&name(VM)], Disk::new(name("extra"), name(POOL)));
    insist(&mut fixture, attach).await;
    fixture.clients.ask(Command::CancelTask { name: task }).await;
    fixture.end().await
}

/// The move of a guest's disk would outlast the shutdown of the cluster. The guest must be off before any host is.
pub async fn a_shutdown_meets_a_disk_move(seed: u64, verbose: bool) -> Outcome {
    const TIMEOUT: Duration = Duration::from_secs(60);
    let mut fixture = one_guest(seed, verbose).await;
    slow_copies_down(&fixture, Duration::from_secs(3));
    let disk_move = Command::MoveVolume { name: name(DISK), pool: name(SECOND_POOL), expected_revision: 0 };
    insist(&mut fixture, disk_move).await;
    let is_moving = |fixture: &Fixture| fixture.cluster.world().vms.values().any(|vm| vm.disk_move.is_some());
    fixture.wait_for(TIMEOUT, "the disk moves", is_moving).await;
    fixture.cluster.pass(Duration::from_secs(2)).await;
    insist(&mut fixture, Command::ShutDownCluster { grace_seconds: 5 }).await;
    let is_ordered_off = |fixture: &Fixture| {
        let world = fixture.cluster.world();
        world.nodes.values().any(|node| node.status.leaving.as_ref().is_some_and(|leaving| leaving.power_off))
    };
    fixture.wait_for(TIMEOUT, "the hosts are told to power off", is_ordered_off).await;
    if fixture.is_content() && !fixture.cluster.sim.guests.written_disks().is_empty() {
        fixture.violated(Invariant::AsTold, "the hosts are told to power off under a guest".to_owned());
    }
    // The end of a story would reset the hosts in their shutdown.
    fixture.heal().await;
    fixture.end().await
}
