//! The VMs of a Python PVC. Their hardware is in their XML, and the other settings are in the keys beside it.

use std::collections::{BTreeMap, BTreeSet};

use pvc_model::command::{Adoption, VmAdoption};
use pvc_model::network::HostNetwork;
use pvc_model::task::TaskKind;
use pvc_model::vm::Mac;
use pvc_model::{Command, Name, Rejection, Uid};
use pvc_proto::convert::{FieldPath, vm_spec};
use pvc_proto::v1::{ImportVmRequest, MigrationMethod, VmSpec};

use super::tree::Key;
use super::{Part, Site, option};
use crate::machine::{Machine, is_true, number};
use crate::place::{Cluster, place};
use crate::report::Report;
use crate::xml::{self, attribute_of, children};
use crate::{libvirt, unreadable};

/// A mirror runs at another site, and the others are not complete.
const SKIPPED_STATES: [&str; 5] = ["mirror", "provision", "import", "restore", "delete"];
/// These are read, or say only what the VM is doing.
const KNOWN: [&str; 18] = [
    "xml",
    "state",
    "profile",
    "stats",
    "node",
    "lastnode",
    "failedreason",
    "rbdlist",
    "consolelog",
    "vnc",
    "node_autostart",
    "migration_method",
    "migration_max_downtime",
    "node_selector",
    "node_limit",
    "tags",
    "migrate_sync_lock",
    "snapshots",
];

pub(super) struct OldVm<'t> {
    pub key: Key<'t>,
    /// Its disks in Ceph, with their pools. Those of a VM that can't be imported must stay its own too.
    pub images: BTreeSet<(String, String)>,
    pub bridges: Vec<String>,
    pub macs: Vec<Mac>,
}

impl<'t> OldVm<'t> {
    pub fn read(key: Key<'t>) -> Self {
        let domain = xml::parse(key.get("xml")).ok();
        let devices = domain.as_ref().and_then(|domain| xml::child(domain, "devices"));
        let of_kind = |kind| devices.into_iter().flat_map(move |devices| children(devices, kind));
        let disks = of_kind("disk").filter(|disk| xml::attribute(disk, "device") != "cdrom");
        let listed = key.get("rbdlist").split(',').filter(|_| devices.is_none());
        let paths = disks.map(|disk| attribute_of(disk, "source", "name")).chain(listed);
        let images = paths
            .filter_map(|path| path.rsplit_once('/'))
            .map(|(pool, image)| (pool.to_owned(), image.to_owned()))
            .collect();
        let bridges = of_kind("interface").map(libvirt::network_of).collect();
        let macs =
            of_kind("interface").filter_map(|nic| attribute_of(nic, "mac", "address").parse().ok()).collect();
        OldVm { key, images, bridges, macs }
    }

    pub fn title(&self) -> &'t str {
        self.key.text()
    }

    pub fn is_skipped(&self) -> bool {
        SKIPPED_STATES.contains(&self.key.get("state"))
    }

    pub fn is_here(&self, site: &Site<'_>) -> bool {
        self.key.name().parse().is_ok_and(|uid| site.world.vm_by_uid(uid).is_some())
    }

    pub fn plan(&self, site: &Site<'_>) -> Part {
        Part::new(format!("vm/{}", self.title())).with(|part| {
            let uid: Uid = self.key.name().parse().map_err(|error| unreadable(format!("{error}")))?;
            if let Some(vm) = site.world.vm_by_uid(uid) {
                part.subject = vm.subject();
                part.report.kept("VM", format_args!("{} is here already", self.title()));
                part.task = vm.task.clone().filter(|task| {
                    site.world.tasks.get(task).is_some_and(|task| task.kind == TaskKind::VmAdopt)
                });
                return Ok(());
            }
            if self.is_skipped() {
                let detail = format!("it is in the state {}", self.key.get("state"));
                if !site.request.vms.is_empty() {
                    return Err(
                        unreadable(detail).help("bring it into another state there, and take a new backup")
                    );
                }
                part.subject = format!("skipped/{}", self.title());
                part.report.dropped("VM", format_args!("{detail}, so it and its disks stay where they are"));
                return Ok(());
            }
            let name = site.new_name(self.title(), self.title())?;
            part.subject = format!("vm/{name}");
            let adoption = self.adoption(site, name, uid, &mut part.report)?;
            part.command = Some(Command::AdoptVm(Box::new(adoption)));
            Ok(())
        })
    }

    fn adoption(
        &self,
        site: &Site<'_>,
        name: Name,
        uid: Uid,
        report: &mut Report,
    ) -> Result<VmAdoption, Rejection> {
        let mut machine = libvirt::read(self.key.get("xml"), None)?;
        (machine.title, machine.uid) = (self.title().to_owned(), Some(uid));
        let request = ImportVmRequest {
            name: name.to_string(),
            networks: networks_of(site, &machine),
            pools: machine
                .disks
                .iter()
                .map(|disk| Ok((disk.storage.clone(), site.new_pool(&disk.storage)?.to_string())))
                .collect::<Result<_, Rejection>>()?,
            drop_devices: site.request.drop_devices,
            ..ImportVmRequest::default()
        };
        let mac_user = |mac| site.world.mac_user(mac).map(ToString::to_string);
        let cluster = Cluster {
            mac_user: &mac_user,
            uid_user: &|_| None,
            is_copy: &|_| false,
            has_machine: &|_| false,
        };
        let placed = place(machine, &request, &cluster);
        let mut spec = placed.spec;
        *report = placed.report;
        self.images.iter().for_each(|(pool, image)| site.report_snapshots(pool, image, report));
        self.read_placement(site, &mut spec, report)?;
        self.read_labels(&mut spec, report);
        let disabled = self.key.get("state") == "disable";
        match self.key.get("state") {
            "disable" | "stop" => report.kept("state", if disabled { "disabled" } else { "off" }),
            state => report.changed(
                "state",
                format_args!("off, instead of {state}; shut it down there before the import"),
            ),
        }
        let mut spec = vm_spec(&FieldPath::new(&format!("vm/{name}")).field("spec"), &spec)?;
        let mut images = Vec::new();
        for (image, index) in placed.images {
            let disk = &mut spec.disks[index];
            let Some(pool) = disk.pool.clone() else { continue };
            match site.adopted.get(&(pool.as_str(), image.as_str())) {
                Some(volume) => {
                    report.changed(&image, format_args!("it is here already, as {}", volume.subject()));
                    disk.volume.clone_from(&volume.meta.name);
                }
                None => images.push(Adoption { volume: disk.volume.clone(), pool, image }),
            }
        }
        Ok(VmAdoption { name, uid, spec, disabled, images })
    }

    fn read_placement(
        &self,
        site: &Site<'_>,
        spec: &mut VmSpec,
        report: &mut Report,
    ) -> Result<(), Rejection> {
        let key = &self.key;
        let limit: BTreeSet<Name> =
            key.get("node_limit").split(',').map(str::trim).filter_map(Name::resembling).collect();
        spec.node_limit = limit.iter().map(Name::to_string).collect();
        if !limit.is_empty() {
            let has_none = limit.iter().all(|node| !site.world.nodes.contains_key(node));
            report.kept(
                "node limit",
                spec.node_limit.join(", ")
                    + if has_none { "; it can't start until one of them has joined" } else { "" },
            );
        }
        // `lastnode` is set while the VM is migrated.
        match [key.get("lastnode"), key.get("node")].into_iter().find_map(Name::resembling) {
            Some(home) if !site.world.nodes.contains_key(&home) => {
                report.dropped("home", format_args!("{home} has not joined"))
            }
            Some(home) if !limit.is_empty() && !limit.contains(&home) => {
                report.dropped("home", format_args!("{home} is not in its node limit"))
            }
            Some(home) => {
                report.kept("home", &home);
                spec.home = home.to_string();
            }
            None => {}
        }
        let method = key.get("migration_method").to_lowercase();
        spec.set_migration_method(if method == "shutdown" {
            MigrationMethod::Shutdown
        } else {
            MigrationMethod::Live
        });
        match method.as_str() {
            "live" | "shutdown" => report.kept("migration method", method),
            _ => report.changed("migration method", "live, without a shutdown if that fails"),
        }
        let old = match key.get("migration_max_downtime") {
            "" => 300,
            text => number::<u32>("migration_max_downtime", text)?,
        };
        spec.migration_max_downtime_ms = old.clamp(1, 60_000);
        report.compare(
            "migration downtime",
            &format!("{old} ms"),
            &format!("{} ms", spec.migration_max_downtime_ms),
        );
        if !matches!(key.get("node_selector"), "" | "none") {
            report.dropped("node selector", "the cluster chooses nodes by memory and vCPUs");
        }
        if is_true(key.get("node_autostart")) {
            report.dropped("autostart", "a VM that should run is always started");
        }
        Ok(())
    }

    fn read_labels(&self, spec: &mut VmSpec, report: &mut Report) {
        for tag in self.key.child("tags").children() {
            let (old, Some(new)) = (tag.name(), Name::resembling(tag.name())) else {
                report.dropped("tag", format_args!("{:?} gives no name", tag.name()));
                continue;
            };
            report.compare("tag", old, new.as_str());
            if is_true(tag.get("protected")) {
                report.dropped("tag", format_args!("{new} is no longer protected"));
            }
            if old.starts_with("autobackup") || old.starts_with("automirror") {
                report.dropped(
                    "tag",
                    format_args!("{new} has no effect until: pvc backup plan add NAME --tag {new}"),
                );
            }
            if !spec.tags.contains(&new.to_string()) {
                spec.tags.push(new.to_string());
            }
        }
        let profile = self.key.get("profile");
        if !profile.is_empty() {
            report.changed("profile", format_args!("{profile} is only a note"));
            spec.meta.insert("profile".to_owned(), profile.to_owned());
        }
        if !self.key.child("snapshots").children().is_empty() {
            report.dropped("snapshot", "the settings in its snapshots; a rollback changes only the disks");
        }
        let keys = self.key.children();
        report.dropped_all("other settings", keys.iter().map(Key::name).filter(|name| !KNOWN.contains(name)));
    }
}

/// From the bridges of its NICs to networks here. Others are left out, and so refused.
fn networks_of(site: &Site<'_>, machine: &Machine) -> BTreeMap<String, String> {
    let target = |bridge: &str| {
        let network = site.networks.iter().find(|network| network.bridge() == bridge);
        let mapped = option(&site.request.networks, bridge).or_else(|| network?.mapped(site));
        let Some(new) = mapped else {
            let of_hosts = HostNetwork::ALL.into_iter().find(|network| network.bridge() == bridge);
            return network
                .map(|network| network.key.name())
                .or(of_hosts.map(HostNetwork::as_str))
                .map(str::to_owned);
        };
        let known = new
            .parse()
            .ok()
            .filter(|_| new.parse::<HostNetwork>().is_err())
            .and_then(|name| site.world.network(&name).ok());
        Some(known.map_or_else(|| new.to_owned(), |network| network.vni.to_string()))
    };
    machine.nics.iter().filter_map(|nic| Some((nic.network.clone(), target(&nic.network)?))).collect()
}
