//! Serves the files of the web interface and of the manual. They are public: all data comes through the API.

use std::path::Path;

use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, REFERRER_POLICY};
use http::{HeaderValue, StatusCode};
use tower::ServiceExt as _;
use tower_http::services::{ServeDir, ServeFile};

/// Only the interface's own files run, and no text can become markup. `data:` is for the pictures of a VM's screen.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; \
                      font-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; \
                      frame-ancestors 'none'; require-trusted-types-for 'script'";

/// The manual's search builds markup, and its generator writes styles into tables. No script of a page's own runs.
const MANUAL_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; \
                             img-src 'self' data:; font-src 'self'; connect-src 'self'; worker-src 'self'; \
                             base-uri 'none'; form-action 'self'; frame-ancestors 'none'";

pub async fn serve(folder: &Path, request: Request) -> Response {
    let index = folder.join("index.html");
    if !index.exists() {
        let text = "The web interface is not installed here. It is in the package pvc-web.\n";
        return (StatusCode::NOT_FOUND, text).into_response();
    }
    let is_manual = request.uri().path().split('/').nth(1) == Some("manual");
    let files = ServeDir::new(folder).append_index_html_on_directories(is_manual);
    let is_asset = request.uri().path().starts_with("/assets/");
    let mut response = if is_asset || is_manual {
        files.oneshot(request).await.into_response()
    } else {
        files.fallback(ServeFile::new(index)).oneshot(request).await.into_response()
    };
    // The name of an asset has a hash of its content.
    let never_changes = is_asset && response.status().is_success();
    let headers = response.headers_mut();
    if never_changes {
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("max-age=31536000, immutable"));
    }
    let policy = if is_manual { MANUAL_POLICY } else { POLICY };
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(policy));
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("same-origin"));
    response
}
