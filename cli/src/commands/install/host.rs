//! A server with PVC's packages, and what `pvc-bootstrap survey` has found on it.

use std::collections::BTreeMap;
use std::net::IpAddr;

use futures::future::try_join_all;
use ipnet::IpNet;
use serde::Deserialize;

use super::packages::{self, Source};
use super::progress;
use super::ssh::{Input, Ssh};
use crate::context::Context;
use crate::failure::{Exit, Failure};

/// A new certificate is not valid yet for a host whose clock is far behind.
const CLOCK_SKEW_SECONDS_MAX: i64 = 60;

pub struct Host {
    pub ssh: Ssh,
    pub survey: Survey,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Survey {
    /// The most likely one for the cluster network first.
    pub addresses: Vec<Address>,
    pub name_servers: Vec<IpAddr>,
    /// The subnets of its routes and connections.
    pub destinations: Vec<String>,
    pub hostname: String,
    pub shared_directories: Vec<String>,
    pub bmc: Option<Bmc>,
    pub empty_disks: Vec<Disk>,
    pub member: Option<Member>,
    /// `pvc-bootstrap join` was interrupted, and has kept its token.
    pub is_joining: bool,
    /// Its clock. After [`Host::prepare_all`]: how far that is ahead of this machine's.
    pub seconds: i64,
    pub checks: Vec<Check>,
}

#[derive(Debug, Deserialize)]
pub struct Address {
    pub address: IpAddr,
    pub prefix: u8,
    #[serde(default)]
    pub mtu: u32,
    pub device: String,
    pub default_route: bool,
}

#[derive(Debug, Deserialize)]
pub struct Bmc {
    pub address: String,
    pub user: Option<String>,
}

#[derive(Debug, Deserialize)]
pub struct Disk {
    pub path: String,
    pub size: u64,
    pub model: Option<String>,
}

#[derive(Debug, Deserialize)]
pub struct Member {
    pub cluster: String,
    pub cluster_id: String,
    pub node: String,
}

#[derive(Debug, Deserialize)]
pub struct Check {
    pub check: String,
    pub level: String,
    pub says: String,
    #[serde(default)]
    pub help: String,
    /// It matters only if the cluster uses this address.
    pub address: Option<IpAddr>,
}

impl Address {
    pub fn subnet(&self) -> IpNet {
        IpNet::new(self.address, self.prefix).map_or_else(|_| self.address.into(), |subnet| subnet.trunc())
    }
}

impl Survey {
    pub fn address_in(&self, subnet: IpNet) -> Option<&Address> {
        self.addresses.iter().find(|address| address.subnet() == subnet)
    }

    /// One line for each check of this level. `is_used`: whether the cluster will use an address of the host.
    pub fn findings(&self, level: &str, is_used: impl Fn(&Address) -> bool) -> Vec<String> {
        let line = |Check { check, says, help, .. }: &Check| {
            format!("{}: {check}: {says}{}{help}", self.hostname, if help.is_empty() { "" } else { "; " })
        };
        let is_used = |address| self.addresses.iter().any(|own| own.address == address && is_used(own));
        self.checks
            .iter()
            .filter(|check| check.level == level && check.address.is_none_or(is_used))
            .map(line)
            .collect()
    }

    /// A disk with its size and model, if it is a known empty one.
    pub fn describe(&self, path: &str) -> String {
        let Some(disk) = self.empty_disks.iter().find(|disk| disk.path == path) else {
            return path.to_owned();
        };
        let facts = format!("{} GiB {}", disk.size >> 30, disk.model.as_deref().unwrap_or_default());
        format!("{path} ({})", facts.trim())
    }
}

impl Host {
    /// Connects, installs the packages, and checks the hosts. Nothing of PVC runs afterwards.
    pub async fn prepare_all(
        cx: &mut Context<'_>,
        destinations: &[String],
        source: &Source,
        virt_type: &str,
    ) -> Result<Vec<Host>, Failure> {
        let mut connections = Vec::new();
        let mut systems = BTreeMap::new();
        for destination in destinations {
            let ssh = Ssh::connect(destination).await?;
            let system = ssh
                .run(&["cat", "/proc/sys/kernel/random/boot_id", "/proc/sys/kernel/hostname"], Input::None)
                .await?;
            if let Some(same) = systems.insert(system, destination) {
                return Err(Failure::usage("hosts", format!("{same} and {destination} are the same host")));
            }
            connections.push(ssh);
        }
        progress(cx, format!("installing PVC's packages on {}", destinations.join(", ")));
        let prepare = async |ssh: Ssh| {
            source.install(&ssh, packages::NODE).await?;
            let report = ssh.run(&["pvc-bootstrap", "survey", "--virt-type", virt_type], Input::None).await;
            let report =
                report.map_err(|failure| failure.help("its package pvcd must be as new as this pvc"))?;
            // A login script may print something first.
            let mut survey: Survey = serde_json::from_str(report.lines().last().unwrap_or_default())
                .map_err(|error| {
                    Failure::new(Exit::Other, ssh.subject(), format!("its survey can't be read: {error}"))
                })?;
            survey.seconds -= jiff::Timestamp::now().as_second();
            Ok::<_, Failure>(Host { ssh, survey })
        };
        let hosts = try_join_all(connections.into_iter().map(prepare)).await?;
        let problems = problems(&Vec::from_iter(hosts.iter().map(|host| &host.survey)));
        if problems.is_empty() {
            return Ok(hosts);
        }
        let detail =
            format!("they are not ready; only packages were installed:\n  {}", problems.join("\n  "));
        Err(Failure::new(Exit::Refused, "hosts", detail))
    }

    /// Fails unless a file that the first host creates in the directory appears on all others.
    pub async fn require_shared(hosts: &[Host], directory: &str) -> Result<(), Failure> {
        let refused = |detail: String| {
            Failure::usage("--storage", detail).help("mount the same directory on all hosts first")
        };
        let first = &hosts[0];
        let created = first.ssh.run(&["mktemp", "-p", directory, ".pvc-test.XXXXXXXX"], Input::None).await;
        let created = created.map_err(|failure| refused(format!("{}: {}", first.name(), failure.detail)))?;
        let file = created.lines().last().unwrap_or_default();
        let mut lacking = Vec::new();
        for host in &hosts[1..] {
            lacking.extend(host.ssh.run(&["test", "-e", file], Input::None).await.err().map(|_| host.name()));
        }
        first.ssh.run(&["rm", "-f", "--", file], Input::None).await?;
        if lacking.is_empty() {
            return Ok(());
        }
        Err(refused(format!(
            "the files of {} in {directory} are not visible on {}",
            first.name(),
            lacking.join(", ")
        )))
    }

    pub fn name(&self) -> &str {
        &self.survey.hostname
    }

    pub fn already_member(&self, member: &Member) -> Failure {
        let detail = format!("it is already node {} of the cluster {}", member.node, member.cluster);
        Failure::new(Exit::Refused, self.ssh.subject(), detail).help(
            "`pvc node add` adds a host to a cluster; `pvc-bootstrap leave` on a host removes it from one",
        )
    }

    /// Runs `pvc-bootstrap init` or `join`.
    pub async fn bootstrap(&self, command: &str, answers: &toml::Table) -> Result<(), Failure> {
        let words = ["pvc-bootstrap", command, "--yes", "--answers", "/dev/stdin"];
        self.ssh.run(&words, Input::Text(answers.to_string())).await.map(drop)
    }
}

fn problems(surveys: &[&Survey]) -> Vec<String> {
    let mut problems: Vec<String> =
        surveys.iter().flat_map(|survey| survey.findings("error", |_| true)).collect();
    for (index, survey) in surveys.iter().enumerate() {
        let (name, skew) = (&survey.hostname, (survey.seconds - surveys[0].seconds).abs());
        if surveys[..index].iter().any(|other| other.hostname == *name) {
            problems
                .push(format!("{name}: two hosts have this name; change one with `hostnamectl hostname`"));
        }
        if skew > CLOCK_SKEW_SECONDS_MAX {
            let first = &surveys[0].hostname;
            problems.push(format!(
                "{name}: its clock differs by {skew} s from that of {first}; `apt-get install chrony`"
            ));
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_dynamic_address_that_the_cluster_uses_is_a_warning() {
        let address =
            |address| json!({"address": address, "prefix": 24, "device": "eno1", "default_route": true});
        let check =
            |address| json!({"check": "address", "level": "warning", "says": address, "address": address});
        let both = ["10.0.0.5", "192.0.2.5"];
        let report = json!({"hostname": "a", "addresses": both.map(address), "checks": both.map(check)});
        let survey: Survey = serde_json::from_value(report).unwrap();
        assert_eq!(
            survey.findings("warning", |own| own.address.to_string() == both[0]),
            ["a: address: 10.0.0.5"]
        );
    }

    #[test]
    fn equal_names_and_different_clocks_are_problems() {
        let survey = |name: &str, seconds| Survey { hostname: name.to_owned(), seconds, ..Survey::default() };
        assert!(
            problems(&[&survey("a", 3600), &survey("b", 3590)]).is_empty(),
            "only this machine's clock is wrong"
        );
        let found = problems(&[&survey("a", 0), &survey("b", -7200), &survey("a", 0)]);
        assert!(
            found[0].starts_with("b: its clock differs by 7200 s") && found[1].starts_with("a: two hosts"),
            "{found:?}"
        );
    }
}
