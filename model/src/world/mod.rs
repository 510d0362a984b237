//! All objects of the cluster at one revision, by name. Cloning takes constant time.

mod stored;

pub use stored::Stored;

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use crate::Revision;
use crate::change::{Changes, Collection, Object, ObjectKey};
use crate::cluster::ClusterSpec;
use crate::document::uuids;
use crate::fence::Brake;
use crate::mac::Mac;
use crate::name::{Name, Uid};
use crate::network::lease::AddressLease;
use crate::network::{Network, Vni};
use crate::node::Node;
use crate::primary::Primary;
use crate::rejection::Rejection;
use crate::rule::AffinityRule;
use crate::task::Task;
use crate::vm::Vm;
use crate::volume::Volume;

macro_rules! define {
    ($($collection:ident: $object:ident($type:ty), $map:ident, $stored:literal, $noun:literal, $restore:ident;)*) => {
        #[derive(Clone, Debug, Default)]
        pub struct World {
            pub revision: Revision,
            $(pub $map: define!(@$map $type),)*
            vm_names: OrdMap<Uid, Name>,
            /// For each volume, the VMs that have it as a disk. Only images have several.
            volume_users: OrdMap<Name, OrdSet<Name>>,
            /// For each UUID, the VMs whose own XML contains it. The UUID of a volume is also the name of its file.
            document_users: OrdMap<Uid, OrdSet<Name>>,
            /// For each MAC, the VM that has a NIC with it.
            mac_users: OrdMap<Mac, Name>,
            /// For each network, the VMs that have a NIC in it.
            network_users: OrdMap<Vni, OrdSet<Name>>,
            /// The running tasks. There are few of them, but thousands of ended ones.
            running_tasks: OrdMap<Name, ()>,
            /// VMs that have lost their node and are waiting for another.
            waiting_vms: OrdMap<Name, ()>,
            /// VMs that are shut down until their node is ready.
            released_vms: OrdSet<Name>,
        }
    };
    // There is only one cluster. None: it has its default settings.
    (@cluster $type:ty) => { Option<Arc<$type>> };
    (@$map:ident $type:ty) => { OrdMap<Name, Arc<$type>> };
}
crate::collections!(define);

impl World {
    pub fn put(&mut self, object: Object) {
        match &object {
            Object::Vm(vm) => {
                self.unindex_vm(&vm.meta.name);
                self.index_vm(vm);
            }
            Object::Task(task) if task.is_over() => drop(self.running_tasks.remove(&task.meta.name)),
            Object::Task(task) => drop(self.running_tasks.insert(task.meta.name.clone(), ())),
            _ => {}
        }
        self.insert(object);
    }

    fn index_vm(&mut self, vm: &Vm) {
        let name = &vm.meta.name;
        self.vm_names.insert(vm.meta.uid, name.clone());
        for volume in vm.volume_names() {
            self.volume_users.entry(volume.clone()).or_default().insert(name.clone());
        }
        for uid in uuids(&vm.spec.raw_xml) {
            self.document_users.entry(uid).or_default().insert(name.clone());
        }
        for nic in &vm.spec.nics {
            if let Some(mac) = nic.mac {
                self.mac_users.insert(mac, name.clone());
            }
            if let Some(vni) = nic.attachment.network() {
                self.network_users.entry(vni).or_default().insert(name.clone());
            }
        }
        if crate::plan::is_released(vm) {
            self.released_vms.insert(name.clone());
        }
        if vm.waits.is_some() {
            self.waiting_vms.insert(name.clone(), ());
        }
    }

    fn unindex_vm(&mut self, name: &Name) {
        let Some(old) = self.vms.get(name).cloned() else { return };
        self.waiting_vms.remove(name);
        self.released_vms.remove(name);
        // During a rename, the VM may already be stored under its new name. Only entries that still refer to
        // the old name are removed.
        if self.vm_names.get(&old.meta.uid) == Some(name) {
            self.vm_names.remove(&old.meta.uid);
        }
        for volume in old.volume_names() {
            let users = self.volume_users.entry(volume.clone()).or_default();
            users.remove(name);
            if users.is_empty() {
                self.volume_users.remove(volume);
            }
        }
        for uid in uuids(&old.spec.raw_xml) {
            let users = self.document_users.entry(uid).or_default();
            users.remove(name);
            if users.is_empty() {
                self.document_users.remove(&uid);
            }
        }
        for nic in &old.spec.nics {
            if let Some(mac) = nic.mac.filter(|mac| self.mac_users.get(mac) == Some(name)) {
                self.mac_users.remove(&mac);
            }
            if let Some(vni) = nic.attachment.network() {
                let users = self.network_users.entry(vni).or_default();
                users.remove(name);
                if users.is_empty() {
                    self.network_users.remove(&vni);
                }
            }
        }
    }

    pub fn delete(&mut self, key: &ObjectKey) {
        match key.collection {
            Collection::Vms => self.unindex_vm(&key.name),
            Collection::Tasks => drop(self.running_tasks.remove(&key.name)),
            _ => {}
        }
        self.remove(key);
    }

    /// Applies `changes`, which were or will be committed at `revision`.
    pub fn apply(&mut self, changes: &Changes, revision: Revision) {
        for key in changes.deletes() {
            self.delete(key);
        }
        for object in changes.puts() {
            let mut object = object.clone();
            object.meta_mut().revision = revision;
            self.put(object);
        }
        self.revision = revision;
    }

    pub fn get<T: Stored>(&self, name: &Name) -> Result<&Arc<T>, Rejection> {
        let not_found = || Rejection::not_found(format!("{}/{name}", T::COLLECTION.noun()));
        T::find(self, name).ok_or_else(not_found)
    }

    pub fn node(&self, name: &Name) -> Result<&Arc<Node>, Rejection> {
        self.get(name)
    }

    pub fn vm(&self, name: &Name) -> Result<&Arc<Vm>, Rejection> {
        self.get(name)
    }

    pub fn vm_by_uid(&self, uid: Uid) -> Option<&Arc<Vm>> {
        self.vm_names.get(&uid).and_then(|name| self.vms.get(name))
    }

    pub fn volume(&self, name: &Name) -> Result<&Arc<Volume>, Rejection> {
        self.get(name)
    }

    pub fn rule(&self, name: &Name) -> Result<&Arc<AffinityRule>, Rejection> {
        self.get(name)
    }

    /// Finds a network by its number or by its description, which is never a number.
    pub fn network(&self, name: &Name) -> Result<&Arc<Network>, Rejection> {
        let called = || self.networks.values().find(|network| network.spec.description == *name);
        let found = self.networks.get(name).or_else(called);
        found.ok_or_else(|| Rejection::not_found(format!("network/{name}")))
    }

    /// The DHCP leases of a network.
    pub fn leases_of(&self, vni: Vni) -> impl Iterator<Item = &Arc<AddressLease>> {
        // In the order of names, the lease of 0.0.0.0 comes before all others of the network.
        let first = AddressLease::name(vni, std::net::Ipv4Addr::UNSPECIFIED.into());
        let of_it = move |lease: &&Arc<AddressLease>| lease.network == vni;
        self.leases.range(first..).map(|(_, lease)| lease).take_while(of_it)
    }

    pub fn task(&self, name: &Name) -> Result<&Arc<Task>, Rejection> {
        self.get(name)
    }

    /// The cluster's settings.
    pub fn settings(&self) -> ClusterSpec {
        self.cluster.as_ref().map(|cluster| cluster.spec.clone()).unwrap_or_default()
    }

    /// Increases with each restore of a backup and each recovery from a lost quorum.
    pub fn incarnation(&self) -> u64 {
        self.cluster.as_ref().map_or(0, |cluster| cluster.status.incarnation)
    }

    /// The cluster's feature level.
    pub fn level(&self) -> u32 {
        self.cluster.as_ref().map_or(0, |cluster| cluster.status.level).max(crate::feature::FIRST)
    }

    /// Whether automatic fencing and recovery are switched on.
    pub fn is_armed(&self) -> bool {
        self.cluster.as_ref().is_none_or(|cluster| cluster.status.disarmed.is_none())
    }

    /// The storm brake, if it holds now.
    pub fn brake(&self) -> Option<&Brake> {
        self.cluster.as_ref()?.status.brake.as_ref().filter(|brake| brake.holds())
    }

    /// The primary, which provides the services that only one host can provide.
    pub fn primary(&self) -> Option<&Primary> {
        self.cluster.as_ref().and_then(|cluster| cluster.status.primary.as_ref())
    }

    /// Whether the location of the VM's guest is known. After a restore or a recovery it is unknown until the
    /// nodes have reported their guests. Until then, no node gets orders for the VM.
    pub fn is_confirmed(&self, vm: &Vm) -> bool {
        vm.confirmed >= self.incarnation()
    }

    /// Whether the cluster is waiting for this node to report its guests.
    pub fn awaits(&self, node: &Name) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| cluster.status.awaited.contains(node))
    }

    /// The VM that has this volume as a disk, or another one that may write to it.
    pub fn volume_user(&self, volume: &Name) -> Option<&Name> {
        self.users_of_volume(volume).next()
    }

    /// All VMs that may write to this volume: first those that have it as a disk, then those whose own XML
    /// names its file. Such XML is refused now, but older versions have stored it.
    pub fn users_of_volume(&self, volume: &Name) -> impl Iterator<Item = &Name> {
        let by_disk = self.volume_users.get(volume);
        let uid = self.volumes.get(volume).map(|volume| volume.meta.uid);
        let by_document = uid.and_then(|uid| self.document_users.get(&uid)).into_iter().flatten();
        let has_disk = move |name: &Name| by_disk.is_some_and(|users| users.contains(name));
        by_disk.into_iter().flatten().chain(by_document.filter(move |name| !has_disk(name)))
    }

    /// The volumes that the VM may write to: its disks, and those whose files its own XML names.
    pub fn volumes_of<'a>(&'a self, vm: &'a Vm) -> impl Iterator<Item = &'a Arc<Volume>> {
        let named = uuids(&vm.spec.raw_xml);
        let has = move |name: &Name| vm.volume_names().any(|volume| volume == name);
        let by_disk = vm.volume_names().filter_map(|volume| self.volumes.get(volume));
        // Most VMs have no XML of their own. Only for the others, all volumes must be searched.
        let all = (!named.is_empty()).then(|| self.volumes.values()).into_iter().flatten();
        by_disk.chain(all.filter(move |volume| named.contains(&volume.meta.uid) && !has(&volume.meta.name)))
    }

    /// The VM that has a NIC with this MAC.
    pub fn mac_user(&self, mac: Mac) -> Option<&Name> {
        self.mac_users.get(&mac)
    }

    /// VMs that have a NIC in this network, sorted by name.
    pub fn network_users(&self, network: Vni) -> Vec<Name> {
        self.network_users.get(&network).map(|users| users.iter().cloned().collect()).unwrap_or_default()
    }

    pub fn running_tasks(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.running_tasks.keys().filter_map(|name| self.tasks.get(name))
    }

    /// VMs that have lost their node and are waiting for another.
    pub fn waiting_vms(&self) -> impl Iterator<Item = &Arc<Vm>> {
        self.waiting_vms.keys().filter_map(|name| self.vms.get(name))
    }

    /// VMs that are shut down until their node is ready.
    pub fn released_vms(&self) -> impl Iterator<Item = &Arc<Vm>> {
        self.released_vms.iter().filter_map(|name| self.vms.get(name))
    }

    pub fn vms_placed_on<'a>(&'a self, node: &'a Name) -> impl Iterator<Item = &'a Arc<Vm>> {
        self.vms.values().filter(move |vm| vm.placed_on(node))
    }
}
