//! Gives the content of a volume, or a file of an export, as a plain body, with zeroes for its holes.
//!
//! What must never happen here: a body is complete although the download has failed. So the last byte waits for the checksum.

use axum::body::Body;
use axum::extract::{Path, Query, Request, State};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures::{Stream, StreamExt as _, stream};
use http::header::{ACCEPT, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, RANGE};
use http::{HeaderMap, HeaderValue, StatusCode};
use pvc_client::content::Checksum;
use pvc_proto::v1::saved_vm_service_client::SavedVmServiceClient;
use pvc_proto::v1::volume_service_client::VolumeServiceClient;
use pvc_proto::v1::{DownloadExportFileRequest, DownloadVolumeRequest, VolumePiece};
use serde::Deserialize;
use tokio::sync::OwnedSemaphorePermit;
use tonic::{Status, Streaming};

use crate::failure::{Failure, RULE_FORM};
use crate::rest::{self, admit, with_token};
use crate::router::Gateway;
use crate::token;

pub const BYTES: &str = "application/octet-stream";
static ZEROES: [u8; 256 << 10] = [0; 256 << 10];

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Options {
    #[serde(default)]
    snapshot: String,
}

pub const EXPORT_PATH: &str = "/api/v1/tasks/{task}/files/{file}";

enum Source {
    Volume(String),
    /// The task, and its file.
    Export(String, String),
}

pub async fn download(gateway: State<Gateway>, Path(name): Path<String>, request: Request) -> Response {
    serve(gateway, Source::Volume(name), request).await
}

pub async fn export_file(
    gateway: State<Gateway>,
    Path((task, file)): Path<(String, String)>,
    request: Request,
) -> Response {
    serve(gateway, Source::Export(task, file), request).await
}

/// Callers who do not ask for bytes get the method's messages.
async fn serve(gateway: State<Gateway>, source: Source, request: Request) -> Response {
    if !wants_bytes(request.headers()) {
        return rest::handle(gateway, request).await;
    }
    answer(&gateway, source, request).await.into_response()
}

async fn answer(gateway: &Gateway, source: Source, request: Request) -> Result<Response, Failure> {
    let token = token::of_headers(request.headers())?;
    let _places = admit(gateway, &request)?;
    let Query(Options { snapshot }) = Query::try_from_uri(request.uri())
        .map_err(|_| Failure::invalid(RULE_FORM, "the only parameter of this download is snapshot"))?;
    // The current content of a volume may have changed since the first part was read.
    let is_fixed = !snapshot.is_empty() || matches!(source, Source::Export(..));
    let offset = range_start(request.headers()).filter(|_| is_fixed).unwrap_or(0);
    let permit = stream_permit(gateway)?;

    let upstream = gateway.upstream.clone();
    let pieces = match source {
        Source::Volume(name) => {
            let call = with_token(DownloadVolumeRequest { name, snapshot, offset }, &token)?;
            VolumeServiceClient::new(upstream).download_volume(call).await
        }
        Source::Export(task, file) => {
            let call = with_token(DownloadExportFileRequest { task, file, offset }, &token)?;
            SavedVmServiceClient::new(upstream).download_export_file(call).await
        }
    };
    let begin = async {
        let mut pieces = pieces?.into_inner();
        Ok((next(&mut pieces).await?, pieces))
    };
    let (first, pieces) = begin.await.map_err(|status| Failure::of(&status))?;
    let size = first.size_bytes;
    let content_range = |range: String| [(CONTENT_RANGE, format!("bytes {range}/{size}"))];
    if offset >= size.max(1) {
        return Ok((StatusCode::RANGE_NOT_SATISFIABLE, content_range("*".to_owned())).into_response());
    }
    // A node of 0.1.0 ignores the offset.
    let start = first.offset;
    let sum = (start == 0).then(Checksum::default);
    let content = Content { pieces, size, position: start, sum, piece: None, last_byte: None };
    let chunks = stream::try_unfold((content, permit), async |(mut content, permit)| {
        Ok::<_, Status>(content.chunk().await?.map(|chunk| (chunk, (content, permit))))
    });
    let body = body_until_shutdown(gateway, chunks);

    let headers = [(CONTENT_TYPE, HeaderValue::from_static(BYTES)), (CONTENT_LENGTH, (size - start).into())];
    Ok(match start {
        0 => (headers, body).into_response(),
        _ => (StatusCode::PARTIAL_CONTENT, content_range(format!("{start}-{}", size - 1)), headers, body)
            .into_response(),
    })
}

pub fn wants_bytes(headers: &HeaderMap) -> bool {
    let accepted = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    accepted.flat_map(|list| list.split([',', ';'])).any(|kind| kind.trim().eq_ignore_ascii_case(BYTES))
}

pub fn stream_permit(gateway: &Gateway) -> Result<OwnedSemaphorePermit, Failure> {
    let permit = gateway.streams.clone().try_acquire_owned();
    permit.map_err(|_| Failure::unavailable("streams-open", "too many streams are open at this gateway"))
}

pub fn body_until_shutdown(
    gateway: &Gateway,
    chunks: impl Stream<Item = Result<Bytes, Status>> + Send + 'static,
) -> Body {
    let stopping = gateway.shutdown.clone().cancelled_owned();
    let stopping = stream::once(stopping).map(|()| Some(Err(Status::unavailable("the gateway stops"))));
    let chunks = stream::select(chunks.map(Some).chain(stream::iter([None])), stopping);
    Body::from_stream(chunks.scan((), |(), chunk| std::future::ready(chunk)))
}

/// Only "bytes=N-" counts, which resumes a download.
fn range_start(headers: &HeaderMap) -> Option<u64> {
    headers.get(RANGE)?.to_str().ok()?.strip_circumfix("bytes=", '-')?.parse().ok()
}

async fn next(pieces: &mut Streaming<VolumePiece>) -> Result<VolumePiece, Status> {
    pieces.message().await?.ok_or_else(|| Status::unavailable("the download ended early"))
}

struct Content {
    pieces: Streaming<VolumePiece>,
    size: u64,
    position: u64,
    /// None: the download was resumed.
    sum: Option<Checksum>,
    /// It follows the hole that is being sent.
    piece: Option<VolumePiece>,
    last_byte: Option<Bytes>,
}

impl Content {
    /// None: the body is complete.
    async fn chunk(&mut self) -> Result<Option<Bytes>, Status> {
        if self.position == self.size {
            let Some(last_byte) = self.last_byte.take() else { return Ok(None) };
            self.verify().await?;
            return Ok(Some(last_byte));
        }
        let piece = self.piece().await?;
        let hole_end = if piece.data.is_empty() { self.size } else { piece.offset };
        let mut chunk = if hole_end > self.position {
            self.piece = Some(piece);
            Bytes::from_static(&ZEROES[..(hole_end - self.position).min(ZEROES.len() as u64) as usize])
        } else {
            piece.data
        };
        self.position += chunk.len() as u64;
        if self.position == self.size {
            self.last_byte = Some(chunk.split_off(chunk.len() - 1));
        }
        Ok(Some(chunk))
    }

    /// The next piece with data, or the last one.
    async fn piece(&mut self) -> Result<VolumePiece, Status> {
        if let Some(piece) = self.piece.take() {
            return Ok(piece);
        }
        loop {
            // A node of 0.1.0 sends no checksum.
            let Some(piece) = self.pieces.message().await? else { return Ok(VolumePiece::default()) };
            if !piece.crc32.is_empty() {
                return Ok(piece);
            }
            if piece.data.is_empty() {
                continue;
            }
            if piece.offset < self.position
                || piece.offset.saturating_add(piece.data.len() as u64) > self.size
            {
                return Err(Status::data_loss("a chunk is out of order"));
            }
            self.sum.iter_mut().for_each(|sum| sum.add(piece.offset, &piece.data));
            return Ok(piece);
        }
    }

    async fn verify(&mut self) -> Result<(), Status> {
        let last = self.piece().await?;
        // The coordinator ends the stream with an error if the volume has changed.
        while self.pieces.message().await?.is_some() {}
        let Some(mut sum) = self.sum.filter(|_| !last.crc32.is_empty()) else { return Ok(()) };
        sum.pad_to(self.size);
        if sum.crc32() == last.crc32 { Ok(()) } else { Err(Status::data_loss("the checksum differs")) }
    }
}
