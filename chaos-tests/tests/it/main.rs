//! Tests that inject faults, simulated and with real processes.

use std::path::{Path, PathBuf};

#[allow(dead_code, reason = "the daemon's own tests use the rest of it")]
#[path = "../../../node/tests/it/daemons.rs"]
mod daemons;
mod history;
mod real;
mod scenario;
mod sim;
mod simulated;

/// The path of a program of this workspace.
fn program(name: &str) -> PathBuf {
    let path = Path::new(env!("CARGO_BIN_EXE_pvc-sim")).with_file_name(name);
    assert!(
        path.exists(),
        "{} is not there: cargo build --workspace, or test the whole workspace",
        path.display()
    );
    path
}
