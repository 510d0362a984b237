//! The devices of client networks on this host. Each network has a bridge for its guests' NICs, and a device that
//! connects the bridge to the other hosts: a VXLAN tunnel or a VLAN.
//!
//! ```text
//! nic52540012345f ─┐                               ┌─ managed: vxlan1001 ── cluster_device ── the other hosts
//! nic5254009a8b7c ─┴─ vmbr1001 ────────────────────┤
//!                     gateway's address (primary)  └─ bridged: vlan20 ── bridge_device ── the site's switches
//! ```
//! A pass reads all devices with their settings from the kernel at once, changes what differs, and reads again, because
//! some devices can only be created on top of others. The devices of guests' NICs belong to the hypervisor,
//! which reconnects them by [`LoosePort`].
//!
//! What must never happen here: removing a bridge that has a guest; changing a device that is not PVC's by name, kind
//! and alias; moving an address of the host itself.

mod apply;
mod diff;
mod names;
mod neighbours;
mod ports;
mod remove;
mod wanted;

use std::borrow::Cow;
use std::path::Path;

use async_trait::async_trait;
use pvc_model::Name;
use pvc_model::network::Vni;
use pvc_model::network::host::HostPlan;

use crate::netlink::{Device, Netlink, NetlinkError};
use crate::reconciler::{Blocked, Outcome, Reconciler};
use crate::{Site, words};
use diff::Setting;
use remove::Remover;
use wanted::Wanted;

pub(crate) use diff::VXLAN_PORT;
pub use names::bridge_mac;
pub(crate) use names::is_ours;
pub use ports::{LoosePort, PortError};
pub(crate) use wanted::side_ways;

/// The maximum number of checks in one pass: for the bridges, the devices on them, the port flags, and to confirm that
/// nothing is left.
const LOOKS: usize = 4;

/// The plan without the networks whose bridge's name is taken by a device of the administrator, which must be neither served nor
/// filtered. [`Links`] reports them.
pub(crate) fn servable<'p>(node: &Name, plan: &'p HostPlan, devices: &[Device]) -> Cow<'p, HostPlan> {
    let taken_by = |device: &Device| {
        Vni::of_bridge(&device.name).filter(|vni| names::is_foreign_bridge(device, bridge_mac(node, *vni)))
    };
    let taken: Vec<Vni> = devices.iter().filter_map(taken_by).collect();
    let mut servable = Cow::Borrowed(plan);
    if plan.networks.iter().any(|network| taken.contains(&network.vni)) {
        servable.to_mut().networks.retain(|network| !taken.contains(&network.vni));
    }
    servable
}

pub struct Links {
    site: Site,
    remover: Remover,
    /// Bridges that are not wanted but must stay, as last reported.
    kept: Vec<String>,
    /// What could not be created at the last check, while everything else was.
    cannot: String,
    /// A kernel table that is nearly full.
    full: Option<String>,
}

impl Links {
    pub fn new(site: Site) -> Self {
        Links { site, remover: Remover::default(), kept: Vec::new(), cannot: String::new(), full: None }
    }

    async fn look_and_do(&mut self, plan: &HostPlan) -> Result<(Vec<String>, Vec<String>), NetlinkError> {
        let netlink = Netlink::open()?;
        let mut done = Vec::new();
        for look in 0..LOOKS {
            let devices = netlink.devices().await?;
            let mut wanted = wanted::wanted(&self.site, plan, &devices);
            wanted.forwarding.extend(side_ways(&self.site, plan, &devices).await?);
            if look == 0 {
                self.for_the_whole_host(plan.gateway_role.is_coordinator(), &wanted, &devices, &mut done);
                self.take_away(&wanted, &devices, &mut done);
            }
            let (actions, mut problems) = diff::diff(&wanted, &devices);
            problems.extend(wanted.problems);
            if actions.is_empty() {
                return Ok((done, problems));
            }
            let applied = apply::apply(&netlink, actions).await;
            let stuck = applied.done.is_empty();
            done.extend(applied.done);
            problems.extend(applied.problems);
            if stuck || look + 1 == LOOKS {
                return Ok((done, problems));
            }
        }
        Ok((done, Vec::new()))
    }

    fn take_away(&mut self, wanted: &Wanted, devices: &[Device], done: &mut Vec<String>) {
        let (leaving, kept) = diff::unwanted(wanted, devices);
        if kept != self.kept {
            kept.iter().for_each(|reason| tracing::info!(reason, "a bridge is not removed yet"));
            self.kept = kept;
        }
        done.extend(self.remover.ask(leaving).into_iter().map(|name| format!("removing {name}")));
    }

    /// Applies settings that do not belong to a single device.
    fn for_the_whole_host(
        &self,
        coordinator: bool,
        wanted: &Wanted,
        devices: &[Device],
        done: &mut Vec<String>,
    ) {
        let mut put = |path: String, value: i32| {
            let setting = Setting { path, value };
            match apply::write(&setting) {
                Ok(()) => done.push(format!("set {setting}")),
                Err(error) => tracing::warn!(%setting, %error, "a kernel setting can't be changed"),
            }
        };
        // A frame between two ports of a bridge is not routed, so the host's IP firewall must not filter it. The kernel
        // filters it if the host's setting *or* that of the bridge is on. So it can only be switched off for all
        // bridges.
        for family in ["iptables", "ip6tables", "arptables"] {
            let path = format!("bridge/bridge-nf-call-{family}");
            if !wanted.kept.is_empty() && apply::read(&path).is_some_and(|value| value != 0) {
                put(path, 0);
            }
        }
        if coordinator {
            neighbours::too_small(apply::read).into_iter().for_each(|(path, room)| put(path, room));
        }
        // IPv4 forwarding is set for each device. IPv6 forwarding is on or off for the whole host. A host that forwards
        // IPv6 ignores routes from router advertisements, unless a device is set to accept them nevertheless.
        if wanted.forwards_v6 && apply::read("ipv6/conf/all/forwarding") == Some(0) {
            for device in devices {
                if device.v6.as_ref().is_some_and(|v6| v6.accept_ra == 1) {
                    put(format!("ipv6/conf/{}/accept_ra", device.name), 2);
                }
            }
            put("ipv6/conf/all/forwarding".to_owned(), 1);
        }
    }
}

#[async_trait]
impl Reconciler for Links {
    fn name(&self) -> &'static str {
        "links"
    }

    async fn reconcile(&mut self, plan: &HostPlan) -> Result<Outcome, Blocked> {
        let (done, problems) =
            self.look_and_do(plan).await.map_err(|error| Blocked::new(error.to_string()))?;
        self.full =
            neighbours::nearly_full(Path::new("/proc")).filter(|_| plan.gateway_role.is_coordinator());
        if !done.is_empty() {
            return Ok(Outcome::Progressed(done));
        }
        // If creating something has failed twice in the same way (for example a VLAN without support in the kernel), it
        // must not keep this host from serving the other networks. It is reported, and tried again with the rest.
        let cannot = if problems.is_empty() { String::new() } else { words::some(&problems, "; ") };
        let known = std::mem::replace(&mut self.cannot, cannot) == self.cannot;
        if known { Ok(Outcome::Settled) } else { Err(Blocked::new(self.cannot.clone())) }
    }

    fn complaint(&self) -> String {
        let full = self.full.as_deref().unwrap_or_default();
        [&self.cannot, full].into_iter().filter(|words| !words.is_empty()).collect::<Vec<_>>().join("; ")
    }
}
