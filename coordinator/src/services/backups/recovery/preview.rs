//! What a cluster's restore would do, for people.

use std::collections::{BTreeMap, BTreeSet};

use pvc_model::backup::{ClusterRestore, Repository};
use pvc_model::command::{Fate, SavedSettings, Setting};
use pvc_model::network::{Attachment, HostNetwork};
use pvc_model::node::NodeFacts;
use pvc_model::written::listed;
use pvc_model::{Name, Uid, World};
use pvc_proto::v1::{ClusterRestorePlan, RestoreAction, RestorePart};

use super::contents::{Contents, Item, VmItem};
use super::presence::{self, Presence};
use super::state::Saved;
use crate::core::controllers::ACTOR;
use crate::services::backups::choice::Here;
use crate::services::shared::Shared;

fn part(subject: String, action: RestoreAction, notes: impl IntoIterator<Item = String>) -> RestorePart {
    RestorePart { subject, action: action.into(), backup: None, notes: notes.into_iter().collect() }
}

/// `action`: what becomes of it if nothing is in the way.
fn of_item(here: Here<'_>, item: &Item, action: RestoreAction, is_rehearsal: bool) -> RestorePart {
    let subject = item.subject();
    match presence::of(here, item) {
        Presence::Blocked(reason) => part(subject, RestoreAction::Missing, [reason]),
        Presence::Present(_) | Presence::Arriving(_) if is_rehearsal && action == RestoreAction::Start => {
            part(subject, RestoreAction::Missing, ["this cluster has it already".to_owned()])
        }
        Presence::Present(_) | Presence::Arriving(_) => part(subject, RestoreAction::Keep, []),
        _ if item.backup.is_none() => part(subject, RestoreAction::Missing, item.notes.clone()),
        _ => RestorePart {
            backup: item.backup.clone(),
            ..part(subject, action, presence::notes(here.world, item))
        },
    }
}

/// A disk of its backup whose name is taken here.
fn taken_disk(here: Here<'_>, vm: &VmItem) -> Option<Name> {
    let disks = vm.item.backup.iter().flat_map(|backup| &backup.disks).filter(|disk| !disk.image);
    let mut names = disks.filter_map(|disk| disk.volume.parse::<Name>().ok());
    names.find(|name| {
        !vm.without.contains(name) && !vm.namesakes.contains(name) && here.world.volumes.contains_key(name)
    })
}

/// The hosts' own networks in which no node could start its VMs. A rehearsal's VMs don't show that, because they get other networks.
pub(super) fn missing_bridges(nodes: &[&NodeFacts], vms: &[VmItem]) -> Vec<RestorePart> {
    let missing = |network: HostNetwork| {
        let is_in = |vm: &&VmItem| {
            vm.was_running && vm.spec.iter().any(|spec| spec.host_networks().any(|own| own == network))
        };
        let users: Vec<String> = vms.iter().filter(is_in).map(|vm| vm.item.subject()).collect();
        if users.is_empty() || nodes.iter().any(|facts| !facts.missing_bridges.contains(&network)) {
            return None;
        }
        let reason = format!("no node has a bridge in it for {}", listed(users));
        Some(part(format!("network/{}", network.as_str()), RestoreAction::Missing, [reason]))
    };
    HostNetwork::ALL.into_iter().filter_map(missing).collect()
}

/// The hand-made bridges that its VMs need, and on which no VM runs here. Nodes don't report such bridges, so nothing else shows that
/// one exists.
pub(super) fn unproven_bridges(world: &World, vms: &[VmItem]) -> Vec<RestorePart> {
    let running = world.vms.values().filter(|vm| vm.has_guest());
    let proven: BTreeSet<&Attachment> =
        running.flat_map(|vm| &vm.spec.nics).map(|nic| &nic.attachment).collect();
    let mut users: BTreeMap<&String, BTreeSet<String>> = BTreeMap::new();
    for vm in vms.iter().filter(|vm| vm.was_running) {
        for nic in vm.spec.iter().flat_map(|spec| &spec.nics) {
            if let Attachment::Bridge(bridge) = &nic.attachment
                && !proven.contains(&nic.attachment)
            {
                users.entry(bridge).or_default().insert(vm.item.subject());
            }
        }
    }
    let mut parts = Vec::new();
    for (bridge, subjects) in users {
        let reason = format!(
            "no node is known to have it for {}: run any VM on it during the rehearsal",
            listed(Vec::from_iter(subjects))
        );
        parts.push(part(format!("bridge/{bridge}"), RestoreAction::Missing, [reason]));
    }
    parts
}

/// What a rehearsal's VMs do without, and the real ones need: VLANs of the site, and disks that are in no backup.
pub(super) fn unrehearsed(here: &World, saved: &World, vms: &[VmItem]) -> Vec<RestorePart> {
    let mut parts = Vec::new();
    let mut bridged = BTreeSet::new();
    for vm in vms.iter().filter(|vm| vm.was_running) {
        let Some(spec) = &vm.spec else { continue };
        let foreign = spec.foreign_disks();
        if !foreign.is_empty() {
            let reason = format!("its XML has disks that are in no backup: {}", listed(foreign));
            parts.push(part(format!("disks/{}", vm.item.name), RestoreAction::Missing, [reason]));
        }
        let networks =
            spec.nics.iter().filter_map(|nic| saved.networks.get(&nic.attachment.network()?.name()));
        bridged
            .extend(networks.filter(|network| network.managed().is_none()).map(|network| network.vni.name()));
    }
    for network in bridged.into_iter().filter(|network| !here.networks.contains_key(network)) {
        let reason = "it is bridged, and needs a device of these hosts: add it here".to_owned();
        parts.push(part(format!("network/{network}"), RestoreAction::Missing, [reason]));
    }
    parts
}

pub(super) fn of(
    shared: &Shared,
    here: Here<'_>,
    repository: &Repository,
    saved: &Saved,
    contents: &Contents,
    restore: &ClusterRestore,
) -> ClusterRestorePlan {
    let is_rehearsal = restore.rehearsal.is_some();
    let unstarted = if is_rehearsal { RestoreAction::Leave } else { RestoreAction::Restore };
    let mut parts = Vec::new();
    if !saved.notes.is_empty() {
        parts.push(RestorePart {
            backup: Some(saved.backup.clone()),
            ..part("state".to_owned(), unstarted, saved.notes.clone())
        });
    }
    for vm in &contents.vms {
        let starts = vm.was_running && (restore.start || is_rehearsal);
        let planned =
            of_item(here, &vm.item, if starts { RestoreAction::Start } else { unstarted }, is_rehearsal);
        parts.push(match taken_disk(here, vm).filter(|_| planned.backup.is_some()) {
            Some(disk) => part(
                planned.subject,
                RestoreAction::Missing,
                [format!("another volume has the name of its disk {disk}")],
            ),
            None => planned,
        });
    }
    parts.extend(contents.volumes.iter().map(|volume| of_item(here, &volume.item, unstarted, is_rehearsal)));
    parts.extend(
        contents
            .left
            .iter()
            .map(|left| part(left.subject.clone(), RestoreAction::Leave, [left.reason.clone()])),
    );
    if restore.start || is_rehearsal {
        let nodes: Vec<&NodeFacts> = here.world.nodes.values().map(|node| &node.status.facts).collect();
        parts.extend(missing_bridges(&nodes, &contents.vms));
    }
    if is_rehearsal {
        parts.extend(unproven_bridges(here.world, &contents.vms));
        parts.extend(unrehearsed(here.world, &saved.world, &contents.vms));
    }

    let vms = contents.vms.iter().filter(|vm| vm.item.backup.is_some());
    let vms: BTreeMap<Uid, Name> = vms.map(|vm| (vm.item.uid, vm.item.name.clone())).collect();
    let networks = (!restore.tags.is_empty()).then(|| contents.networks());
    let settings = SavedSettings { old: &saved.world, repository, vms: &vms, networks: networks.as_ref() };
    let mut then = here.world.clone();
    // The later ones can't be tried, because they need the VMs.
    let early = settings.before_vms(here.world).into_iter().map(|mut setting| {
        if let Fate::Restored(command) = &setting.fate {
            match shared.core.check(&then, command, ACTOR) {
                Ok(changes) => {
                    let revision = then.revision;
                    then.apply(&changes, revision);
                }
                Err(refusal) => setting.fate = Fate::Blocked(refusal.detail),
            }
        }
        setting
    });
    for Setting { subject, fate } in early.chain(settings.after_vms(here.world)) {
        match fate {
            // A rehearsal shows only what would fail the real restore.
            Fate::Blocked(reason) => parts.push(part(subject, RestoreAction::Missing, [reason])),
            _ if is_rehearsal => {}
            Fate::Restored(_) => parts.push(part(subject, RestoreAction::Restore, [])),
            Fate::Left(reason) => parts.push(part(subject, RestoreAction::Leave, [reason])),
        }
    }
    ClusterRestorePlan { state: Some(saved.backup.clone()), cluster_name: saved.world.settings().name, parts }
}
