//! Adds what a browser needs in a stream besides the messages: IDs for resuming, comments that keep idle connections
//! open, a readable error, and an end when the gateway stops.
//!
//! Server-sent events: `id:` is the last revision that was sent completely, so a list has none before its bookmark.
//! If the stream breaks, the last event
//! is `event: failure` with a `google.rpc.Status`. If it is complete, the last event is `event: end`; the client must
//! then close the connection, otherwise browsers connect again. JSON lines: if the stream breaks, the last line is
//! `{"error": <google.rpc.Status>}`. JSON array: if the stream breaks, the closing bracket is missing and the
//! connection is cut.

use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _};
use http::header::{ACCEPT, HeaderMap, HeaderName};
use http::uri::Uri;
use serde::Deserialize;
use serde_json::json;
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::sync::CancellationToken;

use crate::failure::Failure;

const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
const START_KEYS: [&str; 2] = ["start_revision", "startRevision"];
const KEEP_ALIVE: &[u8] = b":\n\n";
const END: &[u8] = b"event: end\ndata: {}\n\n";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Framing {
    Events,
    Lines,
    Array,
}

impl Framing {
    /// The first of those with the highest quality in the `Accept` headers.
    pub fn accepted(headers: &HeaderMap) -> Self {
        let values = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
        let mut best = Self::Array;
        let mut best_quality = 0.0;
        for range in values.flat_map(|value| value.split(',')) {
            let range = range.to_ascii_lowercase().replace([' ', '\t'], "");
            let mut parts = range.split(';');
            let framing = match parts.next() {
                Some("text/event-stream") => Self::Events,
                Some("application/x-ndjson" | "application/jsonl") => Self::Lines,
                Some("application/json" | "application/*" | "*/*") => Self::Array,
                _ => continue,
            };
            let quality = parts.find_map(|part| part.strip_prefix("q="));
            let quality: f32 = quality.map_or(1.0, |number| number.parse().unwrap_or_default());
            if quality > best_quality {
                best = framing;
                best_quality = quality;
            }
        }
        best
    }

    pub fn content_type(self) -> &'static str {
        match self {
            Self::Events => "text/event-stream",
            Self::Lines => "application/x-ndjson",
            Self::Array => "application/json",
        }
    }
}

/// The messages of a stream, each as one line of JSON.
pub type Messages = BoxStream<'static, Result<Vec<u8>, tonic::Status>>;

#[derive(Debug, thiserror::Error)]
pub enum StreamError {
    #[error("the stream broke: {0}")]
    Broke(String),
}

/// Continues the stream of a browser's `EventSource` after an interruption: on paths that watch a collection,
/// `Last-Event-ID` becomes `start_revision`. It replaces that of the query, which is the one of the first connection.
pub fn resume_target(uri: &Uri, headers: &HeaderMap) -> String {
    let target = uri.path_and_query().map_or(uri.path(), |whole| whole.as_str());
    let last = headers
        .get(LAST_EVENT_ID)
        .and_then(|value| value.to_str().ok())
        .and_then(|id| id.parse::<u64>().ok());
    let query = uri.query().unwrap_or_default();
    let collection = uri.path().ends_with("watch") && uri.path().matches('/').count() == 3;
    match last {
        Some(last) if collection => {
            let is_start =
                |pair: &str| pair.split_once('=').is_some_and(|(key, _)| START_KEYS.contains(&key));
            let start = format!("start_revision={last}");
            let mut pairs: Vec<&str> =
                query.split('&').filter(|pair| !pair.is_empty() && !is_start(pair)).collect();
            pairs.push(&start);
            format!("{}?{}", uri.path(), pairs.join("&"))
        }
        _ => target.to_owned(),
    }
}

/// Whether the watch of this target has no revision to start from.
pub fn begins_with_list(target: &str) -> bool {
    let mut pairs = target.split(['?', '&']).filter_map(|pair| pair.split_once('='));
    !pairs.any(|(key, value)| START_KEYS.contains(&key) && value.parse().is_ok_and(|start: u64| start > 0))
}

struct State {
    in_list: bool,
    has_sent: bool,
    messages: Option<Messages>,
    framing: Framing,
    keep_alive: Duration,
    shutdown: CancellationToken,
    _permit: OwnedSemaphorePermit,
}

/// The body of a streaming answer. Holds `permit` until it ends.
pub fn decorate(
    messages: Messages,
    framing: Framing,
    in_list: bool,
    keep_alive: Duration,
    shutdown: CancellationToken,
    permit: OwnedSemaphorePermit,
) -> impl Stream<Item = Result<Bytes, StreamError>> + Send {
    let state = State {
        messages: Some(messages),
        framing,
        in_list,
        has_sent: false,
        keep_alive,
        shutdown,
        _permit: permit,
    };
    futures::stream::unfold(state, |mut state| async move {
        let item = state.next().await?;
        Some((item, state))
    })
    // The compression asks once more after the end.
    .fuse()
}

impl State {
    async fn next(&mut self) -> Option<Result<Bytes, StreamError>> {
        let messages = self.messages.as_mut()?;
        let quiet = async {
            match self.framing {
                Framing::Events => tokio::time::sleep(self.keep_alive).await,
                Framing::Lines | Framing::Array => std::future::pending().await,
            }
        };
        let item = tokio::select! {
            biased;
            () = self.shutdown.cancelled() => {
                self.messages = None;
                // Without a last event, a browser connects again by itself.
                let stopping = Failure::unavailable("gateway-running", "the gateway is stopping");
                return (self.framing != Framing::Events).then(|| self.failure(&stopping));
            }
            item = messages.next() => item,
            () = quiet => return Some(Ok(Bytes::from_static(KEEP_ALIVE))),
        };
        match item {
            Some(Ok(json)) => Some(Ok(self.frame(&json))),
            Some(Err(status)) => {
                self.messages = None;
                Some(self.failure(&Failure::of(&status)))
            }
            None => {
                self.messages = None;
                let end = match self.framing {
                    Framing::Events => END,
                    Framing::Lines => return None,
                    Framing::Array if self.has_sent => b"]",
                    Framing::Array => b"[]",
                };
                Some(Ok(Bytes::from_static(end)))
            }
        }
    }

    fn frame(&mut self, json: &[u8]) -> Bytes {
        let frame = match self.framing {
            Framing::Events => {
                let id =
                    complete_revision(json, &mut self.in_list).map(|revision| format!("id: {revision}\n"));
                [id.unwrap_or_default().as_bytes(), b"data: ", json, b"\n\n"].concat()
            }
            Framing::Lines => [json, b"\n"].concat(),
            Framing::Array if self.has_sent => [b",", json].concat(),
            Framing::Array => [b"[", json].concat(),
        };
        self.has_sent = true;
        frame.into()
    }

    fn failure(&self, failure: &Failure) -> Result<Bytes, StreamError> {
        let json = failure.json();
        match self.framing {
            Framing::Events => Ok(format!("event: failure\ndata: {json}\n\n").into()),
            Framing::Lines => Ok(format!("{}\n", json!({"error": json})).into()),
            Framing::Array => Err(StreamError::Broke(failure.message().to_owned())),
        }
    }
}

/// The revision up to which all is sent with this message. More changes with its own revision may follow.
fn complete_revision(json: &[u8], in_list: &mut bool) -> Option<u64> {
    #[derive(Deserialize)]
    struct Change {
        kind: String,
        revision: String,
    }
    let change: Change = serde_json::from_slice(json).ok()?;
    let revision: u64 = change.revision.parse().ok()?;
    if change.kind == pvc_proto::v1::ChangeKind::Bookmark.as_str_name() {
        *in_list = false;
        return Some(revision);
    }
    revision.checked_sub(1).filter(|_| !*in_list)
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn the_caller_chooses_the_framing() {
        for (accept, framing) in [
            ("text/html", Framing::Array),
            ("Text/Event-Stream; charset=utf-8, */*", Framing::Events),
            ("*/*; q=0.5, application/jsonl", Framing::Lines),
            ("text/event-stream;q=0", Framing::Array),
        ] {
            let headers = HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(accept))]);
            assert_eq!(Framing::accepted(&headers), framing, "{accept}");
        }
    }

    #[test]
    fn resumes_where_the_browser_was() {
        let last = HeaderMap::from_iter([(LAST_EVENT_ID, HeaderValue::from_static("42"))]);
        for (uri, target) in [
            ("/api/v1/vms:watch", "/api/v1/vms:watch?start_revision=42"),
            ("/api/v1/vms:watch?node=hv1", "/api/v1/vms:watch?node=hv1&start_revision=42"),
            ("/api/v1/vms:watch?startRevision=7", "/api/v1/vms:watch?start_revision=42"),
            ("/api/v1/vms:watch?tags=autostart", "/api/v1/vms:watch?tags=autostart&start_revision=42"),
            ("/api/v1/tasks/t1:watch", "/api/v1/tasks/t1:watch"),
            ("/api/v1/watch", "/api/v1/watch?start_revision=42"),
            ("/api/v1/vms", "/api/v1/vms"),
        ] {
            assert_eq!(resume_target(&uri.parse().unwrap(), &last), target);
        }
        assert_eq!(
            resume_target(&"/api/v1/vms:watch".parse().unwrap(), &HeaderMap::new()),
            "/api/v1/vms:watch"
        );
    }

    #[tokio::test]
    async fn lines_that_the_gateway_cuts_off_do_not_look_complete() {
        let permit = std::sync::Arc::new(tokio::sync::Semaphore::new(1)).try_acquire_owned().unwrap();
        let (endless, shutdown) = (Box::pin(futures::stream::pending()), CancellationToken::new());
        shutdown.cancel();
        let sent: Vec<_> =
            decorate(endless, Framing::Lines, false, Duration::MAX, shutdown, permit).collect().await;
        assert!(matches!(&sent[..], [Ok(line)] if line.starts_with(b"{\"error\"")), "{sent:?}");
    }

    #[test]
    fn no_id_skips_the_rest_of_a_list_or_of_a_revision() {
        let mut in_list = begins_with_list("/api/v1/watch?startRevision=0");
        let sent = [
            ("CREATED", 7),
            ("CREATED", 7),
            ("BOOKMARK", 7),
            ("UPDATED", 9),
            ("CREATED", 9),
            ("DELETED", 10),
        ];
        let ids = sent.map(|(kind, revision)| {
            let change = json!({"kind": format!("CHANGE_KIND_{kind}"), "revision": revision.to_string()});
            complete_revision(change.to_string().as_bytes(), &mut in_list)
        });
        assert_eq!(ids, [None, None, Some(7), Some(8), Some(8), Some(9)]);
        assert!(!begins_with_list("/api/v1/watch?kinds=vm&start_revision=7"));
    }
}
