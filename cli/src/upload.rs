//! Sends a file to the cluster, piece by piece. The cluster says how much it has, so an upload can break off and go on.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use pvc_proto::v1::UploadVolumeRequest;
use tokio::time::Instant;

use crate::context::Context;
use crate::failure::{Exit, Failure};

/// Largest piece that the API takes.
const PIECE: usize = 1 << 20;
/// How many bytes may be in a file for one request, if all but the first `PIECE` are zero.
const REACH: u64 = 1 << 30;
/// How long to try if nothing more arrives.
const PATIENCE: Duration = Duration::from_secs(60);
const AGAIN_AFTER: Duration = Duration::from_millis(500);

/// A file on this computer, or a part of it.
pub struct Source {
    file: File,
    begin: u64,
    length: u64,
    path: String,
}

impl Source {
    /// The file has no name, so these bytes may be a secret.
    pub fn of_bytes(name: &str, bytes: &[u8]) -> std::io::Result<Self> {
        let file = tempfile::tempfile()?;
        file.write_all_at(bytes, 0)?;
        Ok(Source { file, begin: 0, length: bytes.len() as u64, path: name.to_owned() })
    }

    pub fn open(path: &Path) -> Result<Self, Failure> {
        let shown = path.display().to_string();
        let refuse = |detail: String| Failure::usage(&shown, detail).rule("file-must-be-readable");
        let file = File::open(path).map_err(|error| refuse(error.to_string()))?;
        let found = file.metadata().map_err(|error| refuse(error.to_string()))?;
        if !found.is_file() || found.len() == 0 {
            return Err(refuse("it is not a file with an image".to_owned()));
        }
        Ok(Source { file, begin: 0, length: found.len(), path: shown })
    }

    /// A member of an archive.
    pub fn part(self, begin: u64, length: u64) -> Result<Self, Failure> {
        if length == 0 || begin.checked_add(length).is_none_or(|end| end > self.length) {
            return Err(Failure::usage(&self.path, "it is not complete").rule("file-must-be-readable"));
        }
        Ok(Source { begin, length, ..self })
    }

    fn read(&self, offset: u64) -> Result<Vec<u8>, Failure> {
        let length = usize::try_from(self.length.saturating_sub(offset)).unwrap_or(PIECE).min(PIECE);
        let mut data = vec![0; length];
        let read = self.file.read_exact_at(&mut data, self.begin + offset);
        read.map_err(|error| Failure::usage(&self.path, error.to_string()).rule("file-must-be-readable"))?;
        Ok(data)
    }

    /// The next data, and how many zero bytes follow them.
    fn piece(&self, offset: u64) -> Result<(Vec<u8>, u64), Failure> {
        let data = self.read(offset)?;
        let begin = offset + data.len() as u64;
        let mut end = begin;
        while end < self.length && end - begin < REACH {
            let next = self.read(end)?;
            if next.iter().any(|byte| *byte != 0) {
                break;
            }
            end += next.len() as u64;
        }
        Ok((data, end - begin))
    }
}

/// Sends the file with which the volume is filled.
pub async fn send(cx: &mut Context<'_>, volume: &str, source: &Source) -> Result<(), Failure> {
    let bar = bar(cx, "upload", source.length);
    let sent = tokio::select! {
        sent = pieces(cx, volume, source, &bar) => sent,
        _ = tokio::signal::ctrl_c() => {
            Err(Failure::new(Exit::Interrupted, format!("volume/{volume}"), "the upload was interrupted"))
        }
    };
    bar.finish_and_clear();
    sent
}

async fn pieces(
    cx: &mut Context<'_>,
    volume: &str,
    source: &Source,
    bar: &ProgressBar,
) -> Result<(), Failure> {
    let mut offset = 0;
    let mut went_on = Instant::now();
    loop {
        let (data, zero_bytes) = source.piece(offset)?;
        let last = offset + data.len() as u64 + zero_bytes == source.length;
        let request = UploadVolumeRequest {
            name: volume.to_owned(),
            offset,
            data: data.into(),
            last,
            zero_bytes,
            ..Default::default()
        };
        match cx.call(request).await {
            Ok(answer) if answer.received_bytes >= source.length && last => return Ok(()),
            Ok(answer) => {
                if answer.received_bytes > offset {
                    went_on = Instant::now();
                }
                offset = answer.received_bytes.min(source.length);
                bar.set_position(offset);
            }
            Err(failure) if failure.exit == Exit::Unreachable && went_on.elapsed() < PATIENCE => {
                tokio::time::sleep(AGAIN_AFTER).await;
            }
            Err(failure) => return Err(failure),
        }
    }
}

/// `what`: "upload" or "download".
pub fn bar(cx: &Context<'_>, what: &str, length: u64) -> ProgressBar {
    if cx.global.quiet || !cx.io.err_terminal {
        return ProgressBar::hidden();
    }
    let bar = ProgressBar::with_draw_target(Some(length), ProgressDrawTarget::stderr());
    let template =
        format!("{{spinner}} {what} [{{bar:24}}] {{bytes}} of {{total_bytes}}, {{bytes_per_sec}} {{eta}}");
    let style = ProgressStyle::with_template(&template);
    bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()).progress_chars("=> "));
    bar
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zero_bytes_are_not_sent() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let length = 20 * PIECE as u64 + 5;
        file.as_file().set_len(length).expect("a hole");
        file.as_file().write_all_at(b"end", 10 * PIECE as u64 + 7).expect("written");
        let source = Source::open(file.path()).expect("opened");
        let (mut offset, mut sent) = (0, 0);
        while offset < length {
            let (data, zero_bytes) = source.piece(offset).expect("read");
            sent += data.len();
            offset += data.len() as u64 + zero_bytes;
        }
        assert_eq!((offset, sent), (length, 2 * PIECE));
    }
}
