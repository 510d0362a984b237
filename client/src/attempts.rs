//! A call to the cluster: its attempts at several coordinators, until one answers or time is up.

use std::error::Error as StdError;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use http::request::Parts;
use http_body_util::{BodyExt, Full};
use pvc_identity::ConnectError;
use pvc_proto::{Method, ServedBy, method};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tonic::body::Body;
use tonic::transport::Channel;
use tonic::{Code, Status};
use tonic_types::StatusExt;
use tower::{Service, ServiceExt};

use crate::beside::ask_beside;
use crate::coordinators::{NO_COORDINATOR, Shared};
use crate::deadline::Deadline;
use crate::dial::KeepAlive;
use crate::error::with_sources;
use crate::failover::{FailoverAttempts, Trouble, attempt_time, parse_grpc_timeout};
use crate::streaming_body::Unread;
use crate::takeover::Leave;

/// If a connection is not open after this time, one to the next coordinator is opened in parallel.
const HEAD_START: Duration = Duration::from_millis(250);
/// After this time, a waiting user is informed.
const WAIT_UNTOLD: Duration = Duration::from_secs(1);
/// Larger requests are pieces of uploads.
const PROBED_BYTES_MAX: usize = 64 << 10;
/// For methods with the option `slow`, unless the call has a timeout of its own.
const SLOW_TIMEOUT: Duration = Duration::from_secs(600);
const BUSY_PAUSE_FIRST: Duration = Duration::from_millis(200);
const BUSY_PAUSE_MAX: Duration = Duration::from_secs(2);

/// The body of a request, which is sent with every attempt.
enum Payload {
    Message(Bytes),
    Stream(Unread),
}

impl Shared {
    pub(crate) async fn call(
        self: &Arc<Self>,
        request: http::Request<Body>,
    ) -> Result<http::Response<Body>, Status> {
        let (mut parts, body) = request.into_parts();
        let method = method(parts.uri.path());
        let asked =
            parts.headers.get("grpc-timeout").and_then(|v| v.to_str().ok()).and_then(parse_grpc_timeout);
        let budget = asked.unwrap_or(self.deadline);
        let is_slow = asked.is_none() && method.is_some_and(|method| method.slow);
        if let Some(token) = &self.token {
            parts.headers.insert(http::header::AUTHORIZATION, token.clone());
        }
        // Methods that are not part of this API might stream, so their bodies are treated as streams.
        let payload = match method {
            Some(method) if !method.client_streaming => Payload::Message(body.collect().await?.to_bytes()),
            Some(_) | None => Payload::Stream(Unread::new(body)),
        };
        let busy = AtomicBool::new(false);
        let asked = async {
            let deadline = Deadline::new(budget, if is_slow { SLOW_TIMEOUT } else { budget });
            let mut pause = BUSY_PAUSE_FIRST;
            loop {
                let response = match (&payload, self.beside) {
                    (Payload::Message(_), Some(head_start)) => {
                        self.race(&parts, &payload, method, &deadline, head_start).await?
                    }
                    (Payload::Message(_) | Payload::Stream(_), _) => {
                        self.ask_in_turn(&parts, &payload, method, &deadline).await?
                    }
                };
                let may_retry = self.retry_busy && matches!(payload, Payload::Message(_));
                if !may_retry || !is_busy(&response) || !deadline.has_time_after(pause) {
                    return Ok(response);
                }
                busy.store(true, Ordering::Relaxed);
                sleep(pause.mul_f64(0.5 + 0.5 * rand::random::<f64>())).await;
                pause = BUSY_PAUSE_MAX.min(pause * 2);
            }
        };
        let Some(on_wait) = self.on_wait.as_ref().filter(|_| budget > WAIT_UNTOLD * 2) else {
            return asked.await;
        };
        tokio::pin!(asked);
        if let Ok(answer) = timeout_at(Instant::now() + WAIT_UNTOLD, &mut asked).await {
            return answer;
        }
        (on_wait.0)(&match busy.load(Ordering::Relaxed) {
            true => format!("waiting for the cluster, up to {} s: it is busy", budget.as_secs()),
            false => self.waits_for(budget),
        });
        asked.await
    }

    /// Asks the coordinators one after the other, without giving up the earlier ones.
    async fn race(
        self: &Arc<Self>,
        parts: &Parts,
        payload: &Payload,
        method: Option<&Method>,
        deadline: &Deadline,
        head_start: Duration,
    ) -> Result<http::Response<Body>, Status> {
        let mut attempts = FailoverAttempts::default();
        loop {
            let order = self.order(method);
            let ask = |address: &String| {
                let address = address.clone();
                async move {
                    let channel = self.channel(&address).await?;
                    self.attempt((&address, channel), parts, payload, method, deadline).await
                }
            };
            match timeout_at(
                deadline.at(),
                ask_beside(&order, head_start, |address| self.is_late(address), ask),
            )
            .await
            {
                Ok(Ok((address, response))) => {
                    self.answered(address);
                    return Ok(response);
                }
                Ok(Err(failures)) => {
                    for (address, trouble) in failures {
                        self.note(&mut attempts, address, trouble);
                    }
                }
                Err(_) => {
                    for address in attempts.untried(order) {
                        self.note(&mut attempts, &address, Trouble::Silent);
                    }
                    return Err(attempts.failure(deadline.budget));
                }
            }
            let pause = attempts.next_round(rand::random());
            if attempts.is_hopeless() || Instant::now() + pause >= deadline.at() {
                return Err(attempts.failure(deadline.budget));
            }
            sleep(pause).await;
        }
    }

    async fn ask_in_turn(
        self: &Arc<Self>,
        parts: &Parts,
        payload: &Payload,
        method: Option<&Method>,
        deadline: &Deadline,
    ) -> Result<http::Response<Body>, Status> {
        let mut attempts = FailoverAttempts::default();
        loop {
            let order = attempts.untried(self.order(method));
            let Some((address, channel)) = self.reach(&order, &mut attempts, deadline.at()).await else {
                let pause =
                    if attempts.is_hopeless() { None } else { Some(attempts.next_round(rand::random())) };
                match pause {
                    Some(pause) if deadline.has_time_after(pause) => sleep(pause).await,
                    Some(_) | None => return Err(attempts.failure(deadline.budget)),
                }
                continue;
            };
            // A slow follower can look dead, so a call leaves one only once.
            let leave = match (payload, method) {
                (Payload::Message(_), Some(method)) if method.served_by == ServedBy::Leader => Leave::Any,
                (Payload::Message(bytes), _) if bytes.len() <= PROBED_BYTES_MAX && attempts.is_first() => {
                    Leave::Any
                }
                (Payload::Message(_) | Payload::Stream(_), _) => Leave::FormerLeader,
            };
            let attempt = tokio::select! {
                biased;
                attempt = self.attempt((address, channel), parts, payload, method, deadline) => attempt,
                () = self.clone().taken_over(address.clone(), leave) => Err(Trouble::Silent),
            };
            match attempt {
                Ok(response) => {
                    self.answered(address);
                    // The frequent pings of nodes need no help.
                    if self.keep_alive == KeepAlive::CLIENT
                        && method.is_some_and(|method| method.server_streaming)
                    {
                        return Ok(response.map(|answers| self.until_taken_over(answers, address)));
                    }
                    return Ok(response);
                }
                Err(trouble) => self.note(&mut attempts, address, trouble),
            }
            let spent = matches!(payload, Payload::Stream(unread) if !unread.is_unread());
            if spent || Instant::now() >= deadline.at() {
                return Err(attempts.failure(deadline.budget));
            }
        }
    }

    /// Returns the first coordinator in `order` that a connection can be opened to. If a connection is not
    /// open after [`HEAD_START`], the next one is tried in parallel, so that a dead host costs little time.
    /// RFC 8305 does the same with the addresses of one host. None: no connection could be opened.
    async fn reach<'a>(
        &self,
        order: &'a [String],
        attempts: &mut FailoverAttempts,
        deadline: Instant,
    ) -> Option<(&'a String, Channel)> {
        let mut opening = FuturesUnordered::new();
        let mut rest = order.iter();
        loop {
            opening.extend(rest.next().map(|address| async move { (address, self.channel(address).await) }));
            let is_last = rest.len() == 0;
            let limit = if is_last { attempts.connect_limit(HEAD_START) } else { Some(HEAD_START) };
            let until = limit.map_or(deadline, |limit| deadline.min(Instant::now() + limit));
            match timeout_at(until, opening.next()).await {
                Ok(None) => return None,
                Ok(Some((address, Ok(channel)))) => return Some((address, channel)),
                Ok(Some((address, Err(trouble)))) => self.note(attempts, address, trouble),
                Err(_) if Instant::now() < deadline && is_last => return None,
                Err(_) if Instant::now() < deadline => {}
                Err(_) => {
                    for address in attempts.untried(order.to_vec()) {
                        attempts.note_unconnected(&address);
                    }
                    return None;
                }
            }
        }
    }

    /// Sends the request to one coordinator once.
    async fn attempt(
        self: &Arc<Self>,
        (address, mut channel): (&str, Channel),
        parts: &Parts,
        payload: &Payload,
        method: Option<&Method>,
        deadline: &Deadline,
    ) -> Result<http::Response<Body>, Trouble> {
        let body = match payload {
            Payload::Message(bytes) => Body::new(Full::new(bytes.clone())),
            Payload::Stream(unread) => unread.body(),
        };
        let request = http::Request::from_parts(parts.clone(), body);
        let is_message = matches!(payload, Payload::Message(_));
        let whole = is_message && method.is_some_and(|m| !m.server_streaming);
        let answer = async {
            let ready = channel.ready().await.map_err(|error| broken(&error))?;
            let response = ready.call(request).await.map_err(|error| broken(&error))?;
            self.learn_leader(response.headers());
            let status = Status::from_header_map(response.headers());
            refuse_unavailable(status, is_message)?;
            if whole { self.collect(response).await } else { Ok(self.overheard(response, address)) }
        };
        tokio::select! {
            biased;
            // A stream has no time limit, because the server may answer only after it has received much of it.
            trouble = self.given_up(address, method, deadline), if is_message => Err(trouble),
            answer = answer => answer,
        }
    }

    /// Resolves when an attempt must end. A user's call that is still running is not repeated, so it is waited for while its
    /// coordinator serves others.
    async fn given_up(
        self: &Arc<Self>,
        address: &str,
        method: Option<&Method>,
        deadline: &Deadline,
    ) -> Trouble {
        let silence_max = attempt_time(deadline.at().saturating_duration_since(Instant::now()));
        let mut until = Instant::now() + silence_max;
        let is_probed = method.is_some_and(|method| method.public);
        loop {
            let sign_of_life = async {
                sleep(silence_max / 4).await;
                is_probed && self.is_serving(address).await
            };
            if timeout_at(until, sign_of_life).await == Ok(true) {
                deadline.extend();
                until = Instant::now() + silence_max;
                if until >= deadline.limit {
                    sleep_until(deadline.limit).await;
                    return Trouble::Slow;
                }
            } else if Instant::now() >= until {
                return Trouble::Silent;
            }
        }
    }

    /// Waits for the complete answer, so that a connection that breaks in the middle is noticed here.
    async fn collect(&self, response: http::Response<Body>) -> Result<http::Response<Body>, Trouble> {
        let (parts, body) = response.into_parts();
        let collected =
            body.collect().await.map_err(|status| Trouble::Broken(status.message().to_owned()))?;
        let trailers = collected.trailers().cloned();
        if let Some(trailers) = &trailers {
            self.learn_leader(trailers);
            refuse_unavailable(Status::from_header_map(trailers), true)?;
        }
        let data = Full::new(collected.to_bytes());
        let body = match trailers {
            Some(trailers) => Body::new(data.with_trailers(std::future::ready(Some(Ok(trailers))))),
            // An answer that consists only of headers has its status there.
            None => Body::new(data),
        };
        Ok(http::Response::from_parts(parts, body))
    }
}

/// Whether the answer says that the host is not a coordinator any more. Then another one must be asked.
fn is_no_coordinator(status: &Status) -> bool {
    status.code() == Code::PermissionDenied
        && status.get_details_error_info().is_some_and(|info| info.reason == NO_COORDINATOR)
}

/// Whether an overloaded leader has refused the call. It has changed nothing then.
fn is_busy(response: &http::Response<Body>) -> bool {
    let status =
        Status::from_header_map(response.headers()).filter(|status| status.code() == Code::ResourceExhausted);
    status.and_then(|status| status.get_details_error_info()).is_some_and(|info| info.reason == "busy")
}

fn refuse_unavailable(status: Option<Status>, may_retry: bool) -> Result<(), Trouble> {
    match status {
        Some(status) if may_retry && (status.code() == Code::Unavailable || is_no_coordinator(&status)) => {
            Err(Trouble::Unavailable(status))
        }
        Some(_) | None => Ok(()),
    }
}

/// Finds the real cause inside the errors that the transport has wrapped around it.
pub(crate) fn broken(error: &tonic::transport::Error) -> Trouble {
    let mut text = error.to_string();
    let mut cause: Option<&(dyn StdError + 'static)> = error.source();
    while let Some(inner) = cause {
        if let Some(connect) = inner.downcast_ref::<ConnectError>() {
            let text = with_sources(connect);
            return match connect {
                ConnectError::NotTrusted { .. } => Trouble::NotTrusted(connect.to_string()),
                ConnectError::Dial { .. }
                | ConnectError::TimedOut { .. }
                | ConnectError::Handshake { .. }
                | ConnectError::Setup(_) => Trouble::Broken(text),
            };
        }
        text = inner.to_string();
        // So `pvc-identity` says that the other side has refused our certificate.
        if inner
            .downcast_ref::<io::Error>()
            .is_some_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
        {
            return Trouble::NotTrusted(text);
        }
        cause = inner.source();
    }
    Trouble::Broken(text)
}
