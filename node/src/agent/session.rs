//! The agent's session with the cluster: its beginning, and its reports.

use std::sync::Arc;
use std::time::Duration;

use pvc_model::command::{VmReport, VolumeReport};
use pvc_model::network::HostNetwork;
use pvc_model::node::NodeFacts;
use pvc_model::{Revision, feature};
use tokio::time::Instant;

use super::feed::RECONNECT_AFTER;
use super::hangs::NO_KVM;
use super::link::{AssignmentStream, GuestCount, LinkError, Report};
use super::view::NodeView;
use super::{Agent, AgentError, pool_checks, seeds};
use crate::enrollment::StoredImage;
use crate::hypervisor::HypervisorError;

/// A report that the view does not show after this time is sent again.
const REPORT_AGAIN_AFTER: Duration = Duration::from_secs(2);
/// How long a starting daemon waits for its pools before it sends its first report.
const POOLS_FIRST: Duration = Duration::from_secs(2);
const BRIDGE_GRACE_PERIOD: Duration = Duration::from_secs(10);
const SAME_FACTS_INTERVAL: Duration = Duration::from_secs(10);

impl Agent {
    /// Reads the assignments and opens a session. From then on, delayed reports of an earlier daemon of this node are
    /// refused.
    pub(super) async fn begin(&mut self) -> Result<Box<dyn AssignmentStream>, AgentError> {
        loop {
            self.list_guests().await;
            let Some(stream) = self.feed.open_or_pause().await? else { continue };
            let view = self.feed.views().borrow().clone();
            self.adopt(view);
            let known = self.view.node.as_ref().map_or(0, |n| n.status.session);
            self.session = known + 1;
            // The guests of the daemon before still use these addresses and keys.
            if let Some(node) = &self.view.node {
                self.facts.ceph.clone_from(&node.status.facts.ceph);
                self.facts.storage.clone_from(&node.status.facts.storage);
                self.facts.hardware_problems.clone_from(&node.status.facts.hardware_problems);
                self.facts.unknown_guests.clone_from(&node.status.facts.unknown_guests);
                self.facts.missing_bridges.clone_from(&node.status.facts.missing_bridges);
                self.hangs.resume(&node.status.facts.storage, &self.view, &self.deps.me);
                // Guests that have ended with their host have not crashed.
                if node.status.facts.boot_id != self.deps.settings.boot_id {
                    for (uid, vm) in &self.view.vms {
                        let memory = self.memories.entry(*uid).or_default();
                        memory.follow(vm);
                        memory.running_since = None;
                    }
                }
                self.facts.addresses.clone_from(&node.status.facts.addresses);
                // For a hypervisor that does not answer. VMs that start anywhere get a machine and a processor that all nodes have.
                self.facts.hypervisor.clone_from(&node.status.facts.hypervisor);
                self.facts.machines.clone_from(&node.status.facts.machines);
                self.facts.cpu.clone_from(&node.status.facts.cpu);
                self.facts.cpu_models.clone_from(&node.status.facts.cpu_models);
                self.facts.cpu_flags.clone_from(&node.status.facts.cpu_flags);
            }
            // A second wait for a hung hypervisor would bring the first heartbeat close to the fence.
            self.facts =
                if self.facts.problem.is_empty() { self.look_at_host().await } else { self.own_facts() };
            let known = self.deps.pools.now();
            let pools = pool_checks::look(&known, self.known_volumes());
            if let Ok(pools) = tokio::time::timeout(POOLS_FIRST, pools).await {
                self.record_pools(pools);
            }
            match self.send(Vec::new(), Vec::new(), Some(self.facts.clone()), None).await {
                Ok(_) => {
                    self.feed.set_session(self.session);
                    return Ok(stream);
                }
                Err(LinkError::Rejected(refusal)) if refusal.rule == "stale-session" => {
                    // An earlier daemon's session was stored only now. Read it, and open a later one.
                    tracing::warn!(%refusal, "opening a later session");
                }
                Err(LinkError::Rejected(refusal)) => {
                    let (node, detail) = (self.deps.me.clone(), refusal.to_string());
                    return Err(AgentError::Refused { node, detail });
                }
                Err(error) => tracing::warn!(%error, "can't open a session yet"),
            }
            tokio::time::sleep(RECONNECT_AFTER).await;
        }
    }

    /// For the heartbeats and the next stream, while there are no passes.
    pub(super) async fn list_guests(&mut self) {
        match self.deps.hypervisor.guests().await {
            Ok(guests) => self.note_guests(&guests),
            Err(hang @ HypervisorError::Deadline { .. }) => self.facts.problem = hang.to_string(),
            Err(_) => {}
        }
    }

    /// Takes the view for the next pass.
    pub(super) fn adopt(&mut self, view: Arc<NodeView>) {
        if view.ceph != self.view.ceph || view.pools != self.view.pools {
            self.pools_at = Instant::now();
        }
        self.view = view;
        let (view, seeds_dir) = (&self.view, &self.deps.settings.seeds_dir);
        self.memories.retain(|uid, memory| {
            let stays = view.vms.contains_key(uid) || memory.doing.is_some();
            if !stays {
                seeds::remove(seeds_dir, *uid);
            }
            stays
        });
    }

    /// Those that need no answer of the hypervisor.
    fn own_facts(&self) -> NodeFacts {
        let settings = &self.deps.settings;
        NodeFacts {
            version: settings.version.clone(),
            kernel: settings.kernel.clone(),
            boot_id: settings.boot_id.clone(),
            system_uuid: settings.system_uuid.clone(),
            networks: settings.networks.clone(),
            pool_directories: settings.pool_directories.clone(),
            reserved_memory_mib: settings.reserved_memory_mib,
            listen_address: settings.migration_address.parse().ok(),
            level: pvc_model::feature::OURS.newest,
            new_host_image: settings.new_host_image.as_ref().map(StoredImage::described).unwrap_or_default(),
            network_health: self.deps.network_health.borrow().clone(),
            ..self.facts.clone()
        }
    }

    /// After a boot or a layout, the bridges get their names a moment after the daemon's start. Meanwhile its VMs must be able to return.
    pub(super) fn look_for_bridges(&mut self, since_start: Duration) {
        if self.view.level < feature::SITE_CHOICES {
            return;
        }
        let is_settled = self.session == 1 || since_start > BRIDGE_GRACE_PERIOD;
        let is_missing = |network: &HostNetwork| {
            (is_settled || self.facts.missing_bridges.contains(network))
                && !self.deps.hypervisor.has_bridge(network.bridge())
        };
        self.facts.missing_bridges = HostNetwork::ALL.into_iter().filter(is_missing).collect();
    }

    pub(super) async fn look_at_host(&self) -> NodeFacts {
        let mut facts = self.own_facts();
        match self.deps.hypervisor.facts().await {
            Ok(host) => {
                facts.cpus = host.cpus;
                facts.memory_mib = host.memory_mib;
                facts.hypervisor = format!("{}, {}", host.hypervisor, host.emulator);
                facts.machines = host.machines.into_iter().collect();
                facts.cpu = host.cpu;
                facts.cpu_models = host.cpu_models.into_iter().collect();
                facts.cpu_flags = host.cpu_flags.into_iter().collect();
                facts.problem.clone_from(&self.hangs.host_problem);
                // Before the first probe too: these facts have no processor.
                if facts.problem.is_empty() && self.deps.hypervisor.lacks_kvm() {
                    NO_KVM.clone_into(&mut facts.problem);
                }
            }
            Err(error) => facts.problem = error.to_string(),
        }
        facts
    }

    /// Sends everything that has changed to the leader, in one report.
    pub(super) async fn report(&mut self) -> Result<(), LinkError> {
        // They would replace the problem that the leader has recorded.
        let lacks_assignments = self.payload.lock().lacks_assignments;
        let facts = (!lacks_assignments && self.has_new_facts()).then(|| self.facts.clone());
        let untaken = self.volume_reports.values().filter(|said| said.taken.is_none());
        let volumes: Vec<_> = untaken.map(|said| said.report.clone()).collect();
        let nothing_new =
            self.pending.is_empty() && volumes.is_empty() && facts.is_none() && self.count.is_none();
        if nothing_new || self.report_on_its_way() {
            return Ok(());
        }
        let vms = std::mem::take(&mut self.pending);
        let count = self.count.take();
        if count.is_some() {
            self.counted_at = Some(Instant::now());
        }
        match self.send(vms, volumes, facts.clone(), count).await {
            Ok(revision) => {
                if let Some(facts) = facts {
                    self.accepted_facts = Some((facts, Instant::now()));
                }
                // The report carried all volume reports that had not been accepted: none is added while it is under
                // way.
                for said in self.volume_reports.values_mut() {
                    said.taken.get_or_insert(revision);
                }
                self.reported_at = Some((revision, Instant::now()));
                Ok(())
            }
            Err(LinkError::Unavailable(why)) => {
                tracing::debug!(%why, "the report was not accepted; sending it again");
                Ok(())
            }
            Err(refused) => Err(refused),
        }
    }

    /// A leader of an earlier release drops the facts that it does not know. It gets the same ones only now and then.
    fn has_new_facts(&self) -> bool {
        let is_recent =
            |(facts, at): &(NodeFacts, Instant)| *facts == self.facts && at.elapsed() < SAME_FACTS_INTERVAL;
        let may_be_dropped =
            self.view.level < feature::OURS.newest && self.accepted_facts.as_ref().is_some_and(is_recent);
        !may_be_dropped && self.view.node.as_ref().is_none_or(|node| node.status.facts != self.facts)
    }

    /// Whether a report was sent a moment ago and the view does not show it yet.
    fn report_on_its_way(&self) -> bool {
        self.reported_at
            .is_some_and(|(revision, at)| self.view.revision < revision && at.elapsed() < REPORT_AGAIN_AFTER)
    }

    async fn send(
        &self,
        vms: Vec<VmReport>,
        volumes: Vec<VolumeReport>,
        facts: Option<NodeFacts>,
        count: Option<GuestCount>,
    ) -> Result<Revision, LinkError> {
        let report = Report {
            node: self.deps.me.clone(),
            session: self.session,
            vms,
            volumes,
            facts,
            count,
            request_id: (self.deps.request_id)(),
        };
        self.deps.link.report(report).await
    }
}
