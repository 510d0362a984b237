//! Finds out, before anything is changed, what a host lacks. Each check says what is wrong and what helps, or that the
//! steps of `init` and `join` will do it.

pub mod coordinator;
mod host;
mod network;
mod services;
mod storage;

use std::fmt::Write as _;
use std::net::IpAddr;
use std::time::Duration;

use pvc_identity::JoinToken;
use serde::Serialize;

use crate::daemon_config::{Storage, VirtType};
use crate::wizard::survey::Survey;
pub use network::dynamic_address;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    Ok,
    /// `init` and `join` will do it.
    Todo,
    /// The host can join, but something will not work.
    Warning,
    /// The host can't join.
    Error,
}

impl Level {
    fn word(self) -> &'static str {
        match self {
            Level::Ok => "ok",
            Level::Todo => "to do",
            Level::Warning => "warning",
            Level::Error => "ERROR",
        }
    }
}

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Check {
    pub check: &'static str,
    pub level: Level,
    pub says: String,
    /// A command or a step that helps.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub help: String,
    /// It matters only if the cluster uses this address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
}

impl Check {
    fn new(check: &'static str, level: Level, says: impl Into<String>) -> Self {
        Check { check, level, says: says.into(), help: String::new(), address: None }
    }

    fn ok(check: &'static str, says: impl Into<String>) -> Self {
        Check::new(check, Level::Ok, says)
    }

    fn help(mut self, help: impl Into<String>) -> Self {
        self.help = help.into();
        self
    }
}

/// What is checked. Checks whose subject is not known yet are left out.
pub struct Subject<'a> {
    pub survey: &'a Survey,
    pub node: &'a str,
    pub virt_type: VirtType,
    pub address: Option<IpAddr>,
    pub cluster_device: Option<&'a str>,
    pub storage: &'a [Storage],
    pub coordinators: &'a [String],
    pub token: Option<&'a JoinToken>,
}

/// Asks the kernel something that may take very long, or never return. A task of the runtime would delay the end of the
/// program, so this has a thread of its own. `None`: there was no answer in time.
async fn answer_within<T: Send + 'static>(
    limit: Duration,
    ask: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (tell, told) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || tell.send(ask()));
    tokio::time::timeout(limit, told).await.ok()?.ok()
}

/// Checks that need no answers of the user, except for the node's name and the type of virtualization.
pub async fn of_host(subject: &Subject<'_>) -> Vec<Check> {
    let mut found = vec![
        host::root(),
        host::systemd(),
        host::name(subject.node),
        host::name_resolves(subject.node).await,
        host::virtualization(subject.virt_type),
        host::clock(),
        host::disk_space(),
    ];
    found.extend(services::libvirt().await);
    found.extend(services::python_pvc().await);
    found.push(services::frr());
    found.extend(services::frr_settings());
    found.extend(network::foreign_firewalls().await);
    found
}

/// Checks of what the user has chosen.
pub async fn of_choices(subject: &Subject<'_>) -> Vec<Check> {
    let mut found = services::ports(subject.address).await;
    let device = subject.cluster_device.or_else(|| subject.survey.device_of(subject.address?));
    found.extend(device.map(network::mtu));
    let place = subject.survey.places.iter().find(|place| Some(place.address) == subject.address);
    found.extend(place.and_then(dynamic_address));
    for pool in subject.storage {
        found.push(storage::directory(pool, subject.survey).await);
    }
    if !subject.coordinators.is_empty() {
        found.push(coordinator::answers(subject.coordinators, subject.token).await);
    }
    found
}

/// The checks of at least this level, one a line.
pub fn table(checks: &[Check], least: Level) -> String {
    let shown = || checks.iter().filter(|check| check.level >= least);
    let width = shown().map(|check| check.check.len()).max().unwrap_or_default();
    let mut text = String::new();
    for Check { check, level, says, help, .. } in shown() {
        let _ = write!(text, "{:<8} {check:<width$}  {says}", level.word());
        let _ = writeln!(text, "{}{help}", if help.is_empty() { "" } else { ": " });
    }
    text
}

pub fn worst(checks: &[Check]) -> Level {
    checks.iter().map(|check| check.level).max().unwrap_or(Level::Ok)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_shows_what_matters_with_its_cure() {
        let checks = [
            Check::ok("root", "yes"),
            Check::new("clock", Level::Warning, "it is not synchronised").help("apt-get install chrony"),
        ];
        assert_eq!(worst(&checks), Level::Warning);
        assert_eq!(
            table(&checks, Level::Ok),
            "ok       root   yes\nwarning  clock  it is not synchronised: apt-get install chrony\n"
        );
        assert_eq!(table(&checks, Level::Error), "");
        assert_eq!(worst(&[]), Level::Ok);
    }
}
