//! The serving side.

use std::convert::Infallible;
use std::sync::Arc;

use prost::bytes::Bytes;
use tokio_stream::{Stream, StreamExt as _};
use tonic::body::Body;
use tonic::server::{Grpc, ServerStreamingService, StreamingService};
use tonic::{Request, Status, Streaming};

use super::codec::{AnyPayload, Codec, Payload};
use super::{BoxFuture, BoxStream, Limits, Reply};

/// The HTTP response to a call.
pub type Outgoing = BoxFuture<'static, Result<http::Response<Body>, Infallible>>;

/// A method of a service's trait, as `async_trait` declares it.
type Method<S, Q, A> = for<'a> fn(&'a S, Request<Q>) -> BoxFuture<'a, Reply<A>>;

/// On the wire, a single response is a stream of one message.
type Responses = BoxStream<Result<AnyPayload, Status>>;
type Handling = BoxFuture<'static, Reply<Responses>>;

/// A call that has arrived for the service `S`.
pub struct Incoming<S> {
    pub service: Arc<S>,
    pub limits: Limits,
    pub request: http::Request<Body>,
}

impl<S: Send + Sync + 'static> Incoming<S> {
    pub fn unary<Q: Payload, A: Payload>(self, method: Method<S, Q, A>) -> Outgoing {
        self.receive_one(method, single)
    }

    pub fn server_streaming<Q: Payload, A: Payload, R>(self, method: Method<S, Q, R>) -> Outgoing
    where
        R: Stream<Item = Result<A, Status>> + Send + 'static,
    {
        self.receive_one(method, several)
    }

    pub fn client_streaming<Q: Payload, A: Payload>(self, method: Method<S, Streaming<Q>, A>) -> Outgoing {
        self.receive_stream(method, single)
    }

    pub fn streaming<Q: Payload, A: Payload, R>(self, method: Method<S, Streaming<Q>, R>) -> Outgoing
    where
        R: Stream<Item = Result<A, Status>> + Send + 'static,
    {
        self.receive_stream(method, several)
    }

    pub fn unimplemented(self) -> Outgoing {
        Box::pin(std::future::ready(Ok(Status::unimplemented("").into_http())))
    }

    fn receive_one<Q: Payload, A: 'static>(
        self,
        method: Method<S, Q, A>,
        respond: fn(Reply<A>) -> Reply<Responses>,
    ) -> Outgoing {
        let handle = move |request: Request<Bytes>| -> Handling {
            let service = Arc::clone(&self.service);
            Box::pin(async move {
                let (metadata, extensions, bytes) = request.into_parts();
                let request = Request::from_parts(metadata, extensions, Q::from_bytes(bytes)?);
                respond(method(&service, request).await)
            })
        };
        serve_one(Handler(Box::new(handle)), self.limits, self.request)
    }

    fn receive_stream<Q: Payload, A: 'static>(
        self,
        method: Method<S, Streaming<Q>, A>,
        respond: fn(Reply<A>) -> Reply<Responses>,
    ) -> Outgoing {
        let handle = move |request: Request<Streaming<Q>>| -> Handling {
            let service = Arc::clone(&self.service);
            Box::pin(async move { respond(method(&service, request).await) })
        };
        let handler = Handler(Box::new(handle));
        Box::pin(async move { Ok(grpc(self.limits).streaming(handler, self.request).await) })
    }
}

/// Not generic, so that it is compiled once.
fn serve_one(handler: Handler<Bytes>, limits: Limits, request: http::Request<Body>) -> Outgoing {
    Box::pin(async move { Ok(grpc(limits).server_streaming(handler, request).await) })
}

fn grpc<Q: Payload>(limits: Limits) -> Grpc<Codec<Q>> {
    Grpc::new(Codec::NEW).apply_max_message_size_config(limits.decoding, limits.encoding)
}

fn single(reply: Reply<impl Payload>) -> Reply<Responses> {
    Ok(reply?.map(|message| BoxStream::new(tokio_stream::once(Ok(AnyPayload::from(message))))))
}

fn several<A: Payload>(
    reply: Reply<impl Stream<Item = Result<A, Status>> + Send + 'static>,
) -> Reply<Responses> {
    Ok(reply?.map(|messages| BoxStream::new(messages.map(|message| message.map(AnyPayload::from)))))
}

struct Handler<Q>(Box<dyn Fn(Request<Q>) -> Handling + Send>);

impl ServerStreamingService<Bytes> for Handler<Bytes> {
    type Response = AnyPayload;
    type ResponseStream = Responses;
    type Future = Handling;

    fn call(&mut self, request: Request<Bytes>) -> Handling {
        (self.0)(request)
    }
}

impl<Q> StreamingService<Q> for Handler<Streaming<Q>> {
    type Response = AnyPayload;
    type ResponseStream = Responses;
    type Future = Handling;

    fn call(&mut self, request: Request<Streaming<Q>>) -> Handling {
        (self.0)(request)
    }
}

/// Declares the server of a service. Each method is given as `path => function of Incoming(function of the trait)`.
macro_rules! server {
    ($server:ident, $service:ident, $name:literal, $($path:literal => $kind:ident($method:ident),)*) => {
        pub struct $server<S> {
            service: std::sync::Arc<S>,
            limits: $crate::grpc::Limits,
        }

        impl<S> $server<S> {
            pub fn new(service: S) -> Self {
                Self { service: service.into(), limits: Default::default() }
            }

            #[must_use]
            pub fn max_decoding_message_size(mut self, bytes: usize) -> Self {
                self.limits.decoding = Some(bytes);
                self
            }

            #[must_use]
            pub fn max_encoding_message_size(mut self, bytes: usize) -> Self {
                self.limits.encoding = Some(bytes);
                self
            }
        }

        impl<S> Clone for $server<S> {
            fn clone(&self) -> Self {
                Self { service: self.service.clone(), limits: self.limits }
            }
        }

        impl<S> tonic::server::NamedService for $server<S> {
            const NAME: &'static str = $name;
        }

        impl<S: $service> tonic::codegen::Service<http::Request<tonic::body::Body>> for $server<S> {
            type Response = http::Response<tonic::body::Body>;
            type Error = std::convert::Infallible;
            type Future = $crate::grpc::Outgoing;

            fn poll_ready(&mut self, _: &mut std::task::Context<'_>) -> std::task::Poll<Result<(), Self::Error>> {
                std::task::Poll::Ready(Ok(()))
            }

            fn call(&mut self, request: http::Request<tonic::body::Body>) -> Self::Future {
                let call = $crate::grpc::Incoming { service: self.service.clone(), limits: self.limits, request };
                match call.request.uri().path() {
                    $($path => call.$kind(|service, request| S::$method(service, request)),)*
                    _ => call.unimplemented(),
                }
            }
        }
    };
}
pub(crate) use server;
