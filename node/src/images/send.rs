//! Reads the content of a volume for a user.

use std::io;

use pvc_model::Name;
use pvc_proto::v1::VolumePiece;
use tokio::sync::mpsc;

use super::receive::TransferError;
use crate::agent::volumes::Pools;
use crate::sparse;
use crate::storage::Origin;

/// Returns the size of the volume, and the pieces with its data.
pub async fn send(
    pools: &Pools,
    pool: &Name,
    origin: &Origin,
) -> Result<(u64, mpsc::Receiver<io::Result<VolumePiece>>), TransferError> {
    let driver = pools.get(pool).ok_or_else(|| TransferError::NoPool(pool.clone()))?;
    let file = driver.open(origin).await?;
    let opened = tokio::task::spawn_blocking(move || {
        let size = sparse::length(&file)?;
        let extents = sparse::extents(&file, size)?;
        io::Result::Ok((file, size, extents))
    });
    let (file, size, extents) = opened.await.map_err(io::Error::other)??;
    let pieces = sparse::pieces(file, extents, |offset, data| {
        let data = if sparse::is_blank(&data) { Vec::new() } else { data };
        VolumePiece { offset, data: data.into(), ..VolumePiece::default() }
    });
    Ok((size, pieces))
}
