//! Tests of the gateway over real sockets. The coordinators are small gRPC fakes with the cluster's TLS.

mod browsers;
mod coordinators;
mod document;
mod door;
mod downloads;
mod fake;
mod http;
mod requests;
mod silence;
mod streams;
