//! `/metrics` in Prometheus' text format. The values are read from their sources at each scrape, so that nothing is
//! counted twice and idle metrics cost nothing.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;
use pvc_coordinator::core::ceph::{OsdFacts, PoolFacts, Report};
use pvc_coordinator::core::{Coordinator, member_name};
use pvc_coordinator::services::Shared;
use pvc_coordinator::services::states::{Labels, states};
use pvc_model::World;
use pvc_model::network::probe::{primary_outage, sessions};
use pvc_network::conntrack;
use pvc_proto::internal::v1::GuestTotals;
use pvc_proto::v1::Usage;
use raft_store::{Role, Status};

use super::host_service::AgentView;
use super::system;
use crate::agent::lease::Lease;

/// The sources of the metrics.
#[derive(Clone)]
pub struct Gauges {
    /// None on a hypervisor.
    pub coordinator: Option<Shared>,
    pub lease: Lease,
    pub view: AgentView,
}

impl Gauges {
    /// The present values of all metrics.
    pub fn text(&self) -> String {
        let mut registry = Registry::with_prefix("pvc");
        let mut figures = Figures(&mut registry);
        figures.gauge("lease_valid", "1 while this node may start guests", self.lease.is_valid());
        figures.gauge("node_vms", "VMs that concern this node", self.view.vms() as u64);
        figures.gauge("resident_bytes", "Resident memory of pvcd", system::resident_bytes());
        if let Some(usage) = conntrack::Usage::read("/proc".as_ref()) {
            figures.gauge("conntrack_entries", "Connections that this host tracks", usage.entries);
            figures.gauge("conntrack_entries_limit", "Connections that this host can track", usage.limit);
        }
        if let Some(shared) = &self.coordinator {
            networks(&mut figures, &shared.core.world());
            coordinator(&mut figures, &shared.core);
            figures.gauge(
                "quorum",
                "1 while this coordinator has contact with a leader",
                shared.core.store().in_contact(),
            );
            figures.gauge(
                "audit_log_failing",
                "1 while the audit log can't be written",
                shared.audit.problem().is_some(),
            );
            for states in states(shared) {
                figures.labelled(states.name, states.help, states.values);
            }
            // Only on the leader, so that a sum over all hosts is right.
            if shared.core.leading().is_some() {
                usage(&mut figures, shared);
                totals(&mut figures, shared);
            }
        }
        let mut text = String::new();
        match encode(&mut text, &registry) {
            Ok(()) => classic(&text),
            Err(error) => format!("# {error}\n"),
        }
    }
}

/// The library writes OpenMetrics. In the format of `text/plain`, a counter is described under its whole name.
fn classic(text: &str) -> String {
    let mut text = text.trim_end_matches("# EOF\n").to_owned();
    let counters = text.lines().filter_map(|line| line.strip_circumfix("# TYPE ", " counter"));
    for name in counters.map(str::to_owned).collect::<Vec<_>>() {
        for head in ["# HELP", "# TYPE"] {
            text = text.replacen(&format!("{head} {name} "), &format!("{head} {name}_total "), 1);
        }
    }
    text
}

struct Figures<'a>(&'a mut Registry);

impl Figures<'_> {
    fn gauge(&mut self, name: &str, help: &str, value: impl Into<u64>) {
        let value = i64::try_from(value.into()).unwrap_or(i64::MAX);
        self.0.register(name, help, ConstGauge::<i64>::new(value));
    }

    /// One value for each object.
    fn gauges(
        &mut self,
        name: &str,
        help: &str,
        label: &'static str,
        values: impl Iterator<Item = (String, u64)>,
    ) {
        let family = Family::<[(&str, String); 1], Gauge>::default();
        for (object, value) in values {
            family.get_or_create(&[(label, object)]).set(i64::try_from(value).unwrap_or(i64::MAX));
        }
        self.0.register(name, help, family);
    }

    fn labelled(&mut self, name: &str, help: &str, values: impl IntoIterator<Item = (Labels, f64)>) {
        let family = Family::<Labels, Gauge<f64, AtomicU64>>::default();
        for (labels, value) in values {
            family.get_or_create(&labels).set(value);
        }
        self.0.register(name, help, family);
    }

    fn seconds(&mut self, name: &str, help: &str, value: Duration) {
        self.0.register(format!("{name}_seconds"), help, ConstGauge::<f64>::new(value.as_secs_f64()));
    }

    fn counter(&mut self, name: &str, help: &str, value: &AtomicU64) {
        let value = value.load(std::sync::atomic::Ordering::Relaxed);
        self.0.register(name, help, ConstCounter::<u64>::new(value));
    }
}

fn networks(figures: &mut Figures<'_>, world: &World) {
    let is_serving = world.primary().is_some() && primary_outage(world).is_none();
    figures.gauge("primary_serving", "1 while the primary passes its network probes", is_serving);
    let reported = sessions(world).into_iter().filter_map(|session| {
        let labels = vec![("node", session.node.meta.name.to_string()), ("peer", session.peer.to_string())];
        Some((labels, f64::from(session.established?)))
    });
    figures.labelled("bgp_session_up", "1 while the coordinator has a session with the router", reported);
}

/// A metric's name without the kind of its objects, its help, and its value.
type UsageMetric = (&'static str, &'static str, fn(&Usage) -> f64);

fn usage(figures: &mut Figures<'_>, shared: &Shared) {
    let of_machines: &[UsageMetric] = &[
        ("cpus_used", "Busy processors", |usage| usage.cpus_used),
        ("cpus", "Processors", |usage| usage.cpus),
        ("memory_used_bytes", "Occupied memory", |usage| usage.memory_used_bytes),
        ("memory_bytes", "Memory", |usage| usage.memory_bytes),
        ("disk_read_bytes_per_second", "Read by VMs", |usage| usage.disk_read),
        ("disk_written_bytes_per_second", "Written by VMs", |usage| usage.disk_written),
        ("network_received_bytes_per_second", "Received by VMs", |usage| usage.network_received),
        ("network_sent_bytes_per_second", "Sent by VMs", |usage| usage.network_sent),
    ];
    let of_pools: &[UsageMetric] = &[
        ("used_bytes", "Data in a pool", |usage| usage.storage_used_bytes),
        ("size_bytes", "Data and free space of a pool", |usage| usage.storage_bytes),
    ];
    for (kind, metrics) in [("vm", of_machines), ("node", of_machines), ("pool", of_pools)] {
        let measured = shared.usage.latest(kind, shared.wall_now());
        for (name, help, value) in metrics {
            let family = Family::<[(&str, String); 1], Gauge<f64, AtomicU64>>::default();
            for usage in &measured {
                let (_, object) = usage.subject.split_once('/').unwrap_or_default();
                family.get_or_create(&[(kind, object.to_owned())]).set(value(usage));
            }
            figures.0.register(format!("{kind}_{name}"), *help, family);
        }
    }
}

/// A counter's name, its help, and its value.
type Total = (&'static str, &'static str, fn(&GuestTotals) -> f64);

fn totals(figures: &mut Figures<'_>, shared: &Shared) {
    let all: [Total; 5] = [
        ("vm_cpu_seconds", "CPU time of the guest", |it| it.cpu_ns as f64 / 1e9),
        ("vm_disk_read_bytes", "Read by the guest", |it| it.read_bytes as f64),
        ("vm_disk_written_bytes", "Written by the guest", |it| it.written_bytes as f64),
        ("vm_network_received_bytes", "Received by the guest", |it| it.received_bytes as f64),
        ("vm_network_sent_bytes", "Sent by the guest", |it| it.sent_bytes as f64),
    ];
    let restarts = Family::<[(&str, String); 1], Counter>::default();
    for (name, vm) in &shared.core.world().vms {
        restarts.get_or_create(&[("vm", name.to_string())]).inc_by(vm.restart_count());
    }
    figures.0.register("vm_restarts", "Automatic restarts after the guest ended or hung", restarts);
    let measured = shared.usage.totals(shared.wall_now());
    for (name, help, value) in all {
        let family = Family::<[(&str, String); 1], Counter<f64, AtomicU64>>::default();
        for (subject, totals) in &measured {
            family
                .get_or_create(&[("vm", subject.trim_start_matches("vm/").to_owned())])
                .inc_by(value(totals));
        }
        figures.0.register(name, help, family);
    }
}

/// Metrics of this coordinator's store. On the leader, also how far the other members are.
fn store(figures: &mut Figures<'_>, core: &Coordinator, status: &Status) {
    let health = core.store_health();
    let us = |duration: Duration| u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
    figures.gauge("store_fsync_p99_us", "p99 of the log's fsyncs in the last 30 s", us(health.sync_p99));
    figures.seconds("store_fsync_p99", "p99 of the log's fsyncs in the last 30 s", health.sync_p99);
    figures.gauge("store_fsyncs", "Fsyncs of the log in the last 30 s", health.syncs);
    figures.gauge("store_log_bytes", "Bytes of disk that the log takes", health.log_bytes);
    figures.gauge("store_state_bytes", "Bytes of disk that the durable state takes", health.state_bytes);
    figures.gauge("store_disk_bytes", "Size of the store's file system", health.disk_bytes);
    figures.gauge("store_disk_free_bytes", "Free space of the store's file system", health.free_bytes);
    if let Some(age) = health.checkpoint_age {
        figures.gauge("store_checkpoint_age_seconds", "Age of the last checkpoint", age.as_secs());
    }
    let held = status.log_held.as_ref().map_or(0, |held| held.entries);
    figures.gauge("store_log_held_entries", "Log entries kept for a member that does not accept them", held);
    if status.role != Role::Leader {
        return;
    }
    let world = core.world();
    let behind = Family::<Of, Gauge>::default();
    let (silent, mut silent_seconds) = (Family::<Of, Gauge>::default(), Vec::new());
    for member in status.members.iter().filter(|member| member.member.id != status.id) {
        let name = member_name(&world, member.member.id);
        let of = Of { node: name.map_or_else(|| member.member.to_string(), |name| name.to_string()) };
        let entries = status.last_log.saturating_sub(member.matched.unwrap_or(0));
        behind.get_or_create(&of).set(i64::try_from(entries).unwrap_or(i64::MAX));
        let ms = member.silent_for.map_or(0, |silent| silent.as_millis());
        silent.get_or_create(&of).set(i64::try_from(ms).unwrap_or(i64::MAX));
        silent_seconds.push((vec![("node", of.node)], ms as f64 / 1000.0));
    }
    figures.labelled("raft_member_silent_seconds", "Time since a member's last answer", silent_seconds);
    figures.0.register("raft_member_behind_entries", "Entries that a member has not confirmed", behind);
    figures.0.register("raft_member_silent_ms", "Time since a member's last answer", silent);
}

/// The label that names the member.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Of {
    node: String,
}

fn coordinator(figures: &mut Figures<'_>, core: &Coordinator) {
    let status = core.store().status().borrow().clone();
    figures.gauge("raft_leader", "1 on the leader", status.role == Role::Leader);
    figures.gauge("raft_term", "Raft's term", status.term);
    figures.gauge("raft_last_log", "Index of the last entry of the log", status.last_log);
    figures.gauge("raft_committed", "Index of the last entry known to be committed", status.committed);
    figures.gauge("raft_applied", "Index of the last entry that was applied", status.applied);
    figures.gauge(
        "raft_checkpoint",
        "Index of the last entry in the durable state",
        status.snapshot.unwrap_or(0),
    );
    figures.gauge("raft_members", "Members of Raft", status.members.len() as u64);
    figures.gauge("store_alarms", "Alarms of the store", status.alarms.len() as u64);
    store(figures, core, &status);
    let world = core.world();
    figures.gauge("feature_level", "Feature level of the cluster", world.level());
    figures.gauge("nodes", "Nodes of the cluster", world.nodes.len() as u64);
    let reachable = world.nodes.values().filter(|node| node.is_reachable()).count();
    figures.gauge("nodes_reachable", "Nodes that the leader can reach", reachable as u64);
    figures.gauge("vms", "VMs of the cluster", world.vms.len() as u64);
    figures.gauge("volumes", "Volumes of the cluster", world.volumes.len() as u64);
    figures.gauge("tasks_running", "Running tasks", world.running_tasks().count() as u64);
    figures.gauge("faults", "Present faults", world.faults.len() as u64);
    if status.role == Role::Leader && world.ceph().is_some() {
        ceph(figures, core.ceph_report());
    }
    let pipeline = core.pipeline_stats();
    let longest = pipeline.longest_decision_us.load(std::sync::atomic::Ordering::Relaxed);
    figures.gauge("decision_longest_us", "CPU time of the longest decision since the start of pvcd", longest);
    figures.seconds(
        "decision_longest",
        "CPU time of the longest decision since the start of pvcd",
        Duration::from_micros(longest),
    );
    figures.counter("lane_rounds", "Entries proposed by the commit pipeline", &pipeline.batches);
    figures.counter("lane_commands", "Commands decided", &pipeline.commands);
    figures.counter("lane_committed", "Commands committed", &pipeline.committed);
    figures.counter("lane_rejected", "Commands refused", &pipeline.rejected);
}

fn ceph(figures: &mut Figures<'_>, report: Option<Report>) {
    let known = report
        .as_ref()
        .and_then(|report| ["ok", "warning", "error"].iter().position(|word| *word == report.health));
    figures.gauge("ceph_health", "0: ok, 1: warning, 2: error, 3: no answer", known.unwrap_or(3) as u64);
    let Some(report) = report else { return };
    figures.gauge("ceph_monitors", "Monitors that answer", report.monitors.len() as u64);
    figures.gauge("ceph_lacks_copies", "1 while some data lacks copies", report.lacks_copies);
    let mut of_osds = |name, help, value: fn(&OsdFacts) -> u64| {
        figures.gauges(name, help, "osd", report.osds.iter().map(|osd| (osd.id.to_string(), value(osd))));
    };
    of_osds("ceph_osd_up", "1 while the OSD runs", |osd| osd.up.into());
    of_osds("ceph_osd_in", "1 while the OSD takes data", |osd| osd.is_in.into());
    of_osds("ceph_osd_size_bytes", "Size of the OSD", |osd| osd.size_bytes);
    of_osds("ceph_osd_used_bytes", "Bytes in use on the OSD", |osd| osd.used_bytes);
    of_osds("ceph_osd_latency_ms", "Time that a write takes", |osd| osd.latency_ms.into());
    let latencies =
        report.osds.iter().map(|osd| (vec![("osd", osd.id.to_string())], f64::from(osd.latency_ms) / 1000.0));
    figures.labelled("ceph_osd_latency_seconds", "Time that a write takes", latencies);
    let mut of_pools = |name, help, value: fn(&PoolFacts) -> u64| {
        // Pools of the site may have names that would need quoting.
        let pools = report.pools.iter().filter(|(name, _)| name.parse::<pvc_model::Name>().is_ok());
        figures.gauges(name, help, "pool", pools.map(|(name, pool)| (name.clone(), value(pool))));
    };
    of_pools("ceph_pool_used_bytes", "Data in the pool, without copies", |pool| pool.used_bytes);
    of_pools("ceph_pool_free_bytes", "Room for data, after copies and quota", |pool| pool.free_bytes);
}
