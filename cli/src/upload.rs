//! Sends a file to the cluster, piece by piece. The cluster says how much it has, so an upload can break off and go on.
//! Each piece carries the checksum of the file so far, so only the same file can continue it.

pub mod blocks;
pub mod frozen;
pub mod local;
mod parts;
mod scratch;
mod source;
pub mod split;

use std::collections::VecDeque;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use pvc_client::content::{AWAITS_TURN_RULE, Checksum};
use pvc_proto::v1::UploadVolumeRequest;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::ReceiverStream;

use crate::call::Session;
use crate::context::Context;
use crate::failure::{Exit, Failure};
pub use parts::{Identity, Part, Window};
pub use scratch::Scratch;
pub use source::{Source, VolumeFile};

/// How long a transfer is retried without any progress. Its host can reboot in this time.
pub const RETRY_FOR: Duration = Duration::from_secs(600);
pub const RETRY_AFTER: Duration = Duration::from_millis(500);
const CONFIRM_EVERY: Duration = Duration::from_secs(3);
/// Enough to go back to the node's last checkpoint without reading the file again.
const POSITIONS_MAX: usize = 4096;
const PIECES_UNDER_WAY: usize = 3;
/// Coordinators of version 0.1 take no stream.
const STREAM_AGAIN_AFTER: Duration = Duration::from_secs(10);

pub struct Upload<'a> {
    session: Session,
    volume: &'a str,
    uid: String,
    source: &'a Source,
    /// The checksums at the last positions, in ascending order.
    positions: VecDeque<Checksum>,
}

/// Sends the file with which the volume is filled.
pub async fn send<'a>(
    cx: &mut Context<'_>,
    volume: &'a str,
    uid: String,
    source: &'a Source,
) -> Result<Upload<'a>, Failure> {
    let mut upload = Upload { session: cx.session()?, volume, uid, source, positions: VecDeque::new() };
    let bar = bar(cx, "upload", source.length);
    let sent = tokio::select! {
        sent = upload.send_rest(&bar) => sent,
        _ = tokio::signal::ctrl_c() => {
            Err(Failure::new(Exit::Interrupted, format!("volume/{volume}"), "the upload was interrupted"))
        }
    };
    bar.finish_and_clear();
    sent.map(|()| upload)
}

impl Upload<'_> {
    /// Sends the file again if its node dies before the volume is ready. Returns only if that is impossible.
    pub async fn stand_by(mut self) -> Failure {
        loop {
            sleep(CONFIRM_EVERY).await;
            let sent = self.send_rest(&ProgressBar::hidden()).await;
            // Once the file has arrived, the volume's task reports what goes wrong.
            if let Err(failure) = sent
                && self.position().bytes < self.source.length
            {
                return failure;
            }
        }
    }

    fn position(&self) -> Checksum {
        self.positions.back().copied().unwrap_or_default()
    }

    fn advance(&mut self, to: Checksum) {
        if self.positions.len() == POSITIONS_MAX {
            self.positions.pop_front();
        }
        self.positions.push_back(to);
    }

    /// The piece that follows `sum`, and the checksum at its end.
    fn piece_after(&self, mut sum: Checksum) -> Result<(UploadVolumeRequest, Checksum), Failure> {
        let (offset, file_bytes) = (sum.bytes, self.source.length);
        let (data, end) = self.source.piece(offset..file_bytes)?;
        sum.add(offset, &data);
        let (zero_bytes, last) = (end - sum.bytes, end == file_bytes);
        sum.pad_to(end);
        if last {
            self.source.require_intact(sum)?;
        }
        let (name, data, crc32) = (self.volume.to_owned(), data.into(), sum.crc32());
        Ok((
            UploadVolumeRequest {
                name,
                offset,
                data,
                last,
                zero_bytes,
                file_bytes,
                crc32,
                uid: self.uid.clone(),
                blocks: None,
            },
            sum,
        ))
    }

    /// Single calls find the position, report refusals and end the file. A stream carries the pieces in between.
    async fn send_rest(&mut self, bar: &ProgressBar) -> Result<(), Failure> {
        let (mut answered, mut next_stream) = (Instant::now(), Instant::now());
        loop {
            let (request, mut sum) = self.piece_after(self.position())?;
            let (end, last) = (sum.bytes, request.last);
            let received = match self.session.call(request).await {
                Ok(answer) => answer.received_bytes,
                Err(failure) if failure.exit == Exit::Unreachable && answered.elapsed() < RETRY_FOR => {
                    sleep(RETRY_AFTER).await;
                    while self.awaits_turn().await {
                        answered = Instant::now();
                        sleep(RETRY_AFTER).await;
                    }
                    continue;
                }
                Err(failure) => return Err(failure),
            };
            if received > self.source.length {
                let (subject, detail) =
                    (format!("volume/{}", self.volume), "the upload was begun with a larger file");
                return Err(Failure::new(Exit::Refused, subject, detail).rule("same-file"));
            }
            if received != end {
                self.positions.retain(|position| position.bytes <= received);
                sum = self.source.checksum(self.position(), received).await?;
            }
            self.advance(sum);
            if last && received == end {
                return Ok(());
            }
            bar.set_position(received);
            if received == end && next_stream <= Instant::now() {
                next_stream = Instant::now() + STREAM_AGAIN_AFTER;
                self.stream(bar).await?;
            }
            answered = Instant::now();
        }
    }

    /// Asks without data, because the client repeats the call several times a second.
    async fn awaits_turn(&self) -> bool {
        let empty = UploadVolumeRequest {
            name: self.volume.to_owned(),
            uid: self.uid.clone(),
            file_bytes: self.source.length,
            ..UploadVolumeRequest::default()
        };
        self.session.call(empty).await.is_err_and(|failure| failure.rule == AWAITS_TURN_RULE)
    }

    /// Returns before the last piece, or as soon as the cluster does not take a piece.
    async fn stream(&mut self, bar: &ProgressBar) -> Result<(), Failure> {
        let (pieces, outgoing) = mpsc::channel(PIECES_UNDER_WAY);
        let opened =
            self.session.client().volumes().stream_volume_upload(ReceiverStream::new(outgoing)).await;
        let Ok(mut answers) = opened.map(tonic::Response::into_inner) else { return Ok(()) };
        let (mut under_way, mut at_last) = (VecDeque::new(), false);
        loop {
            while !at_last && under_way.len() < PIECES_UNDER_WAY {
                let (piece, sum) = self.piece_after(under_way.back().copied().unwrap_or(self.position()))?;
                at_last = piece.last || pieces.send(piece).await.is_err();
                under_way.extend((!at_last).then_some(sum));
            }
            let Some(sum) = under_way.pop_front() else { return Ok(()) };
            match answers.message().await {
                Ok(Some(answer)) if answer.received_bytes == sum.bytes => self.advance(sum),
                _ => return Ok(()),
            }
            bar.set_position(sum.bytes);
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
