//! What `pvc cluster create` and `pvc node add` need to know about this host, as JSON. Changes nothing.

use std::net::{IpAddr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use clap::Args;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::destinations::{destinations, name_servers};
use super::host::HostArgs;
use crate::checks::dynamic_address;
use crate::found::{ClusterPlan, Places};
use crate::wizard::answers::Kept;
use crate::wizard::survey::Survey;
use crate::{tool, wizard};

const LSBLK_TIMEOUT: Duration = Duration::from_secs(20);
const DISK_BYTES_MIN: u64 = 1 << 30;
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
        let columns = "NAME,PATH,TYPE,SIZE,RO,RM,FSTYPE,PTTYPE,MOUNTPOINT,MODEL";
        let mut disks = empty_disks(
            &tool::run("lsblk", &["--json", "--bytes", "--output", columns], LSBLK_TIMEOUT).await?,
        )?;
        // A container sees the disks of its machine, but not their content.
        disks.retain(|disk| Path::new(&disk.path).exists());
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
            "empty_disks": disks,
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

#[derive(Deserialize, Serialize)]
struct Disk {
    path: String,
    size: u64,
    model: Option<String>,
}

fn empty_disks(lsblk: &str) -> serde_json::Result<Vec<Disk>> {
    let listed: Value = serde_json::from_str(if lsblk.trim().is_empty() { "{}" } else { lsblk })?;
    let is_empty = |device: &&Value| {
        let is_virtual =
            |name: &str| ["zram", "rbd", "nbd", "drbd"].iter().any(|kind| name.starts_with(kind));
        device["type"] == "disk"
            && device["size"].as_u64() >= Some(DISK_BYTES_MIN)
            && ["ro", "rm"].iter().all(|flag| device[flag] == false)
            && ["fstype", "pttype", "mountpoint", "children"].iter().all(|usage| device[usage].is_null())
            && !device["name"].as_str().is_some_and(is_virtual)
    };
    listed["blockdevices"].as_array().into_iter().flatten().filter(is_empty).map(Disk::deserialize).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_disk_without_any_use_is_empty() {
        let disk = |name: &str, field: &str, value: Value| {
            let mut disk = json!({"name": name, "path": format!("/dev/{name}"), "type": "disk", "size": 1u64 << 40, "ro": false, "rm": false});
            disk[field] = value;
            disk
        };
        let devices = [
            disk("sda", "children", json!([{}])),
            disk("sdb", "model", "SSD".into()),
            disk("sdc", "fstype", "LVM2_member".into()),
            disk("sdd", "pttype", "gpt".into()),
            disk("sde", "rm", true.into()),
            disk("sdf", "size", 0.into()),
            disk("sr0", "type", "rom".into()),
            disk("zram0", "model", Value::Null),
        ];
        let found = empty_disks(&json!({"blockdevices": devices}).to_string()).unwrap();
        assert_eq!(Vec::from_iter(found.iter().map(|disk| disk.path.as_str())), ["/dev/sdb"]);
        assert!(empty_disks("").unwrap().is_empty());
    }
}
