//! What becomes of each setting of a lost cluster in this one: it is restored, or it is named with the reason.
//!
//! What must never happen here: a setting of this cluster is overwritten; one of the lost cluster is dropped without a word.

use std::collections::{BTreeMap, BTreeSet};

use super::backup::BackupCommand;
use super::cluster::{ClusterPatch, FloatingPatch};
use super::commands::Command;
use super::network::NetworkCommand;
use crate::backup::{BackupPlan, PlanCopy, PlanSpec, Repository};
use crate::change::Object;
use crate::cluster::ClusterSpec;
use crate::name::{Name, Uid};
use crate::network::dependency::network_with;
use crate::network::fabric::Fabric;
use crate::network::{Network, Vni};
use crate::node::Node;
use crate::rule::{AffinityRule, RuleKind, Strength};
use crate::vm::Power;
use crate::volume::Volume;
use crate::world::World;
use crate::written::listed;

#[derive(Clone, Debug)]
pub struct Setting {
    /// Such as "network/1001".
    pub subject: String,
    pub fate: Fate,
}

#[derive(Clone, Debug)]
pub enum Fate {
    Restored(Box<Command>),
    /// With the reason.
    Left(String),
    /// VMs need it, and this cluster has another one in its place.
    Blocked(String),
}

fn restored(subject: impl Into<String>, command: impl Into<Command>) -> Setting {
    Setting { subject: subject.into(), fate: Fate::Restored(Box::new(command.into())) }
}

fn left(subject: impl Into<String>, reason: impl Into<String>) -> Setting {
    Setting { subject: subject.into(), fate: Fate::Left(reason.into()) }
}

/// `same`: whether the object that has its name here is equal. None: there is no such object.
fn added(object: Object, same: Option<bool>) -> Option<Setting> {
    let subject = format!("{}/{}", object.collection().noun(), object.key().name);
    match same {
        None => Some(restored(subject, BackupCommand::RestoreObject(Box::new(object)))),
        Some(true) => None,
        Some(false) => Some(left(subject, "this cluster has another one of that name")),
    }
}

/// Whether a NIC that was in `saved` belongs into `here`, which has its number.
pub fn is_same_network(saved: &Network, here: &Network) -> bool {
    let subnets = |network: &Network| {
        network.managed().map(|managed| managed.subnets().map(|one| one.subnet).collect::<Vec<_>>())
    };
    saved.meta.uid == here.meta.uid
        || saved.spec.description == here.spec.description && subnets(saved) == subnets(here)
}

pub struct SavedSettings<'a> {
    /// The lost cluster's objects.
    pub old: &'a World,
    /// It is restored from this one.
    pub repository: &'a Repository,
    /// The VMs that are restored, with their names here.
    pub vms: &'a BTreeMap<Uid, Name>,
    /// Only some VMs move into a cluster that has its own settings. They need these networks. None: all is restored.
    pub networks: Option<&'a BTreeSet<Vni>>,
}

impl SavedSettings<'_> {
    /// What VMs need for their definition and their placement.
    pub fn before_vms(&self, world: &World) -> Vec<Setting> {
        let mut all = Vec::new();
        if self.networks.is_none() {
            all.extend(self.floating_address(world));
            all.extend(self.routing(world));
            all.extend(self.name_servers(world).filter(|_| !self.has_name_server_in_vm()));
        }
        all.extend(self.client_networks(world));
        all.extend(self.rules(world, |rule| rule.spec.tag.is_some()));
        all
    }

    /// Rules that name VMs, and what could hold up their restore, such as the admission.
    pub fn after_vms(&self, world: &World) -> Vec<Setting> {
        let mut all = self.rules(world, |rule| rule.spec.tag.is_none());
        all.extend(self.protections(world));
        if self.networks.is_some() {
            all.push(left(
                "settings",
                "--tag restores no BGP peers, users, profiles, plans or other settings",
            ));
            return all;
        }
        all.extend(self.name_servers(world).filter(|_| self.has_name_server_in_vm()));
        let old = self.old;
        all.extend(old.profiles.iter().filter_map(|(name, profile)| {
            let same = world.profiles.get(name).map(|here| here.spec == profile.spec);
            added(Object::Profile((**profile).clone()), same)
        }));
        all.extend(old.users.iter().filter_map(|(name, user)| {
            let same = world.users.get(name).map(|here| here.meta.uid == user.meta.uid);
            added(Object::User((**user).clone()), same)
        }));
        all.extend(self.plans(world));
        all.extend(self.cluster(world));
        all.extend(self.of_the_site(world));
        all
    }

    /// Leases are not listed: they follow their network.
    pub fn leases(&self, world: &World) -> Vec<Command> {
        let is_restored = |vni: Vni| {
            let saved = self.old.networks.get(&vni.name()).filter(|saved| self.wants(saved));
            saved
                .zip(world.networks.get(&vni.name()))
                .is_some_and(|(saved, here)| is_same_network(saved, here))
        };
        let missing = self.old.leases.iter().filter(|(name, _)| !world.leases.contains_key(*name));
        let leases = missing.map(|(_, lease)| lease).filter(|lease| is_restored(lease.network));
        leases
            .map(|lease| BackupCommand::RestoreObject(Box::new(Object::Lease((**lease).clone()))).into())
            .collect()
    }

    fn wants(&self, network: &Network) -> bool {
        !network.is_management() && self.networks.is_none_or(|needed| needed.contains(&network.vni))
    }

    fn client_networks(&self, world: &World) -> Vec<Setting> {
        let setting = |saved: &Network| match world.networks.get(&saved.meta.name) {
            None => added(Object::Network(saved.clone()), None),
            Some(here) if here.spec == saved.spec => None,
            Some(here) if is_same_network(saved, here) => {
                Some(left(saved.subject(), "it is here with other settings, which stay"))
            }
            Some(here) => {
                let reason = format!(
                    "it was {}, and here it is {} with another description or subnet",
                    saved.spec.description, here.spec.description
                );
                Some(Setting { subject: saved.subject(), fate: Fate::Blocked(reason) })
            }
        };
        self.old
            .networks
            .values()
            .filter(|saved| self.wants(saved))
            .filter_map(|saved| setting(saved))
            .collect()
    }

    fn rules(&self, world: &World, is_meant: fn(&AffinityRule) -> bool) -> Vec<Setting> {
        let setting = |saved: &AffinityRule| {
            let vms = || {
                self.old
                    .vms
                    .values()
                    .filter(|vm| saved.spec.applies_to(vm) && self.vms.contains_key(&vm.uid()))
            };
            let running = vms().filter(|vm| vm.desired == Power::On).count();
            let members: BTreeSet<Name> = vms().map(|vm| self.vms[&vm.uid()].clone()).collect();
            let subject = format!("affinity/{}", saved.meta.name);
            if members.is_empty() && self.networks.is_some() {
                return None;
            }
            let mut rule = saved.clone();
            if rule.spec.tag.is_none() {
                if members.len() < saved.spec.vms.len().min(if saved.spec.is_about_nodes() { 1 } else { 2 }) {
                    return Some(left(subject, "its VMs are not restored"));
                }
                rule.spec.vms = members;
            }
            let mut absent =
                rule.spec.nodes.iter().filter(|node| !world.nodes.contains_key(*node)).peekable();
            if absent.peek().is_some() {
                return Some(left(subject, format!("this cluster has no node {}", listed(absent))));
            }
            // It would keep a VM off. A rule that names its VMs is restored after their starts.
            let is_strict = (rule.spec.kind, rule.spec.strength) == (RuleKind::Apart, Strength::Must);
            let nodes = world.nodes.values().filter(|node| node.spec.schedulable).count();
            if is_strict
                && rule.spec.tag.is_some()
                && running > nodes
                && !world.rules.contains_key(&rule.meta.name)
            {
                return Some(left(
                    subject,
                    format!("it needs {running} nodes, and this cluster has {nodes}"),
                ));
            }
            let same = world.rules.get(&rule.meta.name).map(|here| here.spec == rule.spec);
            added(Object::Rule(rule), same)
        };
        self.old.rules.values().filter(|rule| is_meant(rule)).filter_map(|rule| setting(rule)).collect()
    }

    /// The state may be newer than a volume's backup, and a restored disk is deleted with its VM.
    fn protections(&self, world: &World) -> Vec<Setting> {
        let setting = |saved: &Volume| {
            let name = &saved.meta.name;
            let here = world.volumes.get(name).filter(|here| saved.spec.protected && !here.spec.protected)?;
            let is_restored_disk =
                world.volume_user(name).is_some_and(|user| self.vms.values().any(|vm| vm == user));
            let protect =
                Command::UpdateVolume { name: name.clone(), protected: Some(true), expected_revision: 0 };
            (is_restored_disk || here.meta.uid == saved.meta.uid)
                .then(|| restored(format!("protection of {}", saved.subject()), protect))
        };
        self.old.volumes.values().filter_map(|saved| setting(saved)).collect()
    }

    fn plan(&self, world: &World, saved: &BackupPlan) -> Vec<Setting> {
        let id = |name: &Name| self.old.repositories.get(name).map(|saved| &saved.status.id);
        let mut plan = saved.clone();
        let copy = plan.spec.copy.take();
        let mut lost_copy = None;
        if id(&saved.spec.repository) == Some(&self.repository.status.id) {
            if let Some(copy) = copy {
                let target =
                    world.repositories.values().find(|here| Some(&here.status.id) == id(&copy.repository));
                lost_copy = target
                    .is_none()
                    .then(|| format!("it makes no copies into repository {}", copy.repository));
                if let Some(id) = id(&copy.repository).filter(|_| target.is_none()) {
                    plan.former_copies.insert(id.clone(), copy.keep.unwrap_or(plan.spec.keep));
                }
                plan.spec.copy =
                    target.map(|target| PlanCopy { repository: target.meta.name.clone(), ..copy });
            }
        } else if let Some(copy) =
            copy.filter(|copy| id(&copy.repository) == Some(&self.repository.status.id))
        {
            if let Some(id) = id(&saved.spec.repository) {
                plan.former_copies.insert(id.clone(), plan.spec.keep);
            }
            // It continues the series of its copies.
            plan.spec.keep = copy.keep.unwrap_or(plan.spec.keep);
            lost_copy = Some(format!("it writes to this repository, not to {}", saved.spec.repository));
        } else {
            return vec![left(saved.subject(), format!("it writes to repository {}", saved.spec.repository))];
        }
        plan.spec.repository.clone_from(&self.repository.meta.name);
        let is_same = |here: &PlanSpec| PlanSpec { paused: plan.spec.paused, ..here.clone() } == plan.spec;
        let same = world.backup_plans.get(&plan.meta.name).map(|here| is_same(&here.spec));
        let note = lost_copy.map(|why| left(format!("copies of {}", saved.subject()), why));
        added(Object::BackupPlan(plan), same).into_iter().chain(note).collect()
    }

    fn plans(&self, world: &World) -> Vec<Setting> {
        let plans = self.old.backup_plans.values().flat_map(|saved| self.plan(world, saved));
        let is_here = |saved: &Repository| {
            saved.status.id == self.repository.status.id
                || world.repositories.values().any(|here| here.status.id == saved.status.id)
        };
        let others = self.old.repositories.values().filter(|saved| !is_here(saved));
        let others =
            others.map(|saved| left(saved.subject(), format!("add {} with its key", saved.spec.location)));
        plans.chain(others).collect()
    }

    /// On other hosts, the address and its device may belong to another site.
    fn floating_address(&self, world: &World) -> Option<Setting> {
        const SUBJECT: &str = "setting/floating-address";
        let saved = self.old.settings().floating?;
        let was_there = |node: &Node| {
            self.old.nodes.get(&node.meta.name).is_some_and(|old| old.status.address == node.status.address)
        };
        match &world.settings().floating {
            Some(here) if *here == saved => None,
            None if world.nodes.values().all(|node| was_there(node)) => {
                let floating =
                    FloatingPatch { address: Some(Some(saved.address)), device: Some(saved.device) };
                let patch = ClusterPatch { floating, ..ClusterPatch::default() };
                Some(restored(SUBJECT, Command::UpdateCluster { patch, expected_revision: 0 }))
            }
            _ => Some(left(SUBJECT, format!("it was {} on {}", saved.address, saved.device))),
        }
    }

    /// A network may have the address of a name server only if one of its VMs is known to have it.
    fn has_name_server_in_vm(&self) -> bool {
        let saved = self.old.settings().fabric;
        let mut servers = saved.forwarders.iter().chain(&saved.zone_secondaries);
        servers.any(|server| network_with(self.old, *server).is_some())
    }

    fn name_servers(&self, world: &World) -> Option<Setting> {
        const SUBJECT: &str = "setting/name-servers";
        let servers = |world: &World| Fabric {
            asn: Fabric::default().asn,
            peers: Vec::new(),
            ..world.settings().fabric
        };
        let saved = servers(self.old);
        let here = servers(world);
        if saved == here || saved == Fabric::default() {
            return None;
        }
        if here != Fabric::default() {
            return Some(left(SUBJECT, "this cluster has its own"));
        }
        let update = NetworkCommand::UpdateFabric {
            asn: None,
            zone_secondaries: Some(saved.zone_secondaries),
            forwarders: Some(saved.forwarders),
            host_resolvers: Some(saved.host_resolvers),
            expected_revision: 0,
        };
        Some(restored(SUBJECT, update))
    }

    fn routing(&self, world: &World) -> Vec<Setting> {
        const SUBJECT: &str = "setting/fabric";
        let saved = self.old.settings().fabric;
        let here = world.settings().fabric;
        let default_asn = Fabric::default().asn;
        let mut all = Vec::new();
        if ![default_asn, here.asn].contains(&saved.asn) {
            let update = NetworkCommand::UpdateFabric {
                asn: Some(saved.asn),
                zone_secondaries: None,
                forwarders: None,
                host_resolvers: None,
                expected_revision: 0,
            };
            all.push(match here.asn == default_asn && here.peers.is_empty() {
                true => restored(SUBJECT, update),
                false => left(SUBJECT, format!("this cluster has its own AS; it was AS {}", saved.asn)),
            });
        }
        let has_own_peers = here.peers.iter().any(|peer| !saved.peers.contains(peer));
        for peer in saved.peers.iter().filter(|peer| !here.peers.contains(peer)) {
            let subject = format!("peer/{}", peer.name);
            all.push(match has_own_peers {
                false => restored(subject, NetworkCommand::AddPeer { peer: peer.clone() }),
                true => left(
                    subject,
                    format!("this cluster has its own; it was {} in AS {}", peer.address, peer.asn),
                ),
            });
        }
        all
    }

    /// Each setting that has its default here.
    fn cluster(&self, world: &World) -> Vec<Setting> {
        let saved = self.old.settings();
        let here = world.settings();
        let default = ClusterSpec::default();
        let mut all = Vec::new();
        macro_rules! setting {
            ($option:literal, $field:ident, $value:expr) => {
                if saved.$field != default.$field && saved.$field != here.$field {
                    let patch = ClusterPatch { $field: Some($value), ..ClusterPatch::default() };
                    let subject = concat!("setting/", $option);
                    all.push(match here.$field == default.$field {
                        true => restored(subject, Command::UpdateCluster { patch, expected_revision: 0 }),
                        false => left(subject, "this cluster has its own value"),
                    });
                }
            };
        }
        // A new field is a compile error here. Those that are ignored have functions of their own.
        let ClusterSpec {
            name,
            web_address: _,
            web_on_coordinators: _,
            replace_voter_after_seconds,
            fence_delay_seconds,
            hang_timeout_seconds,
            admission,
            migrations_per_node,
            migration_bandwidth_mib,
            host_networks: _,
            layout: _,
            balance,
            floating: _,
            fabric: _,
            strict_roles,
        } = saved.clone();
        setting!("name", name, name);
        setting!(
            "replace-voter-after",
            replace_voter_after_seconds,
            replace_voter_after_seconds.unwrap_or(0)
        );
        setting!("fence-delay", fence_delay_seconds, fence_delay_seconds);
        setting!("hang-timeout", hang_timeout_seconds, hang_timeout_seconds.unwrap_or(0));
        setting!("admission", admission, admission);
        setting!("migrations-per-node", migrations_per_node, migrations_per_node);
        setting!("migration-bandwidth", migration_bandwidth_mib, migration_bandwidth_mib);
        setting!("balance", balance, balance);
        setting!("strict-roles", strict_roles, strict_roles);
        all
    }

    /// What belongs to the lost hosts, or has secrets that only the lost CA decrypts.
    fn of_the_site(&self, world: &World) -> Vec<Setting> {
        const OF_HOSTS: &str = "it belongs to the old hosts";
        const SECRET: &str = "its secrets are not in the backup";
        let old = self.old;
        let saved = old.settings();
        let here = world.settings();
        let differing = [
            ("web-address", !saved.web_address.is_empty() && saved.web_address != here.web_address),
            (
                "host-networks",
                saved.host_networks != Default::default() && saved.host_networks != here.host_networks,
            ),
            ("layout", saved.layout.is_some() && saved.layout != here.layout),
        ];
        let differing = differing.into_iter().filter(|(_, differs)| *differs);
        let mut all: Vec<Setting> =
            differing.map(|(name, _)| left(format!("setting/{name}"), OF_HOSTS)).collect();
        for node in old.nodes.values() {
            let names = node_settings(node, world.nodes.get(&node.meta.name).map(AsRef::as_ref));
            if !names.is_empty() {
                all.push(left(
                    format!("node/{}", node.meta.name),
                    format!("set again: {}", names.join(", ")),
                ));
            }
        }
        let pools = old.pools.keys().filter(|pool| !world.pools.contains_key(*pool));
        all.extend(pools.map(|pool| left(format!("pool/{pool}"), OF_HOSTS)));
        let notifiers = old.notifiers.keys().filter(|name| !world.notifiers.contains_key(*name));
        all.extend(notifiers.map(|name| left(format!("notifier/{name}"), SECRET)));
        let providers = old.providers.keys().filter(|name| !world.providers.contains_key(*name));
        all.extend(providers.map(|name| left(format!("provider/{name}"), SECRET)));
        if old.tokens.keys().any(|name| !world.tokens.contains_key(name)) {
            all.push(left("tokens", "tokens, sessions and certificates are valid only in their own cluster"));
        }
        all
    }
}

/// The settings of a lost node that the node with its name lacks.
fn node_settings(saved: &Node, here: Option<&Node>) -> Vec<&'static str> {
    let saved = &saved.spec;
    let Some(here) = here.map(|here| &here.spec) else { return vec!["all, if its host joins"] };
    let differing = [
        ("BMC", saved.bmc.is_some() && here.bmc.is_none()),
        ("layout", saved.layout.is_some() && saved.layout != here.layout),
        ("--on-return", saved.on_return != here.on_return),
        ("--isolation", saved.isolation != here.isolation),
        ("--on-shutdown", saved.on_shutdown != here.on_shutdown),
        ("--schedulable", saved.schedulable != here.schedulable && !saved.maintenance),
    ];
    differing.into_iter().filter(|(_, differs)| *differs).map(|(name, _)| name).collect()
}
