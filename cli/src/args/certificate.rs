//! `pvc certificate`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;

use super::parse_duration;

#[derive(Debug, Subcommand)]
pub enum CertificateCommand {
    /// List the certificates that the cluster has issued to administrators and services
    List {
        /// Show only the certificates of this identity, such as admin/alice
        identity: Option<String>,
    },
    /// Create a certificate for another administrator, in a directory for pvc connection add --credentials
    #[command(after_help = "Example:\n  pvc certificate create alice --out ./alice\n\n\
        The private key is made here and leaves this host only with the directory.")]
    Create {
        /// The administrator's name. Can contain letters, digits and . _ @ -
        name: String,
        /// Folder for the certificate, its key and the cluster's CA certificate. Created if missing
        #[arg(long, value_name = "FOLDER")]
        out: PathBuf,
        /// Validity period, up to 366d
        #[arg(long, value_parser = parse_duration, value_name = "TIME", default_value = "365d")]
        expires: Duration,
    },
    /// Renew your own certificate in its directory: before it expires, or when the cluster's CA is being replaced
    Renew,
    /// Revoke one certificate, or all certificates of an administrator or service
    #[command(
        after_help = "Examples:\n  pvc certificate revoke admin/alice\n  pvc certificate revoke 4ab21f…\n\n\
        Certificates that were made before are refused from the next call on, also for renewal. One that is made\n\
        afterwards is good.\n\n\
        What the person has made for others is listed before: API tokens, unused join tokens, certificates."
    )]
    #[command(visible_alias = "remove")]
    Revoke {
        /// admin/NAME, service/NAME, or a serial number from pvc certificate list
        who: String,
        /// Also revoke what this administrator or service has created for others
        #[arg(long = "revoke-issued", alias = "made")]
        made: bool,
    },
}
