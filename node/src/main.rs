//! `pvcd`, the daemon on every host.

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use pvc_node::args::{Args, Command, Guard};
use pvc_node::daemon::starts::Starts;
use pvc_node::guard::process::Options;
use pvc_node::guard::watchdog::WatchdogDevice;
use pvc_node::hypervisor::libvirt::relay;
use pvc_node::{ceph, daemon, guard, layout, packages};

/// How long to wait for tasks that still run when the daemon has ended.
const LEFT_BEHIND_AFTER: Duration = Duration::from_secs(1);

fn main() -> ExitCode {
    raft_store::give_freed_memory_back();
    raft_store::abort_on_panic();
    let arguments: Vec<String> =
        std::env::args_os().skip(1).map(|argument| argument.to_string_lossy().into_owned()).collect();
    if relay::is_called(&arguments) {
        return relay_migration(&arguments);
    }
    let args = Args::parse();
    if let Some(Command::Check) = args.command {
        return daemon::check::run(&args.config);
    }
    let tail = daemon::logs::start();
    if let Some(Command::Guard(Guard { run_dir, libvirt_state, watchdog, no_watchdog })) = args.command {
        let watchdog_device = WatchdogDevice::at((!no_watchdog).then_some(watchdog));
        return exit_code(guard::process::run(Options { run_dir, libvirt_state, watchdog_device }));
    }
    match args.command {
        Some(Command::InstallPackages { state }) => {
            return helper(async { Ok(packages::carry_out(&packages::Places::of_host(state)).await?) });
        }
        Some(Command::TryLayout { undo: false }) => return helper(layout::trial::run(&args.config)),
        Some(Command::TryLayout { undo: true }) => return helper(layout::trial::undo(&args.config)),
        Some(Command::DestroyOsds { cluster_id }) => {
            return helper(ceph::destroy_osds(&args.config, &cluster_id));
        }
        _ => {}
    }
    let starts = Arc::new(Starts::of_service());
    starts.begin();
    pvc_client::raise_file_limit();
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            tracing::error!(%error, "no threads could be started");
            return ExitCode::FAILURE;
        }
    };
    let outcome = runtime.block_on(daemon::run(&args.config, tail, starts));
    // Do not wait for threads that hang on a dead network share. Otherwise the process would never end, and its host
    // would be fenced.
    runtime.shutdown_timeout(LEFT_BEHIND_AFTER);
    exit_code(outcome)
}

/// It has no log: libvirt adds its stderr to the error of the migration.
fn relay_migration(arguments: &[String]) -> ExitCode {
    let Err(error) = relay::run(arguments) else { return ExitCode::SUCCESS };
    eprintln!("{:#}", anyhow::Error::from(error));
    ExitCode::FAILURE
}

/// Work in a systemd unit of its own, during which the daemon restarts. That reads the result from a file.
fn helper(work: impl Future<Output = anyhow::Result<()>>) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    exit_code(runtime.map_err(anyhow::Error::from).and_then(|runtime| runtime.block_on(work)))
}

fn exit_code(outcome: anyhow::Result<()>) -> ExitCode {
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{error:#}");
            ExitCode::FAILURE
        }
    }
}
