//! Gives a file of a backup as a plain body. If the download fails, the body is cut off.

use axum::body::Body;
use axum::extract::{Query, Request, State};
use axum::response::{IntoResponse as _, Response};
use futures::{StreamExt as _, TryStreamExt as _};
use http::header::CONTENT_TYPE;
use pvc_proto::v1::DownloadBackupFileRequest;
use pvc_proto::v1::backup_service_client::BackupServiceClient;

use crate::download::{BYTES, body_until_shutdown, stream_permit, wants_bytes};
use crate::failure::{Failure, RULE_FORM};
use crate::rest::{self, admit, with_token};
use crate::router::Gateway;
use crate::token;

pub const PATH: &str = "/api/v1/backup-files/content";

pub async fn download(gateway: State<Gateway>, request: Request) -> Response {
    if !wants_bytes(request.headers()) {
        return rest::handle(gateway, request).await;
    }
    answer(&gateway, request).await.map(|body| ([(CONTENT_TYPE, BYTES)], body)).into_response()
}

async fn answer(gateway: &Gateway, request: Request) -> Result<Body, Failure> {
    let token = token::of_headers(request.headers())?;
    let _places = admit(gateway, &request)?;
    let Query::<DownloadBackupFileRequest>(fields) = Query::try_from_uri(request.uri()).map_err(|_| {
        Failure::invalid(
            RULE_FORM,
            "the parameters of this download are repository, subject, backup, path and file_system",
        )
    })?;
    let (permit, call) = (stream_permit(gateway)?, with_token(fields, &token)?);
    // The status of the response waits for the file.
    let begin = async {
        let mut pieces =
            BackupServiceClient::new(gateway.upstream.clone()).download_backup_file(call).await?.into_inner();
        while pieces.message().await?.is_some_and(|piece| piece.file.is_none()) {}
        Ok(pieces)
    };
    let pieces = begin.await.map_err(|status| Failure::of(&status))?;
    let data = pieces.map_ok(move |piece| {
        let _held = &permit;
        piece.data.into()
    });
    Ok(body_until_shutdown(gateway, data.boxed()))
}
