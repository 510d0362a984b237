//! The messages and services of PVC, generated from `proto/**/*.proto`, and their conversions to and from the
//! types of `pvc-model`. The same conversions serve the network and the store.
//!
//! This crate makes no decisions. It refuses messages that `model` can't represent, and names the field.

pub mod domain_xml;

/// The public API.
pub mod v1 {
    #![allow(clippy::all, clippy::pedantic)]
    include!(concat!(env!("OUT_DIR"), "/pvc.v1.rs"));
    include!(concat!(env!("OUT_DIR"), "/pvc.v1.serde.rs"));
}

pub mod rest;

/// Messages between the parts of PVC. They may change with every version.
pub mod internal {
    #[allow(clippy::all, clippy::pedantic)]
    pub mod v1 {
        include!(concat!(env!("OUT_DIR"), "/pvc.internal.v1.rs"));
    }
}

pub mod call;
pub mod convert;
mod descriptors;
mod field_mask;
pub mod grpc;
pub mod method;
pub mod spec_file;
pub mod wire;

/// The gateway and forwarding coordinators name the caller's address in this header, for the audit log.
pub const CALLER_ADDRESS: &str = "pvc-caller-address";

pub use descriptors::{DESCRIPTORS, descriptors};
pub use field_mask::FieldMask;
pub use method::{Method, ServedBy, method, methods};
