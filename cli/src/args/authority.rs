//! `pvc cluster ca`.

use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub enum AuthorityCommand {
    /// Show the CA's root certificate, and the progress of its replacement
    #[command(visible_alias = "info")]
    Status,
    /// Rotate the cluster's CA without interrupting the cluster. Asks before certificates of people become invalid
    #[command(
        name = "rotate",
        alias = "roll",
        after_help = "Needed when somebody has a copy of the old CA's key who should not, such as a coordinator that was removed.\n\
        Every host renews its certificate automatically. So do programs. People run pvc certificate renew meanwhile: the\n\
        certificates that are left are listed, and refused when you agree."
    )]
    Roll,
}
