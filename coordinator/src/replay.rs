//! Runs a request once whose work is more than its commit: with Ceph, a BMC or an OpenID provider. The work continues if the caller
//! goes away. A repetition waits for it, and gets the same answer. This is in memory; the store has the outcomes of commits.
//!
//! What must never happen here: an answer goes to another caller, or to a request that differs in any byte.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes, to_bytes};
use axum::extract::Request;
use axum::http::HeaderMap;
use axum::response::Response;
use http_body_util::{BodyExt as _, Full};
use parking_lot::Mutex;
use pvc_proto::Method;
use pvc_proto::wire::{Value, fields};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::status;

/// Besides the methods with the option `slow`.
const METHODS: [&str; 8] = [
    "ChangePassword",
    "ConnectCeph",
    "FinishOidcSignIn",
    "HandOverPrimary",
    "RevokeCertificate",
    "SetProvider",
    "TestNotifier",
    "UpdateOsd",
];
/// As long as the store keeps outcomes.
const RETENTION: Duration = Duration::from_secs(600);
const WORK_TIMEOUT: Duration = Duration::from_secs(3600);
/// Further requests are served like those of other methods.
const REQUESTS_MAX: usize = 256;
const REQUEST_BYTES_MAX: usize = 4 << 20;
/// The prefix of a gRPC message.
const PREFIX_BYTES: usize = 5;

/// Has the answer when the work has ended.
type Pending = watch::Receiver<Option<Answer>>;

/// Requests that run or have succeeded, by the hash of caller, method and message.
#[derive(Default)]
pub(crate) struct Replays(Arc<Mutex<HashMap<blake3::Hash, Pending>>>);

#[derive(Clone)]
struct Answer {
    headers: HeaderMap,
    message: Bytes,
    trailers: Option<HeaderMap>,
}

impl Replays {
    /// `service` is called unless the request is a repetition.
    pub async fn serve<F: Future<Output = Response> + Send + 'static>(
        &self,
        method: Option<&Method>,
        caller: &str,
        request: Request,
        service: impl FnOnce(Request) -> F,
    ) -> Result<Response, Status> {
        let method = method.filter(|method| method.slow || METHODS.contains(&method.name));
        let Some(Method { path, request_id_field: Some(id_field), .. }) = method else {
            return Ok(service(request).await);
        };
        let (parts, body) = request.into_parts();
        let bytes = to_bytes(body, REQUEST_BYTES_MAX)
            .await
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let has_id = fields(bytes.get(PREFIX_BYTES..).unwrap_or_default())
            .any(|(number, value, _)| number == *id_field && value != Value::Bytes(b""));
        let key = blake3::hash(&[caller.as_bytes(), path.as_bytes(), &bytes[..]].join(&0));
        let request = Request::from_parts(parts, Body::from(bytes));
        let (sender, own) = watch::channel(None);
        let Some(mut pending) = has_id.then(|| self.join(key, &own)).flatten() else {
            return Ok(service(request).await);
        };
        if pending.same_channel(&own) {
            let work = service(request);
            let all = self.0.clone();
            tokio::spawn(async move {
                let answer =
                    timeout(WORK_TIMEOUT, async { Answer::of(work.await).await }).await.ok().flatten();
                // A refusal has no message. It is not kept, so that the request can be tried again.
                if answer.as_ref().is_some_and(|answer| !answer.message.is_empty()) {
                    sender.send_replace(answer);
                    sleep(RETENTION).await;
                    all.lock().remove(&key);
                } else {
                    all.lock().remove(&key);
                    sender.send_replace(answer);
                }
            });
        }
        let answer = pending.wait_for(Option::is_some).await.ok().and_then(|answer| answer.clone());
        answer.map(Answer::into_response).ok_or_else(status::stopping)
    }

    /// The first request with this key, which may be `own`. None: there are too many.
    fn join(&self, key: blake3::Hash, own: &Pending) -> Option<Pending> {
        let mut all = self.0.lock();
        let fits = all.len() < REQUESTS_MAX || all.contains_key(&key);
        fits.then(|| all.entry(key).or_insert_with(|| own.clone()).clone())
    }
}

impl Answer {
    async fn of(response: Response) -> Option<Self> {
        let (parts, body) = response.into_parts();
        let body = body.collect().await.ok()?;
        Some(Answer { headers: parts.headers, trailers: body.trailers().cloned(), message: body.to_bytes() })
    }

    fn into_response(self) -> Response {
        let mut response = Response::new(match self.trailers {
            Some(trailers) => {
                Body::new(Full::new(self.message).with_trailers(std::future::ready(Some(Ok(trailers)))))
            }
            None => Body::from(self.message),
        });
        *response.headers_mut() = self.headers;
        response
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use pvc_proto::call::Call as _;
    use pvc_proto::v1::FinishOidcSignInRequest;

    use super::*;

    /// If the service is called, it gives `answer` after three seconds.
    async fn call(replays: &Replays, caller: &str, request_id: &str, answer: &'static str) -> Bytes {
        let message = FinishOidcSignInRequest { request_id: request_id.into(), ..Default::default() };
        let request = Request::new(Body::from([vec![0; PREFIX_BYTES], message.encode_to_vec()].concat()));
        let service = move |_| async move {
            sleep(Duration::from_secs(3)).await;
            Response::new(Body::from(answer))
        };
        let response =
            replays.serve(pvc_proto::method(FinishOidcSignInRequest::PATH), caller, request, service).await;
        to_bytes(response.unwrap().into_body(), 100).await.unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn a_repetition_gets_the_first_answer_although_the_first_caller_has_gone() {
        let replays = &Replays::default();
        assert!(timeout(Duration::from_secs(1), call(replays, "a", "1", "first")).await.is_err());
        assert_eq!(call(replays, "a", "1", "while it runs").await, "first");
        assert_eq!(call(replays, "a", "1", "after its end").await, "first");
        assert_eq!(call(replays, "b", "1", "another caller").await, "another caller");
        assert_eq!(call(replays, "a", "2", "another request").await, "another request");
        sleep(RETENTION).await;
        assert_eq!(call(replays, "a", "1", "much later").await, "much later");
    }

    #[tokio::test(start_paused = true)]
    async fn refusals_and_requests_without_an_id_run_again() {
        let replays = &Replays::default();
        for (request_id, first) in [("1", ""), ("", "first")] {
            call(replays, "a", request_id, first).await;
            assert_eq!(call(replays, "a", request_id, "second").await, "second");
        }
    }

    #[test]
    fn only_writes_that_may_run_twice_lack_a_request_id() {
        let only_reads = [
            "BeginOidcSignIn",
            "GetRepositoryKey",
            "GetSignInOptions",
            "PlanBackupDeletion",
            "PlanClusterImport",
            "PlanClusterRestore",
            "PlanClusterTest",
            "PlanLayout",
            "PlanRestore",
            "PlanVmImport",
        ];
        let sets_a_state =
            ["ChangeVmSshKeys", "LocateOsd", "SetOsdFlag", "SetOsdMemory", "SetVmPassword", "SignOut"];
        let has_an_offset = ["RestoreCluster", "UploadVolume"];
        let is_harmless = ["SignIn", "TransferLeadership"];
        let known = [&only_reads[..], &sets_a_state, &has_an_offset, &is_harmless].concat();
        let writes = pvc_proto::methods().iter().filter(|method| {
            method.public && !method.client_streaming && method.http.is_none_or(|rule| rule.verb != "GET")
        });
        let without_id = writes.filter(|method| method.request_id_field.is_none()).map(|method| method.name);
        assert_eq!(Vec::from_iter(without_id.filter(|name| !known.contains(name))), [""; 0]);
    }

    #[test]
    fn the_listed_methods_have_a_request_id() {
        for name in METHODS {
            let method = pvc_proto::methods().iter().find(|method| method.public && method.name == name);
            assert!(method.is_some_and(|method| method.request_id_field.is_some()), "{name}");
        }
    }
}
