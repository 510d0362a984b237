//! The state of storage as nodes report it: which pools each node can use, and which of its guests are paused
//! because of storage.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::hang::Hang;
use crate::name::{Name, Uid};
use crate::node::Node;
use crate::rejection::Rejection;
use crate::vm::{Firmware, TpmPlace, Vm};
use crate::world::World;

/// A pool or an OSD that is fuller than this is a fault. Ceph itself warns at 85 %, and stops all writes at 95 %.
pub const FILLING_PERCENT: u64 = 75;

/// A node's report about its storage.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StorageHealth {
    /// The pools that the node is configured for. Empty: the node has reported none. It is then not excluded
    /// from any pool.
    pub pools: BTreeMap<Name, PoolState>,
    /// Guests that have been unable to start, or paused, for a while: the reason, by the VM's uid.
    pub stalled: BTreeMap<Uid, String>,
    /// Guests that are on, but hang.
    pub blocked: BTreeMap<Uid, Hang>,
    /// How many failed requests of a guest have only paused it. QEMU counts them with the others, so a new daemon needs the number.
    pub harmless_errors: BTreeMap<Uid, u64>,
    /// Pools outside Ceph that are fuller than [`FILLING_PERCENT`].
    pub filling: BTreeSet<Name>,
    /// The host's software RAID arrays that lack a disk, such as "md127".
    pub degraded_arrays: BTreeSet<String>,
    /// Pools whose server would keep this host's locks after its death, as with NFS 3.
    pub lasting_locks: BTreeSet<Name>,
    /// Pools that this host can read, but not write. They still serve CDs and backups.
    pub read_only: BTreeSet<Name>,
}

pub const READ_ONLY: &str = "its file system is read-only";
pub const UNMARKED: &str = "it is not mounted there: its marker file is missing, and other nodes see it";
/// The kind of fault that lists the pools which a node can't use.
pub const POOL_FAULT: &str = "pool";

/// The state of a pool on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PoolState {
    /// The identity in the pool's marker file. It is the same on all nodes that use the same directory.
    /// Empty: there is no marker file.
    pub identity: String,
    /// Why this node can't use the pool now. Empty: it can.
    pub problem: String,
}

/// The pools of the whole cluster. Collected in one pass over the nodes.
#[derive(Debug)]
pub(crate) struct PoolSummary {
    /// The identity that most nodes report for each pool. A node that reports another one uses another
    /// directory.
    identities: BTreeMap<Name, String>,
    /// Nodes that lack a pool which another node has, or its marker.
    incomplete: BTreeSet<Name>,
}

impl PoolSummary {
    fn of(world: &World) -> Self {
        let mut seen: BTreeMap<&Name, BTreeMap<&str, usize>> = BTreeMap::new();
        for (pool, state) in world.nodes.values().flat_map(|node| &node.status.facts.storage.pools) {
            let counts = seen.entry(pool).or_default();
            // Each node has its own directory of a local pool.
            if !state.identity.is_empty() && !world.is_local_pool(pool) {
                *counts.entry(&state.identity).or_default() += 1;
            }
        }
        let most = |counts: &BTreeMap<&str, usize>| {
            // If two identities are equally frequent, always choose the same one.
            let most = counts.iter().max_by_key(|(identity, count)| (**count, Reverse(**identity)));
            most.map(|(identity, _)| (*identity).to_owned())
        };
        let identities: BTreeMap<_, _> =
            seen.iter().filter_map(|(pool, counts)| Some((Name::clone(pool), most(counts)?))).collect();
        let has_all = |node: &Node| {
            let reported = &node.status.facts.storage.pools;
            let usable = reported.iter().filter(|(pool, state)| {
                fault(identities.get(*pool), state).is_none() && !lacks_marker(identities.get(*pool), state)
            });
            (reported.is_empty() || usable.count() == seen.len())
                && node.status.facts.storage.read_only.is_empty()
                && world.pools.values().all(|pool| pool.spec.is_on(&node.meta.name))
        };
        let incomplete = world.nodes.values().filter(|node| !has_all(node));
        PoolSummary { incomplete: incomplete.map(|node| node.meta.name.clone()).collect(), identities }
    }
}

/// Which nodes can use which pools.
#[derive(Clone)]
pub struct Pools<'w> {
    world: &'w World,
    summary: &'w PoolSummary,
}

impl<'w> Pools<'w> {
    pub fn of(world: &'w World) -> Self {
        Pools { world, summary: world.common.pools.get_or_init(|| PoolSummary::of(world)) }
    }

    /// Whether the node has every pool that any node has.
    pub fn has_all(&self, node: &Name) -> bool {
        !self.summary.incomplete.contains(node)
    }

    /// Whether any node lacks a pool that another node has.
    pub fn is_uneven(&self) -> bool {
        !self.summary.incomplete.is_empty()
    }

    /// Whether any node has reported a marker file in the pool.
    pub fn is_marked(&self, pool: &Name) -> bool {
        self.summary.identities.contains_key(pool)
    }

    /// Why a node can't use a pool. None: it can, or it has reported nothing.
    pub fn lack(&self, node: &Node, pool: &Name) -> Option<String> {
        if self.world.pools.get(pool).is_some_and(|pool| !pool.spec.is_on(&node.meta.name)) {
            return Some("it is not one of the pool's nodes".to_owned());
        }
        let told = &node.status.facts.storage.pools;
        match told.get(pool) {
            None if told.is_empty() => None,
            None => Some("it is not configured there".to_owned()),
            Some(state) => fault(self.summary.identities.get(pool), state).or_else(|| {
                let fault = self.world.faults.get(&crate::fault::named(POOL_FAULT, &node.meta.name))?;
                let is_proven =
                    self.misses_marker(node, pool) && fault.affected.contains_key(&format!("pool/{pool}"));
                is_proven.then(|| UNMARKED.to_owned())
            }),
        }
    }

    /// Whether other nodes see the pool's marker, and this one does not. It may only be late, so that is a lack only with its fault.
    pub fn misses_marker(&self, node: &Node, pool: &Name) -> bool {
        let state = node.status.facts.storage.pools.get(pool);
        state.is_some_and(|state| lacks_marker(self.summary.identities.get(pool), state))
    }

    /// Like [`Pools::lack`], for work that writes to the pool.
    pub fn lack_for_writing(&self, node: &Node, pool: &Name) -> Option<String> {
        let is_read_only = node.status.facts.storage.read_only.contains(pool);
        self.lack(node, pool).or_else(|| is_read_only.then(|| READ_ONLY.to_owned()))
    }

    /// The first pool of the VM's volumes that a node can't use, with the reason.
    pub fn lack_of(&self, vm: &Vm, node: &Name) -> Option<(Name, String)> {
        if !self.is_uneven() {
            return None;
        }
        let node = self.world.nodes.get(node)?;
        vm.spec.disks.iter().find_map(|disk| {
            let pool = self.world.pool_of(disk);
            let lack =
                if disk.is_written() { self.lack_for_writing(node, &pool) } else { self.lack(node, &pool) }?;
            Some((pool, lack))
        })
    }

    /// Whether the VM has run on this node, and its local volumes let it start nowhere else.
    pub fn ties(&self, vm: &Vm, node: &Name) -> bool {
        vm.placed_on(node) && self.world.local_volumes(vm).next().is_some()
    }

    /// Why the VM's local volumes can't come to a node.
    pub fn hold_back(&self, vm: &Vm, node: &Name) -> Option<crate::pool::HoldBack> {
        crate::pool::holds_back(self.world, vm, node)
    }

    /// If all nodes have reported their pools and none has this one: the pools that exist.
    pub fn instead_of(&self, pool: &Name) -> Option<Vec<&'w Name>> {
        let mut known: Vec<&Name> = Vec::new();
        for node in self.world.nodes.values() {
            let pools = &node.status.facts.storage.pools;
            if pools.is_empty() || pools.contains_key(pool) {
                return None;
            }
            known.extend(pools.keys());
        }
        known.sort_unstable();
        known.dedup();
        (!known.is_empty()).then_some(known)
    }
}

fn lacks_marker(identity: Option<&String>, state: &PoolState) -> bool {
    identity.is_some() && state.identity.is_empty() && state.problem.is_empty()
}

fn fault(identity: Option<&String>, state: &PoolState) -> Option<String> {
    if !state.problem.is_empty() {
        return Some(state.problem.clone());
    }
    let other = identity.is_some_and(|identity| !state.identity.is_empty() && *identity != state.identity);
    other.then(|| "another directory is configured there than on most nodes".to_owned())
}

/// Whether the VM's firmware may have stored state on a host or in a pool: UEFI variables, or the state of a
/// TPM. This is also possible for a VM that was never started, if it was defined again with its old UUID.
pub fn remembers(vm: &Vm) -> bool {
    if vm.spec.raw_xml.is_empty() {
        return vm.spec.firmware != Firmware::Bios || vm.spec.tpm;
    }
    let names = |word: &&str| vm.spec.raw_xml.contains(*word);
    ["efi", "pflash", "<nvram", "<tpm"].iter().any(names)
}

pub fn has_tpm(vm: &Vm) -> bool {
    vm.spec.tpm || vm.spec.raw_xml.contains("<tpm")
}

/// A snapshot, an export or a backup without the TPM's state would bring the VM back with an empty TPM.
pub(crate) fn require_tpm_in_reach(world: &World, vm: &Vm) -> Result<(), Rejection> {
    let Some(first) = vm.spec.firmware_disk().and_then(|disk| world.volumes.get(&disk.volume)) else {
        return Ok(());
    };
    let sees = |node: &Name, place: &TpmPlace| {
        let state = world.nodes[node].status.facts.storage.pools.get(&place.pool);
        place.is_on(node) && state.is_some_and(|state| !state.identity.is_empty())
    };
    for place in vm.former_tpm_places.iter().filter(|_| has_tpm(vm)) {
        if let Some(node) = world.readers_of(first).find(|node| !sees(node, place)) {
            let detail = format!("its TPM state is still in {place}, which {node} can't read");
            return Err(Rejection::precondition("tpm-state-in-reach", vm.subject(), detail)
                .help("mount that pool, or start the VM once on a node that has it"));
        }
    }
    Ok(())
}

/// The node that deletes the stored state of the firmware of a VM that is off. In order of preference: the node of its first
/// disk in a local pool, its own node, any node that has its pools. None: no node can do it now.
pub fn forgetter<'w>(world: &'w World, vm: &Vm) -> Option<&'w Name> {
    let pools = Pools::of(world);
    let able = |node: &&Node| node.is_reachable() && node.status.leaving.is_none();
    let nodes = || world.nodes.values().map(|node| &**node).filter(able).map(|node| &node.meta.name);
    let own = nodes().find(|node| vm.placed_on(node));
    let has_pools = |node: &&Name| pools.lack_of(vm, node).is_none();
    let first_disk = vm.spec.firmware_disk().and_then(|disk| world.volumes.get(&disk.volume));
    let of_disk = nodes().find(|node| first_disk.is_some_and(|disk| disk.spec.node.as_ref() == Some(*node)));
    let chosen = of_disk.or(own.filter(has_pools)).or_else(|| nodes().find(has_pools)).or(own);
    chosen.filter(|_| world.is_confirmed(vm))
}

/// Why the VM's guest is paused because of storage. A start command lets it continue.
pub fn stall<'w>(world: &'w World, vm: &Vm) -> Option<&'w str> {
    let node = world.nodes.get(&vm.placement.as_ref()?.node)?;
    node.status.facts.storage.stalled.get(&vm.uid()).map(String::as_str)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, name};

    fn told(c: &mut Cluster, node: &str, pools: &[(&str, &str, &str)]) {
        let mut facts = c.world.nodes[&name(node)].status.facts.clone();
        let state = |identity: &str, problem: &str| PoolState {
            identity: identity.to_owned(),
            problem: problem.to_owned(),
        };
        facts.storage.pools =
            pools.iter().map(|(pool, identity, problem)| (name(pool), state(identity, problem))).collect();
        c.tells_facts(node, facts);
    }

    #[test]
    fn a_missing_marker_is_a_lack_while_its_fault_stands() {
        let mut c = Cluster::of(&["hv1", "hv2"]);
        let lack = |c: &Cluster| Pools::of(&c.world).lack(&c.world.nodes[&name("hv2")], &name("shared"));
        told(&mut c, "hv1", &[("shared", "a", "")]);
        told(&mut c, "hv2", &[("shared", "", "")]);
        assert_eq!(lack(&c), None);
        c.ok(crate::Command::RaiseFault {
            name: name("pool.hv2"),
            subject: "node/hv2".into(),
            message: UNMARKED.into(),
            help: "mount it".into(),
            affected: ["pool/shared".to_owned()].into(),
        });
        assert_eq!(lack(&c).as_deref(), Some(UNMARKED));
        assert!(Pools::of(&c.world).is_uneven());
        told(&mut c, "hv2", &[("shared", "a", "")]);
        assert_eq!(lack(&c), None);
    }

    #[test]
    fn a_node_lacks_what_it_says_it_lacks_and_what_others_see_otherwise() {
        let mut c = Cluster::of(&["hv1", "hv2", "hv3", "hv4"]);
        let lack = |c: &Cluster, node: &str| {
            let pools = Pools::of(&c.world);
            pools.lack(&c.world.nodes[&name(node)], &name("shared"))
        };
        assert_eq!(lack(&c, "hv1"), None, "nobody has told anything");
        told(&mut c, "hv1", &[("shared", "b", "")]);
        told(&mut c, "hv2", &[("shared", "a", "")]);
        told(&mut c, "hv3", &[("shared", "b", "")]);
        assert_eq!((lack(&c, "hv1"), lack(&c, "hv4")), (None, None));
        assert_eq!(
            lack(&c, "hv2").as_deref(),
            Some("another directory is configured there than on most nodes")
        );
        told(&mut c, "hv2", &[("shared", "", "it is not mounted")]);
        assert_eq!(lack(&c, "hv2").as_deref(), Some("it is not mounted"));
        told(&mut c, "hv2", &[("fast", "c", "")]);
        assert_eq!(lack(&c, "hv2").as_deref(), Some("it is not configured there"));
        assert_eq!(Pools::of(&c.world).instead_of(&name("slow")), None, "hv4 has told nothing");
        told(&mut c, "hv4", &[("fast", "c", "")]);
        assert_eq!(Pools::of(&c.world).instead_of(&name("slow")), Some(vec![&name("fast"), &name("shared")]));
    }
}
