//! Upgrades of the nodes' packages by the leader's controller: leaders change and die on the way.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use pvc_coordinator::core::packages::{Packages, PackagesError, Question};
use pvc_coordinator::core::{Coordinator, CoordinatorOptions};
use pvc_model::feature::OURS;
use pvc_model::node::{NodeFacts, NodeRole};
use pvc_model::task::TaskState;
use pvc_model::upgrade::{
    HostPackages, OrderReport, OrderState, PackageOrder, PackageWork, Sight, UpgradeOptions, UpgradePhase,
};
use pvc_model::{Command, Name, World};
use pvc_proto::v1;
use pvc_proto::v1::cluster_service_server::ClusterService;
use tokio::time::{sleep, timeout};

use super::cluster::{Cluster, beat, name, options};
use super::test_api::{TestApi, admin, refused};

const COORDINATORS: [&str; 3] = ["hv1", "hv2", "hv3"];

#[derive(Clone, Debug)]
struct Host {
    version: String,
    order: Option<OrderReport>,
}

/// Simulated hosts: each finishes an installation two seconds after its order.
#[derive(Default)]
struct Site {
    hosts: Mutex<BTreeMap<Name, Host>>,
    coordinators: Mutex<Vec<Coordinator>>,
    /// The hosts in the order of their orders, and who led at that time.
    ordered: Mutex<Vec<(Name, Name)>>,
}

impl fmt::Debug for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Site")
    }
}

fn leading(site: &Site) -> Option<Coordinator> {
    site.coordinators.lock().iter().find(|coordinator| coordinator.leading().is_some()).cloned()
}

/// The node's daemon has started, and reports its feature level.
async fn starts(site: &Site, node: &Name) {
    loop {
        if let Some(leader) = leading(site) {
            let session = leader.world().nodes[node].status.session + 1;
            let facts = NodeFacts { cpus: 4, memory_mib: 4096, level: OURS.newest, ..NodeFacts::default() };
            if leader.report(node, session, vec![], vec![], Some(facts), None).await.is_ok() {
                return;
            }
        }
        sleep(Duration::from_millis(100)).await;
    }
}

#[derive(Clone, Debug)]
struct FakePackages(Arc<Site>);

#[async_trait]
impl Packages for FakePackages {
    async fn look(&self, node: &Name, _: &str, question: &Question) -> Result<HostPackages, PackagesError> {
        let host = self.0.hosts.lock().get(node).cloned();
        let host = host.ok_or_else(|| PackagesError::Silent("it is off".to_owned()))?;
        let versions = |version: &str| BTreeMap::from([("pvcd".to_owned(), version.to_owned())]);
        Ok(HostPackages {
            installed: versions(&host.version),
            offered: if question.refresh { versions("2") } else { BTreeMap::new() },
            order: host.order,
            ..HostPackages::default()
        })
    }

    async fn order(&self, node: &Name, _: &str, order: &PackageOrder) -> Result<(), PackagesError> {
        let leader = leading(&self.0).and_then(|leader| leader.leader()).expect("a leader gives orders");
        self.0.ordered.lock().push((node.clone(), leader));
        let report = |state| Some(OrderReport { number: order.number, state });
        self.0.hosts.lock().get_mut(node).expect("a host").order = report(OrderState::Running);
        let (site, node, order) = (self.0.clone(), node.clone(), order.clone());
        let done = report(OrderState::Done);
        tokio::spawn(async move {
            sleep(Duration::from_secs(2)).await;
            let PackageWork::Install { versions, .. } = order.work else { panic!("no reboot was asked for") };
            let host = Host { version: versions["pvcd"].clone(), order: done };
            site.hosts.lock().insert(node.clone(), host);
            starts(&site, &node).await;
        });
        Ok(())
    }
}

fn prepared() -> (Arc<Site>, CoordinatorOptions) {
    let site = Arc::new(Site::default());
    let options = CoordinatorOptions { packages: Arc::new(FakePackages(site.clone())), ..options() };
    (site, options)
}

/// The hosts are there, and the cluster reaches the newest feature level.
async fn up(site: &Arc<Site>, cluster: &Cluster, nodes: &[&str]) {
    *site.coordinators.lock() = cluster.coordinators.values().cloned().collect();
    for node in nodes {
        site.hosts.lock().insert(name(node), Host { version: "1".to_owned(), order: None });
        starts(site, &name(node)).await;
    }
    let (_, leader) = cluster.leader().await;
    let risen = |world: &World| world.level() == OURS.newest;
    timeout(Duration::from_secs(30), leader.worlds().wait_for(risen))
        .await
        .expect("in time")
        .expect("a world");
}

async fn ended(cluster: &Cluster) -> World {
    for _ in 0..4_000 {
        let world = cluster.leader().await.1.world();
        if world.last_upgrade().is_some_and(|upgrade| upgrade.phase != UpgradePhase::Running) {
            return world;
        }
        sleep(Duration::from_millis(500)).await;
    }
    panic!("the upgrade does not end: {:?}", cluster.leader().await.1.world().last_upgrade());
}

#[tokio::test(start_paused = true)]
async fn the_leader_hands_over_before_its_own_turn() {
    let (site, options) = prepared();
    let api = TestApi::with(options).await;
    up(&site, &api.cluster, &COORDINATORS).await;
    let first = api.leading().await.node;
    let plan = api.info().await.plan_upgrade(admin(v1::PlanUpgradeRequest::default())).await.expect("a plan");
    let plan = plan.into_inner();
    assert_eq!(plan.problem, "");
    assert!(
        plan.nodes
            .iter()
            .all(|node| node.installed == "1" && node.available == "2" && node.problem.is_empty()),
        "{plan:?}"
    );
    assert_eq!(plan.nodes.last().map(|node| node.node.as_str()), Some(first.as_str()), "the leader is last");

    let begin = || admin(v1::UpgradeClusterRequest::default());
    let task = api.info().await.upgrade_cluster(begin()).await.expect("begun").into_inner();
    assert_eq!((task.kind.as_str(), task.subject.as_str()), ("cluster.upgrade", "cluster"));
    let world = ended(&api.cluster).await;
    let task = world.task(&world.last_upgrade().expect("one").task).expect("a task").clone();
    assert_eq!((task.state, task.message.as_str()), (TaskState::Succeeded, "all 3 nodes have pvcd 2"));
    let ordered = site.ordered.lock().clone();
    assert_eq!(ordered.len(), 3, "{ordered:?}");
    assert_eq!(ordered.last().map(|(node, _)| node), Some(&first), "{ordered:?}");
    assert!(ordered.iter().all(|(node, leader)| node != leader), "no leader restarts: {ordered:?}");
    assert_eq!(refused(api.info().await.upgrade_cluster(begin()).await).1, "upgrade-due");
}

#[tokio::test(start_paused = true)]
async fn another_leader_goes_on() {
    let (site, options) = prepared();
    let cluster = Cluster::three_with(options).await;
    let nodes = ["hv1", "hv2", "hv3", "hv4", "hv5"];
    for node in &nodes[3..] {
        cluster.enrol(node, NodeRole::Hypervisor).await;
    }
    let all: Vec<Coordinator> = cluster.coordinators.values().cloned().collect();
    let silent = cluster.silent.clone();
    tokio::spawn(async move {
        for sequence in 1..u64::MAX {
            for node in nodes.iter().filter(|node| !silent.read().contains(&name(node))) {
                all.iter().for_each(|there| drop(there.heartbeat(&name(node), beat(sequence))));
            }
            sleep(Duration::from_millis(500)).await;
        }
    });
    up(&site, &cluster, &nodes).await;
    sleep(Duration::from_secs(5)).await;
    let (id, leader) = cluster.leader().await;
    let hosts = nodes.iter().map(|node| {
        let versions = |version: &str| BTreeMap::from([("pvcd".to_owned(), version.to_owned())]);
        let host =
            HostPackages { installed: versions("1"), offered: versions("2"), ..HostPackages::default() };
        (name(node), host)
    });
    let sight = Box::new(Sight { hosts: hosts.collect(), ..Sight::default() });
    let begin =
        Command::BeginUpgrade { options: UpgradeOptions::default(), nodes: Default::default(), sight };
    leader.submit(begin, "admin/test", None).await.expect("begun");
    while site.ordered.lock().is_empty() {
        sleep(Duration::from_millis(100)).await;
    }
    let dead = leader.leader().expect("its name");
    site.hosts.lock().remove(&dead);
    cluster.silent.write().insert(dead.clone());
    site.coordinators.lock().retain(|coordinator| coordinator.store().options().me.id != id);
    cluster.kill(id).await;

    let world = ended(&cluster).await;
    let upgrade = world.last_upgrade().expect("one");
    assert_eq!(upgrade.phase, UpgradePhase::Stopped);
    let ordered: Vec<Name> = site.ordered.lock().iter().map(|(node, _)| node.clone()).collect();
    assert_eq!(ordered, [name("hv4"), name("hv5")], "{}", upgrade.reason);
}
