//! Copies the newest image for new hosts between the coordinators, so that any of them can serve it.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use jiff::Timestamp;
use pvc_coordinator::peers::{Line, Peers};
use pvc_coordinator::services::{Shared, Sink};
use pvc_host::new_host_image::{BOOT_FOLDER, DISK_FILE, FACTS_FILE, ImageFacts};
use pvc_host::workshop::Workshop;
use pvc_model::node::{Node, NodeRole};
use pvc_proto::internal::v1::install_service_client::InstallServiceClient;
use pvc_proto::internal::v1::{CopyImageRequest, ImageFilePiece};
use tokio::time::{sleep, timeout};

use crate::sparse;

const INTERVAL: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_secs(600);
const PIECE_TIMEOUT: Duration = Duration::from_secs(60);
/// The cluster's store is on the same disk. It must keep its room, and its syncs must not wait for much of the image.
const SPACE_NEEDED_MIB: u64 = 6 << 10;
const UNSYNCED_MAX: usize = 8 << 20;

/// The files below `path`, relative to `dir`.
fn files(dir: &Path, path: PathBuf, found: &mut Vec<PathBuf>) -> std::io::Result<()> {
    if !dir.join(&path).is_dir() {
        found.push(path);
        return Ok(());
    }
    fs::read_dir(dir.join(&path))?.try_for_each(|entry| files(dir, path.join(entry?.file_name()), found))
}

pub(super) async fn send(dir: &Path, after: &str, sink: &Sink<ImageFilePiece>) -> anyhow::Result<()> {
    let time = |text: &str| text.parse::<Timestamp>().ok();
    let Some(facts) = ImageFacts::read(dir)?.filter(|facts| time(&facts.created) > time(after)) else {
        return Ok(());
    };
    let mut paths = vec![PathBuf::from(DISK_FILE)];
    files(dir, BOOT_FOLDER.into(), &mut paths)?;
    for path in paths {
        let file = File::open(dir.join(&path))?;
        let head = ImageFilePiece {
            path: path.display().to_string(),
            file_bytes: sparse::length(&file)?,
            ..Default::default()
        };
        sink.send(head.clone()).await?;
        let extents = sparse::extents(&file, head.file_bytes)?;
        let mut pieces = sparse::pieces(file, extents, move |offset, data| ImageFilePiece {
            offset,
            data,
            ..head.clone()
        });
        while let Some(piece) = pieces.recv().await {
            sink.send(piece?).await?;
        }
    }
    ensure!(ImageFacts::read(dir)?.as_ref() == Some(&facts), "the image was replaced meanwhile");
    let data = toml::to_string(&facts)?.into_bytes();
    Ok(sink.send(ImageFilePiece { path: FACTS_FILE.to_owned(), data, ..Default::default() }).await?)
}

/// Runs until it is dropped.
pub async fn keep_copying(dir: PathBuf, coordinator: Shared, peers: Peers) {
    loop {
        sleep(INTERVAL).await;
        let world = coordinator.core.world();
        let has_image = |node: &&Node| {
            let is_other = node.spec.role == NodeRole::Coordinator && node.meta.name != coordinator.node;
            is_other && node.is_reachable() && !node.status.facts.new_host_image.is_empty()
        };
        let sources: Vec<Node> =
            world.nodes.values().map(|node| &**node).filter(has_image).cloned().collect();
        drop(world);
        for source in sources {
            if let Err(error) = fetch(&dir, &peers, &source).await {
                tracing::warn!(from = %source.meta.name, error = format!("{error:#}"), "the image for new hosts was not copied");
                sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

async fn fetch(dir: &Path, peers: &Peers, source: &Node) -> anyhow::Result<()> {
    let own = || ImageFacts::read(dir).ok().flatten().map(|facts| facts.created).unwrap_or_default();
    let (created, channel) =
        (own(), peers.channel(Some(&source.meta.name), &source.status.address, Line::Download)?);
    let mut client = InstallServiceClient::new(channel);
    // The source may be of an earlier release, or restart.
    let request = client.copy_image(CopyImageRequest { created: created.clone() });
    let Ok(Ok(answer)) = timeout(PIECE_TIMEOUT, request).await else { return Ok(()) };
    let mut pieces = answer.into_inner();
    let Some(mut piece) = timeout(PIECE_TIMEOUT, pieces.message()).await?? else { return Ok(()) };
    let mut copy = Copy { workshop: Workshop::open(dir, SPACE_NEEDED_MIB)?, unsynced: 0 };
    ensure!(own() == created, "this coordinator has just built one");
    while piece.path != FACTS_FILE {
        copy = tokio::task::spawn_blocking(move || copy.write(&piece).map(|()| copy)).await??;
        piece = timeout(PIECE_TIMEOUT, pieces.message()).await??.context("the copy has ended early")?;
    }
    let facts = String::from_utf8(piece.data)?;
    tokio::task::spawn_blocking(move || copy.workshop.publish(&facts)).await??;
    tracing::info!(from = %source.meta.name, "copied the image for new hosts");
    Ok(())
}

struct Copy {
    workshop: Workshop,
    unsynced: usize,
}

impl Copy {
    fn write(&mut self, piece: &ImageFilePiece) -> anyhow::Result<()> {
        let is_inside = Path::new(&piece.path).components().all(|part| matches!(part, Component::Normal(_)));
        ensure!(is_inside, "{:?} is not a file of an image", piece.path);
        let path = self.workshop.path(&piece.path);
        path.parent().map(fs::create_dir_all).transpose()?;
        let file = File::options().write(true).create(true).truncate(false).open(path)?;
        file.set_len(piece.file_bytes)?;
        file.write_all_at(&piece.data, piece.offset)?;
        self.unsynced += piece.data.len();
        if self.unsynced >= UNSYNCED_MAX {
            self.unsynced = 0;
            file.sync_data()?;
        }
        Ok(())
    }
}
