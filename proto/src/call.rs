//! What the messages of the public API have in common, as traits. With them, calls, lists, watches and changes are
//! written once for all kinds of objects.
//!
//! The build reads in the .proto files which message implements what: see `build/calls.rs`.

use prost_reflect::{DynamicMessage, MessageDescriptor};

use crate::descriptors;
use crate::grpc::Payload;
use crate::v1::{self, ChangeKind};

/// The request of a method that gives one answer.
pub trait Call: prost::Message + Payload {
    type Answer: prost::Message + Default + Payload;
    /// "/pvc.v1.VmService/GetVm".
    const PATH: &'static str;
}

/// The request of a method that gives a stream of answers.
pub trait StreamCall: prost::Message + Payload {
    type Answer: prost::Message + Default + Payload;
    const PATH: &'static str;
}

/// A request that changes something. It has a field `request_id`.
pub trait ChangeRequest: Call {
    fn request_id(&self) -> &str;
}

/// A request for one page of a list.
pub trait ListRequest: Call {
    fn page_size(&self) -> u32;
    fn page_token(&self) -> &str;
    fn set_page_token(&mut self, token: String);
    fn consistency(&self) -> i32;
}

/// One page of a list.
pub trait ListAnswer: Sized {
    type Object;

    fn new(objects: Vec<Self::Object>, next_page_token: String, revision: u64) -> Self;
    fn objects(&self) -> &[Self::Object];
    /// Empty on the last page.
    fn next_page_token(&self) -> &str;
    fn revision(&self) -> u64;
    /// Appends the next page to this one.
    fn append(&mut self, page: Self);
}

/// One answer of a watch.
pub trait WatchAnswer: Sized {
    type Object;

    /// The object is None for a bookmark.
    fn new(kind: ChangeKind, object: Option<Self::Object>, revision: u64) -> Self;
}

/// A message whose fields can be read without knowing its type.
pub trait Reflected: prost::Message + prost::Name + Default {
    /// The descriptor of the type.
    fn described() -> MessageDescriptor {
        let name = Self::full_name();
        // Only a broken build has a message without a descriptor.
        descriptors().get_message_by_name(&name).unwrap_or_else(|| panic!("no {name}"))
    }

    fn reflected(&self) -> DynamicMessage {
        let mut message = DynamicMessage::new(Self::described());
        message.transcode_from(self).unwrap_or_else(|error| panic!("{}: {error}", Self::full_name()));
        message
    }
}
impl<M: prost::Message + prost::Name + Default> Reflected for M {}

/// The message of a stored object.
pub trait ObjectMessage: Reflected {
    fn meta(&self) -> Option<&v1::Meta>;
}

macro_rules! call {
    ($trait:ident: $request:ident => $answer:ident, $path:literal) => {
        impl $trait for v1::$request {
            type Answer = v1::$answer;
            const PATH: &'static str = $path;
        }
    };
}

macro_rules! change {
    ($request:ident) => {
        impl ChangeRequest for v1::$request {
            fn request_id(&self) -> &str {
                &self.request_id
            }
        }
    };
}

macro_rules! list {
    ($request:ident => $answer:ident.$objects:ident: $object:ident) => {
        impl ListRequest for v1::$request {
            fn page_size(&self) -> u32 {
                self.page_size
            }

            fn page_token(&self) -> &str {
                &self.page_token
            }

            fn set_page_token(&mut self, token: String) {
                self.page_token = token;
            }

            fn consistency(&self) -> i32 {
                self.consistency
            }
        }

        impl ListAnswer for v1::$answer {
            type Object = v1::$object;

            fn new($objects: Vec<v1::$object>, next_page_token: String, revision: u64) -> Self {
                Self { $objects, next_page_token, revision }
            }

            fn objects(&self) -> &[v1::$object] {
                &self.$objects
            }

            fn next_page_token(&self) -> &str {
                &self.next_page_token
            }

            fn revision(&self) -> u64 {
                self.revision
            }

            fn append(&mut self, page: Self) {
                self.$objects.extend(page.$objects);
                self.next_page_token = page.next_page_token;
                self.revision = page.revision;
            }
        }
    };
}

macro_rules! watch {
    ($answer:ident.$object:ident: $type:ident) => {
        impl WatchAnswer for v1::$answer {
            type Object = v1::$type;

            fn new(kind: ChangeKind, $object: Option<v1::$type>, revision: u64) -> Self {
                Self { kind: kind.into(), $object, revision }
            }
        }
    };
}

macro_rules! object {
    ($object:ident) => {
        impl ObjectMessage for v1::$object {
            fn meta(&self) -> Option<&v1::Meta> {
                self.meta.as_ref()
            }
        }
    };
}

include!(concat!(env!("OUT_DIR"), "/calls.rs"));
