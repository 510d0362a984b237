//! `pvc connection`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

#[derive(Debug, Subcommand)]
pub enum ConnectionCommand {
    /// Add a connection, or replace the one with that name. The connection is tested first
    #[command(visible_alias = "create")]
    Add(Add),
    /// Remove a connection
    Remove { name: String },
    /// List connections
    List,
    /// Make a connection the default
    Use { name: String },
    /// Show the details of a connection without its secrets [default: the current connection]
    #[command(visible_alias = "info")]
    Detail { name: Option<String> },
}

#[derive(Debug, Args)]
pub struct Add {
    pub name: String,
    /// Address of a coordinator, such as hv1 or 10.0.0.1:7741. Can be repeated
    #[arg(short, long = "address", value_name = "HOST:PORT", required = true)]
    pub addresses: Vec<String>,
    /// Folder with the client certificate, its key and the cluster's CA certificate
    #[arg(
        long,
        value_name = "FOLDER",
        required_unless_present = "token_file",
        conflicts_with = "token_file"
    )]
    pub credentials: Option<PathBuf>,
    /// File with an API token, or with the complete output of pvc token create. The token is copied
    #[arg(long, value_name = "FILE", requires = "ca")]
    pub token_file: Option<PathBuf>,
    /// PEM file with the cluster's CA certificate, for use with a token. The certificate is copied
    #[arg(long, value_name = "FILE", requires = "token_file")]
    pub ca: Option<PathBuf>,
    /// Make this the default connection
    #[arg(long)]
    pub default: bool,
    /// Save the connection without testing it, if the cluster cannot be reached from here now
    #[arg(long)]
    pub offline: bool,
}
