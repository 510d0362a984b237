//! The orders of the leader. The last one is kept in `order.toml`, and its result in `result.toml`. Both survive a restart of
//! the daemon and of the host.

use std::cmp::Ordering;
use std::path::Path;
use std::time::Duration;

use pvc_host::durable_file::{self, FileError};
use pvc_model::upgrade::{OrderReport, OrderState, PackageOrder, PackageWork, Versions};
use serde::{Deserialize, Serialize};

use super::{Places, apt};

const STARTS_WITHIN: Duration = Duration::from_secs(30);
const ORDER: &str = "order.toml";
const RESULT: &str = "result.toml";

/// An order that this host has accepted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Accepted {
    pub number: u64,
    /// The host's boot ID at that time.
    pub boot: String,
    #[serde(default)]
    pub reboot: bool,
    /// Install the updates of all packages.
    #[serde(default)]
    pub all: bool,
    #[serde(default)]
    pub install: Versions,
    /// PVC's packages before.
    #[serde(default)]
    pub earlier: Versions,
    #[serde(default)]
    pub renew_api_vms: bool,
    #[serde(default)]
    pub renew_host_image: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Ended {
    number: u64,
    /// Why it failed. Empty: it succeeded.
    failed: String,
}

#[derive(Debug, thiserror::Error)]
pub enum OrderError {
    #[error("order {number} is old: this host has accepted order {last} since")]
    Old { number: u64, last: u64 },
    #[error("order {0} is still being carried out")]
    Busy(u64),
    #[error("the installed versions, which a rollback needs, are not known: {0}")]
    Versions(apt::AptError),
    #[error("{0:#}")]
    File(#[from] FileError),
    #[error("{path} can't be read: {why}")]
    Unreadable { path: String, why: String },
}

/// The boot ID of this host.
pub fn boot(places: &Places) -> String {
    let id = std::fs::read_to_string(places.path("proc/sys/kernel/random/boot_id"));
    id.unwrap_or_default().trim().to_owned()
}

fn read<T: for<'de> Deserialize<'de>>(path: &Path) -> Result<Option<T>, OrderError> {
    let Some(text) = durable_file::read_text_if_there(path)? else { return Ok(None) };
    let read = toml::from_str(&text);
    read.map(Some)
        .map_err(|error| OrderError::Unreadable { path: path.display().to_string(), why: error.to_string() })
}

fn write<T: Serialize>(path: &Path, value: &T) -> Result<(), OrderError> {
    let text = toml::to_string(value).map_err(|error| OrderError::Unreadable {
        path: path.display().to_string(),
        why: error.to_string(),
    })?;
    Ok(durable_file::write(path, text.as_bytes(), 0o644)?)
}

/// The last order that this host has accepted.
pub fn accepted(places: &Places) -> Result<Option<Accepted>, OrderError> {
    read(&places.state.join(ORDER))
}

/// Keeps the result of an order.
pub fn end(places: &Places, number: u64, failed: String) -> Result<(), OrderError> {
    write(&places.state.join(RESULT), &Ended { number, failed })
}

/// The last order and its state.
pub async fn last(places: &Places) -> Option<OrderReport> {
    match accepted(places) {
        Ok(last) => {
            let last = last?;
            Some(OrderReport { number: last.number, state: state(places, &last).await })
        }
        Err(error) => {
            tracing::error!(%error, "the last order of the leader is not known");
            None
        }
    }
}

async fn state(places: &Places, order: &Accepted) -> OrderState {
    let ended = || -> Option<OrderState> {
        let ended: Option<Ended> = read(&places.state.join(RESULT)).unwrap_or_default();
        let ended = ended.filter(|ended| ended.number == order.number)?;
        Some(if ended.failed.is_empty() { OrderState::Done } else { OrderState::Failed(ended.failed) })
    };
    if let Some(ended) = ended() {
        return ended;
    }
    if order.reboot {
        return if order.boot == boot(places) { OrderState::Running } else { OrderState::Done };
    }
    match unit_state(places, order.number).await.as_deref() {
        // If systemd does not answer, the order may still be carried out.
        None | Some("active" | "activating" | "deactivating" | "reloading") => OrderState::Running,
        // It may have ended while systemd was asked.
        Some(_) => ended().unwrap_or(OrderState::Interrupted),
    }
}

/// The state of the order's unit, as systemd names it. None: systemd does not answer.
async fn unit_state(places: &Places, number: u64) -> Option<String> {
    let asked = places.tool("systemctl").args(["is-active", &unit(number)]).accept_codes([0, 3, 4]);
    let answer = places.runner.run(asked, STARTS_WITHIN).await.ok()?;
    Some(answer.stdout_text().trim().to_owned()).filter(|state| !state.is_empty())
}

fn unit(number: u64) -> String {
    format!("pvc-packages-{number}.service")
}

/// Accepts an order and begins to carry it out. An order that was accepted before is not begun again.
pub async fn accept(places: &Places, order: &PackageOrder) -> Result<(), OrderError> {
    let last = accepted(places)?.unwrap_or_default();
    match order.number.cmp(&last.number) {
        Ordering::Equal => return Ok(()),
        Ordering::Less => return Err(OrderError::Old { number: order.number, last: last.number }),
        Ordering::Greater => {}
    }
    if last.number != 0 && state(places, &last).await == OrderState::Running && !last.reboot {
        return Err(OrderError::Busy(last.number));
    }
    let mut next = Accepted { number: order.number, boot: boot(places), ..Accepted::default() };
    match &order.work {
        PackageWork::Reboot => next.reboot = true,
        PackageWork::Renew(what) => {
            (next.renew_api_vms, next.renew_host_image) = (what.api_vms, what.host_image)
        }
        PackageWork::Install { versions, all } => {
            next.install.clone_from(versions);
            next.all = *all;
            next.earlier = apt::installed(places).await.map_err(OrderError::Versions)?;
        }
    }
    let create = std::fs::create_dir_all(&places.state);
    create.map_err(|error| FileError::new("create", &places.state, error))?;
    // Stored first: whatever happens now, this number is used up.
    write(&places.state.join(ORDER), &next)?;
    tracing::info!(order = ?next, "carrying out an order of the leader");
    let begin = if next.reboot {
        places.tool("systemctl").arg("reboot")
    } else {
        // A unit of its own goes on when the package restarts pvcd.
        places
            .tool("systemd-run")
            .args(["--quiet", "--collect", "--service-type=exec", &format!("--unit={}", unit(next.number))])
            .arg("--description=Packages of the Parallel Virtual Cluster")
            .arg("--")
            .arg(&places.program)
            .args(["install-packages", "--state"])
            .arg(&places.state)
    };
    let begun = places.runner.run(begin, STARTS_WITHIN).await;
    // On a host that is going down, systemd does not answer. The order was interrupted then, and has not failed.
    if let Err(error) = begun
        && unit_state(places, next.number).await.is_some()
    {
        end(places, next.number, error.to_string())?;
    }
    Ok(())
}
