//! The command line of `pvcd`. Its man page is generated from it too.

use std::path::PathBuf;

use clap::{Args as Arguments, Parser, Subcommand};

use crate::guard::emulators::STATE_DIR;

/// The daemon of the Parallel Virtual Cluster: runs this host's VMs as the cluster wants them. On a coordinator it also
/// stores the cluster's state. Stopping it affects no VM.
#[derive(Debug, Parser)]
#[command(name = "pvcd", version)]
pub struct Args {
    /// The configuration file; `pvc-bootstrap` writes it
    #[arg(long, value_name = "FILE", default_value = pvc_host::daemon_config::PATH, global = true)]
    pub config: PathBuf,
    #[command(subcommand)]
    pub command: Option<Command>,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Stop this host's VMs when it has had no lease for the fence delay and its isolation is `stop`. Runs as a process of
    /// its own, so that it survives the daemon
    Guard(Guard),
    /// Check the configuration and start nothing. Finds unknown keys, invalid values, and devices and directories that
    /// this host lacks. Prints the line of each problem; exits with 1 if there is any
    Check,
    /// Carry out the leader's order to install packages. pvcd starts this automatically
    #[command(hide = true)]
    InstallPackages {
        /// Directory with the order
        #[arg(long, value_name = "DIRECTORY")]
        state: PathBuf,
    },
    /// Carry out the leader's order to try a layout. pvcd starts this automatically
    #[command(hide = true)]
    TryLayout {
        /// Bring the earlier network back, unless the layout was kept
        #[arg(long)]
        undo: bool,
    },
    /// Stop all OSDs of this host and clear their disks. `pvc cluster destroy` starts this
    #[command(hide = true)]
    DestroyOsds {
        /// The cluster that this host has left
        cluster_id: String,
    },
}

#[derive(Debug, Arguments)]
pub struct Guard {
    /// Directory for the guard's socket and state; must be on a file system that is lost when the host is powered off
    #[arg(long, value_name = "DIRECTORY", default_value_os_t = pvc_host::daemon_config::guard_dir())]
    pub run_dir: PathBuf,
    /// Where libvirt stores the state of its guests
    #[arg(long, value_name = "DIRECTORY", default_value = STATE_DIR)]
    pub libvirt_state: PathBuf,
    /// The watchdog that resets the host if the guard or the kernel freezes
    #[arg(long, value_name = "DEVICE", default_value = "/dev/watchdog", conflicts_with = "no_watchdog")]
    pub watchdog: PathBuf,
    /// Use no watchdog: then nothing stops the VMs of a frozen host
    #[arg(long)]
    pub no_watchdog: bool,
}
