//! This host's layout: the leader's orders to try one, and to keep it.
//!
//! ```text
//! pvcd ── checks the order, starts a unit ─▶ pvc-layout.service: switch ─▶ prove ─▶ keep
//!  ▲                                                               └────────┴─▶ undo, also if the unit is killed
//!  └── reads the trial's state, and passes the leader's confirmation on
//! ```
//! What must never happen here: a layout reaches /etc without the leader's confirmation. Until then it is only in /run, so a power
//! cut undoes it too.

mod ifupdown;
mod networkd;
mod proof;
mod resolver;
mod survey;
mod takeover;
pub mod trial;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use pvc_host::daemon_config::DaemonConfig;
use pvc_host::durable_file;
use pvc_model::layout::TRIAL_SECONDS;
use pvc_process::Cmd;
use pvc_proto::internal::v1::{HostLayoutOrder, HostLayoutReport, TrialState};
use pvc_proto::v1;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use crate::daemon::system;
use survey::Survey;
use takeover::Takeover;

const UNIT: &str = "pvc-layout.service";
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Order {
    layout: v1::Layout,
    in_use: Vec<IpAddr>,
    /// Node, address and MTU.
    witnesses: Vec<(String, IpAddr, u32)>,
}

/// The last trial. It survives a reboot.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Record {
    task: String,
    /// A `TrialState`.
    state: i32,
    detail: String,
}

impl Record {
    fn is_over(&self) -> bool {
        self.state == i32::from(TrialState::Kept) || self.state == i32::from(TrialState::Undone)
    }
}

pub struct Layouts {
    config: DaemonConfig,
    config_path: PathBuf,
    accepting: Mutex<()>,
}

/// The configuration with the devices of a layout that is being tried.
pub fn trial_config(config: &DaemonConfig) -> PathBuf {
    config.guard_dir.join("layout/pvcd.toml")
}

/// Adds what a layout lacks that an earlier release has kept.
pub fn complete_kept() {
    if system::is_service()
        && !networkd::kept_devices().is_empty()
        && let Err(error) = networkd::override_netplan(Path::new("/"))
    {
        tracing::warn!(%error, "each boot may wait two minutes for the devices that netplan names");
    }
}

impl Layouts {
    pub fn new(config: DaemonConfig, config_path: &Path) -> Self {
        Layouts { config, config_path: config_path.to_owned(), accepting: Mutex::default() }
    }

    fn run_file(&self, name: &str) -> PathBuf {
        trial_config(&self.config).with_file_name(name)
    }

    fn record_file(&self) -> PathBuf {
        self.config.data_dir.join("layout-trial.json")
    }

    fn record(&self) -> anyhow::Result<Record> {
        Ok(read(&self.record_file())?.unwrap_or_default())
    }

    fn note(&self, state: TrialState, detail: impl Into<String>) -> anyhow::Result<()> {
        let old = self.record()?;
        let new = Record { task: old.task.clone(), state: state.into(), detail: detail.into() };
        if new == old { Ok(()) } else { write(&self.record_file(), &new) }
    }

    /// Checks a layout, begins its trial, or confirms it.
    pub async fn follow(&self, wire: HostLayoutOrder) -> anyhow::Result<HostLayoutReport> {
        let _alone = self.accepting.lock().await;
        if wire.task.is_empty() || self.record()?.task != wire.task {
            let undone =
                |detail| HostLayoutReport { state: TrialState::Undone.into(), detail, losses: vec![] };
            match self.accept(&wire).await {
                Err(error) => return Ok(undone(format!("{error:#}"))),
                Ok(losses) if wire.task.is_empty() => {
                    return Ok(HostLayoutReport { losses, ..Default::default() });
                }
                Ok(_) => {}
            }
        }
        if wire.keep && self.run_file("order").exists() {
            durable_file::write(&self.run_file("keep"), b"", 0o644)?;
        }
        if !self.record()?.is_over() && !is_active(UNIT).await? && !self.record()?.is_over() {
            self.note(TrialState::Undone, "the host has restarted during the trial")?;
        }
        let Record { state, detail, .. } = self.record()?;
        Ok(HostLayoutReport { state, detail, losses: vec![] })
    }

    /// Returns what the host loses.
    async fn accept(&self, wire: &HostLayoutOrder) -> anyhow::Result<Vec<String>> {
        ensure!(
            system::is_service() && crate::systemd::runs(),
            "layouts need a pvcd that systemd has started"
        );
        ensure!(!is_active(UNIT).await?, "it is still trying another layout");
        ensure!(
            !is_active("NetworkManager.service").await?,
            "NetworkManager runs there, and would interfere"
        );
        let witness = |it: &pvc_proto::internal::v1::LayoutWitness| {
            Some((it.node.clone(), it.address.parse().ok()?, it.mtu))
        };
        let order = Order {
            layout: wire.layout.clone().unwrap_or_default(),
            in_use: wire.addresses_in_use.iter().filter_map(|address| address.parse().ok()).collect(),
            witnesses: wire.witnesses.iter().filter_map(witness).collect(),
        };
        let survey = Survey::take().await?;
        let mut losses = Takeover::plan(&order, &self.config, &survey)?.losses;
        losses.extend(survey.rules().await);
        if wire.task.is_empty() {
            return Ok(losses);
        }
        let folder = self.run_file("");
        drop(std::fs::remove_dir_all(&folder));
        durable_file::make_directory(&folder, 0o755)?;
        write(&self.run_file("order"), &order)?;
        let record = Record {
            task: wire.task.clone(),
            state: TrialState::Testing.into(),
            detail: "it begins".to_owned(),
        };
        write(&self.record_file(), &record)?;
        tracing::info!(task = wire.task, "trying a layout; pvcd restarts meanwhile");
        self.start_unit()
            .await
            .inspect_err(|error| drop(self.note(TrialState::Undone, error.to_string())))?;
        Ok(losses)
    }

    async fn start_unit(&self) -> anyhow::Result<()> {
        let (program, config) = (system::own_program(), self.config_path.display());
        let settings = [
            format!("ExecStopPost=\"{}\" --config \"{config}\" try-layout --undo", program.display()),
            format!("RuntimeMaxSec={}", 3 * TRIAL_SECONDS),
            "TimeoutStopSec=300".to_owned(),
        ];
        let start = Cmd::new("systemd-run")
            .args([
                "--quiet",
                "--collect",
                "--service-type=exec",
                "--unit",
                UNIT,
                "--description=Trial of a network layout",
            ])
            .args(settings.map(|setting| format!("--property={setting}")))
            .arg("--")
            .arg(program);
        start.arg("--config").arg(&self.config_path).arg("try-layout").run(COMMAND_TIMEOUT).await?;
        Ok(())
    }

    /// Stores another cluster address. The daemon must restart afterwards.
    pub async fn switch_address(&self, address: IpAddr) -> anyhow::Result<()> {
        ensure!(
            pvc_network::device_of(address).await?.is_some(),
            "no device of this host has the address {address}"
        );
        let listen = std::net::SocketAddr::new(address, self.config.listen.port()).to_string();
        let changes = [("listen", Some(listen)), ("network.cluster_device", None)];
        Ok(pvc_host::config_edit::edit(&self.config_path, &self.config_path, &changes)?)
    }
}

async fn is_active(unit: &str) -> anyhow::Result<bool> {
    let state =
        Cmd::new("systemctl").args(["is-active", unit]).accept_codes([0, 3, 4]).run(COMMAND_TIMEOUT).await?;
    Ok(!matches!(state.stdout_text().trim(), "inactive" | "failed" | "unknown"))
}

fn read<T: DeserializeOwned>(path: &Path) -> anyhow::Result<Option<T>> {
    let text = durable_file::read_text_if_there(path)?;
    text.map(|text| serde_json::from_str(&text))
        .transpose()
        .with_context(|| format!("{} is damaged", path.display()))
}

fn write(path: &Path, value: &impl Serialize) -> anyhow::Result<()> {
    Ok(durable_file::write(path, &serde_json::to_vec(value)?, 0o644)?)
}
