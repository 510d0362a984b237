//! What the leader sends to one node: first everything that concerns it, then only changes. The stream is
//! level-triggered: a slow node gets the sum of the changes that it missed, not each one of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use imbl::ordmap::DiffItem;
use pvc_model::ceph::Ceph;
use pvc_model::node::NodeRole;
use pvc_model::primary::{Floating, Primary};
use pvc_model::{Name, Node, Pool, Uid, Vm, Volume, World};
use tokio::time::Instant;

use super::error::WatchStop;
use super::network_delta::{NetworkDelta, SentNetworks};
use super::watch::ObjectWatch;

/// When only objects of other nodes change, the node gets the new revision after this delay.
const BOOKMARK_DELAY: Duration = Duration::from_millis(500);

/// The primary's role, as it is sent to nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PrimaryRole {
    pub primary: Option<Primary>,
    pub floating: Option<Floating>,
}

/// The cluster's Ceph, as it is sent to nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CephRole {
    pub ceph: Option<Ceph>,
    pub monitors: Vec<String>,
}

/// Everything that concerns a node, or the changes since the last message.
#[derive(Clone, Debug)]
pub struct Assignments {
    pub revision: u64,
    /// The message is complete: an object that is not in it no longer concerns the node.
    pub full: bool,
    /// VMs that are placed on this node, migrate to or from it, or were observed on it; and VMs that the node
    /// has reported as running on it.
    pub vms: Vec<Arc<Vm>>,
    pub vms_gone: Vec<Uid>,
    /// Volumes of those VMs, volumes that the node works on, and the sources that it copies from.
    pub volumes: Vec<Arc<Volume>>,
    /// By uid, because another volume may have the same name by now.
    pub volumes_gone: Vec<Uid>,
    /// The node's own object. Set if it has changed.
    pub node: Option<Arc<Node>>,
    /// All coordinators with their addresses. Set if they have changed.
    pub coordinators: Option<Vec<(Name, String)>>,
    /// All hypervisors with their addresses. Set if they have changed, and sent only to coordinators.
    pub hypervisors: Option<Vec<(Name, String)>>,
    /// The cluster's incarnation at this revision.
    pub incarnation: u64,
    /// The node must count its guests. Sent with each message.
    pub count_guests: bool,
    /// The world that this message was made from.
    pub world: World,
    /// The primary and its floating address. Set if they have changed.
    pub primary: Option<PrimaryRole>,
    /// Ceph, or that there is none. Set if it has changed.
    pub ceph: Option<CephRole>,
    /// The node's added pools outside Ceph. Set if they have changed.
    pub pools: Option<Vec<Pool>>,
    /// Client networks. A full message contains the whole fabric.
    pub network: NetworkDelta,
    /// Whether `count_guests` has changed.
    news: bool,
}

impl Assignments {
    pub fn is_empty(&self) -> bool {
        !self.full
            && self.vms.is_empty()
            && self.vms_gone.is_empty()
            && self.volumes.is_empty()
            && self.volumes_gone.is_empty()
            && self.node.is_none()
            && self.coordinators.is_none()
            && self.hypervisors.is_none()
            && self.primary.is_none()
            && self.ceph.is_none()
            && self.pools.is_none()
            && self.network.is_empty()
            && !self.news
    }
}

/// The stream of messages to one node. Dropping it ends it.
pub struct AssignmentStream {
    node: Name,
    watch: ObjectWatch,
    sent: SentState,
    bookmark: Option<(Instant, u64)>,
    first: Option<Assignments>,
}

impl AssignmentStream {
    /// `guests` run on the host now. Their VMs are sent wherever they are placed.
    pub(super) fn new(node: Name, guests: BTreeSet<Uid>, world: World, watch: ObjectWatch) -> Self {
        let (sent, first) = SentState::begin(&node, guests, &world);
        AssignmentStream { node, watch, sent, bookmark: None, first: Some(first) }
    }

    /// Waits for the next message. An error ends the stream: the node then opens a new one, at this
    /// coordinator or another.
    pub async fn next(&mut self) -> Result<Assignments, WatchStop> {
        if let Some(first) = self.first.take() {
            return Ok(first);
        }
        loop {
            let due = self.bookmark.map(|(due, _)| due);
            let bookmark = async {
                match due {
                    Some(due) => tokio::time::sleep_until(due).await,
                    None => std::future::pending().await,
                }
            };
            let revision = tokio::select! {
                biased;
                woken = self.watch.wake() => match woken {
                    // The changes are in the world. Only the notifications were too many.
                    Err(WatchStop::TooSlow | WatchStop::Compacted) => return Err(WatchStop::TooSlow),
                    woken => woken?,
                },
                () = bookmark => {
                    let (_, revision) = self.bookmark.take().unwrap_or((Instant::now(), self.sent.world.revision));
                    return Ok(self.sent.nothing(revision));
                }
            };
            if revision <= self.sent.world.revision {
                continue;
            }
            let world = self.watch.world_at(revision).await?;
            let message = self.sent.step(&self.node, &world);
            if !message.is_empty() {
                self.bookmark = None;
                return Ok(message);
            }
            let due = self.bookmark.map_or_else(|| Instant::now() + BOOKMARK_DELAY, |(due, _)| due);
            self.bookmark = Some((due, message.revision));
        }
    }
}

/// What was sent to the node so far. New messages contain only the difference to it.
#[derive(Default)]
pub struct SentState {
    world: World,
    /// Guests that the node reported when it opened the stream.
    guests: BTreeSet<Uid>,
    node: Option<Arc<Node>>,
    coordinators: Vec<(Name, String)>,
    hypervisors: Vec<(Name, String)>,
    vms: BTreeMap<Uid, Arc<Vm>>,
    volumes: BTreeMap<Uid, Arc<Volume>>,
    /// Volumes that the node works on.
    works_on: BTreeSet<Name>,
    /// Names of all volumes that concern the node, whether they exist or not.
    wanted: BTreeSet<Name>,
    /// Whether the node was asked to count its guests.
    counts: bool,
    primary: PrimaryRole,
    ceph: CephRole,
    pools: Vec<Pool>,
    networks: SentNetworks,
}

impl SentState {
    /// Makes the first message, with everything. `guests` run on the host now: their VMs are sent wherever
    /// they are placed.
    pub fn begin(node: &Name, guests: BTreeSet<Uid>, world: &World) -> (SentState, Assignments) {
        let mut sent = SentState { guests, ..SentState::default() };
        let mut first = sent.step(node, world);
        first.full = true;
        first.primary = Some(sent.primary.clone());
        first.ceph = Some(sent.ceph.clone());
        first.pools = Some(sent.pools.clone());
        first.network.fabric = Some(sent.networks.fabric().clone());
        first.hypervisors = sent.is_coordinator().then(|| sent.hypervisors.clone());
        (sent, first)
    }

    fn is_coordinator(&self) -> bool {
        self.node.as_ref().is_some_and(|node| node.spec.role == NodeRole::Coordinator)
    }

    fn nothing(&self, revision: u64) -> Assignments {
        Assignments {
            revision,
            full: false,
            vms: Vec::new(),
            vms_gone: Vec::new(),
            volumes: Vec::new(),
            volumes_gone: Vec::new(),
            node: None,
            coordinators: None,
            hypervisors: None,
            incarnation: self.world.incarnation(),
            count_guests: self.counts,
            primary: None,
            ceph: None,
            pools: None,
            network: NetworkDelta::default(),
            news: false,
            world: self.world.clone(),
        }
    }

    /// Advances to `world` and returns the difference. The cost depends on the number of changes, and on the
    /// number of the node's own VMs if any of them has changed.
    pub fn step(&mut self, node: &Name, world: &World) -> Assignments {
        let older = std::mem::replace(&mut self.world, world.clone());
        let restoring = world.cluster.as_ref().is_some_and(|cluster| cluster.restoring().is_some());
        let counts = world.awaits(node) && !restoring;
        let news = std::mem::replace(&mut self.counts, counts) != counts;
        let mut message = Assignments { news, ..self.nothing(world.revision) };
        let own = world.nodes.get(node);
        if own != self.node.as_ref() {
            self.node = own.cloned();
            message.node = own.cloned();
        }
        let primary = PrimaryRole { primary: world.primary().cloned(), floating: world.settings().floating };
        if primary != self.primary {
            self.primary.clone_from(&primary);
            message.primary = Some(primary);
        }
        let ceph = CephRole {
            ceph: world.ceph().cloned(),
            monitors: world.ceph().map(|ceph| ceph.addresses(world)).unwrap_or_default(),
        };
        if ceph != self.ceph {
            self.ceph.clone_from(&ceph);
            message.ceph = Some(ceph);
        }
        let pools = || world.pools.values().map(AsRef::as_ref).filter(|pool: &&Pool| pool.spec.is_on(node));
        if !pools().eq(&self.pools) {
            self.pools = pools().cloned().collect();
            message.pools = Some(self.pools.clone());
        }
        if !older.nodes.ptr_eq(&world.nodes) {
            let coordinators = addresses(world, NodeRole::Coordinator);
            if coordinators != self.coordinators {
                self.coordinators.clone_from(&coordinators);
                message.coordinators = Some(coordinators);
            }
            let whole = self.is_coordinator();
            let hypervisors = if whole { addresses(world, NodeRole::Hypervisor) } else { Vec::new() };
            if hypervisors != self.hypervisors {
                self.hypervisors.clone_from(&hypervisors);
                message.hypervisors = Some(hypervisors);
            }
        }
        let mut vms_changed = self.forget_unconfirmed(&older, world, &mut message);
        let mut seen = BTreeSet::new();
        for item in older.vms.diff(&world.vms) {
            let (DiffItem::Add(_, vm) | DiffItem::Update { old: (_, vm), .. } | DiffItem::Remove(_, vm)) =
                item;
            // By uid: a renamed VM appears as one removal and one addition.
            if !seen.insert(vm.uid()) {
                continue;
            }
            let named = self.guests.contains(&vm.uid());
            let now = world.vm_by_uid(vm.uid());
            let now = now.filter(|vm| world.is_confirmed(vm) && (named || concerns(vm, node)));
            vms_changed |= self.tell_vm(vm.uid(), now, &mut message);
        }
        message.network = self.networks.step(node, (&older, world), self.vms.values(), vms_changed);
        let mut look_at_volumes = vms_changed;
        for item in older.volumes.diff(&world.volumes) {
            let (DiffItem::Add(name, _)
            | DiffItem::Update { old: (name, _), .. }
            | DiffItem::Remove(name, _)) = item;
            let works = world.volumes.get(name).is_some_and(|v| v.status.worker.as_ref() == Some(node));
            let worked = if works { self.works_on.insert(name.clone()) } else { self.works_on.remove(name) };
            look_at_volumes |= worked || self.wanted.contains(name);
        }
        if look_at_volumes {
            self.tell_volumes(world, &mut message);
        }
        message
    }

    /// After a change of the incarnation it is not known where guests run. VMs that are not confirmed again
    /// are withdrawn from the node.
    fn forget_unconfirmed(&mut self, older: &World, world: &World, message: &mut Assignments) -> bool {
        if older.incarnation() == world.incarnation() {
            return false;
        }
        let lost: Vec<Uid> =
            self.vms.values().filter(|vm| !world.is_confirmed(vm)).map(|vm| vm.uid()).collect();
        for uid in &lost {
            self.vms.remove(uid);
        }
        message.vms_gone.extend(&lost);
        !lost.is_empty()
    }

    fn tell_vm(&mut self, uid: Uid, now: Option<&Arc<Vm>>, message: &mut Assignments) -> bool {
        match now {
            Some(vm) if self.vms.get(&uid) == Some(vm) => false,
            Some(vm) => {
                self.vms.insert(uid, Arc::clone(vm));
                message.vms.push(Arc::clone(vm));
                true
            }
            None => {
                let known = self.vms.remove(&uid).is_some();
                if known {
                    message.vms_gone.push(uid);
                }
                known
            }
        }
    }

    fn tell_volumes(&mut self, world: &World, message: &mut Assignments) {
        let copies =
            self.vms.values().flat_map(|vm| &vm.migration).flat_map(|migration| migration.copies.values());
        let of_vms = self.vms.values().flat_map(|vm| vm.volume_names()).chain(copies);
        let copied_from =
            self.works_on.iter().filter_map(|name| world.volumes.get(name)?.spec.clone_of.as_ref());
        self.wanted =
            of_vms.chain(&self.works_on).chain(copied_from.map(|source| &source.volume)).cloned().collect();
        let found = self.wanted.iter().filter_map(|name| world.volumes.get(name));
        let now: BTreeMap<Uid, Arc<Volume>> =
            found.map(|volume| (volume.meta.uid, Arc::clone(volume))).collect();
        message.volumes_gone.extend(self.volumes.keys().filter(|uid| !now.contains_key(uid)).copied());
        let changed = now.iter().filter(|(uid, volume)| self.volumes.get(uid) != Some(volume));
        message.volumes.extend(changed.map(|(_, volume)| Arc::clone(volume)));
        self.volumes = now;
    }
}

fn addresses(world: &World, role: NodeRole) -> Vec<(Name, String)> {
    let nodes = world.nodes.values().filter(|node| node.spec.role == role);
    nodes.map(|node| (node.meta.name.clone(), node.status.address.clone())).collect()
}

/// Whether `vm` is placed on `node`, migrates to or from it, or was observed there.
fn concerns(vm: &Vm, node: &Name) -> bool {
    vm.placed_on(node)
        || vm.migration.as_ref().is_some_and(|m| m.from == *node || m.to == *node)
        || vm.observed.as_ref().is_some_and(|o| o.node == *node)
}
