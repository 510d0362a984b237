//! Tests the client with real TLS servers in the same process.

mod broken_stream;
mod bundle;
mod fail_over;
mod follow_task;
mod renew;
mod takeover;
mod tls;
