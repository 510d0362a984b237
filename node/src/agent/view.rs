//! The part of the cluster's state that concerns this node, built from the assignments.

use std::collections::BTreeMap;
use std::sync::Arc;

use pvc_model::host_networks::HostAddresses;
use pvc_model::network::Network;
use pvc_model::network::addresses::FixedAddress;
use pvc_model::network::fabric::Fabric;
use pvc_model::network::lease::AddressLease;
use pvc_model::nic::Nic;
use pvc_model::primary::{Floating, Primary};
use pvc_model::volume::VolumePhase;
use pvc_model::{Name, Node, Pool, Revision, Uid, Vm, Volume};

use super::link::Assignments;
use crate::ceph::CephAccess;
use crate::hypervisor::GuestNic;

#[derive(Clone, Debug, Default)]
pub struct NodeView {
    pub revision: Revision,
    pub vms: BTreeMap<Uid, Arc<Vm>>,
    volumes: BTreeMap<Uid, Volume>,
    pub node: Option<Node>,
    /// The cluster's incarnation.
    pub incarnation: u64,
    /// The node is asked to report all its guests.
    pub count_guests: bool,
    /// The cluster's feature level. 0: a coordinator of an older release does not send it.
    pub level: u32,
    /// 0: the default.
    pub fence_delay_seconds: u32,
    pub primary: Option<Primary>,
    pub floating: Option<Floating>,
    /// All coordinators with the addresses of their daemons.
    pub coordinators: Vec<(Name, String)>,
    /// All hypervisors with the addresses of their daemons. Older releases send them only to coordinators.
    pub hypervisors: Vec<(Name, String)>,
    /// The reachable nodes with the addresses of their daemons.
    pub reachable: Arc<BTreeMap<Name, String>>,
    pub host_addresses: HostAddresses,
    /// Client networks: all of them on a coordinator, those of its guests on a hypervisor.
    pub networks: BTreeMap<Name, Arc<Network>>,
    /// The DHCP leases in these networks. Shared, because a coordinator has thousands, and each message makes a copy of the view.
    pub leases: Arc<BTreeMap<Name, Arc<AddressLease>>>,
    pub fixed_addresses: Arc<Vec<FixedAddress>>,
    pub fabric: Fabric,
    /// None: the cluster uses no Ceph.
    pub ceph: Option<CephAccess>,
    /// The node's added pools outside Ceph.
    pub pools: Vec<Pool>,
    /// The session of this daemon. 0: it has none yet.
    pub session: u64,
}

impl NodeView {
    pub fn take(&mut self, told: Assignments) {
        if told.full {
            let (node, session) = (self.node.take(), self.session);
            *self = NodeView { node, session, ..NodeView::default() };
        }
        for uid in &told.vms_gone {
            self.vms.remove(uid);
        }
        for uid in &told.volumes_gone {
            self.volumes.remove(uid);
        }
        self.vms.extend(told.vms.into_iter().map(|vm| (vm.uid(), Arc::new(vm))));
        self.volumes.extend(told.volumes.into_iter().map(|v| (v.meta.uid, v)));
        if told.node.is_some() {
            self.node = told.node;
        }
        if let Some(role) = told.primary {
            (self.primary, self.floating) = (role.primary, role.floating);
        }
        if let Some(coordinators) = told.coordinators {
            self.coordinators = coordinators;
        }
        if let Some(hypervisors) = told.hypervisors {
            self.hypervisors = hypervisors;
        }
        if let Some(reachable) = told.reachable {
            self.reachable = Arc::new(reachable);
        }
        if let Some(addresses) = told.host_addresses {
            self.host_addresses = addresses;
        }
        for name in &told.networks_gone {
            self.networks.remove(name);
        }
        for name in &told.leases_gone {
            Arc::make_mut(&mut self.leases).remove(name);
        }
        let by_name = told.networks.into_iter().map(|network| (network.meta.name.clone(), Arc::new(network)));
        self.networks.extend(by_name);
        for lease in told.leases {
            Arc::make_mut(&mut self.leases).insert(lease.meta.name.clone(), Arc::new(lease));
        }
        if let Some(addresses) = told.fixed_addresses {
            self.fixed_addresses = Arc::new(addresses);
        }
        if let Some(ceph) = told.ceph {
            self.ceph = ceph;
        }
        if let Some(pools) = told.pools {
            self.pools = pools;
        }
        if let Some(fabric) = told.fabric {
            self.fabric = fabric;
        }
        self.revision = told.revision;
        self.incarnation = told.incarnation;
        self.count_guests = told.count_guests;
        self.level = told.level;
        self.fence_delay_seconds = told.fence_delay_seconds;
    }

    pub fn volume(&self, name: &Name) -> Option<&Volume> {
        self.volumes.values().find(|v| v.meta.name == *name)
    }

    pub fn volumes(&self) -> impl Iterator<Item = &Volume> {
        self.volumes.values()
    }

    /// The NICs that the VM's guest must have.
    pub fn guest_nics(&self, vm: &Vm) -> Vec<GuestNic> {
        let mtu = |nic: &Nic| self.networks.get(&nic.attachment.network()?.name())?.spec.mtu;
        vm.spec.nics.iter().filter_map(|nic| GuestNic::of(nic, &vm.spec, mtu(nic))).collect()
    }

    /// Why the VM's volumes can't be used yet; empty when they can.
    pub fn volumes_wait(&self, vm: &Vm) -> String {
        for disk in &vm.spec.disks {
            let name = &disk.volume;
            match self.volume(name).map(|v| (v.status.phase, &v.status.reason)) {
                Some((VolumePhase::Ready, _)) => {}
                Some((VolumePhase::Creating, _)) => return format!("volume {name} is being created"),
                Some((VolumePhase::Deleting, _)) => return format!("volume {name} is being deleted"),
                Some((VolumePhase::Failed, why)) => {
                    return format!("volume {name} could not be created: {why}");
                }
                None => return format!("the node does not know volume {name} yet"),
            }
        }
        String::new()
    }
}
