//! `pvc api`: the HTTP API and the web interface in two VMs of the cluster.
//!
//! ```text
//! browser ─▶ port forward of the primary ─▶ shared address (VRRP) ─▶ pvc-api-1 or pvc-api-2 ─▶ coordinators
//! ```
//! These are ordinary objects, which the cluster keeps alive like all others. A gateway sees passwords, so the VMs and their
//! volumes are admin-only, in a management network. What must never happen here: taking over an object that is not.

mod deploy;
mod found;
mod network;
mod settings;

use std::net::Ipv4Addr;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use ipnet::Ipv4Net;
use pvc_proto::convert::parse_subnet;
use pvc_proto::v1::{GetNetworkRequest, UpdateClusterRequest};
use serde::Serialize;

use crate::call::request_id;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::output::page::Page;
use crate::output::table::{Columns, table, text};
use crate::show;
use crate::show::words::{name, yes_no};
use found::Found;
pub(super) use found::is_instance;

/// The name of the network, of the affinity rule, and of the VMs' tag.
const NAME: &str = "pvc-api";
const VMS: [&str; 2] = pvc_model::upgrade::API_VMS;

#[derive(Debug, Subcommand)]
pub enum ApiCommand {
    /// Create the two VMs, or replace them one after the other with new ones
    #[command(visible_alias = "create")]
    Deploy(Deploy),
    /// Show the address, the VMs, and which of them answers
    #[command(visible_alias = "info")]
    Status,
    /// Remove the VMs with their disks and their network, and revoke their certificates
    Remove,
}

#[derive(Debug, Args)]
#[command(
    after_help = "Run this as root on a host with the packages pvc-web and mmdebstrap. Run it again after an upgrade, \
    and when the coordinators have changed. Options that you omit then keep their values."
)]
pub struct Deploy {
    /// An unused address of the site [default: the floating address]
    #[arg(long)]
    address: Option<Ipv4Addr>,
    /// Port on that address [default: 443]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
    /// DNS name that points to the address. Can be repeated; `none` removes all
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    dns: Vec<String>,
    /// Certificate chain to show to browsers, PEM [default: one of the cluster's CA]
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// The key of --tls-cert, PEM
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// Storage pool for the VMs' disks; not a local one [default: the cluster's]
    #[arg(long)]
    pool: Option<String>,
    /// Subnet of the VMs' own network, which the site must not use [default: 198.19.255.0/29]
    #[arg(long, value_parser = parse_subnet::<Ipv4Net>)]
    subnet: Option<Ipv4Net>,
    /// Use this file of `pvc-bootstrap api-image`, and build none
    #[arg(long, value_name = "FILE")]
    image_file: Option<PathBuf>,
}

pub async fn run(cx: &mut Context<'_>, command: ApiCommand) -> Result<(), Failure> {
    match command {
        ApiCommand::Deploy(asked) => {
            deploy::run(cx, asked).await?;
            status(cx).await
        }
        ApiCommand::Status => status(cx).await,
        ApiCommand::Remove => remove(cx).await,
    }
}

#[derive(Serialize)]
struct Status {
    address: String,
    vms: Vec<Gateway>,
}

#[derive(Serialize)]
struct Gateway {
    name: String,
    state: String,
    node: String,
    /// It has the shared address.
    active: bool,
}

pub async fn is_deployed(cx: &mut Context<'_>) -> Result<bool, Failure> {
    let network =
        found::if_there(cx.call(GetNetworkRequest { name: NAME.to_owned(), consistency: 0 }).await)?;
    Ok(network.as_ref().and_then(network::Addresses::of).is_some())
}

async fn deployed(cx: &mut Context<'_>) -> Result<Found, Failure> {
    let found = Found::read(cx).await?;
    if found.network.is_none() && found.vms.is_empty() {
        let missing = Failure::new(Exit::NotFound, "cluster", "it has no API VMs");
        return Err(missing.rule("must-exist").help("pvc api deploy"));
    }
    Ok(found)
}

async fn status(cx: &mut Context<'_>) -> Result<(), Failure> {
    let found = deployed(cx).await?;
    let mut status = Status { address: found.url().unwrap_or_default(), vms: Vec::new() };
    for name in VMS {
        let vm = found.vm(name);
        status.vms.push(Gateway {
            name: name.to_owned(),
            state: vm.map_or_else(|| "missing".to_owned(), show::vm::state),
            node: vm.map(show::vm::node).unwrap_or_default().to_owned(),
            active: found.is_active(cx, name).await,
        });
    }
    let columns: &Columns<Gateway> = &[
        (text("VM"), |vm| vm.name.as_str().into()),
        (text("STATE"), |vm| vm.state.as_str().into()),
        (text("NODE"), |vm| vm.node.as_str().into()),
        (text("ACTIVE"), |vm| yes_no(vm.active).into()),
    ];
    let head = |colour| Page::new(colour).row("Address", &status.address).finish();
    let shown = |colour| format!("{}\n{}", head(colour), table(columns, &status.vms, colour));
    cx.reply(&status, shown, || VMS.map(str::to_owned).to_vec())
}

async fn remove(cx: &mut Context<'_>) -> Result<(), Failure> {
    let found = deployed(cx).await?;
    found.refuse_protected()?;
    let url = found.url().unwrap_or_default();
    cx.confirm(
        "cluster",
        &format!(
            "the API VMs are removed with their network and its firewall rules, and {url} no longer answers"
        ),
    )?;
    if found.web_address == url {
        store_web_address(cx, String::new()).await?;
    }
    for vm in &found.vms {
        found::remove_vm(cx, name(vm.meta.as_ref())).await?;
    }
    // The network goes last: as long as it exists, this command can be repeated.
    found::remove_unused(cx, false).await?;
    found::require_volumes_gone(cx).await?;
    found::remove_unused(cx, true).await?;
    cx.done(&VMS, NAME, "the API VMs are removed".to_owned())
}

async fn store_web_address(cx: &mut Context<'_>, url: String) -> Result<(), Failure> {
    let request =
        UpdateClusterRequest { web_address: Some(url), request_id: request_id(), ..Default::default() };
    cx.call(request).await.map(drop)
}
