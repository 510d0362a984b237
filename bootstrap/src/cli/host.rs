//! `pvc-bootstrap init` and `join`: make a real host a member of a cluster.

use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::{Context as _, bail};
use clap::{Args, ValueEnum};
use pvc_identity::JoinToken;
use pvc_model::written;

use crate::daemon_config::{Role, VirtType};
use crate::wizard::answers::{Answers, Bmc, Pool};
use crate::wizard::{self, Manner};

#[derive(Debug, Args)]
pub(super) struct HostArgs {
    /// Display name of the cluster [default: pvc]
    #[arg(long)]
    cluster: Option<String>,
    /// Name of this node [default: the host name]
    #[arg(long)]
    node: Option<String>,
    /// Address of this host in the cluster network
    #[arg(long)]
    address: Option<IpAddr>,
    /// Virtualization type. It is never detected automatically [default: kvm]
    #[arg(long, value_enum)]
    virt_type: Option<Virt>,
    /// Storage pool: a directory that all hosts share, as POOL=DIRECTORY; or ceph, or none. Can be repeated
    #[arg(long, value_name = "POOL=DIRECTORY")]
    storage: Vec<Pool>,
    /// Network device of the cluster network [default: the device with the address]
    #[arg(long, value_name = "DEVICE")]
    cluster_device: Option<String>,
    /// Network device towards the site's routers, or none
    #[arg(long, value_name = "DEVICE")]
    upstream_device: Option<String>,
    /// Network device of the storage network
    #[arg(long, value_name = "DEVICE")]
    storage_device: Option<String>,
    /// Network device that carries the VLANs of bridged networks
    #[arg(long, value_name = "DEVICE")]
    bridge_device: Option<String>,
    /// Read answers from this TOML file: a line for each option, such as cluster = "pvc". Can be repeated; the first
    /// answer counts
    #[arg(long, value_name = "FILE")]
    answers: Vec<PathBuf>,
}

#[derive(Debug, Args)]
struct MannerArgs {
    /// Ask nothing: take the defaults that are found on this host
    #[arg(short, long)]
    yes: bool,
    /// Go on although a check has found an error
    #[arg(long)]
    force: bool,
    /// Do everything except starting pvcd
    #[arg(long)]
    no_start: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "With --address, nothing is asked, and only what the options say is set up.")]
pub struct InitArgs {
    #[command(flatten)]
    host: HostArgs,
    /// BMC of this host, as USER@ADDRESS, or none
    #[arg(long, value_name = "USER@ADDRESS")]
    bmc: Option<Bmc>,
    /// Read the BMC's password from the first line of this file
    #[arg(long, value_name = "FILE")]
    bmc_password_file: Option<PathBuf>,
    #[command(flatten)]
    manner: MannerArgs,
}

#[derive(Debug, Args)]
#[command(
    after_help = "With --address, --coordinator and --token, nothing is asked, and the role is hypervisor unless \
    --role says otherwise."
)]
pub struct JoinArgs {
    #[command(flatten)]
    host: HostArgs,
    /// Join token. It identifies the cluster's CA, so nothing is sent to any other server
    #[arg(long, env = "PVC_JOIN_TOKEN", hide_env_values = true)]
    token: Option<JoinToken>,
    /// Coordinator to contact, HOST:PORT. Can be repeated
    #[arg(long, value_name = "HOST:PORT")]
    coordinator: Vec<String>,
    /// Role of this node [default: coordinator while there are fewer than three, else hypervisor]
    #[arg(long, value_enum)]
    role: Option<NodeKind>,
    /// Make the coordinator a standby: it does not vote, and replaces a voter that dies
    #[arg(long)]
    standby: bool,
    #[command(flatten)]
    manner: MannerArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Virt {
    Kvm,
    Qemu,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum NodeKind {
    Coordinator,
    Hypervisor,
}

impl From<NodeKind> for Role {
    fn from(kind: NodeKind) -> Self {
        match kind {
            NodeKind::Coordinator => Role::Coordinator,
            NodeKind::Hypervisor => Role::Hypervisor,
        }
    }
}

impl HostArgs {
    /// The answers on the command line.
    pub(super) fn answers(&self) -> Answers {
        Answers {
            cluster: self.cluster.clone(),
            node: self.node.clone(),
            address: self.address,
            virt_type: self.virt_type.map(|virt| match virt {
                Virt::Kvm => VirtType::Kvm,
                Virt::Qemu => VirtType::Qemu,
            }),
            storage: self.storage.clone(),
            cluster_device: self.cluster_device.clone(),
            upstream_device: self.upstream_device.clone(),
            storage_device: self.storage_device.clone(),
            bridge_device: self.bridge_device.clone(),
            ..Answers::default()
        }
    }

    pub(super) fn answer_files(&self) -> &[PathBuf] {
        &self.answers
    }
}

/// The answers on the command line, completed by those in the files. Earlier files win.
pub(super) fn answers_of(given: Answers, files: &[PathBuf]) -> anyhow::Result<Answers> {
    files.iter().try_fold(given, |given, file| given.or(Answers::read(file)?))
}

impl MannerArgs {
    fn manner(&self, complete: bool) -> Manner {
        Manner { complete, yes: self.yes, force: self.force, no_start: self.no_start }
    }
}

impl InitArgs {
    /// Founds the cluster.
    pub async fn run(self) -> anyhow::Result<()> {
        let mut given = self.host.answers();
        let complete = given.address.is_some() && self.host.answers.is_empty();
        given.bmc = self.bmc;
        if let Some(file) = &self.bmc_password_file {
            let shown = file.display();
            let bytes = std::fs::read(file).with_context(|| format!("could not read {shown}"))?;
            let text = written::text(&bytes).with_context(|| format!("{shown} is not a text file"))?;
            given.bmc_password = Some(written::first_line(&text).to_owned());
        }
        let given = answers_of(given, self.host.answer_files())?;
        wizard::init(given, self.manner.manner(complete)).await
    }
}

impl JoinArgs {
    /// Joins the cluster.
    pub async fn run(self) -> anyhow::Result<()> {
        if self.standby && self.role == Some(NodeKind::Hypervisor) {
            bail!("only a coordinator can be a standby: --role coordinator --standby");
        }
        let mut given = self.host.answers();
        given.token = self.token.as_ref().map(JoinToken::expose);
        given.coordinator = self.coordinator;
        given.role = self.role.map(Role::from);
        given.standby = self.standby.then_some(true);
        let complete = given.address.is_some()
            && given.token.is_some()
            && !given.coordinator.is_empty()
            && self.host.answers.is_empty();
        let given = answers_of(given, self.host.answer_files())?;
        wizard::join(given, self.manner.manner(complete)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_win_over_files_and_earlier_files_over_later_ones() {
        let folder = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            let path = folder.path().join(name);
            std::fs::write(&path, text).unwrap();
            path
        };
        let files = [
            write("host", "node = \"hv4\"\ncluster = \"a\"\n"),
            write("site", "node = \"hv0\"\ncluster = \"b\"\nstorage = \"none\"\n"),
        ];
        let given = Answers { cluster: Some("flag".to_owned()), ..Answers::default() };
        let all = answers_of(given, &files).unwrap();
        assert_eq!((all.cluster.as_deref(), all.node.as_deref()), (Some("flag"), Some("hv4")));
        assert_eq!(all.storage, [Pool::Nothing]);
    }
}
