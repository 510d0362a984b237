//! A server with PVC's packages, and what `pvc-bootstrap survey` has found on it.

use std::collections::BTreeMap;
use std::net::IpAddr;

use futures::future::join_all;
use ipnet::IpNet;
use serde::Deserialize;

use super::findings::Findings;
use super::packages::{self, Source};
use super::progress;
use super::ssh::{Input, Ssh};
use crate::context::Context;
use crate::failure::{Exit, Failure};

/// A new certificate is not valid yet for a host whose clock is far behind.
const CLOCK_SKEW_SECONDS_MAX: i64 = 60;

const READ_BOOT_ID: [&str; 2] = ["cat", "/proc/sys/kernel/random/boot_id"];

pub struct Host {
    pub ssh: Ssh,
    pub survey: Survey,
    /// From before its disks were examined.
    boot_id: String,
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
    /// Of its `pvc-bootstrap`. Empty: 0.2.0.
    pub version: String,
    /// Such as "bond", of those devices that are no NICs.
    pub device_kinds: BTreeMap<String, String>,
    pub has_network_manager: bool,
    pub empty_disks: Vec<Disk>,
    /// They hold data, and nothing on them is mounted.
    pub used_disks: Vec<Disk>,
    /// The installed one, or the one that apt offers.
    pub ceph_release: Option<u32>,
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

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Disk {
    pub path: String,
    pub size: u64,
    pub model: Option<String>,
    /// With its model and serial number.
    pub label: String,
    /// Why it can't become an OSD. Empty: it can.
    pub obstacle: String,
    pub overwritable: bool,
    /// An OSD of this host has it.
    pub is_osd: bool,
    pub may_hold_osd: bool,
    /// The same on all hosts that see this disk. Empty: it has none.
    pub wwn: String,
    pub serial: String,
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

    /// Whether its `pvc-bootstrap` examines disks and ports.
    pub fn can_inspect(&self) -> bool {
        !self.version.is_empty()
    }

    pub fn is_dynamic(&self, own: &Address) -> bool {
        self.checks.iter().any(|check| check.address == Some(own.address))
    }

    /// One line for each. `is_used`: whether the cluster will use an address of the host.
    pub fn warnings(&self, is_used: impl Fn(&Address) -> bool) -> Vec<String> {
        let line = |Check { check, says, help, .. }: &Check| {
            format!("{}: {check}: {says}{}{help}", self.hostname, if help.is_empty() { "" } else { "; " })
        };
        let is_used = |address| self.addresses.iter().any(|own| own.address == address && is_used(own));
        self.checks
            .iter()
            .filter(|check| check.level == "warning" && check.address.is_none_or(is_used))
            .map(line)
            .collect()
    }

    /// A disk with its size and model, if it is a known one.
    pub fn describe(&self, path: &str) -> String {
        let Some(disk) = self.empty_disks.iter().chain(&self.used_disks).find(|disk| disk.path == path)
        else {
            return path.to_owned();
        };
        let facts = format!("{} GiB {}", disk.size >> 30, disk.model.as_deref().unwrap_or_default());
        format!("{path} ({})", facts.trim())
    }
}

impl Host {
    /// Installs the packages, and checks the hosts. Nothing of PVC runs afterwards. Returns those that could be surveyed.
    pub async fn prepare_all(
        cx: &mut Context<'_>,
        findings: &mut Findings,
        connections: Vec<Ssh>,
        source: &Source,
        virt_type: &str,
    ) -> Vec<Host> {
        let destinations: Vec<&str> = connections.iter().map(|ssh| ssh.destination.as_str()).collect();
        progress(cx, format!("installing PVC's packages on {}", destinations.join(", ")));
        let prepare = async |ssh: Ssh| {
            source.install(&ssh, packages::NODE).await?;
            let survey = ssh.json(&["pvc-bootstrap", "survey", "--virt-type", virt_type]).await;
            let mut survey: Survey =
                survey.map_err(|failure| failure.help("its package pvcd must be as new as this pvc"))?;
            survey.seconds -= jiff::Timestamp::now().as_second();
            let boot_id = ssh.run(&READ_BOOT_ID, Input::None).await?;
            Ok::<_, Failure>(Host { ssh, survey, boot_id })
        };
        let prepared = join_all(connections.into_iter().map(prepare)).await;
        let hosts: Vec<Host> = prepared.into_iter().filter_map(|host| findings.take(host)).collect();
        check(findings, &Vec::from_iter(hosts.iter().map(|host| &host.survey)));
        hosts
    }

    /// After a reboot, the path of a disk may name another one.
    pub async fn require_same_boot(&self, disk: &str) -> Result<(), Failure> {
        if self.ssh.run(&READ_BOOT_ID, Input::None).await? == self.boot_id {
            return Ok(());
        }
        let detail = format!("it has booted since {disk} was examined, so that may be another disk now");
        Err(Failure::new(Exit::Other, self.ssh.subject(), detail)
            .help("check the disk's path, and run this command again"))
    }

    /// Fails unless a file that the first host creates in the directory appears on all others.
    pub async fn require_shared(hosts: &[Host], directory: &str) -> Result<(), Failure> {
        let refused = |detail: String| {
            Failure::usage("--storage", detail).help("mount the same directory on all hosts first")
        };
        let first = &hosts[0];
        let created = first.ssh.run(&["mktemp", "-p", directory, ".pvc-test.XXXXXXXX"], Input::None).await;
        let created = created.map_err(|failure| refused(format!("{}: {}", first.name(), failure.detail)))?;
        let file = created.trim_end();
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

fn check(findings: &mut Findings, surveys: &[&Survey]) {
    for (index, survey) in surveys.iter().enumerate() {
        let name = &survey.hostname;
        for Check { check, says, help, .. } in survey.checks.iter().filter(|check| check.level == "error") {
            findings.add(name, format!("{check}: {says}"), help);
        }
        if surveys[..index].iter().any(|other| other.hostname == *name) {
            findings.add(name, "two hosts have this name", "change one with `hostnamectl hostname`");
        }
        // The disks of this host would be examined, and those of the node with its name wiped.
        if let Some(member) = survey.member.as_ref().filter(|member| member.node != *name) {
            let problem = format!(
                "it is node {} of the cluster {}, but has another host name",
                member.node, member.cluster
            );
            findings.add(
                name,
                problem,
                format!("if it is that node: `hostnamectl hostname {}`", member.node),
            );
        }
        let skew = (survey.seconds - surveys[0].seconds).abs();
        if skew > CLOCK_SKEW_SECONDS_MAX {
            let problem = format!("its clock differs by {skew} s from that of {}", surveys[0].hostname);
            findings.add(name, problem, "`apt-get install chrony`");
        }
    }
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
        assert_eq!(survey.warnings(|own| own.address.to_string() == both[0]), ["a: address: 10.0.0.5"]);
    }

    #[test]
    fn a_member_is_not_taken_for_the_node_with_its_host_name() {
        let refusal = |hostname: &str| {
            let member = json!({"cluster": "site", "cluster_id": "c-1", "node": "hv3"});
            let survey: Survey =
                serde_json::from_value(json!({"hostname": hostname, "member": member})).unwrap();
            let mut findings = Findings::default();
            check(&mut findings, &[&survey]);
            findings.refuse("so").err().map(|failure| failure.detail)
        };
        assert_eq!(refusal("hv3"), None);
        assert!(refusal("hv2").unwrap().contains("it is node hv3 of the cluster site"));
    }

    #[test]
    fn equal_names_and_different_clocks_are_problems() {
        let survey = |name: &str, seconds| Survey { hostname: name.to_owned(), seconds, ..Survey::default() };
        let found = |surveys: &[&Survey]| {
            let mut findings = Findings::default();
            check(&mut findings, surveys);
            findings.refuse("so").err().map(|failure| failure.detail)
        };
        assert_eq!(
            found(&[&survey("a", 3600), &survey("b", 3590)]),
            None,
            "only this machine's clock is wrong"
        );
        assert_eq!(
            found(&[&survey("a", 0), &survey("b", -7200), &survey("a", 0)]).unwrap(),
            "they are not ready; so:\n  b: its clock differs by 7200 s from that of a\n    help: `apt-get install chrony`\n  \
             a: two hosts have this name\n    help: change one with `hostnamectl hostname`"
        );
    }
}
