//! `pvc network forward|address`: how guests are reached from outside without a route.

use std::net::Ipv4Addr;

use clap::{Subcommand, ValueEnum};

use super::network::Expected;

#[derive(Debug, Subcommand)]
pub enum ForwardCommand {
    /// Forward a port of the floating address, or of another external IP, to a VM
    #[command(after_help = "Examples:
  pvc network forward add lan web --port 443 --to 10.1.0.10:8443
  pvc network forward add lan dns --protocol udp --port 53 --address 192.0.2.60 --to 10.1.0.11")]
    #[command(visible_alias = "create")]
    Add {
        /// Number or description of the network
        network: String,
        /// Name of the port forward, unique in the network
        name: String,
        /// Port outside
        #[arg(long)]
        port: u16,
        /// Address of the VM, and its port if that is another one
        #[arg(long, value_name = "IP[:PORT]", value_parser = parse_target)]
        to: (Ipv4Addr, Option<u16>),
        #[arg(long, value_enum, default_value = "tcp")]
        protocol: TransportWord,
        /// Address of the site that no machine has. The primary then has it [default: the floating address]
        #[arg(long, value_name = "IP")]
        address: Option<Ipv4Addr>,
        #[command(flatten)]
        expected: Expected,
    },
    /// Remove a port forward
    Remove {
        /// Number or description of the network
        network: String,
        name: String,
        #[command(flatten)]
        expected: Expected,
    },
    /// List the port forwards of a network
    List {
        /// Number or description of the network
        network: String,
    },
}

#[derive(Debug, Subcommand)]
pub enum AddressCommand {
    /// Give a VM an external IP, for connections to it and from it
    #[command(after_help = "Example:\n  pvc network address add lan 192.0.2.50 --to 10.1.0.10")]
    #[command(visible_alias = "create")]
    Add {
        /// Number or description of the network
        network: String,
        /// Address of the site that no machine has. The primary then has it
        address: Ipv4Addr,
        /// Address of the VM in the network
        #[arg(long, value_name = "IP")]
        to: Ipv4Addr,
        #[command(flatten)]
        expected: Expected,
    },
    /// Take an external IP back from its VM
    Remove {
        /// Number or description of the network
        network: String,
        address: Ipv4Addr,
        #[command(flatten)]
        expected: Expected,
    },
    /// List the external IPs of a network's VMs
    List {
        /// Number or description of the network
        network: String,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum TransportWord {
    Tcp,
    Udp,
}

/// Reads "10.1.0.10" or "10.1.0.10:8443".
fn parse_target(text: &str) -> Result<(Ipv4Addr, Option<u16>), String> {
    let (address, port) = match text.split_once(':') {
        Some((address, port)) => (address, Some(port)),
        None => (text, None),
    };
    let bad = || "an IPv4 address of the network, with or without a port, as in 10.1.0.10:8443".to_owned();
    let port =
        port.map(|port| port.parse::<u16>().ok().filter(|port| *port > 0).ok_or_else(bad)).transpose()?;
    Ok((address.parse().map_err(|_| bad())?, port))
}
