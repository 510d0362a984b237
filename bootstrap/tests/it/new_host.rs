//! A blank server, made of files, and a coordinator that installs it.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::Mutex;
use pvc_bootstrap::install::{Boot, Machine, Screen, install};
use pvc_identity::Ca;
use pvc_proto::internal::v1::install_service_server::{InstallService, InstallServiceServer};
use pvc_proto::internal::v1::{
    AskForOrderRequest, AskForOrderResponse, ImageFacts, ImagePiece, InstallStage, ReadImageRequest,
};
use pvc_proto::v1::InstallOrder;
use tonic::{Request, Response, Status};

use crate::coordinator::listen;

pub const MIB: usize = 1 << 20;
pub const SEED: std::ops::Range<usize> = 4 * MIB..5 * MIB;

/// An image with data at both ends, and with parts that have no data.
pub fn image() -> Vec<u8> {
    let mut image = vec![0; 6 * MIB];
    for (index, byte) in image.iter_mut().enumerate() {
        let empty = (2 * MIB..3 * MIB + 700).contains(&index) || SEED.contains(&index);
        *byte = if empty { 0 } else { (index / 4096 + index) as u8 };
    }
    image
}

/// What the coordinator does, and what it was asked.
#[derive(Default)]
pub struct Cluster {
    pub order: Option<InstallOrder>,
    /// The order after a server has refused one.
    pub better: Option<InstallOrder>,
    pub token: String,
    /// How many calls are refused, because no new hosts are taken.
    pub closed: usize,
    /// The addresses of the cluster's coordinators in its answers.
    pub coordinators: Vec<String>,
    /// It is away after its first answer.
    pub leaves: bool,
    /// How many streams break in the middle.
    pub breaks: usize,
    pub asked: Vec<AskForOrderRequest>,
}

pub type Shared = Arc<Mutex<Cluster>>;

struct Service(Shared);

impl Cluster {
    fn is_there(&self) -> Result<(), Status> {
        if self.leaves && !self.asked.is_empty() { Err(Status::unavailable("away")) } else { Ok(()) }
    }
}

#[tonic::async_trait]
impl InstallService for Service {
    async fn ask_for_order(
        &self,
        request: Request<AskForOrderRequest>,
    ) -> Result<Response<AskForOrderResponse>, Status> {
        let request = request.into_inner();
        let mut cluster = self.0.lock();
        cluster.is_there()?;
        if cluster.closed > 0 {
            cluster.closed -= 1;
            return Err(Status::failed_precondition("no new hosts are taken now"));
        }
        if request.stage() == InstallStage::Failed && cluster.better.is_some() {
            cluster.order = cluster.better.take();
        }
        let written = request.stage() == InstallStage::Written;
        cluster.asked.push(request);
        Ok(Response::new(AskForOrderResponse {
            order: cluster.order.clone(),
            token: if written { cluster.token.clone() } else { String::new() },
            coordinators: cluster.coordinators.clone(),
        }))
    }

    type CopyImageStream = tokio_stream::Empty<Result<pvc_proto::internal::v1::ImageFilePiece, Status>>;

    async fn copy_image(
        &self,
        _: Request<pvc_proto::internal::v1::CopyImageRequest>,
    ) -> Result<Response<Self::CopyImageStream>, Status> {
        Err(Status::unimplemented("only coordinators call this"))
    }

    type ReadImageStream = tokio_stream::Iter<std::vec::IntoIter<Result<ImagePiece, Status>>>;

    async fn read_image(
        &self,
        _: Request<ReadImageRequest>,
    ) -> Result<Response<Self::ReadImageStream>, Status> {
        let image = image();
        // The length of a piece is no power of two, so that pieces lie across all borders.
        let pieces = image.chunks(300_000).enumerate().map(|(index, data)| ImagePiece {
            facts: None,
            offset: 300_000 * index as u64,
            data: data.to_vec(),
        });
        let pieces: Vec<_> = pieces.filter(|piece| piece.data.iter().any(|byte| *byte != 0)).collect();
        let facts = ImageFacts {
            disk_bytes: image.len() as u64,
            data_bytes: pieces.iter().map(|piece| piece.data.len() as u64).sum(),
            seed_offset: SEED.start as u64,
            seed_bytes: SEED.len() as u64,
        };
        let first = ImagePiece { facts: Some(facts), ..ImagePiece::default() };
        let mut all: Vec<_> = std::iter::once(first).chain(pieces).map(Ok).collect();
        let mut cluster = self.0.lock();
        cluster.is_there()?;
        if cluster.breaks > 0 {
            cluster.breaks -= 1;
            all.truncate(all.len() / 2);
            all.push(Err(Status::unavailable("the coordinator stops")));
        }
        Ok(Response::new(tokio_stream::iter(all)))
    }
}

/// A server with one disk.
pub struct Server {
    folder: tempfile::TempDir,
    shown: Console,
    pub cluster: Shared,
    boot: Boot,
}

#[derive(Clone, Default)]
struct Console(Arc<Mutex<Vec<u8>>>);

impl Write for Console {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Server {
    /// Boots a server from the network of a cluster. It has one disk with this content.
    pub async fn boot(cluster: Cluster, disk: &[u8]) -> Self {
        let ca = Ca::create("5f3c1a50-0000-4000-8000-000000000001", Timestamp::now()).unwrap();
        let pin = ca.pin();
        Self::boot_with(cluster, disk, &ca, &pin.to_string()).await
    }

    /// The coordinator has a certificate of `ca`. The server trusts only the CA `pin`.
    pub async fn boot_with(cluster: Cluster, disk: &[u8], ca: &Ca, pin: &str) -> Self {
        let (address, listener) = listen(ca).await;
        let cluster = Arc::new(Mutex::new(cluster));
        tokio::spawn(
            tonic::transport::Server::builder()
                .add_service(InstallServiceServer::new(Service(cluster.clone())))
                .serve_with_incoming(pvc_client::incoming(listener)),
        );
        let folder = tempfile::tempdir().unwrap();
        let block = folder.path().join("sys/block/sda");
        fs::create_dir_all(&block).unwrap();
        fs::write(block.join("size"), format!("{}\n", disk.len() / 512)).unwrap();
        fs::create_dir(folder.path().join("dev")).unwrap();
        fs::write(folder.path().join("dev/sda"), disk).unwrap();
        let boot = Boot::read(&format!(
            "quiet pvc.server={address} pvc.pin={pin} pvc.mac=52:54:00:12:34:56 pvc.address=10.0.0.50/24 \
             pvc.router=10.0.0.1 pvc.dns="
        ));
        Server { folder, shown: Console::default(), cluster, boot: boot.unwrap() }
    }

    /// The address of its coordinator.
    pub fn coordinator(&self) -> String {
        self.boot.server.clone()
    }

    /// Runs the installer until the server would restart.
    pub async fn install(&self) {
        let root = self.folder.path();
        let machine = Machine { sys: root.join("sys"), proc: root.join("proc"), dev: root.join("dev") };
        let screen = Screen::new(vec![Box::new(self.shown.clone())]);
        let installing = install(&self.boot, &machine, &screen, Duration::from_millis(20));
        tokio::time::timeout(Duration::from_secs(60), installing)
            .await
            .unwrap_or_else(|_| panic!("{}", self.screen()))
            .unwrap();
    }

    /// Resolves when the server has reported this stage.
    pub async fn reports(&self, stage: InstallStage) -> AskForOrderRequest {
        loop {
            if let Some(asked) = self.cluster.lock().asked.iter().find(|asked| asked.stage() == stage) {
                return asked.clone();
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    pub fn disk(&self) -> Vec<u8> {
        fs::read(self.disk_path()).unwrap()
    }

    fn disk_path(&self) -> PathBuf {
        self.folder.path().join("dev/sda")
    }

    /// The disk as another program holds it open.
    pub fn disk_file(&self) -> File {
        File::options().write(true).open(self.disk_path()).unwrap()
    }

    /// Everything that was shown.
    pub fn screen(&self) -> String {
        String::from_utf8(self.shown.0.lock().clone()).unwrap()
    }
}
