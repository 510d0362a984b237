//! The coordinators' real services and backup controllers, with simulated hosts and repositories in memory behind them.

mod backup_jobs;
mod connection;
pub mod packages;
pub mod repository;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use pvc_client::blocks::{self, BLOCK_BYTES};
use pvc_client::content::Checksum;
use pvc_coordinator::audit::AuditLog;
use pvc_coordinator::core::Coordinator;
use pvc_coordinator::outside::NoOutside;
use pvc_coordinator::services::{Caller, NewHostImage, Shared, Sink};
use pvc_identity::{Ca, Vault};
use pvc_model::{Role, Uid};
use pvc_node::agent::SharedView;
use pvc_node::images::{Refusal, Uploads, awaits_upload};
use pvc_proto::internal::v1::{HostUploadRequest, ImagePiece};
use pvc_proto::v1::{BlockRequest, FileExtent, UploadVolumeResponse};
use raft_store::Pause;
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Status};

use self::connection::SimHosts;
use self::repository::Repositories;
use super::context::SimContext;
use crate::simulated::CLUSTER;
use crate::simulated::clock::EPOCH_MS;
use crate::simulated::net::Place;
use crate::simulated::storage::contents::Version;

const CALL_TIMEOUT: Duration = Duration::from_secs(15);

/// Clones share them.
#[derive(Clone, Default)]
pub struct Services {
    pub repositories: Repositories,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// None: the coordinators run their cores alone.
    ca_dir: Option<PathBuf>,
    coordinators: BTreeMap<Place, Shared>,
    daemons: BTreeMap<Place, DaemonEnd>,
}

/// What the host service of a running daemon works with.
#[derive(Clone)]
pub struct DaemonEnd {
    pub place: Place,
    pub uploads: Arc<Uploads>,
    pub view: SharedView,
    pub gone: CancellationToken,
    pub pause: Pause,
}

impl DaemonEnd {
    /// Hands the agent a whole file with this content.
    pub async fn upload(&self, volume: Uid, version: Version, file_bytes: u64) -> Result<(), Refusal> {
        let data = version.to_head();
        let zero_bytes = file_bytes - data.len() as u64;
        let piece =
            HostUploadRequest { data: data.into(), zero_bytes, file_bytes, last: true, ..Default::default() };
        self.deliver(volume, piece).await.map(drop)
    }

    /// One run of a copy ahead: sends the file's first block, which has its content, if the copy has another one.
    pub async fn upload_blocks(
        &self,
        volume: Uid,
        version: Version,
        file_bytes: u64,
        is_final: bool,
    ) -> Result<(), Refusal> {
        let piece = |blocks| HostUploadRequest { file_bytes, blocks: Some(blocks), ..Default::default() };
        let mut block = version.to_head();
        block.resize(BLOCK_BYTES, 0);
        let compare = piece(BlockRequest { hash_from: Some(0), ..Default::default() });
        let Some(copy) = self.deliver(volume, compare).await?.hashes else { return Ok(()) };
        let mut checksum = Checksum::default();
        checksum.add(0, &block);
        checksum.pad_to(file_bytes);
        let differs = copy.offset != 0 || !copy.hashes.starts_with(&blocks::hash(&block));
        let extents = Vec::from_iter(
            differs.then(|| FileExtent { data: version.to_head().into(), ..Default::default() }),
        );
        let crc32 = if is_final { checksum.crc32() } else { String::new() };
        let last =
            HostUploadRequest { last: true, crc32, ..piece(BlockRequest { extents, hash_from: None }) };
        self.deliver(volume, last).await.map(drop)
    }

    async fn deliver(&self, volume: Uid, piece: HostUploadRequest) -> Result<UploadVolumeResponse, Refusal> {
        let is_expected = || {
            let view = self.view.borrow();
            let mut volumes = view.volumes().filter(|found| found.meta.uid == volume);
            !self.gone.is_cancelled() && volumes.any(|found| awaits_upload(found, &self.place.node()))
        };
        self.uploads.skip_hash(volume);
        self.uploads.deliver(volume, piece, is_expected).await
    }
}

struct NoImage;

#[async_trait]
impl NewHostImage for NoImage {
    async fn send(&self, _: Sink<ImagePiece>) -> Result<(), Status> {
        Err(Status::not_found("simulated coordinators have no image"))
    }
}

/// A request as the auth layer passes it on.
pub fn as_admin<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.extensions_mut().insert(Caller::new("admin/services", Some(Role::Admin)));
    request
}

impl Services {
    /// For the daemons that boot from now on. The folder has the CA that encrypts the repository's key.
    pub fn enable(&self) -> TempDir {
        let folder = TempDir::new().expect("a temporary folder");
        let now = jiff::Timestamp::from_millisecond(EPOCH_MS).expect("a time");
        let ca = Ca::create(&Uid::from_random(1).to_string(), now).expect("a CA");
        ca.save(&folder.path().join("root.pem"), &folder.path().join("root.key")).expect("the CA is saved");
        self.state.lock().ca_dir = Some(folder.path().to_owned());
        folder
    }

    pub fn vault(&self) -> Vault {
        Vault::new(self.state.lock().ca_dir.as_ref().expect("the services are enabled"))
    }

    /// For the host's console logs and seed disks. None: the services are not enabled.
    pub fn host_folder(&self, place: Place) -> Option<PathBuf> {
        let folder = self.state.lock().ca_dir.as_ref()?.join(place.to_string());
        std::fs::create_dir_all(&folder).expect("a temporary folder");
        Some(folder)
    }

    pub fn attach_daemon(&self, daemon: DaemonEnd) {
        self.state.lock().daemons.insert(daemon.place, daemon);
    }

    pub fn daemon(&self, place: Place) -> Option<DaemonEnd> {
        self.state.lock().daemons.get(&place).cloned()
    }

    pub fn detach(&self, place: Place) {
        let mut state = self.state.lock();
        state.daemons.remove(&place);
        state.coordinators.remove(&place);
    }

    /// Returns what the controllers need. None: the services are not enabled.
    pub fn attach_coordinator(
        &self,
        sim: &SimContext,
        here: Place,
        core: Coordinator,
        closing: CancellationToken,
    ) -> Option<Shared> {
        let mut state = self.state.lock();
        let ca_dir: &Path = state.ca_dir.as_ref()?;
        let shared = Shared {
            core,
            node: here.node(),
            cluster_id: CLUSTER.to_owned(),
            vault: Vault::new(ca_dir),
            hosts: Arc::new(SimHosts { sim: sim.clone(), here, gone: closing.clone() }),
            holders: Default::default(),
            renewals: Default::default(),
            rotation: Default::default(),
            usage: Default::default(),
            lists: Default::default(),
            image: Arc::new(NoImage),
            audit: AuditLog::new(ca_dir.join("audit")),
            quorum: Default::default(),
            outside: Arc::new(NoOutside),
            closing,
        };
        state.coordinators.insert(here, shared.clone());
        Some(shared)
    }
}

/// A user calls a service of the coordinator there, once.
pub async fn call<T: Send + 'static, F: Future<Output = Result<T, Status>> + Send + 'static>(
    sim: &SimContext,
    place: Place,
    method: impl FnOnce(Shared) -> F + Send + 'static,
) -> Result<T, Status> {
    let services = sim.services.clone();
    let answer = sim.net.call(Place::PEOPLE, place, CALL_TIMEOUT, move |_| async move {
        let shared = services.state.lock().coordinators.get(&place).cloned();
        method(shared.ok_or_else(|| Status::unavailable("it has no services"))?).await
    });
    answer.await.map_err(|error| Status::unavailable(error.to_string()))?
}
