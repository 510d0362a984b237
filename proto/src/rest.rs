//! What the HTTP gateway needs from the .proto files, besides the list of [`methods`](crate::methods).

/// The OpenAPI 3.1 document of the public API, JSON.
pub const OPENAPI: &str = include_str!(concat!(env!("OUT_DIR"), "/openapi.json"));

include!(concat!(env!("OUT_DIR"), "/rest.rs"));
