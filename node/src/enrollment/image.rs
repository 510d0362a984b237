//! The image for new hosts on this coordinator. `pvc-bootstrap image` makes it.

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use pvc_coordinator::services::{NewHostImage, Sink};
use pvc_coordinator::status;
use pvc_host::daemon_config::DaemonConfig;
use pvc_host::new_host_image::{BOOT_FOLDER, DISK_FILE, FOLDER, ImageFacts};
use pvc_proto::internal::v1::{ImageFacts as WireFacts, ImageFilePiece, ImagePiece};
use tokio::sync::Semaphore;
use tonic::Status;

use crate::sparse;

/// How many servers can read it at the same time. The others wait.
const READERS_MAX: usize = 8;

/// Clones share the limit of readers.
#[derive(Clone, Debug)]
pub struct StoredImage {
    dir: PathBuf,
    readers: Arc<Semaphore>,
}

impl StoredImage {
    /// The image of this host, if there is one.
    pub fn of(config: &DaemonConfig) -> Self {
        let dir = config.data_dir.join(FOLDER);
        StoredImage { dir, readers: Arc::new(Semaphore::new(READERS_MAX)) }
    }

    fn facts(&self) -> io::Result<ImageFacts> {
        let missing = || io::Error::new(io::ErrorKind::NotFound, "there is none");
        ImageFacts::read(&self.dir).map_err(io::Error::other)?.ok_or_else(missing)
    }

    /// What it is, in a few words. Empty: there is none.
    pub fn described(&self) -> String {
        self.facts().map(|facts| facts.described()).unwrap_or_default()
    }

    pub fn boot_folder(&self) -> PathBuf {
        self.dir.join(BOOT_FOLDER)
    }
}

#[async_trait]
impl NewHostImage for StoredImage {
    async fn send_files(&self, after: String, sink: Sink<ImageFilePiece>) -> Result<(), Status> {
        let _reading = self.readers.acquire().await;
        super::copy::send(&self.dir, &after, &sink)
            .await
            .map_err(|error| Status::unavailable(format!("{error:#}")))
    }

    async fn send(&self, sink: Sink<ImagePiece>) -> Result<(), Status> {
        let _reading = self.readers.acquire().await;
        let failed = |error: io::Error| {
            let detail = format!("the image for new hosts can't be read: {error}");
            let help = "on this coordinator: pvc-bootstrap image";
            status::of(tonic::Code::FailedPrecondition, "image-needed", "new-host", &detail, help, None)
        };
        let facts = self.facts().map_err(failed)?;
        let file = File::open(self.dir.join(DISK_FILE)).map_err(failed)?;
        if self.facts().ok().as_ref() != Some(&facts) {
            return Err(Status::unavailable("the image for new hosts is being replaced"));
        }
        let extents = sparse::extents(&file, facts.disk_bytes).map_err(failed)?;
        let facts = WireFacts {
            disk_bytes: facts.disk_bytes,
            data_bytes: extents.iter().map(|(_, length)| length).sum(),
            seed_offset: facts.seed_offset,
            seed_bytes: facts.seed_bytes,
        };
        sink.send(ImagePiece { facts: Some(facts), ..ImagePiece::default() }).await?;
        let mut pieces =
            sparse::pieces(file, extents, |offset, data| ImagePiece { facts: None, offset, data });
        while let Some(piece) = pieces.recv().await {
            sink.send(piece.map_err(failed)?).await?;
        }
        Ok(())
    }
}
