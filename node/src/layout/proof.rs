//! Tests from the host itself whether its new layout works. That the leader reaches it is the other half of the proof.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::{Context as _, bail, ensure};
use futures::future::join_all;
use pvc_model::layout::{BondMode, DeviceKind, MTU_DEFAULT, Segment};
use pvc_network::obstacles::arrives_by;

use super::Order;
use super::survey::{self, Survey};
use super::takeover::Takeover;

const SMALL_BYTES: usize = 64;
/// A kernel answers one probe a second. Each unanswered one waits longer than that.
const PROBES: usize = 3;

/// The error is what does not work.
pub(super) async fn prove(plan: &Takeover, order: &Order, gateways: &BTreeSet<IpAddr>) -> anyhow::Result<()> {
    let survey = Survey::take().await?;
    for wanted in &plan.devices {
        let name = &wanted.name;
        let device = survey.device(name).with_context(|| format!("systemd-networkd has not made {name}"))?;
        ensure!(survey.of_networkd.contains(name), "systemd-networkd has not configured {name}");
        ensure!(
            device.master == wanted.master,
            "{name} is not a port of {}",
            wanted.master.as_deref().unwrap_or("nothing")
        );
        ensure!(device.mtu == wanted.mtu, "{name} has the MTU {}, not {}", device.mtu, wanted.mtu);
        for address in &wanted.addresses {
            ensure!(
                device.addresses().any(|own| own.local == address.addr()),
                "{name} does not have {address}"
            );
        }
        let partner = device.linkinfo["info_data"]["ad_info"]["partner_mac"].as_str();
        let has_partner = partner.is_some_and(|mac| mac != "00:00:00:00:00:00");
        ensure!(
            has_partner || wanted.kind != DeviceKind::Bond(BondMode::Lacp),
            "the switch does not answer LACP on {name}"
        );
    }
    for network in &plan.layout.networks {
        reach_witness(plan, order, network)
            .await
            .with_context(|| format!("in the network {}", network.name))?;
    }
    for gateway in gateways {
        ensure!(answers(*gateway).await, "the gateway {gateway} does not answer");
    }
    ensure!(
        !survey.name_servers.is_empty() || plan.name_servers.is_empty(),
        "the host has lost its name servers"
    );
    Ok(())
}

/// The first node in a network has no witness. The second one proves both. So it is with a larger MTU.
async fn reach_witness(plan: &Takeover, order: &Order, network: &Segment) -> anyhow::Result<()> {
    let witnesses: Vec<_> =
        order.witnesses.iter().filter(|(_, address, _)| network.subnet.contains(address)).collect();
    let Some((node, address, its_mtu)) = witnesses.first() else { return Ok(()) };
    let before =
        plan.replaced.iter().find(|old| old.addresses().any(|own| network.subnet.contains(&own.local)));
    let its_mtu = if *its_mtu == 0 { before.map_or(MTU_DEFAULT, |old| old.mtu) } else { *its_mtu };
    let bytes = its_mtu.min(plan.layout.mtu_of(network)) as usize;
    let device = plan.layout.device_of(network);
    let any = async |bytes| {
        for _ in 0..PROBES {
            let probes = witnesses.iter().map(|(_, address, _)| arrives_by(Some(&device), *address, bytes));
            if join_all(probes).await.into_iter().any(|arrived| arrived.unwrap_or(false)) {
                return true;
            }
        }
        false
    };
    if any(bytes).await {
        return Ok(());
    }
    ensure!(any(SMALL_BYTES).await, "node {node} does not answer at {address} on {device}");
    bail!("packets of {bytes} bytes do not reach node {node}, but small ones do")
}

/// A router may drop all packets for itself, but it must resolve its address.
pub(super) async fn answers(gateway: IpAddr) -> bool {
    if arrives_by(None, gateway, SMALL_BYTES).await.unwrap_or(false) {
        return true;
    }
    let neighbours =
        survey::ip::<serde_json::Value>(&["neighbour", "show", "to", &gateway.to_string()]).await;
    neighbours.is_ok_and(|all| all.iter().any(|neighbour| neighbour["lladdr"].is_string()))
}
