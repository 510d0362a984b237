//! FRRouting on this host. It distributes which host has which guest (EVPN), and announces the client networks to the
//! site's routers. systemd runs it. This module writes its configuration files, changes the running configuration, and
//! reads the state.
//!
//! What must never happen here: restarting a daemon of FRRouting (all other hosts would lose the routes to this host's
//! guests); removing a line that users have set in one of the places for their own settings.

mod arrivals;
mod bfd;
mod change;
mod files;
mod live;
mod render;
pub mod state;
mod text;
mod vty;

use std::collections::BTreeSet;

use async_trait::async_trait;
use ipnet::IpNet;
use pvc_model::network::host::HostPlan;

use crate::netlink::Netlink;
use crate::reconciler::{Blocked, Outcome, Reconciler};
use crate::{Site, words};
use arrivals::Arrivals;
use bfd::{Watcher, Watching};
use live::{Live, Peculiar, Wanted};
use render::ClusterLink;
pub use state::FabricState;
use vty::Vty;
pub use vty::VtyError;

pub struct Frr {
    site: Site,
    peculiar: Peculiar,
    /// The last text that FRRouting has checked, and its refusal, so that each text is checked once.
    checked: Option<(String, Option<String>)>,
    arrivals: Arrivals,
    /// Depends on the release of FRRouting that ran last, until another one runs.
    watching: Watching,
    watcher: Watcher,
    /// A managed network needs tunnels, which this host's address can't carry.
    lacks_ipv4: bool,
}

impl Frr {
    pub fn new(site: Site) -> Self {
        Frr {
            site,
            peculiar: Peculiar::default(),
            checked: None,
            arrivals: Arrivals::default(),
            watching: Watching::default(),
            watcher: Watcher::default(),
            lacks_ipv4: false,
        }
    }

    /// The release is queried each time, because FRRouting may be upgraded while the daemon runs.
    async fn ask_release(&mut self) -> Result<(), VtyError> {
        let version = Vty::open(&self.site.frr_run_dir, "bgpd").await?.command("show version").await?;
        self.watching = Watching::of(&version);
        Ok(())
    }

    async fn put_right(&mut self, plan: &HostPlan) -> Result<Vec<String>, String> {
        let link = cluster_link(&self.site).await?;
        let release = self.ask_release().await;
        let own = render::render(&self.site, plan, link, self.watching);
        let theirs = files::snippets(&self.site)
            .map_err(|error| format!("{}: {error}", self.site.frr_snippets_dir.display()))?;
        let text = format!("{own}{theirs}");
        let frr_dir = self.site.frr_dir.clone();
        let file = |error| format!("{}: {error}", frr_dir.display());
        let old = files::read(&self.site).map_err(file)?;
        if old != text {
            self.check(&text).await?;
        }
        files::want_daemons(&self.site).map_err(file)?;
        let live = async {
            release?;
            Live::open(&self.site.frr_run_dir).await
        };
        let mut live = match live.await {
            Ok(live) => live,
            Err(error) => {
                // FRRouting can't be reached. At least it will start with the wanted configuration.
                if old != text {
                    files::write(&self.site, &text).map_err(file)?;
                }
                return Err(help(&error));
            }
        };
        let own = text::parse(&own);
        let theirs = text::parse(&theirs).into_iter().filter(|line| !own.contains(line)).collect();
        let before = if old.starts_with(render::MARK) { text::parse(&old) } else { Vec::new() };
        let passing = match self.watching {
            Watching::Always => BTreeSet::new(),
            Watching::WhileEstablished => bfd::lines(plan, self.site.address),
        };
        let wanted = Wanted { asn: plan.fabric.asn, own, theirs, before, passing };
        live.bring(&wanted, &mut self.peculiar).await.map_err(|error| help(&error))?;
        if !live.problems.is_empty() {
            return Err(words::some(&live.problems, "; "));
        }
        let mut done = live.done;
        // Write the file last: until then, the old one shows which lines may have to be removed.
        if old != text {
            files::write(&self.site, &text).map_err(file)?;
            done.push("wrote frr.conf".to_owned());
        }
        Ok(done)
    }

    async fn check(&mut self, text: &str) -> Result<(), String> {
        if self.checked.as_ref().is_none_or(|(checked, _)| checked != text) {
            self.checked = Some((text.to_owned(), files::check(&self.site, text).await?));
        }
        match &self.checked {
            Some((_, Some(said))) => Err(format!(
                "FRRouting refuses the configuration; your own settings are in {}: {said}",
                self.site.frr_snippets_dir.display()
            )),
            _ => Ok(()),
        }
    }
}

async fn cluster_link(site: &Site) -> Result<ClusterLink, String> {
    let netlink = Netlink::open().map_err(|error| error.to_string())?;
    let addresses = netlink.addresses().await.map_err(|error| error.to_string())?;
    addresses
        .iter()
        .filter(|found| found.address == site.address)
        .find_map(|own| {
            let subnet = IpNet::new(own.address, own.prefix).ok()?.trunc();
            let has_ipv6 =
                addresses.iter().any(|found| found.device == own.device && found.address.is_ipv6());
            Some(ClusterLink { subnet, has_ipv6 })
        })
        .ok_or_else(|| {
            format!("no device of this host has its address in the cluster network, {}", site.address)
        })
}

fn help(error: &VtyError) -> String {
    match error {
        VtyError::NotRunning { .. } => {
            format!("FRRouting: {error}: systemctl enable frr; systemctl restart frr")
        }
        _ => format!("FRRouting: {error}"),
    }
}

#[async_trait]
impl Reconciler for Frr {
    fn name(&self) -> &'static str {
        "frr"
    }

    async fn reconcile(&mut self, plan: &HostPlan) -> Result<Outcome, Blocked> {
        // The host can still be the primary, and have bridged networks.
        if self.site.address.is_ipv6() {
            self.lacks_ipv4 = plan.networks.iter().any(|network| network.managed().is_some());
            return Ok(Outcome::Settled);
        }
        let done = self.put_right(plan).await.map_err(Blocked::new)?;
        match self.watching {
            Watching::Always => self.watcher.stop(),
            Watching::WhileEstablished => {
                self.watcher.watch(plan, self.site.address, &self.site.frr_run_dir);
            }
        }
        self.arrivals.look(plan, &self.site.frr_run_dir).await;
        Ok(if done.is_empty() { Outcome::Settled } else { Outcome::Progressed(done) })
    }

    fn complaint(&self) -> String {
        if !self.lacks_ipv4 {
            return String::new();
        }
        let address = self.site.address;
        format!(
            "tunnels between hosts need IPv4, but this host's address in the cluster network is {address}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_host_with_only_ipv6_can_become_the_primary() {
        let dir = tempfile::tempdir().unwrap();
        let mut frr =
            Frr::new(Site { address: "fd00::1".parse().unwrap(), ..files::tests::site(dir.path()) });
        assert_eq!(frr.reconcile(&HostPlan::default()).await, Ok(Outcome::Settled));
        assert_eq!(frr.complaint(), "");
    }
}
