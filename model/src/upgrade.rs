//! Upgrades of the nodes' packages: what the cluster stores about the last one, and what hosts report about their
//! packages. `command::upgrade` decides about the next step.
//!
//! ```text
//! Waiting ─▶ Emptying ─▶ Yielding ─▶ Installing ─▶ Rebooting ─▶ Settling ─▶ Returning ─▶ Done
//!            with reboot                           with reboot              with reboot
//! ```
//! What must never happen: two nodes are between `Waiting` and `Done`.

mod obstacle;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::name::{Name, Uid};
use crate::node::{Node, NodeRole};
use crate::time::Timestamp;
use crate::world::World;

pub use obstacle::{
    asked, due_order, guard_obstacle, guest_obstacle, monitor_obstacle, next, obstacle, osd_obstacle,
    others_away, turn_obstacle,
};

/// The package with the daemon. Its version stands for the version of PVC.
pub const DAEMON: &str = "pvcd";
/// The VMs of `pvc api deploy`.
pub const API_VMS: [&str; 2] = ["pvc-api-1", "pvc-api-2"];
/// Where `pvc cluster upgrade --packages` puts the packages on each host, and the apt source that offers them.
pub const LOCAL_PACKAGES: &str = "/var/lib/pvc-packages";
pub const LOCAL_SOURCE: &str = "/etc/apt/sources.list.d/pvc-local.list";

/// How long a host may take to look for updates: for the package mirror and all questions to apt together.
pub const LOOK_TIMEOUT: Duration = Duration::from_secs(80);

/// Versions by package.
pub type Versions = BTreeMap<String, String>;

/// The last upgrade. It is kept after its end, so that users can go back to the earlier version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upgrade {
    /// The task that carries it out. After a stop, each continuation has a new one.
    pub task: Name,
    pub phase: UpgradePhase,
    /// Why it has stopped. Empty: it has not.
    pub reason: String,
    pub options: UpgradeOptions,
    /// Install the earlier version again, on each node that has got a newer one.
    pub back: bool,
    /// The version of pvcd that all nodes get.
    pub version: String,
    /// Number of the last order to a host. It only increases.
    pub order: u64,
    /// When it began, or when it last finished with a node.
    pub since: Timestamp,
    pub nodes: BTreeMap<Name, NodeUpgrade>,
    /// None: it has not come that far.
    pub renewal: Option<Renewal>,
}

/// After the last node, what contains PVC's programs is built again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Renewal {
    pub due: Builds,
    /// What the node whose turn it is builds.
    pub ordered: Builds,
    /// The coordinators that were not asked yet.
    pub candidates: BTreeSet<Name>,
    /// Each reason begins with a semicolon.
    pub failure: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Builds {
    pub api_vms: bool,
    pub host_image: bool,
}

impl Builds {
    pub fn any(self) -> bool {
        self.api_vms || self.host_image
    }

    #[must_use]
    pub fn and(self, other: Builds) -> Builds {
        Builds { api_vms: self.api_vms && other.api_vms, host_image: self.host_image && other.host_image }
    }

    #[must_use]
    pub fn without(self, other: Builds) -> Builds {
        self.and(Builds { api_vms: !other.api_vms, host_image: !other.host_image })
    }
}

impl std::fmt::Display for Builds {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let names =
            [self.api_vms.then_some("the API VMs"), self.host_image.then_some("the image for new hosts")];
        f.write_str(&Vec::from_iter(names.into_iter().flatten()).join(" and "))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UpgradePhase {
    Running,
    /// It has stopped by itself. A user decides how it continues.
    Stopped,
    Over,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UpgradeOptions {
    /// Reboot each host after its packages.
    pub reboot: bool,
    /// Also install the updates of all other packages.
    pub all_packages: bool,
}

/// The upgrade of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeUpgrade {
    pub step: UpgradeStep,
    /// When `step` began.
    pub since: Timestamp,
    /// PVC's packages before the upgrade. Empty: the host has not been asked yet.
    pub from: Versions,
    /// The highest feature level that the earlier version supports.
    pub level: u32,
    /// The packages of the present order.
    pub to: Versions,
    /// The order that the host is to carry out. 0: none.
    pub order: u64,
    /// How many orders to install were given in this turn.
    pub attempts: u32,
    /// The host has installed what it was ordered to.
    pub installed: bool,
    pub rebooted: bool,
    /// The host's boot ID when it was ordered to install or to reboot.
    pub boot: String,
    /// The upgrade has put the node into maintenance, and ends that.
    pub emptied: bool,
    /// The session of the node's daemon when its turn began.
    pub session: u64,
    /// The node could not run VMs when its turn began.
    pub ailing: bool,
    /// What was wrong with the networks of its VMs then: see `broken_network_parts`.
    pub network_problems: BTreeSet<String>,
    /// The guests that ran there when its turn began.
    pub guests: Vec<Guest>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum UpgradeStep {
    #[default]
    Waiting,
    /// Its VMs move away, because the host will reboot.
    Emptying,
    /// It hands over the leadership and the primary's role.
    Yielding,
    Installing,
    Rebooting,
    /// It must be as before: reachable, with the new version, and with its guests.
    Settling,
    /// Its VMs return.
    Returning,
    Done,
    /// After all nodes are done: see [`Renewal`].
    Renewing,
}

impl UpgradeStep {
    /// Whether it is this node's turn.
    pub fn is_under_way(self) -> bool {
        !matches!(self, UpgradeStep::Waiting | UpgradeStep::Done)
    }
}

/// A running guest, and how often it was started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Guest {
    pub vm: Uid,
    /// Only a leader of an earlier release reads it.
    pub epoch: u64,
    pub boot_generation: u64,
    pub restarts: u32,
}

/// What a host reports about its packages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostPackages {
    /// PVC's packages on this host.
    pub installed: Versions,
    /// The version of each of them that apt would install. Only if the host was asked to look for updates.
    pub offered: Versions,
    /// Number of other packages with updates. Only if the host was asked to look for updates.
    pub updates: u32,
    /// Why the host should reboot. Empty: it need not.
    pub reboot_due: String,
    /// Why the cluster can't install packages on this host. Empty: it can.
    pub problem: String,
    /// Why `offered` may be old. Empty: it is not.
    pub stale: String,
    /// The running daemon is not the installed one: it must be restarted.
    pub old_daemon: bool,
    /// Changes with each boot.
    pub boot: String,
    /// The last order that the host has accepted.
    pub order: Option<OrderReport>,
    pub can_build: Builds,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OrderReport {
    pub number: u64,
    pub state: OrderState,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OrderState {
    Running,
    Done,
    /// With the reason.
    Failed(String),
    /// The host has stopped in between.
    Interrupted,
}

/// What a host is to do. A host accepts only a higher number than that of its last order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PackageOrder {
    pub number: u64,
    pub work: PackageWork,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PackageWork {
    Install {
        versions: Versions,
        /// Also install the updates of all other packages.
        all: bool,
    },
    Reboot,
    Renew(Builds),
}

/// What the leader sees of the cluster besides its objects.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sight {
    /// The leader's clock.
    pub now: Timestamp,
    pub leader: Option<Name>,
    /// The members of Raft that vote, and whether each one answers and has caught up.
    pub voters: BTreeMap<Name, bool>,
    /// The voters are being changed.
    pub changing: bool,
    /// The nodes that may run guests: all that this leader does not know to be empty.
    pub with_guests: BTreeSet<Name>,
    /// The answers of hosts about their packages.
    pub hosts: BTreeMap<Name, HostPackages>,
}

/// Why an upgrade, or a node's turn, can't begin or go on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Obstacle {
    pub why: String,
    /// A command that helps.
    pub help: String,
}

impl Obstacle {
    pub fn new(why: impl Into<String>, help: impl Into<String>) -> Self {
        Obstacle { why: why.into(), help: help.into() }
    }

    /// The same, with the node's name.
    #[must_use]
    pub fn of(self, node: &Name) -> Self {
        Obstacle { why: format!("node {node}: {}", self.why), ..self }
    }
}

impl World {
    /// The last upgrade. None: there was none.
    pub fn last_upgrade(&self) -> Option<&Upgrade> {
        self.cluster.as_ref()?.status.upgrade.as_ref()
    }

    /// Whether an upgrade replaces the node's daemon, or has stopped there. A silent daemon is no sign of a sick host then.
    pub fn is_upgrading(&self, node: &Name) -> bool {
        let turn = self.open_upgrade().and_then(|upgrade| upgrade.nodes.get(node));
        turn.is_some_and(|turn| matches!(turn.step, UpgradeStep::Installing | UpgradeStep::Settling))
    }

    /// The upgrade that is under way or has stopped in between.
    pub fn open_upgrade(&self) -> Option<&Upgrade> {
        self.last_upgrade().filter(|upgrade| upgrade.phase != UpgradePhase::Over)
    }
}

impl Upgrade {
    /// The node that is being upgraded.
    pub fn current(&self) -> Option<(&Name, &NodeUpgrade)> {
        self.nodes.iter().find(|(_, node)| node.step.is_under_way())
    }

    /// What messages call it.
    pub fn noun(&self) -> &'static str {
        if self.back { "rollback" } else { "upgrade" }
    }

    /// The commands that help when it has stopped.
    pub fn ways_on(&self) -> &'static str {
        if self.back {
            "pvc cluster upgrade --rollback or --cancel"
        } else {
            "pvc cluster upgrade --continue, --rollback or --cancel"
        }
    }

    /// The order that the host `node` is to carry out now.
    pub fn order_of(&self, node: &Name) -> Option<PackageOrder> {
        let node = self.nodes.get(node)?;
        let work = match node.step {
            UpgradeStep::Installing => PackageWork::Install {
                versions: node.to.clone(),
                all: self.options.all_packages && !self.back,
            },
            UpgradeStep::Rebooting => PackageWork::Reboot,
            UpgradeStep::Renewing => PackageWork::Renew(self.renewal.as_ref()?.ordered),
            _ => return None,
        };
        Some(PackageOrder { number: node.order, work })
    }

    /// What the host would have to install. Empty: nothing of PVC.
    pub fn wanted(&self, node: &NodeUpgrade, host: &HostPackages) -> Versions {
        let target = |package: &String| match self.back {
            true => node.from.get(package).cloned(),
            // apt may offer an even newer version by now. All nodes get the same one.
            false if host.offered.get(DAEMON) == Some(&self.version) => host.offered.get(package).cloned(),
            false => Some(self.version.clone()),
        };
        if !self.back && host.offered.get(DAEMON) != Some(&self.version) && has(host, &self.version) {
            return Versions::new();
        }
        let wanted = host.installed.iter().filter_map(|(package, version)| {
            let target = target(package)?;
            (target != *version).then(|| (package.clone(), target))
        });
        wanted.collect()
    }

    /// The version that a rollback takes away. None: the nodes had it before, as with a mere reboot.
    pub fn rejected_version(&self) -> Option<&str> {
        let mut earlier = self.nodes.values().filter_map(|node| node.from.get(DAEMON));
        let is_new = earlier.any(|version| *version != self.version);
        (self.back && is_new).then_some(&self.version)
    }
}

/// Whether the host has this version of the daemon.
pub fn has(host: &HostPackages, version: &str) -> bool {
    host.installed.get(DAEMON).is_some_and(|installed| installed == version)
}

/// The nodes in the order of their turns: hypervisors, coordinators, the primary, the leader.
pub fn in_order<'w, 'n>(
    world: &'w World,
    sight: &Sight,
    names: impl Iterator<Item = &'n Name>,
) -> Vec<&'w Node> {
    let mut nodes: Vec<&Node> = names.filter_map(|name| world.nodes.get(name).map(AsRef::as_ref)).collect();
    let rank = |node: &Node| {
        let name = &node.meta.name;
        let votes = node.spec.role == NodeRole::Coordinator && !node.spec.standby;
        let primary = world.primary().is_some_and(|primary| primary.node == *name);
        (sight.leader.as_ref() == Some(name), primary, votes, node.spec.role == NodeRole::Coordinator)
    };
    nodes.sort_by_key(|node| (rank(node), node.meta.name.clone()));
    nodes
}

/// The version of PVC that apt offers on all these hosts.
pub fn common_offer(hosts: &BTreeMap<Name, HostPackages>) -> Result<String, Obstacle> {
    let offers: BTreeSet<(&str, &Name)> =
        hosts.iter().filter_map(|(name, host)| Some((host.offered.get(DAEMON)?.as_str(), name))).collect();
    let versions: BTreeSet<&str> = offers.iter().map(|(version, _)| *version).collect();
    match (versions.first(), versions.len()) {
        (None, _) => Err(Obstacle::new(
            "no node that answers knows a version of pvcd",
            "check that the hosts have an apt repository with pvcd",
        )),
        (Some(version), 1) => Ok((*version).to_owned()),
        _ => {
            let said = |version: &&str| {
                let on =
                    offers.iter().filter(|(offered, _)| offered == version).map(|(_, node)| node.to_string());
                format!("{version} on {}", on.collect::<Vec<_>>().join(", "))
            };
            let said: Vec<String> = versions.iter().map(said).collect();
            Err(Obstacle::new(
                format!("apt does not offer the same version of pvcd everywhere: {}", said.join("; ")),
                "use --packages, or give all hosts the same apt repository",
            ))
        }
    }
}
