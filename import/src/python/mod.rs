//! Plans the import of a Python PVC from its backup: one command for each network, VM and other volume. The disks stay in its Ceph.

pub(crate) mod export;
mod networks;
mod nft;
mod reservations;
mod rules;
mod tree;
mod vms;

use std::collections::{BTreeMap, BTreeSet};

use pvc_model::command::{Adoption, adopted_snapshot_names};
use pvc_model::{Command, Name, Rejection, Volume, World};
use pvc_proto::v1::ImportClusterRequest;

use crate::report::{Report, quoted};
use networks::OldNetwork;
use tree::Tree;
pub use tree::compact;
use vms::OldVm;

/// What becomes of one object.
#[derive(Debug, Default)]
pub struct Part {
    /// "vm/web1".
    pub subject: String,
    pub report: Report,
    /// None: there is nothing to do, or an obstacle.
    pub command: Option<Command>,
    /// The task of an earlier request that is still adopting it.
    pub task: Option<Name>,
}

/// All that the parts are planned from.
struct Site<'s> {
    tree: &'s Tree,
    request: &'s ImportClusterRequest,
    world: &'s World,
    vms: &'s [OldVm<'s>],
    networks: &'s [OldNetwork<'s>],
    /// The volumes that were adopted before, by their pool and image.
    adopted: BTreeMap<(&'s str, &'s str), &'s Volume>,
}

/// The networks come before their VMs. Whether the cluster would accept the commands is not checked.
pub fn plan(request: &ImportClusterRequest, world: &World) -> Result<Vec<Part>, Rejection> {
    let tree = Tree::of_request(&request.backup)?;
    let vms: Vec<OldVm<'_>> = tree.at("/domains").children().into_iter().map(OldVm::read).collect();
    let networks: Vec<OldNetwork<'_>> =
        tree.at("/networks").children().into_iter().map(OldNetwork::of).collect();
    let adopted = world.volumes.values().filter_map(|volume| {
        Some(((volume.spec.pool.as_str(), volume.status.adopted.as_ref()?.image.as_str()), &**volume))
    });
    let site =
        Site { tree: &tree, request, world, vms: &vms, networks: &networks, adopted: adopted.collect() };
    let is_whole = request.vms.is_empty();
    let chosen = if is_whole { vms.iter().collect() } else { site.chosen_vms()? };
    let spare = site.spare_images();
    site.refuse_unused_options(&spare)?;
    let is_needed = |network: &&OldNetwork<'_>| {
        is_whole || chosen.iter().any(|vm| vm.bridges.contains(&network.bridge()))
    };
    let mut users: BTreeMap<&(String, String), &str> = BTreeMap::new();
    let uids = chosen.iter().map(|vm| vm.key.name()).collect();
    let mut parts = vec![site.cluster_part()];
    parts.extend(networks.iter().filter(is_needed).map(|network| network.plan(&site, &uids)));
    for vm in &chosen {
        let mut part = vm.plan(&site);
        for image in &vm.images {
            if let Some(other) = part.command.as_ref().and_then(|_| users.insert(image, vm.title())) {
                part.command = None;
                let detail = format!("{}/{} is a disk of {other} too", image.0, image.1);
                part.report.obstacle(
                    "volume-one-user",
                    detail,
                    "remove it from one of them, and take a new backup",
                );
            }
        }
        parts.push(part);
    }
    parts.extend(spare.iter().filter(|_| is_whole).map(|(pool, image)| site.volume_part(pool, image)));
    Ok(parts)
}

impl Part {
    fn new(subject: String) -> Part {
        Part { subject, ..Part::default() }
    }

    /// A failure is an obstacle of this part alone.
    fn with(mut self, plan: impl FnOnce(&mut Part) -> Result<(), Rejection>) -> Part {
        let failure = plan(&mut self).err();
        self.report.obstacles.extend(failure);
        self
    }
}

/// Options name things exactly, or in another case.
fn option<'r>(pairs: &'r BTreeMap<String, String>, old: &str) -> Option<&'r str> {
    let similar = || pairs.iter().find(|(key, _)| key.trim().eq_ignore_ascii_case(old)).map(|(_, new)| new);
    pairs.get(old).or_else(similar).map(|new| new.trim())
}

/// A valid name that is not in `taken`, and is added to it.
fn free_name(text: &str, fallback: &str, taken: &mut BTreeSet<String>) -> Name {
    let label: String = text.replace('.', "-").chars().take(56).collect();
    let plain = Name::resembling(&label).map_or_else(|| fallback.to_owned(), |name| name.to_string());
    let mut candidates = [plain.clone()].into_iter().chain((2..).map(|number| format!("{plain}-{number}")));
    candidates
        .find(|name| taken.insert(name.clone()))
        .and_then(|name| name.parse().ok())
        .expect("it is a short label")
}

impl Site<'_> {
    fn chosen_vms(&self) -> Result<Vec<&OldVm<'_>>, Rejection> {
        let mut chosen = BTreeMap::new();
        for wanted in self.request.vms.iter().map(|name| name.trim()) {
            let similar = |vm: &&OldVm<'_>| {
                vm.title().eq_ignore_ascii_case(wanted) || vm.key.name().eq_ignore_ascii_case(wanted)
            };
            let found =
                self.vms.iter().find(|vm| vm.title() == wanted).or_else(|| self.vms.iter().find(similar));
            let vm = found.ok_or_else(|| {
                Rejection::invalid("choice-exists", "backup", format!("it has no VM {wanted:?}"))
            })?;
            chosen.insert(vm.key.name(), vm);
        }
        Ok(chosen.into_values().collect())
    }

    /// The images that are no VM's disks, with their pools.
    fn spare_images(&self) -> Vec<(String, String)> {
        let used: BTreeSet<&(String, String)> = self.vms.iter().flat_map(|vm| &vm.images).collect();
        let pools = self.tree.at("/ceph/volumes").children();
        let all = pools.iter().flat_map(|pool| {
            pool.children().into_iter().map(|image| (pool.name().to_owned(), image.name().to_owned()))
        });
        all.filter(|image| !used.contains(image)).collect()
    }

    /// A misspelt option would otherwise be ignored.
    fn refuse_unused_options(&self, spare: &[(String, String)]) -> Result<(), Rejection> {
        let names = self
            .vms
            .iter()
            .map(|vm| vm.title().to_owned())
            .chain(spare.iter().map(|(pool, image)| format!("{pool}/{image}")));
        let networks = self
            .networks
            .iter()
            .flat_map(OldNetwork::names)
            .chain(self.vms.iter().flat_map(|vm| vm.bridges.clone()));
        let pools = self.vms.iter().flat_map(|vm| &vm.images).chain(spare).map(|(pool, _)| pool.clone());
        let all: [(&str, _, Vec<String>); 3] = [
            ("VM or volume", &self.request.names, names.collect()),
            ("network", &self.request.networks, networks.collect()),
            ("pool", &self.request.pools, pools.collect()),
        ];
        for (noun, pairs, known) in all {
            let known: BTreeSet<String> = known.iter().map(|name| name.to_ascii_lowercase()).collect();
            if let Some(old) = pairs.keys().find(|old| !known.contains(&old.trim().to_ascii_lowercase())) {
                return Err(Rejection::invalid(
                    "mapping-used",
                    "backup",
                    format!("it has no {noun} {old:?}"),
                ));
            }
        }
        Ok(())
    }

    /// The name that `--rename` gives, or one like the old one.
    fn new_name(&self, key: &str, old: &str) -> Result<Name, Rejection> {
        let refuse = |detail: String| {
            Rejection::invalid("bad-name", "", detail)
                .help(format!("--rename {}", quoted(&format!("{key}=NAME"))))
        };
        match option(&self.request.names, key) {
            Some(new) => new.parse().map_err(|error| refuse(format!("{new:?}: {error}"))),
            None => Name::resembling(old).ok_or_else(|| refuse(format!("{old:?} gives no name"))),
        }
    }

    fn new_pool(&self, old: &str) -> Result<Name, Rejection> {
        let pool = option(&self.request.pools, old).unwrap_or(old);
        pool.parse().map_err(|error| {
            Rejection::invalid("bad-name", "", format!("the pool {pool:?} can't be used: {error}"))
                .help("when its VMs are off: ceph osd pool rename OLD NEW, and import with --pool OLD=NEW")
        })
    }

    /// The node that adopts the image finds its snapshots in Ceph.
    fn report_snapshots(&self, pool: &str, image: &str, report: &mut Report) {
        let keys = self.tree.at("/ceph/snapshots").child(pool).child(image).children();
        let old: Vec<&str> = keys.iter().map(tree::Key::name).collect();
        match adopted_snapshot_names(&old) {
            Err(detail) => report.obstacle("snapshots-adoptable", format!("{pool}/{image}: {detail}"), ""),
            Ok(names) => {
                for (old, new) in old.iter().zip(names) {
                    report.compare(&format!("snapshot of {image}"), old, new.as_str());
                }
            }
        }
    }

    fn volume_part(&self, old_pool: &str, image: &str) -> Part {
        let path = format!("{old_pool}/{image}");
        Part::new(format!("volume/{image}")).with(|part| {
            let (name, pool) = (self.new_name(&path, image)?, self.new_pool(old_pool)?);
            part.subject = format!("volume/{name}");
            if let Some(volume) = self.adopted.get(&(pool.as_str(), image)) {
                part.report.kept("image", format_args!("{path} is here already, as {}", volume.subject()));
                part.task = volume
                    .status
                    .task
                    .clone()
                    .filter(|_| volume.status.adopted.as_ref().is_some_and(|it| it.keeps_image));
                return Ok(());
            }
            part.report.kept("image", format_args!("{path}, which is no VM's disk"));
            self.report_snapshots(old_pool, image, &mut part.report);
            part.command =
                Some(Command::AdoptVolume(Adoption { volume: name, pool, image: image.to_owned() }));
            Ok(())
        })
    }

    fn cluster_part(&self) -> Part {
        let mut part = Part::new("cluster".to_owned());
        part.report.dropped("nodes", "each host joins this cluster by itself");
        part.report
            .dropped("provisioner", "its templates, profiles, user-data and scripts are not in the backup");
        part.report.dropped(
            "metadata service",
            "disable cloud-init in guests that ask it: touch /etc/cloud/cloud-init.disabled",
        );
        part.report.dropped(
            "settings",
            "API keys, the hosts' networks, the upstream address, and the choice of nodes for VMs",
        );
        for node in
            self.tree.at("/nodes").children().iter().filter(|node| !node.get("ipmihostname").is_empty())
        {
            let Some(name) = Name::resembling(node.name()) else { continue };
            if self.world.nodes.get(&name).is_none_or(|known| known.spec.bmc.is_none()) {
                let (address, user) = (quoted(node.get("ipmihostname")), quoted(node.get("ipmiusername")));
                part.report.advice.push(format!(
                    "When {name} has joined: pvc node bmc set {name} --address {address} --user {user}"
                ));
            }
        }
        part
    }
}
