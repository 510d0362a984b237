//! Serves every method of the API that has an HTTP rule: reads JSON, calls the coordinators, and answers with JSON or a
//! stream. The mapping of paths to methods and the parsing of fields are generated from the .proto files.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderValue};
use http::{Method, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use pvc_identity::Place;
use rest_over_grpc::transcoding::{Transcode as _, TranscodeResponse};
use tokio::sync::SemaphorePermit;
use tonic::metadata::MetadataMap;

use crate::failure::{Failure, RULE_FORM};
use crate::form;
use crate::listener::is_loopback;
use crate::lists::is_list;
use crate::router::{Gateway, IDEMPOTENCY_KEY};
use crate::server::Peer;
use crate::stream::{self, Framing};
use crate::token;
use crate::upstream::{Upstream, longer_timeout};

const REQUEST_ID_CHARS_MAX: usize = 64;

type Answer = BoxFuture<'static, Option<TranscodeResponse>>;

/// The generated routes, connected to the coordinators.
#[derive(Clone)]
pub struct Routes(Arc<dyn Fn(Call) -> Answer + Send + Sync>);

struct Call {
    method: Method,
    target: String,
    headers: HeaderMap,
    body: Bytes,
}

impl Routes {
    pub fn new(upstream: Upstream) -> Self {
        let transcoder = pvc_proto::rest::transcoder(upstream, guard, request_id);
        Self(Arc::new(move |call: Call| {
            let transcoder = transcoder.clone();
            Box::pin(async move {
                transcoder.try_transcode(call.method.as_str(), &call.target, call.headers, &call.body).await
            })
        }))
    }
}

/// Ensures that every call has a well-formed token, whatever its route.
fn guard(metadata: &MetadataMap) -> Result<(), tonic::Status> {
    token::of_headers(metadata.as_ref())
        .map(drop)
        .map_err(|failure| tonic::Status::unauthenticated(failure.message().to_owned()))
}

fn request_id(metadata: &MetadataMap) -> String {
    let given = metadata.get(IDEMPOTENCY_KEY.as_str()).and_then(|value| value.to_str().ok());
    given.unwrap_or_default().to_owned()
}

/// Answers one request.
pub async fn handle(State(gateway): State<Gateway>, request: Request) -> Response {
    match answer(&gateway, request).await {
        Ok(response) => response,
        Err(failure) => failure.into_response(),
    }
}

pub(crate) async fn answer(gateway: &Gateway, request: Request) -> Result<Response, Failure> {
    let token = token::of_headers(request.headers())?;
    let key = idempotency_key(request.headers())?;
    let _places = admit(gateway, &request)?;
    let (parts, body) = request.into_parts();
    let body = read_body(gateway, body).await?;
    if let Some(said) = form::forgotten(&parts.method, parts.uri.path(), &body) {
        return Err(Failure::invalid(RULE_FORM, said));
    }
    let mut headers = HeaderMap::new();
    headers.insert(AUTHORIZATION, bearer(&token)?);
    headers.insert(IDEMPOTENCY_KEY, key.clone());
    for accept in parts.headers.get_all(ACCEPT) {
        headers.append(ACCEPT, accept.clone());
    }
    let target = stream::resume_target(&parts.uri, &parts.headers);
    let begins_with_list = stream::begins_with_list(&target);
    let call = Call { method: parts.method.clone(), target, headers, body: body.clone() };
    let method = form::method_of(&parts.method, parts.uri.path());
    let timeout = method.and_then(longer_timeout).unwrap_or(gateway.limits.answer_timeout);
    let answered = tokio::time::timeout(timeout, async {
        let _turn = if method.is_some_and(is_list) { Some(gateway.lists.enter().await?) } else { None };
        Ok((gateway.routes.0)(call).await)
    });
    let response = match answered.await.unwrap_or_else(|_| Err(no_answer(&parts.method)))? {
        None => return Err(Failure::no_route(&parts.method, parts.uri.path())),
        Some(TranscodeResponse::Unary(response)) => unary(response).unwrap_or_else(|failure| {
            let explained = failure.is_of_form().then(|| form::explain(&parts.method, &parts.uri, &body));
            explained.flatten().map_or(failure, |said| Failure::invalid(RULE_FORM, said)).into_response()
        }),
        Some(TranscodeResponse::Streaming(response)) => {
            let permit = Arc::clone(&gateway.streams).try_acquire_owned();
            let permit = permit.map_err(|_| {
                Failure::unavailable("streams-open", "too many streams are open at this gateway")
            })?;
            let (content_type, _, frames) = response.into_parts();
            let framing = Framing::of(&content_type);
            let frames = stream::decorate(
                frames,
                framing,
                begins_with_list,
                gateway.limits.keep_alive,
                gateway.shutdown.clone(),
                permit,
            );
            let mut response = Response::new(Body::from_stream(frames));
            response.headers_mut().insert(CONTENT_TYPE, content_type);
            // Tells reverse proxies not to buffer events.
            response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
            response
        }
    };
    Ok(with_key(response, &parts.method, key))
}

/// Counts a request against the limits for as long as the result is kept.
pub fn admit<'g>(
    gateway: &'g Gateway,
    request: &Request,
) -> Result<(SemaphorePermit<'g>, Option<Place>), Failure> {
    let permit = gateway
        .requests
        .try_acquire()
        .map_err(|_| Failure::unavailable("requests-under-way", "this gateway has too many requests"))?;
    let place = match request.extensions().get::<Peer>() {
        // The limit does not apply to a reverse proxy on this host, because it sends the requests of many callers.
        Some(Peer(remote)) if !is_loopback(*remote) => {
            Some(gateway.askers.enter(remote.ip()).ok_or_else(|| {
                Failure::unavailable(
                    "requests-of-one-address",
                    "too many requests from this address are running",
                )
            })?)
        }
        Some(_) | None => None,
    };
    Ok((permit, place))
}

/// Adds the request ID of a change to the answer, so that the caller can repeat the request with the same ID.
fn with_key(mut response: Response, method: &Method, key: HeaderValue) -> Response {
    if method != Method::GET {
        response.headers_mut().insert(IDEMPOTENCY_KEY, key);
    }
    response
}

fn unary(response: rest_over_grpc::transcoding::HttpResponse) -> Result<Response, Failure> {
    let response: http::Response<Vec<u8>> = response.into();
    if response.status() == StatusCode::OK {
        Ok(([(CONTENT_TYPE, "application/json")], response.into_body()).into_response())
    } else {
        Err(Failure::of_transcoded(response.body()))
    }
}

fn no_answer(method: &Method) -> Failure {
    let message = if method == Method::GET {
        "no coordinator answered in time"
    } else {
        "no coordinator answered in time, and the change may have been made or not; repeat the request with \
         the same Idempotency-Key, then it is made only once"
    };
    Failure::unavailable("answer-in-time", message)
}

pub async fn read_body(gateway: &Gateway, body: Body) -> Result<Bytes, Failure> {
    let limit = gateway.limits.body_bytes;
    // Reading would send "100 Continue".
    if http_body::Body::size_hint(&body).lower() > limit as u64 {
        return Err(Failure::too_large(limit));
    }
    let collected =
        tokio::time::timeout(gateway.limits.body_timeout, Limited::new(body, limit).collect()).await;
    match collected {
        Ok(Ok(collected)) => Ok(collected.to_bytes()),
        Ok(Err(error)) if error.is::<http_body_util::LengthLimitError>() => Err(Failure::too_large(limit)),
        Ok(Err(_)) => Err(Failure::invalid("body-complete", "the request's body ended early")),
        Err(_) => Err(Failure::invalid("body-in-time", "the request's body took too long to arrive")),
    }
}

/// The caller's key, or a new one.
fn idempotency_key(headers: &HeaderMap) -> Result<HeaderValue, Failure> {
    let Some(given) = headers.get(IDEMPOTENCY_KEY) else {
        let fresh = uuid::Uuid::now_v7().to_string();
        return Ok(HeaderValue::try_from(fresh).expect("a UUID is visible ASCII"));
    };
    let length = given.to_str().map_or(0, str::len);
    if (1..=REQUEST_ID_CHARS_MAX).contains(&length) {
        Ok(given.clone())
    } else {
        let message = format!("an Idempotency-Key is 1 to {REQUEST_ID_CHARS_MAX} visible ASCII characters");
        Err(Failure::invalid("request-id-form", message))
    }
}

/// A call to the coordinators in the name of a token's holder.
pub fn with_token<T>(message: T, token: &str) -> Result<tonic::Request<T>, Failure> {
    let mut call = tonic::Request::new(message);
    *call.metadata_mut() = MetadataMap::from_headers(HeaderMap::from_iter([(AUTHORIZATION, bearer(token)?)]));
    Ok(call)
}

/// The metadata that carries a token to the coordinators.
fn bearer(token: &str) -> Result<HeaderValue, Failure> {
    let mut value = HeaderValue::try_from(format!("Bearer {token}"))
        .map_err(|_| Failure::unauthenticated("the token is not visible ASCII"))?;
    value.set_sensitive(true);
    Ok(value)
}
