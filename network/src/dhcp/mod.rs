//! Serves DHCP on the primary, with one dnsmasq per address family for all networks. It also advertises the gateways as
//! IPv6 routers. `dns` serves the guests' names.
//!
//! ```text
//! HostPlan ──▶ configuration, reservations ──▶ dnsmasq ──pvc-dhcp-event──▶ events.sock ──▶ [Events] ──▶ the leader
//!     ├─ leases ──▶ Book ──init──▶ dnsmasq                                    └──▶ Book
//!     └─ gateways, former prefixes ──▶ router ──▶ advertisements
//! ```
//! A server stores no leases itself. It starts with those of the plan and those that were reported since, and reports
//! each new lease. The server of the next primary starts with the same leases.
//!
//! What must never happen here: giving out addresses on a host that is not the primary or is cut off; giving out an
//! address that the plan assigns to another guest.

mod advert;
mod config;
mod events;
mod former;
pub mod hook;
mod hosts;
mod router;
mod server;
#[cfg(test)]
mod tests;
mod wire;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use parking_lot::Mutex;
use pvc_model::Name;
use pvc_model::network::host::{GatewayRole, HostPlan};
use pvc_process::supervised::complaints;
use tokio::sync::mpsc;

pub use events::Events;
pub use wire::{Change, LeaseEvent};

use crate::files::open_dir;
use crate::links::servable;
use crate::netlink::{Device, devices};
use crate::{Blocked, Outcome, Reconciler, Site};
use config::{duid, full_ranges};
use events::{LeaseEventServer, LeaseTable, now};
use former::Former;
use router::{Adverts, Router, make_room_for_groups};
use server::{Server, Wanted, socket};
use wire::Family;

/// The part "dhcp".
pub struct Dhcp {
    node: Name,
    dir: PathBuf,
    program: PathBuf,
    table: Arc<Mutex<LeaseTable>>,
    tell: mpsc::Sender<(u64, LeaseEvent)>,
    event_server: Option<LeaseEventServer>,
    servers: [Server; 2],
    router: Option<Router>,
    former: Former,
    full_ranges: Vec<String>,
}

impl Dhcp {
    /// The returned [`Events`] must be read, because the servers wait for that.
    pub fn new(site: &Site) -> (Dhcp, Events) {
        let table: Arc<Mutex<LeaseTable>> = Arc::default();
        let (tell, events) = events::events(Arc::clone(&table));
        let dir = site.run_dir.join("dhcp");
        let dhcp = Dhcp {
            node: site.node.clone(),
            program: site.program.clone(),
            table,
            tell,
            event_server: None,
            servers: Family::ALL.map(|family| Server::new(family, &dir)),
            router: None,
            former: Former::new(site.state_dir.join("advertised-prefixes.json")),
            full_ranges: Vec::new(),
            dir,
        };
        (dhcp, events)
    }

    /// The running processes for IPv4 and IPv6, for users and tests.
    pub fn processes(&self) -> [Option<pvc_process::DaemonId>; 2] {
        [self.servers[0].process.id(), self.servers[1].process.id()]
    }

    fn open_desk(&mut self) -> Result<(), Blocked> {
        if self.event_server.as_ref().is_some_and(LeaseEventServer::is_open) && socket(&self.dir).exists() {
            return Ok(());
        }
        let failed = |error: std::io::Error| Blocked::new(format!("{}: {error}", self.dir.display()));
        open_dir(&self.dir).map_err(failed)?;
        self.event_server = None;
        let event_server =
            LeaseEventServer::open(&socket(&self.dir), Arc::clone(&self.table), self.tell.clone())
                .map_err(failed)?;
        self.event_server = Some(event_server);
        Ok(())
    }

    /// Advertises the gateways that are on this host. Returns whether the advertisements have changed.
    fn advertise(&mut self, plan: &HostPlan, devices: &[Device]) -> Result<bool, Blocked> {
        // During a hand-over this host sends nothing, because it must not withdraw what the new primary advertises.
        if !matches!(plan.gateway_role, GatewayRole::Primary | GatewayRole::CutOff) {
            return Ok(self.router.take().is_some());
        }
        let (mut adverts, mut farewells) = (Adverts::new(), Adverts::new());
        for network in &plan.networks {
            let bridge = network.vni.bridge();
            let Some(device) = devices.iter().find(|device| device.name == bridge) else { continue };
            let Ok(mac) = device.mac.as_slice().try_into() else { continue };
            let former = self.former.of(network.vni);
            if let Some(message) = advert::advertisement(network, mac, device.mtu, &former) {
                adverts.insert(device.index, message);
            } else if !former.is_empty() {
                farewells.insert(device.index, advert::farewell(&former));
            }
        }
        // If a router is running, continue even without messages, so that it withdraws what it has advertised.
        if adverts.is_empty() && farewells.is_empty() && self.router.is_none() {
            return Ok(false);
        }
        let failed = |error: std::io::Error| {
            Blocked::new(format!("IPv6 router advertisements can't be sent: {error}"))
        };
        let router = match self.router.take() {
            Some(router) => router,
            None => Router::open(farewells).map_err(failed)?,
        };
        self.router.insert(router).say(adverts).map_err(failed)
    }
}

#[async_trait]
impl Reconciler for Dhcp {
    fn name(&self) -> &'static str {
        "dhcp"
    }

    fn complaint(&self) -> String {
        let servers = complaints(self.servers.iter().map(|server| &server.process));
        let clients = self.table.lock().complaint().unwrap_or_default();
        let ranges = crate::words::some(&self.full_ranges, "; ");
        [servers, clients, ranges]
            .into_iter()
            .chain(self.servers.iter().flat_map(|server| server.unserved.iter().cloned()))
            .filter(|words| !words.is_empty())
            .collect::<Vec<_>>()
            .join("; ")
    }

    async fn reconcile(&mut self, plan: &HostPlan) -> Result<Outcome, Blocked> {
        let unknown = self.table.lock().plan(plan, duid(plan), now());
        for lease in unknown {
            self.servers
                .iter_mut()
                .filter(|server| server.serves(lease.address))
                .for_each(Server::begin_afresh);
        }
        self.full_ranges =
            if plan.gateway_role == GatewayRole::Primary { full_ranges(plan, now()) } else { Vec::new() };
        // The socket is also needed where no addresses are given out, because the last leases are still being reported.
        self.open_desk()?;
        let devices = match plan.gateway_role {
            GatewayRole::Primary | GatewayRole::Ready | GatewayRole::CutOff => devices().await?,
            GatewayRole::Leaving | GatewayRole::Standby | GatewayRole::Hypervisor => Vec::new(),
        };
        let mtus = devices.iter().map(|device| (device.name.clone(), device.mtu)).collect();
        make_room_for_groups();
        let mut done = Vec::new();
        let mut trouble = Vec::new();
        if plan.gateway_role.is_coordinator()
            && let Err(error) = self.former.note(plan, now())
        {
            trouble.push(format!("the networks' IPv6 prefixes can't be stored: {error}"));
        }
        let plan = servable(&self.node, plan, &devices);
        match self.advertise(&plan, &devices) {
            Ok(news) => done.extend(news.then(|| "changed the IPv6 router advertisements".to_owned())),
            Err(blocked) => trouble.push(blocked.reason),
        }
        for server in &mut self.servers {
            let wanted = match plan.gateway_role {
                GatewayRole::Primary => Wanted::Running,
                GatewayRole::Ready => Wanted::Prepared,
                // Nobody would store the leases of a primary that is cut off, and its successor would give out the same
                // addresses. Guests keep their addresses until the leases expire.
                GatewayRole::CutOff
                | GatewayRole::Leaving
                | GatewayRole::Standby
                | GatewayRole::Hypervisor => Wanted::Stopped,
            };
            match server.reconcile(&plan, wanted, Path::new(&self.program), &mtus).await {
                Ok(words) => done.extend(words),
                Err(blocked) => trouble.push(blocked.reason),
            }
        }
        if !trouble.is_empty() {
            return Err(Blocked::new(trouble.join("; ")));
        }
        Ok(if done.is_empty() { Outcome::Settled } else { Outcome::Progressed(done) })
    }
}
