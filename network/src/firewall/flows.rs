//! Deletes tracked UDP flows when their translation changes.
//!
//! The kernel translates only a flow's first packet by the rules. A TCP connection ends some day, but a peer of WireGuard or syslog
//! sends from one port for ever, and would never reach the new guest.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use ipnet::IpNet;
use pvc_atomic_file::AtomicFile;
use pvc_model::network::host::{GatewayRole, HostPlan};
use pvc_model::network::translation::Transport;
use pvc_process::{Cmd, CmdError};
use tokio::time::Instant;

use super::translation::{DETOUR_MARK, floating, has_nat, translations};
use crate::netlink::{Netlink, NetlinkError};

const DEADLINE: Duration = Duration::from_secs(30);
const DETOURS_EVERY: Duration = Duration::from_secs(10);
/// Like the tracked flows, this file survives a restart of the daemon, but no reboot.
const RECORD: &str = "udp-flows.json";

#[derive(Debug, thiserror::Error)]
pub enum FlowError {
    #[error(transparent)]
    Run(#[from] CmdError),
    #[error(transparent)]
    Netlink(#[from] NetlinkError),
    #[error("{0}")]
    Refused(String),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Mapping {
    Forward { outside: SocketAddrV4, guest: SocketAddrV4 },
    Address { outside: Ipv4Addr, guest: Ipv4Addr },
    Nat(IpNet),
}

impl Mapping {
    fn outside(&self) -> Option<IpAddr> {
        match *self {
            Mapping::Forward { outside, .. } => Some((*outside.ip()).into()),
            Mapping::Address { outside, .. } => Some(outside.into()),
            Mapping::Nat(_) => None,
        }
    }

    /// The options of `conntrack` that select its flows, for each direction.
    fn filters(self) -> Vec<String> {
        match self {
            Mapping::Forward { outside, guest } => vec![
                format!("--orig-dst {} --orig-port-dst {}", outside.ip(), outside.port()),
                format!("--orig-src {} --orig-port-src {}", guest.ip(), guest.port()),
            ],
            Mapping::Address { outside, guest } => {
                vec![format!("--orig-dst {outside}"), format!("--orig-src {guest}")]
            }
            Mapping::Nat(subnet) => vec![format!("--orig-src {subnet}")],
        }
    }
}

/// The filters of each mapping.
type Filters = BTreeSet<Vec<String>>;

pub struct Flows {
    run_dir: PathBuf,
    /// What the tracked flows agree with. None: the daemon has just started.
    applied: Option<Filters>,
    is_record_due: bool,
    /// The outside addresses that this host had in the last pass.
    held: BTreeSet<IpAddr>,
    detours_ended: Option<Instant>,
}

impl Flows {
    pub fn new(run_dir: PathBuf) -> Self {
        Flows { run_dir, applied: None, is_record_due: true, held: BTreeSet::new(), detours_ended: None }
    }

    /// Call it when the rules of this plan are in force. After a failure or an abort, the next call goes on.
    pub async fn follow(&mut self, plan: &HostPlan) -> Result<(), FlowError> {
        let mappings = mappings(plan);
        let wanted: Filters = mappings.iter().copied().map(Mapping::filters).collect();
        // Without a record, no flow is known to be stale, and a start must not disturb the others.
        let applied =
            self.applied.get_or_insert_with(|| recorded(&self.run_dir).unwrap_or_else(|| wanted.clone()));
        let changed: Vec<Vec<String>> = applied.symmetric_difference(&wanted).cloned().collect();
        self.is_record_due |= !changed.is_empty();
        for filters in changed {
            for filter in &filters {
                delete(filter).await?;
            }
            if !applied.remove(&filters) {
                applied.insert(filters);
            }
        }
        if std::mem::take(&mut self.is_record_due)
            && let Err(error) = record(&self.run_dir, &wanted)
        {
            tracing::warn!(%error, "could not record the translations of UDP flows");
        }
        self.end_detours(plan).await?;
        self.follow_addresses(mappings.iter().filter_map(Mapping::outside).collect()).await
    }

    /// While the primary's uplink is down, BGP leads through another coordinator, which translates. A flow of that time would go on
    /// untranslated when the uplink is back.
    async fn end_detours(&mut self, plan: &HostPlan) -> Result<(), FlowError> {
        let may_have_detours =
            plan.gateway_role.has_gateways() && !plan.fabric.peers.is_empty() && has_nat(plan);
        if may_have_detours && self.detours_ended.is_none_or(|last| last.elapsed() >= DETOURS_EVERY) {
            let hops = Netlink::open().map_err(NetlinkError::from)?.next_hops().await?;
            let has_detour =
                hops.iter().any(|hop| plan.coordinators.iter().any(|(_, address)| *address == hop.address));
            if !has_detour {
                delete(&format!("--mark {DETOUR_MARK}/{DETOUR_MARK}")).await?;
            }
            self.detours_ended = Some(Instant::now());
        }
        Ok(())
    }

    /// A host translates only for the outside addresses that it has. A flow that came before the address would stay untranslated.
    async fn follow_addresses(&mut self, outside: BTreeSet<IpAddr>) -> Result<(), FlowError> {
        let found = if outside.is_empty() {
            Vec::new()
        } else {
            Netlink::open().map_err(NetlinkError::from)?.addresses().await?
        };
        let held: BTreeSet<IpAddr> =
            found.iter().map(|one| one.address).filter(|address| outside.contains(address)).collect();
        self.held.retain(|address| held.contains(address));
        for address in &held - &self.held {
            delete(&format!("--orig-dst {address} --reply-src {address}")).await?;
            self.held.insert(address);
        }
        Ok(())
    }
}

fn recorded(run_dir: &Path) -> Option<Filters> {
    serde_json::from_slice(&fs::read(run_dir.join(RECORD)).ok()?).ok()
}

fn record(run_dir: &Path, applied: &Filters) -> io::Result<()> {
    // If the directory can't be made, the write fails too.
    let _ = fs::create_dir(run_dir);
    AtomicFile::unsynced(0o600).write(&run_dir.join(RECORD), serde_json::to_vec(applied)?)
}

fn mappings(plan: &HostPlan) -> BTreeSet<Mapping> {
    let mut all = BTreeSet::new();
    for (subnet, translation) in translations(plan).filter(|_| plan.gateway_role.is_coordinator()) {
        all.extend(translation.nat.then_some(Mapping::Nat(subnet)));
        // Its guests' flows leave without their outside addresses.
        if plan.gateway_role == GatewayRole::CutOff {
            continue;
        }
        for forward in translation.forwards.iter().filter(|forward| forward.protocol == Transport::Udp) {
            let guest = SocketAddrV4::new(forward.to, forward.to_port);
            let outside = forward.address.or(floating(plan)).map(|ip| SocketAddrV4::new(ip, forward.port));
            all.extend(outside.map(|outside| Mapping::Forward { outside, guest }));
        }
        for one in &translation.addresses {
            all.insert(Mapping::Address { outside: one.address, guest: one.to });
        }
    }
    all
}

async fn delete(filter: &str) -> Result<(), FlowError> {
    // It prints each flow, and there may be a million.
    let quiet = Cmd::new("sh").args(["-c", "exec conntrack --delete --proto udp \"$@\" >/dev/null", "sh"]);
    let output = quiet.args(filter.split(' ')).env("LC_ALL", "C").accept_codes([0, 1]).run(DEADLINE).await?;
    // It also exits with 1 if no flow matches.
    let message = String::from_utf8_lossy(&output.stderr);
    match message.contains("flow entries have been deleted") {
        true => Ok(()),
        false => Err(FlowError::Refused(message.trim().to_owned())),
    }
}
