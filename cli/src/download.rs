//! Saves the content of a volume in a file. Parts without data need no room there.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use pvc_proto::v1::DownloadVolumeRequest;

use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::upload;

/// Saves the volume, or one of its snapshots, in a new file. Leaves nothing if that fails.
pub async fn save(cx: &mut Context<'_>, volume: &str, snapshot: &str, path: &Path) -> Result<(), Failure> {
    let shown = path.display().to_string();
    let refuse = |error: std::io::Error| Failure::usage(&shown, error.to_string()).rule("file-must-be-new");
    let file = File::create_new(path).map_err(refuse)?;
    let saved = tokio::select! {
        saved = receive(cx, volume, snapshot, &file) => saved,
        _ = tokio::signal::ctrl_c() => {
            Err(Failure::new(Exit::Interrupted, format!("volume/{volume}"), "the download was interrupted"))
        }
    };
    if saved.is_err() {
        // The error that matters is that of the download.
        drop(std::fs::remove_file(path));
    }
    saved
}

async fn receive(cx: &mut Context<'_>, volume: &str, snapshot: &str, file: &File) -> Result<(), Failure> {
    let subject = format!("volume/{volume}");
    let unwritable = |error: std::io::Error| Failure::new(Exit::Other, &subject, error.to_string());
    let request = DownloadVolumeRequest { name: volume.to_owned(), snapshot: snapshot.to_owned(), offset: 0 };
    let mut pieces = cx.session()?.stream(request).await?;
    let mut bar = upload::bar(cx, "download", 0);
    while let Some(piece) = pieces.message().await? {
        if piece.size_bytes > 0 {
            file.set_len(piece.size_bytes).map_err(unwritable)?;
            bar = upload::bar(cx, "download", piece.size_bytes);
        }
        file.write_all_at(&piece.data, piece.offset).map_err(unwritable)?;
        bar.set_position(piece.offset + piece.data.len() as u64);
    }
    bar.finish_and_clear();
    file.sync_all().map_err(unwritable)
}
