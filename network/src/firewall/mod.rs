//! The firewall: the nftables tables `inet pvc`, `bridge pvc` and `ip pvc-ways`. It never changes other tables.
//!
//! ```text
//! plan ──▶ routed, translation, ports: tables as values ──▶ differences from what was written last ──▶ one nft transaction
//!            ▲                                   ▲
//!     acl, raw: users' rules                   changes: the kernel's reports of changes by others
//! ```
//! If nft does not accept a user's rule, that rule is left out and everything else is applied. The part reports it as
//! long as the problem exists.
//!
//! What must never happen here: a moment without rules while they are changed; text from a user in a script, unless
//! `model` has just checked it or it has one of `model`'s types; `flush ruleset`.

mod acl;
mod changes;
mod flows;
mod index;
mod intervals;
mod management;
mod networks;
mod nft;
mod ports;
mod pressure;
mod raw;
mod routed;
mod rules;
mod table;
mod translation;
mod ways;

use std::path::PathBuf;

use async_trait::async_trait;
use ipnet::IpNet;
use pvc_model::Name;
use pvc_model::network::Vni;
use pvc_model::network::acl::{Acl, Direction};
use pvc_model::network::host::HostPlan;
use pvc_model::network::probe::NFT_FAILED;
use tokio::sync::watch;

pub use changes::watch;
pub(crate) use networks::storage_servers;
pub use nft::NftError;

use crate::conntrack;
use crate::links::servable;
use crate::netlink::devices;
use crate::reconciler::{Blocked, Outcome, Reconciler};
use crate::site::Site;
use changes::Monitor;
use flows::Flows;
use pressure::Pressure;
use routed::Around;
use rules::{Chains, Rules};
use table::{Counts, Family, Table};

/// The maximum number of chains and sets that a change names in the node's history.
const NAMED_MAX: usize = 4;

pub struct Firewall {
    site: Site,
    monitor: Option<Monitor>,
    routed: TableState,
    ports: TableState,
    ways: TableState,
    rules: Rules,
    flows: Flows,
    /// What could not be applied, while everything else was.
    complaint: String,
    proc: PathBuf,
    pressure: Option<Pressure>,
    has_rules: watch::Sender<bool>,
}

/// The known state of one of PVC's tables.
struct TableState {
    family: Family,
    /// The content that was written last. None: the table does not exist, or nothing was written yet.
    written: Option<Table>,
    /// Whether the table still has that content. Not known at the start, after a failed change, and after a change by
    /// somebody else.
    is_known: bool,
}

/// What a rule of a network has matched on this host, since the host or the rule was added.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RuleCount {
    pub direction: Direction,
    pub rule: Name,
    pub packets: u64,
    pub bytes: u64,
}

/// The counters of a network's rules on this host. A raw rule has none if it has its own `counter`, or if its verdict
/// is not at its end.
pub async fn counts(network: Vni) -> Result<Vec<RuleCount>, NftError> {
    let counts = nft::counts(Family::Inet).await?;
    let count = |(name, (packets, bytes)): (String, (u64, u64))| {
        let (direction, rule) = acl::counted(network, &name)?;
        Some(RuleCount { direction, rule, packets, bytes })
    };
    let mut counts: Vec<RuleCount> = counts.into_iter().filter_map(count).collect();
    counts.sort_by(|a, b| (a.direction, &a.rule).cmp(&(b.direction, &b.rule)));
    Ok(counts)
}

/// The rules of a network that nft would refuse on this host, with nft's messages. Nothing is changed.
pub async fn refused(vni: Vni, acl: &Acl) -> Result<Vec<(Name, String)>, NftError> {
    let mut all = Vec::new();
    for direction in [Direction::In, Direction::Out] {
        let rendered = acl::render(vni, acl, direction);
        all.extend(rendered.refused.into_iter().map(|refusal| (refusal.rule, refusal.reason)));
        for (place, said) in nft::refused_of(&rendered.rules).await? {
            all.extend(rendered.rules[place].name.clone().map(|rule| (rule, said)));
        }
    }
    Ok(all)
}

/// The tables of a host with this plan, for users and tests. `internal`: the cluster's own networks.
pub fn script(plan: &HostPlan, internal: &[IpNet]) -> String {
    let mut rules = Rules::default();
    rules.update(&plan.networks);
    let around = Around { hosts: routed::hosts(plan, internal), ..Around::default() };
    let routed = routed_of(plan, &around, &rules.settle().0);
    let tables = routed.into_iter().chain(ports_of(plan)).chain(ways::table(plan));
    tables.map(|table| table.whole(&Counts::new())).collect()
}

/// Removes all tables, for a host that leaves the cluster.
pub async fn clear() -> Result<(), NftError> {
    nft::run(Family::ALL.map(Family::removal).concat()).await
}

impl Firewall {
    pub fn new(site: Site) -> Self {
        Self::with_proc(site, "/proc".into())
    }

    /// Finds the connection table below another directory than /proc.
    pub fn with_proc(site: Site, proc: PathBuf) -> Self {
        let flows = Flows::new(site.run_dir.clone());
        Firewall {
            site,
            proc,
            pressure: None,
            monitor: None,
            routed: TableState::new(Family::Inet),
            ports: TableState::new(Family::Bridge),
            ways: TableState::new(Family::Ip),
            rules: Rules::default(),
            flows,
            complaint: String::new(),
            has_rules: watch::Sender::new(false),
        }
    }

    /// Whether it has written the table for routed packets. That drops those of networks which it does not know yet.
    pub fn has_rules(&self) -> watch::Receiver<bool> {
        self.has_rules.subscribe()
    }

    /// Only the rules of a coordinator track connections.
    async fn measure_pressure(&mut self, plan: &HostPlan) -> Option<Pressure> {
        if !plan.gateway_role.is_coordinator()
            || plan.networks.iter().all(|network| network.managed().is_none())
        {
            return None;
        }
        if let Some(entries) = conntrack::enlarge(&self.proc) {
            tracing::info!(entries, "enlarged the table of tracked connections");
        }
        if let Err(error) = conntrack::ignore_tcp_windows(&self.proc) {
            tracing::debug!(%error, "could not turn off the check of TCP windows");
        }
        Pressure::measure(&self.proc, plan, self.pressure.is_some()).await
    }

    /// The changes that others have made to PVC's tables since the last pass. The state of those tables is then
    /// unknown.
    async fn listen(&mut self) -> Result<Vec<String>, Blocked> {
        let monitor = match &mut self.monitor {
            Some(monitor) => monitor,
            none => none.insert(Monitor::new().map_err(deaf)?),
        };
        let Some(heard) = monitor.heard().await.map_err(deaf)? else {
            self.routed.is_known = false;
            self.ports.is_known = false;
            self.ways.is_known = false;
            return Ok(vec!["changes of nftables were missed".to_owned()]);
        };
        let mut said = Vec::new();
        for transaction in heard {
            for (family, what) in transaction.touched {
                let table = match family {
                    Family::Inet => &mut self.routed,
                    Family::Bridge => &mut self.ports,
                    Family::Ip => &mut self.ways,
                };
                table.is_known = false;
                said.push(format!("{} {what} ({})", transaction.by, family.qualified_table()));
            }
        }
        Ok(said)
    }

    /// Changes all tables in one transaction. None: the table is removed. Returns what was done.
    async fn write(
        &mut self,
        routed: &Option<Table>,
        ports: &Option<Table>,
        ways: &Option<Table>,
    ) -> Result<Vec<String>, NftError> {
        let (mut script, mut said) = (String::new(), Vec::new());
        for (table, wanted) in [(&mut self.routed, routed), (&mut self.ports, ports), (&mut self.ways, ways)]
        {
            if let Some(change) = table.change(wanted).await? {
                // Until nft confirms the change, the table's state is unknown: this pass may be aborted in between.
                table.is_known = false;
                script.push_str(&change.script);
                said.push(change.said);
            }
        }
        if script.is_empty() {
            return Ok(said);
        }
        nft::run(script).await?;
        let alone = match &mut self.monitor {
            Some(monitor) => monitor.was_alone().await.unwrap_or(false),
            None => false,
        };
        for (table, wanted) in [(&mut self.routed, routed), (&mut self.ports, ports), (&mut self.ways, ways)]
        {
            table.written.clone_from(wanted);
            table.is_known = alone;
        }
        self.has_rules.send_if_modified(|has| std::mem::replace(has, routed.is_some()) != *has);
        Ok(said)
    }
}

fn deaf(error: std::io::Error) -> Blocked {
    Blocked::new(format!("{NFT_FAILED}can't watch it for changes: {error}"))
}

struct Change {
    script: String,
    said: String,
}

impl TableState {
    fn new(family: Family) -> Self {
        TableState { family, written: None, is_known: false }
    }

    /// The change that gives the table the wanted content. None: it already has it.
    async fn change(&self, wanted: &Option<Table>) -> Result<Option<Change>, NftError> {
        let shown = self.family.qualified_table();
        let Some(wanted) = wanted else {
            let is_there = match self.is_known {
                true => self.written.is_some(),
                false => nft::present().await?.contains(&self.family),
            };
            let removal = || Change { script: self.family.removal(), said: format!("removed {shown}") };
            return Ok(is_there.then(removal));
        };
        if let Some(written) = self.written.as_ref().filter(|_| self.is_known) {
            if written == wanted {
                return Ok(None);
            }
            if let Some(script) = wanted.delta(written) {
                let said = format!("changed {shown}: {}", wanted.differing(written, NAMED_MAX));
                return Ok(Some(Change { script, said }));
            }
        }
        let counts = match self.family {
            Family::Inet => nft::counts(self.family).await?,
            Family::Bridge | Family::Ip => Counts::new(),
        };
        Ok(Some(Change { script: wanted.whole(&counts), said: format!("wrote {shown}") }))
    }
}

#[async_trait]
impl Reconciler for Firewall {
    fn name(&self) -> &'static str {
        "firewall"
    }

    async fn reconcile(&mut self, plan: &HostPlan) -> Result<Outcome, Blocked> {
        let failed = |error: NftError| Blocked::new(format!("{NFT_FAILED}{}", chain_of(&error)));
        let mut said = self.listen().await?;
        let devices = devices().await?;
        // The checks of NICs do not depend on the bridge.
        let ports = ports_of(plan);
        let served = servable(&self.site.node, plan, &devices);
        let plan = &*served;
        let ways = ways::table(plan);
        self.rules.update(&plan.networks);
        let internal = networks::internal(&self.site, &devices).await;
        let unreadable =
            |error| Blocked::new(format!("{NFT_FAILED}the host's own networks can't be read: {error}"));
        let internal = internal.map_err(unreadable)?;
        let side_ways = crate::links::side_ways(&self.site, plan, &devices).await.map_err(unreadable)?;
        let foreign_bridges = networks::foreign_bridges(plan, &devices);
        // Only guests that look like this host are kept from them.
        let storage = if translation::has_nat(plan) { storage_servers() } else { Vec::new() };
        let pressure = self.measure_pressure(plan).await;
        let around = Around {
            hosts: routed::hosts(plan, &internal),
            storage,
            pressure,
            foreign_bridges,
            tunnel_end: Some(self.site.address),
            side_ways,
        };

        let (mut chains, mut complaints) = self.rules.settle();
        let mut routed = routed_of(plan, &around, &chains);
        let mut written = self.write(&routed, &ports, &ways).await;
        if let Err(NftError::Refused(_)) = &written
            && self.rules.examine(&chains, self.routed.written.as_ref()).await.map_err(failed)?
        {
            (chains, complaints) = self.rules.settle();
            routed = routed_of(plan, &around, &chains);
            written = self.write(&routed, &ports, &ways).await;
        }
        let written = written.map_err(failed)?;
        if self.pressure == around.pressure {
            said.extend(written);
        } else {
            // As an outcome it would count as a repair, and guests could cause a commit in each pass.
            tracing::warn!(pressure = ?around.pressure, "adapted the rules to the table of tracked connections");
            self.pressure = around.pressure;
        }
        if let Err(error) = self.flows.follow(plan).await {
            complaints.push(format!(
                "UDP flows keep an earlier translation, because conntrack has failed: {error}"
            ));
        }
        self.complaint = complaints.join("; ");
        Ok(if said.is_empty() { Outcome::Settled } else { Outcome::Progressed(said) })
    }

    fn complaint(&self) -> String {
        self.complaint.clone()
    }
}

/// The wanted table. None if there is no network.
fn routed_of(plan: &HostPlan, around: &Around, chains: &Chains) -> Option<Table> {
    (!plan.networks.is_empty()).then(|| routed::table(plan, around, chains))
}

fn ports_of(plan: &HostPlan) -> Option<Table> {
    (!plan.ports.is_empty() || !plan.blocked_nics.is_empty()).then(|| ports::table(plan))
}

/// The message of an error and of its causes.
fn chain_of(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |error| error.source());
    causes.fold(error.to_string(), |said, cause| format!("{said}: {cause}"))
}
