//! `pvc-gateway`: the public API as HTTP/JSON, for programs and browsers.
//!
//! ```text
//! listener ─▶ server ─▶ router ─┬▶ /healthz, ready, /api/v1/openapi.json, pages, session
//!  (TLS)     (hyper)   (limits, ├▶ console   WebSocket ─┐
//!                       log)    └▶ rest      JSON, SSE ─┴▶ Upstream ─▶ coordinators
//! ```
//!
//! The gateway stores nothing. Any number of gateways may run, on coordinators or in VMs, and may be killed at any
//! time. It also decides nothing: it passes the token on, and the coordinators identify the caller and check the
//! permissions. Routes, schemas and field names come from the .proto files. The only routes written by hand are in
//! [`router`]. [`metrics`] are served on a separate loopback port.

mod backup_file;
pub mod config;
pub mod console;
mod download;
pub mod failure;
mod form;
pub mod listener;
mod lists;
pub mod metrics;
mod pages;
mod ready;
pub mod rest;
mod route;
pub mod router;
pub mod server;
mod session;
mod socket;
pub mod stream;
pub mod tls_files;
pub mod token;
mod transcode;
mod upload;
pub mod upstream;

pub use config::{Config, ConfigError};
pub use metrics::Metrics;
pub use router::{Gateway, Limits, build};
pub use upstream::Upstream;
