//! Raises faults for the problems that nodes report about their storage: `pool.hv2` when a node can't use a
//! pool, and `vm-stalled.web1` when a guest waits for its disks, hangs or is paused. The last report of a silent
//! node stays valid.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use async_trait::async_trait;
use pvc_model::change::Collection;
use pvc_model::hang::{self, NoRemedy, Remedy};
use pvc_model::storage::{FILLING_PERCENT, POOL_FAULT as POOL, Pools, UNMARKED};
use pvc_model::written::{listed, show_seconds};
use pvc_model::{Command, Name, Vm, World};
use tokio::time::Instant;

use super::super::coordinator::Coordinator;
use super::{ACTOR, Controller, Finding, Outcome, fault_commands, fault_name, outcome_of};

const FILLING: &str = "pool-filling";
const LOCKS: &str = "pool-locks";
const RAID: &str = "raid-degraded";
const VM: &str = "vm-stalled";

/// A node that does not see a pool's marker may only be late, because an NFS client caches for a minute that
/// a file was missing.
const MARKER_PATIENCE: Duration = Duration::from_secs(120);

pub(super) struct StorageFaults {
    coordinator: Coordinator,
    /// Nodes that don't see a marker which other nodes see, and since when. By node and pool.
    unmarked: BTreeMap<(Name, Name), Instant>,
}

impl StorageFaults {
    pub fn new(coordinator: Coordinator) -> Self {
        StorageFaults { coordinator, unmarked: BTreeMap::new() }
    }

    /// Nodes that have not seen a pool's marker for too long.
    fn look_for_markers(&mut self, world: &World) -> BTreeSet<(Name, Name)> {
        let now = Instant::now();
        let mut unmarked = BTreeMap::new();
        for pair in lacking_markers(world) {
            let since = self.unmarked.get(&pair).copied().unwrap_or(now);
            unmarked.insert(pair, since);
        }
        self.unmarked = unmarked;
        let late = self.unmarked.iter().filter(|(_, since)| now.duration_since(**since) >= MARKER_PATIENCE);
        late.map(|(pair, _)| pair.clone()).collect()
    }
}

/// Nodes and pools where the node does not see the marker but other nodes do.
fn lacking_markers(world: &World) -> Vec<(Name, Name)> {
    let pools = Pools::of(world);
    let mut lacking = Vec::new();
    // The last report of a host that is off may be from before the marker.
    for (name, node) in world.nodes.iter().filter(|(_, node)| node.is_reachable()) {
        for pool in node.status.facts.storage.pools.keys() {
            if pools.misses_marker(node, pool) {
                lacking.push((name.clone(), pool.clone()));
            }
        }
    }
    lacking
}

/// All current problems. `unmarked`: nodes that have certainly not mounted a pool.
fn troubles(world: &World, unmarked: &BTreeSet<(Name, Name)>) -> Vec<Finding> {
    let pools = Pools::of(world);
    let existing = world.pool_names();
    let mut found = Vec::new();
    for (name, node) in &world.nodes {
        let health = &node.status.facts.storage;
        let lack = |pool: &Name| {
            let unmarked = unmarked.contains(&(name.clone(), pool.clone()));
            let must_write = health.read_only.contains(pool) && is_written(world, pool);
            let why = if must_write { pools.lack_for_writing(node, pool) } else { pools.lack(node, pool) };
            let why = why.or_else(|| unmarked.then(|| UNMARKED.to_owned()))?;
            Some((format!("pool/{pool}"), format!("storage pool {pool} can't be used: {why}")))
        };
        // A report may be from before the removal of a pool.
        let reported = health.pools.keys().filter(|pool| existing.contains(pool));
        let (lacking, reasons): (Vec<String>, Vec<String>) = reported.filter_map(lack).unzip();
        if !lacking.is_empty() {
            let help = format!(
                "check its mount and the storage network on {name}, and `pvc storage status`; VMs that need it go to other nodes, or start when it is back"
            );
            found.push(Finding::of_node(POOL, name, reasons.join("; "), help).affecting(lacking));
        }
        if !health.degraded_arrays.is_empty() {
            let message =
                format!("a disk is missing from the software RAID {}", listed(&health.degraded_arrays));
            let help = format!("see `cat /proc/mdstat` on {name}, and replace the disk");
            found.push(Finding::of_node(RAID, name, message, help).affecting(&health.degraded_arrays));
        }
        for (uid, why) in &health.stalled {
            // Reports from a VM's earlier node are outdated.
            let Some(vm) = world.vm_by_uid(*uid).filter(|vm| vm.placed_on(name) && vm.should_run()) else {
                continue;
            };
            let help = format!(
                "a VM that waits continues automatically when the cause is gone; see `pvc why vm {}`",
                vm.meta.name
            );
            found.push(Finding::new(
                fault_name(VM, &vm.meta.name),
                vm.subject(),
                why.clone(),
                with_way_out(help, vm),
            ));
        }
        found.extend(
            hang::remedies(world, node)
                .into_iter()
                .filter_map(|(vm, remedy)| blocked(world, name, vm, remedy)),
        );
    }
    found.extend(filling(world));
    found.extend(lasting_locks(world));
    found
}

/// A pool with CDs alone may be read-only.
fn is_written(world: &World, pool: &Name) -> bool {
    let mut disks = world.vms.values().flat_map(|vm| &vm.spec.disks);
    disks.any(|disk| disk.is_written() && world.pool_of(disk) == *pool)
}

fn lasting_locks(world: &World) -> Vec<Finding> {
    let mut pools: BTreeMap<&Name, Vec<String>> = BTreeMap::new();
    for (name, node) in world.nodes.iter().filter(|_| world.nodes.len() > 1) {
        for pool in &node.status.facts.storage.lasting_locks {
            pools.entry(pool).or_default().push(name.to_string());
        }
    }
    let finding = |(pool, nodes): (&Name, Vec<String>)| {
        let message = format!(
            "storage pool {pool} is mounted with NFS 3 on {}. The server keeps the locks of a dead host, so its VMs \
             would not start elsewhere",
            listed(&nodes)
        );
        let help = "flush each node, and mount the pool there with vers=4.2, or with nolock";
        Finding::new(fault_name(LOCKS, pool), format!("pool/{pool}"), message, help).affecting(nodes)
    };
    pools.into_iter().map(finding).collect()
}

fn blocked(world: &World, node: &Name, vm: &Vm, remedy: Result<Remedy, NoRemedy>) -> Option<Finding> {
    let message = format!("{} is blocked on {node}: {}", vm.subject(), world.hang_of(vm)?);
    let timeout = show_seconds(world.hang_timeout().unwrap_or_default().as_secs());
    let outlook = if remedy.is_ok() { "it will be recovered" } else { "it will not be recovered" };
    let help = match remedy {
        Ok(Remedy::Restart) => format!("after {timeout}, the VM is restarted where it can run"),
        Ok(Remedy::Fence) => format!(
            "after {timeout}, the other VMs leave {node}, it is fenced, and the VM restarts elsewhere{}",
            if_unfit(world, node)
        ),
        Err(why) => {
            format!("the VM waits until the cause is gone, because {why}; see `pvc why vm {}`", vm.meta.name)
        }
    };
    Some(
        Finding::new(fault_name(VM, &vm.meta.name), vm.subject(), message, with_way_out(help, vm))
            .affecting([outlook]),
    )
}

/// A hung libvirtd migrates no VM, and healthy ones are not given up without a person.
fn if_unfit(world: &World, node: &Name) -> String {
    if world.nodes.get(node).is_none_or(|node| node.status.facts.problem.is_empty()) {
        return String::new();
    }
    format!(
        ". But {node} is unfit, so they may never leave; `pvc node fence {node} --force` restarts them too"
    )
}

fn with_way_out(help: String, vm: &Vm) -> String {
    if vm.migration.is_none() {
        return help;
    }
    format!("{help}. If its migration hangs, `pvc vm stop {}` ends that, and powers the VM off", vm.meta.name)
}

/// One fault for each pool that is nearly full. What a silent node has reported of a shared pool is out of date.
fn filling(world: &World) -> impl Iterator<Item = Finding> {
    let mut nodes: BTreeMap<&Name, Vec<String>> = BTreeMap::new();
    for (name, node) in &world.nodes {
        let pools = node.status.facts.storage.filling.iter();
        for pool in pools.filter(|pool| node.is_reachable() || world.is_local_pool(pool)) {
            nodes.entry(pool).or_default().push(name.to_string());
        }
    }
    nodes.into_iter().map(|(pool, mut nodes)| {
        nodes.retain(|_| world.is_local_pool(pool));
        let place = if nodes.is_empty() { String::new() } else { format!(" on {}", listed(&nodes)) };
        let message = format!(
            "storage pool {pool} is more than {FILLING_PERCENT} % full{place}. VMs pause when it is full"
        );
        let help =
            "delete or move volumes, or enlarge it; an LVM thin pool needs free space for its metadata too";
        Finding::new(fault_name(FILLING, pool), format!("pool/{pool}"), message, help).affecting(nodes)
    })
}

/// The faults to raise and to clear now.
fn commands(world: &World, unmarked: &BTreeSet<(Name, Name)>) -> Vec<Command> {
    fault_commands(world, &[POOL, FILLING, LOCKS, RAID, VM], troubles(world, unmarked))
}

#[async_trait]
impl Controller for StorageFaults {
    const NAME: &'static str = "storage-faults";
    const READS: &'static [Collection] =
        &[Collection::Vms, Collection::Nodes, Collection::Pools, Collection::Cluster, Collection::Faults];
    const COOLDOWN: Duration = Duration::from_millis(250);

    async fn reconcile(&mut self) -> Outcome {
        let world = self.coordinator.world();
        let unmarked = self.look_for_markers(&world);
        let commands = commands(&world, &unmarked);
        let submits = commands.into_iter().map(|command| self.coordinator.submit(command, ACTOR, None));
        outcome_of(futures::future::join_all(submits).await)
    }

    /// Wakes the controller when a missing marker becomes a fault. The nodes' reports need no timer, because
    /// changes of the world wake the controller.
    fn timer(&self) -> Option<Duration> {
        let now = Instant::now();
        let left =
            self.unmarked.values().map(|since| (*since + MARKER_PATIENCE).saturating_duration_since(now));
        left.filter(|left| !left.is_zero()).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pvc_model::node::NodeFacts;
    use pvc_model::storage::{PoolState, StorageHealth};
    use pvc_model::vm::VmSpec;
    use pvc_model::{Context, Timestamp, decide};

    fn run(world: &mut World, command: &Command) {
        let mut context = Context::new(Timestamp(1_000_000), ACTOR, [world.revision, 7]);
        let changes = decide(world, command, &mut context).expect("it is decided");
        let revision = world.revision + 1;
        world.apply(&changes, revision);
    }

    fn say(world: &mut World, storage: StorageHealth) {
        let pool_directories = [("shared".parse().expect("a name"), "/srv/shared".to_owned())].into();
        let facts =
            Some(NodeFacts { cpus: 4, memory_mib: 4096, storage, pool_directories, ..NodeFacts::default() });
        let node = "hv1".parse().expect("a name");
        run(world, &Command::Report { node, session: 1, vms: vec![], volumes: vec![], facts });
    }

    #[test]
    fn a_removed_pool_is_no_fault() {
        let mut world = World::default();
        let name = |text: &str| text.parse::<Name>().expect("a name");
        let address = "192.0.2.1:7741".to_owned();
        run(&mut world, &Command::FoundNode { name: name("hv1"), address, member_id: 1 });
        let state = PoolState { identity: String::new(), problem: "it is not mounted".to_owned() };
        say(&mut world, StorageHealth { pools: [(name("removed"), state)].into(), ..Default::default() });
        assert!(world.nodes[&name("hv1")].status.facts.storage.pools.contains_key(&name("removed")));
        assert!(commands(&world, &BTreeSet::new()).is_empty());
    }

    #[test]
    fn a_pool_that_is_away_and_a_guest_that_waits_are_faults_until_they_are_not() {
        let mut world = World::default();
        let name = |text: &str| text.parse::<Name>().expect("a name");
        let address = "192.0.2.1:7741".to_owned();
        run(&mut world, &Command::FoundNode { name: name("hv1"), address, member_id: 1 });
        let reachability = pvc_model::node::Reachability::Reachable;
        run(&mut world, &Command::SetReachability { node: name("hv1"), reachability });
        say(&mut world, StorageHealth::default());
        run(&mut world, &Command::CreateVm { name: name("a"), spec: VmSpec::new(1, 128) });
        run(&mut world, &Command::StartVm { name: name("a"), node: None });
        let uid = world.vms[&name("a")].uid();
        let state = PoolState { identity: String::new(), problem: "it is not mounted".to_owned() };
        let stalled = [(uid, "volume root is not there".to_owned())].into();
        say(
            &mut world,
            StorageHealth {
                pools: [(name("shared"), state)].into(),
                stalled,
                blocked: [].into(),
                harmless_errors: [].into(),
                filling: [name("fast")].into(),
                degraded_arrays: ["md127".to_owned()].into(),
                lasting_locks: [name("shared")].into(),
                read_only: [name("cds")].into(),
            },
        );
        let raised = commands(&world, &BTreeSet::new());
        let told: Vec<_> = raised
            .iter()
            .map(|command| match command {
                Command::RaiseFault { name, message, .. } => (name.as_str(), message.as_str()),
                other => panic!("{other:?}"),
            })
            .collect();
        assert_eq!(
            told,
            [
                ("pool-filling.fast", "storage pool fast is more than 75 % full. VMs pause when it is full"),
                ("pool.hv1", "storage pool shared can't be used: it is not mounted"),
                ("raid-degraded.hv1", "a disk is missing from the software RAID md127"),
                ("vm-stalled.a", "volume root is not there"),
            ]
        );
        let mut two = world.clone();
        let mut second = pvc_model::Node::clone(&world.nodes[&name("hv1")]);
        second.meta.name = name("hv2");
        second.status.facts = NodeFacts::default();
        two.put(pvc_model::Object::Node(second));
        let locks = commands(&two, &BTreeSet::new()).into_iter().find_map(|command| match command {
            Command::RaiseFault { name, message, .. } if name.as_str() == "pool-locks.shared" => {
                Some(message)
            }
            _ => None,
        });
        assert!(locks.expect("hv2 could take the VMs").contains("NFS 3 on hv1."));

        raised.iter().for_each(|command| run(&mut world, command));
        assert!(commands(&world, &BTreeSet::new()).is_empty(), "it is said once");
        say(&mut world, StorageHealth::default());
        let cleared = commands(&world, &BTreeSet::new());
        assert!(cleared.iter().all(|c| matches!(c, Command::ClearFault { .. })) && cleared.len() == 4);
    }
}
