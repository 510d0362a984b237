//! Ensures that all hosts learn where a migrated guest now is.
//!
//! A hypervisor announces a guest that has arrived, and FRRouting gets the guest's location from the bridge. But if the
//! old host removes its device at the wrong moment, the daemons may agree on the old host. A guest that sends nothing
//! would then be unreachable for minutes (seen in 3 of 40 migrations). So for a while after a NIC has appeared, this
//! module checks whether the best route to it leads to this host. If not, it adds the guest's address to the bridge
//! once more. That counts as another move, which wins.
//!
//! What must never happen here: claiming a guest's address while the guest may still run on another host.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::time::Duration;

use pvc_model::network::host::{HostPlan, Port};
use pvc_model::network::{Attachment, Vni};
use pvc_model::vm::Mac;
use rtnetlink::NeighbourMessageBuilder;
use rtnetlink::packet_route::neighbour::{NeighbourFlags, NeighbourState};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::vty::{Vty, VtyError};
use crate::netlink::{Device, Netlink, said};

/// The pauses before each check. A wrong route only appears when the other host removes its device, which takes its
/// hypervisor a moment.
const LOOKS: [Duration; 9] = [
    Duration::from_millis(0),
    Duration::from_millis(100),
    Duration::from_millis(200),
    Duration::from_millis(300),
    Duration::from_millis(400),
    Duration::from_secs(1),
    Duration::from_secs(2),
    Duration::from_secs(4),
    Duration::from_secs(8),
];

/// A NIC on this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Here {
    vni: Vni,
    mac: Mac,
    /// The index of its device. If a guest leaves and comes back, the index is different.
    index: u32,
}

/// Dropping this stops the checks.
#[derive(Default)]
pub(super) struct Arrivals {
    looked_after: BTreeMap<Here, JoinHandle<()>>,
}

impl Arrivals {
    pub(super) async fn look(&mut self, plan: &HostPlan, run_dir: &Path) {
        let claimable = |port: &&Port| !port.moving && matches!(port.attachment, Attachment::Network(_));
        let ports: Vec<&Port> = plan.ports.iter().filter(claimable).collect();
        let devices = match Netlink::open() {
            Ok(netlink) if !ports.is_empty() => netlink.devices().await.unwrap_or_default(),
            _ => Vec::new(),
        };
        let here = here(&ports, plan, &devices);
        self.looked_after.retain(|one, task| {
            let stays = here.contains(one);
            if !stays {
                task.abort();
            }
            stays
        });
        for one in here {
            let run_dir = run_dir.to_owned();
            self.looked_after.entry(one).or_insert_with(|| {
                tokio::spawn(async move {
                    for after in LOOKS {
                        sleep(after).await;
                        if let Err(error) = see_to(one, &run_dir).await {
                            tracing::debug!(
                                mac = %one.mac, %error,
                                "could not ask FRRouting for a guest's MAC address"
                            );
                        }
                    }
                })
            });
        }
    }
}

impl Drop for Arrivals {
    fn drop(&mut self) {
        self.looked_after.values().for_each(JoinHandle::abort);
    }
}

fn here(ports: &[&Port], plan: &HostPlan, devices: &[Device]) -> Vec<Here> {
    let by_name: HashMap<&str, &Device> =
        devices.iter().map(|device| (device.name.as_str(), device)).collect();
    let managed =
        |vni: Vni| plan.networks.iter().any(|network| network.vni == vni && network.managed().is_some());
    let find = |port: &&Port| {
        let Attachment::Network(vni) = port.attachment else { return None };
        let bridge = by_name.get(vni.bridge().as_str())?;
        let device = by_name.get(port.device().as_str())?;
        (managed(vni) && device.up && device.master == Some(bridge.index)).then_some(Here {
            vni,
            mac: port.mac,
            index: device.index,
        })
    };
    ports.iter().filter_map(find).collect()
}

async fn see_to(one: Here, run_dir: &Path) -> Result<(), VtyError> {
    // Ask zebra, because all releases answer alike. Newer releases of bgpd do not find a MAC address.
    let mut zebra = Vty::open(run_dir, "zebra").await?;
    let shown = zebra.json(&format!("show evpn mac vni {} mac {} json", one.vni, one.mac)).await?;
    if leads_here(&shown, one) {
        return Ok(());
    }
    let Ok(netlink) = Netlink::open() else { return Ok(()) };
    // The entry looks as if the bridge had learned it from a frame of the guest. So it expires in the same way, and
    // moves when the guest does.
    let entry = NeighbourMessageBuilder::new()
        .ifindex(one.index)
        .link_layer_address(&one.mac.0)
        .state(NeighbourState::Reachable)
        .flags(NeighbourFlags::Controller)
        .build();
    match netlink.handle.neighbour().replace(entry).execute().await {
        Ok(()) => {
            tracing::info!(
                mac = %one.mac, vni = %one.vni,
                "told the other hosts that this guest has arrived here"
            )
        }
        Err(error) => {
            tracing::warn!(
                mac = %one.mac, error = said(&error),
                "could not tell the other hosts that this guest has arrived here"
            )
        }
    }
    Ok(())
}

/// Whether the best route to the NIC leads to this host.
fn leads_here(shown: &serde_json::Value, one: Here) -> bool {
    let found = &shown[one.mac.to_string()];
    found["type"] == "local" && found["ifindex"] == one.index
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// The output of FRRouting 8.4.4 and 10.3.
    #[test]
    fn only_a_nic_that_is_known_where_it_is_has_arrived() {
        let mac: Mac = "52:54:00:00:07:05".parse().expect("an address");
        let one = Here { vni: Vni::new(7).expect("a number"), mac, index: 7 };
        let shown = |found: serde_json::Value| json!({ "52:54:00:00:07:05": found });
        assert!(leads_here(&shown(json!({ "type": "local", "intf": "nic1", "ifindex": 7 })), one));
        assert!(!leads_here(&shown(json!({ "type": "local", "intf": "nic0", "ifindex": 6 })), one));
        assert!(!leads_here(&shown(json!({ "type": "remote", "remoteVtep": "10.255.0.2" })), one));
        assert!(!leads_here(&json!({}), one));
    }
}
