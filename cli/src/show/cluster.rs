//! The cluster and its faults.

use pvc_model::written::counted;
use pvc_proto::v1::{
    Admission, Balance, BalancePlan, ClusterStatus, Fault, FaultState, PrimaryPhase, RaftMember,
    RunningVersion, StoreStatus, WhoAmIResponse,
};

use super::words::{choice, name, time, yes_no};
use crate::output::Tone;
use crate::output::page::Page;
use crate::output::table::{self, Cell, Columns, text};

const FAULTS: &Columns<Fault> = &[
    (text("NAME"), |fault| name(fault.meta.as_ref()).into()),
    (text("STATE"), fault_state),
    (text("SUBJECT"), |fault| fault.subject.as_str().into()),
    (text("SINCE"), |fault| time(fault.first_time.as_ref()).into()),
    (text("MESSAGE"), |fault| fault.message.as_str().into()),
    (text("HELP"), |fault| fault.help.as_str().into()),
    (text("SEVERITY"), |fault| choice(fault.severity().as_str_name(), "SEVERITY_").into()),
];

/// How the cluster is. What is in order takes at most nine lines.
pub fn page(status: &ClusterStatus, colour: bool, verbose: bool) -> String {
    let bad = |count: u32| if count == 0 { Tone::Plain } else { Tone::Bad };
    let unreachable = status.nodes.saturating_sub(status.nodes_reachable);
    let failed =
        if status.vms_failed == 0 { String::new() } else { format!(", {} failed", status.vms_failed) };
    let faults = match status.faults {
        0 => "none".to_owned(),
        count => format!("{count}; see `pvc cluster fault list`"),
    };
    let is_mixed = status.versions.len() > 1 || status.level < status.level_best;
    let mut page = Page::new(colour)
        .row("Cluster", &status.name)
        .toned(
            "Health",
            if status.healthy { "healthy" } else { "needs attention" },
            if status.healthy { Tone::Good } else { Tone::Bad },
        )
        .section("Problems", &status.problems)
        .toned("Nodes", format!("{} of {} reachable", status.nodes_reachable, status.nodes), bad(unreachable))
        .toned(
            "VMs",
            format!("{} of {} running{failed}", status.vms_running, status.vms),
            bad(status.vms_failed),
        )
        .toned("Faults", faults, bad(status.faults))
        .row("Leader", &status.leader)
        .row("Primary", primary(status, verbose))
        .row("Web interface", status.settings.as_ref().map_or("", |settings| &settings.web_address))
        .row("Version", &status.version);
    if verbose || is_mixed {
        page = page.row("Feature level", level(status)).section("Running", &versions(status));
    }
    if verbose || status.disarmed.is_some() {
        page = page.toned("Recovery", recovery(status), bad(status.disarmed.is_some().into()));
    }
    page = page
        .toned("Storm brake", brake(status), Tone::Bad)
        .section("Nodes that have not reported their VMs", &status.awaited_nodes)
        .section("Store alarms", status.store.as_ref().map_or(&[], |store| &store.alarms))
        .section("Recommended", &status.recommendations);
    if verbose { details(page, status) } else { page }.finish()
}

/// Adds the settings, and the internals of the store.
fn details(page: Page, status: &ClusterStatus) -> Page {
    let members: Vec<String> = status
        .members
        .iter()
        .map(|member| {
            let role = match (member.leader, member.voter) {
                (true, _) => "leader",
                (false, true) => "voter",
                (false, false) if member.standby => "standby",
                (false, false) => "learner",
            };
            let mut line = format!(
                "{} {role}, member {}, {}, log {}",
                member.node, member.id, member.address, member.matched
            );
            if !member.leader {
                line.push_str(&format!(
                    ", {} behind, last answer {:.1} s ago",
                    member.behind, member.silent_seconds
                ));
            }
            line
        })
        .collect();
    let store = status.store.clone().unwrap_or_default();
    page.row("Id", &status.cluster_id)
        .row("Volumes", status.volumes.to_string())
        .row("Floating address", floating(status))
        .row("Host networks", host_networks(status).join("; "))
        .row("Unreachable voters", silent_voters(status))
        .row("Fence delay", fence_delay(status).unwrap_or_default())
        .row("Hang timeout", hang_timeout(status).unwrap_or_default())
        .row("Strict roles", yes_no(has_strict_roles(status)))
        .row("Placement", placement(status))
        .section("Members", &members)
        .section(
            "Store",
            &[
                format!("term {}, revision {}", store.term, status.revision),
                format!("log {}, committed {}, applied {}", store.last_log, store.committed, store.applied),
                format!("snapshot {}, purged {}, commits {}", store.snapshot, store.purged, store.commits),
                format!("log fsync p99 {:.1} ms", store.fsync_p99_ms),
                held(&store),
            ],
        )
        .section("Disks", &disks(status))
}

/// The node for which the leader keeps old log entries.
fn held(store: &StoreStatus) -> String {
    match store.held_for.as_str() {
        "" => "no log entries kept for others".to_owned(),
        node => format!("log of {} entries kept for {node}", store.held_entries),
    }
}

/// The state of the store's disk on each coordinator that has reported it.
fn disks(status: &ClusterStatus) -> Vec<String> {
    let line = |member: &RaftMember| {
        let Some(health) = &member.health else { return format!("{}: no report yet", member.node) };
        let fsync = match health.fsyncs {
            0 => "no fsync in 30 s".to_owned(),
            count => format!(
                "fsync p99 {:.1} ms of {count} in 30 s (limit {:.0} ms)",
                health.fsync_p99_ms, health.fsync_limit_ms
            ),
        };
        let checkpoint = match health.checkpoint_age_seconds {
            Some(age) => format!("checkpoint {} {age:.0} s ago", health.checkpoint),
            None => format!("checkpoint {}, from before the daemon started", health.checkpoint),
        };
        let mib = |bytes: u64| bytes >> 20;
        format!(
            "{}: {fsync}, log {} MiB, state {} MiB, {} of {} MiB free, {checkpoint}",
            member.node,
            mib(health.log_bytes),
            mib(health.state_bytes),
            mib(health.free_bytes),
            mib(health.disk_bytes)
        )
    };
    status.members.iter().map(line).collect()
}

/// The cluster's feature level, and the nodes that prevent a higher one.
fn level(status: &ClusterStatus) -> String {
    if status.level >= status.level_best {
        return status.level.to_string();
    }
    format!("{} of {}, held back by {}", status.level, status.level_best, status.level_held_by.join(", "))
}

/// The versions of PVC and the nodes that run them.
fn versions(status: &ClusterStatus) -> Vec<String> {
    let line = |running: &RunningVersion| match running.version.as_str() {
        "" => format!("no report yet: {}", running.nodes.join(", ")),
        version => format!("{version} (level {}): {}", running.level, running.nodes.join(", ")),
    };
    status.versions.iter().map(line).collect()
}

/// Whether silent nodes are fenced and their VMs recovered.
fn recovery(status: &ClusterStatus) -> String {
    match &status.disarmed {
        None => "armed".to_owned(),
        Some(disarmed) => {
            let why =
                if disarmed.reason.is_empty() { String::new() } else { format!(": {}", disarmed.reason) };
            format!("disarmed by {} at {}{why}", disarmed.by, time(disarmed.since.as_ref()))
        }
    }
}

/// The state of the storm brake. Empty if it is not active.
fn brake(status: &ClusterStatus) -> String {
    match &status.brake {
        None => String::new(),
        Some(brake) => format!(
            "holds since {} for {} (pvc cluster release-brake)",
            time(brake.since.as_ref()),
            brake.nodes.join(", ")
        ),
    }
}

/// `verbose`: with its epoch, and since when it has the role.
fn primary(status: &ClusterStatus, verbose: bool) -> String {
    let Some(primary) = &status.primary else { return "none".to_owned() };
    let since = time(primary.since.as_ref());
    let mut held = primary.node.clone();
    if verbose {
        held += &format!(", epoch {}, since {since} ({})", primary.epoch, primary.reason);
    }
    match primary.phase() {
        PrimaryPhase::HandingOver => format!("{held}, hands over to {}", primary.other),
        PrimaryPhase::TakingOver => format!("{held}, takes over from {}", primary.other),
        PrimaryPhase::Holding | PrimaryPhase::Unspecified => held,
    }
}

fn floating(status: &ClusterStatus) -> String {
    match status.settings.as_ref().filter(|settings| !settings.floating_address.is_empty()) {
        Some(settings) => format!("{} on {}", settings.floating_address, settings.floating_device),
        None => "none".to_owned(),
    }
}

/// All settings in one line.
pub fn settings(status: &ClusterStatus) -> String {
    let name =
        if status.name == status.cluster_id { String::new() } else { format!("; name: {}", status.name) };
    let general = [silent_voters(status), placement(status)].into_iter().chain(host_networks(status));
    let general = general.chain(fence_delay(status).map(|delay| format!("fence delay: {delay}")));
    let general = general.chain(hang_timeout(status).map(|timeout| format!("hang timeout: {timeout}")));
    let general = general.chain(has_strict_roles(status).then(|| "strict roles".to_owned()));
    format!("{}; floating address: {}{name}", Vec::from_iter(general).join("; "), floating(status))
}

/// None: the coordinator is of a release without one.
fn fence_delay(status: &ClusterStatus) -> Option<String> {
    let seconds = status.settings.as_ref()?.fence_delay_seconds;
    (seconds > 0).then(|| format!("{seconds} s"))
}

fn hang_timeout(status: &ClusterStatus) -> Option<String> {
    let seconds = status.settings.as_ref()?.hang_timeout_seconds?;
    Some(if seconds == 0 { "never".to_owned() } else { format!("{seconds} s") })
}

fn has_strict_roles(status: &ClusterStatus) -> bool {
    status.settings.as_ref().is_some_and(|settings| settings.strict_roles)
}

fn host_networks(status: &ClusterStatus) -> Vec<String> {
    let Some(settings) = &status.settings else { return Vec::new() };
    let subnets = [("storage", &settings.storage_network), ("migrations", &settings.migration_network)];
    let subnets = subnets.into_iter().filter(|(_, subnet)| !subnet.is_empty());
    let limit = Some(settings.migration_bandwidth_mib).filter(|mib| *mib > 0);
    let limit = limit.map(|mib| format!("at most {mib} MiB/s for each migration"));
    subnets.map(|(what, subnet)| format!("{what} in {subnet}")).chain(limit).collect()
}

/// The settings for capacity, migrations and balancing.
fn placement(status: &ClusterStatus) -> String {
    let settings = status.settings.clone().unwrap_or_default();
    let admission = match settings.admission() {
        Admission::Off => "no spare capacity is kept for a node failure",
        Admission::Warn | Admission::Unspecified => {
            "a fault is raised when there is no spare capacity for a node failure"
        }
        Admission::Refuse => "no VM starts without spare capacity for a node failure",
    };
    let balance = match settings.balance() {
        Balance::Automatic => "automatic balancing",
        Balance::Manual | Balance::Unspecified => "manual balancing",
    };
    let migrations = if settings.migrations_per_node == 0 { 2 } else { settings.migrations_per_node };
    format!("{admission}; {} at once per node; {balance}", counted(migrations, "migration"))
}

/// The moves that are worthwhile.
pub fn balance(plan: &BalancePlan, colour: bool) -> String {
    if plan.steps.is_empty() {
        return "no move would improve the balance\n".to_owned();
    }
    let table = super::plain::table(&plan.steps, colour);
    format!("{table}carry them out with: pvc cluster balance --apply\n")
}

/// What happens to a voter that dies.
fn silent_voters(status: &ClusterStatus) -> String {
    match status.settings.as_ref().map_or(0, |settings| settings.replace_voter_after_seconds) {
        0 => "an unreachable voter is not replaced automatically".to_owned(),
        seconds => format!("a voter is replaced by a standby when it was unreachable for {seconds} s"),
    }
}

/// The name of the leader, for `cluster leader`.
pub fn leader(status: &ClusterStatus) -> String {
    if status.leader.is_empty() { "none\n".to_owned() } else { format!("{}\n", status.leader) }
}

fn fault_state(fault: &Fault) -> Cell {
    let tone = match fault.state() {
        FaultState::New | FaultState::Unspecified => Tone::Bad,
        FaultState::Acknowledged => Tone::Dim,
    };
    let mut state = choice(fault.state().as_str_name(), "FAULT_STATE_");
    if !fault.acknowledged_by.is_empty() {
        state.push_str(&format!(" by {}", fault.acknowledged_by));
    }
    Cell::toned(state, tone)
}

pub fn faults(faults: &[Fault], colour: bool) -> String {
    table::table(FAULTS, faults, colour)
}

pub fn who(who: &WhoAmIResponse, colour: bool) -> String {
    let role = choice(who.role().as_str_name(), "ROLE_");
    Page::new(colour)
        .row("Identity", &who.identity)
        .row("Role", &role)
        .row("May change", yes_no(matches!(role.as_str(), "operator" | "admin")))
        .row("Answered by", &who.answered_by)
        .finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn internals_need_an_option_but_trouble_does_not() {
        let mut status = ClusterStatus {
            name: "prod".to_owned(),
            healthy: true,
            members: vec![RaftMember::default(); 3],
            ..ClusterStatus::default()
        };
        let short = page(&status, false, false);
        assert!(short.lines().count() <= 9 && !short.contains("Store"), "{short}");
        assert!(page(&status, false, true).contains("Members:"));

        status.disarmed = Some(pvc_proto::v1::Disarmed::default());
        status.store =
            Some(StoreStatus { alarms: vec!["its disk is full".to_owned()], ..Default::default() });
        let short = page(&status, false, false);
        assert!(short.contains("disarmed") && short.contains("its disk is full"), "{short}");
    }
}
