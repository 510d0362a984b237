//! DNS for the cluster. On each coordinator, PowerDNS answers for the zones of all networks; it gets their content from
//! this daemon. The resolver at the gateways asks PowerDNS for these zones, and the site's resolvers for everything
//! else.
//!
//! ```text
//! HostPlan ──▶ zones ──▶ serials ──▶ snapshot ──backend.sock── pdns_server ◀── secondaries (AXFR)
//!                                                                   ▲
//! guest ──▶ gateway:53 ── dnsmasq (asks only) ──────────────────────┴──▶ the site's resolvers
//! ```
//! PowerDNS and the resolver run on all coordinators all the time, so that names are answered as soon as a gateway's
//! address arrives.
//!
//! What must never happen here: a serial that decreases; a zone transfer to anybody who is not configured as a
//! secondary; two hosts that notify the secondaries.

mod backend;
mod config;
pub mod outside;
mod reverse;
mod serials;
mod snapshot;
#[cfg(test)]
mod tests;
pub mod zones;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use pvc_model::network::host::{GatewayRole, HostPlan};
use pvc_process::supervised::{Seen, SupervisedProcess, complaints};
use tokio::time::sleep;

use crate::files::{account, open_dir, write_if_changed};
use crate::links::servable;
use crate::netlink::{Netlink, devices};
use crate::{Blocked, NetlinkError, Outcome, Reconciler, Site};
use backend::{Backend, Served};
use serials::Serials;
use snapshot::Snapshot;

/// The ports of PowerDNS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ports {
    /// On the host's address, for the site's resolvers and secondaries.
    pub public: u16,
    /// On 127.0.0.1, for the guests' resolver.
    pub loopback: u16,
}

impl Default for Ports {
    fn default() -> Self {
        Ports { public: 53, loopback: 5300 }
    }
}

/// A process whose configuration changes is restarted at most this often.
const RESTART_PAUSE: Duration = Duration::from_secs(2);
const POWERDNS_USER: &str = "pdns";
const RESOLVER_USER: &str = "dnsmasq";

/// The part "dns".
pub struct Dns {
    site: Site,
    ports: Ports,
    dir: PathBuf,
    serials: Serials,
    served: Arc<Served>,
    /// The plan from which the present zones were made.
    plan: Option<HostPlan>,
    backend: Option<Backend>,
    powerdns: SupervisedProcess,
    resolver: SupervisedProcess,
    /// The resolver has read the newest list of servers.
    told: bool,
}

impl Dns {
    pub fn new(site: &Site, ports: Ports) -> Dns {
        let dir = site.run_dir.join("dns");
        let powerdns = format!("--config-dir={}", dir.display());
        let resolver = format!("--conf-file={}", dir.join("resolver.conf").display());
        Dns {
            site: site.clone(),
            ports,
            serials: Serials::new(site.state_dir.join("dns-serials.json")),
            served: Arc::default(),
            plan: None,
            backend: None,
            powerdns: SupervisedProcess::new("pdns", &dir, powerdns),
            resolver: SupervisedProcess::new("resolver", &dir, resolver),
            told: false,
            dir,
        }
    }

    /// The running processes (PowerDNS, the resolver), for users and tests.
    pub fn processes(&self) -> [Option<pvc_process::DaemonId>; 2] {
        [self.powerdns.id(), self.resolver.id()]
    }

    fn socket(&self) -> PathBuf {
        self.dir.join("backend.sock")
    }

    /// Serves the zones of this plan.
    fn serve(&mut self, plan: &HostPlan) -> Result<(), Blocked> {
        if self.plan.as_ref() != Some(plan) {
            self.take(plan)?;
            self.plan = Some(plan.clone());
        }
        if self.backend.as_ref().is_some_and(Backend::is_open) && self.socket().exists() {
            return Ok(());
        }
        self.backend = None;
        let backend = Backend::open(&self.socket(), Some(POWERDNS_USER), Arc::clone(&self.served));
        self.backend = Some(backend.map_err(|error| file(&self.socket(), &error))?);
        Ok(())
    }

    fn take(&mut self, plan: &HostPlan) -> Result<(), Blocked> {
        let zones = zones::zones(plan);
        let serials = self.serials.assign(&zones, plan.revision);
        let serials =
            serials.map_err(|error| Blocked::new(format!("the zones' serials can't be stored: {error}")))?;
        let mut snapshot = Snapshot::new(zones, &serials);
        snapshot.secondaries.clone_from(&plan.fabric.zone_secondaries);
        snapshot.tells = plan.gateway_role == GatewayRole::Primary;
        self.served.forget(&snapshot);
        self.served.snapshot.store(Arc::new(snapshot));
        Ok(())
    }

    async fn keep_powerdns(&mut self, plan: &HostPlan, done: &mut Vec<String>) -> Result<(), Blocked> {
        let user = account(POWERDNS_USER).map(|_| POWERDNS_USER);
        // PowerDNS ignores a configured address that does not exist, and does not check again. So it is restarted when
        // the address appears.
        let addresses = async { Netlink::open()?.addresses().await };
        let addresses = addresses.await.map_err(|error: NetlinkError| Blocked::new(error.to_string()))?;
        // Secondaries copy zones from the address that sends the NOTIFY: the one that this host uses towards them.
        let mut asked_at = towards(&plan.fabric.zone_secondaries);
        asked_at.insert(self.site.address);
        asked_at.retain(|address| addresses.iter().any(|there| there.address == *address));
        let asked_at: Vec<IpAddr> = asked_at.into_iter().collect();
        let conf = config::powerdns(&asked_at, self.ports, &self.socket(), &self.dir, user);
        let path = self.dir.join("pdns.conf");
        write_if_changed(&path, conf.as_bytes()).map_err(|error| file(&path, &error))?;
        let args = [format!("--config-dir={}", self.dir.display())];
        if keep(&mut self.powerdns, "pdns_server", &args, &conf, done).await? {
            self.served.forget_all();
        }
        Ok(())
    }

    async fn keep_resolver(&mut self, plan: &HostPlan, done: &mut Vec<String>) -> Result<(), Blocked> {
        let devices = devices().await?;
        let served = servable(&self.site.node, plan, &devices);
        // Without a bridge to listen on, dnsmasq would use port 53 on all devices, including that of PowerDNS.
        if !served.networks.iter().any(|network| network.managed().is_some()) {
            return self.stop_resolver(done).await;
        }
        let servers = self.dir.join("resolver-servers.conf");
        let list = config::servers(plan, self.ports, &outside::resolvers(plan));
        let changed = write_if_changed(&servers, list.as_bytes()).map_err(|error| file(&servers, &error))?;
        self.told &= !changed;
        let user = account(RESOLVER_USER).map(|_| RESOLVER_USER);
        let conf = config::resolver(&served, &servers, user);
        let path = self.dir.join("resolver.conf");
        write_if_changed(&path, conf.as_bytes()).map_err(|error| file(&path, &error))?;
        let args = ["--keep-in-foreground".to_owned(), format!("--conf-file={}", path.display())];
        let started = keep(&mut self.resolver, "dnsmasq", &args, &conf, done).await?;
        // This is also necessary for a process that an earlier daemon has started: it may not have read the newest
        // list.
        if !started && !self.told {
            self.resolver.hang_up().await?;
            done.extend(changed.then(|| "changed the resolver's name servers".to_owned()));
        }
        self.told = true;
        Ok(())
    }

    async fn stop_resolver(&mut self, done: &mut Vec<String>) -> Result<(), Blocked> {
        self.told = false;
        done.extend(self.resolver.stop().await?.then(|| "stopped the resolver".to_owned()));
        Ok(())
    }
}

/// The addresses that this host would use to reach the others. Nothing is sent.
fn towards(others: &[IpAddr]) -> BTreeSet<IpAddr> {
    let own = |other: &IpAddr| {
        let any: IpAddr =
            if other.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let socket = UdpSocket::bind((any, 0)).ok()?;
        socket.connect((*other, 53)).ok()?;
        // If a secondary runs on this host, it uses that port itself.
        Some(socket.local_addr().ok()?.ip()).filter(|own| own != other)
    };
    others.iter().filter_map(own).collect()
}

/// Ensures that the program runs with this configuration. Returns whether it was started now.
async fn keep(
    process: &mut SupervisedProcess,
    program: &str,
    args: &[String],
    conf: &str,
    done: &mut Vec<String>,
) -> Result<bool, Blocked> {
    let digest = blake3::hash(conf.as_bytes()).to_hex().to_string();
    match process.look()? {
        Seen::Running { digest: running, adopted } if running == digest => {
            done.extend(adopted.then(|| format!("took over {program}")));
            return Ok(false);
        }
        Seen::Running { .. } => {
            // Wait, so that many new networks cause only one restart.
            if let Some(pause) = process.age().and_then(|age| RESTART_PAUSE.checked_sub(age)) {
                sleep(pause).await;
            }
            process.stop().await?;
            done.push(format!("restarted {program}"));
        }
        Seen::Absent => done.push(format!("started {program}")),
    }
    process.start(program, args, &[], &digest)?;
    Ok(true)
}

fn file(path: &Path, error: &std::io::Error) -> Blocked {
    Blocked::new(format!("{}: {error}", path.display()))
}

#[async_trait]
impl Reconciler for Dns {
    fn name(&self) -> &'static str {
        "dns"
    }

    fn complaint(&self) -> String {
        complaints([&self.powerdns, &self.resolver])
    }

    async fn reconcile(&mut self, plan: &HostPlan) -> Result<Outcome, Blocked> {
        let mut done = Vec::new();
        if plan.gateway_role.is_coordinator() {
            open_dir(&self.dir).map_err(|error| file(&self.dir, &error))?;
            self.serve(plan)?;
            let resolver = self.keep_resolver(plan, &mut done).await;
            self.keep_powerdns(plan, &mut done).await?;
            resolver?;
        } else {
            done.extend(self.powerdns.stop().await?.then(|| "stopped pdns_server".to_owned()));
            self.stop_resolver(&mut done).await?;
            self.backend = None;
        }
        Ok(if done.is_empty() { Outcome::Settled } else { Outcome::Progressed(done) })
    }
}
