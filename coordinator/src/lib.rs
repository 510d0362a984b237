//! The coordinator: the services that clients and nodes call, and the leader's controllers.
//!
//! `core` is the coordinator without a network, and `services` offers it over gRPC. The business rules are in
//! `pvc-model`: no code here knows what a VM may do.

pub mod audit;
pub mod auth_layer;
pub mod bmc_relay;
mod bodies;
pub mod core;
pub mod host_packages;
pub mod outside;
pub mod peers;
pub mod raft_proof;
pub mod raft_transport;
mod replay;
pub mod services;
pub mod status;
mod strict;
pub mod usage;
