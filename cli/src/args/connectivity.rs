//! `pvc network check`.

use clap::{Args, ValueEnum};

#[derive(Clone, Debug, Args)]
#[command(after_help = "Examples:\n  pvc network check web1 db1 --port 5432\n  \
    pvc network check web1 192.0.2.53 --protocol udp --port 53")]
pub struct ConnectivityArgs {
    /// VM or IP address that opens the connection
    pub source: String,
    /// VM or IP address
    pub destination: String,
    /// Destination port
    #[arg(short, long, value_parser = clap::value_parser!(u16).range(1..))]
    pub port: Option<u16>,
    /// Protocol [default: tcp with --port, otherwise ping]
    #[arg(long, value_enum)]
    pub protocol: Option<ProtocolWord>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum ProtocolWord {
    Ping,
    Tcp,
    Udp,
    Sctp,
}
