//! Requests that take hosts away: their power, upgrades and layouts.

use std::collections::BTreeSet;
use std::net::IpAddr;

use pvc_model::bmc::PowerOrder;
use pvc_model::command::NetworkChangeCommand;
use pvc_model::layout::{Layout, Link, Segment};
use pvc_model::upgrade::UpgradePhase;
use pvc_model::{Command, Name, Node};
use pvc_proto::v1;

use super::{Draw, Request};
use crate::simulated::net::Place;

const NIC: &str = "eth1";

impl Draw<'_> {
    /// Whether the hosts report boot IDs. The cluster needs them to detect a reboot.
    fn has_boot_ids(&self) -> bool {
        self.world.nodes.values().all(|node| !node.status.facts.boot_id.is_empty())
    }

    /// Clusters with services have a repository.
    fn may_roll(&self) -> bool {
        let is_idle = self.world.open_upgrade().is_none() && self.world.network_change().is_none();
        self.has_boot_ids() && !self.world.repositories.is_empty() && self.believes(is_idle)
    }

    /// Empty: all.
    fn some_nodes(&self) -> BTreeSet<Name> {
        if self.dice.per_mille(400) {
            return BTreeSet::new();
        }
        self.host().into_iter().chain(self.perhaps_a_node(500)).collect()
    }

    pub(super) fn order_power(&self, order: PowerOrder) -> Option<Command> {
        let force = order != PowerOrder::On && self.dice.per_mille(300);
        let is_fit = |node: &&Node| match order {
            PowerOrder::On => self.believes(!node.is_reachable()),
            _ => force || self.believes(self.world.vms_concerning(&node.meta.name).all(|vm| !vm.has_guest())),
        };
        let with_bmc =
            self.world.nodes.values().map(AsRef::as_ref).filter(|node: &&Node| node.spec.bmc.is_some());
        let nodes: Vec<&Node> = with_bmc.filter(is_fit).collect();
        let node = self.dice.pick(&nodes).filter(|_| self.has_boot_ids())?.meta.name.clone();
        Some(Command::OrderPower { node, order, force })
    }

    pub(super) fn upgrade(&self, reboot: bool) -> Option<Request> {
        let nodes = self.some_nodes().iter().map(ToString::to_string).collect();
        self.may_roll()
            .then(|| Request::Upgrade(v1::UpgradeClusterRequest { nodes, reboot, ..Default::default() }))
    }

    pub(super) fn roll_back_upgrade(&self) -> Option<Command> {
        let last = self.world.last_upgrade()?;
        self.believes(last.phase != UpgradePhase::Running && !last.back)
            .then_some(Command::ResumeUpgrade { back: true })
    }

    /// One more network, in a VLAN that is mostly new.
    pub(super) fn apply_layout(&self) -> Option<Command> {
        let address = |name: &Name| Some((name.clone(), IpAddr::from([10, 9, 0, Place::of_node(name)?.0])));
        let network = Segment {
            name: "extra".to_owned(),
            link: NIC.to_owned(),
            vlan: Some(100 + self.dice.roll(8) as u16),
            subnet: "10.9.0.0/24".parse().expect("a subnet"),
            gateway: None,
            mtu: None,
            bridge: false,
            addresses: self.world.nodes.keys().filter_map(address).collect(),
        };
        let link = Link { name: NIC.to_owned(), ports: Vec::new(), mode: None, mtu: None };
        let layout = Layout { links: vec![link], networks: vec![network], ..Layout::default() };
        let apply = NetworkChangeCommand::ApplyLayout { layout, nodes: self.some_nodes() };
        self.may_roll().then_some(Command::NetworkChange(apply))
    }
}
