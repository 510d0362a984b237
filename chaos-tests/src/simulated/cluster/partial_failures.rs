//! One failure that lasts, as real switches, BMCs, disks and storage servers have them, in a cluster with the default times.

use std::io::ErrorKind;
use std::time::Duration;

use pvc_coordinator::core::power::BmcFault;
use pvc_model::primary::LEASE;
use pvc_model::{Command, Uid};

use super::Cluster;
use super::script::Fixture;
use crate::dice::Dice;
use crate::invariants::Invariant;
use crate::simulated::host_power::bmc_address;
use crate::simulated::net::Place;
use crate::simulated::run::Outcome;
use crate::topology::Topology;

#[derive(Clone, Copy, Debug)]
enum Failure {
    Pause,
    /// All hosts are cut off, and return one by one.
    SwitchReboot,
    /// A host is cut off while its BMC is slow, answers 401 or 503, or does not answer.
    PoorBmc,
    SwappedBmcs,
    /// Another host dies meanwhile.
    SystemDisk,
    HungStorage,
    /// It hangs on all hosts, which notice its return one by one.
    StorageServer,
    FrozenEmulator,
    FailingWrites,
    /// A host does not reach the primary, but all others.
    BrokenLink,
}

const FAILURES: [Failure; 10] = [
    Failure::Pause,
    Failure::SwitchReboot,
    Failure::PoorBmc,
    Failure::SwappedBmcs,
    Failure::SystemDisk,
    Failure::HungStorage,
    Failure::StorageServer,
    Failure::FrozenEmulator,
    Failure::FailingWrites,
    Failure::BrokenLink,
];

pub async fn partial_failure(seed: u64, verbose: bool) -> Outcome {
    let dice = Dice::new(seed, "partial failure");
    let topology = Topology { bmcs: true, hypervisors: dice.roll(2) as u8, ..Topology::default() };
    let mut fixture = Fixture::set(&topology, seed, verbose).await;
    fixture.start_guests(4).await;
    fixture.heal().await;
    let failure = FAILURES[dice.roll(FAILURES.len() as u64) as usize];
    let victims = failure.inject(&mut fixture.cluster, &dice).await;
    fixture.nemesis.heal(&mut fixture.cluster);
    if matches!(failure, Failure::FailingWrites) {
        restart_survivors(&mut fixture, &victims).await;
    }
    fixture.heal().await;
    for vm in fixture.cluster.world().vms.values() {
        if fixture.cluster.sim.guests.boots(vm.uid()) > 1 + u64::from(victims.contains(&vm.uid())) {
            fixture
                .violated(Invariant::AsTold, format!("{failure:?} has ended the healthy {}", vm.subject()));
        }
    }
    fixture.end().await
}

/// Restarts the VMs whose I/O errors ended before the hang timeout. The cluster does not restart them, and `vm-stalled` stays until then.
async fn restart_survivors(fixture: &mut Fixture, victims: &[Uid]) {
    fixture.cluster.pass(Duration::from_secs(30)).await;
    let world = fixture.cluster.world();
    for vm in victims.iter().filter_map(|uid| world.vm_by_uid(*uid)) {
        if fixture.cluster.sim.guests.boots(vm.uid()) == 1 {
            fixture.clients.ask(Command::RestartVm { name: vm.meta.name.clone(), grace_seconds: 1 }).await;
        }
    }
}

impl Failure {
    /// Returns the VMs that may be restarted once.
    async fn inject(self, cluster: &mut Cluster, dice: &Dice) -> Vec<Uid> {
        let sim = cluster.sim.clone();
        let mut places = cluster.places();
        places.sort_by_cached_key(|_| dice.roll(1000));
        let host = places[0];
        let other = places[1];
        let mut victims: Vec<Uid> =
            sim.guests.guests_on(&host.node()).iter().map(|guest| guest.uid).collect();
        let pause = dice.millis(1000, 60_000);
        let outage = dice.millis(60_000, 200_000);
        sim.trace.say(format!("{self:?} at {host}; a pause lasts {pause:?}, an outage {outage:?}"));
        match self {
            Failure::Pause => {
                sim.net.part(&[host], &places);
                cluster.pass(pause).await;
                victims.retain(|_| pause + LEASE >= cluster.world().fence_delay());
            }
            Failure::SwitchReboot => {
                for returned in 1..places.len() {
                    sim.net.heal();
                    places[returned..].iter().for_each(|late| sim.net.part(&[*late], &places));
                    cluster.pass(dice.millis(10_000, 60_000)).await;
                }
                victims.clear();
            }
            Failure::PoorBmc => {
                spoil_bmc(cluster, host, dice);
                sim.net.part(&[host], &places);
                cluster.pass(pause).await;
                sim.host_power.repair(host);
                cluster.pass(dice.millis(0, 30_000)).await;
            }
            Failure::SwappedBmcs => {
                sim.host_power.connect(host, other);
                sim.host_power.connect(other, host);
                sim.net.part(&[host], &places);
                cluster.pass(Duration::from_secs(30) + pause).await;
            }
            Failure::SystemDisk => {
                let kind =
                    if dice.per_mille(500) { ErrorKind::StorageFull } else { ErrorKind::ReadOnlyFilesystem };
                sim.guests.faults(&other.node(), |faults| faults.system_disk = Some(kind));
                cluster.pass(dice.millis(0, 10_000)).await;
                cluster.power_off(host);
                cluster.pass(Duration::from_secs(12)).await;
                if victims.iter().any(|vm| sim.guests.writers(*vm).is_empty()) {
                    sim.invariants.violated(Invariant::AsTold, format!("a VM of {host} is still down"));
                }
            }
            Failure::HungStorage => {
                cluster.hang_storage(host, true);
                cluster.pass(outage).await;
                victims.retain(|_| Some(outage) > cluster.world().hang_timeout());
            }
            Failure::StorageServer => {
                places.iter().for_each(|place| cluster.hang_storage(*place, true));
                cluster.pass(outage).await;
                for place in places {
                    cluster.pass(dice.millis(0, 30_000)).await;
                    cluster.hang_storage(place, false);
                }
                victims.clear();
            }
            Failure::FrozenEmulator => {
                victims.truncate(1);
                sim.guests.faults(&host.node(), |faults| faults.frozen_guests.extend(&victims));
                cluster.pass(outage).await;
            }
            Failure::BrokenLink => {
                let primary = cluster.world().primary().and_then(|primary| Place::of_node(&primary.node));
                sim.net.part(&[if primary == Some(host) { other } else { host }], primary.as_slice());
                cluster.pass(outage).await;
                victims.clear();
            }
            Failure::FailingWrites => {
                victims.truncate(1);
                sim.guests.faults(&host.node(), |faults| faults.failing_writes.extend(&victims));
                cluster.pass(outage).await;
            }
        }
        victims
    }
}

fn spoil_bmc(cluster: &Cluster, host: Place, dice: &Dice) {
    let bmcs = &cluster.sim.host_power.bmcs;
    match dice.roll(4) {
        0 => bmcs.slow(&bmc_address(host), dice.millis(1000, 15_000)),
        1 => bmcs.fail(&bmc_address(host), BmcFault::WrongPassword),
        2 => bmcs.fail(&bmc_address(host), BmcFault::Busy),
        _ => bmcs.fail(&bmc_address(host), BmcFault::Dead),
    }
}
