//! Sets up this host's part of the client networks: which parts there are, what triggers them, and to whom they report.
//!
//! What must never happen here: a part that fails must not keep the daemon from starting. The failure is reported, and
//! the part is tried again.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use pvc_coordinator::core::Coordinator;
use pvc_host::daemon_config::DaemonConfig;
use pvc_model::Name;
use pvc_model::node::NetworkHealth;
use pvc_network::dhcp::Dhcp;
use pvc_network::dns::{Dns, Ports};
use pvc_network::firewall::{self, Firewall};
use pvc_network::frr::Frr;
use pvc_network::gateway::Gateway;
use pvc_network::links::Links;
use pvc_network::reconcile::{Health, ReconcileLoops};
use pvc_network::{Site, Wake};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;

use super::threads::Threads;
use crate::agent::SharedView;
use crate::agent::lease::Lease;
use crate::agent::link::CoordinatorLink;
use crate::network::{self, LeaseReporter, NetworkInspector};

/// If listening to the kernel's events has failed, it is started again after this time.
const LISTEN_AGAIN: Duration = Duration::from_secs(1);

/// How long the outside addresses may take to go when the daemon stops.
const LET_GO_WITHIN: Duration = Duration::from_secs(2);

/// The program that the DHCP servers call. It is installed in the same directory as this one.
const DHCP_EVENT: &str = "pvc-dhcp-event";

/// The networks are managed as long as this is held.
pub(super) struct Networks {
    loops: ReconcileLoops,
    /// The health that is reported to the leader.
    pub told: watch::Receiver<NetworkHealth>,
    /// The host's own addresses. None: not known yet.
    pub addresses: watch::Receiver<Option<Vec<IpAddr>>>,
    /// Answers the coordinators' questions about networks.
    pub inspector: NetworkInspector,
    /// Whether this host may have outside addresses.
    outside: watch::Receiver<bool>,
    stopping: watch::Sender<bool>,
    tasks: JoinSet<()>,
}

impl Networks {
    pub fn health(&self) -> watch::Receiver<Health> {
        self.loops.health()
    }

    /// Whether this host may have outside addresses. They move with the primary's role.
    pub fn outside(&self) -> watch::Receiver<bool> {
        self.outside.clone()
    }

    /// Stops managing the networks. Their present state stays as it is, except for the outside addresses: another host
    /// may take them over while nobody could remove them here.
    pub async fn stop(mut self) {
        self.stopping.send_replace(true);
        let gone = self.outside.wait_for(|held| !held);
        if tokio::time::timeout(LET_GO_WITHIN, gone).await.is_err() {
            tracing::error!("the external IPs of client networks could not be removed in time");
        }
        self.tasks.abort_all();
    }
}

/// Starts to manage the host's networks. Nothing is changed before there is a view.
pub(super) async fn start(
    config: &DaemonConfig,
    link: Arc<dyn CoordinatorLink>,
    lease: Lease,
    view: SharedView,
    coordinator: Option<Coordinator>,
    threads: &Threads,
) -> anyhow::Result<Networks> {
    let site = site(config).await?;
    let cluster = uuid::Uuid::parse_str(&config.cluster_id).map_or(0, |id| id.as_u128());
    let me = site.node.clone();
    let mut tasks = JoinSet::new();
    let (stop, stopping) = watch::channel(false);
    let deps = network::Deps { me: me.clone(), cluster, lease: lease.clone(), view: view.clone(), stopping };
    let (plan, planning) = network::planner(deps);
    tasks.spawn_on(planning, &threads.primary);
    let mut loops = ReconcileLoops::new(plan.clone());
    let (links, rules) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
    let gateway = Arc::new(Notify::new());
    let (dhcp, events) = Dhcp::new(&site);
    let firewall = Firewall::new(site.clone());
    let gateways = Gateway::behind_firewall(site.clone(), firewall.has_rules());
    tasks.spawn(hear_table(firewall.has_rules(), gateway.clone()));
    let mut outside = gateways.outside();
    let (found, obstacles) = watch::channel(network::Obstacles::new());
    let (readdressed, (own, addresses)) = (Arc::new(Notify::new()), watch::channel(None));
    let floating = super::floating_record(config);
    tasks.spawn(network::find_addresses(site.clone(), plan.clone(), floating, readdressed.clone(), own));
    let (publish, probed) = watch::channel(NetworkHealth::default());
    if config.network.enabled {
        let probes = network::Probes {
            site: site.clone(),
            plan: plan.clone(),
            view: view.clone(),
            lease,
            coordinator,
        };
        tasks.spawn(probes.run(publish));
        tasks.spawn(network::find_obstacles(me.clone(), plan.clone(), found));
        loops.add(Box::new(Links::new(site.clone())), links.clone());
        loops.add_on(Box::new(gateways), gateway.clone(), &threads.primary);
        loops.add(Box::new(firewall), rules.clone());
        loops.add_on(Box::new(Frr::new(site.clone())), Arc::default(), &threads.frr);
        loops.add_on(Box::new(dhcp), Arc::default(), &threads.dhcp);
        loops.add_on(Box::new(Dns::new(&site, Ports::default())), Arc::default(), &threads.dns);
        tasks.spawn(hear_devices([links, gateway, readdressed]));
        tasks.spawn(hear_rules(rules));
    } else {
        // Nobody would ever remove what an earlier daemon has left.
        outside = watch::channel(false).1;
        tracing::warn!("client networks are disabled on this host (enabled = false in [network])");
    }
    let inspector = NetworkInspector { site, plan: plan.clone() };
    tasks.spawn(LeaseReporter { me, link, view }.run(events));
    let (tell, told) = watch::channel(NetworkHealth::default());
    tasks.spawn(network::report_health(loops.health(), obstacles, probed, tell));
    Ok(Networks { loops, told, addresses, inspector, outside, stopping: stop, tasks })
}

async fn site(config: &DaemonConfig) -> anyhow::Result<Site> {
    let set = &config.network;
    let address = config.listen.ip();
    let cluster_device = match &set.cluster_device {
        Some(device) => device.clone(),
        None => pvc_network::device_of(address)
            .await
            .context("could not find the device of the cluster network")?
            .with_context(|| {
                format!("no device of this host has the address {address}: set cluster_device in [network]")
            })?,
    };
    let node: Name = config.node.parse().context("node is not a valid name")?;
    let program =
        std::env::current_exe().context("could not find this program's own file")?.with_file_name(DHCP_EVENT);
    Ok(Site {
        node,
        address,
        cluster_device,
        upstream_device: set.upstream_device.clone(),
        storage_device: set.storage_device.clone(),
        bridge_device: set.bridge_device.clone(),
        state_dir: config.data_dir.join("network"),
        run_dir: config.guard_dir.join("network"),
        frr_dir: set.frr_dir.clone(),
        frr_run_dir: set.frr_run_dir.clone(),
        frr_snippets_dir: set.frr_snippets.clone(),
        program,
    })
}

async fn hear_table(mut has_rules: watch::Receiver<bool>, gateway: Arc<Notify>) {
    while has_rules.changed().await.is_ok() {
        gateway.notify_one();
    }
}

async fn hear_devices(parts: [Arc<Notify>; 3]) {
    loop {
        match Wake::open() {
            Ok(mut wake) => {
                while wake.changed().await {
                    parts.iter().for_each(|part| part.notify_one());
                }
            }
            Err(error) => tracing::debug!(%error, "can't watch the kernel's network devices"),
        }
        tokio::time::sleep(LISTEN_AGAIN).await;
    }
}

async fn hear_rules(part: Arc<Notify>) {
    loop {
        let error = firewall::watch(Arc::clone(&part)).await;
        tracing::debug!(%error, "can't watch the kernel's firewall rules");
        tokio::time::sleep(LISTEN_AGAIN).await;
    }
}
