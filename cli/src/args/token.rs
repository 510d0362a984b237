//! `pvc token`.

use std::time::Duration;

use clap::{Subcommand, ValueEnum};
use pvc_proto::v1::Role;

use super::parse_duration;

#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create an API token. Its secret is shown only once
    Create {
        name: String,
        /// Role of the token: what its holder may do
        #[arg(long, value_enum)]
        role: RoleWord,
        /// Validity period, such as 30d
        #[arg(long, value_parser = parse_duration, value_name = "TIME", default_value = "90d")]
        expires: Duration,
        #[arg(short, long, default_value = "", hide_default_value = true)]
        description: String,
    },
    /// Create a one-time token for a new host, and print the command with which the host joins
    Join {
        /// Node name that may use the token [default: any new name]
        #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
        node: Option<String>,
        /// For a reinstalled host that takes the place of this node. Confirms that its old system is off
        #[arg(long, requires = "node")]
        replace: bool,
        /// Validity period, up to 7d
        #[arg(long, value_parser = parse_duration, value_name = "TIME", default_value = "1h")]
        expires: Duration,
    },
    /// List tokens, without their secrets
    List {
        #[arg(long, value_enum)]
        kind: Option<KindWord>,
    },
    /// Revoke a token immediately
    #[command(visible_alias = "remove")]
    Revoke { name: String },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum RoleWord {
    /// Read only
    Viewer,
    /// Like viewer, and manage VMs, volumes, client networks and firewalls, and flush nodes
    Operator,
    /// Like operator, and change the cluster itself
    Admin,
}

impl RoleWord {
    pub fn wire(self) -> i32 {
        i32::from(match self {
            RoleWord::Viewer => Role::Viewer,
            RoleWord::Operator => Role::Operator,
            RoleWord::Admin => Role::Admin,
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum KindWord {
    Api,
    Join,
}
