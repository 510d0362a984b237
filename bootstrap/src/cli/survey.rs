//! What `pvc cluster create` and `pvc node add` need to know about this host, as JSON. Changes nothing.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use pvc_host::disks::{self, Device};
use pvc_host::osd_label;
use pvc_model::ceph_upgrade::release_of;
use pvc_model::written::disk_label;
use rustix::net::RecvFlags;
use serde_json::{Value, json};
use tokio::net::TcpSocket;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::destinations::{destinations, name_servers};
use super::host::HostArgs;
use crate::checks::dynamic_address;
use crate::found::{ClusterPlan, Places};
use crate::leave::osd_disks;
use crate::wizard::answers::Kept;
use crate::wizard::survey::Survey;
use crate::{tool, wizard};

const TOOL_TIMEOUT: Duration = Duration::from_secs(30);
/// The kernel repeats a lost request twice in this time.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// The kernel sends an ARP request each second.
const ARP_TIMEOUT: Duration = Duration::from_millis(1500);
const DISCARD_PORT: u16 = 9;

#[derive(Debug, Args)]
pub struct SurveyArgs {
    #[command(flatten)]
    host: HostArgs,
}

impl SurveyArgs {
    pub async fn run(self) -> anyhow::Result<()> {
        let (survey, places) = (Survey::take().await?, Places::default());
        let mut disks = disks::devices().await?;
        // A container sees the disks of its machine, but not their content.
        disks.retain(|disk| !disk.is_transient && Path::new(&disk.path).exists());
        let empty_disks: Vec<Value> =
            disks.iter().filter(|disk| disk.obstacle.is_empty()).map(described).collect();
        let used_disks: Vec<Value> =
            disks.iter().filter(|disk| disk.overwritable || disk.is_only_activated).map(described).collect();
        let kinds: BTreeMap<&str, String> = survey
            .places
            .iter()
            .filter_map(|place| Some((place.device.as_str(), device_kind(&place.device)?)))
            .collect();
        let ceph_release = ceph_release().await;
        let network_manager =
            tool::run("systemctl", &["is-active", "NetworkManager.service"], TOOL_TIMEOUT).await;
        let shared: Vec<_> = survey
            .mounts
            .iter()
            .filter(|mount| mount.is_shared())
            .map(|mount| mount.at.to_string_lossy())
            .collect();
        let mut checks = wizard::check(self.host.answers()).await?;
        // The device and the address are not chosen yet.
        checks.retain(|check| check.check != "MTU" && check.address.is_none());
        checks.extend(survey.places.iter().filter_map(dynamic_address));
        let destinations = destinations().await;
        let report = json!({
            "hostname": survey.hostname,
            "addresses": survey.places,
            "name_servers": name_servers(),
            "destinations": destinations,
            "shared_directories": shared,
            "bmc": survey.bmc,
            "version": env!("CARGO_PKG_VERSION"),
            "device_kinds": kinds,
            "has_network_manager": network_manager.is_ok(),
            "empty_disks": empty_disks,
            "used_disks": used_disks,
            "ceph_release": ceph_release,
            "member": ClusterPlan::read(&places.etc)?,
            "is_joining": Kept::of(&places, "join").path().exists(),
            "seconds": jiff::Timestamp::now().as_second(),
            "checks": checks,
        });
        println!("{report}");
        Ok(())
    }
}

/// Prints those of the addresses for which no neighbour answers.
pub async fn unused(addresses: Vec<IpAddr>) -> anyhow::Result<()> {
    for address in &addresses {
        // The kernel remembers an earlier holder, and would doubt that only after 5 s.
        tool::ip(&["neighbour", "flush", "to", &address.to_string()]).await?;
        let socket = UdpSocket::bind(if address.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
        socket.send_to(&[], (*address, DISCARD_PORT))?;
    }
    tokio::time::sleep(ARP_TIMEOUT).await;
    let neighbours: Vec<Value> = serde_json::from_str(&tool::ip(&["-j", "neighbour", "show"]).await?)?;
    for address in addresses.iter().map(IpAddr::to_string) {
        if !neighbours.iter().any(|it| it["dst"] == *address && it["lladdr"].is_string()) {
            println!("{address}");
        }
    }
    Ok(())
}

/// Prints these disks as a list.
pub async fn disks(paths: Vec<PathBuf>) -> anyhow::Result<()> {
    let mut found = Vec::new();
    for path in paths {
        found.push(described(&disks::examine(&path).await?));
    }
    println!("{}", json!(found));
    Ok(())
}

fn described(disk: &Device) -> Value {
    let real = Path::new(&disk.path).canonicalize().ok();
    let is_osd =
        real.is_some() && osd_disks(&Places::default().data).any(|own| own.canonicalize().ok() == real);
    // By its label, because the kernel takes some of them for partition tables.
    let may_hold_osd = osd_label::read(Path::new(&disk.path)).is_some();
    json!({
        "path": disk.path,
        "size": disk.size_bytes,
        "model": disk.model,
        "label": disk_label(&disk.path, &disk.model, &disk.serial),
        "obstacle": disk.obstacle,
        "overwritable": disk.overwritable,
        "is_osd": is_osd && (may_hold_osd || !disk.overwritable),
        "may_hold_osd": may_hold_osd,
        "wwn": disk.wwn,
        "serial": disk.serial,
    })
}

/// A TCP reset means a closed port, an ICMP error a firewall. `connect` reports both alike, so this reads the error queue.
async fn passes(port: SocketAddr) -> std::io::Result<bool> {
    let (socket, level, option) = match port {
        SocketAddr::V4(_) => (TcpSocket::new_v4()?, libc::IPPROTO_IP, libc::IP_RECVERR),
        SocketAddr::V6(_) => (TcpSocket::new_v6()?, libc::IPPROTO_IPV6, libc::IPV6_RECVERR),
    };
    let errors = socket.as_fd().try_clone_to_owned()?;
    let on: libc::c_int = 1;
    // SAFETY: the option's value is an int, which lives until the call returns.
    unsafe {
        libc::setsockopt(
            errors.as_raw_fd(),
            level,
            option,
            (&raw const on).cast(),
            size_of_val(&on) as libc::socklen_t,
        )
    };
    let Err(error) = timeout(CONNECT_TIMEOUT, socket.connect(port)).await? else { return Ok(true) };
    let has_icmp = rustix::net::recv(&errors, &mut [0; 1], RecvFlags::ERRQUEUE | RecvFlags::DONTWAIT).is_ok();
    Ok(error.kind() == ErrorKind::ConnectionRefused && !has_icmp)
}

/// Prints those of the ports that a firewall hides. A host without one answers also if no program listens.
pub async fn blocked(ports: Vec<SocketAddr>) -> anyhow::Result<()> {
    let mut probes = JoinSet::new();
    for port in ports {
        probes.spawn(async move { (!passes(port).await.unwrap_or(false)).then_some(port) });
    }
    for port in probes.join_all().await.into_iter().flatten() {
        println!("{port}");
    }
    Ok(())
}

/// Such as "bond". None: it is a NIC.
fn device_kind(device: &str) -> Option<String> {
    let facts = std::fs::read_to_string(format!("/sys/class/net/{device}/uevent")).ok()?;
    facts.lines().find_map(|line| line.strip_prefix("DEVTYPE=")).map(str::to_owned)
}

async fn ceph_release() -> Option<u32> {
    installed_or_offered(&tool::run("apt-cache", &["policy", "ceph-common"], TOOL_TIMEOUT).await.ok()?)
}

fn installed_or_offered(policy: &str) -> Option<u32> {
    let versions = policy.lines().filter_map(|line| line.trim().split_once(": "));
    let mut versions = versions.filter(|(key, _)| ["Installed", "Candidate"].contains(key));
    versions.find_map(|(_, version)| release_of(version))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_installed_ceph_counts_before_the_one_that_apt_offers() {
        let policy =
            |installed| format!("ceph-common:\n  Installed: {installed}\n  Candidate: 18.2.7+ds-1\n");
        assert_eq!(installed_or_offered(&policy("(none)")), Some(18));
        assert_eq!(installed_or_offered(&policy("16.2.15+ds-0+deb12u1")), Some(16));
        assert_eq!(installed_or_offered(""), None);
    }
}
