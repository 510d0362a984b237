//! `pvc node network`.

use std::path::PathBuf;

use clap::Subcommand;

use super::Wait;

#[derive(Debug, Subcommand)]
pub enum LayoutCommand {
    /// Give hosts their bonds, VLANs, MTU and addresses, one after the other. A host on which that fails rolls back
    Apply {
        /// The layout as YAML or JSON; - reads stdin
        file: PathBuf,
        /// Only this node. Can be repeated [default: all, and those that join later]
        #[arg(long = "node", value_name = "NODE", value_delimiter = ',')]
        nodes: Vec<String>,
        /// Show each host's devices and what it loses, but change nothing
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        wait: Wait,
    },
    /// Print the cluster's layout, or that of a node, as `apply` reads it
    #[command(visible_alias = "info")]
    Show { node: Option<String> },
    /// Move nodes to other cluster addresses, one after the other. Their hosts must have these already
    Address {
        #[arg(value_name = "NODE=ADDRESS", value_parser = pair, required_unless_present = "subnet")]
        addresses: Vec<(String, String)>,
        /// Move all other nodes to their addresses in this subnet
        #[arg(long)]
        subnet: Option<String>,
        #[command(flatten)]
        wait: Wait,
    },
}

fn pair(text: &str) -> Result<(String, String), &'static str> {
    let (node, address) = text.split_once('=').ok_or("write it as hv1=10.0.0.21")?;
    Ok((node.to_owned(), address.to_owned()))
}
