//! The connection to the coordinators: `pvc_client::Coordinators` as a service that every generated client can use.
//!
//! The gateway's certificate proves that it is a service of this cluster. It has no token of its own; each call carries
//! the token of its caller. What must never happen here: reporting a problem between gateway and coordinators as the
//! caller's mistake (401); showing a caller internals of the cluster.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http::{Request, Response};
use pvc_client::{Coordinators, Options, Trust};
use pvc_identity::{ExpectedPeer, Identity, TlsStore};
use tokio::time::Instant;
use tonic::body::Body;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};
use tower::Service;

use crate::failure::DOMAIN;
use crate::metrics::Metrics;

/// The coordinators' deadline, as a part of the time that the caller waits. So the caller still gets the reason if it
/// is exceeded.
const DEADLINE_PART: f64 = 0.9;

/// The time for methods with the option `slow`.
const SLOW_TIMEOUT: Duration = Duration::from_secs(600);

tokio::task_local! {
    /// The address of the caller whose request this task serves.
    pub(crate) static CALLER: Option<std::net::IpAddr>;
}

/// How long a caller waits for this method. None: as long as usual.
pub fn longer_timeout(method: &pvc_proto::Method) -> Option<Duration> {
    method.slow.then_some(SLOW_TIMEOUT)
}

/// The certificate of a node or a user has permissions of its own, which every caller of the gateway would get.
#[derive(Debug, thiserror::Error)]
#[error(
    "the credentials belong to {0}, but a gateway needs those of a service: create them with `pvc-bootstrap \
     service-certificate api --out DIR` on a coordinator"
)]
pub struct NotAService(Identity);

/// A client for all coordinators, over mutual TLS with the service certificate in `store`. `answer_timeout`: how long a
/// caller waits.
pub fn coordinators(
    addresses: &[String],
    store: &Arc<TlsStore>,
    answer_timeout: Duration,
) -> Result<Coordinators, NotAService> {
    match store.leaf().identity {
        Identity::Service(_) => {}
        other @ (Identity::Node(_) | Identity::Admin(_)) => return Err(NotAService(other)),
    }
    let trust = Trust::Mutual(Arc::clone(store), ExpectedPeer::AnyNode);
    // HTTP clients get a 429 and retry by themselves.
    let options =
        Options { deadline: answer_timeout.mul_f64(DEADLINE_PART), retry_busy: false, ..Options::default() };
    Ok(Coordinators::new(addresses, trust, options))
}

/// Sends each call to a coordinator that can answer it. An error means that none has answered.
#[derive(Clone, Debug)]
pub struct Upstream {
    coordinators: Coordinators,
    metrics: Metrics,
}

impl Upstream {
    pub fn new(coordinators: Coordinators, metrics: Metrics) -> Self {
        Self { coordinators, metrics }
    }
}

impl Service<Request<Body>> for Upstream {
    type Response = Response<Body>;
    type Error = Status;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Status>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Status>> {
        self.coordinators.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let (metrics, path) = (self.metrics.clone(), request.uri().path().to_owned());
        if let Some(timeout) = pvc_proto::method(&path).and_then(longer_timeout)
            && let Ok(header) = format!("{}S", timeout.mul_f64(DEADLINE_PART).as_secs()).parse()
        {
            request.headers_mut().insert("grpc-timeout", header);
        }
        if let Some(header) =
            CALLER.try_with(|address| address.as_ref()?.to_string().parse().ok()).ok().flatten()
        {
            request.headers_mut().insert(pvc_proto::CALLER_ADDRESS, header);
        }
        let answer = self.coordinators.call(request);
        Box::pin(async move {
            let started = Instant::now();
            let answer = answer.await;
            metrics.called(&path, answer.is_ok(), started.elapsed());
            answer.map_err(|status| {
                tracing::warn!(path, %status, "no coordinator answered");
                unanswered(status)
            })
        })
    }
}

/// A coordinator's own error (for example, that there is no leader) is passed on. An error of the connection is not: it
/// may contain addresses, and its code is about the gateway.
fn unanswered(status: Status) -> Status {
    if status.code() == Code::Unavailable && !status.details().is_empty() {
        return status;
    }
    let message = "no coordinator answered in time, and a change may have been made or not; repeat the \
                   request with the same Idempotency-Key, then it is made only once";
    let help = ("help".to_owned(), "try again; see the log of pvc-api".to_owned());
    let details = ErrorDetails::with_error_info("answer-in-time", DOMAIN, [help]);
    Status::with_error_details(Code::Unavailable, message, details)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_slow_methods_get_more_time() {
        let timeout = |path| longer_timeout(pvc_proto::method(path).unwrap());
        assert_eq!(timeout("/pvc.v1.StorageService/CreateOsd"), Some(SLOW_TIMEOUT));
        assert_eq!(timeout("/pvc.v1.StorageService/ReplaceOsd"), None);
    }

    #[test]
    fn trouble_of_the_gateways_is_not_the_callers() {
        for code in [Code::Unauthenticated, Code::DeadlineExceeded, Code::Unavailable, Code::Unknown] {
            let told = unanswered(Status::new(code, "10.0.0.1:7371 can't be trusted"));
            assert_eq!(told.code(), Code::Unavailable, "{code:?}");
            assert!(!told.message().contains("10.0.0.1"), "{told}");
        }
        let details = ErrorDetails::with_error_info("not-leader", DOMAIN, [("a".to_owned(), "b".to_owned())]);
        let told = unanswered(Status::with_error_details(Code::Unavailable, "no leader", details));
        assert_eq!(told.message(), "no leader");
    }
}
