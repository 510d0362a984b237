//! Removes what PVC has made in the host's network: devices, additional names, firewall tables, the floating
//! address and the outside addresses of VMs. The kernel settings stay until the next boot.

use std::fs;
use std::time::Duration;

use anyhow::Context as _;
use async_trait::async_trait;
use pvc_model::network::nftables::Family;
use serde::Deserialize;

use super::Leaver;
use crate::step::{Finding, Step};
use crate::tool;

const LIMIT: Duration = Duration::from_secs(30);
/// The beginnings of the names of PVC's devices. The bridge goes last.
const KINDS: [&str; 3] = ["vxlan", "vlan", "vmbr"];
/// Names that PVC gives to bridges of the administrator.
const NAMES: [&str; 3] = ["brupstream", "brcluster", "brstorage"];

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Link {
    ifname: String,
    ifalias: String,
    master: String,
    altnames: Vec<String>,
}

/// Commands that remove what is left, in their order: programs with their arguments.
type Work = Vec<Vec<String>>;

fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

/// A bridge to which something else is attached stays.
fn of_links(links: &[Link]) -> Work {
    let ours = |link: &Link| {
        KINDS.iter().any(|kind| {
            let number = link.ifname.strip_prefix(kind);
            number.is_some_and(|number| link.ifalias == format!("pvc network {number}"))
        })
    };
    let in_use = |bridge: &Link| links.iter().any(|port| port.master == bridge.ifname && !ours(port));
    let mut work = Work::new();
    for kind in KINDS {
        for link in links.iter().filter(|link| link.ifname.starts_with(kind) && ours(link) && !in_use(link)) {
            work.push(words(&format!("ip link delete {}", link.ifname)));
        }
    }
    for link in links {
        for name in link.altnames.iter().filter(|name| NAMES.contains(&name.as_str())) {
            work.push(words(&format!("ip link property del dev {} altname {name}", link.ifname)));
        }
    }
    work
}

/// `tables` is the output of `nft list tables`.
fn of_tables(tables: &str) -> Work {
    let there = |table: &String| tables.lines().any(|line| line.trim() == format!("table {table}"));
    let own = Family::ALL.into_iter().map(Family::qualified_table);
    own.filter(there).map(|table| words(&format!("nft delete table {table}"))).collect()
}

/// `record` is the daemon's note of addresses that it has added, one on each line: ADDRESS DEVICE. A single address may
/// lack its prefix. `addresses` is the output of `ip -o address`.
fn of_addresses(record: &str, addresses: &str) -> Work {
    let mut work = Work::new();
    for (address, device) in record.lines().filter_map(|line| line.trim().split_once(' ')) {
        let address = if address.contains('/') { address.to_owned() } else { format!("{address}/32") };
        let there = addresses.lines().any(|line| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            fields.get(1) == Some(&device) && fields.get(3) == Some(&address.as_str())
        });
        if there {
            work.push(words(&format!("ip address del {address} dev {device}")));
        }
    }
    work
}

async fn work(leaver: &Leaver) -> anyhow::Result<Work> {
    let links = tool::ip(&["-j", "link", "show"]).await?;
    let links: Vec<Link> = serde_json::from_str(&links).context("the output of `ip` could not be read")?;
    let addresses = tool::ip(&["-o", "address", "show"]).await?;
    let mut work = Work::new();
    let run = &leaver.config.guard_dir;
    for record in [
        leaver.data().join("floating-address"),
        run.join("floating-address"),
        run.join("network/outside-addresses"),
    ] {
        work.extend(of_addresses(&fs::read_to_string(record).unwrap_or_default(), &addresses));
    }
    work.extend(of_links(&links));
    work.extend(of_tables(&tool::run("nft", &["list", "tables"], LIMIT).await?));
    Ok(work)
}

pub(super) struct Networks;

#[async_trait]
impl Step<Leaver> for Networks {
    fn name(&self) -> &'static str {
        "client networks"
    }

    async fn check(&self, leaver: &mut Leaver) -> anyhow::Result<Finding> {
        Ok(match work(leaver).await?.first() {
            Some(command) => Finding::Missing(format!("`{}` and the like", command.join(" "))),
            None => Finding::InPlace,
        })
    }

    async fn act(&self, leaver: &mut Leaver) -> anyhow::Result<()> {
        for command in work(leaver).await? {
            let arguments: Vec<&str> = command[1..].iter().map(String::as_str).collect();
            tool::run(&command[0], &arguments, LIMIT).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(work: &Work) -> Vec<String> {
        work.iter().map(|command| command.join(" ")).collect()
    }

    #[test]
    fn only_devices_with_pvc_s_mark_are_removed() {
        let links: Vec<Link> = serde_json::from_str(
            r#"[{"ifname":"eth0"},{},
            {"ifname":"vmbr7","ifalias":"pvc network 7"},{"ifname":"vxlan7","ifalias":"pvc network 7","master":"vmbr7"},
            {"ifname":"vmbr8","ifalias":"pvc network 8"},{"ifname":"tap0","master":"vmbr8"},
            {"ifname":"vlan20"},{"ifname":"vmbr0","ifalias":"pvc network 1"},
            {"ifname":"br0","altnames":["brupstream","enp1s0"]}]"#,
        )
        .unwrap();
        assert_eq!(
            lines(&of_links(&links)),
            [
                "ip link delete vxlan7",
                "ip link delete vmbr7",
                "ip link property del dev br0 altname brupstream"
            ]
        );
    }

    #[test]
    fn tables_and_addresses_go_if_they_are_there() {
        let tables = "table inet filter\ntable inet pvc\ntable bridge pvc-own\ntable ip pvc\n";
        assert_eq!(lines(&of_tables(tables)), ["nft delete table inet pvc"]);
        let addresses = "2: eth0    inet 10.0.0.9/24 scope global eth0\\       valid_lft forever\n\
                         2: eth0    inet 192.0.2.50/32 scope global eth0\\       valid_lft forever\n";
        assert_eq!(
            lines(&of_addresses("10.0.0.9/24 eth0\n", addresses)),
            ["ip address del 10.0.0.9/24 dev eth0"]
        );
        assert_eq!(
            lines(&of_addresses("192.0.2.50 eth0\n192.0.2.51 eth0\n", addresses)),
            ["ip address del 192.0.2.50/32 dev eth0"]
        );
        assert!(
            of_addresses("10.0.0.9/24 eth1", addresses).is_empty() && of_addresses("", addresses).is_empty()
        );
    }
}
