//! The command line of `pvc-bootstrap`.

mod check;
mod destinations;
mod destroy;
mod host;
mod image;
mod install;
mod leave;
mod local;
mod recover;
mod rejoin;
mod service;
mod survey;
mod web;

use std::process::ExitCode;

use anyhow::Context as _;
use clap::error::ErrorKind;
use clap::{CommandFactory as _, Parser, Subcommand};

use crate::wizard::console::Console;
use crate::wizard::start;

/// Create PVC clusters, and add hosts to them. Without a command, it asks what you want to set up.
#[derive(Debug, Parser)]
#[command(name = "pvc-bootstrap", version)]
pub struct Args {
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a whole cluster on this machine: the same as the program pvc-local, which this needs
    #[command(disable_help_flag = true)]
    Local(local::LocalArgs),
    /// Create a cluster with this host as its first coordinator. Asks for what no option says
    Init(host::InitArgs),
    /// Join a cluster with a token from `pvc token join`. Asks for what no option says
    Join(host::JoinArgs),
    /// Show what this host lacks for `init` and `join`. Changes nothing
    Check(check::CheckArgs),
    /// Leave the cluster for good: remove this node from it, and clean the host. Does not touch volumes
    Leave(leave::LeaveArgs),
    /// Join again with a host that was removed from its cluster. Replaces its old identity and its copy of the
    /// cluster's state. Does not touch volumes and VMs
    Rejoin(rejoin::RejoinArgs),
    /// Recover from a permanent loss of the quorum: make this coordinator the only one. pvcd must be stopped
    Recover(recover::RecoverArgs),
    /// Build the system image for new hosts, which servers install when they boot from the cluster network
    Image(image::ImageArgs),
    /// Build a Debian image for VMs from Debian's packages
    VmImage(image::VmImageArgs),
    /// Build the image for the VMs of `pvc api deploy`
    ApiImage(image::ApiImageArgs),
    /// Start the web interface and the HTTP API on this coordinator. Needs the package pvc-web
    Web(web::WebArgs),
    /// Create a certificate for a service that is not a node, such as the HTTP gateway. Run this on a coordinator
    ServiceCertificate(service::ServiceArgs),
    /// Install the server that runs this. Only for servers that have booted from the network of a cluster
    #[command(hide = true)]
    Install,
    /// Describe this host for `pvc cluster create`
    #[command(hide = true)]
    Survey(survey::SurveyArgs),
    /// Print those of these addresses that no neighbour has
    #[command(hide = true)]
    Unused { addresses: Vec<std::net::IpAddr> },
    /// Describe these disks for `pvc cluster create`
    #[command(hide = true)]
    Disks { paths: Vec<std::path::PathBuf> },
    /// Print those of these TCP ports that a firewall hides
    #[command(hide = true)]
    Blocked { ports: Vec<std::net::SocketAddr> },
    /// This host's part of `pvc cluster destroy`
    #[command(hide = true, subcommand)]
    Destroy(destroy::Stage),
    /// Manage the small guest system for tests and demos: the same as `pvc-local guest`
    #[command(disable_help_flag = true)]
    Guest(local::LocalArgs),
}

/// Runs the command.
pub fn run(args: Args) -> anyhow::Result<()> {
    let Some(command) = args.command else {
        let Some(console) = Console::of_terminal() else {
            Args::command()
                .error(ErrorKind::MissingSubcommand, "without a terminal, a command is needed")
                .exit()
        };
        return start::run(console);
    };
    match command {
        Command::Local(args) => args.run(None),
        Command::Guest(args) => args.run(Some("guest")),
        Command::Init(args) => block_on(args.run()),
        Command::Join(args) => block_on(args.run()),
        Command::Check(args) => block_on(args.run()),
        Command::Leave(args) => block_on(args.run()),
        Command::Rejoin(args) => block_on(args.run()),
        Command::Recover(args) => block_on(args.run()),
        Command::Image(args) => block_on(args.run()),
        Command::ApiImage(args) => block_on(args.run()),
        Command::VmImage(args) => block_on(args.run()),
        Command::ServiceCertificate(args) => args.run(),
        Command::Web(args) => block_on(args.run()),
        Command::Survey(args) => block_on(args.run()),
        Command::Unused { addresses } => block_on(survey::unused(addresses)),
        Command::Disks { paths } => block_on(survey::disks(paths)),
        Command::Blocked { ports } => block_on(survey::blocked(ports)),
        Command::Destroy(stage) => block_on(stage.run()),
        Command::Install => block_on(install::run()),
    }
}

/// Runs `work` on this thread.
pub fn block_on(work: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("could not start the runtime")?
        .block_on(work)
}

/// Reports an error, and returns the exit code of `program`.
pub fn exit_code(program: &str, result: anyhow::Result<()>) -> ExitCode {
    let Err(error) = result else { return ExitCode::SUCCESS };
    // Print each cause on its own line. The first line says what failed, the last one says why.
    eprintln!("{program}: {error}");
    for cause in error.chain().skip(1) {
        eprintln!("  because: {cause}");
    }
    ExitCode::FAILURE
}
