//! Ends a call whose coordinator has lost its power. Such a connection shows no error, and the call may simply be slow. So the
//! call is given up only if its coordinator answers nothing else either, while another one names a different leader.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::select_ok;
use http::Uri;
use http::request::Parts;
use http_body_util::Full;
use pvc_proto::call::StreamCall;
use pvc_proto::v1::WatchTaskRequest;
use tokio::time::{sleep, timeout};
use tonic::body::Body;
use tower::ServiceExt as _;

use crate::coordinators::{LEADER_HINT, Shared};

/// How long a call runs before its coordinator is probed, and how long a probe may take.
const PROBE_AFTER: Duration = Duration::from_millis(750);
const PROBE_AGAIN_MAX: Duration = Duration::from_secs(5);
/// A gRPC message without fields.
const EMPTY: Bytes = Bytes::from_static(&[0; 5]);

impl Shared {
    /// Resolves when another coordinator has taken over from the one at `address`. `parts`: of the call, with its credentials.
    pub(crate) async fn taken_over(self: &Arc<Self>, address: &str, parts: &Parts) {
        let mut pause = PROBE_AFTER;
        loop {
            sleep(pause).await;
            if timeout(PROBE_AFTER, self.leader_of(address, parts)).await.is_ok() {
                pause = PROBE_AGAIN_MAX.min(pause * 2);
                continue;
            }
            let others = self.order(None).into_iter().filter(|other| other != address);
            let names_another = |other: String| {
                Box::pin(async move {
                    self.leader_of(&other, parts).await.filter(|leader| leader != address).ok_or(())
                })
            };
            let probes: Vec<_> = others.map(names_another).collect();
            if !probes.is_empty() && matches!(timeout(PROBE_AFTER, select_ok(probes)).await, Ok(Ok(_))) {
                return;
            }
            pause = PROBE_AFTER / 3;
        }
    }

    /// The leader refuses a watch of no task at once, and its refusal names it.
    async fn leader_of(&self, address: &str, parts: &Parts) -> Option<String> {
        let mut request = http::Request::from_parts(parts.clone(), Body::new(Full::new(EMPTY)));
        *request.uri_mut() = Uri::from_static(WatchTaskRequest::PATH);
        let response = self.channel(address).await.ok()?.oneshot(request).await.ok()?;
        self.learn_leader(response.headers());
        Some(response.headers().get(LEADER_HINT)?.to_str().ok()?.to_owned())
    }
}
