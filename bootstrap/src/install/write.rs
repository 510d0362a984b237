//! Writes the image to the disk while it arrives.

use std::time::Duration;

use pvc_proto::internal::v1::ImagePiece;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::cluster::{ClusterError, Image};
use super::disk::{DiskError, Target};
use super::order::size;
use super::screen::Screen;

/// Pieces that may wait for the disk, each of at most 1 MiB.
const WAITING_MAX: usize = 16;
const SHOW_EVERY: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// Writes the whole image to each disk, except for both ends.
pub async fn write(
    mut image: Image,
    mut targets: Vec<Target>,
    disk: &str,
    screen: &Screen,
) -> Result<Vec<Target>, WriteError> {
    let (pieces, mut waiting) = mpsc::channel::<ImagePiece>(WAITING_MAX);
    let writer = tokio::task::spawn_blocking(move || {
        while let Some(piece) = waiting.blocking_recv() {
            targets.iter_mut().try_for_each(|target| target.write(piece.offset, &piece.data))?;
        }
        Ok(targets)
    });
    let received = receive(&mut image, pieces, disk, screen).await;
    // The writer must have let go of the disk before anything else happens to it.
    let mut targets = finished(writer).await?;
    received?;
    screen.status(&format!("Writing {disk}: emptying what lies between the data"));
    let emptied = tokio::task::spawn_blocking(move || {
        targets.iter_mut().try_for_each(Target::empty_the_rest).map(|()| targets)
    });
    Ok(finished(emptied).await?)
}

/// Passes the whole image on to the writer. Ends early if the writer has failed.
async fn receive(
    image: &mut Image,
    pieces: mpsc::Sender<ImagePiece>,
    disk: &str,
    screen: &Screen,
) -> Result<(), ClusterError> {
    let all = image.facts.data_bytes;
    let (mut done, mut shown) = (0, None::<Instant>);
    while let Some(piece) = image.next().await? {
        done += piece.data.len() as u64;
        if pieces.send(piece).await.is_err() {
            return Ok(());
        }
        if shown.is_none_or(|shown| shown.elapsed() >= SHOW_EVERY) {
            shown = Some(Instant::now());
            let percent = (done * 100).checked_div(all).unwrap_or(100);
            screen.status(&format!("Writing {disk}: {percent} %, {} of {}", size(done), size(all)));
        }
    }
    if done == all { Ok(()) } else { Err(ClusterError::Broken(format!("only {done} of {all} bytes came"))) }
}

/// The result of work on the disk.
async fn finished<T>(work: tokio::task::JoinHandle<Result<T, DiskError>>) -> Result<T, DiskError> {
    match work.await {
        Ok(done) => done,
        Err(panic) => std::panic::resume_unwind(panic.into_panic()),
    }
}
