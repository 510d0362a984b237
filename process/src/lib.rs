//! `pvc-process` is the only crate of PVC that starts other programs.
//!
//! ```text
//! Cmd::new("ip").args(["-j", "link"]).run(deadline).await? ──▶ Output      a program that ends
//! Cmd::new("libvirtd").in_netns("hv1").spawn_daemon(&logs)? ─▶ Daemon      a program that continues after this process
//! runner.run(cmd, deadline).await?                                         the same with a trait, for tests
//! ```
//! What always holds here:
//! * Arguments are passed to the program unchanged. There is no shell, so nothing has to be quoted and
//!   nothing can be injected.
//! * The environment contains only `PATH` and what the caller sets. Programs therefore use the C locale, and
//!   do not depend on the caller's environment.
//! * A program that should end has a deadline and a limit for its output. If it exceeds one of them, or if
//!   the caller stops waiting, its whole process group is killed.
//! * An error contains the program, its arguments without secrets, how it ended, and the end of its output.
//!
//! What must never happen here: this crate knows a particular program. Arguments and output are the job of
//! the adapters.
#![expect(clippy::disallowed_methods, reason = "this crate is the one that may start programs")]

mod cmd;
mod daemon;
mod error;
mod piped;
mod replay;
mod run;
mod runner;
pub mod supervised;

pub use cmd::{Cmd, OUTPUT_BYTES_MAX_DEFAULT};
pub use daemon::{Daemon, DaemonId, DaemonIdError, DaemonLogs, StopError};
pub use error::{CmdError, Exit};
pub use piped::Piped;
pub use replay::{Exchange, Recording, RecordingError, RecordingRunner, ReplayingRunner};
pub use run::{Output, Sink};
pub use runner::{RealRunner, Runner};

/// For a test that lacks root or a program. In CI it fails, because it must not pass without having run.
#[track_caller]
pub fn skip_test(reason: &str) {
    assert!(std::env::var_os("CI").is_none(), "this test can't run: {reason}");
    eprintln!("skipped: {reason}");
}
