//! The states of VMs, nodes, faults, incidents and backups, as metrics. Labels are names, which need no escaping.

use pvc_model::fault::{self, Severity};
use pvc_model::phase::{VmPhase, vm_phase};
use pvc_model::token::TokenKind;
use pvc_model::vm::Power;
use pvc_model::{Node, Timestamp, Vm, World};
use pvc_proto::convert::wire_name;
use pvc_proto::v1::{self, BackupState};

use super::backups::states as backup_states;
use super::shared::Shared;

/// Incidents that began within this time have metrics.
const INCIDENT_SECONDS: u64 = 7 * 86_400;
/// Tokens with a shorter life are meant to expire.
const LASTING_SECONDS: u64 = 30 * 86_400;

pub type Labels = Vec<(&'static str, String)>;

/// A gauge without the prefix "pvc_".
pub struct Gauges {
    pub name: &'static str,
    pub help: &'static str,
    pub values: Vec<(Labels, f64)>,
}

fn gauges(name: &'static str, help: &'static str, values: impl IntoIterator<Item = (Labels, f64)>) -> Gauges {
    Gauges { name, help, values: values.into_iter().collect() }
}

fn seconds(time: Timestamp) -> f64 {
    (time.0 / 1000) as f64
}

/// "VM_PHASE_SHUTTING_DOWN" becomes "shutting-down".
fn word(value: &str, prefix: &str) -> String {
    value.trim_start_matches(prefix).to_ascii_lowercase().replace('_', "-")
}

pub(super) fn is_running(world: &World, vm: &Vm) -> bool {
    matches!(vm_phase(world, vm).0, VmPhase::Running | VmPhase::Migrating | VmPhase::ShuttingDown)
}

pub fn states(shared: &Shared) -> Vec<Gauges> {
    let (world, now) = (&shared.core.world(), shared.wall_now());
    [
        of_vms(world),
        of_nodes(world),
        of_troubles(world, now),
        of_backups(&backup_states(world, now)),
        of_repositories(world),
    ]
    .into_iter()
    .flatten()
    .collect()
}

fn of_vms(world: &World) -> Vec<Gauges> {
    let each = |value: &dyn Fn(&Vm) -> bool| -> Vec<_> {
        world.vms.iter().map(|(name, vm)| (vec![("vm", name.to_string())], value(vm).into())).collect()
    };
    let info = world.vms.iter().map(|(name, vm)| {
        let node = vm.placement.as_ref().map(|placement| placement.node.to_string()).unwrap_or_default();
        let phase = word(v1::VmPhase::from(vm_phase(world, vm).0).as_str_name(), "VM_PHASE_");
        (vec![("vm", name.to_string()), ("node", node), ("phase", phase)], 1.0)
    });
    vec![
        gauges("vm_running", "1 while the VM is known to run", each(&|vm| is_running(world, vm))),
        gauges("vm_wanted_running", "1 while the VM should run", each(&|vm| vm.desired == Power::On)),
        gauges("vm_info", "The VM's node and phase", info),
    ]
}

fn of_nodes(world: &World) -> Vec<Gauges> {
    let each = |value: fn(&Node) -> bool| {
        world.nodes.iter().map(move |(name, node)| (vec![("node", name.to_string())], value(node).into()))
    };
    vec![
        gauges("node_reachable", "1 while the leader gets the node's heartbeats", each(Node::is_reachable)),
        gauges("node_maintenance", "1 while the node is in maintenance", each(|node| node.spec.maintenance)),
        gauges("node_fenced", "1 while the node is fenced", each(Node::is_fenced)),
    ]
}

fn of_troubles(world: &World, now: Timestamp) -> Vec<Gauges> {
    let faults = world.faults.iter().map(|(name, fault)| {
        let subject = fault.subject.replace(['"', '\\', '\n'], "");
        let (severity, acknowledged) =
            (Severity::of(name).as_str().to_owned(), fault.acknowledged_by.is_some().to_string());
        let kind = fault::kind(name).to_owned();
        (
            vec![
                ("fault", name.to_string()),
                ("kind", kind),
                ("subject", subject),
                ("severity", severity),
                ("acknowledged", acknowledged),
            ],
            1.0,
        )
    });
    let recent =
        world.incidents.values().filter(|it| !it.closed || now < it.began.plus_seconds(INCIDENT_SECONDS));
    let recent =
        recent.map(|it| (vec![("incident", it.meta.name.to_string()), ("subject", it.subject())], it));
    let recent = recent.collect::<Vec<_>>().into_iter();
    let durations = recent
        .clone()
        .map(|(labels, it)| (labels, it.ended.unwrap_or(now).millis_since(it.began) as f64 / 1000.0));
    // Only admins may know the names of tokens.
    let lasting = world.tokens.values().filter(|it| {
        matches!(it.kind, TokenKind::Api { .. })
            && it.expires > now.max(it.meta.created.plus_seconds(LASTING_SECONDS))
    });
    let tokens = lasting
        .map(|token| token.expires)
        .min()
        .map(|end| (vec![("kind", "token".to_owned())], seconds(end)));
    // A renewed certificate leaves its predecessor behind.
    let mut newest = std::collections::BTreeMap::<&str, Timestamp>::new();
    for (name, certificate) in world.certificates().filter(|(_, it)| it.revoked.is_none()) {
        let end = newest.entry(&certificate.identity).or_default();
        *end = world.tokens[name].expires.max(*end);
    }
    let certificates = newest
        .into_values()
        .filter(|end| *end > now)
        .min()
        .map(|end| (vec![("kind", "certificate".to_owned())], seconds(end)));
    vec![
        gauges("fault", "1 for each present fault", faults),
        gauges(
            "incident_start_timestamp_seconds",
            "When an incident of the last week began",
            recent.map(|(labels, it)| (labels, seconds(it.began))),
        ),
        gauges("incident_duration_seconds", "How long it has lasted", durations),
        gauges(
            "credential_expiry_timestamp_seconds",
            "When the next token or certificate expires",
            tokens.into_iter().chain(certificates),
        ),
    ]
}

fn of_repositories(world: &World) -> Vec<Gauges> {
    let successes = world.repositories.iter().flat_map(|(name, repository)| {
        repository.status.maintenance.iter().filter_map(move |(kind, runs)| {
            let plan = wire_name(kind.plan());
            let labels =
                vec![("repository", name.to_string()), ("kind", kind.as_str().to_owned()), ("plan", plan)];
            Some((labels, (runs.succeeded?.0 / 1000) as f64))
        })
    });
    let help = "When the last successful verify, prune, cluster-backup, lock or copy began";
    vec![gauges("repository_maintenance_timestamp_seconds", help, successes)]
}

fn of_backups(states: &[BackupState]) -> Vec<Gauges> {
    let vm =
        |state: &BackupState| ("vm", state.meta.as_ref().map(|meta| meta.name.clone()).unwrap_or_default());
    let health = states
        .iter()
        .map(|it| (vec![vm(it), ("health", word(it.health().as_str_name(), "BACKUP_HEALTH_"))], 1.0));
    let times = states.iter().filter_map(|it| Some((vec![vm(it)], it.backup_time?.seconds as f64)));
    let tests = states.iter().filter_map(|it| {
        let test = it.test.as_ref()?;
        Some((
            vec![vm(it), ("verdict", word(test.verdict().as_str_name(), "TEST_VERDICT_"))],
            test.time?.seconds as f64,
        ))
    });
    vec![
        gauges("vm_backup_info", "How well the VM is backed up", health),
        gauges("vm_backup_timestamp_seconds", "The time of its last good backup", times),
        gauges("vm_restore_test_timestamp_seconds", "The time of its last restore test", tests),
    ]
}
