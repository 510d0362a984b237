//! The daemon as a whole. It starts configuration, identity, store, core, server and agent in this order, and stops
//! them in the reverse order.
//!
//! What must never happen here: ending a guest because the daemon starts, stops or fails; founding a cluster or voting
//! with a disk that was wiped.

pub mod check;
pub(crate) mod config;
mod contacts;
mod coordinator;
mod description;
mod ending;
mod expelled;
mod guest_agent;
mod guest_stream;
mod host_auth;
mod host_ceph;
mod host_service;
mod host_storage;
mod journal;
mod link;
pub mod logs;
mod memory;
mod metrics;
mod networks;
mod outside;
mod overdue;
mod renewal;
mod rule_check;
mod serial_log;
mod serve;
pub mod starts;
pub(crate) mod system;
mod systemd;
mod threads;
mod unwritable;
mod usage;

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use pvc_client::{Coordinators, KeepAlive, Options, Trust};
use pvc_host::daemon_config::{DaemonConfig, Role};
use pvc_identity::{ExpectedPeer, TlsStore};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::agent::heartbeat;
use crate::agent::incarnation::Incarnation;
use crate::agent::lease::Lease;
use crate::agent::view::NodeView;
use crate::agent::{Agent, AgentError, Deps, Settings};
use crate::ceph;
use crate::enrollment::StoredImage;
use crate::guard;
use crate::guard::socket::SocketPort;
use crate::heartbeat_thread::HeartbeatThread;
use crate::hypervisor::libvirt::{Libvirt, LibvirtConfig};
use crate::hypervisor::{Hypervisor, VirtType};
use crate::images::Uploads;
use crate::layout::{self, Layouts};
use crate::leave::{self, Left};
use crate::packages::{Packages, Places};
use crate::primary::iproute::IpRoute;
use crate::primary::{self, Keeper, Record, RoleRequest};
use crate::storage::pools::{HostPlaces, PoolSet};
use coordinator::CoordinatorPart;
use host_service::{AgentView, HostCalls};
use link::ClusterLink;
use logs::LogTail;
use starts::Starts;
use threads::Threads;

/// An agent that the cluster has refused is started again after this time, because an administrator may have solved the
/// problem.
const AGENT_AGAIN: Duration = Duration::from_secs(30);

/// A daemon that can't continue keeps running for this long, so that the leader learns the reason. The time is enough
/// for an election, a heartbeat and its answer.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(3);

/// While VMs leave the host, systemd is repeatedly asked for this much more time. The remaining steps of the shutdown
/// fit into it.
const STOP_WITHIN: Duration = Duration::from_secs(60);

/// Runs the daemon until it is told to stop or can't continue. `tail`: its own log. `starts`: counts its recent starts.
pub async fn run(config_path: &Path, tail: LogTail, starts: Arc<Starts>) -> anyhow::Result<()> {
    let mut config = config::read(config_path)?;
    if let Some(trial) = Some(layout::trial_config(&config)).filter(|file| file.exists()) {
        config.network = config::read(&trial)?.network;
    }
    let expelled = match config.role {
        Role::Coordinator => expelled::before(&config)?,
        Role::Hypervisor => None,
    };
    if let Some(expelled) = &expelled {
        config.coordinators.retain(|known| known.node != config.node);
        config.coordinators.extend(expelled.coordinators.iter().cloned());
    }
    pvc_host::durable_file::make_directory(&config.data_dir, 0o755)?;
    let known = contacts::recall(&mut config);
    let has_unwritable_store = unwritable::gives_up_vote(&config);
    if has_unwritable_store {
        config.coordinators.retain(|known| known.node != config.node);
    }
    let tls = config::identity(&config)?;
    tracing::info!(node = %config.node, cluster = %config.cluster_id, version = env!("CARGO_PKG_VERSION"), "starting");
    memory::lock();
    let stop = CancellationToken::new();
    let closing = CancellationToken::new();

    let hypervisor: Arc<dyn Hypervisor> = Arc::new(Libvirt::new(LibvirtConfig {
        uri: config.hypervisor.uri.clone(),
        // libvirt's built-in test driver accepts no other type.
        domain_type: config.hypervisor.uri.starts_with("test:").then(|| "test".to_owned()),
        bridges_of: config.node.parse().ok().filter(|_| config.network.enabled),
        needs_kvm: config::virt_type(&config) == VirtType::Kvm,
        ..LibvirtConfig::default()
    }));
    let ceph = ceph::Places::of(&config.data_dir, &config.guard_dir);
    let pools = PoolSet::new(
        config::pools(&config)?,
        Some(HostPlaces { ceph: ceph.clone(), local: config.data_dir.join("pools") }),
    );
    let osds = Arc::new(ceph::Osds::new(ceph));
    let settings = host_settings(&config)?;
    let lease = Lease::default();
    let incarnation = Incarnation::load(&config.data_dir.join("incarnation"), &config.cluster_id)?;
    let keep_alive = match config.role {
        Role::Coordinator => KeepAlive::ASSIGNMENTS,
        Role::Hypervisor => KeepAlive::HYPERVISOR_ASSIGNMENTS,
    };
    let cluster = coordinators(&config, &tls, keep_alive, None);
    // If a coordinator answers a heartbeat late, others are asked at the same time.
    let pulse = coordinators(&config, &tls, KeepAlive::NODE, Some(heartbeat::ANSWER_SOON));
    let link = Arc::new(ClusterLink::new(cluster.clone(), pulse.clone(), known.clone()));
    let guard_port = Arc::new(SocketPort::of(&config.guard_dir));
    let beat = Arc::new(HeartbeatThread { guard: guard_port.clone() });
    let agent_view = AgentView::default();
    let uploads = Arc::new(Uploads::default());

    let threads = Threads::start(config.role == Role::Coordinator).context("could not start threads")?;
    let part = match (config.role, &expelled) {
        (Role::Coordinator, None) if has_unwritable_store => {
            tracing::error!(
                "the store's file system is full or read-only; until that ends, this host runs its VMs and has no vote"
            );
            None
        }
        (Role::Coordinator, None) => Some(CoordinatorPart::open(&config, &tls, &threads, &closing).await?),
        (Role::Coordinator, Some(expelled)) => {
            tracing::error!("{}", expelled::told(&config.node, &expelled.said));
            None
        }
        (Role::Hypervisor, _) => None,
    };
    let gauges = metrics::Gauges {
        coordinator: part.as_ref().map(|part| part.shared().clone()),
        lease: lease.clone(),
        view: agent_view.clone(),
    };
    let (seen, role_view) = watch::channel(Arc::default());
    let (requests, request) = watch::channel(RoleRequest::default());
    let core = part.as_ref().map(|part| part.shared().core.clone());
    let networks =
        networks::start(&config, link.clone(), lease.clone(), role_view.clone(), core, &threads).await?;
    layout::complete_kept();
    let host = HostCalls::new(host_service::Deps {
        meter: Default::default(),
        config_path: config_path.to_owned(),
        hypervisor: hypervisor.clone(),
        pools: pools.clone(),
        osds: osds.clone(),
        settings: settings.clone(),
        tail,
        inspector: networks.inspector.clone(),
        packages: Packages::new(Places::of_host(config.data_dir.join("packages"))),
        layouts: Layouts::new(config.clone(), config_path),
        measurer: crate::measure::Measurer {
            store_dir: config.data_dir.join("store"),
            fsync_limit: std::time::Duration::from_millis(config.store.fsync_limit_ms.into()),
            pools: pools.clone(),
            osds: osds.clone(),
            networks: networks.inspector.clone(),
        },
        view: agent_view.clone(),
        uploads: uploads.clone(),
        backups: crate::backup::BackupJobs::new(
            &system::own_program(),
            &config.data_dir,
            pools.clone(),
            uploads.clone(),
            hypervisor.clone(),
            settings.agent.clone(),
        ),
        closing: closing.clone(),
    });
    let keeping = primary::Deps {
        me: settings.node.clone(),
        link: link.clone(),
        lease: lease.clone(),
        view: role_view.clone(),
        addresses: Arc::new(IpRoute),
        record: floating_record(&config),
        networks: networks.health(),
        outside: networks.outside(),
    };
    let (keeper, floating) = Keeper::new(keeping, request);
    let guarding = guard::keeper::Deps {
        me: settings.node.clone(),
        link: link.clone(),
        lease: lease.clone(),
        view: role_view.clone(),
        port: guard_port,
    };
    let storage = ceph::daemons::Deps {
        me: settings.node.clone(),
        address: config.listen.ip(),
        view: role_view.clone(),
        osds,
    };
    let storage = tokio::spawn(ceph::daemons::CephDaemons::new(storage).run());
    tokio::spawn(contacts::keep(config.clone(), role_view.clone(), known.clone()));
    tokio::spawn(crate::backup::keep_cache_clean(config.data_dir.clone()));
    tokio::spawn(leave::power_off_when_ordered(role_view.clone(), system::is_service()));
    let (guard_stops, guard_stop) = watch::channel(false);
    let guard_keeper = tokio::spawn(guard::Keeper::new(guarding, guard_stop).run());
    let router = match &part {
        Some(part) => part.router(host, gauges),
        None => serve::host_router(host, gauges, known, tls.cluster_id()),
    };
    let server =
        serve::start(config.listen, tls.clone(), router.clone(), threads.clone(), stop.clone()).await?;
    let floating =
        serve::floating(floating, config.listen, tls.clone(), router, threads.clone(), stop.clone());
    let floating = tokio::spawn(floating);
    let keeper = threads.primary.spawn(keeper.run());
    if let Some(part) = &part {
        part.begin(&config, &cluster, &stop).await?;
    }
    let new_hosts = part.as_ref().map(|part| {
        let server = part.new_hosts(&config, &networks.inspector.site);
        tokio::spawn(server.run(stop.clone()))
    });
    let renewing = tokio::spawn(renewal::run(
        config.clone(),
        tls.clone(),
        cluster.clone(),
        part.as_ref().map(|part| part.peers().clone()),
        pulse,
        lease.clone(),
    ));
    let me = settings.node.clone();
    let leaving = leave::Deps {
        me: me.clone(),
        link: link.clone(),
        lease: lease.clone(),
        view: role_view.clone(),
        within: leave::HOLD_UP,
    };
    let (network_health, addresses) = (networks.told.clone(), networks.addresses.clone());
    let load = Arc::new(system::HostState { core: part.as_ref().map(|part| part.core().clone()) });
    let agent = tokio::spawn(act(
        move || Deps {
            me: settings.node.clone(),
            link: link.clone(),
            hypervisor: hypervisor.clone(),
            pools: pools.clone(),
            load: load.clone(),
            beat: beat.clone(),
            lease: lease.clone(),
            incarnation: incarnation.clone(),
            settings: settings.agent.clone(),
            uploads: uploads.clone(),
            network_health: network_health.clone(),
            addresses: addresses.clone(),
            request_id: Arc::new(pvc_client::request_id),
        },
        agent_view,
        seen,
    ));
    serve::ready();
    let began = starts.clone();
    tokio::spawn(async move {
        tokio::time::sleep(starts::WELL_AFTER).await;
        began.well();
    });

    let cause = tokio::select! {
        signal = system::asked_to_stop() => Ok(signal),
        failure = coordinator::failed(part.as_ref()) => Err(failure),
        () = unwritable::until_writable(&config), if has_unwritable_store => {
            Err(anyhow::anyhow!("the store is writable again, and needs a new start"))
        }
    };
    let limit = ending::Limit::begin(ending::WITHIN);
    match &cause {
        Ok(signal) => {
            starts.well();
            tracing::info!(signal, "stopping; the VMs keep running");
        }
        Err(failure) => tracing::error!(%failure, "pvcd can't continue; the VMs keep running"),
    }
    serve::stopping();
    if cause.is_err() {
        // The agent's heartbeats report the reason to the leader.
        tokio::time::sleep(SHUTDOWN_GRACE).await;
    }
    let down = cause.is_ok() && system::goes_down().await;
    if down {
        leave_in_order(leaving, &limit).await;
    }
    primary::stop(&requests, &me, role_view, down).await;
    if tokio::time::timeout(SHUTDOWN_GRACE, keeper).await.is_err() {
        tracing::error!("the floating address could not be removed in time");
    }
    networks.stop().await;
    guard::keeper::stop(&guard_stops, guard_keeper).await;
    agent.abort();
    storage.abort();
    renewing.abort();
    if let Some(part) = &part {
        part.hand_over().await;
    }
    closing.cancel();
    stop.cancel();
    server.finish().await;
    if let Some(new_hosts) = new_hosts {
        // A host that is installed meanwhile must not boot the installer again.
        let _ = tokio::time::timeout(SHUTDOWN_GRACE, new_hosts).await;
    }
    floating.abort();
    if let Some(part) = part {
        part.close().await;
    }
    tracing::info!("stopped");
    cause.map(drop)
}

/// The host shuts down with this daemon, so its VMs leave it first. A second request to stop ends the wait.
async fn leave_in_order(deps: leave::Deps, limit: &ending::Limit) {
    tracing::info!("the host is being shut down; its VMs leave it first");
    let holding_up = async {
        loop {
            serve::not_yet(STOP_WITHIN);
            limit.extend(STOP_WITHIN);
            tokio::time::sleep(STOP_WITHIN / 4).await;
        }
    };
    let asked_again = system::asked_to_stop();
    let left = tokio::select! {
        left = leave::leave(deps) => left,
        signal = asked_again => {
            return tracing::warn!(signal, "asked to stop again; the VMs that are left end with the host");
        }
        () = holding_up => unreachable!("it holds up for ever"),
    };
    match left {
        Left::Empty => tracing::info!("no VM runs here any more"),
        Left::Kept => tracing::info!("the VMs end with the host, and start again when it is back"),
        Left::NotInTime => tracing::error!("some VMs could not leave in time; they end with the host"),
        Left::Unheard(why) => {
            tracing::error!(why, "the VMs end with the host: no leader could move them away")
        }
    }
    serve::not_yet(STOP_WITHIN);
    limit.extend(ending::WITHIN);
}

/// Settings that both the host's services and the agent need.
#[derive(Clone)]
struct HostSettings {
    node: pvc_model::Name,
    agent: Settings,
}

/// It is not on the system disk, which may be read-only or hang. A daemon of 0.2.0 may have left it there.
fn floating_record(config: &DaemonConfig) -> Record {
    const FILE: &str = "floating-address";
    let earlier = config.data_dir.join(FILE);
    Record::at(&if earlier.exists() { earlier } else { config.guard_dir.join(FILE) })
}

fn host_settings(config: &DaemonConfig) -> anyhow::Result<HostSettings> {
    let named = |(network, address): (&String, &IpAddr)| -> anyhow::Result<(pvc_model::Name, IpAddr)> {
        Ok((network.parse().with_context(|| format!("networks: {network:?} is not a valid name"))?, *address))
    };
    let networks = config.networks.iter().map(named).collect::<anyhow::Result<_>>()?;
    let console_dir = config.console_dir.clone();
    std::fs::create_dir_all(&console_dir)
        .with_context(|| format!("could not create {}", console_dir.display()))?;
    let seeds_dir = config.guard_dir.join("seeds");
    std::fs::create_dir_all(&seeds_dir)
        .with_context(|| format!("could not create {}", seeds_dir.display()))?;
    Ok(HostSettings {
        node: config.node.parse().context("node is not a valid name")?,
        agent: Settings {
            virt_type: config::virt_type(config),
            console_dir,
            seeds_dir,
            migration_address: config.listen.ip().to_string(),
            image_proxy: config.hypervisor.image_proxy.clone(),
            starts_at_once: config.hypervisor.starts_at_once.max(1),
            reserved_memory_mib: config.hypervisor.reserved_memory_mib,
            ceph: Some(ceph::Places::of(&config.data_dir, &config.guard_dir)),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            kernel: system::kernel(),
            boot_id: system::boot_id(),
            system_uuid: config.system_uuid.clone().unwrap_or_else(system::board_uuid),
            networks,
            pool_directories: config::pool_directories(config)?,
            new_host_image: (config.role == Role::Coordinator).then(|| StoredImage::of(config)),
            firmware: crate::agent::firmware::Places::of_libvirt(),
        },
    })
}

/// A client of the coordinators. The agent and the renewal of certificates share one; the heartbeats have their own.
fn coordinators(
    config: &DaemonConfig,
    tls: &Arc<TlsStore>,
    keep_alive: KeepAlive,
    beside: Option<Duration>,
) -> Coordinators {
    let mut addresses: Vec<String> = config.coordinators.iter().map(|c| c.address.to_string()).collect();
    if config.role == Role::Coordinator && !addresses.contains(&config.listen.to_string()) {
        addresses.push(config.listen.to_string());
    }
    let trust = Trust::Mutual(tls.clone(), ExpectedPeer::AnyNode);
    let options = Options { keep_alive, beside, retry_busy: false, ..Options::default() };
    Coordinators::new(&addresses, trust, options)
}

/// Runs the agent. If the cluster refuses it, it is started again after a while. Meanwhile the guests are left as they
/// are.
async fn act(deps: impl Fn() -> Deps, view: AgentView, all: watch::Sender<Arc<NodeView>>) {
    loop {
        let (agent, mut seen) = Agent::new(deps());
        view.show(seen.clone());
        let passing_on = async {
            while seen.changed().await.is_ok() {
                all.send_replace(seen.borrow_and_update().clone());
            }
            std::future::pending().await
        };
        let error = tokio::select! {
            error = agent.run() => error,
            error = passing_on => error,
        };
        match &error {
            AgentError::Superseded { .. } => tracing::error!(%error, "the agent has stopped"),
            AgentError::Refused { .. } => tracing::error!(%error, "the agent can't start"),
        }
        tokio::time::sleep(AGENT_AGAIN).await;
    }
}
