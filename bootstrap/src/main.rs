//! `pvc-bootstrap`: parses the command line and runs the command.

use std::process::ExitCode;

use clap::Parser;
use pvc_bootstrap::cli;

fn main() -> ExitCode {
    // QEMU and pvc-api have their own users, and read files in the directories that this program creates.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    cli::exit_code("pvc-bootstrap", cli::run(cli::Args::parse()))
}
