//! The calling side.

use http::uri::PathAndQuery;
use prost::bytes::Bytes;
use tokio_stream::{Stream, StreamExt as _};
use tonic::body::Body;
use tonic::client::{Grpc, GrpcService};
use tonic::{Request, Response, Status, Streaming};

use super::codec::{AnyPayload, Codec, Payload};
use super::{BoxFuture, BoxStream, Reply};

/// What carries a client's calls, such as tonic's `Channel`.
pub trait Transport: GrpcService<Body, ResponseBody = Body, Future: Send> + Send {}
impl<T: GrpcService<Body, ResponseBody = Body, Future: Send> + Send> Transport for T {}

type Messages = BoxStream<AnyPayload>;

/// Calls any method by its path, such as "/pvc.v1.VmService/GetVm".
#[derive(Clone, Debug)]
pub struct Client<T>(Grpc<T>);

impl<T: Transport> Client<T> {
    pub fn new(transport: T) -> Self {
        Client(Grpc::new(transport))
    }

    #[must_use]
    pub fn max_decoding_message_size(self, bytes: usize) -> Self {
        Client(self.0.max_decoding_message_size(bytes))
    }

    #[must_use]
    pub fn max_encoding_message_size(self, bytes: usize) -> Self {
        Client(self.0.max_encoding_message_size(bytes))
    }

    pub async fn unary<A: Payload>(
        &mut self,
        path: &'static str,
        request: Request<impl Into<AnyPayload>>,
    ) -> Reply<A> {
        decoded(self.receive_one(path, request.map(single)).await)
    }

    pub async fn client_streaming<A: Payload>(
        &mut self,
        path: &'static str,
        request: Request<impl Stream<Item: Payload> + Send + 'static>,
    ) -> Reply<A> {
        decoded(self.receive_one(path, request.map(several)).await)
    }

    pub fn server_streaming<A: Payload>(
        &mut self,
        path: &'static str,
        request: Request<impl Into<AnyPayload>>,
    ) -> BoxFuture<'_, Reply<Streaming<A>>> {
        self.receive_stream(path, request.map(single))
    }

    pub fn streaming<A: Payload>(
        &mut self,
        path: &'static str,
        request: Request<impl Stream<Item: Payload> + Send + 'static>,
    ) -> BoxFuture<'_, Reply<Streaming<A>>> {
        self.receive_stream(path, request.map(several))
    }

    fn receive_one(&mut self, path: &'static str, request: Request<Messages>) -> BoxFuture<'_, Reply<Bytes>> {
        Box::pin(async move {
            self.ready().await?;
            self.0.client_streaming(request, PathAndQuery::from_static(path), Codec::NEW).await
        })
    }

    fn receive_stream<A: Payload>(
        &mut self,
        path: &'static str,
        request: Request<Messages>,
    ) -> BoxFuture<'_, Reply<Streaming<A>>> {
        Box::pin(async move {
            self.ready().await?;
            self.0.streaming(request, PathAndQuery::from_static(path), Codec::NEW).await
        })
    }

    async fn ready(&mut self) -> Result<(), Status> {
        let ready = self.0.ready().await;
        ready.map_err(|error| Status::unknown(format!("Service was not ready: {}", error.into())))
    }
}

fn single(message: impl Into<AnyPayload>) -> Messages {
    BoxStream::new(tokio_stream::once(message.into()))
}

fn several(messages: impl Stream<Item: Payload> + Send + 'static) -> Messages {
    BoxStream::new(messages.map(AnyPayload::from))
}

fn decoded<A: Payload>(reply: Reply<Bytes>) -> Reply<A> {
    let (metadata, bytes, extensions) = reply?.into_parts();
    Ok(Response::from_parts(metadata, A::from_bytes(bytes)?, extensions))
}

/// Declares the client of a service, without its methods.
macro_rules! client {
    ($client:ident) => {
        #[derive(Clone, Debug)]
        pub struct $client<T>($crate::grpc::Client<T>);

        impl<T: $crate::grpc::Transport> $client<T> {
            pub fn new(transport: T) -> Self {
                Self($crate::grpc::Client::new(transport))
            }

            #[must_use]
            pub fn max_decoding_message_size(self, bytes: usize) -> Self {
                Self(self.0.max_decoding_message_size(bytes))
            }

            #[must_use]
            pub fn max_encoding_message_size(self, bytes: usize) -> Self {
                Self(self.0.max_encoding_message_size(bytes))
            }
        }
    };
}
pub(crate) use client;
