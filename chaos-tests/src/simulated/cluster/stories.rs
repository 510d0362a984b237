//! Longer tests, each for one kind of fault, with the time limits that users were promised.

use std::pin::Pin;
use std::time::Duration;

use pvc_model::Command;
use pvc_model::node::Reachability;
use pvc_model::vm::{MigrationMethod, VmSpec};
use tokio::time::Instant;

use super::clients::CallState;
use super::crossings::{self, operations_meet};
use super::meetings::{
    a_cancel_meets_a_new_disk, a_shutdown_meets_a_disk_move, a_snapshot_meets_a_migration,
};
use super::partial_failures::partial_failure;
use super::rolling::hosts_take_turns;
use super::script::Fixture;
use super::tour::a_route_in_a_storm;
use super::workload::{self, name, spec};
use crate::dice::Dice;
use crate::invariants::Invariant;
use crate::simulated::net::{Place, Weather};
use crate::simulated::run::Outcome;
use crate::topology::Topology;

pub type Story = fn(u64, bool) -> Pin<Box<dyn Future<Output = Outcome>>>;

/// Maximum time without writes after the leader's death.
const WRITES_BACK_WITHIN: Duration = Duration::from_secs(3);

macro_rules! stories {
    ($($name:literal => $story:ident),* $(,)?) => {
        pub const NAMES: &[&str] = &[$($name),*];

        pub fn find(name: &str) -> Option<Story> {
            match name {
                $($name => Some(|seed, verbose| Box::pin($story(seed, verbose))),)*
                _ => None,
            }
        }
    };
}

stories! {
    "two-hundred-creates" => two_hundred_creates,
    "everybody-dies" => everybody_dies,
    "rolling-restart" => rolling_restart,
    "voters-come-and-go" => voters_come_and_go,
    "a-wiped-disk" => a_wiped_disk,
    "a-long-partition" => a_long_partition,
    "a-dead-target" => a_dead_target,
    "bad-weather" => bad_weather,
    "a-long-storm" => a_long_storm,
    "one-way-cuts" => one_way_cuts,
    "disks-in-short-storms" => disks_in_short_storms,
    "operations-meet" => operations_meet,
    "a-snapshot-meets-a-migration" => a_snapshot_meets_a_migration,
    "a-cancel-meets-a-new-disk" => a_cancel_meets_a_new_disk,
    "a-shutdown-meets-a-disk-move" => a_shutdown_meets_a_disk_move,
    "hosts-take-turns" => hosts_take_turns,
    "a-route-in-a-storm" => a_route_in_a_storm,
    "a-partial-failure" => partial_failure,
}

fn topology(coordinators: u8, hypervisors: u8) -> Topology {
    Topology { coordinators, hypervisors, ..Topology::default() }
}

/// Lets time pass, and reports an error if a guest starts or ends.
async fn undisturbed(fixture: &mut Fixture, time: Duration) {
    let before = fixture.cluster.guest_event_count();
    fixture.cluster.pass(time).await;
    if fixture.cluster.guest_event_count() != before {
        fixture.violated(Invariant::ElectionsAreQuiet, "a guest began or ended".to_owned());
    }
}

/// The leader dies in the middle of 200 creations. All acknowledged VMs must exist, none twice, and writes must work
/// again soon.
async fn two_hundred_creates(seed: u64, verbose: bool) -> Outcome {
    let mut fixture = Fixture::of_story(&topology(3, 0), seed, verbose).await;
    let dice = Dice::new(seed, "story");
    for number in 0..200 {
        let vm = name(&format!("vm-{number}"));
        fixture.clients.send(Command::CreateVm { spec: spec(&vm), name: vm });
        if number % 10 == 0 {
            fixture.cluster.pass(dice.millis(0, 50)).await;
        }
        if number == 100
            && let Some((leader, _)) = fixture.cluster.leader()
        {
            fixture.cluster.kill(leader);
        }
    }
    let killed = Instant::now();
    let told = fixture.clients.ask(Command::CreateVm { spec: spec(&name("last")), name: name("last") }).await;
    if killed.elapsed() > WRITES_BACK_WITHIN || !matches!(told, CallState::Done { .. }) {
        fixture.violated(Invariant::Heals, format!("a write took {:?}: {told:?}", killed.elapsed()));
    }
    fixture.end().await
}

/// For each pair of hosts and each leader, all messages in one direction are lost. There is another path, so this must
/// not have any effect: no host loses its lease, no guest ends, and no BMC is contacted.
async fn one_way_cuts(seed: u64, verbose: bool) -> Outcome {
    let mut fixture = Fixture::of_story(
        &Topology { bmcs: true, fence_delay_seconds: Some(3), ..topology(3, 1) },
        seed,
        verbose,
    )
    .await;
    fixture.start_guests(4).await;
    fixture.heal().await;
    let before = fixture.cluster.guest_event_count();
    for leader in fixture.cluster.voters() {
        let places = fixture.cluster.places();
        let pairs = places.iter().flat_map(|from| places.iter().map(move |to| (*from, *to)));
        for (from, to) in pairs.filter(|(from, to)| from != to) {
            while fixture.is_content() && fixture.cluster.leader().is_none_or(|(place, _)| place != leader) {
                fixture.cluster.hand_over(Some(&[leader]));
                fixture.cluster.pass(Duration::from_secs(1)).await;
            }
            fixture.cluster.sim.net.cut(from, to);
            let what = format!("{leader} leads, and what {from} sends to {to} is lost");
            fixture.cluster.sim.trace.say(&what);
            for _ in 0..16 {
                fixture.cluster.pass(Duration::from_millis(500)).await;
                let leases = fixture.cluster.sim.leases.lock().clone();
                if let Some((place, lease)) = leases.iter().find(|(_, lease)| !lease.is_valid()) {
                    fixture.violated(
                        Invariant::NoFalseFence,
                        format!("{what}: {place} has no lease: {lease:?}"),
                    );
                }
            }
            let switched = fixture.cluster.sim.host_power.bmcs.orders();
            if fixture.cluster.guest_event_count() != before
                || switched.iter().any(|order| order.starts_with("off "))
            {
                fixture.violated(
                    Invariant::NoFalseFence,
                    format!("{what}: a guest has noticed; BMCs: {switched:?}"),
                );
            }
            if !fixture.is_content() {
                return fixture.end().await;
            }
            fixture.cluster.sim.net.heal();
            fixture.cluster.pass(Duration::from_secs(1)).await;
        }
    }
    fixture.end().await
}

/// All daemons are killed at once, twice. The guests continue to run, and the cluster finds them again.
async fn everybody_dies(seed: u64, verbose: bool) -> Outcome {
    let mut fixture = Fixture::of_story(&topology(3, 1), seed, verbose).await;
    fixture.start_guests(4).await;
    for pause in [Duration::from_secs(20), Duration::from_millis(300)] {
        fixture.heal().await;
        let before = fixture.cluster.guest_event_count();
        let places = fixture.cluster.places();
        places.iter().for_each(|place| fixture.cluster.kill(*place));
        undisturbed(&mut fixture, pause).await;
        places.iter().for_each(|place| fixture.cluster.boot(*place));
        fixture.heal().await;
        if fixture.cluster.guest_event_count() != before {
            fixture.violated(Invariant::ElectionsAreQuiet, "guests were not adopted as they were".to_owned());
        }
    }
    fixture.end().await
}

/// All daemons are restarted properly, one after the other, while users make changes. Nothing is refused for long, and
/// no guest is affected.
async fn rolling_restart(seed: u64, verbose: bool) -> Outcome {
    let mut fixture = Fixture::of_story(&topology(3, 1), seed, verbose).await;
    fixture.start_guests(3).await;
    fixture.heal().await;
    let before = fixture.cluster.guest_event_count();
    for place in fixture.cluster.places() {
        fixture.cluster.restart(place).await;
        for _ in 0..5 {
            let number = fixture.clients.next();
            fixture.clients.send(workload::edit(&fixture.cluster.world(), name("a"), number));
            fixture.cluster.pass(Duration::from_secs(1)).await;
        }
        fixture.heal().await;
    }
    if fixture.cluster.guest_event_count() != before {
        fixture.violated(Invariant::ElectionsAreQuiet, "a guest began or ended".to_owned());
    }
    let refused = |told: &CallState| !matches!(told, CallState::Done { .. });
    if let Some(deed) = fixture.clients.deeds().iter().find(|deed| refused(&deed.told)) {
        fixture.violated(Invariant::Heals, format!("an edit was not done: {deed:?}"));
    }
    fixture.end().await
}

/// Three voters become five. Then two of them die and are removed while users work.
async fn voters_come_and_go(seed: u64, verbose: bool) -> Outcome {
    let dice = Dice::new(seed, "story");
    let mut fixture = Fixture::of_story(&Topology { spares: 2, ..topology(3, 0) }, seed, verbose).await;
    fixture.start_guests(2).await;
    for place in [Place(4), Place(5)] {
        fixture.cluster.call_to_vote(place).await;
        fixture.work(&dice, 8).await;
    }
    for place in [Place(1), Place(3)] {
        fixture.cluster.kill(place);
        fixture.work(&dice, 8).await;
        fixture.cluster.dismiss(place).await;
        fixture.work(&dice, 8).await;
    }
    fixture.end().await
}

/// A coordinator loses its disk and restarts. It must not vote again, and the others continue without it until it is
/// added as a new member.
async fn a_wiped_disk(seed: u64, verbose: bool) -> Outcome {
    let dice = Dice::new(seed, "story");
    let mut fixture = Fixture::of_story(&topology(3, 0), seed, verbose).await;
    fixture.start_guests(2).await;
    fixture.cluster.kill(Place(2));
    fixture.cluster.disk(Place(2)).wipe();
    fixture.cluster.boot(Place(2));
    fixture.work(&dice, 8).await;
    // Without one more coordinator there is no quorum, because the one with the lost disk does not count.
    fixture.cluster.kill(Place(3));
    fixture.cluster.pass(Duration::from_secs(5)).await;
    let command = Command::CreateVm { spec: spec(&name("e")), name: name("e") };
    let told = fixture.clients.ask(command).await;
    if matches!(told, CallState::Done { .. }) {
        fixture.violated(Invariant::NothingLost, "a wiped disk has voted".to_owned());
    }
    fixture.cluster.boot(Place(3));
    fixture.cluster.pass(Duration::from_secs(10)).await;
    fixture.cluster.dismiss(Place(2)).await;
    fixture.end().await
}

/// The leader and one other host are disconnected for a minute. They start and end no guests, the others continue, and
/// afterwards all work together again.
async fn a_long_partition(seed: u64, verbose: bool) -> Outcome {
    let dice = Dice::new(seed, "story");
    let mut fixture = Fixture::of_story(&topology(3, 2), seed, verbose).await;
    fixture.start_guests(4).await;
    fixture.heal().await;
    let Some((leader, _)) = fixture.cluster.leader() else { return fixture.end().await };
    let everybody: Vec<Place> = std::iter::once(Place::PEOPLE).chain(fixture.cluster.places()).collect();
    fixture.cluster.sim.net.part(&[leader, Place(5)], &everybody);
    undisturbed(&mut fixture, Duration::from_secs(10)).await;
    fixture.work(&dice, 40).await;
    fixture.end().await
}

/// The target of a migration by shutdown dies long before the guest is off. It has no BMC, so a VM that is placed there stays down.
async fn a_dead_target(seed: u64, verbose: bool) -> Outcome {
    const GRACE_SECONDS: u32 = 25;
    let source = Place(2).node();
    let target = Place(3);
    let mut fixture = Fixture::of_story(&topology(1, 2), seed, verbose).await;
    fixture
        .start_guests_of(1, |vm| VmSpec {
            home: Some(source.clone()),
            shutdown_grace_seconds: GRACE_SECONDS,
            ..spec(vm)
        })
        .await;
    fixture.heal().await;
    fixture.cluster.sim.guests.faults(&source, |faults| faults.deaf_guests = true);
    let before = fixture.cluster.guest_event_count();
    let method = Some(MigrationMethod::Shutdown);
    fixture.clients.ask(Command::MigrateVm { name: name("a"), node: Some(target.node()), method }).await;
    fixture.cluster.die(target);
    fixture.cluster.pass(Duration::from_secs(u64::from(GRACE_SECONDS) + 15)).await;
    let hosts = fixture.cluster.sim.guests.writers(fixture.cluster.world().vms[&name("a")].uid());
    let has_restarted = fixture.cluster.guest_event_count() > before;
    if fixture.is_content() && (!has_restarted || hosts != [source]) {
        let detail = format!("vm/a has not started again at its source, and runs on {hosts:?}");
        fixture.violated(Invariant::OutlivesAHost, detail);
    }
    fixture.end().await
}

/// Messages are lost and delayed for eight minutes. No node is declared unreachable, no guest is affected, and the
/// leader stays the same.
async fn bad_weather(seed: u64, verbose: bool) -> Outcome {
    let mut fixture = Fixture::of_story(&topology(3, 2), seed, verbose).await;
    fixture.start_guests(3).await;
    fixture.heal().await;
    let before = fixture.cluster.world();
    let weather = Weather { lost_per_mille: 10, slow_per_mille: 50, slow_max_ms: 300 };
    fixture.cluster.sim.net.set_weather(weather);
    undisturbed(&mut fixture, Duration::from_secs(480)).await;
    let now = fixture.cluster.world();
    for (name, node) in &now.nodes {
        let since = before.nodes.get(name).map(|before| before.status.since);
        if node.status.reachability != Reachability::Reachable || Some(node.status.since) != since {
            fixture
                .violated(Invariant::GraceOutlastsLease, format!("{name} was given up: {:?}", node.status));
        }
    }
    fixture.end().await
}

/// Like the normal test with faults, but longer.
async fn a_long_storm(seed: u64, verbose: bool) -> Outcome {
    let dice = Dice::new(seed, "story");
    let mut fixture = Fixture::of_story(&topology(3, 2), seed, verbose).await;
    fixture.start_guests(4).await;
    fixture.storm(&dice, 300).await;
    fixture.end().await
}

/// In a long storm, most commands are refused. Here tasks on disks begin on a healthy cluster, and then meet faults and each other.
async fn disks_in_short_storms(seed: u64, verbose: bool) -> Outcome {
    let dice = Dice::new(seed, "story");
    let mut fixture = crossings::fixture(&dice, seed, verbose).await;
    for _ in 0..12 {
        crossings::slow_pools_down(&fixture, &dice);
        for _ in 0..8 {
            let vm = crossings::any_vm(&fixture, &dice);
            crossings::request(&mut fixture, &dice, &vm);
            fixture.storm(&dice, 1).await;
        }
        fixture.nemesis.heal(&mut fixture.cluster);
        fixture.heal().await;
    }
    fixture.end().await
}
