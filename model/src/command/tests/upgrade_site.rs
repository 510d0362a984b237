//! A cluster for tests of upgrades, with simulated hosts that carry out orders.

use std::collections::{BTreeMap, BTreeSet};

use crate::command::Command::*;
use crate::feature::{Levels, OURS};
use crate::name::Name;
use crate::node::{NodeFacts, NodeRole, Reachability};
use crate::task::{Task, TaskKind};
use crate::testing::{Cluster, name};
use crate::upgrade::{
    HostPackages, OrderReport, OrderState, PackageOrder, PackageWork, Sight, UpgradeOptions, UpgradePhase,
    UpgradeStep, Versions, asked, due_order,
};

/// How many seconds a host needs to install packages, and to reboot.
const INSTALLS: u32 = 3;
const REBOOTS: u32 = 5;

pub const REBOOT: UpgradeOptions = UpgradeOptions { reboot: true, all_packages: false };

/// A host with packages, as its daemon reports it.
#[derive(Clone, Debug)]
pub struct Host {
    pub version: String,
    pub offered: String,
    pub problem: String,
    pub stale: String,
    pub up: bool,
    pub has_unknown_guest: bool,
    pub boot: u32,
    last: u64,
    pub doing: Option<(PackageWork, u32)>,
    state: OrderState,
    /// The numbers of all orders that it has begun.
    pub begun: Vec<u64>,
    /// What apt says instead of installing.
    pub fails: Option<String>,
    /// dpkg has not configured its version, so the earlier daemon runs.
    pub is_unpacked: bool,
    /// Its image for new hosts, and whether it can build one.
    pub image: &'static str,
    pub builds: bool,
}

pub fn versions(version: &str) -> Versions {
    [("pvcd".to_owned(), version.to_owned())].into()
}

impl Host {
    fn new(version: &str, offered: &str) -> Self {
        Host {
            version: version.to_owned(),
            offered: offered.to_owned(),
            problem: String::new(),
            stale: String::new(),
            up: true,
            has_unknown_guest: false,
            boot: 1,
            last: 0,
            doing: None,
            state: OrderState::Done,
            begun: Vec::new(),
            fails: None,
            is_unpacked: false,
            image: "",
            builds: false,
        }
    }

    fn packages(&self) -> HostPackages {
        let order = (self.last > 0).then(|| OrderReport { number: self.last, state: self.state.clone() });
        HostPackages {
            installed: versions(&self.version),
            offered: versions(&self.offered),
            problem: self.problem.clone(),
            stale: self.stale.clone(),
            old_daemon: self.is_unpacked,
            boot: self.boot.to_string(),
            order,
            can_build: crate::upgrade::Builds { api_vms: self.builds, host_image: self.builds },
            ..HostPackages::default()
        }
    }

    fn accept(&mut self, order: &PackageOrder) {
        assert!(order.number > self.last, "order {} after {}", order.number, self.last);
        if self.doing.is_some() {
            return;
        }
        self.begun.push(order.number);
        (self.last, self.state) = (order.number, OrderState::Running);
        let seconds = if order.work == PackageWork::Reboot { REBOOTS } else { INSTALLS };
        self.doing = Some((order.work.clone(), seconds));
    }

    pub fn is_away(&self) -> bool {
        !self.up || self.doing.is_some()
    }
}

/// A cluster of three coordinators and two hypervisors, its hosts, and its leader.
pub struct Site {
    pub c: Cluster,
    pub hosts: BTreeMap<Name, Host>,
    pub leader: Name,
}

pub const COORDINATORS: [&str; 3] = ["hv1", "hv2", "hv3"];
pub const HYPERVISORS: [&str; 2] = ["hv4", "hv5"];

impl Site {
    pub fn new() -> Self {
        let mut c = Cluster::of_coordinators(&COORDINATORS);
        for (index, node) in HYPERVISORS.iter().enumerate() {
            c.join(node, &format!("192.0.2.1{index}:7371"), NodeRole::Hypervisor).expect("joins");
        }
        let hosts: BTreeMap<Name, Host> =
            COORDINATORS.iter().chain(&HYPERVISORS).map(|node| (name(node), Host::new("1", "2"))).collect();
        let mut site = Site { c, hosts, leader: name("hv1") };
        site.hosts.keys().cloned().collect::<Vec<_>>().iter().for_each(|node| site.boots(node));
        site.c.ok(RaiseLevel { leader: OURS });
        site
    }

    /// A cluster of one host.
    pub fn single() -> Self {
        let hosts = [(name("hv1"), Host::new("1", "2"))].into();
        Site { c: Cluster::newest(&["hv1"]), hosts, leader: name("hv1") }
    }

    /// Those of the coordinators that this site has.
    fn coordinators(&self) -> impl Iterator<Item = (&Name, &Host)> {
        self.hosts.iter().filter(|(node, _)| COORDINATORS.contains(&node.as_str()))
    }

    /// The node's daemon starts, and reports to the leader.
    fn boots(&mut self, node: &Name) {
        let new_host_image = self.hosts[node].image.to_owned();
        let facts = NodeFacts {
            cpus: 4,
            memory_mib: 4096,
            level: OURS.newest,
            new_host_image,
            ..NodeFacts::default()
        };
        let session = self.c.world.nodes[node].status.session + 1;
        self.c.ok(Report { node: node.clone(), session, vms: vec![], volumes: vec![], facts: Some(facts) });
        self.c.ok(SetReachability { node: node.clone(), reachability: Reachability::Reachable });
    }

    pub fn kill(&mut self, node: &Name) {
        let host = self.hosts.get_mut(node).expect("a host");
        if !host.up {
            return;
        }
        host.up = false;
        match host.doing.take() {
            Some((PackageWork::Install { .. } | PackageWork::Renew(_), _)) => {
                host.state = OrderState::Interrupted
            }
            Some((PackageWork::Reboot, _)) => host.state = OrderState::Done,
            None => {}
        }
        self.c.ok(SetReachability { node: node.clone(), reachability: Reachability::Unreachable });
        if self.leader == *node {
            self.elect();
        }
    }

    pub fn revive(&mut self, node: &Name) {
        let host = self.hosts.get_mut(node).expect("a host");
        if !host.up {
            (host.up, host.boot) = (true, host.boot + 1);
            self.boots(node);
        }
    }

    /// Another coordinator leads, if one is up.
    pub fn elect(&mut self) {
        let next = self
            .coordinators()
            .find(|(node, host)| **node != self.leader && !host.is_away())
            .map(|(node, _)| node.clone());
        if let Some(next) = next {
            self.leader = next;
        }
    }

    pub fn sight(&self, all: bool) -> Sight {
        let voters = self.coordinators().map(|(node, host)| (node.clone(), !host.is_away())).collect();
        let now = crate::Timestamp(self.c.now);
        let mut sight = Sight { now, leader: Some(self.leader.clone()), voters, ..Sight::default() };
        let with_guests = self.hosts.iter().filter(|(_, host)| host.has_unknown_guest);
        sight.with_guests = with_guests.map(|(node, _)| node.clone()).collect();
        let polled = asked(&self.c.world, &sight).map(|(node, _)| node);
        let answers =
            self.hosts.iter().filter(|(node, host)| host.up && (all || polled.as_ref() == Some(*node)));
        sight.hosts = answers.map(|(node, host)| (node.clone(), host.packages())).collect();
        sight
    }

    pub fn begin(&mut self, options: UpgradeOptions) -> Result<usize, crate::Rejection> {
        let sight = Box::new(self.sight(true));
        self.c.run(BeginUpgrade { options, nodes: BTreeSet::new(), sight })
    }

    /// One second passes: hosts work, and the leader takes a step, as its controller does.
    pub fn tick(&mut self) {
        self.c.now += 1_000;
        for node in self.hosts.keys().cloned().collect::<Vec<_>>() {
            let host = self.hosts.get_mut(&node).expect("a host");
            let Some((work, left)) = host.doing.take() else { continue };
            if left > 0 {
                host.doing = Some((work, left - 1));
                continue;
            }
            host.state = OrderState::Done;
            match work {
                PackageWork::Reboot => host.boot += 1,
                PackageWork::Renew(_) => {}
                PackageWork::Install { versions, .. } => match host.fails.clone() {
                    Some(why) => host.state = OrderState::Failed(why),
                    None => {
                        host.version.clone_from(&versions["pvcd"]);
                        host.is_unpacked = false;
                    }
                },
            }
            self.boots(&node);
        }
        // Without a majority of coordinators nothing is decided.
        let away = self.coordinators().filter(|(_, host)| host.is_away()).count();
        if away * 2 > self.coordinators().count() {
            return;
        }
        if self.hosts[&self.leader].is_away() {
            self.elect();
        }
        let sight = self.sight(false);
        self.c.ok_by("pvc", AdvanceUpgrade { sight: Box::new(sight.clone()) });
        if let Some((node, order)) = due_order(&self.c.world, &sight) {
            self.hosts.get_mut(&node).expect("a host").accept(&order);
        }
        let yields = self.c.world.open_upgrade().and_then(|upgrade| Some(upgrade.current()?.0.clone()));
        if yields.as_ref() == Some(&self.leader) && !self.hosts[&self.leader].is_away() {
            self.elect();
        }
    }

    /// The order to reboot hv4 is committed, and has not reached its host.
    pub fn with_unsent_reboot() -> Self {
        let mut site = Site::new();
        site.begin(REBOOT).expect("begins");
        while !site.c.world.last_upgrade().unwrap().nodes[&name("hv4")].installed {
            site.tick();
        }
        let sight = Box::new(site.sight(false));
        site.c.ok(AdvanceUpgrade { sight });
        assert_eq!(site.c.world.last_upgrade().unwrap().nodes[&name("hv4")].step, UpgradeStep::Rebooting);
        site
    }

    pub fn set_maintenance(&mut self, node: &str, maintenance: bool) {
        let mut node = crate::Node::clone(&self.c.world.nodes[&name(node)]);
        node.spec.maintenance = maintenance;
        self.c.put(crate::Object::Node(node));
    }

    /// Lets time pass until the upgrade is over or has stopped. Returns the nodes in the order of their turns.
    pub fn run(&mut self) -> Vec<String> {
        let mut turns: Vec<String> = Vec::new();
        for _ in 0..5_000 {
            self.tick();
            let upgrade = self.c.world.last_upgrade().expect("there is one");
            if upgrade.phase != UpgradePhase::Running {
                return turns;
            }
            if let Some((node, _)) = upgrade.current()
                && turns.last().is_none_or(|last| last != node.as_str())
            {
                turns.push(node.to_string());
            }
        }
        panic!("it never ends: {}", self.task().message);
    }

    pub fn task(&self) -> Task {
        let upgrades = self.c.world.tasks.values().filter(|task| task.kind == TaskKind::ClusterUpgrade);
        Task::clone(upgrades.max_by_key(|task| (task.started, task.meta.revision)).expect("a task"))
    }

    /// All nodes report a higher feature level. Returns how many objects change.
    pub fn raises_level(&mut self) -> usize {
        let newest = OURS.newest + 1;
        for node in COORDINATORS.iter().chain(&HYPERVISORS) {
            self.c.tells_facts(
                node,
                NodeFacts { cpus: 4, memory_mib: 4096, level: newest, ..NodeFacts::default() },
            );
        }
        self.c.ok(RaiseLevel { leader: Levels { newest, ..OURS } })
    }

    pub fn versions(&self) -> String {
        self.hosts.values().map(|host| host.version.as_str()).collect::<Vec<_>>().join(" ")
    }
}
