//! The rehearsal of a cluster's restore. Each VM is a restore test that stays until the rehearsal ends.
//!
//! ```text
//! boot: the leader starts the tests ─▶ hold: people look at the VMs ─▶ clean up: the tests, the networks, the repository
//! ```
//! What must never happen here: a network of a rehearsal has a gateway; the task ends while one of its VMs or networks exists.

use std::net::Ipv6Addr;
use std::sync::Arc;

use ipnet::{IpNet, Ipv6Net};

use super::repository;
use crate::backup::{BackupTask, Rehearsal, Work};
use crate::change::Changes;
use crate::command::draft::Draft;
use crate::command::network::{self, NetworkCommand};
use crate::context::Context;
use crate::name::Name;
use crate::network::{Attachment, Managed, Network, NetworkKind, NetworkSpec, Subnet, VNI_MAX, Vni};
use crate::rejection::Rejection;
use crate::task::{Task, TaskState};
use crate::world::World;

/// A managed network needs a subnet. Nothing uses this one: the guests keep their own addresses.
const UNUSED_PREFIX: u128 = 0xfd70_7663_7200 << 80;

fn prefix(task: &Name) -> String {
    format!("rehearsal-{task}-")
}

fn description(task: &Name, attachment: &Attachment) -> Name {
    let original = match attachment {
        Attachment::Network(vni) => vni.to_string(),
        Attachment::Host(network) => network.as_str().to_owned(),
        // A bridge's name has up to 15 bytes, which need not be a DNS label.
        Attachment::Bridge(bridge) => {
            bridge.bytes().take(15).fold("b".to_owned(), |hex, byte| format!("{hex}{byte:02x}"))
        }
    };
    format!("{}{original}", prefix(task)).parse().expect("a task's name is short")
}

/// The network that stands in for `attachment`.
pub fn stand_in(world: &World, task: &Name, attachment: &Attachment) -> Option<Vni> {
    let description = description(task, attachment);
    world.networks.values().find(|network| network.spec.description == description).map(|network| network.vni)
}

/// Refuses unless the rehearsal still takes VMs and networks.
pub(super) fn require_booting(world: &World, name: &Name) -> Result<(), Rejection> {
    let task = world.task(name)?;
    if task.is_over() || task.cancel_requested || task.stage != Rehearsal::BOOT_STAGE {
        return Err(Rejection::precondition(
            "task-must-run",
            format!("task/{name}"),
            "the rehearsal is ending",
        ));
    }
    Ok(())
}

pub(super) fn isolate(
    world: &World,
    task: &Name,
    attachment: &Attachment,
    context: &mut Context,
) -> Result<Changes, Rejection> {
    require_booting(world, task)?;
    if stand_in(world, task, attachment).is_some() {
        return Ok(Changes::default());
    }
    let mut numbers = (1..=VNI_MAX).rev().filter_map(|number| Vni::new(number).ok());
    let vni = numbers.find(|vni| !world.networks.contains_key(&vni.name())).expect("most numbers are free");
    let address = Ipv6Addr::from_bits(UNUSED_PREFIX | u128::from(vni.get()) << 64);
    let subnet = IpNet::V6(Ipv6Net::new(address, 64).expect("64 bits are a prefix"));
    let description = description(task, attachment);
    let managed = Managed {
        domain: format!("{description}.invalid"),
        name_servers: Vec::new(),
        ntp_servers: Vec::new(),
        boot: None,
        ipv4: None,
        ipv6: Some(Subnet { subnet, gateway: None, dhcp: None }),
        reservations: Vec::new(),
        acl: Default::default(),
        translation: Default::default(),
        management: false,
    };
    let spec = Box::new(NetworkSpec { description, mtu: None, kind: NetworkKind::Managed(managed) });
    network::decide(world, &NetworkCommand::CreateNetwork { vni, spec }, context)
}

fn tests(world: &World, rehearsal: &Name) -> Vec<Name> {
    let is_part = |job: &BackupTask| {
        job.work.course().is_some_and(|course| course.rehearsal.as_ref() == Some(rehearsal))
    };
    world.backup_tasks().filter(|(_, job)| is_part(job)).map(|(task, _)| task.meta.name.clone()).collect()
}

/// The task's message keeps the result until the end.
pub(super) fn conclude(draft: &mut Draft<'_>, task: &Task, job: &BackupTask, passed: bool, result: &str) {
    let Work::RestoreCluster(mut restore) = job.work.clone() else { return };
    if let Some(rehearsal) = restore.rehearsal.as_mut().filter(|_| task.stage == Rehearsal::BOOT_STAGE) {
        rehearsal.passed = Some(passed);
        draft.put_task(Task {
            kind: Work::RestoreCluster(restore).kind(&job.repository, Vec::new()),
            ..task.clone()
        });
        draft.set_stage(&task.meta.name, Rehearsal::HOLD_STAGE, result);
    }
}

pub(super) fn step(draft: &mut Draft<'_>, task: &Task, job: &BackupTask, rehearsal: &Rehearsal) {
    let name = &task.meta.name;
    let tests = tests(&draft.world, name);
    let held_until = task.stage_since.plus_seconds(rehearsal.hold_seconds.into());
    let is_over = match task.stage {
        Rehearsal::BOOT_STAGE => false,
        Rehearsal::HOLD_STAGE => tests.is_empty() || held_until <= draft.context.now,
        _ => true,
    };
    if !is_over && !task.cancel_requested {
        return;
    }
    draft.set_stage(name, Rehearsal::CLEANUP_STAGE, &task.message);
    for test in &tests {
        if draft.is_full() {
            return;
        }
        draft.cancel_task(test);
    }
    if !tests.is_empty() {
        return;
    }
    let Some(in_use) = remove_networks(draft, name) else { return };
    let state = match rehearsal.passed {
        Some(true) if in_use.is_empty() => TaskState::Succeeded,
        None if in_use.is_empty() => TaskState::Cancelled,
        _ => TaskState::Failed,
    };
    let left = match in_use.as_slice() {
        [] => "its VMs and networks are removed".to_owned(),
        _ => format!("its VMs are removed, but other VMs are in {}", crate::written::listed(&in_use)),
    };
    let message = if task.message.is_empty() { left } else { format!("{}; {left}", task.message) };
    repository::end(draft, task, job, state, &message);
    // It stays if somebody has begun to use it.
    if rehearsal.owns_repository
        && let Ok(removal) = repository::delete(&draft.world.clone(), &job.repository, 0, draft.context)
    {
        draft.include(&removal);
    }
}

/// Returns the networks that stay, because a user has put a VM into them. None: this needs another step.
fn remove_networks(draft: &mut Draft<'_>, task: &Name) -> Option<Vec<String>> {
    let prefix = prefix(task);
    let is_own = |network: &&Arc<Network>| network.spec.description.as_str().starts_with(&prefix);
    let own: Vec<Arc<Network>> = draft.world.networks.values().filter(is_own).cloned().collect();
    let mut in_use = Vec::new();
    for network in own {
        if draft.is_full() {
            return None;
        }
        let delete = NetworkCommand::DeleteNetwork { name: network.meta.name.clone(), expected_revision: 0 };
        match network::decide(&draft.world.clone(), &delete, draft.context) {
            Ok(removal) => draft.include(&removal),
            Err(_) => in_use.push(network.called()),
        }
    }
    Some(in_use)
}
