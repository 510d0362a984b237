//! Checks whether this host and the cluster network carry the packets of client networks.

use std::fs;
use std::time::Duration;

use pvc_model::network::OVERLAY_BYTES;
use pvc_model::network::foreign::{self, Hook};

use super::{Check, Level};
use crate::tool;
use crate::wizard::survey::Place;

const NFT_TIMEOUT: Duration = Duration::from_secs(10);

const USUAL_MTU: u32 = 1500;

/// One warning for each firewall of another program that would cut VMs off.
pub async fn foreign_firewalls() -> Vec<Check> {
    let nft = async |words: &[&str]| tool::run("nft", words, NFT_TIMEOUT).await.unwrap_or_default();
    let mut found = Vec::new();
    for table in foreign::tables(&nft(&["list", "tables"]).await) {
        let rules = nft(&["--terse", "list", "table", table.family, table.name]).await;
        for hook in [Hook::Forward, Hook::Input].into_iter().filter(|hook| table.blocks(*hook, &rules)) {
            found.push(
                Check::new("firewall", Level::Warning, table.problem(hook)).help(table.help(hook, &rules)),
            );
        }
    }
    found
}

/// If two coordinators get other addresses after a power cut, there is no quorum, and no VM starts.
pub fn dynamic_address(place: &Place) -> Option<Check> {
    let mac = place.dynamic_for.as_ref()?;
    let says = format!(
        "{} on {} is dynamic, and the cluster loses this host if it changes",
        place.address, place.device
    );
    let help = format!("reserve it for {mac} in the DHCP server, or make it static");
    Some(Check { address: Some(place.address), ..Check::new("address", Level::Warning, says).help(help) })
}

pub fn mtu(device: &str) -> Check {
    let text = fs::read_to_string(format!("/sys/class/net/{device}/mtu")).unwrap_or_default();
    judge(device, text.trim().parse().ok())
}

fn judge(device: &str, mtu: Option<u32>) -> Check {
    const NAME: &str = "MTU";
    match mtu {
        None => Check::new(NAME, Level::Warning, format!("that of {device} could not be read")),
        Some(mtu) if mtu >= USUAL_MTU + OVERLAY_BYTES => Check::ok(NAME, format!("{mtu} on {device}")),
        Some(mtu) => {
            let says = format!(
                "{device} has {mtu}, so VMs in client networks get {}",
                mtu.saturating_sub(OVERLAY_BYTES)
            );
            // Most networks are so, and it works.
            Check::new(NAME, Level::Warning, says)
                .help("for 1500, raise it to 1550 or more on all hosts and switches")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_tunnel_takes_is_told() {
        assert_eq!(judge("eth0", Some(9000)).level, Level::Ok);
        let usual = judge("eth0", Some(1500));
        assert!(usual.level == Level::Warning && usual.says.ends_with("get 1450"), "{usual:?}");
        assert_eq!(mtu("no-such-device").level, Level::Warning);
        assert_eq!(mtu("lo").level, Level::Ok);
    }
}
