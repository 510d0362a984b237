//! What the generated clients and servers call: tonic, with the types of the messages erased.
//!
//! tonic's path of a call is generic over its messages, and would be compiled for each method in each crate that uses it.
//! Here, all methods share one copy. Only a stream of incoming messages keeps its type, as `tonic::Streaming`.

mod client;
mod codec;
mod server;

use std::pin::Pin;
use std::task::{Context, Poll};

use tokio_stream::Stream;

pub(crate) use client::client;
pub use client::{Client, Transport};
pub use codec::{AnyPayload, Payload};
pub(crate) use codec::{codec_error, payload};
pub(crate) use server::{Incoming, Outgoing, server};

type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Not an alias: rustc cannot prove that tonic's futures are `Send` when a type argument is a trait object.
struct BoxStream<T>(Pin<Box<dyn Stream<Item = T> + Send>>);

impl<T> BoxStream<T> {
    fn new(stream: impl Stream<Item = T> + Send + 'static) -> Self {
        BoxStream(Box::pin(stream))
    }
}

impl<T> Stream for BoxStream<T> {
    type Item = T;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T>> {
        self.0.as_mut().poll_next(cx)
    }
}

/// The response of a method, or its error.
pub type Reply<T> = Result<tonic::Response<T>, tonic::Status>;

/// The largest messages of a server, in bytes. None: tonic's default.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Limits {
    pub decoding: Option<usize>,
    pub encoding: Option<usize>,
}
