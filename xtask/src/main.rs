//! Maintenance tasks of the repository: `cargo xtask NAME`. A check never writes files.

mod circles;
mod dist;
#[cfg(test)]
mod features;
mod guides;
#[cfg(test)]
mod hints;
mod layers;
#[cfg(test)]
mod links;
#[cfg(test)]
mod released;

use std::path::{Path, PathBuf};

use clap::{Parser, Subcommand};
#[cfg(test)]
use workspace_hack as _;

#[derive(Parser)]
#[command(name = "xtask", about = "Chores of the repo")]
struct Args {
    #[command(subcommand)]
    chore: Chore,
}

#[derive(Subcommand)]
enum Chore {
    /// Check the dependencies of crates and files, where libraries are used, and the length of source files
    Layers,
    /// Check that the programs accept every command in README.md and docs/
    Guides,
    /// Write man pages and completions of all programs to target/dist
    Dist,
}

fn main() -> anyhow::Result<()> {
    match Args::parse().chore {
        Chore::Layers => layers::check(&root()),
        Chore::Guides => guides::check(&root()),
        Chore::Dist => dist::write(&root().join("target/dist")),
    }
}

/// The top folder of the repository. This crate is directly below it.
fn root() -> PathBuf {
    // Cargo sets this variable at each run. So a program that was built in another clone still checks this one.
    let here = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    Path::new(&here).parent().map(Path::to_path_buf).unwrap_or_default()
}
