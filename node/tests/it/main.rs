//! Tests of the node's adapters and of the daemon, through their public interfaces.

use std::path::PathBuf;

mod call_streams;
mod certificates;
mod daemon;
#[allow(dead_code, reason = "chaos-tests and benches use the rest of it")]
mod daemons;
mod fitting;
mod floating;
mod frozen;
mod guard;
mod hanging;
mod ipmi_sim;
mod libvirt;
mod nics;
mod power;
mod redfish;
mod shutdown;
mod suite17;
mod uploads;

/// The path of a program of this package.
fn program(name: &str) -> PathBuf {
    assert_eq!(name, "pvcd");
    PathBuf::from(env!("CARGO_BIN_EXE_pvcd"))
}
