//! The coordinator in this daemon: its store, its core and its services; how it founds a cluster, joins one, and hands
//! over leadership.
//!
//! ```text
//! store exists ───────────────────────────────▶ take part as before
//! store empty, mark /etc/pvc/found-once ─────▶ found the cluster, enrol this node, remove the mark
//! store empty, no mark, member id 1 ─────────▶ refuse to start: the founder's disk was wiped
//! store empty, no mark, another member id ───▶ ask to become a voter or a standby
//! permanently refused by the others ─────────▶ do not open the store: the host acts as a hypervisor
//! ```
//! `pvc-bootstrap init` writes the mark once, before it makes the cluster's CA. So a wiped disk has no mark. If the
//! disk of another coordinator was wiped, it asks to join again, and the leader sees from its incarnation what
//! happened.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use axum::Router;
use pvc_client::{Coordinators, KeepAlive};
use pvc_coordinator::audit::AuditLog;
use pvc_coordinator::auth_layer::AuthLayer;
use pvc_coordinator::bmc_relay::PeerBmcRelay;
use pvc_coordinator::core::{Coordinator, CoordinatorOptions, SystemEnvironment, any_next_leader};
use pvc_coordinator::host_packages::DaemonPackages;
use pvc_coordinator::peers::Peers;
use pvc_coordinator::raft_proof::Proof;
use pvc_coordinator::raft_transport::RaftTransport;
use pvc_coordinator::services::{Holders, Shared};
use pvc_host::daemon_config::{DaemonConfig, EXPELLED_MARK, FOUND_MARK, store_id};
use pvc_identity::{Ca, TlsStore, Vault};
use pvc_model::node::NodeRole;
use pvc_model::{Command, Name};
use pvc_proto::internal::v1::BecomeMemberRequest;
use pvc_proto::internal::v1::join_service_client::JoinServiceClient;
use raft_store::{Engine, FoundError, Member, OpenError, Options, Store, Timing};
use tokio_util::sync::CancellationToken;
use tonic::Code;

use super::expelled::Expelled;
use super::host_service::HostCalls;
use super::metrics::Gauges;
use super::outside::Internet;
use super::rule_check::Nft;
use super::serve;
use super::threads::Threads;
use crate::ceph::CephCluster;
use crate::enrollment::{self, StoredImage};
use crate::power::BmcPower;

/// Member ID of the node that founds the cluster.
const FOUNDER: u64 = 1;
const ASK_AGAIN: Duration = Duration::from_secs(1);
/// How long a stopping daemon waits until another voter has taken over leadership.
const HAND_OVER: Duration = Duration::from_secs(3);
const LAST_WRITE: Duration = Duration::from_secs(2);

pub struct CoordinatorPart {
    shared: Shared,
    peers: Peers,
    mark: Option<PathBuf>,
    transport: Arc<RaftTransport>,
    expelled_mark: PathBuf,
    /// Ends when the last entries are written.
    audit: tokio::task::JoinHandle<()>,
}

impl CoordinatorPart {
    /// Opens the store. Fails if the content of the disk is not as expected.
    pub async fn open(
        config: &DaemonConfig,
        tls: &Arc<TlsStore>,
        threads: &Threads,
        closing: &CancellationToken,
    ) -> anyhow::Result<Self> {
        let node: Name = config.node.parse().context("node")?;
        let ca_dir = config.ca_dir.clone().context("a coordinator needs ca_dir")?;
        Ca::load(&ca_dir.join("root.pem"), &ca_dir.join("root.key"))
            .with_context(|| format!("the cluster's CA in {} can't be used", ca_dir.display()))?;
        let mark = found_mark(config)?;
        let dir = config.data_dir.join("store");
        let empty = std::fs::read_dir(&dir).map_or(true, |mut entries| entries.next().is_none());
        if empty && mark.is_none() && config.member_id == FOUNDER {
            bail!(
                "the store in {} is empty, but this coordinator has already created its cluster: its data \
                 was lost. {}",
                dir.display(),
                lost_voter(&node)
            );
        }
        std::fs::create_dir_all(&dir).with_context(|| format!("could not create {}", dir.display()))?;
        let peers = Peers::new(tls.clone(), KeepAlive::NODE);
        let names: HashMap<String, Name> = config
            .coordinators
            .iter()
            .filter_map(|c| Some((c.address.to_string(), c.node.parse().ok()?)))
            .collect();
        let store_id = store_id(&config.cluster_id, config.recoveries);
        let transport =
            RaftTransport::new(peers.clone(), threads.raft.clone(), &store_id, config.member_id, names);
        transport.prove_by(Proof::new(Vault::new(&ca_dir), node.clone()));
        let me = Member::new(config.member_id, config.listen.to_string());
        let options = store_options(config, Options::new(Engine::Disk { dir }, me, &store_id));
        let store = match threads.raft.spawn(Store::open(options, transport.clone())).await? {
            Ok(store) => store,
            Err(error @ (OpenError::LogMissing { .. } | OpenError::LogDamaged { .. })) => {
                return Err(error).with_context(|| lost_voter(&node));
            }
            Err(error) => return Err(error).context("could not open the store"),
        };
        let options = CoordinatorOptions {
            recoveries: config.recoveries,
            lease: store_timing(config.store.patience).election_max,
            sync_limit: Duration::from_millis(config.store.fsync_limit_ms.into()),
            power: Arc::new(BmcPower::new(&ca_dir)),
            bmc_relay: Some(Arc::new(PeerBmcRelay(Arc::new(peers.clone())))),
            ceph: Arc::new(CephCluster::new(&ca_dir)),
            rules: Arc::new(Nft),
            packages: Arc::new(DaemonPackages(Arc::new(peers.clone()))),
            decisions: Some(threads.decisions.clone()),
            background: Some(threads.api.clone()),
            ..CoordinatorOptions::default()
        };
        let core = match Coordinator::start(store.clone(), Arc::new(SystemEnvironment), options) {
            Ok(core) => core,
            Err(error) => {
                store.shutdown().await;
                return Err(error.into());
            }
        };
        transport.know(core.clone());
        let shared = Shared {
            core,
            node,
            cluster_id: config.cluster_id.clone(),
            vault: Vault::new(&ca_dir),
            hosts: Arc::new(peers.clone()),
            holders: Holders::default(),
            renewals: Default::default(),
            rotation: Default::default(),
            usage: Default::default(),
            lists: Default::default(),
            audit: AuditLog::new(config.data_dir.join("audit").join(&config.cluster_id)),
            quorum: Default::default(),
            outside: Arc::new(Internet { host: config.node.clone() }),
            image: Arc::new(StoredImage::of(config)),
            closing: closing.clone(),
        };
        threads
            .api
            .spawn(pvc_coordinator::services::Usages(shared.clone()).collect(config.data_dir.join("usage")));
        let audit = threads.api.spawn(shared.audit.clone().keep_writing(shared.clone()));
        threads.api.spawn(pvc_coordinator::services::watch_quorum(
            shared.clone(),
            config.data_dir.join("last-quorum"),
        ));
        threads.api.spawn(pvc_coordinator::services::warn_of_lost_quorum(shared.clone()));
        threads.api.spawn(pvc_coordinator::services::run_controllers(shared.clone()));
        let copying = enrollment::keep_copying(
            config.data_dir.join(pvc_host::new_host_image::FOLDER),
            shared.clone(),
            peers.clone(),
        );
        threads.api.spawn(closing.clone().run_until_cancelled_owned(copying));
        let expelled_mark = config.data_dir.join(EXPELLED_MARK);
        Ok(CoordinatorPart { shared, peers, mark, transport, expelled_mark, audit })
    }

    pub fn core(&self) -> &Coordinator {
        &self.shared.core
    }

    pub fn shared(&self) -> &Shared {
        &self.shared
    }

    pub fn peers(&self) -> &Peers {
        &self.peers
    }

    /// All services of this daemon, behind the coordinator's auth layer.
    pub fn router(&self, host: HostCalls, gauges: Gauges) -> Router {
        self.peers.set_own(Arc::new(host.clone()));
        let routes = pvc_coordinator::services::routes(serve::common(host), &self.shared);
        let router = serve::with_metrics(routes, gauges);
        let auth = AuthLayer::new(self.shared.clone(), self.peers.clone());
        auth.until(self.transport.expelled()).guard(router)
    }

    /// Lets new hosts boot from the network while the enrollment is open. `site`: this host's devices.
    pub fn new_hosts(&self, config: &DaemonConfig, site: &pvc_network::Site) -> enrollment::Server {
        let deps = enrollment::Deps {
            coordinator: self.shared.clone(),
            image: StoredImage::of(config),
            listen: config.listen,
            device: site.cluster_device.clone(),
        };
        enrollment::Server::new(deps, &site.run_dir)
    }

    /// Founds the cluster or asks to become a voter, if that has not been done yet. The server must be listening
    /// already.
    pub async fn begin(
        &self,
        config: &DaemonConfig,
        cluster: &Coordinators,
        stop: &CancellationToken,
    ) -> anyhow::Result<()> {
        if let Some(mark) = &self.mark {
            self.found(config).await?;
            // The cluster is founded, and that is durable. Remove the mark, so that it is never founded again.
            pvc_host::durable_file::remove(mark)?;
            return Ok(());
        }
        let votes = {
            let status = self.core().store().status();
            let status = status.borrow();
            status.members.iter().any(|m| m.member.id == config.member_id && m.voter)
        };
        if !votes {
            let asking = ask_to_vote(config.node.clone(), config.member_id, cluster.clone());
            tokio::spawn(stop.clone().run_until_cancelled_owned(asking));
        }
        Ok(())
    }

    async fn found(&self, config: &DaemonConfig) -> anyhow::Result<()> {
        let core = self.core();
        match core.store().found().await {
            Ok(()) => tracing::info!(cluster = %config.cluster_id, "created the cluster"),
            // An earlier start founded the cluster and was interrupted afterwards.
            Err(FoundError::AlreadyFounded) => {}
            Err(error) => return Err(error.into()),
        }
        core.leadership().wait_for(Option::is_some).await.context("the store has stopped")?;
        let command = Command::FoundNode {
            name: self.shared.node.clone(),
            address: config.listen.to_string(),
            member_id: config.member_id,
        };
        let actor = format!("node/{}", self.shared.node);
        core.submit(command, &actor, None).await.context("could not add the first node")?;
        Ok(())
    }

    /// Transfers leadership to another voter before this one stops, so that no election is needed.
    pub async fn hand_over(&self) {
        let store = self.core().store();
        let next = any_next_leader(store, &self.core().world());
        let (Some(next), true) = (next, self.core().leading().is_some()) else { return };
        match tokio::time::timeout(HAND_OVER, store.hand_over(next)).await {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => tracing::warn!(%error, "could not transfer the leadership"),
            Err(_) => tracing::warn!("no other coordinator took over the leadership in time"),
        }
    }

    /// Stores the refusal of the other coordinators, so that the next start does not open the store.
    fn keep_expelled(&self, said: &str) -> anyhow::Result<()> {
        let world = self.core().world();
        let others = world
            .nodes
            .values()
            .filter(|node| node.spec.role == NodeRole::Coordinator && node.meta.name != self.shared.node);
        let coordinators = others.filter_map(|node| {
            let address = node.status.address.parse().ok()?;
            Some(pvc_host::daemon_config::Coordinator { node: node.meta.name.to_string(), address })
        });
        let member_id = self.core().store().options().me.id;
        let kept = Expelled { said: said.to_owned(), member_id, coordinators: coordinators.collect() };
        let text = toml::to_string(&kept).context("texts and tables can be written as TOML")?;
        Ok(pvc_host::durable_file::write(&self.expelled_mark, text.as_bytes(), 0o644)?)
    }

    pub async fn close(self) {
        self.shared.closing.cancel();
        drop(tokio::time::timeout(LAST_WRITE, self.audit).await);
        self.shared.core.stop().await;
        self.shared.core.store().shutdown().await;
    }
}

/// The store's options from the configuration.
fn store_options(config: &DaemonConfig, options: Options) -> Options {
    let checkpoint = raft_store::Checkpoint {
        entries: config.store.checkpoint_entries,
        bytes: config.store.checkpoint_mib << 20,
        ..options.checkpoint
    };
    Options { timing: store_timing(config.store.patience), checkpoint, keep_format: true, ..options }
}

/// The default timing, with all timeouts multiplied by `patience`.
fn store_timing(patience: u32) -> Timing {
    let Timing { heartbeat, election_min, election_max, snapshot } = Timing::default();
    Timing {
        heartbeat: heartbeat * patience,
        election_min: election_min * patience,
        election_max: election_max * patience,
        snapshot,
    }
}

/// Help for a coordinator whose data can't be used.
fn lost_voter(node: &Name) -> String {
    format!(
        "a coordinator that has lost its data must not vote again. If the other coordinators work, run there \
         `pvc cluster voter remove {node}`, `pvc node remove {node}` and `pvc token join`, and then on this \
         host `pvc-bootstrap rejoin` with that token. Otherwise restore a backup"
    )
}

/// The mark that allows founding, if it exists and belongs to this cluster.
fn found_mark(config: &DaemonConfig) -> anyhow::Result<Option<PathBuf>> {
    let path = config.identity_dir.join(FOUND_MARK);
    match pvc_host::durable_file::read_text_if_there(&path)? {
        None => Ok(None),
        Some(_) if config.member_id != FOUNDER => {
            bail!("{} exists, but this node is not the first of its cluster: remove the file", path.display())
        }
        Some(text) if text.trim() == config.cluster_id => Ok(Some(path)),
        Some(text) => {
            bail!(
                "{} is for cluster {}, but this host belongs to cluster {}",
                path.display(),
                text.trim(),
                config.cluster_id
            )
        }
    }
}

/// Asks the leader until this member votes or stands by, or until the leader refuses it permanently.
async fn ask_to_vote(node: String, member_id: u64, cluster: Coordinators) {
    let mut told = String::new();
    loop {
        let request =
            BecomeMemberRequest { node: node.clone(), member_id, level: pvc_model::feature::OURS.newest };
        let status = match JoinServiceClient::new(cluster.clone()).become_member(request).await {
            Ok(answer) if answer.get_ref().voter => return tracing::info!("this coordinator votes"),
            Ok(_) => return tracing::info!("this coordinator is a standby"),
            Err(status) => status,
        };
        // A later attempt would be refused too.
        let refused =
            matches!(status.code(), Code::FailedPrecondition | Code::PermissionDenied | Code::NotFound);
        if refused {
            tracing::error!(reason = status.message(), "this coordinator does not become a voter");
            return;
        }
        if told != status.message() {
            tracing::info!(reason = status.message(), "not a voter yet; asking again");
            told = status.message().to_owned();
        }
        tokio::time::sleep(ASK_AGAIN).await;
    }
}

/// Resolves when the store can't go on: the process must be started again.
pub async fn failed(part: Option<&CoordinatorPart>) -> anyhow::Error {
    let Some(part) = part else { return std::future::pending().await };
    let mut expelled = part.transport.expelled();
    tokio::select! {
        said = expelled.wait_for(Option::is_some) => {
            let said = said.ok().and_then(|said| said.clone()).unwrap_or_default();
            if let Err(error) = part.keep_expelled(&said) {
                tracing::error!(%error, "the refusal of the other coordinators could not be stored");
            }
            anyhow::anyhow!("the other coordinators permanently refuse this host's copy of the state: {said}")
        }
        error = stopped(part) => error,
        error = part.core().outdated() => error.into(),
    }
}

async fn stopped(part: &CoordinatorPart) -> anyhow::Error {
    let mut status = part.core().store().status();
    let failed = status.wait_for(|status| status.is_fatal()).await;
    match failed {
        Ok(status) => {
            let alarms: Vec<String> = status.alarms.iter().map(ToString::to_string).collect();
            anyhow::anyhow!("the store has stopped: {}", alarms.join("; "))
        }
        Err(_) => anyhow::anyhow!("the store has stopped"),
    }
}
