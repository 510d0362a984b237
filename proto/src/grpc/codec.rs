//! Encodes and decodes the messages of calls.

use std::marker::PhantomData;

use prost::bytes::{Buf as _, BufMut as _, Bytes};
use tonic::Status;
use tonic::codec::{DecodeBuf, Decoder, EncodeBuf, Encoder};

/// A request or a response. Unlike those of `prost::Message`, these functions are not generic, so only this crate
/// compiles them.
pub trait Payload: Send + Sync + 'static {
    fn write_to(&self, buffer: &mut EncodeBuf<'_>) -> Result<(), Status>;

    fn from_bytes(bytes: Bytes) -> Result<Self, Status>
    where
        Self: Sized;
}

/// A message that is encoded already.
impl Payload for Bytes {
    fn write_to(&self, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(self);
        Ok(())
    }

    fn from_bytes(bytes: Bytes) -> Result<Self, Status> {
        Ok(bytes)
    }
}

macro_rules! payload {
    ($message:ty) => {
        impl $crate::grpc::Payload for $message {
            fn write_to(&self, buffer: &mut tonic::codec::EncodeBuf<'_>) -> Result<(), tonic::Status> {
                prost::Message::encode(self, buffer).map_err($crate::grpc::codec_error)
            }

            fn from_bytes(bytes: prost::bytes::Bytes) -> Result<Self, tonic::Status> {
                prost::Message::decode(bytes).map_err($crate::grpc::codec_error)
            }
        }
    };
}
pub(crate) use payload;

/// gRPC prescribes INTERNAL for a message that cannot be parsed.
pub(crate) fn codec_error(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}

/// A message of any type, to be sent.
pub struct AnyPayload(Box<dyn Payload>);

impl<M: Payload> From<M> for AnyPayload {
    fn from(message: M) -> Self {
        AnyPayload(Box::new(message))
    }
}

/// Sends any message, and receives `M`.
pub(super) struct Codec<M>(PhantomData<M>);

impl<M> Codec<M> {
    pub const NEW: Self = Codec(PhantomData);
}

impl<M: Payload> tonic::codec::Codec for Codec<M> {
    type Encode = AnyPayload;
    type Decode = M;
    type Encoder = AnyEncoder;
    type Decoder = Self;

    fn encoder(&mut self) -> AnyEncoder {
        AnyEncoder
    }

    fn decoder(&mut self) -> Self {
        Self::NEW
    }
}

impl<M: Payload> Decoder for Codec<M> {
    type Item = M;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<M>, Status> {
        // This splits tonic's buffer, and copies nothing.
        M::from_bytes(buffer.copy_to_bytes(buffer.remaining())).map(Some)
    }
}

pub(super) struct AnyEncoder;

impl Encoder for AnyEncoder {
    type Item = AnyPayload;
    type Error = Status;

    fn encode(&mut self, message: Self::Item, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.0.write_to(buffer)
    }
}
